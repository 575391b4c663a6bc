//! Keeps the large transactions that the server sends before they end, so that it needn't write them to its own disk. At its
//! commit, a transaction is read back as if it had come whole.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use crate::fault::{Fault, PgResult};
use crate::message::Body;

/// From this version on, the server can send open transactions.
pub const HAS_STREAMING: u32 = 140_000;
/// A spool takes at most this many bytes, and this share of its volume's free space.
const BYTES_MAX: u64 = 4 << 30;
const FREE_SPACE_DIVISOR: u64 = 4;
const TRANSACTIONS_MAX: usize = 64;
/// Of all transactions together.
const SUBTRANSACTIONS_MAX: usize = 1 << 20;
/// What precedes a message of `pgoutput`: a tag, two LSNs and a time.
const HEADER_BYTES: usize = 25;

struct Transaction {
    /// Messages, each after its length.
    file: BufWriter<File>,
    bytes: u64,
    /// Where each subtransaction's first message is.
    starts: BTreeMap<u32, u64>,
}

pub struct Spool {
    folder: PathBuf,
    bytes_max: u64,
    open: BTreeMap<u32, Transaction>,
    /// The transaction whose messages are arriving.
    current: Option<u32>,
    /// The rest of a committed transaction, and its last message.
    committed: Option<(io::Take<BufReader<File>>, Vec<u8>)>,
    message: Vec<u8>,
}

/// What became of a message.
pub enum Taken {
    /// It is not part of a streamed transaction.
    No,
    Stored,
    /// A transaction was committed. [`Spool::message`] is its beginning, and [`Spool::advance`] reads the rest.
    Committed,
    /// The spool can't hold it.
    Overflow(io::Error),
}

impl Spool {
    pub fn new(folder: &Path) -> Self {
        let space = folder.ancestors().find_map(|folder| rustix::fs::statvfs(folder).ok());
        let free = space.map_or(u64::MAX, |space| space.f_bavail.saturating_mul(space.f_frsize));
        let bytes_max = BYTES_MAX.min(free / FREE_SPACE_DIVISOR);
        Self { folder: folder.to_owned(), bytes_max, open: BTreeMap::new(), current: None, committed: None, message: Vec::new() }
    }

    /// `data` is a `CopyData` message.
    pub fn take(&mut self, data: &[u8]) -> PgResult<Taken> {
        let Some((header @ [b'w', ..], rest)) = data.split_at_checked(HEADER_BYTES) else { return Ok(Taken::No) };
        let mut body = Body(rest);
        let stored = match (body.u8()?, self.current) {
            (b'S', None) => self.begin_block(body.u32()?),
            (b'E', Some(_)) => {
                self.current = None;
                Ok(())
            }
            (b'O', Some(_)) => Ok(()),
            (tag, Some(xid)) => self.store(xid, body.u32()?, [header, &[tag], body.0]),
            (b'A', None) => self.abort(body.u32()?, body.u32()?),
            (b'c', None) => {
                let xid = body.u32()?;
                let commit = body.0;
                let _flags = body.u8()?;
                let lsn = body.array::<8>()?;
                let _end_lsn = body.u64()?;
                let time = body.array::<8>()?;
                let transaction = self.open.remove(&xid).ok_or_else(Fault::protocol)?;
                self.message = [header, b"B", &lsn, &time, &xid.to_be_bytes()].concat();

                return Ok(match transaction.read_back() {
                    Ok(messages) => {
                        self.committed = Some((messages, [header, b"C", commit].concat()));
                        Taken::Committed
                    }
                    Err(error) => Taken::Overflow(error),
                });
            }
            (_, None) => return Ok(Taken::No),
        };
        Ok(stored.map_or_else(Taken::Overflow, |()| Taken::Stored))
    }

    /// Moves to the next message of a committed transaction; returns whether there is one.
    pub fn advance(&mut self) -> io::Result<bool> {
        match self.committed.take() {
            None => return Ok(false),
            Some((messages, commit)) if messages.limit() == 0 => self.message = commit,
            Some((mut messages, commit)) => {
                let mut length = [0; 4];
                messages.read_exact(&mut length)?;
                self.message.resize(u32::from_be_bytes(length) as usize, 0);
                messages.read_exact(&mut self.message)?;
                self.committed = Some((messages, commit));
            }
        }

        Ok(true)
    }

    pub fn message(&self) -> Body<'_> {
        Body(&self.message)
    }

    fn begin_block(&mut self, xid: u32) -> io::Result<()> {
        if !self.open.contains_key(&xid) {
            if self.open.len() == TRANSACTIONS_MAX {
                return Err(io::Error::other(format!("there are more than {TRANSACTIONS_MAX}")));
            }
            std::fs::create_dir_all(&self.folder)?;
            let file = BufWriter::new(tempfile::tempfile_in(&self.folder)?);
            self.open.insert(xid, Transaction { file, bytes: 0, starts: BTreeMap::new() });
        }

        self.current = Some(xid);
        Ok(())
    }

    fn store(&mut self, xid: u32, subtransaction: u32, parts: [&[u8]; 3]) -> io::Result<()> {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        if self.open.values().map(|open| open.bytes).sum::<u64>() + length as u64 > self.bytes_max {
            return Err(io::Error::other(format!("they have more than {} bytes", self.bytes_max)));
        }
        if self.open.values().map(|open| open.starts.len()).sum::<usize>() > SUBTRANSACTIONS_MAX {
            return Err(io::Error::other(format!("they have more than {SUBTRANSACTIONS_MAX} subtransactions")));
        }
        let Some(transaction) = self.open.get_mut(&xid) else { return Ok(()) };

        transaction.starts.entry(subtransaction).or_insert(transaction.bytes);
        transaction.bytes += 4 + length as u64;
        transaction.file.write_all(&(length as u32).to_be_bytes())?;
        parts.iter().try_for_each(|part| transaction.file.write_all(part))
    }

    /// All that followed a subtransaction's first message belongs to it, or to its own subtransactions.
    fn abort(&mut self, xid: u32, subtransaction: u32) -> io::Result<()> {
        if xid == subtransaction {
            self.open.remove(&xid);
        } else if let Some(transaction) = self.open.get_mut(&xid)
            && let Some(start) = transaction.starts.remove(&subtransaction).filter(|start| *start < transaction.bytes)
        {
            transaction.bytes = transaction.file.seek(SeekFrom::Start(start))?;
            transaction.starts.retain(|_, later| *later < start);
        }

        Ok(())
    }
}

impl Transaction {
    fn read_back(self) -> io::Result<io::Take<BufReader<File>>> {
        let mut file = self.file.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.rewind()?;
        Ok(BufReader::new(file).take(self.bytes))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_transaction_beyond_the_limit_overflows() {
        let folder = tempfile::tempdir().unwrap();
        let mut spool = Spool { bytes_max: 100, ..Spool::new(folder.path()) };
        let mut take = |message: &[u8]| spool.take(&[&[b'w'; HEADER_BYTES], message].concat()).unwrap();
        assert!(matches!(take(b"Sxxxx\x01"), Taken::Stored));
        let taken = [(); 3].map(|()| take(b"IxxxxtablN\0\0"));
        assert!(matches!(taken, [Taken::Stored, Taken::Stored, Taken::Overflow(_)]));
    }
}
