//! Orders the evaluation of computed columns. Most are inlined, but a volatile one that others read needs a step of its own.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use datafusion::common::{DFSchema, DFSchemaRef, Result};
use datafusion::logical_expr::{Expr, ExprSchemable};

use crate::bind::table::PlannedTable;
use crate::compile::{LogicalStep, compile, logical_output};
use crate::expr::columns;
use crate::operators::chain::FusedChain;

/// The volatile columns that the `wanted` columns read, directly or through others.
pub(super) fn volatile_inputs(table: &PlannedTable, wanted: &[usize]) -> BTreeSet<usize> {
    let mut inputs = BTreeSet::new();
    for (at, expr) in table.volatile.iter().rev() {
        if wanted.contains(at) || inputs.contains(at) {
            let read = expr.column_refs().into_iter().filter_map(|column| table.schema.index_of(&column.name).ok());
            inputs.extend(read.filter(|read| table.volatile.contains_key(read)));
        }
    }
    inputs
}

/// The expression of a computed column, which reads the columns in `ahead` by name.
pub(super) fn definition<'t>(table: &'t PlannedTable, column: usize, ahead: &BTreeSet<usize>) -> Option<&'t Expr> {
    table.volatile.get(&column).filter(|_| !ahead.is_empty()).or(table.computed[column].as_ref())
}

/// Appends each of `ahead` to the input's columns in turn, and then computes `outputs`.
pub(super) fn chain(input: &DFSchemaRef, ahead: Vec<Expr>, outputs: Vec<Expr>) -> Result<FusedChain> {
    let mut steps = Vec::new();
    for expr in ahead {
        let schema = logical_output(input, &steps);
        steps.push(projection(&schema, columns(&schema).into_iter().chain([expr]).collect())?);
    }
    steps.push(projection(&logical_output(input, &steps), outputs)?);
    compile(input, &steps)
}

fn projection(input: &DFSchema, exprs: Vec<Expr>) -> Result<LogicalStep> {
    let fields = exprs.iter().map(|expr| Ok((None, expr.to_field(input)?.1))).collect::<Result<_>>()?;
    Ok(LogicalStep::Project(exprs, Arc::new(DFSchema::new_with_metadata(fields, HashMap::new())?)))
}
