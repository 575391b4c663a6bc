//! Translates physical expressions for the compiler.
//!
//! Where compiled code accepts a row, it must give the value that the kernels give. It may decline any row. So TRY_CAST is
//! translated like CAST, and a DECIMAL as a 64-bit integer.

use std::sync::Arc;

use arrow::datatypes::{DataType, Schema};
use datafusion::common::ScalarValue;
use datafusion::functions::core::getfield::GetFieldFunc;
use datafusion::functions::core::nullif::NullIfFunc;
use datafusion::functions::math::abs::AbsFunc;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::ScalarFunctionExpr;
use datafusion::physical_expr::expressions::{
    BinaryExpr, CaseExpr, CastExpr, Column, InListExpr, IsNotNullExpr, IsNullExpr, LikeExpr, Literal, NotExpr, TryCastExpr,
};
use datafusion::physical_plan::PhysicalExpr;
use tiderace_jit::{Binary, Comparison, Expr, Kind, Unary};

use super::casts::{self, fitted, scale, scaled_up};
use crate::compile::scaled_column::ScaledColumn;
use crate::compile::true_if_error::TrueIfError;
use crate::functions::{CheckedCall, is_number_cast};
use crate::workarounds::checked_negative::CheckedNegative;
use crate::workarounds::compared_floats::is_normalization;
use crate::workarounds::decimal_range::DecimalRange;

/// The largest program of one step. It bounds the time to compile.
pub(super) const NODES_MAX: usize = 512;
/// Longer IN lists are faster in the kernels' hash tables.
const LIST_ITEMS_MAX: usize = 16;

const EQUAL: Binary = Binary::Compare(Comparison::Equal);

pub(super) type Physical = Arc<dyn PhysicalExpr>;

/// In all methods, `is_guarded` says that the kernels may skip the expression for some rows, as in a branch of a CASE.
pub(super) struct Translator<'s> {
    pub schema: &'s Schema,
    /// The columns and other expressions that the kernels compute for the code.
    inputs: Vec<Physical>,
}

impl<'s> Translator<'s> {
    pub(super) fn new(schema: &'s Schema) -> Self {
        Self { schema, inputs: Vec::new() }
    }

    pub(super) fn into_inputs(self) -> Vec<Physical> {
        self.inputs
    }

    /// Runs `translate`, and forgets its inputs if it fails.
    pub(super) fn attempt(&mut self, translate: impl FnOnce(&mut Self) -> Option<Expr>) -> Option<Expr> {
        let known = self.inputs.len();
        let expr = translate(self);
        if expr.is_none() {
            self.inputs.truncate(known);
        }
        expr
    }

    /// Translates `expr`, or else makes it an input.
    pub(super) fn operand(&mut self, expr: &Physical, is_guarded: bool) -> Option<Expr> {
        self.attempt(|translator| translator.operation(expr, is_guarded)).or_else(|| self.input(expr, is_guarded))
    }

    fn input(&mut self, expr: &Physical, is_guarded: bool) -> Option<Expr> {
        Kind::of(&self.type_of(expr)?)?;
        let known = self.inputs.iter().position(|input| input == expr);
        if known.is_none() && is_guarded && !is_cheap_and_infallible(expr) {
            return None;
        }

        Some(Expr::Input(known.unwrap_or_else(|| {
            self.inputs.push(expr.clone());
            self.inputs.len() - 1
        })))
    }

    fn type_of(&self, expr: &Physical) -> Option<DataType> {
        expr.data_type(self.schema).ok()
    }

    /// Translates the root of `expr`, and its operands as far as possible.
    pub(super) fn operation(&mut self, expr: &Physical, is_guarded: bool) -> Option<Expr> {
        let result = self.type_of(expr)?;
        let kind = Kind::of(&result)?;
        if let Some(literal) = expr.downcast_ref::<Literal>() {
            return constant(literal.value(), kind);
        }
        if let Some(binary) = expr.downcast_ref::<BinaryExpr>() {
            return self.binary(binary, &result, is_guarded);
        }
        if let Some(case) = expr.downcast_ref::<CaseExpr>() {
            return self.case(case, &result, is_guarded);
        }
        if let Some(list) = expr.downcast_ref::<InListExpr>() {
            return self.in_list(list, is_guarded);
        }
        if let Some(call) = call_of(expr) {
            return self.call(call, &result, is_guarded);
        }

        let child = *expr.children().last()?;
        if expr.is::<ScaledColumn>() || expr.is::<DecimalRange>() || expr.is::<TrueIfError>() {
            // They differ from their last child only for rows that the code declines.
            return self.operation(child, is_guarded);
        }

        if expr.is::<CastExpr>() || expr.is::<TryCastExpr>() {
            return casts::as_arrow(self.operand(child, is_guarded)?, &self.type_of(child)?, &result);
        }
        if expr.is::<CheckedNegative>() && result.is_numeric() {
            return Some(fitted(self.operand(child, is_guarded)?.unary(Unary::Negate), &result));
        }
        if expr.is::<NotExpr>() {
            return Some(self.typed(child, &DataType::Boolean, is_guarded)?.unary(Unary::Not));
        }
        if expr.is::<IsNullExpr>() || expr.is::<IsNotNullExpr>() {
            return Some(not_if(expr.is::<IsNotNullExpr>(), self.operand(child, is_guarded)?.unary(Unary::IsNull)));
        }

        None
    }

