//! Describes a table to a connector that composes it of other sources.

use std::sync::Arc;

use arrow::datatypes::Schema;
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Expr, ident};

use crate::bind::table::PlannedTable;
use crate::catalog::ColumnSource;
use crate::compile::physical;
use crate::connect::composite::{Declaration, DeclaredColumn, TimeExprs};
use crate::expr::{clock, unqualified};
use crate::functions::{cuts_times, time_cut};
use crate::tree::Walk;

/// `read`: the columns that the source delivers. `watermark`: the time column, and the watermark over all columns.
pub(super) fn declaration(table: &PlannedTable, read: &Schema, watermark: Option<(usize, Expr)>) -> Result<Declaration> {
    let columns = table.def.columns.iter().zip(table.schema.fields()).filter_map(|(column, field)| {
        let (metadata, is_virtual) = match &column.source {
            ColumnSource::Physical => (None, false),
            ColumnSource::Metadata { key, is_virtual } => (Some(key.clone()), *is_virtual),
            ColumnSource::Computed(_) => return None,
        };
        Some(DeclaredColumn { field: field.clone(), metadata, is_virtual })
    });

    let time = watermark.map_or(Ok(None), |(column, watermark)| time_exprs(table, read, column, watermark))?;
    Ok(Declaration { columns: columns.collect(), time })
}

pub(super) fn time_exprs(table: &PlannedTable, read: &Schema, column: usize, watermark: Expr) -> Result<Option<TimeExprs>> {
    let time = over_source(table, read, ident(table.schema.field(column).name()))?;
    let watermark = over_source(table, read, watermark)?;
    let both = [&time, &watermark];
    if both.iter().any(|expr| expr.is_volatile() || clock::needs_time(expr)) {
        return Ok(None);
    }

    let is_input = |name: &str| both.iter().any(|expr| expr.column_refs().iter().any(|column| column.name == name));
    let inputs = Schema::new(Vec::from_iter(read.fields().iter().filter(|field| is_input(field.name())).cloned()));
    let schema = unqualified(&inputs)?;
    Ok(Some(TimeExprs { time: physical(&time, &schema)?, watermark: physical(&watermark, &schema)?, inputs: Arc::new(inputs) }))
}

/// Inlines what the source node does to the delivered columns: it truncates times, and computes columns.
fn over_source(table: &PlannedTable, read: &Schema, expr: Expr) -> Result<Expr> {
    let inlined = replace_columns(expr, |name| table.computed[table.schema.index_of(name).ok()?].clone())?;
    replace_columns(inlined, |name| {
        let (_, field) = read.fields().find(name)?;
        cuts_times(field).then(|| time_cut(ident(name), field))
    })
}

fn replace_columns(expr: Expr, replacement: impl Fn(&str) -> Option<Expr>) -> Result<Expr> {
    let replaced = expr.transform_up(|part| {
        let new = part.try_as_col().and_then(|column| replacement(&column.name));
        Ok(new.map_or(Transformed::no(part), Transformed::yes))
    })?;
    Ok(replaced.data)
}
