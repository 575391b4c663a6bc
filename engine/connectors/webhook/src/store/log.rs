//! Records in one write-ahead log. All calls block.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::FileMirror;
use tiderace_storage::{Lsn, Wal, WalEntry, WalError, WalOptions, sync_directory};

use super::device::MirroredDevice;
use crate::lock;
use crate::record::{Receipt, RequestRecord};

const SYNC_TIMEOUT: Duration = Duration::from_secs(600);
const UNKNOWN_RECORD: &str = "a record has an unknown format";

/// Where a record is.
#[derive(Clone, Copy)]
pub(super) struct Entry {
    pub sequence: u64,
    pub lsn: Lsn,
    pub bytes: u64,
}

impl Entry {
    fn new(record: &RequestRecord, lsn: Lsn) -> Self {
        Self { sequence: record.receipt.sequence, lsn, bytes: record.charged_bytes() as u64 }
    }
}

pub(super) struct Log {
    folder: PathBuf,
    wal: Wal<MirroredDevice>,
    /// The records that were not released, in order.
    pub entries: VecDeque<Entry>,
}

impl Log {
    /// Opens the log, and passes each record's receipt to `found`. Creates it unless it `must_exist`.
    pub fn open(
        folder: PathBuf,
        segment_bytes: u64,
        must_exist: bool,
        mirror: Option<Arc<dyn FileMirror>>,
        found: &mut impl FnMut(Receipt),
    ) -> Result<Self> {
        let device = MirroredDevice::open(&folder, mirror).map_err(|error| failed(&folder, error))?;
        if sync_segments(&folder).map_err(|error| failed(&folder, error))? == 0 && must_exist {
            return Err(failed(&folder, "its files are missing"));
        }

        let failure = device.failure.clone();
        let options = WalOptions { segment_bytes, ..WalOptions::new(RandomState::new().hash_one(&folder)) };
        let mut entries = VecDeque::new();
        let mut has_unknown = false;
        let wal = Wal::open(device, options, |lsn, entry| {
            if let WalEntry::Record(bytes) = entry
                && let Some(record) = RequestRecord::decode(&Bytes::copy_from_slice(bytes))
            {
                entries.push_back(Entry::new(&record, lsn));
                found(record.receipt);
            } else {
                has_unknown = true;
            }
        });

        let wal = wal.map_err(|error| lock(&failure).take().unwrap_or_else(|| failed(&folder, error)))?;
        if has_unknown { Err(failed(&folder, UNKNOWN_RECORD)) } else { Ok(Self { folder, wal, entries }) }
    }

    /// The sequence number after the last entry.
    pub fn end(&self) -> u64 {
        self.entries.back().map_or(0, |entry| entry.sequence + 1)
    }

    /// Appends records, and makes them durable.
    pub fn write(&mut self, records: &[RequestRecord]) -> Result<()> {
        let appended = records.iter().try_for_each(|record| self.append(record));
        appended
            .and_then(|()| self.sync())
            .map_err(|error| lock(&self.wal.device_mut().failure).clone().unwrap_or_else(|| failed(&self.folder, error)))
    }

    pub fn read(&mut self, lsn: Lsn) -> Result<RequestRecord> {
        let bytes = self.wal.read(lsn).map_err(|error| failed(&self.folder, error))?;
        RequestRecord::decode(&bytes.into()).ok_or_else(|| failed(&self.folder, UNKNOWN_RECORD))
    }

    /// Discards the records before `sequence`, and returns their size. Only whole segments leave the disk.
    pub fn release_before(&mut self, sequence: u64) -> Result<u64> {
        let count = self.entries.partition_point(|entry| entry.sequence < sequence);
        let bytes = self.entries.drain(..count).map(|entry| entry.bytes).sum();
        self.truncate().map_err(|error| failed(&self.folder, error))?;
        Ok(bytes)
    }

    fn append(&mut self, record: &RequestRecord) -> Result<(), WalError> {
        let bytes = record.encode();
        let lsn = match self.wal.append(&bytes) {
            Err(WalError::Full { .. }) => self.sync().and_then(|()| self.wal.append(&bytes)),
            appended => appended,
        }?;
        self.entries.push_back(Entry::new(record, lsn));
        Ok(())
    }

    fn sync(&mut self) -> Result<(), WalError> {
        let end = self.wal.commit()?;
        self.wal.wait_durable(end, SYNC_TIMEOUT)
    }

    fn truncate(&mut self) -> Result<(), WalError> {
        self.wal.truncate_before(self.entries.front().map_or(self.wal.tail(), |entry| entry.lsn))?;
        while !self.wal.is_idle() {
            self.wal.poll(0)?;
        }
        Ok(())
    }
}

/// A killed process may have left records unsynced, whose repeats this one will acknowledge. Returns the number of segments.
fn sync_segments(folder: &Path) -> io::Result<usize> {
    let mut count = 0;
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "seg") {
            File::open(path)?.sync_data()?;
            count += 1;
        }
    }

    sync_directory(folder)?;
    Ok(count)
}

pub(super) fn failed(folder: &Path, reason: impl std::fmt::Display) -> Diagnostic {
    Diagnostic::new(Code::IngestLogFailed, format!("cannot use the log in {}: {reason}", folder.display()))
        .hint("check the disk and its free space, then start the job again; keep the folder, which may hold acknowledged rows")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn released_segments_leave_the_disk_and_the_rest_can_be_read() {
        let folder = tempfile::tempdir().unwrap();
        let open = |must_exist| Log::open(folder.path().to_owned(), 2 << 20, must_exist, None, &mut drop);
        let record = |sequence| RequestRecord {
            receipt: Receipt { sequence, ..Receipt::default() },
            body: vec![sequence as u8; 900_000].into(),
            ..RequestRecord::default()
        };

        assert_eq!(open(true).err().unwrap().code, Code::IngestLogFailed);
        let mut log = open(false).unwrap();

        // More than the `Wal` buffers.
        log.write(&Vec::from_iter((0..12).map(record))).unwrap();
        assert_eq!(log.release_before(9).unwrap(), 9 * record(0).charged_bytes() as u64);
        assert!(log.read(Lsn(0)).is_err());

        drop(log);
        let mut log = open(true).unwrap();
        let bodies = log.entries.clone().into_iter().map(|entry| log.read(entry.lsn).unwrap().body);
        assert!(bodies.eq((8..12).map(|sequence| record(sequence).body)));
    }
}
