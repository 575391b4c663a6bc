//! DataFusion casts ROWs by field name: a renamed field becomes NULL, and `ROW(a, b)` fits no declared type. SQL casts them by
//! position, so the fields get the target's names first, unless both ROWs have the same names.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{ArrayData, make_array};
use arrow::datatypes::{DataType, FieldRef, Fields};
use datafusion::common::Result;
use datafusion::common::utils::take_function_args;
use datafusion::logical_expr::{ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};

use crate::settings::version::PlanRule;

/// `value`, whose type is `from`, with the field names that match it to `to`; `None` if it has them already. `uses` says whether
/// a rule applies.
pub(crate) fn renamed(value: &Expr, from: &DataType, to: &DataType, uses: &mut dyn FnMut(PlanRule) -> bool) -> Option<Expr> {
    let by_position = with_names(from, to, false);
    let by_name = with_names(from, to, true);
    let result = if by_name != by_position && uses(PlanRule::RowsByName) { by_name } else { by_position };
    let call = |result| ScalarUDF::from(RenameFields(result, Signature::any(1, Volatility::Immutable))).call(vec![value.clone()]);
    (result != *from && uses(PlanRule::RowsByPosition)).then(|| call(result))
}

/// For each field of `from`, the one of `to` with its name in any letter case, if that pairs all of them and their types are alike.
pub(crate) fn namesakes<'t>(from: &Fields, to: &'t Fields) -> Option<Vec<&'t FieldRef>> {
    let find = |field: &FieldRef| {
        let exact = to.iter().find(|other| other.name() == field.name());
        let other = exact.or_else(|| to.iter().find(|other| other.name().eq_ignore_ascii_case(field.name())))?;
        let family = |kind: &DataType| (kind.is_numeric(), kind.is_string(), kind.is_temporal(), kind.is_nested());
        (field.data_type().is_null() || family(field.data_type()) == family(other.data_type())).then_some(other)
    };

    let found: Vec<&FieldRef> = from.iter().map(find).collect::<Option<_>>()?;
    let names: HashSet<&String> = found.iter().map(|field| field.name()).collect();
    (names.len() == from.len() && names.len() == to.len()).then_some(found)
}

fn with_names(from: &DataType, to: &DataType, by_name: bool) -> DataType {
    let inside = |from: &FieldRef, to: &FieldRef| {
        from.as_ref().clone().with_data_type(with_names(from.data_type(), to.data_type(), by_name))
    };
    match (from, to) {
        (DataType::Struct(from), DataType::Struct(to)) if from.len() == to.len() => {
            let to = by_name.then(|| namesakes(from, to)).flatten().unwrap_or_else(|| to.iter().collect());
            DataType::Struct(from.iter().zip(to).map(|(from, to)| inside(from, to).with_name(to.name())).collect())
        }
        (DataType::List(from), DataType::List(to)) => DataType::List(Arc::new(inside(from, to))),
        (DataType::Map(entries, is_sorted), DataType::Map(to, _)) => {
            // The names of a map's key and value are not the user's.
            let (DataType::Struct(pair), DataType::Struct(to)) = (entries.data_type(), to.data_type()) else {
                return from.clone();
            };
            let pair = DataType::Struct(pair.iter().zip(to).map(|(from, to)| inside(from, to)).collect());
            DataType::Map(Arc::new(entries.as_ref().clone().with_data_type(pair)), *is_sorted)
        }
        _ => from.clone(),
    }
}

/// The same buffers with a type that differs only in names.
fn relabeled(data: ArrayData, to: &DataType) -> Result<ArrayData> {
    let fields: &[FieldRef] = match to {
        _ if data.data_type() == to => return Ok(data),
        DataType::Struct(fields) => fields,
        DataType::List(item) | DataType::Map(item, _) => std::slice::from_ref(item),
        _ => return Ok(data),
    };

    let children = data.child_data().iter().zip(fields).map(|(child, field)| relabeled(child.clone(), field.data_type()));
    let children = children.collect::<Result<_>>()?;
    Ok(data.into_builder().data_type(to.clone()).child_data(children).build()?)
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct RenameFields(DataType, Signature);

impl ScalarUDFImpl for RenameFields {
    fn name(&self) -> &str {
        "rename_fields"
    }

    fn signature(&self) -> &Signature {
        &self.1
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        take_function_args(self.name(), types).map(|[from]| with_names(from, &self.0, false))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [value] = take_function_args(self.name(), args.args)?;
        let data = value.into_array(args.number_rows)?.to_data();
        let to = with_names(data.data_type(), &self.0, false);
        Ok(ColumnarValue::Array(make_array(relabeled(data, &to)?)))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_casts_by_name() {
        let sql = "SELECT CAST({a: 1, b: 2} AS STRUCT<a INT, c INT>) AS r";
        assert_eq!(crate::workarounds::in_datafusion(sql).expect("it runs"), "{a: 1, c: }");
    }
}
