//! Turns rows into records for the sorter: the table, a hash of the key, a hash of the row, and what the row is.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::error::ArrowError;
use tiderace_engine::batch::{DeltaBatch, Weights};
use tiderace_engine::connect::blackhole::RowDigests;
use tiderace_engine::error::{Diagnostic, Result};
use tiderace_engine::ids::SplitId;
use tiderace_engine::sync::lock;
use twox_hash::XxHash3_64;

use super::columns::Column;
use super::key_log::KeyLog;
use super::selection::SharedKey;
use crate::output::result_table::formatters;
use crate::side_job::Reader;
use crate::side_job::sorter::Sorter;

/// The longest value that is shown.
const VALUE_CHARS_MAX: usize = 200;
/// The bits of a [`Mark::Upsert`] for its place in a split. The split takes the others.
const SEQUENCE_BITS: u32 = 42;

/// What a row is; the last number of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mark {
    /// With its weight.
    Expected(i64),
    Found,
    /// A record of a topic, where the last one of a key counts.
    Upsert {
        split: u64,
        sequence: u64,
        is_delete: bool,
    },
}

impl Mark {
    pub fn encode(self) -> u64 {
        match self {
            Self::Expected(weight) => (weight << 2) as u64,
            Self::Found => 1,
            Self::Upsert { split, sequence, is_delete } => ((split << SEQUENCE_BITS | sequence) << 2) | 2 | u64::from(is_delete),
        }
    }

    pub fn decode(number: u64) -> Self {
        match (number & 3, number >> 2) {
            (0, _) => Self::Expected(number as i64 >> 2),
            (1, _) => Self::Found,
            (kind, place) => {
                Self::Upsert { split: place >> SEQUENCE_BITS, sequence: place % (1 << SEQUENCE_BITS), is_delete: kind == 3 }
            }
        }
    }
}

/// A value of a row that is shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    /// Cut if it is long.
    pub text: Option<String>,
    /// Of the whole text.
    hash: u64,
}

/// Where the rows of one table go in one round.
#[derive(Clone)]
pub(super) struct Collector {
    pub table: usize,
    pub columns: Arc<[Column]>,
    /// Indexes into `columns`.
    pub key: Vec<usize>,
    pub sorter: Arc<Mutex<Sorter>>,
    /// Set if the keys go to `key_log`.
    pub shared_key: Option<Arc<SharedKey>>,
    pub key_log: Arc<Mutex<KeyLog>>,
    /// The hashes of the rows whose values are kept, ascending.
    pub wanted: Arc<[u64]>,
    pub kept: Arc<Mutex<HashMap<u64, Vec<Cell>>>>,
}

/// Feeds a [`Collector`] from one thread.
pub(super) struct Digester {
    collector: Collector,
    /// For keys and for rows. Made for the first batch, whose types all have.
    digests: Option<(RowDigests, RowDigests)>,
    upserts: u64,
}

impl Digester {
    pub fn new(collector: &Collector) -> Self {
        Self { collector: collector.clone(), digests: None, upserts: 0 }
    }

    /// `rows` have the columns that the job writes.
    pub fn add_expected(&mut self, rows: &RecordBatch, weights: &Weights) -> Result<()> {
        let columns = self.collector.columns.iter().map(|column| column.of_result(rows.column(column.written_at))).collect();
        self.add(columns, |row| Mark::Expected(weights.get(row)))
    }

    /// `rows` have the compared columns. `upserts` are given if the target is a topic.
    pub fn add_found(&mut self, rows: &RecordBatch, upserts: Option<(SplitId, &Weights)>) -> Result<()> {
        let columns =
            self.collector.columns.iter().zip(rows.columns()).map(|(column, values)| column.of_target(values)).collect();
        let first = self.upserts;
        self.upserts += rows.num_rows() as u64;

        self.add(columns, |row| match upserts {
            Some((split, weights)) => {
                Mark::Upsert { split: split.0.into(), sequence: first + row as u64, is_delete: weights.get(row) < 0 }
            }
            None => Mark::Found,
        })
    }

    fn add(&mut self, columns: Result<Vec<ArrayRef>, ArrowError>, mark: impl Fn(usize) -> Mark) -> Result<()> {
        let failed = |error: ArrowError| Diagnostic::internal(format!("cannot compare rows: {error}"));
        let collector = &self.collector;
        let columns = columns.map_err(failed)?;
        let key = Vec::from_iter(collector.key.iter().map(|at| columns[*at].clone()));
        let new = |columns: &[ArrayRef]| RowDigests::new(columns.iter().map(Array::data_type)).map_err(failed);
        let (of_keys, of_rows) = match &mut self.digests {
            Some(digests) => digests,
            none => none.insert((new(&key)?, new(&columns)?)),
        };

        let count = columns[0].len();
        let keys = of_keys.of(&key, count).map_err(failed)?;
        let rows = of_rows.of(&columns, count).map_err(failed)?;

        // Zero stands for no row.
        let hash = |row: usize| (rows[row][0] ^ rows[row][1]).max(1);
        let key_hash = |row: usize| keys[row][0] ^ keys[row][1];
        let record = |row: usize| [collector.table as u64, key_hash(row), hash(row), mark(row).encode()];
        lock(&collector.sorter).extend((0..count).map(record))?;

        if let Some(shared) = &collector.shared_key {
            let encoded = shared.encode(&columns).map_err(failed)?;
            lock(&collector.key_log).add(collector.table, &encoded, key_hash)?;
        }

        let is_wanted = |row: &usize| {
            let is_delete = matches!(mark(*row), Mark::Upsert { is_delete: true, .. });
            collector.wanted.binary_search(&hash(*row)).is_ok() && !is_delete
        };
        for row in (0..if collector.wanted.is_empty() { 0 } else { count }).filter(is_wanted) {
            let cells = columns.iter().map(|values| cell(values.slice(row, 1))).collect::<Result<_>>()?;
            lock(&collector.kept).insert(hash(row), cells);
        }

        Ok(())
    }
}

impl Reader for Digester {
    fn read(&mut self, DeltaBatch { rows, weights, .. }: &DeltaBatch) -> Result<()> {
        self.add_expected(rows, weights)
    }
}

fn cell(value: ArrayRef) -> Result<Cell> {
    let is_null = value.is_null(0);
    let row = RecordBatch::try_from_iter([("value", value)]).map_err(Diagnostic::internal)?;
    let mut text = formatters(&row)?[0].value(0).to_string();
    let hash = XxHash3_64::oneshot(text.as_bytes());

    if let Some((end, _)) = text.char_indices().nth(VALUE_CHARS_MAX) {
        text.replace_range(end.., "…");
        text.shrink_to_fit();
    }

    Ok(Cell { text: (!is_null).then_some(text), hash })
}
