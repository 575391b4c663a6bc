//! Tells the views which epoch has which part of a database's log, so that a read can wait for a commit.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tiderace_base::sync::lock;

use crate::connect::Position;
use crate::connect::copy::TableState;
use crate::connect::gtid::GtidSet;

/// The kind of server whose log a source follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogKind {
    Postgres,
    Mysql,
}

/// The commits that a table's rows include.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogPosition {
    /// Those that end at or before `lsn`, in the cluster with the identifier `system`.
    Lsn {
        system: u64,
        lsn: u64,
    },
    Gtids(GtidSet),
}

/// Takes a position and an epoch: the rows up to that position are in that epoch or an earlier one.
type Listener = Arc<dyn Fn(LogPosition, u64) + Send + Sync>;
/// Returns `None` while the table lacks rows, as during its snapshot.
type Locate = fn(&Position) -> Option<LogPosition>;

/// Connects the reader of a captured table to the views that wait for it.
pub struct LogProgress {
    pub kind: LogKind,
    locate: Locate,
    listener: Mutex<Option<Listener>>,
}

impl LogProgress {
    #[must_use]
    pub fn new(kind: LogKind, locate: Locate) -> Self {
        Self { kind, locate, listener: Mutex::default() }
    }

    /// Call it before each run.
    pub fn report_to(&self, listener: impl Fn(LogPosition, u64) + Send + Sync + 'static) {
        *lock(&self.listener) = Some(Arc::new(listener));
    }

    /// Whether reads may wait for the table. Its position must then move promptly, even without rows.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        lock(&self.listener).is_some()
    }

    /// For a reader that begins at `position`; `None` if nobody listens.
    #[must_use]
    pub fn reporter(&self, position: &Position) -> Option<LogReporter> {
        let mut reporter = LogReporter {
            listener: lock(&self.listener).clone()?,
            locate: self.locate,
            position: position.clone(),
            polls: 0,
            last_with_events: 0,
            untaken: VecDeque::new(),
        };
        reporter.note_position();
        Some(reporter)
    }
}

impl fmt::Debug for LogProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogProgress").field("kind", &self.kind).finish_non_exhaustive()
    }
}

/// A reader's end of a [`LogProgress`].
pub struct LogReporter {
    listener: Listener,
    locate: Locate,
    position: Position,
    polls: u64,
    /// The core may never take a poll without events, so its position waits for this one.
    last_with_events: u64,
    /// The polls that the core has not taken yet, each with the position after it. The ring to the core bounds them.
    untaken: VecDeque<(u64, LogPosition)>,
}

impl LogReporter {
    /// Call it after each poll, with the entries of the position that the poll has changed.
    pub(crate) fn polled(&mut self, has_events: bool, entries: Vec<(u64, Value)>) {
        self.polls += 1;
        if has_events {
            self.last_with_events = self.polls;
        }
        if !entries.is_empty() {
            self.position.extend(entries);
            self.note_position();
        }
    }

    fn note_position(&mut self) {
        // The log moves on without a copied table that waits for its next load.
        if TableState::read(&self.position).is_some_and(|state| state.pause.is_some() || state.stale.is_some()) {
            return;
        }

        if let Some(reached) = (self.locate)(&self.position) {
            self.untaken.pop_back_if(|(poll, _)| *poll == self.last_with_events);
            self.untaken.push_back((self.last_with_events, reached));
        }
    }

    pub(crate) fn has_untaken(&self) -> bool {
        !self.untaken.is_empty()
    }

    /// See [`SourceReader::acknowledge`](crate::connect::SourceReader::acknowledge).
    pub(crate) fn acknowledge(&mut self, polls: u64, epoch: u64) {
        if let Some((_, reached)) = std::iter::from_fn(|| self.untaken.pop_front_if(|(poll, _)| *poll <= polls)).last() {
            (self.listener)(reached, epoch);
        }
    }
}

impl fmt::Debug for LogReporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogReporter").field("untaken", &self.untaken).finish_non_exhaustive()
    }
}

/// An LSN as PostgreSQL writes it.
#[must_use]
pub fn lsn_text(lsn: u64) -> String {
    format!("{:X}/{:X}", lsn >> 32, lsn as u32)
}

#[must_use]
pub fn parse_lsn(text: &str) -> Option<u64> {
    let (high, low) = text.split_once('/')?;
    Some(u64::from(u32::from_str_radix(high, 16).ok()?) << 32 | u64::from(u32::from_str_radix(low, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_position_is_reported_once_the_core_has_all_rows_before_it() {
        let at = |lsn| LogPosition::Lsn { system: 1, lsn };
        let locate: Locate = |position| Some(LogPosition::Lsn { system: 1, lsn: position.get(&0)?.as_u64()? });
        let progress = LogProgress::new(LogKind::Postgres, locate);
        let (sender, reports) = std::sync::mpsc::channel();
        progress.report_to(move |position, epoch| sender.send((position, epoch)).expect("the test receives"));

        let mut reporter = progress.reporter(&[(0, json!(10))].into()).expect("it has a listener");
        reporter.acknowledge(0, 1);
        reporter.polled(true, vec![(0, json!(20))]);
        reporter.polled(false, vec![(0, json!(30))]);
        reporter.acknowledge(0, 2);
        reporter.polled(true, vec![(0, json!(40))]);
        reporter.acknowledge(1, 3);
        assert_eq!(Vec::from_iter(reports.try_iter()), [(at(10), 1), (at(30), 3)]);
    }
}
