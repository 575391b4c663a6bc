//! Alternates between an index and the lookups that read its tables, so that each lookup sees all of an epoch's changes or none.
//!
//! `docs/design/joins.md` shows why these waits can't deadlock.

use super::{Core, Node, Stage};

/// The nodes of its core that a node waits for.
#[derive(Debug, Default)]
pub(super) struct IndexOrder {
    /// Each with whether it must have completed the node's current epoch, and not just the one before.
    awaited: Vec<(usize, bool)>,
    /// Whether only its marks wait, and not its rows.
    takes_rows: bool,
}

pub(super) fn order_index_users(nodes: &mut [Node]) {
    for at in 0..nodes.len() {
        let Stage::Operator(operator) = &nodes[at].stage else { continue };
        let index = operator.looked_up_index();
        let takes_rows = operator.defers_changes();
        nodes[at].order.takes_rows = takes_rows;
        if let Some((index, sees_epoch)) = index {
            nodes[at].order.awaited.push((index.0 as usize, sees_epoch));
            nodes[index.0 as usize].order.awaited.push((at, !sees_epoch));
        }
    }
}

impl Core {
    /// Whether a node can't go on, because another must use an index first.
    pub(super) fn waits_for_index(&self, at: usize) -> bool {
        let node = &self.nodes[at];
        let epoch = self.inboxes[at].epoch().0;
        let is_behind = |&(other, is_first): &(usize, bool)| {
            !self.nodes[other].done && self.inboxes[other].epoch().0 < epoch + u64::from(is_first)
        };
        (!node.order.takes_rows || node.firing.is_some()) && node.order.awaited.iter().any(is_behind)
    }
}
