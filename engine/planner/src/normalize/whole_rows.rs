//! `count(t.*)` is planned like `count(*)`, which is wrong where an outer join has found no row of `t`.

use std::ops::ControlFlow;

use sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, JoinOperator, Select, TableFactor, TableWithJoins,
};

use super::state_ttl::name_of;
use crate::error::{Code, Diagnostic};
use crate::parse::tokens::span_of_node;
use crate::parse::{names, walk};

/// Refuses each count of the rows of a table that `select` pads with NULLs.
pub(super) fn check(select: &Select, errors: &mut Vec<Diagnostic>) {
    let mut padded = Vec::new();
    for from in &select.from {
        tables_of(from, &mut padded);
    }
    if padded.is_empty() {
        return;
    }

    let mut check_call = |expr: &Expr| {
        if let Some(table) = counted_table(expr)
            && padded.iter().any(|name| name.value.eq_ignore_ascii_case(&table.value))
        {
            let message = format!("count({table}.*) is not supported on the optional side of an outer join");
            let refusal = Diagnostic::new(Code::Unsupported, message);
            errors.push(refusal.at(span_of_node(expr)).hint(format!("count a column by which `{table}` is joined")));
        }
        ControlFlow::<()>::Continue(())
    };
    let _always_walks = walk::expressions(&select.projection, &mut check_call);
    let _always_walks = walk::expressions(&select.having, &mut check_call);
}

fn counted_table(expr: &Expr) -> Option<&Ident> {
    let Expr::Function(call) = expr else { return None };
    let FunctionArguments::List(list) = &call.args else { return None };
    let [FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(table))] = &list.args[..] else { return None };
    names::last_ident(table)
        .filter(|_| names::last_ident(&call.name).is_some_and(|name| name.value.eq_ignore_ascii_case("count")))
}

/// The names of the tables of `from`. Those that an outer join pads are also added to `padded`.
fn tables_of(from: &TableWithJoins, padded: &mut Vec<Ident>) -> Vec<Ident> {
    let of_relation = |relation: &TableFactor, padded: &mut Vec<Ident>| match relation {
        TableFactor::NestedJoin { table_with_joins, .. } => tables_of(table_with_joins, padded),
        _ => Vec::from_iter(name_of(relation)),
    };

    let mut left = of_relation(&from.relation, padded);
    for join in &from.joins {
        let right = of_relation(&join.relation, padded);
        if matches!(join.join_operator, JoinOperator::Left(_) | JoinOperator::LeftOuter(_) | JoinOperator::FullOuter(_)) {
            padded.extend_from_slice(&right);
        }
        if matches!(join.join_operator, JoinOperator::Right(_) | JoinOperator::RightOuter(_) | JoinOperator::FullOuter(_)) {
            padded.extend_from_slice(&left);
        }
        left.extend(right);
    }

    left
}
