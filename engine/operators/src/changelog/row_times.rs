//! Adds the current time to rows that may be retracted. A retraction gets the time that its row was inserted with.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, TimestampMicrosecondArray};
use arrow::datatypes::SchemaRef;
use tiderace_storage::{OrderedTable, Shard, TableId};

use super::split_number;
use crate::batch::{DeltaBatch, Weights};
use crate::chain::present_us;
use crate::error::Result;
use crate::ids::NodeId;
use crate::key::{KeyCodec, Keys};
use crate::rank::pending_retractions::PendingRetractions;
use crate::state::edit::{Verdict, accepted, downcast_mut};
use crate::state::redistribution::{damaged, hash_of_prefix};
use crate::state::reshape::Reshape;
use crate::state::scan::{Records, scan_ordered};
use crate::state::shown::shown;
use crate::state::{
    Fit, InputEdit, Redistribution, RowFormat, Rows, StatePart, StoredState, Tables, VNODE_BYTES, make_room, ordered_key,
    stateful, time_bytes, time_of,
};
use crate::time_join::{assemble, step_rows, taken};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress};

/// Emits its input, followed by a column with the epoch time. Of equal rows, a retraction takes the newest. The retraction of an
/// unknown row gets the current time.
#[derive(Debug)]
pub struct RowTimes {
    tables: Tables,
    /// vnode ‖ row ‖ time → count.
    times: TableId,
    output: SchemaRef,
    key: Vec<usize>,
    codec: KeyCodec,
    format: RowFormat,
    /// An insert that was overtaken by its retraction has the same time, and is not stored.
    pending_retractions: PendingRetractions,
    keys: Keys,
    rows: Rows,
    name: Vec<u8>,
}

fn add_count(table: &mut OrderedTable, name: &[u8], count: u64) {
    let before = table.get(name).map_or(0, |value| split_number(value).0);
    table.put(name, &before.saturating_add(count).to_be_bytes());
}

/// The row and the time of each record.
fn parse(records: &Records) -> Result<(Vec<&[u8]>, Vec<i64>)> {
    let parts = records.iter().map(|(_, name, _)| name.get(VNODE_BYTES..)?.split_last_chunk::<8>());
    parts.map(|parts| parts.map(|(row, time)| (row, time_of(time))).ok_or_else(|| damaged("a row has no time"))).collect()
}

impl RowTimes {
    /// The input has all columns of `output` but the last, and is routed by the columns `key`.
    pub fn new(output: &SchemaRef, key: &[usize], node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        Ok(Self {
            times: tables.ordered("times of rows", 1),
            tables,
            output: output.clone(),
            key: key.to_vec(),
            codec: KeyCodec::new(output, key)?,
            format: RowFormat::of_columns(output, &Vec::from_iter(0..output.fields().len() - 1))?,
            pending_retractions: PendingRetractions::default(),
            keys: Keys::default(),
            rows: Rows::default(),
            name: Vec::new(),
        })
    }

    /// Applies row `at` of the encoded batch, and calls `emit` with each time and weight that it gets.
    fn apply(&mut self, at: usize, mut weight: i64, cx: &mut OpCx<'_>, mut emit: impl FnMut(i64, i64)) {
        let table = cx.shard.ordered(self.times);
        let row = self.rows.row(at);
        ordered_key(&mut self.name, self.keys.hashes[at], row);

        let prefix = self.name.len();
        while weight < 0 {
            let Some((name, value)) = table.prefix(&self.name).next_back() else { break };
            let time_us = time_of(&name[prefix..]);
            let count = split_number(value).0;
            let removed = count.min(weight.unsigned_abs());
            emit(time_us, -(removed as i64));
            weight += removed as i64;
            self.name.extend_from_slice(&time_bytes(time_us));

            match count - removed {
                0 => _ = table.remove(&self.name),
                rest => table.put(&self.name, &rest.to_be_bytes()),
            }
            self.name.truncate(prefix);
        }

        if weight == 0 {
            return;
        }

        let now_us = present_us(cx.time_us);
        emit(now_us, weight);

        let added = self.pending_retractions.change(row, 0, weight);
        if added > 0 {
            self.name.extend_from_slice(&time_bytes(now_us));
            add_count(table, &self.name, added);
        }
    }

