//! Rebalances long chains of AND, OR and UNION.
//!
//! The parser builds `a OR b OR c OR …` as a left-deep tree. Planners process each node together with its subtree, which takes
//! O(depth × length). These operators are associative, so long chains are rebuilt as balanced trees. Operand order, and thus
//! evaluation order, is preserved.

use sqlparser::ast::{BinaryOperator, Expr, Query, SetExpr, SetOperator, SetQuantifier, Value};

/// Chains up to this length stay as they were parsed. A balanced tree is never this deep.
const CHAIN_MAX: usize = 32;

/// Rebalances `expr` when it begins a long chain of AND or of OR.
pub(crate) fn expression(expr: &mut Expr) {
    let Expr::BinaryOp { op: op @ (BinaryOperator::And | BinaryOperator::Or), .. } = expr else { return };
    let op = op.clone();
    let mut length = 0;
    let mut at = &*expr;
    while let Expr::BinaryOp { left, op: next, .. } = at
        && *next == op
        && length < CHAIN_MAX
    {
        length += 1;
        at = left;
    }

    if length < CHAIN_MAX {
        return;
    }

    let mut parts = Vec::new();
    let mut rest = std::mem::replace(expr, Expr::Value(Value::Null.with_empty_span()));
    loop {
        match rest {
            Expr::BinaryOp { left, op: next, right } if next == op => {
                parts.push(*right);
                rest = *left;
            }
            first => {
                parts.push(first);
                break;
            }
        }
    }

    parts.reverse();
    let pair = |left, right| Expr::BinaryOp { left: Box::new(left), op: op.clone(), right: Box::new(right) };
    if let Some(whole) = in_pairs(parts, pair) {
        *expr = whole;
    }
}

/// Rebalances the branches of `query` when they are a long chain of UNION ALL or of UNION.
pub(crate) fn branches(query: &mut Query) {
    chain(&mut query.body);
}

fn chain(body: &mut SetExpr) {
    let quantifier = match body {
        SetExpr::SetOperation {
            op: SetOperator::Union,
            set_quantifier: quantifier @ (SetQuantifier::All | SetQuantifier::Distinct | SetQuantifier::None),
            ..
        } => *quantifier,
        SetExpr::SetOperation { left, right, .. } => {
            chain(left);
            chain(right);
            return;
        }
        _ => return,
    };

    let mut parts = Vec::new();
    let mut rest = std::mem::replace(
        body,
        SetExpr::Values(sqlparser::ast::Values { explicit_row: false, value_keyword: false, rows: Vec::new() }),
    );
    loop {
        match rest {
            SetExpr::SetOperation { op: SetOperator::Union, set_quantifier, left, right } if set_quantifier == quantifier => {
                parts.push(*right);
                rest = *left;
            }
            mut first => {
                // An operand that uses another operator may be a chain of its own.
                chain(&mut first);
                parts.push(first);
                break;
            }
        }
    }

    parts.reverse();
    let pair = |left, right| SetExpr::SetOperation {
        op: SetOperator::Union,
        set_quantifier: quantifier,
        left: Box::new(left),
        right: Box::new(right),
    };

    let whole = if parts.len() > CHAIN_MAX { in_pairs(parts, pair) } else { parts.into_iter().reduce(pair) };
    if let Some(whole) = whole {
        *body = whole;
    }
}

/// Combines `parts` pairwise until one is left; `None` if empty.
pub(crate) fn in_pairs<T>(mut parts: Vec<T>, pair: impl Fn(T, T) -> T) -> Option<T> {
    while parts.len() > 1 {
        let mut rest = parts.into_iter();
        let mut pairs = Vec::with_capacity(rest.len().div_ceil(2));
        while let Some(left) = rest.next() {
            pairs.push(match rest.next() {
                Some(right) => pair(left, right),
                None => left,
            });
        }
        parts = pairs;
    }

    parts.pop()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeMap;

    use super::*;
    use crate::normalize::parse;
    use crate::parse::ast::StatementKind;

    fn depth(body: &SetExpr) -> usize {
        match body {
            SetExpr::SetOperation { left, right, .. } => 1 + depth(left).max(depth(right)),
            _ => 0,
        }
    }

    fn levels(expr: &Expr) -> usize {
        match expr {
            Expr::BinaryOp { left, right, .. } => 1 + levels(left).max(levels(right)),
            _ => 0,
        }
    }

    fn query(sql: &str) -> Box<Query> {
        let script = parse(sql, &BTreeMap::new()).unwrap();
        match script.statements.into_iter().next().unwrap().kind {
            StatementKind::Query(query) => query.query,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn long_chains_become_flat_and_read_the_same() {
        for (word, length) in [("AND", 1000), ("OR", 1000), ("OR", 33), ("OR", 5)] {
            let condition = (0..length).map(|n| format!("a = {n}")).collect::<Vec<_>>().join(&format!(" {word} "));
            let sql = format!("SELECT a FROM t WHERE {condition}");
            let query = query(&sql);
            assert_eq!(query.to_string(), sql);
            let SetExpr::Select(select) = *query.body else { panic!("no SELECT") };
            assert!(levels(&select.selection.unwrap()) <= 12, "{word} of {length}");
        }
    }

    #[test]
    fn branches_keep_their_order_and_their_kind() {
        let all = (0..500).map(|n| format!("SELECT {n}")).collect::<Vec<_>>();
        let sql = format!("{} UNION {}", all.join(" UNION ALL "), all.join(" UNION "));
        let query = query(&sql);
        assert_eq!(query.to_string(), sql);
        assert!(depth(&query.body) <= 20, "{}", depth(&query.body));
    }
}
