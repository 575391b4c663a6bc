//! The functions and types that a client may use. Its query runs in the job's process, so a call that allocates without limit
//! would end the job.

use std::collections::HashSet;
use std::sync::LazyLock;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{Cast, Expr, LogicalPlan, TryCast};

use super::query_error;
use crate::diagnostics::external;
use crate::error::{Code, Diagnostic, Result};
use crate::expr::literal;
use crate::tree::{PlanWalk, Walk};

/// DataFusion's functions whose results are bounded by their arguments, or checked before the call. Ours check themselves.
const ALLOWED: &str = "\
    abs acos acosh array_add array_any_match array_any_value array_append array_avg array_compact array_concat array_dims \
    array_distance array_distinct array_element array_except array_filter array_first array_has array_has_all array_has_any \
    array_intersect array_length array_max array_min array_ndims array_normalize array_pop_back array_pop_front array_position \
    array_positions array_prepend array_product array_remove array_remove_all array_remove_n array_repeat array_replace \
    array_replace_all array_replace_n array_resize array_reverse array_scale array_slice array_sort array_subtract array_sum \
    array_to_string array_transform array_union arrays_zip arrow_cast arrow_field arrow_metadata arrow_try_cast arrow_typeof \
    ascii asin asinh atan atan2 atanh bit_length btrim cardinality cast_to_type cbrt ceil character_length chr coalesce concat \
    concat_ws contains cos cosh cosine_distance cot current_date current_time date_bin date_part date_trunc decode degrees \
    digest empty encode ends_with exp factorial file_row_index find_in_set flatten floor from_unixtime gcd generate_series \
    get_field greatest initcap inner_product input_file_name isnan iszero lcm least left levenshtein ln log log10 log2 lower \
    lpad ltrim make_array make_date make_time map map_entries map_extract map_keys map_values md5 named_struct nanvl now \
    nullif nvl nvl2 octet_length overlay pi power radians random range regexp_count regexp_instr regexp_like regexp_match \
    regexp_replace repeat replace reverse right round rpad rtrim sha224 sha256 sha384 sha512 signum sin sinh split_part sqrt \
    starts_with string_to_array strpos struct substr substr_index tan tanh to_char to_date to_hex to_local_time to_time \
    to_timestamp to_timestamp_micros to_timestamp_millis to_timestamp_nanos to_timestamp_seconds to_unixtime translate trunc \
    try_cast_to_type union_extract union_tag upper uuid version with_metadata";

/// A value of a fixed-size type takes its memory even if it is NULL.
const FIXED_ELEMENTS_MAX: usize = 1024;

/// DataFusion's other functions.
static REFUSED: LazyLock<HashSet<String>> = LazyLock::new(|| {
    let all = [datafusion::functions::all_default_functions(), datafusion::functions_nested::all_default_nested_functions()];
    let allowed: HashSet<&str> = ALLOWED.split(' ').collect();
    all.iter().flatten().map(|function| function.name()).filter(|name| !allowed.contains(name)).map(str::to_owned).collect()
});

pub(super) fn check(plan: &LogicalPlan) -> Result<()> {
    let visit = |part: &Expr| match refusal(part) {
        Some(message) => Err(external(Diagnostic::new(Code::ClientLimit, message).hint("use it in a materialized view instead"))),
        None => Ok(TreeNodeRecursion::Continue),
    };
    plan.apply_nested(|node| node.apply_exprs(|expr| expr.apply(visit))).map(drop).map_err(|error| query_error(&error))
}

fn refusal(expr: &Expr) -> Option<String> {
    let made = match expr {
        Expr::ScalarFunction(call) if REFUSED.contains(call.name()) => {
            return Some(format!("clients cannot call {}", call.name()));
        }
        Expr::ScalarFunction(call) if matches!(call.name(), "arrow_cast" | "arrow_try_cast") => {
            literal(call.args.get(1)?)?.try_as_str()??.parse().ok()?
        }
        Expr::Cast(Cast { field, .. }) | Expr::TryCast(TryCast { field, .. }) => field.data_type().clone(),
        _ => return None,
    };

    (fixed_elements(&made) > FIXED_ELEMENTS_MAX)
        .then(|| format!("a type of fixed size has more than {FIXED_ELEMENTS_MAX} elements"))
}

/// The most elements that a NULL of this type, or of one inside it, may hold.
fn fixed_elements(kind: &DataType) -> usize {
    use DataType as T;

    let size = |size: i32| usize::try_from(size).unwrap_or(usize::MAX);
    let sum = |kinds: Vec<&DataType>| kinds.into_iter().map(fixed_elements).fold(0, usize::saturating_add);
    match kind {
        T::FixedSizeBinary(bytes) => size(*bytes),
        T::FixedSizeList(item, count) => size(*count).saturating_mul(fixed_elements(item.data_type()).max(1)),
        T::List(inner) | T::LargeList(inner) | T::ListView(inner) | T::LargeListView(inner) => fixed_elements(inner.data_type()),
        T::Map(inner, _) | T::RunEndEncoded(_, inner) => fixed_elements(inner.data_type()),
        T::Dictionary(_, values) => fixed_elements(values),
        T::Struct(fields) => sum(fields.iter().map(|field| field.data_type()).collect()),
        T::Union(fields, _) => sum(fields.iter().map(|(_, field)| field.data_type()).collect()),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_function_of_datafusion_has_been_reviewed() {
        assert!(super::REFUSED.is_empty(), "check that these are bounded, or expect them here: {:?}", *super::REFUSED);
    }
}
