//! The current and stored rows of [`UpsertMaterialize`], and how it takes over those of its predecessor.

use arrow::array::RecordBatch;
use tiderace_storage::Shard;

use super::{COUNT_BYTES, INPUT_BYTES, NUMBER_BYTES, UpsertMaterialize, counted};
use crate::Operator;
use crate::Output;
use crate::batch::{DeltaBatch, Weights};
use crate::changelog::overflow;
use crate::error::Result;
use crate::state::edit::{Verdict, accepted, downcast_mut, require};
use crate::state::redistribution::{damaged, greatest_count, hash_of_prefix};
use crate::state::reshape::Reshape;
use crate::state::row_table::Key;
use crate::state::scan::{Records, make_room_if_full, scan_ordered};
use crate::state::shown::shown;
use crate::state::{Fit, InputEdit, Redistribution, Rows, StatePart, StoredState, VNODE_BYTES};

/// A record of the table `rows`.
struct Stored<'r> {
    name: &'r [u8],
    /// Its hash has only the vnode, which is all that this operator's addresses need.
    key: Key<'r>,
    input: usize,
    number: u64,
    epoch: &'r [u8; 8],
    row: &'r [u8],
}

impl<'r> Stored<'r> {
    fn of(name: &'r [u8], value: &'r [u8]) -> Option<Self> {
        let (rest, number) = name.split_last_chunk::<NUMBER_BYTES>()?;
        let (rest, input) = rest.split_last_chunk::<INPUT_BYTES>()?;
        let key = Key { bytes: rest.get(VNODE_BYTES..)?, hash: hash_of_prefix(rest)? };
        let (epoch, row) = value.split_first_chunk()?;
        Some(Self { name, key, input: u32::from_be_bytes(*input) as usize, number: !u64::from_be_bytes(*number), epoch, row })
    }
}

impl UpsertMaterialize {
    pub(super) fn reshape(&self, old: &Self, edit: &InputEdit) -> Verdict<Reshape> {
        let maps = edit.inputs.get(..self.inputs.len()).filter(|_| self.inputs.len() == old.inputs.len());
        let Some(maps @ [first, ..]) = maps else { return Err("other statements write its sink".to_owned()) };

        for ((map, new), old) in maps.iter().zip(&self.inputs).zip(&old.inputs) {
            require(map.filter.is_none(), "its stored rows cannot be filtered")?;
            require(map.sources == first.sources, "the statements that write its sink have changed in different ways")?;
            require(new.is_append_only == old.is_append_only, "one of its inputs has started or stopped retracting rows")?;
            let is_written_alike =
                |at: usize| map.source(at).is_none_or(|source| new.columns.contains(&at) == old.columns.contains(&source));
            require((0..map.sources.len()).all(is_written_alike), "a statement writes other columns of its sink")?;
        }

        first.require_key(&old.key, &self.key)?;
        first.reshape_all(self.inputs.iter().all(|input| input.is_append_only))
    }

    fn parse<'r>(&self, records: &'r Records) -> Result<Vec<Stored<'r>>> {
        let stored =
            records.iter().map(|(_, name, value)| Stored::of(name, value).filter(|stored| stored.input < self.inputs.len()));
        stored.collect::<Option<_>>().ok_or_else(|| damaged("a sink's row has no key or input"))
    }

    fn weight_of(&mut self, stored: &Stored<'_>, shard: &mut Shard) -> Result<i64> {
        if self.inputs[stored.input].is_append_only {
            return Ok(1);
        }
        let hash = self.count_name(stored.key, stored.input, stored.row);
        let weight = shard.point(self.counts, COUNT_BYTES).get(hash, &self.name).map(|value| counted(value).0);
        make_room_if_full(shard)?;
        weight.ok_or_else(|| damaged("a sink's row has no count"))
    }
}

impl StoredState for UpsertMaterialize {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        to.merge_saved(from.saved, greatest_count);
        to.deal_all(from.shard, &self.tables)
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| Ok(self.reshape(old, edit)?.fit()))
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let reshape = accepted(self.reshape(old, edit))?;
        let mut rows = Rows::default();
        to.saved.clone_from(from.saved);

        scan_ordered(from.shard, old.rows, |from, records| {
            let stored = old.parse(records)?;
            reshape.rewrite(stored.iter().map(|stored| stored.row), &mut rows)?;

            for (stored, row) in stored.iter().zip(rows.iter()) {
                let mut is_newest = true;
                if !self.inputs[stored.input].is_append_only {
                    // A key's newest rows come first, so a row that has become equal to an earlier one only adds its weight.
                    let weight = old.weight_of(stored, from)?;
                    let hash = self.count_name(stored.key, stored.input, row);
                    let table = to.shard.point(self.counts, COUNT_BYTES);
                    let (before, number) = table.get(hash, &self.name).map_or((0, stored.number), counted);
                    let weight = before.checked_add(weight).ok_or_else(overflow)?;
                    table.put(hash, &self.name, [weight.to_be_bytes(), number.to_be_bytes()].as_flattened());
                    is_newest = before == 0;
                }

                if is_newest {
                    self.value.clear();
                    self.value.extend_from_slice(stored.epoch);
                    self.value.extend_from_slice(row);
                    to.shard.ordered(self.rows).put(stored.name, &self.value);
                }

                make_room_if_full(to.shard)?;
            }

            Ok(())
        })
    }

    fn has_snapshot(&self) -> bool {
        true
    }

    fn snapshot(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        let mut last_key = None::<Vec<u8>>;
        let mut current = Rows::default();
        let mut out = Output::default();

        scan_ordered(shard, self.rows, |shard, records| {
            for stored in self.parse(records)? {
                if last_key.as_deref() != Some(stored.key.bytes) {
                    stored.key.bytes.clone_into(last_key.get_or_insert_default());
                    self.current(shard, stored.key, &mut current);
                    self.changes.push(current.iter(), 1);
                }
            }
            self.emit(&mut out)?;
            out.drain_into(emit)
        })
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        scan_ordered(shard, self.rows, |shard, records| {
            let stored = self.parse(records)?;
            let weights = stored.iter().map(|stored| self.weight_of(stored, shard)).collect::<Result<_>>()?;
            let rows = self.format.decode(stored.iter().map(|stored| stored.row))?;
            emit("rows", shown(&DeltaBatch::new(rows, Weights::from_vec(weights)), &self.key)?)
        })?;
        Ok(true)
    }
}
