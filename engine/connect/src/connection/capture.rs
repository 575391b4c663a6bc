//! The reader of a table whose changes a thread captures. Each poll returns one delivery, so a transaction is in one epoch.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use serde_json::Value;

use super::monitor::TICK;
use crate::connect::log_progress::LogReporter;
use crate::connect::{JobRun, SourceBatch, SourceEvent, SourcePoll, SourceReader};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::SplitId;

/// The split of all rows.
pub const ROWS: SplitId = SplitId(0);
/// A split without rows. It holds the watermark during the snapshot, which isn't ordered by time.
const SNAPSHOT: SplitId = SplitId(1);
/// Deliveries between the capture's thread and a reader. Each of the two holds one more.
pub const DELIVERIES_MAX: usize = 1;
/// How long a poll waits while a position is yet to be reported, which happens only between polls.
const REPORT_WAIT: Duration = Duration::from_millis(2);

/// A table's rows of whole transactions, and its position after them.
#[derive(Debug)]
pub struct Delivery {
    /// Of the split [`ROWS`].
    pub rows: Vec<SourceBatch>,
    /// The entries of the position that may have changed.
    pub entries: Vec<(u64, Value)>,
    /// From then on rows are in the order of the log.
    pub is_snapshot_complete: bool,
}

/// A capture, as one of its readers sees it. Dropping it ends the capture.
pub trait CaptureThread: Send {
    /// Spawns the thread, unless another reader does. Called by the first poll: a thread spawned from a pinned core would inherit
    /// its affinity.
    fn start(&mut self) -> io::Result<()>;
    /// The reader has taken a delivery, so there is room for the next.
    fn note_received(&self) {}
    /// Asked when deliveries have ended. `None`: the capture was cancelled, as the job is ending.
    fn outcome(&mut self) -> Option<Result<()>>;
}

/// Takes a capture's deliveries for one table.
pub struct CaptureReader<T> {
    /// Declared first, so that the capture is cancelled before it finds its reader gone.
    thread: T,
    deliveries: Receiver<Delivery>,
    /// The entries of the position that have changed since they were last asked for.
    entries: Vec<(u64, Value)>,
    awaits_start: Option<JobRun>,
    is_in_lockstep: bool,
    wait: Duration,
    /// Of the snapshot's split, and of the rows'.
    split_names: [String; 2],
    is_started: bool,
    holds_watermark: bool,
    reporter: Option<LogReporter>,
}

impl<T> CaptureReader<T> {
    /// `entries` are those of the position before the first delivery.
    pub fn new(thread: T, deliveries: Receiver<Delivery>, entries: Vec<(u64, Value)>) -> Self {
        Self {
            thread,
            deliveries,
            entries,
            awaits_start: None,
            is_in_lockstep: false,
            wait: TICK,
            split_names: ["the snapshot", "the log"].map(str::to_owned),
            is_started: false,
            holds_watermark: true,
            reporter: None,
        }
    }

    /// With a run, the first poll waits for the first delivery, which has the position of `latest-offset`. The job's first checkpoint
    /// follows that poll, and without the position a crash would make the job start later.
    #[must_use]
    pub fn awaiting_start(self, run: Option<JobRun>) -> Self {
        Self { awaits_start: run, ..self }
    }

    /// In lockstep a delivery counts as a step even if it is empty, as the capture's other readers get one too.
    #[must_use]
    pub fn in_lockstep(self, is_in_lockstep: bool) -> Self {
        Self { is_in_lockstep, ..self }
    }

    /// How long a poll waits for a delivery.
    #[must_use]
    pub fn with_wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    /// With `true`, the watermark isn't held until the first delivery.
    #[must_use]
    pub fn after_snapshot(self, is_complete: bool) -> Self {
        Self { holds_watermark: !is_complete, ..self }
    }

    /// For messages about the watermark.
    #[must_use]
    pub fn with_split_names(self, snapshot: String, rows: String) -> Self {
        Self { split_names: [snapshot, rows], ..self }
    }

    /// With a reporter, reads can wait for the table's position.
    #[doc(hidden)]
    #[must_use]
    pub fn reporting(self, reporter: Option<LogReporter>) -> Self {
        Self { reporter, ..self }
    }

    fn receive(&mut self) -> Result<Delivery, RecvTimeoutError> {
        let wait = if self.reporter.as_ref().is_some_and(LogReporter::has_untaken) { REPORT_WAIT } else { self.wait };
        let mut received = self.deliveries.recv_timeout(wait);
        if let Some(run) = self.awaits_start.take() {
            while matches!(received, Err(RecvTimeoutError::Timeout)) && !run.is_stopped() && !run.is_aborted() {
                received = self.deliveries.recv_timeout(TICK);
            }
        }
        received
    }

    fn release_watermark(&mut self, out: &mut Vec<SourceEvent>) {
        if std::mem::take(&mut self.holds_watermark) {
            out.push(SourceEvent::SplitFinished(SNAPSHOT));
        }
    }
}

impl<T: CaptureThread> CaptureReader<T> {
    /// If there is a reporter, `moved` gets the delivery's entries.
    fn take_delivery(&mut self, out: &mut Vec<SourceEvent>, moved: &mut Vec<(u64, Value)>) -> Result<SourcePoll> {
        let before = out.len();
        if !std::mem::replace(&mut self.is_started, true) {
            let failed = |error| Diagnostic::new(Code::SourceUnavailable, format!("cannot start a thread: {error}"));
            self.thread.start().map_err(failed)?;
            out.push(SourceEvent::SplitOpened(ROWS));
            out.extend(self.holds_watermark.then_some(SourceEvent::SplitOpened(SNAPSHOT)));
            if self.awaits_start.is_none() {
                return Ok(SourcePoll::More);
            }
        }

        match self.receive() {
            Ok(Delivery { rows, entries, is_snapshot_complete }) => {
                self.thread.note_received();
                out.extend(rows.into_iter().map(SourceEvent::Rows));
                if is_snapshot_complete {
                    self.release_watermark(out);
                }
                if self.reporter.is_some() {
                    moved.clone_from(&entries);
                }
                self.entries.retain(|(key, _)| entries.iter().all(|(changed, _)| changed != key));
                self.entries.extend(entries);
                if self.is_in_lockstep {
                    return Ok(SourcePoll::More);
                }
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => {
                if let Some(outcome) = self.thread.outcome() {
                    outcome?;
                    self.release_watermark(out);
                    out.push(SourceEvent::SplitFinished(ROWS));
                    return Ok(SourcePoll::Finished);
                }
            }
        }

        Ok(if out.len() > before { SourcePoll::More } else { SourcePoll::Idle })
    }
}

impl<T: CaptureThread> SourceReader for CaptureReader<T> {
    fn poll(&mut self, _rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        let before = out.len();
        let mut moved = Vec::new();
        let answer = self.take_delivery(out, &mut moved)?;
        if let Some(reporter) = &mut self.reporter {
            reporter.polled(out.len() > before, moved);
        }
        Ok(answer)
    }

    fn acknowledge(&mut self, polls: u64, epoch: u64) {
        if let Some(reporter) = &mut self.reporter {
            reporter.acknowledge(polls, epoch);
        }
    }

    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        changed.append(&mut self.entries);
    }

    fn split_key(&self, split: SplitId) -> Option<u64> {
        (split == ROWS).then_some(0)
    }

    fn split_name(&self, split: SplitId) -> Option<String> {
        let [snapshot, rows] = &self.split_names;
        Some(if split == SNAPSHOT { snapshot } else { rows }.clone())
    }
}
