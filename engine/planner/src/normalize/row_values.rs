//! `(a, b) = (x, y)`, `(a, b) IN (…)` and similar forms compare member by member, so a NULL member may make them NULL. DataFusion
//! would compare two ROWs, in which NULL equals NULL.

use std::ops::ControlFlow;

use sqlparser::ast::BinaryOperator::{self, And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or};
use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{
    CaseWhen, DuplicateTreatment, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, JoinConstraint, JoinOperator,
    ObjectName, Query, Select, SelectItem, SetExpr, TableAlias, TableAliasColumnDef, TableFactor, UnaryOperator, Value,
};
use sqlparser::tokenizer::Span;

use super::balance::in_pairs;
use super::clauses::group_window::call;
use crate::error::{Code, Diagnostic, Result};
use crate::operators::aggregate::statistic::is_aggregate;
use crate::parse::statement::query::select_all;
use crate::parse::tokens::span_of_node;
use crate::parse::{names, walk};

/// The size limit for text that a comparison duplicates. Nested comparisons would otherwise grow without bound.
const REPEATED_BYTES_MAX: usize = 1 << 20;

/// Rewrites the conditions of WHERE and ON, where NULL counts as false. Runs before [`rewrite`].
pub(crate) fn rewrite_conditions(select: &mut Select) {
    use JoinOperator::{FullOuter, Inner, Join, Left, LeftOuter, Right, RightOuter};

    let mut open: Vec<&mut Expr> = select.selection.iter_mut().collect();
    for join in select.from.iter_mut().flat_map(|from| &mut from.joins) {
        if let Join(on) | Inner(on) | Left(on) | LeftOuter(on) | Right(on) | RightOuter(on) | FullOuter(on) =
            &mut join.join_operator
            && let JoinConstraint::On(condition) = on
        {
            open.push(condition);
        }
    }

    while let Some(condition) = open.pop() {
        if let Expr::InSubquery { expr, subquery, negated: false } = condition
            && let Expr::Tuple(values) = expr.as_ref()
        {
            *condition = Members::new(values, subquery).has_equal();
        }

        // Otherwise the conjuncts would be pushed below a join, whose checkpoints hold the unfiltered rows.
        if compares_with_constants(condition) {
            *condition = Expr::IsTrue(Box::new(Expr::Nested(Box::new(condition.clone()))));
        }

        match condition {
            Expr::Nested(inner) => open.push(inner),
            Expr::BinaryOp { left, op, right } => match (op, columns(left), columns(right)) {
                (And | Or, ..) => open.extend([&mut **left, &mut **right]),
                // Keep the row as a single join key, for compatibility with checkpoints.
                (Eq, Some(values), Some(_)) => **left = unless_null(&values, left.as_ref().clone()),
                _ => {}
            },
            _ => {}
        }
    }

    for item in &mut select.projection {
        if let SelectItem::UnnamedExpr(whole) = item
            && matches!(whole, Expr::InSubquery { expr, .. } if matches!(**expr, Expr::Tuple(_)))
        {
            *item = SelectItem::ExprWithAlias { alias: Ident::with_quote('"', whole.to_string()), expr: whole.clone() };
        }
    }
}

/// `(a, b) = (1, 2)` or `(a, b) IN ((1, 2), …)`.
fn compares_with_constants(condition: &Expr) -> bool {
    let is_constant = |row: &Expr| members(row).is_some_and(|values| values.iter().all(|value| matches!(value, Expr::Value(_))));
    match condition {
        Expr::BinaryOp { left, op: Eq, right } => is_constant(left) || is_constant(right),
        Expr::InList { list, .. } => list.iter().any(is_constant),
        _ => false,
    }
}

