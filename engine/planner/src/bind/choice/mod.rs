//! Lets DataFusion's planner choose between the possible meanings of a name, in one pass.
//!
//! Only that planner knows which columns are in scope. So a name with several possible meanings is written as an internal operator
//! over all of them. The planner resolves each operand as usual, and [`Chooser`] then replaces the operator with the one that exists.

pub(crate) mod aliases;
pub(crate) mod arrays;

use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::utils::split_binary_owned;
use datafusion::logical_expr::{Expr, Operator};
use sqlparser::ast::{self, BinaryOperator};

use super::field_access::is_missing_field;
use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::parse::marker::marker;

/// What to take if a name doesn't exist as written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    /// The one other spelling that exists.
    Spelling,
    /// The same, but a column of FROM in another spelling also wins over an alias of the select list.
    InputSpelling,
    /// Another expression.
    Fallback,
}

impl Choice {
    fn operator(self) -> &'static str {
        match self {
            Self::Spelling => marker!("spelling"),
            Self::InputSpelling => marker!("input spelling"),
            Self::Fallback => marker!("fallback"),
        }
    }

    pub(crate) fn is(self, expr: &ast::Expr) -> bool {
        matches!(expr, ast::Expr::BinaryOp { op: BinaryOperator::Custom(op), .. } if op == self.operator())
    }

    /// The choice between `written` and `others`.
    pub(crate) fn between(self, written: ast::Expr, others: &[ast::Expr]) -> ast::Expr {
        binary(written, BinaryOperator::Custom(self.operator().to_owned()), any_of(others))
    }
}

fn binary(left: ast::Expr, op: BinaryOperator, right: ast::Expr) -> ast::Expr {
    ast::Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }
}

/// A list as one operand. The tree is balanced, so that `large::deep_syntax` never splits it.
fn any_of(exprs: &[ast::Expr]) -> ast::Expr {
    match exprs {
        [] => ast::Expr::value(ast::Value::Null),
        [one] => one.clone(),
        _ => {
            let (left, right) = exprs.split_at(exprs.len() / 2);
            binary(any_of(left), BinaryOperator::Or, any_of(right))
        }
    }
}

/// Where a name is defined, the nearest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Own,
    Outer,
}

fn scope_of(expr: &Expr, schema: &DFSchema) -> Option<Scope> {
    match expr {
        Expr::Column(column) if column.relation.is_none() => {
            schema.has_column_with_unqualified_name(&column.name).then_some(Scope::Own)
        }
        Expr::Column(column) => schema.is_column_from_schema(column).then_some(Scope::Own),
        Expr::OuterReferenceColumn(..) => Some(Scope::Outer),
        other => (!is_missing_field(other)).then_some(Scope::Own),
    }
}

/// Whether a name is only an alias of the select list, which has no table.
fn is_alias(expr: &Expr, schema: &DFSchema) -> bool {
    expr.try_as_col().is_some_and(|column| schema.iter().all(|(table, field)| table.is_none() || *field.name() != column.name))
}

/// Plans the operators of [`Choice`].
#[derive(Debug)]
pub(crate) struct Chooser;

impl ExprPlanner for Chooser {
    fn plan_binary_op(&self, expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        let is_it = |choice: &Choice| matches!(&expr.op, BinaryOperator::Custom(op) if op == choice.operator());
        let Some(choice) = [Choice::Spelling, Choice::InputSpelling, Choice::Fallback].into_iter().find(is_it) else {
            return Ok(PlannerResult::Original(expr));
        };

        let RawBinaryExpr { left: written, right: others, .. } = expr;
        let exists = scope_of(&written, schema).is_some();
        Ok(PlannerResult::Planned(match choice {
            Choice::InputSpelling if is_alias(&written, schema) => spelled(written, others, schema, exists)?,
            _ if exists => written,
            Choice::Fallback => others,
            Choice::Spelling | Choice::InputSpelling => spelled(written, others, schema, false)?,
        }))
    }
}

/// The one of `others` that exists in the nearest scope, or else `written`, for which the planner reports the error.
fn spelled(written: Expr, others: Expr, schema: &DFSchema, needs_own_scope: bool) -> Result<Expr> {
    let mut found = split_binary_owned(others, Operator::Or);
    let scopes = found.iter().filter_map(|other| scope_of(other, schema));
    let Some(nearest) = scopes.min().filter(|scope| !needs_own_scope || *scope == Scope::Own) else { return Ok(written) };

    found.retain(|other| scope_of(other, schema) == Some(nearest));
    if found.len() == 1 {
        return Ok(found.remove(0));
    }

    let is_qualified = written.try_as_col().is_none_or(|column| column.relation.is_some());
    let name = |expr: &Expr| match expr {
        Expr::Column(column) | Expr::OuterReferenceColumn(_, column) if !is_qualified => format!("`{}`", column.name),
        other => format!("`{}`", other.schema_name()),
    };
    let what = if is_missing_field(&written) { "the field's name".to_owned() } else { name(&written) };
    let message = format!("{what} is ambiguous: it could be {}", found.iter().map(name).collect::<Vec<_>>().join(" or "));
    Err(external(Diagnostic::new(Code::AmbiguousName, message).hint("write it in double quotes, spelled as it was defined")))
}
