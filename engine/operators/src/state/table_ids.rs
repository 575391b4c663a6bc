//! The numbering of state tables: each node has a range of its own.

use tiderace_storage::TableId;

use crate::ids::{CoreId, NodeId};

/// Assigns the state tables of one node on one core.
#[derive(Clone, Copy, Debug)]
pub struct TableIds {
    next: u64,
    end: u64,
    core: CoreId,
}

impl TableIds {
    /// The 65536 table IDs of a node.
    #[must_use]
    pub fn of(node: NodeId, core: CoreId) -> Self {
        Self::within(u64::from(node.0) << 16..(u64::from(node.0) + 1) << 16, core)
    }

    pub(crate) fn within(ids: std::ops::Range<u64>, core: CoreId) -> Self {
        Self { next: ids.start, end: ids.end, core }
    }

    /// The first of 2^31 more tables of a node, for windows.
    pub(crate) fn beyond(node: NodeId) -> u64 {
        1 << 63 | u64::from(node.0) << 31
    }

    /// The node that a table was assigned to.
    pub fn node_of(table: TableId) -> NodeId {
        let is_beyond = table.0 >> 63 == 1;
        NodeId(if is_beyond { (table.0 & !(1 << 63)) >> 31 } else { table.0 >> 16 } as u32)
    }

    /// A new table.
    #[expect(clippy::should_implement_trait, reason = "not a sequence to iterate")]
    pub fn next(&mut self) -> TableId {
        self.next += 1;
        TableId(self.next - 1)
    }

    /// Whether more tables were assigned than the range holds.
    pub(crate) fn has_overflowed(&self) -> bool {
        self.next > self.end
    }

    /// The core.
    #[must_use]
    pub fn core(&self) -> CoreId {
        self.core
    }
}
