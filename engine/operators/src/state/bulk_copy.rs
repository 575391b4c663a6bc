//! Deals the records of one point table out to the new cores, a slice at a time.

use tiderace_storage::{HASH_PREFIXES, Shard, TableId};

use super::Redistribution;
use super::scan::{Records, has_table, make_room};
use crate::error::Result;

/// Takes each key at most once, so a table that had no key of a vnode needs no lookups for it.
pub(crate) struct BulkCopy {
    /// Both by new core.
    parts: Vec<Part>,
    pending: Vec<Records>,
}

struct Part {
    width: usize,
    /// How many records it will get in all; 0 if that is unknown.
    expected: usize,
    /// Set with its first record.
    target: Option<Target>,
}

struct Target {
    table: TableId,
    /// What it had before.
    lens: Option<[u32; HASH_PREFIXES]>,
    final_len: usize,
}

impl BulkCopy {
    /// For the records of `table`, which go to tables with values of `width` bytes.
    pub(crate) fn new(from: &mut Shard, table: TableId, to: &Redistribution<'_>, width: usize) -> Self {
        let mut parts = Vec::from_iter(to.parts.iter().map(|_| Part { width, expected: 0, target: None }));
        let lens = has_table(from, table).then(|| from.point(table, 0).len_by_prefix()).flatten();
        for (prefix, len) in (0_u64..).zip(lens.into_iter().flatten()).filter(|(_, len)| *len > 0) {
            parts[to.owner(prefix << 56)].expected += len as usize;
        }

        Self { pending: parts.iter().map(|_| Records::default()).collect(), parts }
    }

    pub(crate) fn push(&mut self, core: usize, hash: u64, key: &[u8], value: &[u8]) {
        self.pending[core].push(hash, key, value);
    }

    /// Puts the pushed records into the table that `table_on` names for each core, and makes room.
    pub(crate) fn flush(
        &mut self,
        to: &mut Redistribution<'_>,
        mut table_on: impl FnMut(usize, &mut Shard) -> Result<TableId>,
    ) -> Result<()> {
        for (core, pending) in self.pending.iter_mut().enumerate().filter(|(_, pending)| pending.len() > 0) {
            self.parts[core].put(pending, to.parts[core].shard, |shard| table_on(core, shard))?;
            pending.clear();
        }

        to.make_room()
    }

    /// Puts unchanged `records` into `table` on their owners, and makes room.
    pub(crate) fn deal(&mut self, records: &Records, to: &mut Redistribution<'_>, table: TableId) -> Result<()> {
        let mut owners = records.keys.hashes.iter().map(|hash| to.owner(*hash));
        let only_owner = owners.next().filter(|first| owners.all(|owner| owner == *first));
        match only_owner {
            // As with all records of an import.
            Some(core) => self.parts[core].put(records, to.parts[core].shard, |_| Ok(table))?,
            None => {
                for (hash, key, value) in records.iter() {
                    self.push(to.owner(hash), hash, key, value);
                }
            }
        }

        self.flush(to, |_, _| Ok(table))
    }
}

impl Part {
    fn put(&mut self, records: &Records, shard: &mut Shard, table_in: impl FnOnce(&mut Shard) -> Result<TableId>) -> Result<()> {
        let target = match &self.target {
            Some(target) => target,
            None => {
                let table = table_in(shard)?;
                let known = shard.point(table, self.width);
                self.target.insert(Target { table, lens: known.len_by_prefix(), final_len: known.len() + self.expected })
            }
        };

        let Records { keys, values } = records;
        shard.point(target.table, self.width).put_distinct(&keys.as_batch(), values.iter(), target.lens.as_ref());
        while shard.point(target.table, self.width).grow_towards(target.final_len) {
            make_room(shard)?;
        }

        Ok(())
    }
}