    /// An operand that must have the type `expected`.
    fn typed(&mut self, expr: &Physical, expected: &DataType, is_guarded: bool) -> Option<Expr> {
        (self.type_of(expr)? == *expected).then(|| self.operand(expr, is_guarded))?
    }

    fn binary(&mut self, binary: &BinaryExpr, result: &DataType, is_guarded: bool) -> Option<Expr> {
        let op = match binary.op() {
            Operator::Plus => Binary::Add,
            Operator::Minus => Binary::Subtract,
            Operator::Multiply => Binary::Multiply,
            Operator::Divide => Binary::Divide,
            Operator::Modulo => Binary::Remainder,
            Operator::Eq => EQUAL,
            Operator::NotEq => Binary::Compare(Comparison::NotEqual),
            Operator::Lt => Binary::Compare(Comparison::Less),
            Operator::LtEq => Binary::Compare(Comparison::LessOrEqual),
            Operator::Gt => Binary::Compare(Comparison::Greater),
            Operator::GtEq => Binary::Compare(Comparison::GreaterOrEqual),
            Operator::IsDistinctFrom | Operator::IsNotDistinctFrom => Binary::Distinct,
            Operator::And => Binary::And,
            Operator::Or => Binary::Or,
            _ => return None,
        };

        let (left, right) = (binary.left(), binary.right());
        match op {
            Binary::And | Binary::Or => Some(self.typed(left, result, is_guarded)?.binary(op, self.typed(right, result, true)?)),
            Binary::Compare(_) | Binary::Distinct => {
                let common = self.type_of(left)?;
                let compared =
                    self.comparable(left, &common, is_guarded)?.binary(op, self.comparable(right, &common, is_guarded)?);
                Some(not_if(*binary.op() == Operator::IsNotDistinctFrom, compared))
            }
            _ if matches!(result, DataType::Decimal128(..)) => self.decimal_arithmetic(op, [left, right], result, is_guarded),
            _ if result.is_integer() || (result.is_floating() && op != Binary::Remainder) => {
                Some(fitted(self.typed(left, result, is_guarded)?.binary(op, self.typed(right, result, is_guarded)?), result))
            }
            _ => None,
        }
    }

    fn decimal_arithmetic(&mut self, op: Binary, sides: [&Physical; 2], result: &DataType, is_guarded: bool) -> Option<Expr> {
        let result_scale = scale(result)?;
        let mut side = |expr: &Physical| {
            let own = self.type_of(expr).filter(|own| matches!(own, DataType::Decimal128(..)))?;
            Some((self.operand(expr, is_guarded)?, scale(&own)?))
        };
        let (left, left_scale) = side(sides[0])?;
        let (right, right_scale) = side(sides[1])?;
        match op {
            Binary::Multiply if left_scale + right_scale == result_scale => Some(left.binary(op, right)),
            Binary::Add | Binary::Subtract | Binary::Remainder => {
                Some(scaled_up(left, left_scale, result_scale)?.binary(op, scaled_up(right, right_scale, result_scale)?))
            }
            _ => None,
        }
    }

    /// An operand of a comparison, as a number.
    fn comparable(&mut self, expr: &Physical, common: &DataType, is_guarded: bool) -> Option<Expr> {
        let operand = self.typed(unnormalized(expr), common, is_guarded)?;
        Some(if *common == DataType::Boolean { operand.unary(Unary::ToInteger) } else { operand })
    }

