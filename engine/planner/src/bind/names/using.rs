//! Rewrites USING and NATURAL to ON. A common column comes from the preserved side, and is coalesced in a full join. `*` lists it
//! once, and first; in a batch query, as in DuckDB, at its place on the left side unless the right side is preserved.

use std::ops::{ControlFlow, Range};

use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{
    BinaryOperator, CaseWhen, Expr, Ident, JoinConstraint, JoinOperator, ReplaceSelectElement, ReplaceSelectItem, Select,
    SelectItem, TableAlias, TableFactor, TableWithJoins, VisitMut,
};

use super::wildcard::{self, Column, position};
use crate::error::{Code, Diagnostic, Result};
use crate::parse::window::as_window_call;
use crate::parse::{names, walk};

/// The constraint of a plain join, and whether its left and right sides are preserved.
fn constraint(operator: &mut JoinOperator) -> Option<(&mut JoinConstraint, [bool; 2])> {
    match operator {
        JoinOperator::Join(on) | JoinOperator::Inner(on) | JoinOperator::CrossJoin(on) => Some((on, [false, false])),
        JoinOperator::Left(on) | JoinOperator::LeftOuter(on) => Some((on, [true, false])),
        JoinOperator::Right(on) | JoinOperator::RightOuter(on) => Some((on, [false, true])),
        JoinOperator::FullOuter(on) => Some((on, [true, true])),
        _ => None,
    }
}

/// Whether a join of `select` has common columns. If so, gives its unnamed subqueries an alias.
pub(crate) fn prepare(select: &mut Select) -> bool {
    let has_common_columns =
        |join: Join<'_>| matches!(constraint(join.operator), Some((JoinConstraint::Using(_) | JoinConstraint::Natural, _)));
    if !joins(&mut select.from).into_iter().any(has_common_columns) {
        return false;
    }

    for (at, relation) in select.from.iter_mut().flat_map(relations).enumerate() {
        if let TableFactor::Derived { alias: alias @ None, .. } = relation {
            *alias = Some(TableAlias { explicit: true, name: quoted(&format!("__from{at}")), columns: Vec::new(), at: None });
        }
    }

    true
}

/// A join in parentheses.
fn nested(relation: &mut TableFactor) -> Option<&mut TableWithJoins> {
    if let TableFactor::NestedJoin { table_with_joins, alias: None } = relation { Some(table_with_joins) } else { None }
}

/// The relations of an item of FROM, including those in parentheses.
pub(crate) fn relations(from: &mut TableWithJoins) -> Vec<&mut TableFactor> {
    let all = std::iter::once(&mut from.relation).chain(from.joins.iter_mut().map(|join| &mut join.relation));
    all.flat_map(|one| if nested(one).is_some() { nested(one).map(relations).unwrap_or_default() } else { vec![one] }).collect()
}

/// `select` without USING and NATURAL, and the columns of its FROM. `tables`: name and columns of each relation of its FROM.
/// `None` leaves it to [`choose_sides`] and the planner, which reports any error.
pub(crate) fn written_out(select: &Select, tables: &[(&String, &Vec<String>)], is_batch: bool) -> Option<(Select, Vec<Column>)> {
    let mut select = select.clone();
    let mut from = std::mem::take(&mut select.from);
    let all = all_columns(&mut from, tables, is_batch)?;
    for old in std::mem::take(&mut select.projection) {
        match &old {
            SelectItem::Wildcard(more) => {
                select.projection.extend(wildcard::listed(more, all.clone(), is_batch)?.iter().map(item))
            }
            SelectItem::UnnamedExpr(expr) => select.projection.push(common(expr, &all).map_or_else(|| old.clone(), item)),
            _ => select.projection.push(old),
        }
    }

    resolve_common(&mut select, &all);
    Some((Select { from, ..select }, all))
}

/// A relation of FROM, as far as it is known.
pub(crate) type Table<'a> = (Option<&'a String>, Option<&'a Vec<String>>);

