//! Reads a whole table in slices, outside a running job, within the shard's memory budget.

use std::ops::Bound;

use tiderace_storage::{Shard, StoreError, TableId};

use super::Rows;
use crate::SLICE_BYTES;
use crate::error::{Code, Diagnostic, Result};
use crate::key::Keys;

/// The most records in a slice.
const SLICE_RECORDS: usize = 1024;

/// Copies of some records of a table.
#[derive(Debug, Default)]
pub(crate) struct Records {
    /// Their keys. Those of an ordered table have the hash 0.
    pub(crate) keys: Keys,
    pub(crate) values: Rows,
}

impl Records {
    pub(crate) fn len(&self) -> usize {
        self.values.len()
    }

    /// The hash, key and value of each.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (u64, &[u8], &[u8])> + Clone {
        (0..self.len()).map(|at| (self.keys.hashes[at], self.keys.key(at), self.values.row(at)))
    }

    pub(super) fn push(&mut self, hash: u64, key: &[u8], value: &[u8]) {
        self.keys.push(key, hash);
        self.values.push(value);
    }

    pub(super) fn clear(&mut self) {
        self.keys.clear();
        self.values.clear();
    }
}

/// Whether the shard has a point or ordered table of this number. Unlike opening the table, this doesn't create it.
pub(crate) fn has_table(shard: &Shard, table: TableId) -> bool {
    shard.table_bytes().any(|(id, _)| id == table)
}

/// Calls `visit` with all records of a point table, a slice at a time. It must not change that table.
pub(crate) fn scan_point(
    shard: &mut Shard,
    table: TableId,
    mut visit: impl FnMut(&mut Shard, &Records) -> Result<()>,
) -> Result<()> {
    let mut found = Vec::new();
    let mut records = Records::default();
    let mut cursor = has_table(shard, table).then_some(0);
    while let Some(at) = cursor {
        let stored = shard.point(table, 0);
        found.clear();
        records.clear();
        cursor = stored.scan(at, SLICE_RECORDS, &mut found);
        for record in &found {
            records.push(stored.hash(*record), stored.key(*record), stored.value(*record));
        }

        let visited = if found.is_empty() { Ok(()) } else { visit(shard, &records) };
        if let Err(error) = visited.and_then(|()| make_room(shard)) {
            if cursor.is_some() {
                shard.point(table, 0).end_scan();
            }
            return Err(error);
        }
    }

    Ok(())
}

/// Calls `visit` with all records of an ordered table, ascending, a slice at a time. It may remove that slice from the table,
/// but must not change it otherwise.
pub(crate) fn scan_ordered(
    shard: &mut Shard,
    table: TableId,
    visit: impl FnMut(&mut Shard, &Records) -> Result<()>,
) -> Result<()> {
    if has_table(shard, table) { scan_prefix(shard, table, &[], visit) } else { Ok(()) }
}

/// Like [`scan_ordered`], for the records whose keys begin with `prefix`.
pub(crate) fn scan_prefix(
    shard: &mut Shard,
    table: TableId,
    prefix: &[u8],
    mut visit: impl FnMut(&mut Shard, &Records) -> Result<()>,
) -> Result<()> {
    let mut records = Records::default();
    loop {
        let last = records.len().checked_sub(1).map(|last| records.keys.key(last).to_vec());
        records.clear();
        let from = last.as_deref().map_or(Bound::Included(prefix), Bound::Excluded);

        let rest = shard.ordered(table).range(from, Bound::Unbounded);
        for (key, value) in rest.take_while(|(key, _)| key.starts_with(prefix)).take(SLICE_RECORDS) {
            records.push(0, key, value);
            if records.keys.bytes.len() + records.values.byte_len() >= SLICE_BYTES {
                break;
            }
        }

        if records.len() == 0 {
            // A block that couldn't be read seems empty.
            return make_room(shard);
        }

        visit(shard, &records)?;
        make_room(shard)?;
    }
}

/// Writes pages to the shard's device, if it has one, until the shard is within its budget. Fails if the device has failed, as
/// records that were read since may be missing. Invalidates references to records.
pub fn make_room(shard: &mut Shard) -> Result<()> {
    if !shard.has_device() {
        return Ok(());
    }
    while shard.reclaim(1) {}
    shard.make_room().and_then(|()| shard.failure().map_or(Ok(()), Err)).map_err(|error| device_failed(&error))
}

/// [`make_room`] if the shard is over its budget. Cheap enough to call for each record that may load a page.
pub(crate) fn make_room_if_full(shard: &mut Shard) -> Result<()> {
    if shard.used_bytes() > shard.budget_bytes() { make_room(shard) } else { Ok(()) }
}

const MORE_MEMORY: &str =
    "give the job more memory (`--memory`); the key index is always in memory, so a larger disk doesn't help";

fn device_failed(error: &StoreError) -> Diagnostic {
    let (code, hint) = match error {
        StoreError::Damaged { .. } => (Code::StateCorrupt, "check the disk and file system, then start the job again"),
        StoreError::BudgetShortfall(_) => (Code::MemoryExceeded, MORE_MEMORY),
        _ => (Code::StateUnavailable, "check the state directory's free space and permissions, then start the job again"),
    };
    Diagnostic::new(code, format!("restored state on disk: {error}")).hint(hint)
}
