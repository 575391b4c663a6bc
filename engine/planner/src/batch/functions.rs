//! Scalar functions that only batch queries have. `mode` and `quantile` are built from them and `array_agg`.

use std::cmp::Reverse;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, StringViewArray, UInt32Array};
use arrow::compute::{SortOptions, partition, sort_to_indices, take};
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{DataFusionError, Result, ScalarValue};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};

use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::operators::aggregate::percentile::discrete_position;
use crate::parse::types::sql_name;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Kind {
    TypeOf,
    Mode,
    Quantile,
    Slice,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Function {
    name: &'static str,
    kind: Kind,
    signature: Signature,
}

pub(crate) fn all() -> [ScalarUDF; 3] {
    [("typeof", Kind::TypeOf, 1), ("__mode", Kind::Mode, 1), ("__quantile", Kind::Quantile, 2)]
        .map(|(name, kind, count)| Function { name, kind, signature: Signature::any(count, Volatility::Immutable) }.into())
}

/// `text[first:last]`. Built from other functions, it would repeat its operands, and nested subscripts would grow exponentially.
pub(crate) fn slice() -> ScalarUDF {
    let signature = Signature::exact(vec![DataType::Utf8View, DataType::Int64, DataType::Int64], Volatility::Immutable);
    Function { name: "__slice", kind: Kind::Slice, signature }.into()
}

/// The characters from `first` to `last`, counted from 1, or from the end if negative.
fn characters(text: &str, first: i64, last: i64) -> &str {
    let position = |at: i64| usize::try_from(if at < 0 { at + 1 + text.chars().count() as i64 } else { at }).unwrap_or(0);
    let offset = |count: usize| text.char_indices().nth(count).map_or(text.len(), |(at, _)| at);
    text.get(offset(position(first).saturating_sub(1))..offset(position(last))).unwrap_or_default()
}

fn invalid(message: &str) -> DataFusionError {
    external(Diagnostic::new(Code::InvalidArgument, message))
}

impl ScalarUDFImpl for Function {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        match (self.kind, types) {
            (Kind::TypeOf | Kind::Slice, _) => Ok(DataType::Utf8View),
            (_, [DataType::List(element), ..]) => Ok(element.data_type().clone()),
            _ => Err(invalid("the first argument must be an ARRAY")),
        }
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let values = call.args[0].to_array(call.number_rows)?;
        let parameter = || match call.args[1].cast_to(&DataType::Float64, None)? {
            ColumnarValue::Scalar(ScalarValue::Float64(Some(number))) => Ok(number),
            _ => Err(invalid("the second argument must be a constant number")),
        };

        Ok(ColumnarValue::Array(match self.kind {
            Kind::TypeOf => return Ok(ColumnarValue::Scalar(ScalarValue::Utf8View(Some(sql_name(&call.arg_fields[0]))))),
            Kind::Mode => pick(&values, None)?,
            Kind::Quantile => pick(&values, Some(parameter()?))?,
            Kind::Slice => {
                let first = call.args[1].to_array(call.number_rows)?;
                let last = call.args[2].to_array(call.number_rows)?;
                let rows =
                    values.as_string_view().iter().zip(first.as_primitive::<Int64Type>()).zip(last.as_primitive::<Int64Type>());
                Arc::new(rows.map(|((text, first), last)| Some(characters(text?, first?, last?))).collect::<StringViewArray>())
            }
        }))
    }
}

/// From each list, the element at the quantile `fraction`, or else the first of the most frequent ones. NULLs are skipped.
fn pick(lists: &ArrayRef, fraction: Option<f64>) -> Result<ArrayRef> {
    if fraction.is_some_and(|fraction| !(0.0..=1.0).contains(&fraction)) {
        return Err(invalid("a quantile must be between 0 and 1"));
    }

    let lists = lists.as_list::<i32>();
    let mut picked = Vec::with_capacity(lists.len());
    for (list, start) in lists.iter().zip(lists.value_offsets()) {
        let Some(list) = list.filter(|list| list.logical_null_count() < list.len()) else {
            picked.push(None);
            continue;
        };

        let count = list.len() - list.logical_null_count();
        let order = sort_to_indices(&list, Some(SortOptions { descending: false, nulls_first: false }), None)?.slice(0, count);
        let index = if let Some(fraction) = fraction {
            Some(order.value(discrete_position(fraction, count as i64) as usize))
        } else {
            let runs = partition(&[take(&list, &order, None)?])?.ranges();
            runs.into_iter()
                .map(|run| (Reverse(run.len()), order.values()[run].iter().min().copied()))
                .min()
                .and_then(|run| run.1)
        };
        picked.push(index.map(|index| start.unsigned_abs() + index));
    }

    Ok(take(lists.values(), &UInt32Array::from(picked), None)?)
}
