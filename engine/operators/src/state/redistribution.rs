//! Moves state between shards, before a job starts on another number of cores.

use std::collections::BTreeSet;

use tiderace_storage::{Shard, TableId};

use super::bulk_copy::BulkCopy;
use super::scan::{has_table, make_room, scan_ordered, scan_point};
use super::{TableKind, TableSpec, Tables, Timers};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::CoreId;

/// One operator's state on one core, outside a running job. The shard also holds other operators' tables, and may have a device:
/// call [`make_room`] after each slice of records.
#[derive(Debug)]
#[non_exhaustive]
pub struct StatePart<'a> {
    /// The core's tables.
    pub shard: &'a mut Shard,
    /// The numbers of [`Operator::save`](crate::Operator::save).
    pub saved: &'a mut Vec<u64>,
}

impl<'a> StatePart<'a> {
    /// The operator's tables in `shard`, and its saved numbers.
    pub fn new(shard: &'a mut Shard, saved: &'a mut Vec<u64>) -> Self {
        Self { shard, saved }
    }
}

/// Where the state of one operator on one old core goes.
pub struct Redistribution<'a> {
    /// The operator's state on each new core. It already holds what came from earlier old cores.
    pub parts: Vec<StatePart<'a>>,
    /// The old core.
    pub from_core: CoreId,
    owner: &'a dyn Fn(u64) -> usize,
    /// The part that takes over the old core's terms of sums over all cores.
    pub(crate) heir: Option<usize>,
}

impl<'a> Redistribution<'a> {
    /// `owner` maps a hash to its new core; it is always 0 if the node's inputs are routed to a single core.
    pub fn new(parts: Vec<StatePart<'a>>, from_core: CoreId, owner: &'a dyn Fn(u64) -> usize) -> Self {
        Self { parts, from_core, owner, heir: Some(0) }
    }

    /// For an old core whose saved numbers some new core has already, so that its counts aren't added twice.
    #[must_use]
    pub fn already_counted(self) -> Self {
        Self { heir: None, ..self }
    }

    /// The new core of a key's hash. Only the top 16 bits count.
    #[must_use]
    pub fn owner(&self, hash: u64) -> usize {
        (self.owner)(hash)
    }

    /// Copies each record of a table, or of a family of tables, to the owner of its vnode. Tables of the kinds `Local` and
    /// `Windows` are refused unless they are empty.
    pub fn deal(&mut self, from: &mut Shard, table: &TableSpec) -> Result<()> {
        for id in tables_within(from, table) {
            match table.kind {
                TableKind::Point | TableKind::Expiring => self.deal_point(from, id)?,
                TableKind::Ordered => self.deal_ordered(from, id, hash_of_prefix)?,
                TableKind::Timers => self.deal_ordered(from, id, Timers::hash_of)?,
                TableKind::Aggregates => {
                    self.deal_point(from, id)?;
                    self.deal_ordered(from, id, hash_of_prefix)?;
                }
                TableKind::Local | TableKind::Windows if from.point(id, 0).is_empty() && from.ordered(id).is_empty() => {}
                TableKind::Local | TableKind::Windows => {
                    return Err(cannot_move(&format!("the records of its table '{}' belong to no key", table.role)));
                }
            }
        }

        Ok(())
    }

    /// [`deal`](Self::deal) for each of an operator's tables.
    pub fn deal_all(&mut self, from: &mut Shard, tables: &Tables) -> Result<()> {
        tables.specs()?.iter().try_for_each(|table| self.deal(from, table))
    }

    /// Like [`deal_all`](Self::deal_all), without dictionaries and the tables that these have `dealt`.
    pub(crate) fn deal_others(&mut self, from: &mut Shard, tables: &Tables, dealt: &[TableId]) -> Result<()> {
        let mut others = tables.specs()?.iter().filter(|table| !table.is_optional && !dealt.contains(&TableId(table.ids.start)));
        others.try_for_each(|table| self.deal(from, table))
    }

