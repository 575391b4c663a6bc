//! DECIMAL operations where DataFusion differs from PostgreSQL: quotients, products that need more than 38 digits, `ceil`,
//! `floor`, `trunc`, `sign`; and `round` of a double. The planner substitutes these for the operators and functions, once types
//! are known.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Decimal128Array, Decimal128Builder};
use arrow::datatypes::{DataType, Decimal128Type, Field, FieldRef, Float32Type, Float64Type};
use arrow::error::ArrowError;
use datafusion::common::{DataFusionError, Result, ScalarValue};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use super::decimal::{self, DIGITS_MAX, NoDecimal};
use crate::call::{error, error_with_hint, one_argument};
use crate::error::Code;

/// The operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DecimalMath {
    /// `a / b`.
    Quotient,
    /// `a * b`, with a scale smaller than the sum of the operands' scales.
    Product,
    /// `ceil(x)`.
    Ceil,
    /// `floor(x)`.
    Floor,
    /// `trunc(x)`, `trunc(x, digits)`: keeps `digits` decimal places or, if negative, zeroes that many integer digits.
    Trunc(i8),
    /// `sign(x)`.
    Sign,
    /// `round(x)` of a float: ties to even.
    RoundFloat,
}

impl DecimalMath {
    /// The name used by EXPLAIN.
    fn name(self) -> &'static str {
        match self {
            Self::Quotient => DECIMAL_QUOTIENT,
            Self::Product => DECIMAL_PRODUCT,
            Self::Ceil => "ceil",
            Self::Floor => "floor",
            Self::Trunc(_) => "trunc",
            Self::Sign => "sign",
            Self::RoundFloat => "round",
        }
    }

    /// Builds a call over `args` with result type `result`.
    pub fn call(self, args: Vec<Expr>, result: DataType) -> Expr {
        let signature = Signature::any(args.len(), Volatility::Immutable);
        ScalarUDF::from(DecimalCall { math: self, result, signature }).call(args)
    }
}

/// The function that stands for `a / b`.
pub const DECIMAL_QUOTIENT: &str = "decimal_quotient";
/// The function that stands for `a * b`.
pub const DECIMAL_PRODUCT: &str = "decimal_product";

#[derive(Debug, PartialEq, Eq, Hash)]
struct DecimalCall {
    math: DecimalMath,
    result: DataType,
    signature: Signature,
}

/// See [`crate::parameters`].
pub(crate) fn stored_parameters(function: &ScalarUDF) -> Option<String> {
    let DecimalCall { math, result, signature: _ } = function.inner().downcast_ref::<DecimalCall>()?;
    let math = match math {
        DecimalMath::Quotient => "Quotient".to_owned(),
        DecimalMath::Product => "Product".to_owned(),
        DecimalMath::Ceil => "Ceil".to_owned(),
        DecimalMath::Floor => "Floor".to_owned(),
        DecimalMath::Trunc(digits) => format!("Trunc({digits})"),
        DecimalMath::Sign => "Sign".to_owned(),
        DecimalMath::RoundFloat => "RoundFloat".to_owned(),
    };
    Some(format!("math: {math}, result: {}", crate::parameters::type_text(result)))
}

/// A DECIMAL argument.
enum Operand<'a> {
    Constant(Option<i128>),
    Column(&'a Decimal128Array),
}

impl<'a> Operand<'a> {
    fn of(value: &'a ColumnarValue) -> Result<Self> {
        match value {
            ColumnarValue::Scalar(ScalarValue::Decimal128(value, ..)) => Ok(Self::Constant(*value)),
            ColumnarValue::Scalar(ScalarValue::Null) => Ok(Self::Constant(None)),
            ColumnarValue::Array(array) => {
                array.as_primitive_opt().map(Self::Column).ok_or_else(|| no_decimal(array.data_type()))
            }
            ColumnarValue::Scalar(other) => Err(no_decimal(&other.data_type())),
        }
    }

    fn get(&self, row: usize) -> Option<i128> {
        match self {
            Self::Constant(value) => *value,
            Self::Column(column) => column.is_valid(row).then(|| column.value(row)),
        }
    }
}

fn no_decimal(kind: &DataType) -> DataFusionError {
    error(Code::Internal, format!("decimal arithmetic: unexpected argument type {kind}"))
}

fn scale_of(kind: &DataType) -> u32 {
    if let DataType::Decimal128(_, scale) = kind { u32::from(scale.unsigned_abs()) } else { 0 }
}

fn refusal(because: NoDecimal) -> DataFusionError {
    match because {
        NoDecimal::DividedByZero => ArrowError::DivideByZero.into(),
        NoDecimal::TooLong | NoDecimal::Unreadable => error_with_hint(
            Code::Overflow,
            format!("DECIMAL overflow: the result has more than {DIGITS_MAX} digits"),
            "cast the operands to a DECIMAL with fewer digits, or to DOUBLE",
        ),
    }
}

