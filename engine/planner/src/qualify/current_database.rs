//! `CURRENT_DATABASE()`, which is a constant within a statement.

use std::ops::ControlFlow;

use sqlparser::ast::{Expr, Spanned, Value};

use crate::parse::ast::{StatementKind, StreamQuery};
use crate::parse::{names, walk};

/// Replaces each call in the statement's queries by `database`.
pub(super) fn replace(kind: &mut StatementKind, database: &str) {
    match kind {
        StatementKind::CreateSink(create) => in_query(&mut create.query, database),
        StatementKind::CreateView(create) | StatementKind::CreateTableAs(create) => in_query(&mut create.query, database),
        StatementKind::Insert(insert) => in_query(&mut insert.query, database),
        StatementKind::StatementSet(inserts) => {
            for insert in inserts.iter_mut() {
                in_query(&mut insert.query, database);
            }
        }
        StatementKind::Query(query) => in_query(query, database),
        StatementKind::Explain(explain) => replace(&mut explain.statement.kind, database),
        _ => {}
    }
}

fn in_query(query: &mut StreamQuery, database: &str) {
    let _: ControlFlow<()> = walk::expressions_mut(query.query.as_mut(), |expr| {
        if let Expr::Function(call) = expr
            && names::last(&call.name).eq_ignore_ascii_case("current_database")
            && call.to_string().eq_ignore_ascii_case("current_database()")
        {
            *expr = Expr::Value(Value::SingleQuotedString(database.to_owned()).with_span(expr.span()));
        }
        ControlFlow::Continue(())
    });
}
