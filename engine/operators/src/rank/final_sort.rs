//! Sorts the final contents of a bounded input.

mod migration;

use tiderace_storage::Shard;

use super::partitions::Partitions;
use super::{Partitioning, batch_of, damaged, take_i64};
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::ids::NodeId;
use crate::state::{Consistency, Due, RowFormat, Rows, Tables, Timers, stateful};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_ROWS, Watermark};

/// Holds all rows until the input has ended, and emits those that weren't deleted, sorted. A job that is stopped emits none.
///
/// State: `order ‖ row → weight ‖ length of the order`, each i64 LE.
pub struct FinalSort {
    by: Partitioning,
    format: RowFormat,
    consistency: Consistency,
    tables: Tables,
    rows: Timers,
    partitions: Partitions,
    encoded: Rows,
    key: Vec<u8>,
    due: Due,
}

impl FinalSort {
    /// The operator of one core. `by` has no keys.
    pub fn new(by: &Partitioning, consistency: Consistency, node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        Ok(Self {
            by: by.clone(),
            format: RowFormat::new(&by.input)?,
            consistency,
            rows: tables.timers("sorted rows", 1),
            tables,
            partitions: Partitions::new(by)?,
            encoded: Rows::default(),
            key: Vec::new(),
            due: Due::default(),
        })
    }

    fn add(&mut self, batch: &DeltaBatch, shard: &mut Shard) -> Result<()> {
        self.partitions.encode(&batch.rows)?;
        self.format.encode(&batch.rows, &mut self.encoded)?;

        for (at, row) in self.encoded.iter().enumerate() {
            let order = self.partitions.order(at as u32);
            self.key.clear();
            self.key.extend_from_slice(order);
            self.key.extend_from_slice(row);

            let before = self.rows.get(shard, 0, 0, &self.key).map_or(Ok(0), |mut value| take_i64(&mut value))?;
            match before + batch.weights.get(at) {
                0 => _ = self.rows.cancel(shard, 0, 0, &self.key),
                weight => {
                    self.rows.set(shard, 0, 0, &self.key, [weight, order.len() as i64].map(i64::to_le_bytes).as_flattened())
                }
            }
        }

        Ok(())
    }
}

impl Operator for FinalSort {
    stateful!();

    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, cx: &mut OpCx<'_>, _out: &mut Output) -> Result<()> {
        self.add(&batch, cx.shard)
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        if !mark.last || mark.watermark < Watermark::MAX {
            return Ok(Progress::Done);
        }

        let more = self.rows.take_due(cx.shard, 0, SLICE_ROWS, &mut self.due);
        let mut rows = Vec::new();
        let mut weights = Vec::new();
        for (at, mut value) in self.due.values.iter().enumerate() {
            let weight = take_i64(&mut value)?;
            let order_bytes = take_i64(&mut value)?;
            if weight < 0 {
                self.consistency.missing_row(cx.rows, weight.unsigned_abs())?;
            } else {
                rows.push(self.due.keys.key(at).get(order_bytes as usize..).ok_or_else(damaged)?);
                weights.push(weight);
            }
        }

        if !rows.is_empty() {
            let rows = batch_of(self.format.schema(), self.format.decode_columns(rows)?, weights.len())?;
            out.emit(PORT_MAIN, DeltaBatch::new(rows, Weights::from_vec(weights)));
        }

        Ok(if more { Progress::More } else { Progress::Done })
    }
}
