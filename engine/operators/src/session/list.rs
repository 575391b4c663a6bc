//! The sessions of one key, and their record.
//!
//! ```text
//! record:  time of the key's timer ‖ next number ‖ sessions, the earliest first       i64, little endian
//! session: start ‖ end ‖ number ‖ whether its row is emitted (u8)
//! ```

use std::ops::Range;

use crate::error::Result;
use crate::rank::{take_bytes, take_i64};

/// A session that is still in state.
#[derive(Clone, Copy, Debug)]
pub(super) struct Session {
    /// The time of its first row.
    pub(super) start_us: i64,
    /// The time of its last row, plus the gap.
    pub(super) end_us: i64,
    /// Identifies its slot and its emitted row among those of the key.
    pub(super) number: i64,
    pub(super) is_emitted: bool,
}

/// The sessions of a key. No two touch.
#[derive(Debug, Default)]
pub(super) struct SessionList {
    pub(super) timer_us: Option<i64>,
    next_number: i64,
    pub(super) sessions: Vec<Session>,
    record: Vec<u8>,
}

impl SessionList {
    pub(super) fn load(&mut self, record: Option<&[u8]>) -> Result<()> {
        self.sessions.clear();
        self.timer_us = None;
        self.next_number = 0;

        let Some(mut record) = record else { return Ok(()) };
        let rest = &mut record;
        self.timer_us = Some(take_i64(rest)?);
        self.next_number = take_i64(rest)?;

        while !rest.is_empty() {
            let start_us = take_i64(rest)?;
            let end_us = take_i64(rest)?;
            let number = take_i64(rest)?;
            self.sessions.push(Session { start_us, end_us, number, is_emitted: take_bytes::<1>(rest)? != [0] });
        }

        Ok(())
    }

    pub(super) fn record(&mut self, timer_us: i64) -> &[u8] {
        self.record.clear();
        self.record.extend_from_slice([timer_us, self.next_number].map(i64::to_le_bytes).as_flattened());
        for session in &self.sessions {
            self.record
                .extend_from_slice([session.start_us, session.end_us, session.number].map(i64::to_le_bytes).as_flattened());
            self.record.push(session.is_emitted.into());
        }
        &self.record
    }

    /// The sessions that overlap or touch a span.
    pub(super) fn touching(&self, start_us: i64, end_us: i64) -> Range<usize> {
        self.sessions.partition_point(|session| session.end_us < start_us)
            ..self.sessions.partition_point(|session| session.start_us <= end_us)
    }

    /// Merges a span and the sessions that touch it. Returns the merged session's number, which is that of the first.
    pub(super) fn join(&mut self, touching: Range<usize>, start_us: i64, end_us: i64) -> i64 {
        let mut joined = Session { start_us, end_us, number: self.next_number, is_emitted: false };
        if touching.is_empty() {
            self.next_number += 1;
        } else {
            let first = self.sessions[touching.start];
            let last = self.sessions[touching.end - 1];
            joined.start_us = start_us.min(first.start_us);
            joined.end_us = end_us.max(last.end_us);
            joined.number = first.number;
        }

        self.sessions.splice(touching, [joined]);
        joined.number
    }
}
