//! Copies groups to other shards, with everything that their slots refer to.
//!
//! Each group and long value gets a new number from its new core's counters. So the numbers of different old cores can't collide,
//! and those of format 1, which begin with a core, now begin with their group's vnode. Entries of dead groups are left behind.

use foldhash::HashMap;
use tiderace_storage::{Shard, TableId};

use super::gaps::{UNKNOWN, gaps_in, push_gap};
use super::mapping::{Mapping, NewCalls, Origin};
use super::recode::Recode;
use crate::aggregate::Aggregates;
use crate::aggregate::aggregates::{ID_AT, State, saved_numbers};
use crate::aggregate::arithmetic::exact::far_handle;
use crate::aggregate::arithmetic::numeric::{I192, array};
use crate::aggregate::numbers::{in_group, record_hash};
use crate::aggregate::sketch::REGISTERS;
use crate::aggregate::state::{HANDLE_BYTES, StateKind, rank128, unrank64, unrank128};
use crate::aggregate::value::Values;
use crate::error::{Code, Diagnostic, Result};
use crate::ids::CoreId;
use crate::key::Keys;
use crate::state::Redistribution;
use crate::state::bulk_copy::BulkCopy;
use crate::state::redistribution::damaged;
use crate::state::scan::{Records, scan_ordered, scan_point};

/// What the aggregates of a new core will save.
struct Counters {
    next_id: u64,
    values: Values,
    has_far: bool,
}

/// Copies the groups of one old core: call [`copy_groups`](Self::copy_groups) for each of their tables, then
/// [`finish`](Self::finish).
pub(crate) struct GroupMover<'m> {
    old: &'m Aggregates,
    new: &'m Aggregates,
    mapping: &'m Mapping,
    rekey: Option<&'m Recode>,
    /// For each new state, the offset of the count of its values, if that is another state.
    counts: Vec<Option<usize>>,
    counters: Vec<Counters>,
    /// The new number of each group that has sets.
    numbers: HashMap<u64, u64>,
    record: Vec<u8>,
    recoded: Keys,
}

impl<'m> GroupMover<'m> {
    /// `saved`: what `new` saves on each new core; empty where nothing has arrived yet.
    pub(crate) fn new(
        old: &'m Aggregates,
        new: &'m Aggregates,
        mapping: &'m Mapping,
        rekey: Option<&'m Recode>,
        saved: &[Vec<u64>],
    ) -> Result<Self> {
        let counters = saved.iter().enumerate().map(|(core, saved)| {
            let mut values = Values::new(new.values.table, CoreId(core as u16));
            let (next_id, next_value, has_far) =
                if saved.is_empty() { (values.next(), values.next(), false) } else { saved_numbers(saved)? };
            values.resume(next_value);
            Ok(Counters { next_id, values, has_far })
        });

        let count_of = |state: &State| {
            new.evaluations
                .iter()
                .map(|(evaluation, _)| evaluation.states())
                .find_map(|(value, count)| count.filter(|_| value == state.at))
        };

        Ok(Self {
            old,
            new,
            mapping,
            rekey,
            counts: new.states.iter().map(count_of).collect(),
            counters: counters.collect::<Result<_>>()?,
            numbers: HashMap::default(),
            record: Vec::new(),
            recoded: Keys::default(),
        })
    }

    /// Copies the groups of `table`, each to the table that `target` names on its new core.
    pub(crate) fn copy_groups(
        &mut self,
        from: &mut Shard,
        table: TableId,
        to: &mut Redistribution<'_>,
        mut target: impl FnMut(usize, &mut Shard) -> Result<TableId>,
    ) -> Result<()> {
        let mut buffer = Keys::default();
        let mut copy = BulkCopy::new(from, table, to, self.new.record_width());
        scan_point(from, table, |from, records| {
            let keys = Recode::keys(self.rekey, &records.keys, &mut buffer)?;
            for (at, (value, hash)) in records.values.iter().zip(&keys.hashes).enumerate() {
                let core = to.owner(*hash);
                self.rewrite(value, *hash, core, from, to.parts[core].shard)?;
                copy.push(core, *hash, keys.key(at), &self.record);
            }

            copy.flush(to, &mut target)
        })
    }

