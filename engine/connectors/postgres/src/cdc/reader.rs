//! A source's reader. Each poll returns one delivery, so a transaction is in one epoch.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread::{JoinHandle, Thread};
use std::time::Duration;

use serde_json::Value;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::ids::SplitId;
use tiderace_connect::connect::{JobRun, SourceEvent, SourcePoll, SourceReader};

use super::capture::Capture;
use super::group::{Delivery, Membership, Session};
use super::offset::{Offset, Phase, awaits_snapshot};
use super::options::Start;
use super::{ROWS, SNAPSHOT};
use crate::fault::TICK;

/// Deliveries between the capture's thread and a reader.
const DELIVERIES_MAX: usize = 1;
/// In a large group, readers wait longer for a delivery, as each timeout wakes a thread.
const WAIT_PER_READER: Duration = Duration::from_micros(400);
const WAIT_MAX: Duration = Duration::from_millis(200);

pub struct Reader {
    session: Arc<Session>,
    deliveries: Receiver<Delivery>,
    /// One reader of a group holds it until its first poll: a thread spawned from a pinned core would inherit its affinity.
    capture: Option<Capture>,
    thread: Option<JoinHandle<()>>,
    /// Measures the slots.
    watcher: Option<Thread>,
    /// Set if the first poll waits for the LSN of `latest-offset`. The job's first checkpoint follows that poll and must hold the
    /// LSN, or a crash would make the job start later. Other modes lose nothing by starting again.
    awaits_start: Option<JobRun>,
    is_in_lockstep: bool,
    wait: Duration,
    has_splits: bool,
    holds_watermark: bool,
    /// The position entries changed by the last poll.
    entries: Vec<(u64, Value)>,
}

impl Reader {
    pub fn open(membership: &Membership, offset: Option<Offset>) -> Result<Self> {
        let feed = membership.feed();
        let (out, deliveries) = sync_channel(DELIVERIES_MAX);
        let run = feed.run();
        let awaits_start = feed.settings().start == Start::Latest && offset.is_none() && run.checkpoints.is_some();
        let entries = Vec::from_iter((offset.is_none() && feed.settings().start.has_snapshot()).then(awaits_snapshot));
        let (session, readers) = membership.join(offset, out)?;

        Ok(Self {
            capture: readers.map(|readers| Capture::new(membership.group.clone(), session.clone(), readers)),
            session,
            deliveries,
            thread: None,
            watcher: None,
            awaits_start: awaits_start.then_some(run),
            is_in_lockstep: membership.group.sources() > 1,
            wait: (WAIT_PER_READER * membership.group.sources() as u32).clamp(TICK, WAIT_MAX),
            has_splits: false,
            holds_watermark: true,
            entries,
        })
    }

    fn spawn(&mut self, capture: Capture) -> std::io::Result<()> {
        self.watcher = Some(std::thread::Builder::new().name("postgres-slot".into()).spawn(capture.watcher())?.thread().clone());
        self.thread = Some(std::thread::Builder::new().name("postgres-cdc".into()).spawn(move || capture.run())?);
        Ok(())
    }

    fn open_splits(&mut self, out: &mut Vec<SourceEvent>) {
        if !std::mem::replace(&mut self.has_splits, true) {
            out.extend([ROWS, SNAPSHOT].map(SourceEvent::SplitOpened));
        }
    }
}

impl SourceReader for Reader {
    fn poll(&mut self, _rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        if let Some(capture) = self.capture.take() {
            self.spawn(capture).map_err(|e| Diagnostic::new(Code::SourceUnavailable, format!("cannot start a thread: {e}")))?;
        }

        if !self.has_splits && self.awaits_start.is_none() {
            self.open_splits(out);
            return Ok(SourcePoll::More);
        }

        let mut received = self.deliveries.recv_timeout(self.wait);
        if let Some(run) = self.awaits_start.take() {
            while matches!(received, Err(RecvTimeoutError::Timeout)) && !run.is_stopped() && !run.is_aborted() {
                received = self.deliveries.recv_timeout(TICK);
            }
        }

        match received {
            Ok(Delivery { rows, entries, phase }) => {
                if let Some(thread) = self.session.thread.get() {
                    thread.unpark();
                }
                self.open_splits(out);

                let answer = if rows.is_empty() && !self.is_in_lockstep { SourcePoll::Idle } else { SourcePoll::More };
                out.extend(rows.into_iter().map(SourceEvent::Rows));
                if phase == Phase::Log && std::mem::take(&mut self.holds_watermark) {
                    out.push(SourceEvent::SplitFinished(SNAPSHOT));
                }
                self.entries = entries;
                Ok(answer)
            }
            Err(RecvTimeoutError::Timeout) => Ok(SourcePoll::Idle),
            Err(RecvTimeoutError::Disconnected) => {
                if let Some(Err(panic)) = self.thread.take().map(JoinHandle::join) {
                    std::panic::resume_unwind(panic);
                }
                // Without an outcome another reader is gone, and the job is ending.
                let Some(outcome) = self.session.outcome.get() else { return Ok(SourcePoll::Idle) };
                outcome.clone()?;
                out.push(SourceEvent::SplitFinished(ROWS));
                Ok(SourcePoll::Finished)
            }
        }
    }

    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        changed.append(&mut self.entries);
    }

    fn split_key(&self, split: SplitId) -> Option<u64> {
        (split == ROWS).then_some(0)
    }

    fn split_name(&self, split: SplitId) -> Option<String> {
        Some(if split == SNAPSHOT { "the snapshot" } else { "the log" }.to_owned())
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.session.is_closed.store(true, Ordering::Relaxed);
        if let Some(thread) = &self.watcher {
            thread.unpark();
        }
    }
}
