//! Netting: turns an epoch's weighted rows into the inserts, updates and deletes that a sink gets.
//!
//! Rows are gathered by key during the epoch. At its end, rows that cancel out are dropped, and the old and new row of a key become one
//! update. Without a key every row is a key of its own. With a state directory, what exceeds a limit goes to a [`Spill`] file.

mod spill;

use std::cmp::Ordering;
use std::ops::Range;
use std::path::PathBuf;

use arrow::array::{DynComparator, RecordBatch, make_comparator};
use arrow::compute::{SortOptions, interleave, interleave_record_batch};
use arrow::datatypes::{Schema, SchemaRef};
use arrow::error::ArrowError;
use hashbrown::HashTable;
use tiderace_storage::key_order;

use self::spill::{PARTITIONS, Spill};
use crate::batch::{DeltaBatch, Weights};
use crate::checkpoint::undo::UndoRows;
use crate::connect::{ChangelogMode, Changes, Rejected, RowKind};
use crate::error::{Code, Diagnostic, Result};
use crate::key::{KeyCodec, Keys};
use crate::operators::chain::render_row;
use crate::operators::changelog::DELETE_BY_KEY;
use crate::operators::{RowAccounts, SLICE_ROWS};

const NONE: u32 = u32::MAX;
/// Buffer capacity retained for the next epoch.
const KEPT_BYTES_MAX: usize = 1 << 20;
/// The same after two epochs without rows, as a job may have hundreds of quiet sinks.
const IDLE_BYTES_MAX: usize = 8 << 10;

/// One key that changed in this epoch.
#[derive(Debug)]
struct Slot {
    hash: u64,
    key: Range<usize>,
    /// Its latest change; the earlier ones follow.
    head: u32,
    changes: u32,
}

/// One input row.
#[derive(Debug, Clone, Copy)]
struct Change {
    batch: u32,
    row: u32,
    weight: i64,
    next: u32,
}

/// The changes of one epoch on one core, gathered and then drained in slices.
#[derive(Debug)]
pub struct Netting {
    mode: ChangelogMode,
    keyed: bool,
    /// A change replaces the earlier ones of its key.
    keeps_last: bool,
    key_codec: KeyCodec,
    keys: Keys,
    batches: Vec<RecordBatch>,
    held_bytes: usize,
    key_bytes: Vec<u8>,
    table: HashTable<u32>,
    slots: Vec<Slot>,
    changes: Vec<Change>,
    /// The previous epoch's key count, until that capacity is reserved.
    last_keys: usize,
    /// How many slots are drained.
    drained: usize,
    /// For the keys of one slice that changed more than once: their distinct changes, and each key's end offset.
    resolved: Vec<Change>,
    resolved_ends: Vec<usize>,
    /// For each key of the last slice, its old row, or its new one and `true` if it had none. `None` unless that is needed.
    overwritten: Option<Vec<((usize, usize), bool)>>,
    spill: Option<Spill>,
}

/// Rows to write: where each is, and what happened to it.
#[derive(Default)]
struct Picked {
    at: Vec<(usize, usize)>,
    kinds: Vec<RowKind>,
    overwritten: Vec<((usize, usize), bool)>,
}

impl Picked {
    fn push(&mut self, change: Change, kind: RowKind) {
        self.at.push((change.batch as usize, change.row as usize));
        self.kinds.push(kind);
    }
}

impl Netting {
    /// Nets rows of `schema` by the columns `key` (empty: by the whole row) for a sink in `mode` (not `Append`, which needs no netting).
    pub fn new(schema: &SchemaRef, mode: ChangelogMode, key: &[usize]) -> Result<Self> {
        let all: Vec<usize> = (0..schema.fields().len()).collect();
        let keyed = !key.is_empty();
        if mode == ChangelogMode::Upsert && !keyed {
            return Err(Diagnostic::new(Code::Internal, "an upsert sink has no key"));
        }

        if keyed {
            comparators(&RecordBatch::new_empty(schema.clone()))?;
        }

        Ok(Self {
            mode,
            keyed,
            keeps_last: false,
            key_codec: KeyCodec::new(schema, if keyed { key } else { &all })?,
            keys: Keys::default(),
            batches: Vec::new(),
            held_bytes: 0,
            key_bytes: Vec::new(),
            table: HashTable::new(),
            slots: Vec::new(),
            changes: Vec::new(),
            last_keys: 0,
            drained: 0,
            resolved: Vec::new(),
            resolved_ends: Vec::new(),
            overwritten: None,
            spill: None,
        })
    }

