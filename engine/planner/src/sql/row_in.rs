//! `WHERE (a, b) IN (query)` becomes `WHERE EXISTS (SELECT * FROM (query) AS __in (__in0, __in1) WHERE a = __in0 AND b = __in1)`. Only in
//! WHERE is that the same: elsewhere, and under NOT, IN may be NULL where EXISTS is false.

use sqlparser::ast::{BinaryOperator, Expr, Ident, ObjectName, Select, SetExpr, TableAlias, TableAliasColumnDef, TableFactor};

use super::query::select_all;

pub(super) fn rewrite(select: &mut Select) {
    let mut open: Vec<&mut Expr> = select.selection.iter_mut().collect();
    while let Some(condition) = open.pop() {
        if let Some(exists) = as_exists(condition) {
            *condition = exists;
        }
        match condition {
            Expr::Nested(inner) => open.push(inner),
            Expr::BinaryOp { left, op: BinaryOperator::And | BinaryOperator::Or, right } => {
                open.extend([&mut **left, &mut **right])
            }
            _ => {}
        }
    }
}

fn as_exists(condition: &Expr) -> Option<Expr> {
    let Expr::InSubquery { expr, subquery, negated: false } = condition else { return None };
    let Expr::Tuple(values) = expr.as_ref() else { return None };
    let columns: Vec<_> = (0..values.len()).map(|at| TableAliasColumnDef::from_name(format!("__in{at}"))).collect();
    let binary = |left, op, right| Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) };
    let members = columns.iter().map(|column| Expr::Identifier(column.name.clone()));
    let equalities = values.iter().zip(members).map(|(value, member)| binary(value.clone(), BinaryOperator::Eq, member));
    let name = Ident::new("__in");
    let mut query = select_all(ObjectName::from(vec![name.clone()])).query;
    let SetExpr::Select(select) = query.body.as_mut() else { return None };
    select.selection = equalities.reduce(|a, b| binary(a, BinaryOperator::And, b));
    let alias = Some(TableAlias { explicit: true, name, columns, at: None });
    select.from[0].relation = TableFactor::Derived { lateral: false, subquery: subquery.clone(), alias, sample: None };
    Some(Expr::Exists { subquery: query, negated: false })
}