    /// Builds the new record of a group, and copies its long values.
    fn rewrite(&mut self, value: &[u8], hash: u64, core: usize, from: &mut Shard, to: &mut Shard) -> Result<()> {
        let Self { old, new, mapping, record, recoded, .. } = self;
        let (slot, gaps) = value.split_at_checked(old.record_width()).ok_or_else(|| damaged("a group is too short"))?;
        let counters = &mut self.counters[core];
        counters.values.group_hash = Some(hash);
        record.clear();
        record.resize(new.record_width(), 0);

        let id = if old.has_sets() && new.has_sets() { u64::from_le_bytes(array(slot, ID_AT)) } else { 0 };
        if id != 0 {
            let number = in_group(hash, counters.next_id);
            counters.next_id += 1;
            self.numbers.insert(id, number);
            record[ID_AT..ID_AT + 8].copy_from_slice(&number.to_le_bytes());
        }

        // A count comes before the states that use it.
        for ((state, origin), count) in new.states.iter().zip(&mapping.states).zip(&self.counts) {
            let rows = count.map_or(0, |at| i64::from_le_bytes(array(record, at)));
            let Some(before) = origin.old().map(|at| &old.states[at]) else {
                match mapping.new_calls {
                    NewCalls::AreNull => push_gap(record, state.at, UNKNOWN),
                    NewCalls::CountFromNow if rows > 0 => push_gap(record, state.at, rows),
                    NewCalls::CountFromNow => {}
                }
                continue;
            };

            let missed = gaps_in(gaps).find(|(at, _)| *at == before.at).map(|(_, missed)| missed);
            if let Some(missed) = missed {
                if let Some((_, name)) = mapping.derived_counts.iter().find(|(at, _)| *at == state.at) {
                    return Err(still_incomplete(name));
                }
                push_gap(record, state.at, missed);
            }

            let stored = &slot[before.at..][..before.kind.width()];
            let place = &mut record[state.at..][..state.kind.width()];
            let has_rows = missed != Some(UNKNOWN) && rows > missed.unwrap_or(0);
            match origin {
                Origin::Copied(_) | Origin::Recoded(..) => place.copy_from_slice(stored),
                // An extreme of no rows has no value.
                Origin::Scaled(_, factor) if has_rows || matches!(state.kind, StateKind::SumDecimal(_)) => {
                    scale(&before.kind, stored, *factor, place)?
                }
                _ => continue,
            }

            let is_far = state.kind.exact_of().is_some() && far_handle(stored).is_some();
            counters.has_far |= is_far;
            if is_far || state.kind.has_handle() {
                let mut bytes =
                    Values::checked(from.point(old.values.table, 0), stored).ok_or_else(|| damaged("a value is missing"))?;
                if let (Origin::Recoded(_, recode), false) = (origin, bytes.is_empty()) {
                    recode.apply(std::iter::once(bytes), recoded)?;
                    bytes = recoded.key(0);
                }
                place[..HANDLE_BYTES].copy_from_slice(&counters.values.store(to.point(new.values.table, 0), bytes));
            }
        }

        Ok(())
    }