/// Where USING stays, the planner would take a common column from either side, even from one that an outer join pads with NULL.
/// Returns the columns of FROM, if it can tell the common ones.
pub(crate) fn choose_sides(select: &mut Select, tables: &[Table<'_>]) -> Result<Vec<Column>> {
    let mut listed = Vec::new();
    let mut outer_joins = Vec::new();
    let is_complete = tables.iter().all(|(name, columns)| name.is_some() && columns.is_some());

    let mut is_plain = true;
    let mut has_natural = false;
    for join in joins(&mut select.from) {
        match constraint(join.operator) {
            None => is_plain = false,
            Some((JoinConstraint::On(_) | JoinConstraint::None, _)) => {}
            Some((on, outer)) => {
                match on {
                    JoinConstraint::Using(columns) => {
                        listed.extend(columns.iter().filter_map(names::last_ident).map(|name| name.value.clone()))
                    }
                    _ => has_natural = true,
                }
                outer_joins.extend(outer.contains(&true).then_some((join.sides, outer[1])));
            }
        }
    }

    if outer_joins.is_empty() {
        return Ok(Vec::new());
    }

    listed.sort();
    listed.dedup();

    let assumed = tables.iter().map(|(name, columns)| name.zip(columns.or((!has_natural).then_some(&listed))));
    if let Some(all) = assumed.collect::<Option<Vec<_>>>().and_then(|tables| replace_common(select, &tables)) {
        return Ok(all);
    }

    let has_star = select.projection.iter().any(|item| matches!(item, SelectItem::Wildcard(_)));
    let has_bare_name = walk::expressions(select, |expr| match expr {
        Expr::Identifier(name) if has_natural || listed.contains(&name.value) => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    });
    let factors = select.from.iter_mut().flat_map(relations);
    let qualifiers =
        Vec::from_iter(factors.zip(tables).map(|(factor, (name, _))| name.cloned().or_else(|| window_input(factor))));
    let may_be_null = outer_joins.into_iter().any(|(sides, is_right_preserved)| {
        let [left, right] = sides.map(|side| qualifiers[side].iter());
        if is_right_preserved { has_star || has_bare_name.is_break() } else { has_star && right.min() < left.max() }
    });

    // If all is known, the query has a mistake, which the planner reports.
    if may_be_null && !(is_complete && is_plain) {
        return Err(Diagnostic::new(Code::UnsupportedJoin, "an outer join with USING or NATURAL is not supported here")
            .hint("write its condition with ON"));
    }

    Ok(Vec::new())
}

/// Without an alias, the columns of a window function keep the name of its input.
fn window_input(factor: &TableFactor) -> Option<String> {
    let TableFactor::Table { name, .. } = as_window_call(factor)?.ok()?.input else { return None };
    Some(names::last(&name))
}

/// A join, and the positions of its left and right relations in FROM.
struct Join<'a> {
    operator: &'a mut JoinOperator,
    sides: [Range<usize>; 2],
}

/// All joins of FROM, including those in parentheses.
fn joins(from: &mut [TableWithJoins]) -> Vec<Join<'_>> {
    fn add<'a>(from: &'a mut TableWithJoins, start: usize, all: &mut Vec<Join<'a>>) -> usize {
        let mut end = nested(&mut from.relation).map_or(start + 1, |inner| add(inner, start, all));
        for join in &mut from.joins {
            let middle = end;
            end = nested(&mut join.relation).map_or(middle + 1, |inner| add(inner, middle, all));
            all.push(Join { operator: &mut join.join_operator, sides: [start..middle, middle..end] });
        }
        end
    }

    let mut all = Vec::new();
    let mut start = 0;
    for item in from {
        start = add(item, start, &mut all);
    }

    all
}

/// Gives each common column its value, also in `*`, where it keeps its place.
fn replace_common(select: &mut Select, tables: &[(&String, &Vec<String>)]) -> Option<Vec<Column>> {
    let all = all_columns(&mut select.from.clone(), tables, false)?;
    let from = std::mem::take(&mut select.from);

    // For `*` it takes the table whose name sorts first.
    let first = tables.iter().map(|(name, _)| *name).min();
    let is_taken = |value: &Expr| matches!(value, Expr::CompoundIdentifier(path) if Some(&path[0].value) == first);
    let replacements = all.iter().filter(|column| column.is_common && !is_taken(&column.value)).map(|column| {
        Box::new(ReplaceSelectElement { expr: column.value.clone(), column_name: quoted(&column.name), as_keyword: true })
    });
    for old in &mut select.projection {
        match old {
            SelectItem::Wildcard(more) if replacements.clone().next().is_some() => {
                more.opt_replace.get_or_insert(ReplaceSelectItem { items: Vec::new() }).items.extend(replacements.clone())
            }
            SelectItem::UnnamedExpr(expr) if let Some(column) = common(expr, &all) => *old = item(column),
            _ => {}
        }
    }

    resolve_common(select, &all);
    select.from = from;
    Some(all)
}

