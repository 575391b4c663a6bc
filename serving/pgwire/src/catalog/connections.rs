//! `pg_stat_activity`, and the functions that interrupt a connection. A role can interrupt only its own.

use std::ops::ControlFlow;
use std::time::SystemTime;

use chrono::{DateTime, Utc};
use sqlparser::ast::{Expr, Function, FunctionArguments, Query, SelectItem, visit_expressions};

use super::Catalog;
use super::definitions::{Cells, cells};
use super::functions::{Call, some};
use super::objects::{DATABASE, OWNER};
use super::value::Value;
use crate::activity::without_values;
use crate::backends::Backend;
use crate::error::{Error, Result};

/// A role that may monitor the job also sees the connections of others, without the constants of their statements.
pub(super) fn rows(catalog: &Catalog) -> Vec<Cells> {
    let login = &catalog.login;
    let visible = catalog.backends.all().into_iter().filter(|backend| backend.role == login.role() || login.may_monitor());
    let row = |backend: &Backend| {
        let is_own = backend.role == login.role();
        let status = backend.status();
        cells! {
            "datid": DATABASE, "datname": &*catalog.run.name, "pid": backend.process_id, "backend_type": "client backend",
            "usesysid": is_own.then_some(OWNER), "usename": &*backend.role, "application_name": status.application,
            "client_addr": backend.address.to_string(),
            "backend_start": instant(backend.began), "query_start": status.sql_began.map(instant),
            "state_change": instant(status.state_began), "state": status.state,
            "query": if is_own { Some(status.sql) } else { without_values(&status.sql) },
        }
    };
    visible.map(|backend| row(&backend)).collect()
}

/// Such texts sort as their times do.
pub(super) fn instant(time: SystemTime) -> String {
    DateTime::<Utc>::from(time).format("%Y-%m-%d %H:%M:%S%.6f+00").to_string()
}

/// Returns whether the role has a connection with the process id in the first argument.
pub(super) fn interrupt(call: Call<'_>, action: fn(&Backend)) -> Option<Value> {
    let catalog = &call.objects.catalog;
    let found = catalog.backends.find(call.number(0)?).filter(|backend| backend.role == catalog.login.role());
    if let Some(backend) = &found {
        action(backend);
    }
    some(found.is_some())
}

pub(super) fn interrupts(function: &str) -> bool {
    matches!(function, "pg_cancel_backend" | "pg_terminate_backend")
}

/// Refuses such a call wherever it might be computed for rows that the query then drops.
pub(super) fn check_interruptions(query: &Query) -> Result<()> {
    let is_call = |expr: &Expr| {
        let Expr::Function(call) = expr else { return false };
        call.name.0.last().and_then(|part| part.as_ident()).is_some_and(|name| interrupts(&name.value.to_lowercase()))
    };
    let has_one_argument = |expr: &Expr| matches!(expr, Expr::Function(Function { args: FunctionArguments::List(list), .. }) if list.args.len() == 1);
    let mut calls = 0;
    let _: ControlFlow<()> = visit_expressions(query, |expr| {
        calls += usize::from(is_call(expr));
        ControlFlow::Continue(())
    });

    let has_limit = query.limit_clause.is_some() || query.fetch.is_some();
    let select = query.body.as_select().filter(|select| !has_limit && select.distinct.is_none());
    let selected = select.into_iter().flat_map(|select| &select.projection).filter(
        |item| matches!(item, SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } if is_call(expr) && has_one_argument(expr)),
    );
    if selected.count() == calls {
        return Ok(());
    }

    Err(Error::unsupported("this use of pg_cancel_backend or pg_terminate_backend")
        .hint("write SELECT pg_cancel_backend(pid) FROM …, with any LIMIT or DISTINCT in a subquery"))
}
