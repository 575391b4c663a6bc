//! Rows of a lookup table in memory, by key.

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use crate::batch::DeltaBatch;
use crate::chain::{ChainCx, FusedChain};
use crate::connect::Rejected;
use crate::error::{Diagnostic, Result};
use crate::key::{KeyCodec, Keys};
use crate::time_join::{JoinInput, assemble};
use crate::{RowAccounts, RowPolicy, Watermark};

/// Marks the end of a chain.
const END: u32 = u32::MAX;

/// An immutable set of rows. Rows with the same key are chained in order.
#[derive(Debug)]
pub(super) struct Index {
    pub rows: RecordBatch,
    keys: Keys,
    first: HashTable<u32>,
    next: Vec<u32>,
}

impl Index {
    /// Approximate overhead per row.
    pub(super) const ROW_BYTES: usize = 32;

    /// Rows whose key has a NULL are never found.
    pub(super) fn new(rows: RecordBatch, input: &JoinInput) -> Result<Self> {
        let mut keys = Keys::default();
        KeyCodec::new(&input.schema, &input.keys)?.encode(&rows, &mut keys)?;

        let count = rows.num_rows();
        let can_match = input.can_match(&rows);
        let mut first = HashTable::with_capacity(count);
        let mut next = vec![END; count];

        for row in (0..count).rev().filter(|row| can_match.as_ref().is_none_or(|valid| valid.is_valid(*row))) {
            let is_same = |other: &u32| keys.key(*other as usize) == keys.key(row);
            match first.entry(keys.hashes[row], is_same, |other| keys.hashes[*other as usize]) {
                Entry::Occupied(mut later) => next[row] = std::mem::replace(later.get_mut(), row as u32),
                Entry::Vacant(vacant) => _ = vacant.insert(row as u32),
            }
        }

        Ok(Self { rows, keys, first, next })
    }

    /// Builds an index without keys, in which the rows of each run are chained.
    pub(super) fn of_runs(rows: RecordBatch, runs: &[std::ops::Range<u32>]) -> Self {
        let next = runs.iter().flat_map(|run| run.clone().map(|row| if row + 1 < run.end { row + 1 } else { END })).collect();
        Self { rows, keys: Keys::default(), first: HashTable::new(), next }
    }

    /// The first row that has key `at` of `keys`.
    #[inline]
    pub(super) fn first(&self, keys: &Keys, at: usize) -> Option<u32> {
        self.first.find(keys.hashes[at], |row| self.keys.key(*row as usize) == keys.key(at)).copied()
    }

    /// The next row with the same key.
    #[inline]
    pub(super) fn next(&self, row: u32) -> Option<u32> {
        Some(self.next[row as usize]).filter(|next| *next != END)
    }
}

/// How the rows of a connector become the right side of a join.
#[derive(Clone, Debug, PartialEq)]
pub struct TableRows {
    /// The table's name, for messages.
    pub name: String,
    /// Computed columns, filters and keys, applied in order. None of them uses the time.
    pub chains: Vec<FusedChain>,
    /// The output of the chains.
    pub input: JoinInput,
}

impl TableRows {
    /// Rows on which an expression fails are added to `rejected`.
    pub(super) fn compute(&self, rows: RecordBatch, rejected: &mut Vec<Rejected>) -> Result<Vec<RecordBatch>> {
        let mut accounts = RowAccounts { policy: RowPolicy::DeadLetter, node: self.name.clone(), ..RowAccounts::default() };
        let mut parts = vec![DeltaBatch::append(rows)];
        for chain in &self.chains {
            let mut cx = ChainCx { time_us: 0, watermark: Watermark::MIN, rows: &mut accounts };
            let done = parts.into_iter().filter(|part| part.num_rows() > 0).map(|part| chain.apply(part, &mut cx));
            parts = done.collect::<Result<Vec<_>>>()?.concat();
        }

        // Messages of dead letters quote values, which must not reach a log if the row ends the job.
        let without_values = |bad: Rejected| Rejected { message: bad.code.title().to_lowercase(), ..bad };
        rejected.extend(accounts.dead_letters.into_iter().map(without_values));
        parts.into_iter().map(|part| assemble(&self.input.schema, part.rows.columns().to_vec(), part.num_rows())).collect()
    }

    /// Indexes the output of [`Self::compute`].
    pub(super) fn index(&self, parts: &[RecordBatch]) -> Result<Index> {
        Index::new(concat_batches(&self.input.schema, parts).map_err(Diagnostic::internal)?, &self.input)
    }
}
