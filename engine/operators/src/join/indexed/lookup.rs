//! The operator that joins changes with the rows of another node's index.

use arrow::array::{Array, ArrayRef, UInt32Array};
use arrow::buffer::NullBuffer;
use tiderace_storage::RecordRef;

use super::plan::IndexLookupPlan;
use super::table::{IndexTable, Stored};
use crate::batch::{DeltaBatch, Weights, values_bytes};
use crate::chain::ChainCx;
use crate::error::Result;
use crate::ids::NodeId;
use crate::join::equi::{front_rows, partition, step_rows};
use crate::join::output::{Parts, batch};
use crate::join::product;
use crate::key::{KeyCodec, KeyGroups, Keys};
use crate::state::row_table::Key;
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_BYTES, SLICE_ROWS};

/// How many records are looked up at once.
const LOADED_RECORDS_MAX: usize = 4096;
/// A column of changes that is smaller than this as a whole does not count towards the size of a slice.
const MEASURED_BYTES_MIN: usize = 512;

/// A loaded row of the index.
#[derive(Clone, Copy, Debug)]
struct Partner {
    group: u32,
    bytes: u32,
    weight: i64,
}

/// Stores nothing. Its input is routed by the key, like that of the index.
#[derive(Debug)]
pub struct IndexLookup {
    plan: IndexLookupPlan,
    table: IndexTable,
    codec: KeyCodec,
    /// The changes that are being joined, each one's key, and the changes by key.
    changes: Option<DeltaBatch>,
    keys: Keys,
    groups: KeyGroups,
    /// The first group whose key has not been looked up.
    next_group: usize,
    /// The groups whose rows are in chunks, each with the number of those that are still to be read. The last is read first.
    chunked: Vec<(u32, u32)>,
    names: Keys,
    records: Vec<Option<RecordRef>>,
    partners: Vec<Partner>,
    values: Vec<ArrayRef>,
    /// The partner that is paired next, and how many changes of its group it has been paired with.
    paired: (usize, usize),
}

impl IndexLookup {
    /// The operator of one core.
    pub fn new(plan: &IndexLookupPlan) -> Result<Self> {
        Ok(Self {
            plan: plan.clone(),
            table: IndexTable::new(&plan.index)?.0,
            codec: KeyCodec::new(&plan.input, &plan.key)?,
            changes: None,
            keys: Keys::default(),
            groups: KeyGroups::default(),
            next_group: 0,
            chunked: Vec::new(),
            names: Keys::default(),
            records: Vec::new(),
            partners: Vec::new(),
            values: Vec::new(),
            paired: (0, 0),
        })
    }

    fn begin(&mut self, mut changes: DeltaBatch) -> Result<DeltaBatch> {
        let keys = self.plan.key.iter().map(|at| changes.rows.column(*at).logical_nulls());
        let nulls = keys.fold(None, |all, key| NullBuffer::union(all.as_ref(), key.as_ref()));
        if let Some(nulls) = nulls.filter(|nulls| nulls.null_count() > 0) {
            [changes, _] = partition(&changes, |row| nulls.is_valid(row))?;
        }

        self.codec.encode(&changes.rows, &mut self.keys)?;
        self.groups.find(&self.keys.as_batch());
        self.groups.sort();
        self.next_group = 0;
        Ok(changes)
    }

    /// Loads the next partners, from the keys' own records and then from chunks; `false` while the device reads them.
    fn load(&mut self, cx: &mut OpCx<'_>) -> Result<bool> {
        let reads_keys = self.next_group < self.groups.firsts.len();
        let most = step_rows(cx).min(LOADED_RECORDS_MAX);
        let key = |group: usize| Key::of(&self.keys, self.groups.firsts[group] as usize);
        self.names.clear();

        if reads_keys {
            for key in (self.next_group..self.groups.firsts.len()).take(most).map(key) {
                self.names.push(key.bytes, key.hash);
            }
        } else {
            let chunks = self.chunked.iter().rev().flat_map(|(group, count)| (0..*count).rev().map(move |chunk| (*group, chunk)));
            // A chunk has several rows.
            for (group, chunk) in chunks.take(most / 8) {
                if self.names.bytes.len() < SLICE_BYTES {
                    self.table.chunks.push_name(key(group as usize), chunk, &mut self.names);
                }
            }
        }

        let id = if reads_keys { self.table.keys } else { self.table.chunks.id() };
        if !cx.fetch(id, 0, &self.names.as_batch()) {
            return Ok(false);
        }

        let table = cx.shard.point(id, 0);
        self.records.clear();
        table.find(&self.names.as_batch(), &mut self.records);

        let mut rows = Vec::with_capacity(self.records.len());
        let mut bytes = 0;
        for record in self.records.iter().map(|record| record.map(|record| table.value(record))) {
            if rows.len() >= SLICE_ROWS || bytes >= SLICE_BYTES {
                break;
            }

            let (group, stored) = if let Some((group, count)) = self.chunked.pop_if(|_| !reads_keys) {
                self.chunked.extend((count > 1).then_some((group, count - 1)));
                (group, Stored::Inline(record.unwrap_or_default()))
            } else {
                self.next_group += 1;
                (self.next_group as u32 - 1, Stored::read(record))
            };

            match stored {
                Stored::Chunked(head) => self.chunked.push((group, head.chunks)),
                Stored::Inline(entries) => {
                    bytes += entries.len();
                    for row in self.table.chunks.layout().rows(entries) {
                        self.partners.push(Partner { group, bytes: row.bytes.len() as u32, weight: row.counts.weight });
                        rows.push(row.bytes);
                    }
                }
            }
        }

        if !rows.is_empty() {
            self.values = self.table.format.decode_columns(rows)?;
        }

        Ok(true)
    }

