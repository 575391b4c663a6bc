//! Holds a join's changes until the end of their epoch, and passes on their sum.
//!
//! Inside an epoch a join may pair a new row with an old one of the other side, and retract the pair when that side's update
//! arrives. Sinks never see such a pair, but an expression in between would, and might fail for it: a count divided by a total
//! that is still 0.

use arrow::datatypes::SchemaRef;

use super::output::batch;
use super::side::split_number;
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::ids::NodeId;
use crate::key;
use crate::state::migrate::EmptyBetweenEpochs;
use crate::state::{Due, RowFormat, Rows, Tables, Timers, stateful};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_ROWS};

/// Emits the net changes of each epoch at its mark.
#[derive(Debug)]
pub struct NetChanges {
    format: RowFormat,
    tables: Tables,
    /// Row → weight (i64 LE). Empty between epochs, so it doesn't matter which vnodes the rows hash to.
    changes: Timers,
    rows: Rows,
    due: Due,
}

impl NetChanges {
    /// The operator of one core.
    pub fn new(schema: &SchemaRef, node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        let changes = tables.timers("changes", 1);
        Ok(Self { format: RowFormat::new(schema)?, tables, changes, rows: Rows::default(), due: Due::default() })
    }
}

impl Operator for NetChanges {
    fn only_consolidates(&self) -> bool {
        true
    }

    stateful!();

    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, cx: &mut OpCx<'_>, _out: &mut Output) -> Result<()> {
        self.format.encode(&batch.rows, &mut self.rows)?;
        for (at, row) in self.rows.iter().enumerate() {
            let hash = key::hash(row);
            let before = self.changes.get(cx.shard, 0, hash, row).map_or(0, |value| split_number(value).0 as i64);
            let weight = before + batch.weights.get(at);
            if weight == 0 {
                self.changes.cancel(cx.shard, 0, hash, row);
            } else {
                self.changes.set(cx.shard, 0, hash, row, &weight.to_le_bytes());
            }
        }

        Ok(())
    }

    fn on_mark(&mut self, _mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let more = self.changes.take_due(cx.shard, 0, SLICE_ROWS, &mut self.due);
        if !self.due.is_empty() {
            let columns = self.format.decode_columns((0..self.due.len()).map(|at| self.due.keys.key(at)))?;
            let weights = Weights::from_vec(self.due.values.iter().map(|value| split_number(value).0 as i64).collect());
            out.emit(PORT_MAIN, batch(self.format.schema(), columns, weights)?);
        }
        Ok(if more { Progress::More } else { Progress::Done })
    }
}

impl EmptyBetweenEpochs for NetChanges {}
