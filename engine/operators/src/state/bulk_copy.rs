//! Deals the records of one point table out to the new cores, a slice at a time.

use tiderace_storage::{HASH_PREFIXES, Shard, TableId};

use super::Redistribution;
use super::scan::{Records, has_table, make_room};
use crate::error::Result;

/// Takes each key at most once, so a table that had no key of a vnode needs no lookups for it.
pub(crate) struct BulkCopy {
    width: usize,
    /// By new core.
    parts: Vec<Part>,
}

#[derive(Default)]
struct Part {
    pending: Records,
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
        let mut parts = Vec::from_iter(to.parts.iter().map(|_| Part::default()));
        let lens = has_table(from, table).then(|| from.point(table, 0).len_by_prefix()).flatten();
        for (prefix, len) in (0_u64..).zip(lens.into_iter().flatten()).filter(|(_, len)| *len > 0) {
            parts[to.owner(prefix << 56)].expected += len as usize;
        }

        Self { width, parts }
    }

    pub(crate) fn push(&mut self, core: usize, hash: u64, key: &[u8], value: &[u8]) {
        self.parts[core].pending.push(hash, key, value);
    }

    /// Puts the pushed records into the table that `table_on` names for each core, and makes room.
    pub(crate) fn flush(
        &mut self,
        to: &mut Redistribution<'_>,
        mut table_on: impl FnMut(usize, &mut Shard) -> Result<TableId>,
    ) -> Result<()> {
        for (core, part) in self.parts.iter_mut().enumerate().filter(|(_, part)| part.pending.len() > 0) {
            let shard = &mut *to.parts[core].shard;
            let target = match part.target.take() {
                Some(target) => target,
                None => {
                    let table = table_on(core, shard)?;
                    let known = shard.point(table, self.width);
                    Target { table, lens: known.len_by_prefix(), final_len: known.len() + part.expected }
                }
            };

            let Records { keys, values } = &part.pending;
            shard.point(target.table, self.width).put_distinct(&keys.as_batch(), values.iter(), target.lens.as_ref());
            while shard.point(target.table, self.width).grow_towards(target.final_len) {
                make_room(shard)?;
            }

            part.pending.clear();
            part.target = Some(target);
        }

        to.make_room()
    }
}