    /// Copies the sets of the copied groups. Returns what the new aggregates save on each new core.
    pub(crate) fn finish(self, from: &mut Shard, to: &mut Redistribution<'_>) -> Result<Vec<Vec<u64>>> {
        let mut lanes = Vec::new();
        for (set, origin) in self.new.distincts.iter().zip(&self.mapping.distincts) {
            let Some(origin) = origin else { continue };
            let (table, width) = set.table();
            scan_point(from, self.old.distincts[origin.set].table().0, |_, records| {
                self.renumber(records, origin.recode.as_ref(), to, |shard, hash, key, value| {
                    origin.rewrite_lanes(self.new.append_only, value, &mut lanes);
                    shard.point(table, width).put(hash, key, &lanes);
                })
            })?;
        }

        for (set, origin) in self.new.multisets.iter().zip(&self.mapping.multisets) {
            let Some(origin) = origin else { continue };
            scan_ordered(from, self.old.multisets[origin.set].table, |_, records| {
                self.renumber(records, origin.recode.as_ref(), to, |shard, _, key, value| {
                    shard.ordered(set.table).put(key, value)
                })
            })?;
        }

        for (set, origin) in self.new.sketches.iter().zip(&self.mapping.sketches) {
            let Some(origin) = origin else { continue };
            scan_point(from, self.old.sketches[*origin].table, |_, records| {
                self.renumber(records, None, to, |shard, hash, key, value| {
                    _ = shard.point(set.table, REGISTERS).put(hash, key, value)
                })
            })?;
        }

        Ok(self.counters.iter().map(|counters| vec![counters.next_id, counters.values.next(), counters.has_far.into()]).collect())
    }

    /// Calls `put` with the new shard, hash, key and the value of each entry whose group was copied.
    fn renumber(
        &self,
        entries: &Records,
        recode: Option<&Recode>,
        to: &mut Redistribution<'_>,
        mut put: impl FnMut(&mut Shard, u64, &[u8], &[u8]),
    ) -> Result<()> {
        let mut rows = Keys::default();
        let mut live = Vec::new();
        for (_, key, value) in entries.iter() {
            let (id, row) = key.split_first_chunk().ok_or_else(|| damaged("a key is too short"))?;
            if let Some(number) = self.numbers.get(&u64::from_be_bytes(*id)) {
                rows.push(row, 0);
                live.push((*number, value));
            }
        }

        let mut buffer = Keys::default();
        let mut key = Vec::new();
        let rows = Recode::keys(recode, &rows, &mut buffer)?;
        for (at, (number, value)) in live.into_iter().enumerate() {
            key.clear();
            key.extend_from_slice(&number.to_be_bytes());
            key.extend_from_slice(rows.key(at));
            let core = to.owner(number);
            put(to.parts[core].shard, record_hash(number, &key), &key, value);
        }

        to.make_room()
    }
}

/// Writes a sum or an extreme of integers or decimals as that of decimals with `factor` times their unscaled values.
fn scale(kind: &StateKind, stored: &[u8], factor: i64, place: &mut [u8]) -> Result<()> {
    let (value, least) = match *kind {
        StateKind::Extremum64 { least, .. } => (Some(unrank64(u64::from_le_bytes(array(stored, 0)), least).into()), Some(least)),
        StateKind::Extremum128 { least, .. } => (Some(unrank128(u128::from_le_bytes(array(stored, 0)), least)), Some(least)),
        StateKind::SumDecimal(_) => (I192::read(stored).to_i128(), None),
        _ => (Some(i128::from_le_bytes(array(stored, 0))), None),
    };

    let too_large = || {
        Diagnostic::new(Code::CheckpointMismatch, "a stored sum is out of range for the new type of its argument")
            .hint("keep the argument's previous type")
    };
    let scaled = I192::product(value.ok_or_else(too_large)?, factor);
    match least {
        Some(least) => place.copy_from_slice(&rank128(scaled.to_i128().ok_or_else(too_large)?, least).to_le_bytes()),
        None => scaled.write(place),
    }

    Ok(())
}

fn still_incomplete(name: &str) -> Diagnostic {
    let what = format!("`{name}` would be too low: it needs a count that an earlier change added while windows were open");
    Diagnostic::new(Code::CheckpointMismatch, what)
        .hint("run the previous SQL until those windows have closed, then make this change")
}
