//! The tables that an operator declares.

use std::ops::Range;

use tiderace_storage::TableId;

use super::TableIds;
use super::Timers;
use crate::error::{Code, Diagnostic, Result};
use crate::ids::{CoreId, NodeId};

/// Maximum tables per node, excluding window tables.
const TABLES_MAX: u64 = 1 << 16;
/// Maximum tables for one of an operator's sets of aggregates: one for long values, one for each DISTINCT column, order and
/// sketch.
const AGGREGATE_TABLES_MAX: u64 = 256;
/// The layout of the data that aggregates keep outside their slots.
const AGGREGATES_LAYOUT: u16 = 1;

/// How a table's records are found, and where their vnode is encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TableKind {
    /// By hash, whose top bits are the vnode.
    Point,
    /// Like `Point`, with a time to live.
    Expiring,
    /// In the order of their keys, which begin with the vnode.
    Ordered,
    /// See [`Timers`].
    Timers,
    /// The tables of one [`Aggregates`](crate::aggregate::Aggregates).
    Aggregates,
    /// A point table for each window.
    Windows,
    /// Records that belong to their core and to no vnode, such as the rows of an operator that isn't routed by key.
    Local,
}

impl TableKind {
    /// Its name in checkpoints.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Point => "point",
            Self::Expiring => "expiring",
            Self::Ordered => "ordered",
            Self::Timers => "timers",
            Self::Aggregates => "aggregates",
            Self::Windows => "windows",
            Self::Local => "local",
        }
    }
}

/// A declared table, or a family of tables.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TableSpec {
    /// Its purpose within the operator.
    pub role: String,
    /// The version of its keys and values.
    pub layout: u16,
    /// How its records are found.
    pub kind: TableKind,
    /// The width of a value in bytes; 0 if variable.
    pub width: usize,
    /// Its IDs in the shard, in this run of the job.
    pub ids: Range<u64>,
    /// Whether a checkpoint may lack it. It is listed only once it exists, so that versions that don't know it can read the rest.
    pub is_optional: bool,
    /// Whether it is an ordered table that the records of any key may refer to, so that a vnode can only be read with all of it.
    pub is_shared: bool,
}

/// The tables of one operator, the same on every core. A checkpoint identifies them by their roles, so their IDs must not be
/// stored.
#[derive(Clone, Debug)]
pub struct Tables {
    next: u64,
    end: u64,
    specs: Vec<TableSpec>,
}

impl Tables {
    /// An empty declaration for `node`.
    #[must_use]
    pub fn of(node: NodeId) -> Self {
        Self::starting_at(TableId(u64::from(node.0) * TABLES_MAX))
    }

    /// For an operator that is given its first table.
    pub(crate) fn starting_at(first: TableId) -> Self {
        Self { next: first.0, end: first.0.saturating_add(TABLES_MAX), specs: Vec::new() }
    }

    /// The same tables, plus IDs for a wrapping operator. These come from the window range, so `node` must have no windows.
    pub(crate) fn extended(&self, node: NodeId) -> Result<Self> {
        Ok(Self { specs: self.specs()?.to_vec(), ..Self::starting_at(TableId(TableIds::beyond(node))) })
    }

    fn declare(&mut self, role: &str, layout: u16, kind: TableKind, width: usize, count: u64) -> TableId {
        let first = self.next;
        self.next += count;
        let role = role.to_owned();
        let ids = first..self.next;
        self.specs.push(TableSpec { role, layout, kind, width, ids, is_optional: false, is_shared: false });
        TableId(first)
    }

    /// Declares a point table with values of `width` bytes; 0: of any length.
    pub fn point(&mut self, role: &str, layout: u16, width: usize) -> TableId {
        self.declare(role, layout, TableKind::Point, width, 1)
    }

    /// Declares a point table whose records expire.
    pub fn expiring(&mut self, role: &str, layout: u16, width: usize) -> TableId {
        self.declare(role, layout, TableKind::Expiring, width, 1)
    }

