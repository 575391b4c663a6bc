//! The parameters of a delta join's nodes.

use arrow::datatypes::SchemaRef;

use crate::chain::FusedChain;
use crate::ids::NodeId;
use crate::join::JoinColumn;

/// Where an index is, and what it stores.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct IndexLayout {
    /// The node that has its tables.
    pub node: NodeId,
    /// The columns of its rows.
    pub schema: SchemaRef,
    /// The columns of its key. They aren't stored with each row, so equal values must be identical: no floats.
    pub key: Vec<usize>,
    /// Whether rows are only added.
    pub append_only: bool,
}

impl IndexLayout {
    /// See the fields.
    #[must_use]
    pub fn new(node: NodeId, schema: SchemaRef, key: Vec<usize>, append_only: bool) -> Self {
        Self { node, schema, key, append_only }
    }

    pub(super) fn values(&self) -> Vec<usize> {
        (0..self.schema.fields().len()).filter(|column| !self.key.contains(column)).collect()
    }

    /// One of its columns, for [`IndexLookupPlan::columns`].
    #[must_use]
    pub fn column(&self, column: usize) -> JoinColumn {
        match self.key.iter().position(|key| *key == column) {
            Some(at) => JoinColumn::Key(1, at),
            None => JoinColumn::Value(1, column - self.key.iter().filter(|key| **key < column).count()),
        }
    }
}

/// What an index does besides storing rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum IndexRole {
    /// It passes each change on at once. Only for an input that is the first of all its joins.
    Leading,
    /// It applies an epoch's changes at the mark, and passes them on then.
    Deferring,
    /// It stores what another index passes on, under another key, and emits nothing.
    Secondary,
}

/// One step of a path. Side 0 of its columns is its input, and side 1 the index.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct IndexLookupPlan {
    /// The columns of its input.
    pub input: SchemaRef,
    /// Those of them that equal the index's key.
    pub key: Vec<usize>,
    /// The index.
    pub index: IndexLayout,
    /// Whether it reads the index with the changes of the current epoch.
    pub sees_epoch: bool,
    /// The columns of a pair.
    pub columns: Vec<JoinColumn>,
    /// Their names and types.
    pub pairs: SchemaRef,
    /// The other conditions on a pair, which can't fail.
    pub filter: Option<FusedChain>,
}

impl IndexLookupPlan {
    /// A lookup without a filter, in the index as it was before the epoch.
    #[must_use]
    pub fn new(input: SchemaRef, key: Vec<usize>, index: IndexLayout, columns: Vec<JoinColumn>, pairs: SchemaRef) -> Self {
        Self { input, key, index, sees_epoch: false, columns, pairs, filter: None }
    }
}