fn item(column: &Column) -> SelectItem {
    SelectItem::ExprWithAlias { expr: column.value.clone(), alias: quoted(&column.name) }
}

/// Also replaces USING and NATURAL in `from` by ON.
fn all_columns(from: &mut [TableWithJoins], tables: &[(&String, &Vec<String>)], is_batch: bool) -> Option<Vec<Column>> {
    let mut tables = tables.iter().map(|(table, columns)| {
        let value = |name: &str| Expr::CompoundIdentifier(vec![quoted(table), quoted(name)]);
        columns.iter().map(|name| Column { name: name.clone(), value: value(name), is_common: false }).collect::<Vec<_>>()
    });
    from.iter_mut().map(|item| columns_of(item, &mut tables, is_batch)).collect::<Option<Vec<_>>>().map(|all| all.concat())
}

fn columns_of(from: &mut TableWithJoins, tables: &mut dyn Iterator<Item = Vec<Column>>, is_batch: bool) -> Option<Vec<Column>> {
    let mut side = |relation: &mut TableFactor| match nested(relation) {
        Some(inner) => columns_of(inner, tables, is_batch),
        None => tables.next(),
    };

    let mut left = side(&mut from.relation)?;
    for join in &mut from.joins {
        let (on, outer) = constraint(&mut join.join_operator)?;
        let places: Vec<String> = left.iter().map(|column| column.name.clone()).collect();
        left = joined(left, side(&mut join.relation)?, on, outer)?;
        if is_batch && !outer[1] && left.iter().any(|column| column.is_common) {
            let mut places: Vec<Option<String>> = places.into_iter().map(Some).collect();
            let count = places.len();
            left[..count].sort_by_cached_key(|column| {
                places.iter_mut().position(|place| place.take_if(|name| *name == column.name).is_some())
            });
        }
    }

    Some(left)
}

/// The value of the common column that `expr` names.
pub(crate) fn value_of(expr: &Expr, columns: &[Column]) -> Option<Expr> {
    common(expr, columns).map(|column| column.value.clone())
}

fn joined(mut left: Vec<Column>, mut right: Vec<Column>, on: &mut JoinConstraint, outer: [bool; 2]) -> Option<Vec<Column>> {
    let names: Vec<Ident> = match on {
        JoinConstraint::Using(columns) => columns.iter().map(|name| names::last_ident(name).cloned()).collect::<Option<_>>()?,
        JoinConstraint::Natural => {
            let names = left.iter().map(|column| Ident::new(&column.name));
            names.filter(|name| right.iter().any(|column| names::matches(name, &column.name))).collect()
        }
        JoinConstraint::On(condition) => {
            left.extend(right);
            resolve_common(condition, &left);
            return Some(left);
        }
        JoinConstraint::None => return Some([left, right].concat()),
    };

    let binary = |left, op, right| Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) };
    let mut columns = Vec::new();
    let mut equalities = Vec::new();
    for name in &names {
        let a = left.remove(position(name, &left)?);
        let b = right.remove(position(name, &right)?);
        equalities.push(binary(a.value.clone(), BinaryOperator::Eq, b.value.clone()));

        let value = match outer {
            [_, false] => a.value,
            [false, true] => b.value,
            [true, true] => Expr::Case {
                case_token: AttachedToken::empty(),
                end_token: AttachedToken::empty(),
                operand: None,
                conditions: vec![CaseWhen { condition: Expr::IsNull(Box::new(a.value.clone())), result: b.value }],
                else_result: Some(Box::new(a.value)),
            },
        };
        columns.push(Column { name: a.name, value, is_common: true });
    }

    let condition = equalities.into_iter().reduce(|a, b| binary(a, BinaryOperator::And, b));
    *on = JoinConstraint::On(condition.unwrap_or(Expr::value(sqlparser::ast::Value::Boolean(true))));
    Some([columns, left, right].concat())
}

fn common<'c>(expr: &Expr, columns: &'c [Column]) -> Option<&'c Column> {
    let Expr::Identifier(name) = expr else { return None };
    Some(&columns[position(name, columns)?]).filter(|column| column.is_common)
}

fn quoted(name: &str) -> Ident {
    Ident::with_quote('"', name)
}

/// Replaces the names of common columns with their values, except in subqueries, which have their own scope.
fn resolve_common(node: &mut impl VisitMut, columns: &[Column]) {
    let _: ControlFlow<()> = walk::outer_expressions_mut(node, |expr| {
        if let Some(column) = common(expr, columns) {
            *expr = column.value.clone();
        }
        ControlFlow::Continue(())
    });
}
