//! A join's condition, split into its key and a residual predicate.

use datafusion::common::{NullEquality, Result};
use datafusion::logical_expr::utils::{conjunction, find_valid_equijoin_key_pair, split_conjunction};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, Join, Operator, lit};

#[derive(Default)]
pub(crate) struct Condition {
    /// The key's columns, over each side.
    pub keys: [Vec<Expr>; 2],
    /// For each of them, whether NULL equals NULL.
    pub null_safe: Vec<bool>,
    pub residual: Option<Expr>,
}

impl Condition {
    pub(crate) fn of(join: &Join) -> Result<Self> {
        let mut condition = Self::default();
        for pair in &join.on {
            condition.push(join, pair.clone(), join.null_equality == NullEquality::NullEqualsNull)?;
        }

        let mut rest = Vec::new();
        for part in join.filter.iter().flat_map(split_conjunction).filter(|part| **part != lit(true)) {
            if let Some((a, b, is_null_safe)) = equality(part)
                && let Some(pair) = find_valid_equijoin_key_pair(a, b, join.left.schema(), join.right.schema())?
            {
                condition.push(join, pair, is_null_safe)?;
            } else {
                rest.push(part.clone());
            }
        }

        condition.residual = conjunction(rest);
        Ok(condition)
    }

    fn push(&mut self, join: &Join, (left, right): (Expr, Expr), is_null_safe: bool) -> Result<()> {
        // Keys are compared as bytes.
        self.keys[1].push(right.cast_to(&left.get_type(join.left.schema())?, join.right.schema())?);
        self.keys[0].push(left);
        self.null_safe.push(is_null_safe);
        Ok(())
    }

    pub(crate) fn is_volatile(&self) -> bool {
        self.keys.iter().flatten().chain(&self.residual).any(Expr::is_volatile)
    }
}

/// The operands of `a = b`, `a IS NOT DISTINCT FROM b` or `a = b OR a IS NULL AND b IS NULL`, and whether NULL equals NULL.
pub(crate) fn equality(condition: &Expr) -> Option<(&Expr, &Expr, bool)> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = condition else { return None };
    match op {
        Operator::Eq => Some((left, right, false)),
        Operator::IsNotDistinctFrom => Some((left, right, true)),
        Operator::Or => [(left, right), (right, left)].into_iter().find_map(|(equal, nulls)| {
            let [Expr::IsNull(x), Expr::IsNull(y)] = split_conjunction(nulls)[..] else { return None };
            let (a, b, _) = equality(equal)?;
            [(a, b), (b, a)].contains(&(x.as_ref(), y.as_ref())).then_some((a, b, true))
        }),
        _ => None,
    }
}
