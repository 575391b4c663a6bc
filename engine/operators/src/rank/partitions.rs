//! Groups the rows of a batch by partition.

use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::SortOptions;
use arrow::datatypes::SchemaRef;

use crate::error::Result;
use crate::key::{KeyCodec, KeyGroups, Keys, RowCodec};
use crate::state::ColumnMap;
use crate::state::edit::{Verdict, require};

/// `PARTITION BY` and `ORDER BY`. Rows are routed by the hash of the keys, or all to one core without keys.
#[derive(Clone, Debug, PartialEq)]
pub struct Partitioning {
    /// The columns of the rows.
    pub input: SchemaRef,
    /// The partition key columns.
    pub keys: Vec<usize>,
    /// The order inside a partition.
    pub order: Vec<(usize, SortOptions)>,
}

impl Partitioning {
    /// Refuses unless, after an edit, it has the key and the order of `old`.
    pub(crate) fn require_same(&self, old: &Self, map: &ColumnMap) -> Verdict<()> {
        map.require_key(&old.keys, &self.keys)?;
        let order = self.order.iter().map(|(column, options)| (map.source(*column), *options));
        require(order.eq(old.order.iter().map(|(column, options)| (Some(*column), *options))), "it has another order")
    }
}

/// Encodes keys and order of batches, and groups their rows.
#[derive(Debug)]
pub(crate) struct Partitions {
    pub(crate) key_codec: KeyCodec,
    has_keys: bool,
    order_codec: RowCodec,
    order_columns: Vec<usize>,
    /// The key of each row.
    pub(crate) row_keys: Keys,
    /// The key of each partition, in the order of their first rows.
    pub(crate) keys: Keys,
    /// Each row's byte-comparable sort key.
    pub(crate) orders: Keys,
    groups: KeyGroups,
}

impl Partitions {
    pub(crate) fn new(by: &Partitioning) -> Result<Self> {
        let order = by.order.iter().map(|(column, options)| (by.input.field(*column).data_type().clone(), *options));
        Ok(Self {
            key_codec: KeyCodec::new(&by.input, &by.keys)?,
            has_keys: !by.keys.is_empty(),
            order_codec: RowCodec::new(order.collect())?,
            order_columns: by.order.iter().map(|(column, _)| *column).collect(),
            row_keys: Keys::default(),
            keys: Keys::default(),
            orders: Keys::default(),
            groups: KeyGroups::default(),
        })
    }

    /// Fills `row_keys` and `orders`.
    pub(crate) fn encode(&mut self, batch: &RecordBatch) -> Result<()> {
        let empty = |keys: &mut Keys| {
            keys.clear();
            keys.offsets.resize(batch.num_rows() + 1, 0);
            keys.hashes.resize(batch.num_rows(), 0);
        };

        if self.has_keys {
            self.key_codec.encode(batch, &mut self.row_keys)?;
        } else {
            empty(&mut self.row_keys);
        }

        if self.order_columns.is_empty() {
            empty(&mut self.orders);
            return Ok(());
        }

        let columns: Vec<ArrayRef> = self.order_columns.iter().map(|column| batch.column(*column).clone()).collect();
        self.order_codec.encode_unhashed(&columns, batch.num_rows(), None, &mut self.orders)
    }

    /// Encodes a batch and finds its partitions.
    pub(crate) fn group(&mut self, batch: &RecordBatch) -> Result<()> {
        self.encode(batch)?;
        self.groups.find(&self.row_keys.as_batch());
        self.groups.keys(&self.row_keys.as_batch(), &mut self.keys);
        self.groups.sort();
        Ok(())
    }

    /// How many partitions the batch has.
    pub(crate) fn count(&self) -> usize {
        self.groups.firsts.len()
    }

    /// The rows of a partition, in the order of arrival.
    #[inline]
    pub(crate) fn rows(&self, partition: usize) -> &[u32] {
        self.groups.rows(partition)
    }

    /// The hash and the key of a partition.
    #[inline]
    pub(crate) fn key(&self, partition: usize) -> (u64, &[u8]) {
        (self.keys.hashes[partition], self.keys.key(partition))
    }

    #[inline]
    pub(crate) fn order(&self, row: u32) -> &[u8] {
        self.orders.key(row as usize)
    }
}
