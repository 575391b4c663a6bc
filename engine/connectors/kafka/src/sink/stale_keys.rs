//! Finds the keys whose last record in a partition is from before a resynchronization, with bounded memory.

use std::collections::HashMap;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::path::{Path, PathBuf};

use crate::error::{Code, Diagnostic, Result};
use crate::ffi;

/// Keys beyond this much memory are split into [`PARTS`] files.
const KEYS_BYTES_MAX: usize = 64 << 20;
const PARTS: u64 = 16;
/// The memory of a key besides its bytes.
const KEY_OVERHEAD_BYTES: usize = 128;
/// In place of a partition: the topic has other bytes that decode to this key. Readers would take their tombstone for its delete.
pub const OTHER_SPELLING: i32 = -1;

/// What a record says of its key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum State {
    Deleted,
    Stale,
    Live,
}

/// Keys with their partitions and states, in a file without a name.
pub struct Entries {
    folder: PathBuf,
    file: BufWriter<File>,
    count: u64,
}

impl Entries {
    pub fn new(folder: &Path) -> Result<Self> {
        let file = tempfile::tempfile_in(folder).map_err(|error| failed(folder, &error))?;
        Ok(Self { folder: folder.to_owned(), file: BufWriter::new(file), count: 0 })
    }

    pub fn push(&mut self, key: &[u8], partition: i32, state: State) -> Result<()> {
        let head = [key.len() as i32, partition, state as i32].map(i32::to_le_bytes);
        self.count += 1;
        let written = self.file.write_all(head.as_flattened()).and_then(|()| self.file.write_all(key));
        written.map_err(|error| failed(&self.folder, &error))
    }

    /// Passes the entries in order to `goes_on`, and returns false as soon as that does. If it returns true, more may be pushed.
    pub fn read(&mut self, mut goes_on: impl FnMut(&[u8], i32, State) -> Result<bool>) -> Result<bool> {
        let failed = |error| failed(&self.folder, &error);
        self.file.rewind().map_err(failed)?;

        let mut file = BufReader::new(self.file.get_ref());
        let mut head = [[0; 4]; 3];
        let mut key = Vec::new();
        for _ in 0..self.count {
            file.read_exact(head.as_flattened_mut()).map_err(failed)?;
            let [length, partition, state] = head.map(i32::from_le_bytes);
            key.resize(length as usize, 0);
            file.read_exact(&mut key).map_err(failed)?;
            if !goes_on(&key, partition, [State::Deleted, State::Stale, State::Live][state as usize])? {
                return Ok(false);
            }
        }

        Ok(true)
    }

    /// Those that are stale, and the last of their key and partition. The sink spreads its keys over `partitions`.
    pub fn stale(&mut self, topic: &str, partitions: i32) -> Result<Self> {
        let mut stale = Self::new(&self.folder)?;
        self.reduce(KEYS_BYTES_MAX, &mut |key, states| {
            for (at, _) in states.iter().filter(|(_, state)| *state == State::Stale) {
                // A reader may see two partitions in any order, so neither a tombstone nor the old value would be right.
                let own = ffi::partition_of_key(key, partitions);
                if states.contains(&(own, State::Live)) {
                    let why = match *at {
                        OTHER_SPELLING => "it has one of the job's keys in another spelling or schema".to_owned(),
                        _ => format!("partition {at} has a key that the job writes to partition {own}"),
                    };
                    let message = format!("cannot resynchronize topic '{topic}': {why}");
                    return Err(Diagnostic::new(Code::CommitMismatch, message)
                        .hint("delete the topic and create it again, then ask again with `tiderace resync`"));
                }

                stale.push(key, *at, State::Stale)?;
            }

            Ok(())
        })?;

        Ok(stale)
    }

    /// Calls `each` once for each key, with its last state in each partition.
    fn reduce(&mut self, bytes_max: usize, each: &mut dyn FnMut(&[u8], &[(i32, State)]) -> Result<()>) -> Result<()> {
        let mut keys = HashMap::<Box<[u8]>, Vec<(i32, State)>>::new();
        let mut bytes = 0;
        let fits = self.read(|key, partition, state| {
            if let Some(states) = keys.get_mut(key) {
                states.retain(|(at, _)| *at != partition);
                states.push((partition, state));
            } else {
                bytes += key.len() + KEY_OVERHEAD_BYTES;
                keys.insert(key.into(), vec![(partition, state)]);
            }
            Ok(bytes <= bytes_max || keys.len() == 1)
        })?;

        if fits {
            return keys.iter().try_for_each(|(key, states)| each(key, states));
        }

        drop(keys);
        let mut parts = (0..PARTS).map(|_| Self::new(&self.folder)).collect::<Result<Vec<_>>>()?;
        let hasher = RandomState::new();
        self.read(|key, at, state| parts[(hasher.hash_one(key) % PARTS) as usize].push(key, at, state).map(|()| true))?;
        parts.into_iter().try_for_each(|mut part| part.reduce(bytes_max, each))
    }
}

fn failed(folder: &Path, error: &io::Error) -> Diagnostic {
    Diagnostic::new(Code::CheckpointFailed, format!("cannot keep a topic's keys in {}: {error}", folder.display()))
        .hint("a resynchronization needs room for the key of each record, twice: add disk space")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_exceed_the_memory_keep_their_last_states() -> Result<()> {
        let mut entries = Entries::new(&std::env::temp_dir())?;
        let mut found = Vec::new();
        for key in 0..=255 {
            entries.push(&[key], 0, State::Stale)?;
        }

        for key in 100..=255 {
            entries.push(&[key], 0, State::Live)?;
        }

        entries.reduce(4 * KEY_OVERHEAD_BYTES, &mut |key, states| {
            found.push((key[0], states == [(0, State::Live)]));
            Ok(())
        })?;
        found.sort_unstable();
        assert_eq!(found, Vec::from_iter((0..=255).map(|key| (key, key >= 100))));

        Ok(())
    }
}
