//! Converts upserts to a changelog: keeps each key's last row, and retracts it when the next one or a delete arrives.

use arrow::datatypes::SchemaRef;
use tiderace_storage::{RecordRef, TableId};

use super::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress};
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::ids::NodeId;
use crate::key::{KeyCodec, Keys};
use crate::state::{RowFormat, Rows, Tables};

/// Converts upserts to a changelog. Its input is routed by the key: a positive weight is the key's new row, a negative one
/// deletes the key.
#[derive(Debug)]
pub struct UpsertNormalize {
    tables: Tables,
    last_rows: TableId,
    codec: KeyCodec,
    format: RowFormat,
    keys: Keys,
    rows: Rows,
    changes: Rows,
    found: Vec<Option<RecordRef>>,
}

impl UpsertNormalize {
    /// For rows of `schema` with the primary key `key`.
    pub fn new(node: NodeId, schema: &SchemaRef, key: &[usize]) -> Result<Self> {
        let mut tables = Tables::of(node);
        Ok(Self {
            last_rows: tables.point("last rows", 1, 0),
            tables,
            codec: KeyCodec::new(schema, key)?,
            format: RowFormat::new(schema)?,
            keys: Keys::default(),
            rows: Rows::default(),
            changes: Rows::default(),
            found: Vec::new(),
        })
    }
}

impl Operator for UpsertNormalize {
    fn tables(&self) -> Option<&Tables> {
        Some(&self.tables)
    }

    fn prepare(&mut self, _port: Port, batch: &DeltaBatch, cx: &mut OpCx<'_>) -> Result<bool> {
        self.codec.encode(&batch.rows, &mut self.keys)?;
        Ok(cx.fetch(self.last_rows, 0, &self.keys.as_batch()))
    }

    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        self.codec.encode(&batch.rows, &mut self.keys)?;
        self.format.encode(&batch.rows, &mut self.rows)?;
        let table = cx.shard.point(self.last_rows, 0);
        // Prefetch the records in one batch. A key may occur twice, so each is looked up again when processed.
        self.found.clear();
        table.find(&self.keys.as_batch(), &mut self.found);
        self.changes.clear();
        let mut weights = Vec::with_capacity(2 * batch.num_rows());
        for (at, row) in self.rows.iter().enumerate() {
            let (hash, key) = (self.keys.hashes[at], self.keys.key(at));
            let (old, new) = (table.get(hash, key), (batch.weights.get(at) > 0).then_some(row));
            if old == new {
                continue;
            }
            if let Some(old) = old {
                self.changes.push(old);
                weights.push(-1);
            }
            if let Some(new) = new {
                self.changes.push(new);
                weights.push(1);
                table.put(hash, key, new);
            } else {
                table.remove(hash, key);
            }
        }
        out.emit(PORT_MAIN, DeltaBatch::new(self.format.decode(self.changes.iter())?, Weights::from_vec(weights)));
        Ok(())
    }

    fn on_mark(&mut self, _mark: &EpochMark, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        Ok(Progress::Done)
    }
}
