//! Asks bounded sources how large they are, for the order of joins.

use std::collections::{BTreeMap, BTreeSet};

use super::JobPlan;
use crate::stream::op::StreamOp;
use crate::stream::plan::StreamNode;

/// What a value is taken to need in a file, if a source knows only its bytes.
const VALUE_BYTES: u64 = 12;

impl JobPlan {
    /// The estimated rows of the tables whose size could change an order. May list files.
    pub(crate) fn measure_joined_tables(&self) -> BTreeMap<String, u64> {
        let open = self.join_orders.iter().filter(|order| order.is_estimated);
        let joined: BTreeSet<&String> = open.flat_map(|order| &order.inputs).flat_map(|input| &input.tables).collect();
        let measure = |node: &StreamNode| {
            let StreamOp::Source(source) = &node.op else { return None };
            let capabilities = source.spec.source.capabilities();
            // What an endless source has now says little about what it will deliver.
            let input = capabilities.known_input.filter(|_| capabilities.is_bounded && joined.contains(&node.name))?;
            let width = self.tables.iter().find(|table| table.name == node.name)?.sources.len().max(1) as u64;
            let rows = input.rows_hint().or_else(|| Some(input.bytes_hint()?.div_ceil(width * VALUE_BYTES)))?;
            // A pipe has no size.
            (rows > 0).then(|| (node.name.clone(), rows))
        };
        self.stream.nodes.iter().filter_map(measure).collect()
    }
}
