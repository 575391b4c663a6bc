//! A node's part of a restored checkpoint, other than its tables.

use std::path::PathBuf;

use super::catalog::CatalogEntry;
use super::manifest::NodeNote;
use crate::connect::Position;
use crate::operators::{Port, Watermark};

/// What a node resumes from.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeState {
    pub(crate) name: String,
    pub(crate) watermark_us: Option<i64>,
    pub(crate) numbers: Vec<u64>,
    pub(crate) position: Position,
    pub(crate) catalog: Option<CatalogEntry>,
    /// An edit has added the node, so it starts as in a new job.
    pub(crate) is_added: bool,
    /// The greatest event time that was read before it was added, µs.
    pub(crate) added_after_us: Option<i64>,
    /// The files of rows that its inputs get first.
    pub(crate) backfills: Vec<(Port, PathBuf)>,
}

impl NodeState {
    pub(crate) fn with_entry(&self, catalog: Option<CatalogEntry>) -> Self {
        Self { catalog, ..self.clone() }
    }

    pub(crate) fn note(&self, catalog: Option<CatalogEntry>) -> NodeNote {
        let watermark_us = self.watermark_us.unwrap_or(Watermark::MIN.0);
        let numbers = self.numbers.clone();
        let position = self.position.clone().into();
        NodeNote { name: self.name.clone(), watermark_us, numbers, position, catalog }
    }
}

impl From<NodeNote> for NodeState {
    fn from(NodeNote { name, watermark_us, numbers, position, catalog }: NodeNote) -> Self {
        Self { name, watermark_us: Some(watermark_us), numbers, position: position.into(), catalog, ..Self::default() }
    }
}
