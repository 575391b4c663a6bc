//! The node behind a source that may deliver all its rows again: it keeps them, and passes on only the difference.

use std::sync::Arc;

use arrow::datatypes::Schema;
use tiderace_base::key::KeyCodec;

use super::changelog::varies;
use super::prefilter::without_flag;
use crate::bind::table::PlannedTable;
use crate::error::Result;
use crate::expr::clock;
use crate::runtime::graph::Route;
use crate::settings::version::PlanRule;
use crate::stream::builder::Builder;
use crate::stream::op::{KnownRowsInput, RowIdentity, StreamOp};
use crate::stream::plan::{Edge, NodeInfo, Retention};
use crate::stream::properties::Stream;

/// Whether the job keeps the columns `wanted` of a table whose connector can reload it.
pub(super) fn keeps_rows(builder: &Builder<'_>, table: &PlannedTable, wanted: &[usize]) -> bool {
    // A random value would make each row differ from the one that is kept.
    let is_repeatable = |at: &usize| match varies(table, *at) {
        true => table.computed[*at].as_ref().is_some_and(clock::is_proctime),
        false => KeyCodec::new(&table.schema, &[*at]).is_ok(),
    };
    !table.is_complete && wanted.iter().all(is_repeatable) && builder.uses(PlanRule::ReloadedViews)
}

/// Adds the node behind `source`, which has the columns `wanted` and then the steps of a reload.
pub(super) fn add(builder: &mut Builder<'_>, table: &PlannedTable, wanted: &[usize], source: Stream) -> Result<Stream> {
    let schema = Arc::new(Schema::new(&builder.plan[source.node].schema.fields()[..wanted.len()]));
    let columns = (0..wanted.len()).filter(|at| !varies(table, wanted[*at])).collect();
    let rows = RowIdentity { columns, route: Vec::new() };
    let op = StreamOp::KnownRows { rows, consistency: builder.consistency, horizon: None, input: KnownRowsInput::Reloaded };
    let info = NodeInfo::default()
        .changes(source.kind)
        .detail("emits only the difference if the table is loaded again".to_owned())
        .state("the columns that are read", Retention::keys("every row that is not deleted".into()));

    // One core reads the source, and its markers must stay in order with its rows.
    let edge = Edge { from: source.node, port: source.port, route: Route::Single };
    let source = without_flag(source).map_err(|e| builder.refuse(&e))?;
    Ok(Stream { node: builder.add(op, vec![edge], schema, info), ..source })
}
