//! Writes the Raft log's records to a [`Wal`], and reads them back.
//!
//! A record of the `Wal` must fit in a segment, and segments are filled with zeros when they are created. To keep them small,
//! our records are split into chunks, each with a flag byte. A record whose last chunk is missing was never acknowledged.

use std::io;
use std::time::Duration;

use tiderace_storage::{Device, Wal, WalEntry, WalError, WalOptions};

use super::contents::{Contents, JournalRecord};

const SEGMENT_BYTES: u64 = 1 << 20;
const CHUNK_BYTES: usize = 64 << 10;
/// A large record is synced in steps of this size, which is below the `Wal`'s limit of pending bytes.
const SYNC_BYTES: usize = 4 << 20;
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);

const FIRST: u8 = 1;
const LAST: u8 = 2;

/// The log on disk. All calls block.
pub(crate) struct Journal<D> {
    wal: Wal<D>,
}

impl<D: Device> Journal<D> {
    /// Opens or creates the log, and returns what it holds. Damage is [`io::ErrorKind::InvalidData`].
    pub fn open(device: D, salt: u64) -> io::Result<(Self, Contents)> {
        let mut contents = Contents::default();
        let mut partial: Option<Vec<u8>> = None;
        let mut has_base = false;
        let mut malformed = None;
        let options = WalOptions { segment_bytes: SEGMENT_BYTES, ..WalOptions::new(salt) };

        let wal = Wal::open(device, options, |_, entry| {
            let WalEntry::Record([flags, chunk @ ..]) = entry else { return };
            if flags & FIRST != 0 {
                partial = Some(Vec::new());
            }

            // The oldest segment may begin in the middle of an obsolete record.
            let Some(bytes) = &mut partial else { return };
            bytes.extend_from_slice(chunk);

            if let Some(bytes) = partial.take_if(|_| flags & LAST != 0) {
                match JournalRecord::decode(bytes.into()) {
                    Ok(record) => {
                        has_base |= matches!(record, JournalRecord::Base(_));
                        contents.apply(record);
                    }
                    Err(error) => malformed = Some(error),
                }
            }
        })
        .map_err(|error| match error {
            // Only this build has written the log, so an unknown header is damage too.
            WalError::Damaged { .. } | WalError::Unsupported { .. } | WalError::Foreign { .. } => damaged(error.to_string()),
            error => io::Error::other(error),
        })?;

        if let Some(error) = malformed {
            return Err(damaged(format!("cannot decode a record: {error}")));
        }
        if (wal.begin().0 > 0 && !has_base) || !contents.is_contiguous() {
            return Err(damaged("records are missing".to_owned()));
        }

        Ok((Self { wal }, contents))
    }

    /// Appends a record. It is durable after the next [`Self::sync`].
    pub fn append(&mut self, record: &JournalRecord) -> Result<(), WalError> {
        let start = self.wal.tail();
        let bytes = record.encode();
        let count = bytes.len().div_ceil(CHUNK_BYTES);
        for (index, chunk) in bytes.chunks(CHUNK_BYTES).enumerate() {
            let flags = if index == 0 { FIRST } else { 0 } | if index + 1 == count { LAST } else { 0 };
            self.wal.append(&[&[flags], chunk].concat())?;
            if self.wal.pending_bytes() >= SYNC_BYTES {
                self.sync()?;
            }
        }

        if matches!(record, JournalRecord::Base(_)) {
            self.sync()?;
            self.wal.truncate_before(start)?;
            while !self.wal.is_idle() {
                self.wal.device_mut().wait(SYNC_TIMEOUT);
                self.wal.poll(0)?;
            }
        }

        Ok(())
    }

    pub fn sync(&mut self) -> Result<(), WalError> {
        let end = self.wal.commit()?;
        self.wal.wait_durable(end, SYNC_TIMEOUT)
    }

    #[cfg(test)]
    pub fn device(&mut self) -> &mut D {
        self.wal.device_mut()
    }
}

fn damaged(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
