//! Looks up many keys at once.

use std::sync::OnceLock;

use hashbrown::HashSet;
use roaring::RoaringTreemap;
use tiderace_base::error::Result;

use super::entries::Entries;
use super::file::{KeyFile, Run};

/// With more keys than this in a block's range, scanning the block is faster than searching for each.
const SEARCHES_PER_BLOCK_MAX: usize = 256;

/// Sorted, distinct keys to look for. The work for a file is bounded both by their number and by the file's size.
pub struct Probe<'a> {
    keys: &'a Entries,
    set: OnceLock<HashSet<&'a [u8]>>,
}

impl<'a> Probe<'a> {
    pub fn new(keys: &'a Entries) -> Self {
        Self { keys, set: OnceLock::new() }
    }

    /// The values of all entries that have one of the keys.
    pub fn find(&self, file: &KeyFile, runs: &[Run]) -> Result<RoaringTreemap> {
        let mut found = RoaringTreemap::new();
        for run in runs.iter().filter(|run| !self.keys.between(&run.first, &run.last).is_empty()) {
            let mut values = self.find_in_run(file, run)?;
            values.sort_unstable();
            found.extend(values);
        }
        Ok(found)
    }

    fn find_in_run(&self, file: &KeyFile, run: &Run) -> Result<Vec<u64>> {
        let (directory, filter) = file.directory(run)?;
        let mut values = Vec::new();
        for number in 0..directory.len() {
            // Duplicates of the next block's first key may end this block.
            let last = if number + 1 < directory.len() { directory.key(number + 1) } else { &run.last };
            let in_range = self.keys.between(directory.key(number), last);
            let read = || file.entries(&mut directory.value(number));
            if in_range.len() > SEARCHES_PER_BLOCK_MAX {
                let block = read()?;
                let set = self.set.get_or_init(|| (0..self.keys.len()).map(|at| self.keys.key(at)).collect());
                values.extend((0..block.len()).filter(|at| set.contains(block.key(*at))).map(|at| block.value(at)));
                continue;
            }

            let mut likely = in_range.map(|at| self.keys.key(at)).filter(|key| filter.check(*key)).peekable();
            if likely.peek().is_some() {
                let block = read()?;
                values.extend(likely.flat_map(|key| block.between(key, key)).map(|at| block.value(at)));
            }
        }

        Ok(values)
    }
}
