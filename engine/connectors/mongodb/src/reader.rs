//! The source's reader. Each poll returns one delivery, so a transaction is in one epoch.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};

use serde_json::Value;
use tiderace_base::error::{Diagnostic, Result};
use tiderace_base::ids::SplitId;
use tiderace_connect::connect::{JobRun, SourceEvent, SourcePoll, SourceReader};

use crate::capture::{self, Delivery};
use crate::client::{Monitor, TICK};
use crate::decode::ROWS;
use crate::offset::{Offset, Progress};
use crate::options::{Settings, Start};

/// A split without rows. It holds the watermark during the snapshot, which isn't ordered by time.
const SNAPSHOT: SplitId = SplitId(1);

pub struct Reader {
    settings: Arc<Settings>,
    run: JobRun,
    monitor: Arc<Monitor>,
    /// Set by the first poll: a thread spawned from a pinned core would inherit its affinity.
    deliveries: Option<Receiver<Result<Delivery>>>,
    offset: Offset,
    is_offset_reported: bool,
}

impl Reader {
    pub fn new(settings: Arc<Settings>, offset: Offset, run: JobRun, monitor: Arc<Monitor>) -> Self {
        Self { settings, run, monitor, deliveries: None, offset, is_offset_reported: false }
    }

    fn start(&mut self, out: &mut Vec<SourceEvent>) -> Result<()> {
        self.deliveries = Some(capture::start(self.settings.clone(), self.offset.clone(), &self.run, self.monitor.clone())?);
        out.push(SourceEvent::SplitOpened(ROWS));
        out.extend((self.offset.progress != Progress::Complete).then_some(SourceEvent::SplitOpened(SNAPSHOT)));

        // The job's first checkpoint follows this poll. It must say when "latest" was, or a crash would move the start.
        if self.settings.start == Start::Latest && self.run.checkpoints.is_some() {
            while self.offset.collection.is_none() && !self.run.is_stopped() && !self.run.is_aborted() {
                self.receive(out)?;
            }
        }

        Ok(())
    }

    fn receive(&mut self, out: &mut Vec<SourceEvent>) -> Result<()> {
        let Some(deliveries) = &self.deliveries else { return self.start(out) };
        let Delivery { rows, offset } = match deliveries.recv_timeout(TICK) {
            Ok(delivery) => delivery?,
            Err(RecvTimeoutError::Timeout) => return Ok(()),
            Err(RecvTimeoutError::Disconnected) => return Err(Diagnostic::internal("the thread of 'mongodb-cdc' has panicked")),
        };

        out.extend(rows.into_iter().map(SourceEvent::Rows));
        if offset.progress == Progress::Complete && self.offset.progress != Progress::Complete {
            out.push(SourceEvent::SplitFinished(SNAPSHOT));
        }

        self.offset = offset;
        self.is_offset_reported = false;
        Ok(())
    }
}

impl SourceReader for Reader {
    fn poll(&mut self, _rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        if self.settings.start == Start::Snapshot && self.offset.progress == Progress::Complete {
            out.extend(self.deliveries.take().map(|_| SourceEvent::SplitFinished(ROWS)));
            return Ok(SourcePoll::Finished);
        }
        let before = out.len();
        self.receive(out)?;
        Ok(if out.len() > before { SourcePoll::More } else { SourcePoll::Idle })
    }

    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        if !std::mem::replace(&mut self.is_offset_reported, true) {
            changed.push(self.offset.entry());
        }
    }

    fn split_key(&self, split: SplitId) -> Option<u64> {
        (split == ROWS).then_some(0)
    }

    fn split_name(&self, split: SplitId) -> Option<String> {
        Some(format!("the {} of '{}'", if split == SNAPSHOT { "snapshot" } else { "changes" }, self.settings.namespace))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.monitor.cancel();
    }
}
