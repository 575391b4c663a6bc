//! The rows of a batch by their partition.

use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::SortOptions;
use arrow::datatypes::SchemaRef;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use crate::error::Result;
use crate::key::{KeyCodec, Keys, RowCodec};

/// `PARTITION BY` and `ORDER BY`. Rows come by the hash of the keys, or all to one core without keys.
#[derive(Clone, Debug)]
pub struct Partitioning {
    /// The columns of the rows.
    pub input: SchemaRef,
    /// The columns that name a partition.
    pub keys: Vec<usize>,
    /// The order inside a partition.
    pub order: Vec<(usize, SortOptions)>,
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
    /// For each row, bytes that sort as it does.
    pub(crate) orders: Keys,
    /// The rows, partition after partition, each in the order of arrival.
    rows: Vec<u32>,
    /// Where each partition ends in `rows`.
    ends: Vec<u32>,
    of_row: Vec<u32>,
    numbers: HashTable<u32>,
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
            rows: Vec::new(),
            ends: Vec::new(),
            of_row: Vec::new(),
            numbers: HashTable::new(),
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
        self.keys.clear();
        self.ends.clear();
        self.of_row.clear();
        self.numbers.clear();
        // The top bits of the hashes on one core are alike, and the table takes its tags from there.
        let mixed = |hash: u64| hash.rotate_left(24);
        for (row, hash) in self.row_keys.hashes.iter().enumerate() {
            let (key, keys) = (self.row_keys.key(row), &self.keys);
            let is_same = |number: &u32| keys.key(*number as usize) == key;
            let number = match self.numbers.entry(mixed(*hash), is_same, |number| mixed(keys.hashes[*number as usize])) {
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(place) => {
                    self.keys.push(key, *hash);
                    self.ends.push(0);
                    *place.insert(self.ends.len() as u32 - 1).get()
                }
            };
            self.ends[number as usize] += 1;
            self.of_row.push(number);
        }
        // A counting sort: counts become starts, which move on to the ends.
        let mut start = 0;
        for count in &mut self.ends {
            start += std::mem::replace(count, start);
        }
        self.rows.resize(batch.num_rows(), 0);
        for (row, number) in self.of_row.iter().enumerate() {
            let place = &mut self.ends[*number as usize];
            self.rows[*place as usize] = row as u32;
            *place += 1;
        }
        Ok(())
    }

    /// How many partitions the batch has.
    pub(crate) fn count(&self) -> usize {
        self.ends.len()
    }

    /// The rows of a partition, in the order of arrival.
    pub(crate) fn rows(&self, partition: usize) -> &[u32] {
        let start = partition.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.rows[start as usize..self.ends[partition] as usize]
    }

    /// The hash and the key of a partition.
    pub(crate) fn key(&self, partition: usize) -> (u64, &[u8]) {
        (self.keys.hashes[partition], self.keys.key(partition))
    }

    pub(crate) fn order(&self, row: u32) -> &[u8] {
        self.orders.key(row as usize)
    }
}
