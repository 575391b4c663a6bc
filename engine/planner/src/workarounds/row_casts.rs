//! DataFusion casts ROWs by field name: a renamed field becomes NULL, and `ROW(a, b)` fits no declared type. SQL casts them by
//! position, so the fields get the target's names first.

use std::sync::Arc;

use arrow::array::{ArrayData, make_array};
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::common::utils::take_function_args;
use datafusion::logical_expr::{ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};

/// `value`, whose type is `from`, with the field names of `to`; `None` if it has them already.
pub(crate) fn renamed(value: &Expr, from: &DataType, to: &DataType) -> Option<Expr> {
    let result = with_names(from, to);
    let call = |result| ScalarUDF::from(RenameFields(result, Signature::any(1, Volatility::Immutable))).call(vec![value.clone()]);
    (result != *from).then(|| call(result))
}

fn with_names(from: &DataType, to: &DataType) -> DataType {
    let inside =
        |from: &FieldRef, to: &FieldRef| from.as_ref().clone().with_data_type(with_names(from.data_type(), to.data_type()));
    match (from, to) {
        (DataType::Struct(from), DataType::Struct(to)) if from.len() == to.len() => {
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
        take_function_args(self.name(), types).map(|[from]| with_names(from, &self.0))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [value] = take_function_args(self.name(), args.args)?;
        let data = value.into_array(args.number_rows)?.to_data();
        let to = with_names(data.data_type(), &self.0);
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