/// Rewrites `whole` itself, not its children.
pub(crate) fn rewrite(whole: &mut Expr) -> Result<()> {
    let (new, is_negated) = match whole {
        Expr::BinaryOp { left, op: op @ (Eq | NotEq | Lt | LtEq | Gt | GtEq), right } => {
            let Some([a, b]) = operand(left)?.zip(operand(right)?).map(<[_; 2]>::from).filter(|[a, b]| a.len() == b.len()) else {
                return Ok(());
            };
            check_size(left, 2).and(check_size(right, 2))?;
            (if matches!(op, Eq | NotEq) { equal(&a, &b) } else { ordered(&a, op, &b) }, *op == NotEq)
        }
        Expr::Between { expr, negated, low, high } => {
            let (Some(values), Some(least), Some(most)) = (members(expr), members(low), members(high)) else { return Ok(()) };
            if values.len() != least.len() || values.len() != most.len() {
                return Ok(());
            }
            check_size(expr, 4).and(check_size(low, 2)).and(check_size(high, 2))?;
            (joined(vec![ordered(&values, &GtEq, &least), ordered(&values, &LtEq, &most)], &And), *negated)
        }
        Expr::InList { expr, list, negated } => {
            let Some(values) = members(expr) else { return Ok(()) };
            check_size(expr, list.len())?;
            let tests =
                list.iter().map(|row| members(row).filter(|row| row.len() == values.len()).map(|row| equal(&values, &row)));
            let Some(tests) = tests.collect::<Option<Vec<_>>>() else { return Ok(()) };
            (joined(tests, &Or), *negated)
        }
        Expr::InSubquery { expr, subquery, negated } => {
            let Expr::Tuple(values) = expr.as_ref() else { return Ok(()) };
            check_not_aggregated(expr)?;
            check_size(expr, 4).and(check_size(&Expr::Subquery(subquery.clone()), 3))?;
            (Members::new(values, subquery).value(), *negated)
        }
        // `count(DISTINCT a, b)` counts the rows without a NULL.
        Expr::Function(function) if names::last(&function.name).eq_ignore_ascii_case("count") => {
            if let Some(values) = arguments(&function.args).filter(|values| values.len() > 1)
                && let FunctionArguments::List(list) = &mut function.args
                && list.duplicate_treatment == Some(DuplicateTreatment::Distinct)
            {
                let row = call("row", Span::empty(), values.clone());
                check_size(&row, 2)?;
                list.args = vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(unless_null(&values, row)))];
            }
            return Ok(());
        }
        _ => return Ok(()),
    };

    *whole = if is_negated { Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(new) } } else { new };
    Ok(())
}

fn check_size(repeated: &Expr, times: usize) -> Result<()> {
    if repeated.to_string().len().saturating_mul(times) <= REPEATED_BYTES_MAX {
        return Ok(());
    }
    let error = Diagnostic::new(Code::QueryTooLarge, "this row comparison is too large");
    Err(error.at(span_of_node(repeated)).hint("put its parts into views or tables, and join them"))
}

/// A column of the subquery in [`select_from`].
pub(crate) fn numbered_column(at: usize) -> Expr {
    Expr::Identifier(Ident::new(format!("__in{at}")))
}

/// `SELECT item FROM (subquery) AS __in (__in0, …) WHERE condition`.
pub(crate) fn select_from(subquery: &Query, width: usize, item: Option<Expr>, condition: Option<Expr>) -> Box<Query> {
    let name = Ident::new("__in");
    let mut query = select_all(ObjectName::from(vec![name.clone()])).query;
    if let SetExpr::Select(select) = query.body.as_mut() {
        let columns = (0..width).map(|at| TableAliasColumnDef::from_name(numbered_column(at).to_string())).collect();
        let alias = Some(TableAlias { explicit: true, name, columns, at: None });
        select.from[0].relation =
            TableFactor::Derived { lateral: false, subquery: Box::new(subquery.clone()), alias, sample: None };
        select.selection = condition;
        if let Some(item) = item {
            select.projection = vec![SelectItem::UnnamedExpr(item)];
        }
    }

    query
}

/// The members of one operand of a comparison: a row, or a subquery of several columns.
fn operand(row: &Expr) -> Result<Option<Vec<Expr>>> {
    let Expr::Subquery(query) = row else { return Ok(members(row)) };
    let Some(width @ 2..) = query.body.as_select().map(|select| select.projection.len()) else { return Ok(None) };
    check_size(row, 2 * width)?;
    // Each member selects the whole row, so that a LIMIT chooses the same row for all.
    let whole = select_from(query, width, Some(call("row", Span::empty(), (0..width).map(numbered_column).collect())), None);
    let name = |at| Expr::value(Value::SingleQuotedString(format!("c{at}")));
    Ok(Some((0..width).map(|at| call("get_field", Span::empty(), vec![Expr::Subquery(whole.clone()), name(at)])).collect()))
}

/// The row before IN moves into the subquery's WHERE, where it can't aggregate.
fn check_not_aggregated(row: &Expr) -> Result<()> {
    let found = walk::outer_expressions_mut(&mut row.clone(), |part| match part {
        Expr::Function(it) if is_aggregate(&names::last(&it.name)) => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    });
    if found.is_continue() {
        return Ok(());
    }

    let error =
        Diagnostic::new(Code::UnsupportedJoin, "the row on the left of IN (SELECT …) cannot contain an aggregate function");

    Err(error
        .at(span_of_node(row))
        .hint("aggregate in a subquery: FROM (SELECT k, count(*) AS n … GROUP BY k) WHERE (k, n) IN (…)"))
}

