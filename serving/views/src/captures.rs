//! Connects the views to the captured tables that they read.

use std::sync::Arc;

use tiderace_runtime::runtime::graph::{Graph, Role};

use crate::store::Store;
use crate::store::captured::CapturedTable;

/// Has the tables report their positions to `store`. Call it before the run.
pub(crate) fn listen(graph: &Graph, store: &Arc<Store>) {
    let mut tables = Vec::new();
    for (node, feeds_view) in graph.nodes.iter().zip(feeds_views(graph)) {
        if feeds_view
            && let Role::Source(spec) = &node.role
            && let Some(progress) = spec.source.capabilities().log_progress
        {
            let table = tables.len();
            let store = Arc::downgrade(store);
            progress.report_to(move |position, epoch| {
                if let Some(store) = &store.upgrade() {
                    store.expect_position(table, &position, epoch);
                }
            });
            tables.push(CapturedTable { name: node.name.clone(), kind: progress.kind, position: None });
        }
    }

    store.set_captured_tables(&tables);
}

/// For each node, whether its rows reach a view: an operator whose output nobody reads.
fn feeds_views(graph: &Graph) -> Vec<bool> {
    let mut is_read = vec![false; graph.nodes.len()];
    let mut feeds = vec![false; graph.nodes.len()];
    for (at, node) in graph.nodes.iter().enumerate().rev() {
        let feeds_view = feeds[at] || !is_read[at] && matches!(node.role, Role::Operator(_));
        for input in &node.inputs {
            is_read[input.from.0 as usize] = true;
            feeds[input.from.0 as usize] |= feeds_view;
        }
    }

    feeds
}
