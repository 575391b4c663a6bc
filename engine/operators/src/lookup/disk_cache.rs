//! Answers that have left the memory, in a file that is written in a circle. Whatever goes wrong with it is a miss.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Instant;

use hashbrown::HashMap;

use crate::key::hash;
use crate::state::Rows;

/// The memory for each answer, with the slack of the collections.
const ENTRY_BYTES: usize = 128;

struct Place {
    /// Counted through all rounds of the circle.
    start: u64,
    length: u32,
    checksum: u32,
    /// When the answer was loaded, and last used.
    times: [Instant; 2],
}

pub(super) struct DiskCache {
    file: File,
    size: u64,
    end: u64,
    /// By the key's hash. A record has the key and the rows, each after its length.
    places: HashMap<u64, Place>,
    /// Hashes and starts, oldest first.
    order: VecDeque<(u64, u64)>,
}

impl DiskCache {
    pub fn new(size: u64) -> std::io::Result<Self> {
        Ok(Self { file: tempfile::tempfile()?, size, end: 0, places: HashMap::new(), order: VecDeque::new() })
    }

    pub fn memory_bytes(&self) -> usize {
        self.order.len() * ENTRY_BYTES
    }

    pub fn put(&mut self, key: &[u8], rows: &Rows, times: [Instant; 2]) {
        let mut record = Vec::with_capacity(key.len() + rows.byte_len() + 4 * (1 + rows.len()));
        for part in std::iter::once(key).chain(rows.iter()) {
            record.extend((part.len() as u32).to_le_bytes());
            record.extend_from_slice(part);
        }

        let length = record.len() as u64;
        let start = if self.end % self.size + length > self.size { self.end.next_multiple_of(self.size) } else { self.end };
        if length <= self.size && self.file.write_all_at(&record, start % self.size).is_ok() {
            self.end = start + length;
            self.places.insert(hash(key), Place { start, length: length as u32, checksum: hash(&record) as u32, times });
            self.order.push_back((hash(key), start));
        }
    }

    /// Forgets what was overwritten, and then the oldest answers.
    pub fn trim(&mut self, memory_bytes_max: usize) {
        while let Some(&(hash, start)) = self.order.front()
            && (self.end - start > self.size || self.memory_bytes() > memory_bytes_max)
        {
            self.order.pop_front();
            if self.places.get(&hash).is_some_and(|place| place.start == start) {
                self.places.remove(&hash);
            }
        }
    }

    pub fn take(&mut self, key: &[u8]) -> Option<(Rows, [Instant; 2])> {
        let place = self.places.remove(&hash(key))?;
        let mut record = vec![0; place.length as usize];
        let mut rows = Rows::default();
        self.file.read_exact_at(&mut record, place.start % self.size).ok()?;

        let mut rest = Some(&record[..]).filter(|record| hash(record) as u32 == place.checksum)?;
        let mut parts = std::iter::from_fn(|| {
            let length = u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?);
            rest.split_off(..length as usize)
        });
        parts.next().filter(|stored| *stored == key)?;

        for row in parts {
            rows.push(row);
        }

        Some((rows, place.times))
    }
}
