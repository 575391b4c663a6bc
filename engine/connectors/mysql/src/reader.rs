//! A source's reader. Each poll returns one delivery, so a transaction is in one epoch.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, OnceLock};

use serde_json::Value;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::ids::SplitId;
use tiderace_connect::connect::{JobRun, SourceEvent, SourcePoll, SourceReader};

use crate::capture::{Capture, Delivery};
use crate::client::{Monitor, TICK};
use crate::rows::ROWS;

/// A split without rows. It holds the watermark during the snapshot, which isn't ordered by time.
const SNAPSHOT: SplitId = SplitId(1);

/// One capture, as its readers see it.
#[derive(Debug, Default)]
pub struct Session {
    pub monitor: Arc<Monitor>,
    /// Set before the readers are disconnected, unless the capture was cancelled.
    outcome: OnceLock<Result<()>>,
}

pub struct Reader {
    pub session: Arc<Session>,
    pub deliveries: Receiver<Delivery>,
    /// One reader holds it until its first poll: a thread spawned from a pinned core would inherit its affinity.
    pub capture: Option<Capture>,
    /// Set if the first poll waits for the position of `latest-offset`. The job's first checkpoint follows that poll, and without
    /// the position a crash would make the job start later.
    pub awaits_start: Option<JobRun>,
    /// The entries of the position that the last poll has changed.
    pub entries: Vec<(u64, Value)>,
    pub has_splits: bool,
    pub holds_watermark: bool,
}

impl SourceReader for Reader {
    fn poll(&mut self, _rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        if let Some(mut capture) = self.capture.take() {
            let session = self.session.clone();
            let thread = std::thread::Builder::new().name("mysql-cdc".into()).spawn(move || {
                let outcome = capture.run();
                if outcome.is_ok() || !session.monitor.is_cancelled() {
                    session.outcome.get_or_init(|| outcome);
                }
            });
            thread.map_err(|error| Diagnostic::new(Code::SourceUnavailable, format!("cannot start a thread: {error}")))?;
        }

        let is_first = !std::mem::replace(&mut self.has_splits, true);
        if is_first {
            out.extend([ROWS, SNAPSHOT].map(SourceEvent::SplitOpened));
            if self.awaits_start.is_none() {
                return Ok(SourcePoll::More);
            }
        }

        let mut received = self.deliveries.recv_timeout(TICK);
        if let Some(run) = self.awaits_start.take() {
            while matches!(received, Err(RecvTimeoutError::Timeout)) && !run.is_stopped() && !run.is_aborted() {
                received = self.deliveries.recv_timeout(TICK);
            }
        }

        match received {
            Ok(Delivery { rows, entries, is_snapshot_complete }) => {
                out.extend(rows.into_iter().map(SourceEvent::Rows));
                if is_snapshot_complete && std::mem::take(&mut self.holds_watermark) {
                    out.push(SourceEvent::SplitFinished(SNAPSHOT));
                }
                self.entries.extend(entries);
                Ok(SourcePoll::More)
            }
            Err(RecvTimeoutError::Disconnected) => {
                match self.session.outcome.get() {
                    Some(outcome) => outcome.clone()?,
                    // Another reader is gone, so the job is ending.
                    None if self.session.monitor.is_cancelled() => return Ok(SourcePoll::Idle),
                    None => return Err(Diagnostic::internal("the thread of 'mysql-cdc' has panicked")),
                }
                out.extend(std::mem::take(&mut self.holds_watermark).then_some(SourceEvent::SplitFinished(SNAPSHOT)));
                out.push(SourceEvent::SplitFinished(ROWS));
                Ok(SourcePoll::Finished)
            }
            Err(RecvTimeoutError::Timeout) => Ok(if is_first { SourcePoll::More } else { SourcePoll::Idle }),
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
        self.session.monitor.cancel();
    }
}
