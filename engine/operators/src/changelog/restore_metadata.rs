//! Gives a retraction the metadata that its row was inserted with.
//!
//! A changelog's old row has the offset and the time of the record that retracts it, and a new value of `now()`. So it equals
//! no row that was inserted.

mod migration;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::take_arrays;
use arrow::datatypes::SchemaRef;
use tiderace_storage::TableId;

use super::split_number;
use crate::batch::{DeltaBatch, Weights};
use crate::error::{Diagnostic, Result};
use crate::ids::NodeId;
use crate::key::{KeyCodec, Keys};
use crate::state::{RowFormat, Rows, Tables, ordered_key, stateful};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress};

/// Input: changes by the hash of `route`, each row's in order. Of equal rows, a retraction takes the oldest. The retraction of an
/// unknown row passes unchanged.
#[derive(Debug)]
pub struct RestoreMetadata {
    tables: Tables,
    /// vnode ‖ identity ‖ number of the insert → weight ‖ metadata.
    inserted: TableId,
    inserts: u64,
    schema: SchemaRef,
    /// The columns of `route` and `identity`.
    routed_by: Vec<usize>,
    compared: Vec<usize>,
    route: KeyCodec,
    identity: KeyCodec,
    metadata: Vec<usize>,
    format: RowFormat,
    routes: Keys,
    keys: Keys,
    given: Rows,
    restored: Rows,
    name: Vec<u8>,
    value: Vec<u8>,
}

impl RestoreMetadata {
    /// The columns `identity` identify a row, and include those of `route`. The columns `metadata` are restored.
    pub fn new(schema: &SchemaRef, route: &[usize], identity: &[usize], metadata: &[usize], node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        Ok(Self {
            inserted: tables.ordered("metadata", 1),
            tables,
            inserts: 0,
            schema: schema.clone(),
            routed_by: route.to_vec(),
            compared: identity.to_vec(),
            route: KeyCodec::new(schema, route)?,
            identity: KeyCodec::new(schema, identity)?,
            metadata: metadata.to_vec(),
            format: RowFormat::of_columns(schema, metadata)?,
            routes: Keys::default(),
            keys: Keys::default(),
            given: Rows::default(),
            restored: Rows::default(),
            name: Vec::new(),
            value: Vec::new(),
        })
    }
}

impl Operator for RestoreMetadata {
    stateful!();

    fn save(&self) -> Vec<u64> {
        vec![self.inserts]
    }

    fn restore(&mut self, saved: &[u64]) -> Result<()> {
        self.inserts = saved.first().copied().unwrap_or(0);
        Ok(())
    }

    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        self.route.encode(&batch.rows, &mut self.routes)?;
        self.identity.encode(&batch.rows, &mut self.keys)?;
        self.format.encode(&batch.rows, &mut self.given)?;
        self.restored.clear();

        let table = cx.shard.ordered(self.inserted);
        let mut rows = Vec::with_capacity(batch.num_rows());
        let mut weights = Vec::with_capacity(batch.num_rows());
        for (at, given) in self.given.iter().enumerate() {
            let mut emit = |metadata: &[u8], weight: i64| {
                self.restored.push(metadata);
                rows.push(at as u32);
                weights.push(weight);
            };

            ordered_key(&mut self.name, self.routes.hashes[at], self.keys.key(at));
            let prefix = self.name.len();
            let mut weight = batch.weights.get(at);
            if weight > 0 {
                self.inserts += 1;
                self.name.extend_from_slice(&self.inserts.to_be_bytes());
                self.value.clear();
                self.value.extend_from_slice(&weight.to_be_bytes());
                self.value.extend_from_slice(given);
                table.put(&self.name, &self.value);
            }

            while weight < 0 {
                self.name.truncate(prefix);
                let Some((name, value)) = table.prefix(&self.name).next() else { break };
                self.name.extend_from_slice(&name[prefix..]);
                value.clone_into(&mut self.value);

                let (count, metadata) = split_number(&self.value);
                let taken = count.min(weight.unsigned_abs());
                emit(metadata, -(taken as i64));
                weight += taken as i64;

                if taken == count {
                    table.remove(&self.name);
                } else {
                    self.value[..8].copy_from_slice(&(count - taken).to_be_bytes());
                    table.put(&self.name, &self.value);
                }
            }

            if weight != 0 {
                emit(given, weight);
            }
        }

        let mut columns = batch.rows.columns().to_vec();
        if rows.len() != batch.num_rows() {
            columns = take_arrays(&columns, &UInt32Array::from(rows), None).map_err(Diagnostic::internal)?;
        }

        for (at, column) in self.metadata.iter().zip(self.format.decode_columns(self.restored.iter())?) {
            columns[*at] = column;
        }

        let rows = RecordBatch::try_new(batch.rows.schema(), columns).map_err(Diagnostic::internal)?;
        out.emit(PORT_MAIN, DeltaBatch::new(rows, Weights::from_vec(weights)));
        Ok(())
    }

    fn on_mark(&mut self, _mark: &EpochMark, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        Ok(Progress::Done)
    }
}
