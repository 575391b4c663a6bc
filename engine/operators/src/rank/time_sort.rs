//! Sorts append-only rows by time as the watermark passes.

mod migration;

use arrow::compute::SortOptions;
use arrow::datatypes::DataType;

use super::partitions::Partitions;
use super::{Clock, Partitioning, batch_of, once_each};
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::ids::NodeId;
use crate::key::RowCodec;
use crate::state::{Due, RowFormat, Rows, Tables, Timers, stateful};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_ROWS};

/// Holds each row until its time is complete. Rows are emitted by time, then in their partition's sort order, then by arrival. A
/// row whose time is complete when it arrives is late.
///
/// State: a timer for each waiting row, `rest of the order ‖ number of arrival → row`.
pub struct TimeSort {
    clock: Clock,
    by: Partitioning,
    ties: Vec<usize>,
    format: RowFormat,
    tables: Tables,
    waiting: Timers,
    arrived: u64,
    partitions: Partitions,
    encoded: Rows,
    key: Vec<u8>,
    due: Due,
}

impl TimeSort {
    /// The operator of one core. The order of `by` begins with the clock's column, ascending.
    pub fn new(by: &Partitioning, clock: Clock, node: NodeId) -> Result<Self> {
        Self::with_ties(by, &[], clock, node)
    }

    /// Whether a column of this type can break ties.
    #[doc(hidden)]
    #[must_use]
    pub fn can_order(kind: &DataType) -> bool {
        RowCodec::new(vec![(kind.clone(), SortOptions::default())]).is_ok()
    }

    /// Like `new`, but the columns `ties` decide before arrival does. Unlike the order, they may change in an edit.
    #[doc(hidden)]
    pub fn with_ties(by: &Partitioning, ties: &[usize], clock: Clock, node: NodeId) -> Result<Self> {
        let order = by.order.iter().skip(1).copied().chain(ties.iter().map(|column| (*column, SortOptions::default()))).collect();
        let mut tables = Tables::of(node);
        Ok(Self {
            clock,
            by: by.clone(),
            ties: ties.to_vec(),
            format: RowFormat::new(&by.input)?,
            waiting: tables.timers("waiting rows", 1),
            tables,
            arrived: 0,
            partitions: Partitions::new(&Partitioning { order, ..by.clone() })?,
            encoded: Rows::default(),
            key: Vec::new(),
            due: Due::default(),
        })
    }
}

impl Operator for TimeSort {
    stateful!();

    fn save(&self) -> Vec<u64> {
        vec![self.arrived]
    }

    fn restore(&mut self, saved: &[u64]) -> Result<()> {
        self.arrived = saved.first().copied().unwrap_or(0);
        Ok(())
    }

    fn waits_for_time(&self) -> bool {
        !self.clock.is_processing
    }

    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let rows = once_each(self.clock.in_time(batch, cx, out)?)?;
        self.partitions.encode(&rows)?;
        self.format.encode(&rows, &mut self.encoded)?;

        for (row, time) in self.clock.times(&rows)?.iter().enumerate() {
            self.key.clear();
            self.key.extend_from_slice(self.partitions.order(row as u32));
            self.key.extend_from_slice(&self.arrived.to_be_bytes());
            self.arrived += 1;
            self.waiting.set(cx.shard, *time, self.partitions.row_keys.hashes[row], &self.key, self.encoded.row(row));
        }

        Ok(())
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let more = self.waiting.take_due(cx.shard, self.clock.complete_at(mark), SLICE_ROWS, &mut self.due);
        if !self.due.is_empty() {
            let columns = self.format.decode_columns(self.due.values.iter())?;
            out.emit(PORT_MAIN, DeltaBatch::append(batch_of(&self.by.input, columns, self.due.len())?));
        }
        Ok(if more { Progress::More } else { Progress::Done })
    }
}
