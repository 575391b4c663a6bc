//! Binds a table's option that is a SQL condition over its connector's own columns, such as the check of a webhook's requests.

use arrow::datatypes::DataType;
use datafusion::common::DFSchemaRef;
use datafusion::logical_expr::{Expr, ExprSchemable};

use super::context::Session;
use super::large::stepwise::to_be_inlined;
use super::table::plan_expr;
use crate::catalog::TableDef;
use crate::connect::Connector;
use crate::diagnostics::diagnose;
use crate::error::Result;
use crate::expr::{clock, unqualified};
use crate::normalize::parse_generated;
use crate::parse::ast::{ColumnKind, Statement, StatementKind};

pub(super) fn bind(session: &Session, table: &TableDef) -> Result<Option<(Expr, DFSchemaRef)>> {
    let options = &table.options;
    let connector = options.text("connector").and_then(|name| options.connectors().require(name).ok());
    let Some((key, columns)) = connector.and_then(Connector::condition) else { return Ok(None) };
    let Some(text) = options.text(key) else { return Ok(None) };
    if options.secret_name(key).is_some() {
        return Err(options.invalid(key, "is SQL, and cannot be a secret"));
    }

    let span = options.span(key).unwrap_or(table.span);
    // As a computed column, it has the limits and rewrites of other expressions.
    let statements = parse_generated(format!("CREATE TABLE t (c AS ({text}\n))"), span)?;
    let not_a_condition = || options.invalid(key, "must be one condition");
    let [Statement { kind: StatementKind::CreateTable(parsed), .. }] = &statements[..] else { return Err(not_a_condition()) };
    let [column] = &parsed.columns[..] else { return Err(not_a_condition()) };
    let ColumnKind::Computed(written) = &column.kind else { return Err(not_a_condition()) };

    let located = |error| diagnose(&error, span);
    let columns = unqualified(&columns).map_err(located)?;
    let expr = plan_expr(session, written, &columns, &format!("option '{key}'")).map_err(located)?;
    let expr = to_be_inlined(expr, &columns, session.options(), session.zone()).map_err(located)?;
    if expr.get_type(&columns).map_err(located)? != DataType::Boolean {
        return Err(not_a_condition());
    }
    if clock::needs_time(&expr) {
        return Err(options.invalid(key, format!("cannot read the clock, only the columns {}", columns.field_names().join(", "))));
    }

    Ok(Some((expr, columns)))
}