impl DecimalCall {
    fn precision(&self) -> u8 {
        if let DataType::Decimal128(precision, _) = self.result { precision } else { DIGITS_MAX }
    }

    /// Evaluates a binary operation.
    fn two(&self, args: &ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [a, b] = args.args.as_slice() else { return Err(error(Code::Internal, "decimal arithmetic takes two arguments")) };
        let scales = (scale_of(&a.data_type()), scale_of(&b.data_type()), scale_of(&self.result));
        let (left, right) = (Operand::of(a)?, Operand::of(b)?);
        let is_constant = matches!((&left, &right), (Operand::Constant(_), Operand::Constant(_)));
        let rows = if is_constant { 1 } else { args.number_rows };
        let precision = self.precision();

        let mut out = Decimal128Builder::with_capacity(rows).with_data_type(self.result.clone());
        for row in 0..rows {
            let (Some(a), Some(b)) = (left.get(row), right.get(row)) else {
                out.append_null();
                continue;
            };

            let value = match self.math {
                // The result's scale is at least the dividend's scale minus the divisor's.
                DecimalMath::Quotient => decimal::quotient(a, b, (scales.2 + scales.1).saturating_sub(scales.0)),
                _ => decimal::product(a, b, (scales.0 + scales.1).saturating_sub(scales.2)),
            };

            let value = value.and_then(|value| if decimal::fits(value, precision) { Ok(value) } else { Err(NoDecimal::TooLong) });
            out.append_value(value.map_err(refusal)?);
        }

        let values = out.finish();
        Ok(if is_constant {
            ColumnarValue::Scalar(ScalarValue::try_from_array(&values, 0)?)
        } else {
            ColumnarValue::Array(Arc::new(values))
        })
    }

    /// Evaluates a unary operation.
    fn one(&self, values: &ArrayRef) -> Result<ArrayRef> {
        let scale = scale_of(values.data_type());
        let by = |one: &dyn Fn(i128) -> i128| -> Result<ArrayRef> {
            let decimals = values.as_primitive_opt::<Decimal128Type>().ok_or_else(|| no_decimal(values.data_type()))?;
            let precision = self.precision();
            let computed = decimals.try_unary::<_, Decimal128Type, DataFusionError>(|value| {
                let value = one(value);
                if decimal::fits(value, precision) { Ok(value) } else { Err(refusal(NoDecimal::TooLong)) }
            })?;
            Ok(Arc::new(computed.with_data_type(self.result.clone())))
        };

        match self.math {
            DecimalMath::Ceil => by(&|value| decimal::ceil(value, scale)),
            DecimalMath::Floor => by(&|value| decimal::floor(value, scale)),
            DecimalMath::Sign => by(&i128::signum),
            DecimalMath::Trunc(digits) if digits >= 0 => {
                let cut = decimal::power(scale.saturating_sub(u32::from(digits.unsigned_abs()))).unwrap_or(1);
                by(&|value| value / cut)
            }
            DecimalMath::Trunc(digits) => {
                let zeros = decimal::power(u32::from(digits.unsigned_abs()));
                let one = decimal::power(scale).unwrap_or(1);
                by(&|value| zeros.map_or(0, |zeros| value / one / zeros * zeros))
            }
            DecimalMath::RoundFloat => match values.data_type() {
                DataType::Float32 => {
                    Ok(Arc::new(values.as_primitive::<Float32Type>().unary::<_, Float32Type>(f32::round_ties_even)))
                }
                DataType::Float64 => {
                    Ok(Arc::new(values.as_primitive::<Float64Type>().unary::<_, Float64Type>(f64::round_ties_even)))
                }
                other => Err(error(Code::Internal, format!("round: unexpected type {other}"))),
            },
            DecimalMath::Quotient | DecimalMath::Product => Err(error(Code::Internal, "decimal arithmetic takes two arguments")),
        }
    }
}

impl ScalarUDFImpl for DecimalCall {
    fn name(&self) -> &str {
        self.math.name()
    }

    /// Named like the operator it replaces, so that a column keeps its name.
    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let named = |arg: &Expr| arg.schema_name().to_string();
        Ok(match (self.math, args) {
            (DecimalMath::Quotient, [a, b]) => format!("{} / {}", named(a), named(b)),
            (DecimalMath::Product, [a, b]) => format!("{} * {}", named(a), named(b)),
            _ => format!("{}({})", self.name(), args.iter().map(named).collect::<Vec<_>>().join(",")),
        })
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(self.result.clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let nullable = args.arg_fields.iter().any(|field| field.is_nullable());
        Ok(Arc::new(Field::new(self.name(), self.result.clone(), nullable)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match self.math {
            DecimalMath::Quotient | DecimalMath::Product => self.two(&args),
            // The digits of `trunc` are a constant, known already.
            _ => one_argument(args, |values| self.one(&values)),
        }
    }
}
