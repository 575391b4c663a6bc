//! Numeric casts with PostgreSQL's semantics. They replace `CAST` between DECIMAL, floats and integers, and from strings.
//!
//! Arrow's casts truncate fractions, can miss the nearest double, and don't parse `1e3`.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, PrimitiveArray, PrimitiveBuilder, StringViewArray};
use arrow::compute::cast;
use arrow::datatypes::{
    ArrowPrimitiveType, DataType, Decimal128Type, DecimalType, Field, FieldRef, Float32Type, Float64Type, Int8Type, Int16Type,
    Int32Type, Int64Type, UInt8Type, UInt16Type, UInt32Type, UInt64Type,
};
use datafusion::common::{DataFusionError, Result, ScalarValue};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use super::decimal::{self, DOUBLE_DIGITS, NoDecimal, REAL_DIGITS};
use crate::call::{error, one_argument};
use crate::error::Code;
use crate::types::data_type_name;

/// The name of the function that stands for a cast, for EXPLAIN.
pub const NUMBER_CAST: &str = "number_cast";
/// Likewise for TRY_CAST.
pub const NUMBER_TRY_CAST: &str = "number_try_cast";

/// Whether casts from one type to the other are done here.
pub fn casts_numbers(from: &DataType, to: &DataType) -> bool {
    use DataType as T;
    let is_text = matches!(from, T::Utf8 | T::LargeUtf8 | T::Utf8View);
    match to {
        T::Float64 | T::Float32 => is_text || matches!(from, T::Decimal128(..)) || (*from == T::Float64 && *to == T::Float32),
        T::Decimal128(_, 0..) => is_text || matches!(from, T::Float64 | T::Float32),
        whole if whole.is_integer() => is_text || matches!(from, T::Decimal128(..) | T::Float64 | T::Float32),
        _ => false,
    }
}

/// Casts `value` to the numeric type `to`. With `is_try`, a failed cast gives NULL.
pub fn number_cast(value: Expr, to: &DataType, is_try: bool) -> Expr {
    ScalarUDF::from(NumberCast { to: to.clone(), is_try, signature: Signature::any(1, Volatility::Immutable) }).call(vec![value])
}

/// Whether `function` is one that [`number_cast`] calls.
pub fn is_number_cast(function: &ScalarUDF) -> bool {
    function.inner().downcast_ref::<NumberCast>().is_some()
}

/// Casts a constant to the numeric type `to`. `None` if the cast fails or isn't handled here.
pub fn cast_constant(value: &ScalarValue, to: &DataType) -> Option<ScalarValue> {
    if !casts_numbers(&value.data_type(), to) {
        return None;
    }
    let array = NumberCast { to: to.clone(), is_try: false, signature: Signature::any(1, Volatility::Immutable) }
        .values(&value.to_array().ok()?)
        .ok()?;
    ScalarValue::try_from_array(&array, 0).ok()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct NumberCast {
    to: DataType,
    is_try: bool,
    signature: Signature,
}

/// The values of one column, to be cast.
struct Values<'a> {
    cast: &'a NumberCast,
    scratch: String,
}

impl NumberCast {
    fn values(&self, from: &ArrayRef) -> Result<ArrayRef> {
        let mut values = Values { cast: self, scratch: String::new() };
        match from.data_type() {
            DataType::Decimal128(..) => values.of_decimals(from.as_primitive()),
            DataType::Float64 => values.of_doubles::<Float64Type>(from.as_primitive(), |value| value, DOUBLE_DIGITS),
            DataType::Float32 => values.of_doubles::<Float32Type>(from.as_primitive(), f64::from, REAL_DIGITS),
            DataType::Utf8View => values.of_texts(from.as_string_view()),
            DataType::Utf8 | DataType::LargeUtf8 => values.of_texts(cast(from, &DataType::Utf8View)?.as_string_view()),
            other => Err(error(Code::Internal, format!("{NUMBER_CAST}: unexpected source type {other}"))),
        }
    }
}

/// The error for a failed cast.
fn refusal(because: NoDecimal, value: &str, to: &DataType) -> DataFusionError {
    let kind = data_type_name(to);
    match because {
        NoDecimal::Unreadable => error(Code::InvalidCast, format!("cannot parse '{value}' as {kind}")),
        _ if matches!(to, DataType::Decimal128(..)) => error(Code::Overflow, format!("{value} has too many digits for {kind}")),
        _ => error(Code::InvalidCast, format!("{value} is out of range for {kind}")),
    }
}

/// Narrows an integer to the column's type.
fn narrowed<T: TryFrom<i128>>(value: i128) -> Result<T, NoDecimal> {
    T::try_from(value).map_err(|_| NoDecimal::TooLong)
}

