//! Has a quiet server flush its log, so that a read that waits for the log's end isn't kept waiting.
//!
//! A stream gets only whole records that are flushed. Those of an open transaction may stay in memory for many seconds, and the
//! LSN that an application asks for after its commit may lie among them.

use std::time::{Duration, Instant};

use super::group::Group;
use super::log::Log;
use crate::fault::PgResult;

/// How long a stream is silent before the server is asked, and asked again.
const SILENCE_MAX: Duration = Duration::from_millis(500);

pub struct Flusher {
    /// `None` if no read can wait for the group's tables.
    asked: Option<Instant>,
}

impl Flusher {
    pub fn new(group: &Group) -> Self {
        let is_awaited = group.feeds.iter().flat_map(|feed| &feed.members).any(|member| member.progress.is_awaited());
        Self { asked: is_awaited.then(Instant::now) }
    }

    /// Commits an empty transaction if the log has records that aren't flushed. `delivered` is the time of the last delivery.
    pub fn flush_if_silent(&mut self, log: &mut Log, delivered: Instant, now: Instant) -> PgResult<()> {
        if self.asked.is_none_or(|asked| now.saturating_duration_since(asked.max(delivered)) < SILENCE_MAX) {
            return Ok(());
        }

        self.asked = Some(now);
        let reached = log.offset.log.reached();
        log.sql.execute(&format!(
            "SELECT txid_current() \
             WHERE pg_current_wal_insert_lsn() - '0/0' > greatest(pg_current_wal_flush_lsn() - '0/0', {reached})"
        ))
    }
}