    /// Keeps about `bytes_max` in memory at most, and the rest of an epoch in a file.
    pub fn spill_to(&mut self, path: PathBuf, bytes_max: usize) {
        self.spill = Some(Spill::new(path, bytes_max));
    }

    /// Takes the rows for upserts and deletes in their order, instead of adding them up.
    pub fn keep_last_changes(&mut self) {
        self.keeps_last = true;
    }

    /// Enables [`Self::undo_rows`].
    pub fn keep_overwritten(&mut self) {
        self.overwritten = Some(Vec::new());
    }

    /// What the keys of the slice that was just drained held before.
    pub fn undo_rows(&self) -> Result<Option<UndoRows>> {
        let Some(overwritten) = &self.overwritten else { return Ok(None) };
        let (at, was_absent): (Vec<_>, _) = overwritten.iter().copied().unzip();
        let rows = interleave_rows(&self.batches.iter().collect::<Vec<_>>(), &at).map_err(Diagnostic::internal)?;
        UndoRows::new(&rows, was_absent).map(Some)
    }

    /// Bytes held for the current epoch.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
            + self.key_bytes.capacity()
            + self.table.allocation_size()
            + self.slots.capacity() * size_of::<Slot>()
            + self.changes.capacity() * size_of::<Change>()
    }

    /// Adds rows of the current epoch.
    pub fn add(&mut self, batch: DeltaBatch) -> Result<()> {
        let too_many = self.changes.len() + batch.num_rows() >= NONE as usize;
        if too_many {
            return Err(Diagnostic::new(Code::MemoryExceeded, "more than four billion rows changed within one tick")
                .hint("lower 'engine.tick'"));
        }

        self.key_codec.encode(&batch.rows, &mut self.keys)?;
        let at = self.batches.len() as u32;

        // An epoch that starts out large will likely match the last one. Reserve now, as growing costs as much as filling.
        if self.slots.len() >= self.last_keys / 16 {
            let more = std::mem::take(&mut self.last_keys).saturating_sub(self.slots.len());
            self.table.reserve(more, |slot| self.slots[*slot as usize].hash);
        }

        for row in 0..batch.num_rows() {
            // The top bits of the hashes on one core are alike, and the table takes its tags from there.
            let hash = self.keys.hashes[row].rotate_left(24);
            let key = self.keys.key(row);
            let slots = &mut self.slots;
            let key_bytes = &mut self.key_bytes;
            let same = |slot: &u32| {
                let slot = &slots[*slot as usize];
                slot.hash == hash && key_order::equal(&key_bytes[slot.key.clone()], key)
            };
            let slot = match self.table.find(hash, same) {
                Some(slot) => *slot as usize,
                None => {
                    let start = key_bytes.len();
                    key_bytes.extend_from_slice(key);
                    let new = slots.len() as u32;
                    slots.push(Slot { hash, key: start..key_bytes.len(), head: NONE, changes: 0 });
                    self.table.insert_unique(hash, new, |slot| slots[*slot as usize].hash);
                    new as usize
                }
            };

            let slot = &mut slots[slot];
            let weight = batch.weights.get(row);
            // An old row may have nothing but its key.
            let weight = if self.keeps_last && weight < 0 { DELETE_BY_KEY } else { weight };
            if self.keeps_last && slot.head != NONE {
                self.changes[slot.head as usize] = Change { batch: at, row: row as u32, weight, next: NONE };
                continue;
            }

            if !self.keyed && slot.head != NONE {
                // Equal keys are equal rows.
                let change = &mut self.changes[slot.head as usize];
                change.weight = change.weight.saturating_add(weight);
                continue;
            }

            self.changes.push(Change { batch: at, row: row as u32, weight, next: slot.head });
            slot.head = self.changes.len() as u32 - 1;
            slot.changes += 1;
        }

        self.held_bytes += batch.charged_bytes();
        self.batches.push(batch.rows);
        if self.spill.as_ref().is_some_and(|spill| spill.is_needed(self.held_bytes())) {
            self.write_out()?;
        }

        Ok(())
    }

    /// Moves the net changes in memory to the spill file.
    fn write_out(&mut self) -> Result<()> {
        let Some(partition_of) = self.spill.as_ref().map(Spill::partitioner) else { return Ok(()) };
        let mut partitions = vec![Vec::new(); PARTITIONS];
        while let Some(slots) = self.next_slots() {
            self.resolve(slots.clone())?;
            for (slot, changes) in self.net_changes(slots) {
                partitions[partition_of(slot.hash)].extend(changes.iter().filter(|change| change.weight != 0).copied());
            }
        }

        let batches: Vec<&RecordBatch> = self.batches.iter().collect();
        for (partition, changes) in partitions.iter().enumerate().filter(|(_, changes)| !changes.is_empty()) {
            let at: Vec<_> = changes.iter().map(|change| (change.batch as usize, change.row as usize)).collect();
            let rows = interleave_rows(&batches, &at).map_err(Diagnostic::internal)?;
            let batch = DeltaBatch::new(rows, Weights::from_vec(changes.iter().map(|change| change.weight).collect()));
            self.spill.as_mut().map_or(Ok(()), |spill| spill.write(partition, &batch))?;
        }

        self.clear(0);
        self.last_keys = 0;
        Ok(())
    }

    /// Makes sure that memory holds all changes of its keys, or loads a partition. Returns `false` if none is left.
    fn load(&mut self) -> Result<bool> {
        loop {
            if self.spill.as_ref().is_some_and(Spill::is_writing) {
                self.write_out()?;
            } else if !self.batches.is_empty() {
                return Ok(true);
            }

            let Some(blocks) = self.spill.as_mut().map(Spill::next_partition).transpose()?.flatten() else { return Ok(false) };
            for block in blocks {
                if let Some(batch) = self.spill.as_mut().map(|spill| spill.read(block)).transpose()? {
                    self.add(batch)?;
                }
            }
        }
    }

    /// The next slice of the epoch's net changes; `None` when all are drained and the next epoch may begin. Duplicates of a declared key go
    /// to `rows`.
    pub fn drain(&mut self, rows: &mut RowAccounts) -> Result<Option<Changes>> {
        while self.load()? {
            if let Some(changes) = self.drain_memory(rows)? {
                return Ok(Some(changes));
            }
        }
        Ok(None)
    }

    /// Takes the slots of the next slice.
    fn next_slots(&mut self) -> Option<Range<usize>> {
        let from = self.drained;
        let mut changes = 0;
        while self.drained < self.slots.len() && changes < SLICE_ROWS {
            changes += self.slots[self.drained].changes as usize;
            self.drained += 1;
        }
        (from < self.drained).then_some(from..self.drained)
    }

    fn drain_memory(&mut self, rows: &mut RowAccounts) -> Result<Option<Changes>> {
        while let Some(slots) = self.next_slots() {
            let picked = if self.keyed { self.pick_keyed(slots, rows)? } else { self.pick_rows(slots)? };
            if !picked.at.is_empty() {
                if let Some(overwritten) = &mut self.overwritten {
                    overwritten.clone_from(&picked.overwritten);
                }
                return self.assemble(&picked).map(Some);
            }
        }

        self.clear(if self.slots.len() + self.last_keys == 0 { IDLE_BYTES_MAX } else { KEPT_BYTES_MAX });
        Ok(None)
    }

    fn clear(&mut self, kept_bytes_max: usize) {
        self.last_keys = self.slots.len();
        self.batches.clear();
        self.held_bytes = 0;

        // Keep the buffers of a typical epoch; free those of a large one.
        if self.held_bytes() > kept_bytes_max {
            self.keys = Keys::default();
            self.key_bytes = Vec::new();
            self.table = HashTable::new();
            self.slots = Vec::new();
            self.changes = Vec::new();
        }

        self.key_bytes.clear();
        self.table.clear();
        self.slots.clear();
        self.changes.clear();
        self.drained = 0;
    }

    fn assemble(&self, picked: &Picked) -> Result<Changes> {
        let batches: Vec<&RecordBatch> = self.batches.iter().collect();
        let rows = interleave_rows(&batches, &picked.at)
            .map_err(|e| Diagnostic::new(Code::Internal, format!("cannot combine the changes of an epoch: {e}")))?;
        let inserts_only = picked.kinds.iter().all(|kind| *kind == RowKind::Insert);
        Ok(Changes { rows, kinds: (!inserts_only).then(|| picked.kinds.clone()) })
    }

    fn pick_rows(&self, slots: Range<usize>) -> Result<Picked> {
        let mut picked = Picked::default();
        for slot in &self.slots[slots] {
            let change = self.changes[slot.head as usize];
            let kind = if change.weight > 0 { RowKind::Insert } else { RowKind::Delete };
            for _ in 0..multiplicity(change.weight)? {
                picked.push(change, kind);
            }
        }

        Ok(picked)
    }

    fn pick_keyed(&mut self, slots: Range<usize>, rows: &mut RowAccounts) -> Result<Picked> {
        let mut picked = Picked::default();
        self.resolve(slots.clone())?;
        for (_, changes) in self.net_changes(slots) {
            self.pick_key(changes, &mut picked, rows)?;
        }
        Ok(picked)
    }

    /// Each of the slots that were just resolved, with its changes.
    fn net_changes(&self, slots: Range<usize>) -> impl Iterator<Item = (&Slot, &[Change])> {
        let mut group = 0;
        let mut start = 0;
        self.slots[slots].iter().map(move |slot| {
            if slot.changes == 1 {
                return (slot, std::slice::from_ref(&self.changes[slot.head as usize]));
            }
            let resolved = start..self.resolved_ends[group];
            group += 1;
            start = resolved.end;
            (slot, &self.resolved[resolved])
        })
    }

    /// For each slot with several changes, writes to `resolved` its distinct rows with the sum of their weights, ascending,
    /// without those that cancel out. One delete by key may follow.
    fn resolve(&mut self, slots: Range<usize>) -> Result<()> {
        self.resolved.clear();
        self.resolved_ends.clear();

        let mut all: Vec<Change> = Vec::new();
        let mut ends = Vec::new();
        for slot in self.slots[slots].iter().filter(|slot| slot.changes > 1) {
            let mut at = slot.head;
            while at != NONE {
                all.push(self.changes[at as usize]);
                at = self.changes[at as usize].next;
            }
            ends.push(all.len());
        }

        if all.is_empty() {
            return Ok(());
        }

        let batches: Vec<&RecordBatch> = self.batches.iter().collect();
        let at: Vec<(usize, usize)> = all.iter().map(|change| (change.batch as usize, change.row as usize)).collect();
        let rows = interleave_rows(&batches, &at).map_err(|e| not_comparable(&e))?;
        let columns = comparators(&rows)?;
        let order = |a: &usize, b: &usize| {
            columns.iter().map(|compare| compare(*a, *b)).find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
        };

        let mut group: Vec<usize> = Vec::new();
        let mut start = 0;
        for end in ends {
            group.clear();
            group.extend((start..end).filter(|row| all[*row].weight != DELETE_BY_KEY));
            group.sort_unstable_by(order);
            let first = self.resolved.len();

            for (i, row) in group.iter().enumerate() {
                match self.resolved.last_mut() {
                    Some(last) if i > 0 && order(&group[i - 1], row).is_eq() => {
                        last.weight = last.weight.saturating_add(all[*row].weight)
                    }
                    _ => self.resolved.push(all[*row]),
                }
            }

            let mut kept = first;
            for i in first..self.resolved.len() {
                if self.resolved[i].weight != 0 {
                    self.resolved[kept] = self.resolved[i];
                    kept += 1;
                }
            }

            self.resolved.truncate(kept);
            self.resolved.extend(all[start..end].iter().find(|change| change.weight == DELETE_BY_KEY));
            self.resolved_ends.push(self.resolved.len());
            start = end;
        }

        Ok(())
    }

    /// Picks the changes of one key: its deletions, and at most one insertion. A second insertion, even of the same row, is a
    /// duplicate.
    fn pick_key(&self, group: &[Change], picked: &mut Picked, rows: &mut RowAccounts) -> Result<()> {
        let mut gone = group.iter().filter(|change| change.weight < 0 && change.weight != DELETE_BY_KEY);
        let mut came = group.iter().filter(|change| change.weight > 0);
        let (old, new) = (gone.next(), came.next());
        if let Some(row) = old.or(new).or(group.first()).filter(|_| self.overwritten.is_some()) {
            picked.overwritten.push(((row.batch as usize, row.row as usize), old.is_none()));
        }

        let update = self.mode == ChangelogMode::Retract;
        if update {
            // A key has had several rows if an edit has only now made it unique.
            let again = old.map(|old| (old, old.weight + 1));
            for (extra, times) in again.into_iter().chain(gone.map(|change| (change, change.weight))) {
                for _ in 0..multiplicity(times)? {
                    picked.push(*extra, RowKind::Delete);
                }
            }
        }

        match (old, new) {
            (Some(old), Some(new)) => {
                if update {
                    picked.push(*old, RowKind::UpdateBefore);
                }
                picked.push(*new, RowKind::UpdateAfter);
            }
            (None, Some(new)) => picked.push(*new, RowKind::Insert),
            (Some(old), None) => picked.push(*old, RowKind::Delete),
            // Only a delete by key is left.
            (None, None) => {
                for key in group {
                    picked.push(*key, RowKind::Delete);
                }
            }
        }

        let twice = new.filter(|new| new.weight > 1).into_iter().map(|new| (new, new.weight - 1));
        for (extra, times) in twice.chain(came.map(|change| (change, change.weight))) {
            for _ in 0..multiplicity(times)? {
                rows.reject(self.duplicate(extra, &rows.node))?;
            }
        }

        Ok(())
    }

    fn duplicate(&self, change: &Change, node: &str) -> Rejected {
        let mut raw = render_row(&self.batches[change.batch as usize], change.row as usize);
        if raw.len() > Rejected::RAW_BYTES_MAX {
            let end = (0..=Rejected::RAW_BYTES_MAX).rev().find(|at| raw.is_char_boundary(*at)).unwrap_or(0);
            raw.truncate(end);
        }
        let message = "two rows of one epoch have the same primary key".to_owned();
        Rejected { code: Code::DuplicateKey, message, origin: node.to_owned(), position: None, raw }
    }
}