    fn with_times(&self, mut columns: Vec<ArrayRef>, times: Vec<i64>, weights: Vec<i64>) -> Result<DeltaBatch> {
        let kind = self.output.field(columns.len()).data_type().clone();
        columns.push(Arc::new(TimestampMicrosecondArray::from(times).with_data_type(kind)));
        Ok(DeltaBatch::new(assemble(&self.output, columns, weights.len())?, Weights::from_vec(weights)))
    }

    fn reshape(edit: &InputEdit) -> Verdict<Reshape> {
        edit.only_map()?.reshape_all(false)
    }
}

impl Operator for RowTimes {
    stateful!();

    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        self.codec.encode(&batch.rows, &mut self.keys)?;
        self.format.encode(&batch.rows, &mut self.rows)?;

        let mut rows = Vec::new();
        let mut times = Vec::new();
        let mut weights = Vec::new();
        for at in 0..batch.num_rows() {
            self.apply(at, batch.weights.get(at), cx, |time_us, weight| {
                rows.push(at as u32);
                times.push(time_us);
                weights.push(weight);
            });
        }

        out.emit(PORT_MAIN, self.with_times(taken(batch.rows.columns(), &rows.into())?, times, weights)?);
        Ok(())
    }

    fn on_part(&mut self, port: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        self.on_delta(port, rest.take_front(step_rows(cx).min(rest.num_rows())), cx, out)?;
        Ok(if rest.num_rows() == 0 { Progress::Done } else { Progress::More })
    }

    fn on_mark(&mut self, _mark: &EpochMark, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        self.pending_retractions = PendingRetractions::default();
        Ok(Progress::Done)
    }
}

impl StoredState for RowTimes {
    /// Adds counts, as an edit can make the rows of different cores equal.
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        scan_ordered(from.shard, self.times, |_, records| {
            for (_, name, count) in records.iter() {
                let core = to.owner(hash_of_prefix(name).unwrap_or_default());
                add_count(to.parts[core].shard.ordered(self.times), name, split_number(count).0);
            }
            to.make_room()
        })
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| {
            let is_routed_alike = edit.only_map()?.pairs(&old.key, &self.key);
            let route = if is_routed_alike { Fit::Same } else { Fit::Convert("its rows belong to other cores".to_owned()) };
            Ok(Self::reshape(edit)?.fit().and(route))
        })
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let reshape = accepted(Self::reshape(edit))?;
        scan_ordered(from.shard, old.times, |_, records| {
            let (rows, times) = parse(records)?;
            reshape.rewrite(rows, &mut self.rows)?;
            self.codec.encode(&self.format.decode(self.rows.iter())?, &mut self.keys)?;
            for (at, count) in records.values.iter().enumerate() {
                ordered_key(&mut self.name, self.keys.hashes[at], self.rows.row(at));
                self.name.extend_from_slice(&time_bytes(times[at]));
                add_count(to.shard.ordered(self.times), &self.name, split_number(count).0);
            }
            make_room(to.shard)
        })
    }

    fn has_snapshot(&self) -> bool {
        true
    }

    fn snapshot(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        scan_ordered(shard, self.times, |_, records| {
            let (rows, times) = parse(records)?;
            let counts = records.values.iter().map(|count| split_number(count).0 as i64).collect();
            emit(self.with_times(self.format.decode_columns(rows)?, times, counts)?)
        })
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        let key = self.key.clone();
        StoredState::snapshot(self, shard, &mut |rows| emit("rows", shown(&rows, &key)?)).map(|()| true)
    }
}
