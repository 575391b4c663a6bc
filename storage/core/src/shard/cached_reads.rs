//! Fetches records from the page cache at once. Queueing a read costs more than the copy, so only misses are queued.

use super::{Shard, TableId};
use crate::page_store::UNIT_BYTES;
use crate::point::PageRead;

/// Misses after which the rest of a batch is left to queued reads, as each wastes a system call.
const MISSES_MAX: usize = 4;

impl Shard {
    /// Copies the evicted records that may have these hashes to the tail. Returns whether none is left, and `room` bytes are free.
    pub(super) fn fetch_cached(&mut self, id: TableId, hashes: &[u64], room: usize) -> bool {
        let limit_bytes = self.admitted_bytes().saturating_sub(room);
        let used_bytes = self.used_bytes();
        let (Some(table), Some(store)) = (self.point.get_mut(&id), &self.store) else { return true };
        let table_limit_bytes = table.used_bytes() + limit_bytes.saturating_sub(used_bytes);
        let evicted = table.evicted_records(hashes);

        let mut rest = evicted.as_slice();
        let mut bytes = Vec::new();
        let mut misses = 0;
        while let Some(&(first, hash)) = rest.first().filter(|_| misses < MISSES_MAX) {
            table.prefetch_bucket(hash);
            let (number, _) = table.page_of(first);
            let mut range = table.part_of(first, number);
            let mut count = 1;
            while let Some(range) = &mut range
                && let Some(next) = rest.get(count).and_then(|(address, _)| table.part_of(*address, number))
                && next.start <= range.end + UNIT_BYTES
            {
                range.end = next.end;
                count += 1;
            }

            let neighbours;
            (neighbours, rest) = rest.split_at(count);
            let part = range.and_then(|range| Some((range.start, table.part_read(first, range)?)));
            let Some((start, _)) = part.filter(|(_, part)| store.lock().read_cached(part, &mut bytes)) else {
                misses += 1;
                continue;
            };

            if table.used_bytes() + table.memory_for_copies(count, bytes.len()) > table_limit_bytes {
                return false;
            }

            for (address, _) in neighbours {
                misses += usize::from(!table.fetch_record(*address, PageRead { number, start, bytes: &bytes }));
            }
        }

        misses == 0
    }
}