/// Casts to the target integer type via 128 bits.
macro_rules! whole_numbers {
    ($values:expr, $column:expr, $show:expr, $whole:expr) => {{
        let whole = $whole;
        match &$values.cast.to {
            DataType::Int8 => $values.each::<_, _, Int8Type>($column, $show, |v, _| whole(v).and_then(narrowed)),
            DataType::Int16 => $values.each::<_, _, Int16Type>($column, $show, |v, _| whole(v).and_then(narrowed)),
            DataType::Int32 => $values.each::<_, _, Int32Type>($column, $show, |v, _| whole(v).and_then(narrowed)),
            DataType::Int64 => $values.each::<_, _, Int64Type>($column, $show, |v, _| whole(v).and_then(narrowed)),
            DataType::UInt8 => $values.each::<_, _, UInt8Type>($column, $show, |v, _| whole(v).and_then(narrowed)),
            DataType::UInt16 => $values.each::<_, _, UInt16Type>($column, $show, |v, _| whole(v).and_then(narrowed)),
            DataType::UInt32 => $values.each::<_, _, UInt32Type>($column, $show, |v, _| whole(v).and_then(narrowed)),
            DataType::UInt64 => $values.each::<_, _, UInt64Type>($column, $show, |v, _| whole(v).and_then(narrowed)),
            other => Err(error(Code::Internal, format!("{NUMBER_CAST}: unexpected target type {other}"))),
        }
    }};
}

impl Values<'_> {
    /// Converts each value with `one`. A failure becomes an error or NULL.
    fn each<V, C, O>(
        &mut self,
        column: C,
        show: impl Fn(V) -> String,
        one: impl Fn(V, &mut String) -> Result<O::Native, NoDecimal>,
    ) -> Result<ArrayRef>
    where
        V: Copy,
        C: IntoIterator<Item = Option<V>>,
        O: ArrowPrimitiveType,
    {
        let column = column.into_iter();
        let mut out = PrimitiveBuilder::<O>::with_capacity(column.size_hint().0).with_data_type(self.cast.to.clone());
        for value in column {
            let Some(value) = value else {
                out.append_null();
                continue;
            };
            match one(value, &mut self.scratch) {
                Ok(value) => out.append_value(value),
                Err(_) if self.cast.is_try => out.append_null(),
                Err(because) => return Err(refusal(because, &show(value), &self.cast.to)),
            }
        }

        Ok(Arc::new(out.finish()))
    }

    fn of_decimals(&mut self, column: &PrimitiveArray<Decimal128Type>) -> Result<ArrayRef> {
        let precision = column.precision();
        let scale = column.scale();
        let show = |value| Decimal128Type::format_decimal(value, precision, scale);

        // Literals with a negative scale have already been rescaled.
        let scale = u32::from(scale.unsigned_abs());
        match self.cast.to {
            DataType::Float64 => {
                self.each::<_, _, Float64Type>(column, show, |value, scratch| Ok(decimal::to_double(value, scale, scratch)))
            }
            DataType::Float32 => {
                self.each::<_, _, Float32Type>(column, show, |value, scratch| Ok(decimal::to_real(value, scale, scratch)))
            }
            _ => whole_numbers!(self, column, show, |value| decimal::rescaled(value, scale, 0)),
        }
    }

    fn of_doubles<I: ArrowPrimitiveType>(
        &mut self,
        column: &PrimitiveArray<I>,
        wide: fn(I::Native) -> f64,
        digits: u32,
    ) -> Result<ArrayRef> {
        let show = |value| format!("{:?}", wide(value));
        match self.cast.to {
            DataType::Decimal128(precision, scale) => self.each::<_, _, Decimal128Type>(column, show, |value, scratch| {
                let value = decimal::from_double(wide(value), digits, u32::from(scale.unsigned_abs()), scratch)?;
                if decimal::fits(value, precision) { Ok(value) } else { Err(NoDecimal::TooLong) }
            }),
            DataType::Float32 => self.each::<_, _, Float32Type>(column, show, |value, _| {
                let value = wide(value);
                let narrow = value as f32;
                if narrow.is_infinite() && value.is_finite() { Err(NoDecimal::TooLong) } else { Ok(narrow) }
            }),
            _ => whole_numbers!(self, column, show, |value| decimal::whole(wide(value)).ok_or(NoDecimal::TooLong)),
        }
    }

    fn of_texts(&mut self, column: &StringViewArray) -> Result<ArrayRef> {
        let show = |text: &str| text.to_owned();
        match self.cast.to {
            DataType::Decimal128(precision, scale) => self.each::<_, _, Decimal128Type>(column, show, |text, _| {
                let value = decimal::from_text(text, u32::from(scale.unsigned_abs()))?;
                if decimal::fits(value, precision) { Ok(value) } else { Err(NoDecimal::TooLong) }
            }),
            DataType::Float64 => self.each::<_, _, Float64Type>(column, show, |text, _| decimal::double_of_text(text)),
            DataType::Float32 => self.each::<_, _, Float32Type>(column, show, |text, _| decimal::real_of_text(text)),
            _ => whole_numbers!(self, column, show, decimal::whole_of_text),
        }
    }
}

impl ScalarUDFImpl for NumberCast {
    fn name(&self) -> &str {
        if self.is_try { NUMBER_TRY_CAST } else { NUMBER_CAST }
    }

    /// Like a cast, this adds nothing to a column's name.
    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        Ok(args.first().map_or_else(String::new, |value| value.schema_name().to_string()))
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(self.to.clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let nullable = self.is_try || args.arg_fields.iter().any(|field| field.is_nullable());
        Ok(Arc::new(Field::new(NUMBER_CAST, self.to.clone(), nullable)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        one_argument(args, |values| self.values(&values))
    }
}
