//! The deleted positions that a sink has written last, so that its next commit need not read them back.

use std::collections::{HashMap, VecDeque};
use std::sync::Mutex;

use roaring::RoaringTreemap;
use tiderace_base::sync::lock;

/// For one table. The oldest entries leave first.
const BYTES_MAX: usize = 8 << 20;
/// An estimate of an entry's name and allocations.
const ENTRY_BYTES: usize = 1 << 10;

/// Positions by the name of their delete file or vector, which is never reused.
#[derive(Debug, Default)]
pub struct WrittenDeletes(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    by_name: HashMap<String, RoaringTreemap>,
    /// Names and sizes, oldest first.
    queue: VecDeque<(String, usize)>,
    bytes: usize,
}

impl WrittenDeletes {
    /// `None` if they were not written lately.
    pub fn get(&self, name: &str) -> Option<RoaringTreemap> {
        lock(&self.0).by_name.get(name).cloned()
    }

    /// Call it once they are stored.
    pub fn put(&self, name: String, positions: &RoaringTreemap) {
        let mut entries = lock(&self.0);
        let bytes = ENTRY_BYTES + positions.serialized_size();
        entries.by_name.insert(name.clone(), positions.clone());
        entries.queue.push_back((name, bytes));
        entries.bytes += bytes;

        while entries.bytes > BYTES_MAX
            && let Some((oldest, bytes)) = entries.queue.pop_front()
        {
            entries.by_name.remove(&oldest);
            entries.bytes -= bytes;
        }
    }
}
