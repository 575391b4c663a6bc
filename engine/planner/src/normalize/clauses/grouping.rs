//! Normalizes `ROLLUP`, `CUBE` and `GROUPING SETS` into sets that the planner supports. Handles `ROLLUP ((a, b), c)`,
//! `GROUPING SETS (ROLLUP (a), CUBE (b))`, `ROLLUP (1, 2)`, `GROUP BY ()`.

use std::ops::ControlFlow;

use sqlparser::ast::{Expr, GroupByExpr, Query, Select, SelectItem, SetExpr, Value};

use super::group_window::plain_call;
use crate::error::{Code, Diagnostic, Result};
use crate::parse::walk;

/// PostgreSQL's column limit for a CUBE; longer ones stay as they are written.
const CUBE_MAX: usize = 12;
/// Planning takes memory for each set, and each row is copied for each.
const SETS_MAX: usize = 1 << 15;

/// Rewrites each SELECT of `query`, not those of its subqueries.
pub(crate) fn rewrite(query: &mut Query) {
    body(&mut query.body);
}

/// Reads `GROUP BY (a, b)` as two keys, if `applies`.
pub(crate) fn split_keys(query: &mut Query, applies: &dyn Fn() -> bool) {
    let _: ControlFlow<()> = walk::selects_mut(query, |select| {
        if let GroupByExpr::Expressions(keys, _) = &mut select.group_by {
            while let Some(at) = keys.iter().position(|key| matches!(key, Expr::Tuple(_))).filter(|_| applies()) {
                if let Expr::Tuple(inner) = keys.remove(at) {
                    keys.splice(at..at, inner);
                }
            }
        }
        ControlFlow::Continue(())
    });
}

/// How many grouping sets the keys of a GROUP BY stand for.
pub(crate) fn count_sets(group_by: &GroupByExpr) -> usize {
    let GroupByExpr::Expressions(keys, modifiers) = group_by else { return 1 };
    let cube = |keys: usize| 2_usize.saturating_pow(keys as u32);
    let of_key = |key: &Expr| match key {
        Expr::Cube(parts) => cube(parts.len()),
        Expr::Rollup(parts) => parts.len() + 1,
        Expr::GroupingSets(sets) => sets.len(),
        _ if modifiers.contains(&sqlparser::ast::GroupByWithModifier::Cube) => 2,
        _ => 1,
    };
    keys.iter().map(of_key).fold(1, usize::saturating_mul)
}

pub(crate) fn check_size(select: &Select) -> Result<()> {
    if count_sets(&select.group_by) <= SETS_MAX {
        return Ok(());
    }
    Err(Diagnostic::new(Code::QueryTooLarge, format!("GROUP BY has more than {SETS_MAX} grouping sets"))
        .hint("list those that you need in GROUPING SETS"))
}

fn body(set: &mut SetExpr) {
    match set {
        SetExpr::Select(select) => in_select(select),
        SetExpr::SetOperation { left, right, .. } => {
            body(left);
            body(right);
        }
        _ => {}
    }
}

fn in_select(select: &mut Select) {
    let Select { projection, group_by: GroupByExpr::Expressions(exprs, _), .. } = select else { return };
    for expr in exprs.iter_mut() {
        let (Expr::GroupingSets(sets) | Expr::Rollup(sets) | Expr::Cube(sets)) = &mut *expr else { continue };
        for key in sets.iter_mut().flatten() {
            if let Some(named) = numbered(key, projection) {
                *key = named.clone();
            }
        }

        let written = std::mem::take(sets);
        *expr = match &*expr {
            Expr::Rollup(_) if !written.iter().all(|part| part.len() == 1) || repeats(&written) => {
                Expr::GroupingSets(rollup(&written))
            }
            Expr::Cube(_) if written.len() <= CUBE_MAX && (!written.iter().all(|part| part.len() == 1) || repeats(&written)) => {
                Expr::GroupingSets(cube(&written))
            }
            Expr::Rollup(_) => Expr::Rollup(written),
            Expr::Cube(_) => Expr::Cube(written),
            _ => Expr::GroupingSets(written.into_iter().flat_map(nested).collect()),
        };
    }

    let is_total = |expr: &Expr| matches!(expr, Expr::Tuple(keys) if keys.is_empty());
    // `()` has no effect next to other keys. Alone it forms one group, even for empty input.
    if exprs.iter().all(is_total) {
        exprs.truncate(1);
        for expr in exprs.iter_mut() {
            *expr = Expr::GroupingSets(vec![Vec::new()]);
        }
    } else {
        exprs.retain(|expr| !is_total(expr));
    }
}

/// The expression at that position of the SELECT list, if `key` is a number.
fn numbered<'p>(key: &Expr, projection: &'p [SelectItem]) -> Option<&'p Expr> {
    let Expr::Value(value) = key else { return None };
    let Value::Number(number, _) = &value.value else { return None };

    let at = number.parse::<usize>().ok()?.checked_sub(1)?;
    let mut place = None;
    for item in projection.get(..=at)? {
        // A star expands to an unknown number of positions.
        let (SelectItem::ExprWithAlias { expr, .. } | SelectItem::UnnamedExpr(expr)) = item else { return None };
        place = Some(expr);
    }

    place
}

fn repeats(parts: &[Vec<Expr>]) -> bool {
    parts.iter().enumerate().any(|(at, part)| parts[..at].contains(part))
}

/// The distinct keys of all `parts`.
fn set<'p>(parts: impl Iterator<Item = &'p Vec<Expr>>) -> Vec<Expr> {
    let mut keys = Vec::new();
    for key in parts.flatten() {
        if !keys.contains(key) {
            keys.push(key.clone());
        }
    }
    keys
}

fn rollup(parts: &[Vec<Expr>]) -> Vec<Vec<Expr>> {
    (0..=parts.len()).rev().map(|count| set(parts[..count].iter())).collect()
}

fn cube(parts: &[Vec<Expr>]) -> Vec<Vec<Expr>> {
    let count = parts.len();
    let has = |bits: usize, at: usize| bits >> (count - 1 - at) & 1 == 1;
    (0..1_usize << count)
        .rev()
        .map(|bits| set(parts.iter().enumerate().filter(|(at, _)| has(bits, *at)).map(|(_, part)| part)))
        .collect()
}

/// Expands one element of GROUPING SETS.
fn nested(one: Vec<Expr>) -> Vec<Vec<Expr>> {
    let call = match one.as_slice() {
        [expr] => plain_call(expr),
        _ => None,
    };
    let Some((name, args)) = call else { return vec![set(std::iter::once(&one))] };

    let part = |arg: &Expr| match arg {
        Expr::Tuple(keys) => keys.clone(),
        key => vec![key.clone()],
    };
    let parts: Vec<Vec<Expr>> = args.into_iter().map(part).collect();
    match name.value.to_ascii_uppercase().as_str() {
        "ROLLUP" => rollup(&parts),
        "CUBE" if parts.len() <= CUBE_MAX => cube(&parts),
        _ => vec![one],
    }
}
