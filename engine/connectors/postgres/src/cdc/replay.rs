//! Notices a server that was restored from a copy of its files. It keeps its timeline, and its log soon passes the job's LSN again.
//!
//! Its slot is then behind the job, as it also is after a crash. So the stream starts early enough to repeat the last transaction
//! that the job has read, which must be the only one before the job's LSN.

use super::offset::{LogOffset, lsn_text};
use super::pgoutput::Transaction;
use super::setup;
use crate::fault::{Fault, PgResult};

pub struct Replay {
    /// Where the stream starts.
    pub start_lsn: u64,
    /// Commits before this LSN were read by an earlier connection.
    end_lsn: u64,
    last: Option<(u64, i64)>,
    awaits_last: bool,
}

impl Replay {
    /// `confirmed` is the slot's LSN.
    pub fn new(offset: &mut LogOffset, confirmed: u64) -> Self {
        let (lsn, time) = *offset.last_commit.get_or_insert((offset.lsn, None));
        // The columns may have changed since, within the transaction that was begun.
        let start_lsn = if offset.begun.is_some() { offset.lsn } else { lsn.max(confirmed).min(offset.lsn) };
        let last = time.map(|time| (lsn, time));
        Self { start_lsn, end_lsn: offset.lsn, last, awaits_last: last.is_some() && start_lsn == lsn }
    }

    /// Call it for each change. Returns whether the job has read it before.
    pub fn repeats(&mut self, transaction: &Transaction) -> PgResult<bool> {
        if transaction.commit_lsn >= self.end_lsn {
            return self.pass(transaction.commit_lsn).map(|()| false);
        }
        self.awaits_last = false;
        if self.last == Some((transaction.commit_lsn, transaction.committed_us)) { Ok(true) } else { Err(self.restored()) }
    }

    /// All commits before `lsn` were sent.
    pub fn pass(&self, lsn: u64) -> PgResult<()> {
        if self.awaits_last && lsn > self.start_lsn { Err(self.restored()) } else { Ok(()) }
    }

    fn restored(&self) -> Fault {
        let lsn = lsn_text(self.end_lsn);
        setup::gone(format!("the server's log before {lsn} is not the one that the job has read: the server was restored"))
    }
}