    /// `subject = candidate` for each candidate, as IN, NULLIF and a simple CASE compare. Floats are left to the kernels.
    fn equalities<'e>(
        &mut self,
        subject: &Physical,
        candidates: impl ExactSizeIterator<Item = &'e Physical>,
        is_guarded: bool,
    ) -> Option<Vec<Expr>> {
        let common = self.type_of(subject).filter(|common| !common.is_floating())?;
        let subject = self.comparable(subject, &common, is_guarded)?;
        if subject.nodes() * candidates.len() > NODES_MAX {
            return None;
        }
        candidates.map(|candidate| Some(subject.clone().binary(EQUAL, self.comparable(candidate, &common, true)?))).collect()
    }

    fn in_list(&mut self, list: &InListExpr, is_guarded: bool) -> Option<Expr> {
        if list.len() > LIST_ITEMS_MAX || !list.list().iter().all(|item| item.is::<Literal>()) {
            return None;
        }
        let equalities = self.equalities(list.expr(), list.list().iter(), is_guarded)?;
        Some(not_if(list.negated(), equalities.into_iter().reduce(|any, next| any.binary(Binary::Or, next))?))
    }

    fn case(&mut self, case: &CaseExpr, result: &DataType, is_guarded: bool) -> Option<Expr> {
        let whens = case.when_then_expr().iter().map(|(when, _)| when);
        let conditions: Vec<Expr> = match case.expr() {
            Some(subject) => self.equalities(subject, whens, is_guarded)?,
            None => {
                let conditions = whens.enumerate().map(|(at, when)| self.typed(when, &DataType::Boolean, is_guarded || at > 0));
                conditions.collect::<Option<_>>()?
            }
        };

        let values: Vec<Expr> =
            case.when_then_expr().iter().map(|(_, then)| self.typed(then, result, true)).collect::<Option<_>>()?;
        let otherwise = match case.else_expr() {
            Some(otherwise) => self.typed(otherwise, result, true)?,
            None => Expr::Null(Kind::of(result)?),
        };
        Some(Expr::Case(conditions.into_iter().zip(values).collect(), Box::new(otherwise)))
    }

    fn call(&mut self, call: &ScalarFunctionExpr, result: &DataType, is_guarded: bool) -> Option<Expr> {
        let function = call.fun().inner();
        match call.args() {
            [value] if is_number_cast(call.fun()) => {
                casts::rounding(self.operand(value, is_guarded)?, &self.type_of(value)?, result)
            }
            [value] if function.is::<AbsFunc>() => Some(fitted(self.typed(value, result, is_guarded)?.unary(Unary::Abs), result)),
            [value, other] if function.is::<NullIfFunc>() && other.is::<Literal>() => {
                let is_equal = self.equalities(value, std::iter::once(other), is_guarded)?.pop()?;
                Some(Expr::Case(
                    vec![(is_equal, Expr::Null(Kind::of(result)?))],
                    Box::new(self.typed(value, result, is_guarded)?),
                ))
            }
            _ => None,
        }
    }
}

/// The call of a function, with or without its checks.
pub(super) fn call_of(expr: &Physical) -> Option<&ScalarFunctionExpr> {
    expr.downcast_ref::<CheckedCall>().map(CheckedCall::call).or_else(|| expr.downcast_ref())
}

/// A compared float as it was computed. The code declines NaNs and takes both zeros as equal, so it needs no normalization.
fn unnormalized(expr: &Physical) -> &Physical {
    call_of(expr).filter(|call| is_normalization(call.fun())).and_then(|call| call.args().first()).unwrap_or(expr)
}

fn not_if(negates: bool, condition: Expr) -> Expr {
    if negates { condition.unary(Unary::Not) } else { condition }
}

fn constant(value: &ScalarValue, kind: Kind) -> Option<Expr> {
    Some(match *value {
        _ if value.is_null() => Expr::Null(kind),
        ScalarValue::Boolean(value) => Expr::Boolean(value?),
        ScalarValue::Int8(value) => Expr::Integer(value?.into()),
        ScalarValue::Int16(value) => Expr::Integer(value?.into()),
        ScalarValue::Int32(value) | ScalarValue::Date32(value) => Expr::Integer(value?.into()),
        ScalarValue::Int64(value) | ScalarValue::TimestampMicrosecond(value, _) => Expr::Integer(value?),
        ScalarValue::Decimal128(value, ..) => Expr::Integer(value?.try_into().ok()?),
        ScalarValue::Float32(value) => Expr::Float(value?.into()),
        ScalarValue::Float64(value) => Expr::Float(value?),
        _ => return None,
    })
}

/// Whether `expr` may be computed for rows that don't need it: a column, a field, or a test of those, such as `kind = 'bid'`.
fn is_cheap_and_infallible(expr: &Physical) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};

    let is_comparison =
        |binary: &BinaryExpr| matches!(binary.op(), Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom);
    let is_simple = expr.is::<Column>()
        || expr.is::<Literal>()
        || expr.is::<IsNullExpr>()
        || expr.is::<IsNotNullExpr>()
        || expr.is::<InListExpr>()
        || expr.downcast_ref::<BinaryExpr>().is_some_and(is_comparison)
        || expr.downcast_ref::<LikeExpr>().is_some_and(|like| like.pattern().is::<Literal>())
        || call_of(expr).is_some_and(|call| call.fun().inner().is::<GetFieldFunc>() || is_normalization(call.fun()));
    is_simple && expr.children().into_iter().all(is_cheap_and_infallible)
}
