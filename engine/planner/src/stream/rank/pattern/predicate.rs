//! Recognizes the conditions that the matcher can test in place.

use std::cmp::Ordering::{self, Equal, Greater, Less};

use arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator};

use crate::operators::pattern::{Operand, Predicate, Term};

/// The column that stands for an operand in a condition.
pub(super) fn operand_name(at: usize) -> String {
    format!("__operand{at}")
}

pub(super) fn predicate(condition: &Expr, operands: &[Operand]) -> Option<Predicate> {
    let BinaryExpr { left, op, right } = match condition {
        Expr::IsNull(value) => return Some(Predicate::IsNull(term(value, operands)?.0)),
        Expr::IsNotNull(value) => return Some(Predicate::IsNotNull(term(value, operands)?.0)),
        Expr::BinaryExpr(binary) => binary,
        _ => return None,
    };

    let both = || Some(Box::new([predicate(left, operands)?, predicate(right, operands)?]));
    let accepted: &'static [Ordering] = match op {
        Operator::And => return both().map(Predicate::And),
        Operator::Or => return both().map(Predicate::Or),
        Operator::Eq => &[Equal],
        Operator::NotEq => &[Less, Greater],
        Operator::Lt => &[Less],
        Operator::LtEq => &[Less, Equal],
        Operator::Gt => &[Greater],
        Operator::GtEq => &[Greater, Equal],
        _ => return None,
    };

    let (left, left_type) = term(left, operands)?;
    let (right, right_type) = term(right, operands)?;
    (left_type == right_type).then_some(Predicate::Compare { left, right, accepted })
}

fn term(value: &Expr, operands: &[Operand]) -> Option<(Term, DataType)> {
    match value {
        Expr::Column(column) => {
            let at = (0..operands.len()).find(|at| operand_name(*at) == column.name)?;
            operands[at].has_ordinal().then(|| (Term::Operand(at), operands[at].output.data_type().clone()))
        }
        Expr::Literal(constant, _) => {
            let ordinal = match constant {
                ScalarValue::Int32(number) => i128::from((*number)?),
                ScalarValue::Int64(number) => i128::from((*number)?),
                ScalarValue::Decimal128(digits, ..) => (*digits)?,
                _ => return None,
            };
            Some((Term::Constant(ordinal), constant.data_type()))
        }
        _ => None,
    }
}
