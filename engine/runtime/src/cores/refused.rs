//! A sink node's part in the dead letters of its commits, which come after their rows' checkpoint.
//!
//! So the node outlives its input: it ends empty epochs until a checkpoint has all its rows, waits for that commit, and emits the
//! letters with its last mark. A job that finishes or stops thus leaves none behind.

use std::sync::Arc;

use crate::checkpoint::{RefusedRows, SinkShare};
use crate::error::Result;
use crate::operators::{EpochMark, RowAccounts};

pub(super) struct CommitLetters {
    rows: Arc<RefusedRows>,
    /// The checkpoint of the current epoch.
    version: u64,
    has_input_ended: bool,
    /// The last checkpoint, once that has all of the node's rows.
    awaited: Option<u64>,
    is_waiting: bool,
}

impl CommitLetters {
    pub fn of(share: &SinkShare) -> Option<Self> {
        let rows = share.refused_rows()?;
        Some(Self { rows, version: share.first_version(), has_input_ended: false, awaited: None, is_waiting: false })
    }

    pub fn emit(&mut self, accounts: &mut RowAccounts) -> Result<()> {
        self.is_waiting = false;
        self.rows.take(self.version).into_iter().try_for_each(|row| accounts.reject(row))
    }

    /// Makes a last mark an ordinary one, while letters may follow.
    pub fn delay_end(&self, mark: &mut EpochMark) {
        mark.last &= self.awaited.is_some_and(|version| self.rows.is_settled(version));
    }

    pub fn note_input_ended(&mut self) {
        self.has_input_ended = true;
    }

    pub fn note_cut(&mut self, version: u64) {
        self.version = version + 1;
        self.awaited = self.has_input_ended.then_some(version);
    }

    /// Whether another checkpoint would be of no use yet.
    pub fn awaits_commit(&mut self) -> bool {
        self.is_waiting = self.awaited.is_some_and(|version| !self.rows.is_published(version));
        self.is_waiting
    }

    pub fn has_news(&self) -> bool {
        self.is_waiting && self.awaited.is_some_and(|version| self.rows.is_published(version))
    }
}