/// `values IN (query)`.
struct Members<'e> {
    values: &'e [Expr],
    query: &'e Query,
    columns: Vec<Expr>,
}

impl<'e> Members<'e> {
    fn new(values: &'e [Expr], query: &'e Query) -> Self {
        Self { values, query, columns: (0..values.len()).map(numbered_column).collect() }
    }

    fn select(&self, item: Option<Expr>, condition: Expr) -> Box<Query> {
        select_from(self.query, self.columns.len(), item, Some(condition))
    }

    fn has_equal(&self) -> Expr {
        let equalities = self.values.iter().zip(&self.columns).map(|(a, b)| binary(a.clone(), Eq, b.clone()));
        let condition = equalities.reduce(|a, b| binary(a, And, b)).unwrap_or(Expr::value(Value::Boolean(true)));
        Expr::Exists { subquery: self.select(None, condition), negated: false }
    }

    /// True, false or NULL. The pairs that make it NULL have no key, so they are searched for twice, each time restricting one
    /// side to its rows with a NULL.
    fn value(&self) -> Expr {
        let number = |digits: &str| Expr::value(Value::Number(digits.to_owned(), false));
        let unknown = [self.values, &self.columns].map(|side| {
            let has_null = joined(side.iter().map(|value| Expr::IsNull(Box::new(value.clone()))).collect(), &Or);
            let condition = binary(has_null, And, Expr::IsNull(Box::new(equal(self.values, &self.columns))));
            let count = self.select(Some(call("count", Span::empty(), vec![number("1")])), condition);
            binary(Expr::Subquery(count), Gt, number("0"))
        });
        joined(vec![self.has_equal(), binary(joined(unknown.into(), &Or), And, Expr::value(Value::Null))], &Or)
    }
}

/// The members of `(a, b)` or `ROW(a, b)`.
fn members(row: &Expr) -> Option<Vec<Expr>> {
    match row {
        Expr::Tuple(values) => Some(values.clone()),
        Expr::Function(function) if names::last(&function.name).eq_ignore_ascii_case("row") => arguments(&function.args),
        _ => None,
    }
    .filter(|values| !values.is_empty())
}

/// The members of a row that may be a join's key.
fn columns(row: &Expr) -> Option<Vec<Expr>> {
    let is_column = |value: &Expr| matches!(value, Expr::Identifier(_) | Expr::CompoundIdentifier(_));
    // DataFusion accepts no other tuples.
    let is_planned = |first: &Expr| is_column(first) || matches!(first, Expr::Value(_)) || matches!(row, Expr::Function(_));

    let is_flat = |value: &Expr| {
        walk::expressions(value, |part| match part {
            Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. } => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        })
        .is_continue()
    };

    members(row).filter(|values| {
        is_planned(&values[0]) && values.iter().all(is_flat) && !values.iter().all(|value| matches!(value, Expr::Value(_)))
    })
}

fn arguments(arguments: &FunctionArguments) -> Option<Vec<Expr>> {
    let FunctionArguments::List(list) = arguments else { return None };
    list.args
        .iter()
        .map(|arg| if let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = arg { Some(expr.clone()) } else { None })
        .collect()
}

/// `row`, or NULL if one of `values` is.
fn unless_null(values: &[Expr], row: Expr) -> Expr {
    let condition = joined(values.iter().map(|value| Expr::IsNotNull(Box::new(value.clone()))).collect(), &And);
    Expr::Case {
        case_token: AttachedToken::empty(),
        end_token: AttachedToken::empty(),
        operand: None,
        conditions: vec![CaseWhen { condition, result: row }],
        else_result: None,
    }
}

fn equal(left: &[Expr], right: &[Expr]) -> Expr {
    joined(left.iter().zip(right).map(|(a, b)| binary(a.clone(), Eq, b.clone())).collect(), &And)
}

/// Compares lexicographically.
fn ordered(left: &[Expr], op: &BinaryOperator, right: &[Expr]) -> Expr {
    if let ([a], [b]) = (left, right) {
        return binary(a.clone(), op.clone(), b.clone());
    }
    let (a, a_rest) = left.split_at(left.len() / 2);
    let (b, b_rest) = right.split_at(left.len() / 2);
    let strict = if matches!(op, Lt | LtEq) { Lt } else { Gt };
    joined(vec![ordered(a, &strict, b), binary(equal(a, b), And, ordered(a_rest, op, b_rest))], &Or)
}

fn joined(parts: Vec<Expr>, op: &BinaryOperator) -> Expr {
    Expr::Nested(Box::new(in_pairs(parts, |a, b| binary(a, op.clone(), b)).unwrap_or(Expr::value(Value::Boolean(*op == And)))))
}

fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }
}
