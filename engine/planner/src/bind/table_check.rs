//! Checks a table when it is created, not when it is first read: clauses that its connector would ignore, and expressions over more than
//! the row.

use std::ops::ControlFlow;

use datafusion::common::DataFusionError;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::Expr;
use sqlparser::ast;

use crate::catalog::{ColumnSource, TableDef};
use crate::connect::ConnectorSpec;
use crate::connect::composite::nested_sources;
use crate::diagnostics::external;
use crate::error::{Code, Diagnostic, Result};
use crate::parse::ast::CreateTable;
use crate::parse::keyword::closest as closest_name;
use crate::parse::tokens::span_of;
use crate::parse::walk;
use crate::tree::Walk;

/// Rejects metadata that the connector doesn't provide, and `PARTITIONED BY` where it has no effect.
pub(crate) fn check_clauses(create: &CreateTable, def: &TableDef, connector: &ConnectorSpec) -> Result<()> {
    for column in &def.columns {
        let ColumnSource::Metadata { key, .. } = &column.source else { continue };
        let nested = nested_sources(&def.options).into_iter().filter_map(|(_, nested)| Some(nested?.spec().metadata));
        let keys: Vec<&str> = connector.metadata.iter().chain(nested.flatten()).map(|(key, _)| *key).collect();
        if keys.contains(&key.as_str()) {
            continue;
        }

        let message = format!(
            "column `{}` of `{}`: connector '{}' has no metadata key '{key}'",
            column.field.name(),
            def.name,
            connector.name
        );

        let hint = match closest_name(key, keys.iter().copied()) {
            Some(near) => format!("did you mean '{near}'?"),
            None if keys.is_empty() => "this connector has no metadata; make the column physical, or remove it".to_owned(),
            None => format!("available: {}", keys.join(", ")),
        };
        return Err(Diagnostic::new(Code::UnsupportedSchema, message).at(column.span).hint(hint));
    }

    for (at, ident) in def.partitioned_by.iter().zip(&create.partitioned_by) {
        let refused = |message| Diagnostic::new(Code::UnsupportedSchema, message).at(span_of(ident.span));
        takes_partitions(&def.name, connector).map_err(|error| error.at(span_of(ident.span)))?;
        if !matches!(def.columns[*at].source, ColumnSource::Physical) {
            let message = format!("`{}` is PARTITIONED BY `{}`, which is not a physical column", def.name, ident.value);
            return Err(refused(message).hint("partition values are stored in file paths, so name a physical column"));
        }
    }

    Ok(())
}

pub(crate) fn takes_partitions(table: &str, connector: &ConnectorSpec) -> Result<()> {
    if connector.takes_partitions {
        return Ok(());
    }
    let message = format!("cannot partition `{table}`: connector '{}' does not support PARTITIONED BY", connector.name);
    Err(Diagnostic::new(Code::UnsupportedSchema, message)
        .hint("remove PARTITIONED BY, or use the 'filesystem' connector, which writes one folder per value"))
}

/// Rejects expressions that need more than one row: aggregates, OVER windows, subqueries. `what` names the context, as in "the
/// computed column `a`".
pub(crate) fn of_one_row(expr: &Expr, what: &str) -> Result<(), DataFusionError> {
    expr.apply(|part| {
        let (code, found) = match part {
            Expr::AggregateFunction(call) => (Code::NotGrouped, format!("the aggregate function {}", call.func.name())),
            Expr::WindowFunction(_) => (Code::UnsupportedOver, "an OVER window".to_owned()),
            Expr::ScalarSubquery(_) | Expr::Exists(_) | Expr::InSubquery(_) | Expr::SetComparison(_) => {
                (Code::UnsupportedJoin, "a subquery".to_owned())
            }
            Expr::Unnest(_) => (Code::InvalidArgument, "UNNEST".to_owned()),
            Expr::GroupingSet(_) => (Code::NotGrouped, "GROUPING SETS".to_owned()),
            _ => return Ok(TreeNodeRecursion::Continue),
        };
        Err(not_allowed(code, &found, what))
    })?;

    Ok(())
}

/// Rejects a subquery before it is planned, which could fail with a misleading error.
pub(crate) fn without_subqueries(expr: &ast::Expr, what: &str) -> Result<(), DataFusionError> {
    let found = walk::expressions(expr, |part| match part {
        ast::Expr::Subquery(_) | ast::Expr::Exists { .. } | ast::Expr::InSubquery { .. } => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    });
    if found.is_break() { Err(not_allowed(Code::UnsupportedJoin, "a subquery", what)) } else { Ok(()) }
}

fn not_allowed(code: Code, found: &str, what: &str) -> DataFusionError {
    let message = format!("{found} is not allowed in {what}, which is computed from a single row");
    external(Diagnostic::new(code, message).hint("move it to a query over the table, such as a view or the SELECT of an INSERT"))
}