    /// Emits about a slice of pairs.
    fn pair(&mut self, changes: &DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let columns = changes.rows.columns();
        let is_long = |column: &&ArrayRef| {
            !column.data_type().is_primitive() && values_bytes(*column, 0, column.len()) >= MEASURED_BYTES_MIN
        };
        let long = Vec::from_iter(columns.iter().filter(is_long));
        let mut own = Vec::new();
        let mut others = Vec::new();
        let mut weights = Vec::new();
        let mut bytes = 0;

        'slice: while let Some(partner) = self.partners.get(self.paired.0) {
            for row in &self.groups.rows(partner.group as usize)[self.paired.1..] {
                if own.len() == SLICE_ROWS || bytes >= SLICE_BYTES {
                    break 'slice;
                }
                bytes +=
                    partner.bytes as usize + long.iter().map(|column| values_bytes(*column, *row as usize, 1)).sum::<usize>();
                own.push(*row);
                others.push(self.paired.0 as u32);
                weights.push(product(partner.weight, changes.weights.get(*row as usize))?);
                self.paired.1 += 1;
            }

            self.paired = (self.paired.0 + 1, 0);
        }

        let own = UInt32Array::from(own);
        let others = UInt32Array::from(others);
        let keys = Vec::from_iter(self.plan.key.iter().map(|at| columns[*at].clone()));
        let parts = Parts { keys: (&keys, &own), values: [Some((columns, &own)), Some((&self.values, &others))], marks: &[] };
        let pairs = batch(&self.plan.pairs, parts.columns(&self.plan.columns, &self.plan.pairs)?, Weights::from_vec(weights))?;
        if let Some(filter) = &self.plan.filter {
            let mut cx = ChainCx { time_us: cx.time_us, watermark: cx.watermark, rows: cx.rows };
            for part in filter.apply(pairs, &mut cx)? {
                out.emit(PORT_MAIN, part);
            }
        } else {
            out.emit(PORT_MAIN, pairs);
        }

        if self.paired.0 == self.partners.len() {
            self.partners.clear();
            self.values.clear();
            self.paired = (0, 0);
        }

        Ok(())
    }
}

impl Operator for IndexLookup {
    fn looked_up_index(&self) -> Option<(NodeId, bool)> {
        Some((self.plan.index.node, self.plan.sees_epoch))
    }

    fn on_delta(&mut self, port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        cx.may_wait = false;
        while self.on_part(port, &mut batch, cx, out)? != Progress::Done {}
        Ok(())
    }

    fn on_part(&mut self, _port: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let changes = match self.changes.take() {
            Some(changes) => changes,
            None => self.begin(rest.take_front(front_rows(rest, SLICE_ROWS)))?,
        };
        let is_loaded = !self.partners.is_empty() || self.load(cx)?;

        if !self.partners.is_empty() {
            self.pair(&changes, cx, out)?;
        }

        if self.partners.is_empty() && self.chunked.is_empty() && self.next_group == self.groups.firsts.len() {
            return Ok(if rest.num_rows() > 0 { Progress::More } else { Progress::Done });
        }

        self.changes = Some(changes);
        Ok(if is_loaded { Progress::More } else { Progress::Waiting })
    }

    fn on_mark(&mut self, _mark: &EpochMark, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        Ok(Progress::Done)
    }
}