    /// Declares an ordered table whose keys begin with [`vnode_prefix`](super::vnode_prefix).
    pub fn ordered(&mut self, role: &str, layout: u16) -> TableId {
        self.declare(role, layout, TableKind::Ordered, 0, 1)
    }

    /// Declares a point or ordered table whose records belong to no vnode.
    pub fn local(&mut self, role: &str, layout: u16) -> TableId {
        self.declare(role, layout, TableKind::Local, 0, 1)
    }

    /// Like [`local`](Self::local), for a table that is [shared](TableSpec::is_shared).
    pub(crate) fn shared(&mut self, role: &str, layout: u16) -> TableId {
        let table = self.local(role, layout);
        if let Some(spec) = self.specs.last_mut() {
            spec.is_shared = true;
        }
        table
    }

    /// Like [`shared`](Self::shared), for a table that is [optional](TableSpec::is_optional).
    pub(crate) fn optional(&mut self, role: &str, layout: u16) -> TableId {
        let table = self.shared(role, layout);
        self.make_last_optional();
        table
    }

    /// Like [`point`](Self::point) with values of any length, for a table that is [optional](TableSpec::is_optional).
    pub(crate) fn optional_point(&mut self, role: &str, layout: u16) -> TableId {
        let table = self.point(role, layout, 0);
        self.make_last_optional();
        table
    }

    fn make_last_optional(&mut self) {
        if let Some(spec) = self.specs.last_mut() {
            spec.is_optional = true;
        }
    }

    /// Declares a timer table.
    pub fn timers(&mut self, role: &str, layout: u16) -> Timers {
        Timers::new(self.declare(role, layout, TableKind::Timers, 0, 1))
    }

    /// Declares the tables of one [`Aggregates`](crate::aggregate::Aggregates).
    pub fn aggregates(&mut self, role: &str, core: CoreId) -> TableIds {
        let first = self.declare(role, AGGREGATES_LAYOUT, TableKind::Aggregates, 0, AGGREGATE_TABLES_MAX);
        TableIds::within(first.0..self.next, core)
    }

    /// Like `aggregates`, but takes all remaining IDs.
    pub(crate) fn only_aggregates(&mut self, core: CoreId) -> TableIds {
        let first = self.declare("aggregates", AGGREGATES_LAYOUT, TableKind::Aggregates, 0, self.end - self.next);
        TableIds::within(first.0..self.next, core)
    }

    /// Declares a point table for each window of `node`; returns their IDs.
    pub(crate) fn windows(&mut self, node: NodeId, layout: u16, width: usize) -> Range<u64> {
        let ids = TableIds::beyond(node)..TableIds::beyond(node) + (1 << 31);
        self.specs.push(TableSpec {
            role: "groups".to_owned(),
            layout,
            kind: TableKind::Windows,
            width,
            ids: ids.clone(),
            is_optional: false,
            is_shared: false,
        });

        ids
    }

    /// Sets the width of a table that was declared before its width was known.
    pub(crate) fn set_width(&mut self, table: TableId, width: usize) {
        for spec in self.specs.iter_mut().filter(|spec| spec.ids.start == table.0) {
            spec.width = width;
        }
    }

    /// The declared tables. Rejects duplicate roles, and more tables than a node may have.
    pub fn specs(&self) -> Result<&[TableSpec]> {
        if self.next > self.end {
            return Err(Diagnostic::new(Code::QueryTooLarge, format!("an operator needs more than {TABLES_MAX} state tables"))
                .hint("split the SELECT into several queries"));
        }

        let mut roles = std::collections::HashSet::new();
        match self.specs.iter().find(|spec| !roles.insert(&spec.role)) {
            Some(spec) => {
                Err(Diagnostic::new(Code::Internal, format!("two state tables of an operator have the role '{}'", spec.role)))
            }
            None => Ok(&self.specs),
        }
    }
}
