//! Finds the keys that a target must not have, whether or not this job has written them.
//!
//! A changelog only retracts rows that the job has emitted. But a target outlives jobs: it may be preloaded, or hold the rows of
//! an earlier run. An unknown key's delete, and an insert and a delete that cancel out within an epoch, must still reach it.

use arrow::array::{ArrayRef, RecordBatch, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::SchemaRef;

use crate::batch::{DeltaBatch, Weights};
use crate::error::{Diagnostic, Result};
use crate::ids::NodeId;
use crate::key::{KeyCodec, Keys};
use crate::state::migrate::EmptyBetweenEpochs;
use crate::state::{Due, Tables, Timers, stateful};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_ROWS};

/// The weight of a row that retracts nothing: it asks a sink to delete its key, unless the key has a net change in the epoch.
/// Only sinks and [`UpsertMaterialize`](super::UpsertMaterialize) accept it.
pub const DELETE_BY_KEY: i64 = -(1 << 40);

/// Input: changes, in order for each key. Output at each mark: the keys whose last change was a delete, as rows of the sink with
/// the weight [`DELETE_BY_KEY`] and NULL in the other columns. Keeps nothing between epochs.
#[derive(Debug)]
pub struct DeletedKeys {
    tables: Tables,
    deleted: Timers,
    codec: KeyCodec,
    output: SchemaRef,
    output_key: Vec<usize>,
    includes_upserts: bool,
    keys: Keys,
    due: Due,
}

impl DeletedKeys {
    /// The columns `key` of `input` become the columns `output_key` of `output`.
    pub fn new(input: &SchemaRef, key: &[usize], output: &SchemaRef, output_key: &[usize], node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        Ok(Self {
            deleted: tables.timers("deleted keys", 1),
            tables,
            codec: KeyCodec::new(input, key)?,
            output: output.clone(),
            output_key: output_key.to_vec(),
            includes_upserts: false,
            keys: Keys::default(),
            due: Due::default(),
        })
    }

    /// If set, emits every key that changed. Its reader must then drop the keys that have a row.
    #[must_use]
    pub fn including_upserts(self, includes_upserts: bool) -> Self {
        Self { includes_upserts, ..self }
    }
}

impl Operator for DeletedKeys {
    stateful!();

    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, cx: &mut OpCx<'_>, _out: &mut Output) -> Result<()> {
        let mut is_empty = self.deleted.is_empty(cx.shard);
        if is_empty && !self.includes_upserts && matches!(batch.weights, Weights::Ones(_)) {
            return Ok(());
        }

        self.codec.encode(&batch.rows, &mut self.keys)?;
        for (at, hash) in self.keys.hashes.iter().enumerate() {
            let key = self.keys.key(at);
            let is_refresh = |at: usize| batch.weights.get(at) == crate::batch::REFRESH_WEIGHT;
            if is_refresh(at) || self.keys.hashes.get(at + 1) == Some(hash) && self.keys.key(at + 1) == key && !is_refresh(at + 1)
            {
                continue;
            }

            if self.includes_upserts || batch.weights.get(at) < 0 {
                self.deleted.set(cx.shard, 0, *hash, key, &[]);
                is_empty = false;
            } else if !is_empty {
                self.deleted.cancel(cx.shard, 0, *hash, key);
            }
        }

        Ok(())
    }

    fn on_mark(&mut self, _mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let more = self.deleted.take_due(cx.shard, 0, SLICE_ROWS, &mut self.due);
        let count = self.due.len();
        if count > 0 {
            let keys = self.codec.decode((0..count).map(|at| self.due.keys.key(at)))?;
            let columns = self.output.fields().iter().enumerate().map(|(at, field)| {
                match self.output_key.iter().position(|column| *column == at) {
                    Some(part) => cast(&keys[part], field.data_type()),
                    None => Ok(new_null_array(field.data_type(), count)),
                }
            });

            let rows = columns
                .collect::<Result<Vec<ArrayRef>, _>>()
                .and_then(|columns| RecordBatch::try_new(self.output.clone(), columns))
                .map_err(Diagnostic::internal)?;
            out.emit(PORT_MAIN, DeltaBatch::new(rows, Weights::from_vec(vec![DELETE_BY_KEY; count])));
        }

        Ok(if more { Progress::More } else { Progress::Done })
    }
}

impl EmptyBetweenEpochs for DeletedKeys {}