    /// Copies each record of a point table to the owner of its hash.
    pub(crate) fn deal_point(&mut self, from: &mut Shard, table: TableId) -> Result<()> {
        if !has_table(from, table) {
            return Ok(());
        }

        let width = from.point(table, 0).value_width();
        let mut copy = BulkCopy::new(from, table, self, width);
        scan_point(from, table, |_, records| copy.deal(records, self, table))
    }

    /// Copies each record of an ordered table to the owner of the hash that `hash_of` finds in its key.
    pub(crate) fn deal_ordered(
        &mut self,
        from: &mut Shard,
        table: TableId,
        hash_of: impl Fn(&[u8]) -> Option<u64>,
    ) -> Result<()> {
        scan_ordered(from, table, |_, records| {
            for (_, key, value) in records.iter() {
                let core = self.owner(hash_of(key).ok_or_else(|| damaged("a key is too short"))?);
                self.parts[core].shard.ordered(table).put(key, value);
            }
            self.make_room()
        })
    }

    /// [`make_room`] on each new core.
    pub fn make_room(&mut self) -> Result<()> {
        self.parts.iter_mut().try_for_each(|part| make_room(part.shard))
    }

    /// Merges saved numbers into every part: `merge(position, the part's number, the one in saved)`. Where a part has no number yet,
    /// it gets the one in `saved`.
    pub fn merge_saved(&mut self, saved: &[u64], merge: impl Fn(usize, u64, u64) -> u64) {
        for part in &mut self.parts {
            for (at, number) in saved.iter().enumerate() {
                match part.saved.get_mut(at) {
                    Some(known) => *known = merge(at, *known, *number),
                    None => part.saved.push(*number),
                }
            }
        }
    }
}

/// For [`Redistribution::merge_saved`]: the greater of two counters.
pub(crate) fn greatest_count(_at: usize, a: u64, b: u64) -> u64 {
    a.max(b)
}

/// For [`Redistribution::merge_saved`]: the later of two times, which are signed.
pub(crate) fn latest_time(_at: usize, a: u64, b: u64) -> u64 {
    a.cast_signed().max(b.cast_signed()).cast_unsigned()
}

/// The tables of a declaration that exist in `shard`, ascending.
pub(crate) fn tables_within(shard: &Shard, table: &TableSpec) -> BTreeSet<TableId> {
    shard.table_bytes().map(|(id, _)| id).filter(|id| table.ids.contains(&id.0)).collect()
}

/// A hash in the vnode that an ordered record's key begins with.
#[must_use]
pub fn hash_of_prefix(key: &[u8]) -> Option<u64> {
    key.first_chunk().map(|prefix| u64::from(u16::from_be_bytes(*prefix)) << 48)
}

/// Copies a point or ordered table, if there is one. A record of `to_table` with the same key is replaced.
pub fn copy_table(from: &mut Shard, table: TableId, to: &mut Shard, to_table: TableId) -> Result<()> {
    if !has_table(from, table) {
        return Ok(());
    }

    scan_point(from, table, |from, records| {
        let copy = to.point(to_table, from.point(table, 0).value_width());
        for (hash, key, value) in records.iter() {
            copy.put(hash, key, value);
        }
        make_room(to)
    })?;

    scan_ordered(from, table, |_, records| {
        let copy = to.ordered(to_table);
        for (_, key, value) in records.iter() {
            copy.put(key, value);
        }
        make_room(to)
    })
}

/// Refuses to move an operator's state. The caller knows the operator's name, and adds it.
pub(crate) fn cannot_move(reason: &str) -> Diagnostic {
    Diagnostic::new(Code::CheckpointUnsupported, format!("the operator's state cannot be moved to other cores: {reason}"))
        .hint("resume the job with its previous number of cores and workers")
}

/// A stored record that its operator can't have written.
pub(crate) fn damaged(what: &str) -> Diagnostic {
    Diagnostic::new(Code::StateCorrupt, format!("a record of the restored state is invalid: {what}"))
        .hint("restore the job from a savepoint or an earlier copy of its checkpoint directory")
}
