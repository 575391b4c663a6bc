//! A sink node's part in the dead letters of its commits, which come after their rows' checkpoint.
//!
//! So the node outlives its input: it ends empty epochs until a checkpoint has all its rows, waits for that commit, and emits the
//! letters with its last mark. A job that finishes or stops thus leaves none behind.

use std::sync::Arc;

use super::{Core, Stage};
use crate::checkpoint::{RefusedRows, SinkShare};
use crate::error::Result;
use crate::operators::{EpochMark, RowAccounts};

pub(super) struct CommitLetters {
    rows: Arc<RefusedRows>,
    /// The checkpoint of the current epoch.
    version: u64,
    has_input_ended: bool,
    /// The first checkpoint that has all of the node's rows.
    awaited: Option<u64>,
}

impl CommitLetters {
    pub fn of(share: &SinkShare) -> Option<Self> {
        let rows = share.refused_rows()?;
        Some(Self { rows, version: share.first_version(), has_input_ended: false, awaited: None })
    }

    /// Returns whether it has got those that are ready.
    pub fn emit(&self, accounts: &mut RowAccounts) -> Result<bool> {
        let Some(rows) = self.rows.take(self.version) else { return Ok(false) };
        rows.into_iter().try_for_each(|row| accounts.reject(row)).map(|()| true)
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
        self.awaited = self.awaited.or(self.has_input_ended.then_some(version));
    }

    /// Whether all its rows are in a checkpoint, and the last one is not published yet.
    pub fn awaits_commit(&self) -> bool {
        self.awaited.is_some() && !self.rows.is_published(self.version - 1)
    }
}

impl Core {
    /// A sink that awaits a commit ends epochs on schedule, as a source would: other cores may need its marks and its cuts.
    pub(super) fn waits_for_commit(&mut self, at: usize) -> bool {
        if !matches!(&self.nodes[at].stage, Stage::Sink(sink) if sink.awaits_commit()) {
            return false;
        }
        let ticks = i64::try_from(self.tick_of(self.inboxes[at].epoch()).0).unwrap_or(i64::MAX);
        self.env.now_us() < self.started_us.saturating_add(ticks.saturating_mul(self.tick_us))
    }
}
