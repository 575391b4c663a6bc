//! The stamps of many records in a temporary file, and the join of two such files by key, in bounded memory.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::path::Path;

use tiderace_base::record_stamp::RecordStamp;

/// How many keys are compared at a time, in about 40 MB. Files with more are split by their keys' hashes.
const KEYS_MAX: usize = if cfg!(test) { 100 } else { 900_000 };
/// How many bits of the hash each split uses.
const SPLIT_BITS: u32 = 5;

/// One record.
#[derive(Clone, Copy)]
pub struct Entry {
    /// The hash of its key.
    pub key: u64,
    pub stamp: RecordStamp,
    /// The job has this stamp in its state, so it orders the key's records by itself.
    pub is_remembered: bool,
}

/// Entries in the order of their writing. The file has no name, so it is removed with the process.
pub struct StampFile {
    file: BufWriter<File>,
    count: u64,
}

impl StampFile {
    pub fn new(folder: &Path) -> io::Result<Self> {
        Ok(Self { file: BufWriter::new(tempfile::tempfile_in(folder)?), count: 0 })
    }

    pub fn push(&mut self, entry: &Entry) -> io::Result<()> {
        self.count += 1;
        let key = entry.key.to_le_bytes();
        let stamp = entry.stamp.encode();
        [&key[..], &stamp, &[u8::from(entry.is_remembered)]].iter().try_for_each(|bytes| self.file.write_all(bytes))
    }

    fn entries(&mut self) -> io::Result<impl Iterator<Item = io::Result<Entry>>> {
        self.file.rewind()?;
        let mut file = BufReader::new(self.file.get_ref());
        Ok((0..self.count).map(move |_| {
            let mut key = [0; 8];
            let mut stamp = [0; RecordStamp::BYTES];
            let mut flag = [0];
            for bytes in [&mut key[..], &mut stamp, &mut flag] {
                file.read_exact(bytes)?;
            }
            let stamp = RecordStamp::decode(&stamp).ok_or(io::ErrorKind::InvalidData)?;
            Ok(Entry { key: u64::from_le_bytes(key), stamp, is_remembered: flag == [1] })
        }))
    }

    fn split(mut self, used_bits: u32, folder: &Path) -> io::Result<Vec<Self>> {
        let mut parts = (0..1 << SPLIT_BITS).map(|_| Self::new(folder)).collect::<io::Result<Vec<_>>>()?;
        for entry in self.entries()? {
            let entry = entry?;
            parts[(entry.key >> used_bits) as usize % (1 << SPLIT_BITS)].push(&entry)?;
        }
        Ok(parts)
    }

    /// The newest stamp of each key, unless the job remembers it. `None` if there are more than [`KEYS_MAX`].
    fn newest(&mut self) -> io::Result<Option<HashMap<u64, RecordStamp>>> {
        let mut newest: HashMap<u64, RecordStamp> = HashMap::new();
        for entry in self.entries()? {
            let Entry { key, stamp, is_remembered } = entry?;
            match newest.get(&key) {
                Some(last) if last.partition != stamp.partition && last.time_ms > stamp.time_ms => None,
                _ if is_remembered => newest.remove(&key),
                None if newest.len() == KEYS_MAX => return Ok(None),
                _ => newest.insert(key, stamp),
            };
        }

        Ok(Some(newest))
    }
}

/// An `unread` record, and the `read` one of another partition that it would replace although it isn't newer.
pub fn find_outdated(unread: StampFile, read: StampFile, folder: &Path) -> io::Result<Option<(RecordStamp, RecordStamp)>> {
    let mut pending = vec![(unread, read, 0)];
    while let Some((mut unread, mut read, used_bits)) = pending.pop() {
        let Some(newest) = read.newest()? else {
            let parts = unread.split(used_bits, folder)?.into_iter().zip(read.split(used_bits, folder)?);
            pending.extend(parts.map(|(unread, read)| (unread, read, used_bits + SPLIT_BITS)));
            continue;
        };

        for entry in unread.entries()? {
            let Entry { key, stamp, .. } = entry?;
            let differs = |last: &&RecordStamp| last.partition != stamp.partition && last.value_hash != stamp.value_hash;
            if let Some(last) = newest.get(&key).filter(differs).filter(|last| last.time_ms >= stamp.time_ms) {
                return Ok(Some((stamp, *last)));
            }
        }
    }

    Ok(None)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// Of keys, partitions, times, and whether the job remembers the record.
    fn file(records: impl IntoIterator<Item = (u64, u64, i64, bool)>) -> StampFile {
        let mut file = StampFile::new(&std::env::temp_dir()).unwrap();
        for (key, partition, time_ms, is_remembered) in records {
            let mut stamp = RecordStamp::default();
            stamp.partition = partition;
            stamp.time_ms = time_ms;
            stamp.value_hash = time_ms as u32;
            file.push(&Entry { key, stamp, is_remembered }).unwrap();
        }

        file
    }

    #[test]
    fn one_outdated_record_is_found_among_keys_that_need_two_splits() {
        // The last record of key 0 comes after more keys than fit in memory.
        let read = || file((0..5000).map(|key| (key, 0, 10, false)).chain([(0, 0, 20, true)]));
        for (key, is_outdated) in [(0, false), (1, true), (4999, true), (5000, false)] {
            let unread = file((1..5000).map(|key| (key, 1, 11, false)).chain([(key, 1, 9, false)]));
            let times = find_outdated(unread, read(), &std::env::temp_dir())
                .unwrap()
                .map(|(unread, read)| (unread.time_ms, read.time_ms));
            assert_eq!(times, is_outdated.then_some((9, 10)), "{key}");
        }
    }
}
