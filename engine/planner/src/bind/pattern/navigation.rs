//! Binds each column in MEASURES and DEFINE to a row of the match. The markers have the type of their value, so the usual rules
//! can type the expressions around them.

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::expr::NullTreatment;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility, lit, when,
};

use crate::diagnostics::external;
use crate::expr::{field_access, literal};
use crate::normalize::clauses::pattern::{Navigation, invalid};
use crate::operators::pattern::Variables;
use crate::tree::Walk;

/// The marker with this name.
pub(crate) fn marker(name: &str) -> Option<Arc<ScalarUDF>> {
    Navigation::ALL.into_iter().find(|it| it.name() == name).map(|it| Arc::new(function(it)))
}

fn function(navigation: Navigation) -> ScalarUDF {
    // Volatile, so that it is never folded.
    ScalarUDF::from(Marker(navigation, Signature::variadic_any(Volatility::Volatile)))
}

fn marked(navigation: Navigation, value: Expr, numbers: &[u64]) -> Expr {
    function(navigation).call([value].into_iter().chain(numbers.iter().map(|number| lit(*number as i64))).collect())
}

/// The kind, value and numbers of a marker.
pub(crate) fn parts(expr: &Expr) -> Option<(Navigation, &Expr, [u64; 2])> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let number = |at: usize| match call.args.get(at).and_then(literal) {
        Some(ScalarValue::Int64(Some(number))) => *number as u64,
        _ => 0,
    };
    Some((call.func.inner().downcast_ref::<Marker>()?.0, call.args.first()?, [1, 2].map(number)))
}

/// Replaces the outermost parts of `expr` for which `replacement` has one.
pub(crate) fn replace(expr: &Expr, replacement: &mut dyn FnMut(&Expr) -> Result<Option<Expr>>) -> Result<Expr> {
    let done = expr.clone().transform_down(|part| {
        Ok(replacement(&part)?.map_or(Transformed::no(part), |new| Transformed::new(new, true, TreeNodeRecursion::Jump)))
    })?;
    Ok(done.data)
}

/// Whether `expr` is a column, or a field of one.
fn is_stored_value(expr: &Expr) -> bool {
    matches!(expr, Expr::Column(_)) || field_access(expr).is_some()
}

/// Puts every column under `First`, `Last`, `RowTime`, or an aggregate under `Of`. `all` is the set of all variables.
pub(super) fn bind(expr: &Expr, all: Variables) -> Result<Expr> {
    use Navigation::{First, Last, Of, Previous, RowTime};

    replace(expr, &mut |part| {
        let mut variables = None;
        let (navigation, value, offset, back) = match parts(part) {
            Some((navigation @ (First | Last), value, [offset, _])) => (navigation, value, offset, 0),
            Some((Previous, value, [back, _])) => match parts(value) {
                Some((navigation @ (First | Last), value, [offset, _])) => (navigation, value, offset, back),
                _ => (Last, value, 0, back),
            },
            Some((RowTime, time, _)) => return Ok(Some(marked(RowTime, of_one_row(time, all, &mut None)?, &[]))),
            None if matches!(part, Expr::AggregateFunction(_)) => {
                let mut call = part.clone().map_children(|it| of_one_row(&it, all, &mut variables).map(Transformed::yes))?;
                // As in a group.
                if let Expr::AggregateFunction(call) = &mut call.data
                    && matches!(call.func.name(), "first_value" | "last_value")
                    && call.params.order_by.is_empty()
                {
                    call.params.null_treatment.get_or_insert(NullTreatment::IgnoreNulls);
                }
                return Ok(Some(marked(Of, call.data, &[variables.unwrap_or(all)])));
            }
            None if !is_stored_value(part) => return Ok(None),
            Some((Of, ..)) | None => (Last, part, 0, 0),
        };

        let value = of_one_row(value, all, &mut variables)?;
        let navigate = |value: Expr| {
            let value = if back == 0 { value } else { marked(Previous, value, &[back]) };
            marked(navigation, value, &[offset, variables.unwrap_or(all)])
        };
        if is_stored_value(&value) {
            return Ok(Some(navigate(value)));
        }

        // Computed for the chosen row only, as it may fail for others.
        let value = replace(&value, &mut |part| Ok(is_stored_value(part).then(|| navigate(part.clone()))))?;
        when(navigate(lit(true)), value).end().map(Some)
    })
}

/// Removes the variable from the columns of `expr`, and sets `variables` to it.
fn of_one_row(expr: &Expr, all: Variables, variables: &mut Option<Variables>) -> Result<Expr> {
    replace(expr, &mut |part| {
        let (value, own) = match (parts(part), part) {
            (Some((Navigation::Of, value, [own, _])), _) => (value, own),
            (Some(_), _) | (_, Expr::AggregateFunction(_)) => {
                let hint = "only PREV(FIRST(…)) and PREV(LAST(…)) are allowed; compute other values with LAG in a view";
                return Err(external(invalid("FIRST, LAST, PREV and aggregates cannot be nested", hint)));
            }
            (_, Expr::Column(_)) => (part, all),
            _ => return Ok(None),
        };

        if *variables.get_or_insert(own) != own {
            let what = "all columns inside FIRST, LAST, PREV or an aggregate must have the same variable";
            return Err(external(invalid(what, "write LAST(A.x) + LAST(B.x) instead of LAST(A.x + B.x)")));
        }

        Ok(Some(value.clone()))
    })
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Marker(Navigation, Signature);

impl ScalarUDFImpl for Marker {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        &self.1
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(types[0].clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::new(args.arg_fields[0].as_ref().clone().with_nullable(true)))
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        internal_err!("{:?} is only computed by a pattern", self.0)
    }
}