/// One row comparator per column.
fn comparators(rows: &RecordBatch) -> Result<Vec<DynComparator>> {
    let columns = rows.columns().iter();
    columns
        .map(|column| make_comparator(column, column, SortOptions::default()))
        .collect::<Result<_, _>>()
        .map_err(|e| not_comparable(&e))
}

fn not_comparable(error: &ArrowError) -> Diagnostic {
    Diagnostic::new(Code::Internal, format!("cannot compare the changes of an epoch: {error}"))
}

/// How often a row of that weight appears in the output.
fn multiplicity(weight: i64) -> Result<u64> {
    const MULTIPLICITY_MAX: u64 = 1 << 32;
    let n = weight.unsigned_abs();
    if n > MULTIPLICITY_MAX {
        return Err(Diagnostic::new(Code::Internal, format!("cannot write {weight} copies of one row")));
    }
    Ok(n)
}

/// The rows that an edit retracts may have a NULL where the new query has none, so the batches' schemas can differ.
fn interleave_rows(batches: &[&RecordBatch], at: &[(usize, usize)]) -> Result<RecordBatch, ArrowError> {
    let Some(first) = batches.first().filter(|first| batches.iter().any(|other| other.schema_ref() != first.schema_ref())) else {
        return interleave_record_batch(batches, at);
    };

    let mut fields = Vec::new();
    let mut columns = Vec::new();
    for (index, field) in first.schema_ref().fields().iter().enumerate() {
        let values = interleave(&Vec::from_iter(batches.iter().map(|batch| batch.column(index).as_ref())), at)?;
        fields.push(field.as_ref().clone().with_nullable(field.is_nullable() || values.null_count() > 0));
        columns.push(values);
    }

    RecordBatch::try_new(Schema::new(fields).into(), columns)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use arrow::array::{ArrayRef, AsArray, Int64Array, StringArray};
    use arrow::datatypes::{DataType, Field, Int64Type, Schema};
    use proptest::prelude::*;

    use super::*;
    use crate::operators::RowPolicy;

    type Row = (i64, i64);

    fn schema() -> SchemaRef {
        Arc::new(Schema::new(vec![
            Field::new("k", DataType::Int64, true),
            Field::new("text", DataType::Utf8, false),
            Field::new("v", DataType::Int64, false),
        ]))
    }

    fn batch(rows: &[(Row, i64)]) -> DeltaBatch {
        let keys: ArrayRef = Arc::new(rows.iter().map(|((k, _), _)| (*k != 0).then_some(*k)).collect::<Int64Array>());
        let texts: ArrayRef = Arc::new(rows.iter().map(|((k, v), _)| Some(format!("{k}-{v}"))).collect::<StringArray>());
        let values: ArrayRef = Arc::new(rows.iter().map(|((_, v), _)| *v).collect::<Int64Array>());
        let weights = Weights::from_vec(rows.iter().map(|(_, weight)| *weight).collect());
        DeltaBatch::new(RecordBatch::try_new(schema(), vec![keys, texts, values]).expect("three columns"), weights)
    }

    /// All changes of the epoch, in order.
    fn drain(net: &mut Netting, rows: &mut RowAccounts) -> Result<Vec<(RowKind, Row)>> {
        let mut all = Vec::new();
        while let Some(changes) = net.drain(rows)? {
            let keys = changes.rows.column(0).as_primitive::<Int64Type>();
            let values = changes.rows.column(2).as_primitive::<Int64Type>();
            for row in 0..changes.rows.num_rows() {
                let k = keys.iter().nth(row).flatten().unwrap_or(0);
                let v = values.value(row);
                assert_eq!(changes.rows.column(1).as_string::<i32>().value(row), format!("{k}-{v}"), "columns stay together");
                all.push((changes.kinds.as_ref().map_or(RowKind::Insert, |kinds| kinds[row]), (k, v)));
            }
        }

        assert_eq!((net.changes.len(), net.batches.len()), (0, 0), "the next epoch begins empty");
        Ok(all)
    }

    fn skipping() -> RowAccounts {
        RowAccounts { policy: RowPolicy::Skip, node: "out".to_owned(), ..RowAccounts::default() }
    }

    #[test]
    fn an_update_carries_both_images_and_what_cancels_is_left_out() {
        use RowKind::{Delete, Insert, UpdateAfter, UpdateBefore};

        let input =
            [((1, 10), -1), ((1, 11), 1), ((2, 20), 1), ((3, 30), -1), ((4, 40), 1), ((4, 40), -1), ((1, 11), -1), ((1, 12), 1)];
        for (mode, expected) in [
            (ChangelogMode::Retract, vec![(UpdateBefore, (1, 10)), (UpdateAfter, (1, 12)), (Insert, (2, 20)), (Delete, (3, 30))]),
            (ChangelogMode::Upsert, vec![(UpdateAfter, (1, 12)), (Insert, (2, 20)), (Delete, (3, 30))]),
        ] {
            let mut net = Netting::new(&schema(), mode, &[0]).expect("keys");
            for rows in input.chunks(3) {
                net.add(batch(rows)).expect("added");
            }
            assert_eq!(drain(&mut net, &mut RowAccounts::default()), Ok(expected));
        }
    }

    #[test]
    fn the_last_change_of_a_key_may_count_alone() {
        use RowKind::{Delete, Insert};

        let mut net = Netting::new(&schema(), ChangelogMode::Upsert, &[0]).expect("keys");
        net.keep_last_changes();
        let input = [((1, 10), 1), ((2, 20), 1), ((3, 30), -1), ((1, 11), 1), ((2, 20), -1), ((3, 30), 1)];
        for rows in input.chunks(4) {
            net.add(batch(rows)).expect("added");
        }
        assert_eq!(
            drain(&mut net, &mut RowAccounts::default()),
            Ok(vec![(Insert, (1, 11)), (Delete, (2, 20)), (Insert, (3, 30))])
        );
    }

    #[test]
    fn a_changelog_gets_every_retraction_of_a_key() {
        use RowKind::{Delete, UpdateAfter, UpdateBefore};
        let mut net = Netting::new(&schema(), ChangelogMode::Retract, &[0]).expect("keys");
        net.add(batch(&[((1, 10), -2), ((1, 11), -1), ((1, 12), 1)])).expect("added");
        let expected = vec![(Delete, (1, 10)), (Delete, (1, 11)), (UpdateBefore, (1, 10)), (UpdateAfter, (1, 12))];
        assert_eq!(drain(&mut net, &mut RowAccounts::default()), Ok(expected));
    }

    #[test]
    fn a_delete_by_key_applies_only_without_a_net_change() {
        let mut net = Netting::new(&schema(), ChangelogMode::Upsert, &[0]).expect("keys");
        let by_key = [1, 2, 3, 4].map(|key| ((key, 0), DELETE_BY_KEY));
        net.add(batch(&[((2, 0), 1), ((3, 30), 1), ((4, 40), -1)])).expect("added");
        net.add(batch(&[&by_key[..], &by_key, &[((2, 0), -1)]].concat())).expect("added");
        let i = RowKind::Insert;
        let d = RowKind::Delete;
        assert_eq!(drain(&mut net, &mut RowAccounts::default()), Ok(vec![(d, (2, 0)), (i, (3, 30)), (d, (4, 40)), (d, (1, 0))]));
    }

    #[test]
    fn without_a_key_rows_stand_as_often_as_they_weigh() {
        let mut net = Netting::new(&schema(), ChangelogMode::Retract, &[]).expect("keys");
        net.add(batch(&[((1, 1), 2), ((2, 2), -3), ((0, 0), 1)])).expect("added");
        net.add(batch(&[((2, 2), 1), ((0, 0), -1)])).expect("added");
        let i = RowKind::Insert;
        let d = RowKind::Delete;
        let expected = vec![(i, (1, 1)), (i, (1, 1)), (d, (2, 2)), (d, (2, 2))];
        assert_eq!(drain(&mut net, &mut RowAccounts::default()), Ok(expected));
        assert_eq!(drain(&mut net, &mut RowAccounts::default()), Ok(vec![]));
    }

    #[test]
    fn two_live_rows_of_one_key_follow_the_policy() {
        for mode in [ChangelogMode::Retract, ChangelogMode::Upsert] {
            let mut net = Netting::new(&schema(), mode, &[0]).expect("keys");
            let input = batch(&[((1, 11), 1), ((1, 10), 1), ((2, 2), 3), ((3, 3), 1)]);
            net.add(input.clone()).expect("added");
            let failure = drain(&mut net, &mut RowAccounts::default()).expect_err("fails by default");
            assert_eq!(failure.code, Code::DuplicateKey);

            let mut net = Netting::new(&schema(), mode, &[0]).expect("keys");
            let mut rows = skipping();
            net.add(input).expect("added");
            let kept = drain(&mut net, &mut rows).expect("skipped");
            assert_eq!(kept, vec![(RowKind::Insert, (1, 10)), (RowKind::Insert, (2, 2)), (RowKind::Insert, (3, 3))]);
            assert_eq!(rows.rejected, vec![(Code::DuplicateKey, 3)], "every row is accounted for");
        }
    }

    #[test]
    fn large_epochs_come_in_slices() {
        let mut net = Netting::new(&schema(), ChangelogMode::Upsert, &[0]).expect("keys");
        let n = 3 * SLICE_ROWS as i64;
        let rows: Vec<(Row, i64)> = (1..=n).map(|k| ((k, k), 1)).collect();
        net.add(batch(&rows)).expect("added");
        assert!(net.held_bytes() > 0);

        let mut rows = RowAccounts::default();
        let mut sizes = Vec::new();
        while let Some(changes) = net.drain(&mut rows).expect("drained") {
            sizes.push(changes.rows.num_rows());
        }
        assert_eq!(sizes, vec![SLICE_ROWS; 3]);
    }

    #[test]
    fn a_spilled_epoch_gives_the_same_changes_within_its_memory() {
        const BYTES_MAX: usize = 16 << 10;

        let folder = tempfile::tempdir().expect("a folder");
        // Each key is inserted, then updated, deleted or left alone; one changes all the time.
        let keys = 1..=12_000;
        let mut input: Vec<(Row, i64)> = keys.clone().map(|k| ((k, 0), 1)).collect();
        for k in keys {
            input.extend([((k, 0), -1), ((k, 1), 1)].into_iter().take(k as usize % 3));
            input.extend([((0, k - 1), -1), ((0, k), 1)]);
        }

        for key in [&[0][..], &[]] {
            let mut results = Vec::new();
            for spills in [false, true] {
                let mut net = Netting::new(&schema(), ChangelogMode::Retract, key).expect("keys");
                if spills {
                    net.spill_to(folder.path().join("spill"), BYTES_MAX);
                }

                for epoch in [&input[..], &input[..7]] {
                    let mut peak = 0;
                    for rows in epoch.chunks(50) {
                        net.add(batch(rows)).expect("added");
                        peak = peak.max(net.held_bytes());
                    }
                    let first = net.drain(&mut RowAccounts::default()).expect("drained").expect("a slice").rows.num_rows();
                    peak = peak.max(net.held_bytes());
                    assert!(!spills || peak <= BYTES_MAX, "{peak} bytes were held");
                    let rest = drain(&mut net, &mut RowAccounts::default()).expect("drained");
                    assert_eq!(first + rest.len(), if epoch.len() == 7 { 7 } else { 8002 });
                }

                for rows in input.chunks(50) {
                    net.add(batch(rows)).expect("added");
                }

                let mut changes = drain(&mut net, &mut RowAccounts::default()).expect("drained");
                changes.sort_by_key(|(_, row)| *row);
                results.push(changes);
            }

            assert!(results[0] == results[1], "key {key:?}");
        }

        assert_eq!(std::fs::read_dir(folder.path()).expect("listed").count(), 0);
    }

    proptest! {
        /// Randomly changes a keyed table over several epochs. The written changes must reproduce it for any order of deltas.
        #[test]
        fn written_changes_lead_to_the_table(
            steps in prop::collection::vec(prop::collection::vec((1i64..6, prop::option::of(0i64..4)), 0..12), 1..5),
            shuffle in any::<u64>(),
        ) {
            for mode in [ChangelogMode::Retract, ChangelogMode::Upsert] {
                let mut net = Netting::new(&schema(), mode, &[0]).expect("keys");
                let mut table: BTreeMap<i64, i64> = BTreeMap::new();
                let mut written: BTreeMap<i64, i64> = BTreeMap::new();
                for epoch in &steps {
                    let before = table.clone();
                    let mut deltas = Vec::new();
                    for (k, v) in epoch {
                        let old = match v { Some(v) => table.insert(*k, *v), None => table.remove(k) };
                        deltas.extend(old.map(|old| ((*k, old), -1)));
                        deltas.extend(v.map(|v| ((*k, v), 1)));
                    }
                    deltas.sort_by_key(|(row, weight)| (row.0 * 31 + row.1 * 7 + weight).wrapping_mul(shuffle as i64 | 1));
                    for part in deltas.chunks(3) {
                        net.add(batch(part)).expect("added");
                    }

                    let mut changes = drain(&mut net, &mut RowAccounts::default()).expect("no duplicates").into_iter();
                    let mut touched = Vec::new();
                    while let Some((kind, (k, v))) = changes.next() {
                        touched.push(k);
                        match kind {
                            RowKind::Insert => prop_assert_eq!(written.insert(k, v), None),
                            RowKind::Delete => prop_assert_eq!(written.remove(&k), Some(v)),
                            RowKind::UpdateBefore => {
                                prop_assert_eq!(mode, ChangelogMode::Retract);
                                prop_assert_eq!(written.insert(k, v), Some(v));
                                prop_assert!(matches!(changes.next(), Some((RowKind::UpdateAfter, (after, new))) if after == k && written.insert(k, new) == Some(v) && new != v));
                            }
                            RowKind::UpdateAfter => {
                                prop_assert_eq!(mode, ChangelogMode::Upsert);
                                prop_assert!(written.insert(k, v).is_some_and(|old| old != v));
                            }
                        }
                    }

                    prop_assert_eq!(&written, &table);
                    let changed: Vec<i64> = (1..6).filter(|k| before.get(k) != table.get(k)).collect();
                    touched.sort_unstable();
                    prop_assert_eq!(touched, changed, "each changed key once, no other");
                }
            }
        }
    }
}
