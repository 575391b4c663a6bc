//! The connector `postgres-cdc`: a table's rows, then its changes. A log is totally ordered, so one core reads it.

mod batch;
mod capture;
mod log;
mod offset;
mod options;
mod pgoutput;

mod setup;
mod slot;
mod snapshot;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{JoinHandle, Thread};

use arrow::datatypes::SchemaRef;
use serde_json::Value;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::ids::SplitId;
use tiderace_connect::connect::{
    ConnectorSpec, ConnectorStatus, CoreInit, JobRun, Position, Ring, Slot, Source, SourceEvent, SourcePoll, SourceReader,
};

use crate::fault::{TICK, Waiting};
use capture::{Capture, Delivery};
use offset::{LogPlace, Phase, Place};
pub use options::{RUNTIME_OPTIONS, is_upsert};
use options::{Settings, Start};

pub const SPEC: ConnectorSpec = ConnectorSpec {
    name: "postgres-cdc",
    doc: "The rows of a table in PostgreSQL, and then its changes, from the server's log.",
    options: options::OPTIONS,
    takes_format: false,
    takes_partitions: false,
    source: Some(|table| {
        Ok(Arc::new(CdcSource { settings: Arc::new(Settings::read(table)?), shared: Arc::default(), run: Mutex::default() }))
    }),
    sink: None,
    metadata: options::METADATA,
};

/// The split of all rows.
const ROWS: SplitId = SplitId(0);
/// A split without rows. It holds the watermark until the hand-over ends, since the snapshot isn't ordered by time.
const SNAPSHOT: SplitId = SplitId(1);
/// Batches between the capture's thread and the reader.
const DELIVERIES_MAX: usize = 2;

/// State shared by the job and the capture's thread.
#[derive(Debug, Default)]
struct Shared {
    has_checkpoints: AtomicBool,
    /// The LSN of this run's newest checkpoint; 0: none yet.
    checkpointed: AtomicU64,
    waiting: Waiting,
    retained: slot::Retained,
}

#[derive(Debug)]
struct CdcSource {
    settings: Arc<Settings>,
    shared: Arc<Shared>,
    run: Mutex<JobRun>,
}

impl Source for CdcSource {
    fn schema(&self) -> SchemaRef {
        self.settings.schema.clone()
    }

    fn is_bounded(&self) -> bool {
        self.settings.start == Start::Snapshot
    }

    fn is_append_only(&self) -> bool {
        self.is_bounded() && self.settings.upsert_key.is_none()
    }

    fn ring(&self) -> Ring {
        Ring::Io
    }

    fn is_resumable(&self) -> bool {
        true
    }

    fn supports_workers(&self) -> bool {
        true
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        self.run.lock().unwrap_or_else(PoisonError::into_inner).clone_from(run);
        self.shared.has_checkpoints.store(run.checkpoints.is_some(), Ordering::Release);
        self.shared.checkpointed.store(0, Ordering::Release);
        Ok(())
    }

    fn follows_checkpoints(&self) -> bool {
        true
    }

    fn checkpointed(&self, positions: &[Position]) -> Result<()> {
        if let Some(place) = positions.iter().find_map(LogPlace::read) {
            self.shared.checkpointed.store(place.lsn, Ordering::Release);
        }
        Ok(())
    }

    fn status(&self) -> ConnectorStatus {
        self.shared.waiting.status()
    }

    fn slot(&self) -> Option<Slot> {
        self.shared.retained.slot(&self.settings)
    }

    fn drop_slot(&self) -> Result<Option<String>> {
        let dropped = (!self.is_bounded()).then(|| slot::remove(&self.settings));
        dropped.transpose().map_err(|fault| fault.diagnose(&self.settings.server, Code::SourceUnavailable))
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        self.reopen(init, &Position::new())
    }

    fn reopen(&self, init: CoreInit, position: &Position) -> Result<Box<dyn SourceReader>> {
        let (out, deliveries) = sync_channel(DELIVERIES_MAX);
        let is_dropped = Arc::new(AtomicBool::new(false));
        let (mut capture, mut awaits_start) = (None, None);
        if init.core.0 == 0 {
            let flag = is_dropped.clone();
            let stop = Arc::new(move || flag.load(Ordering::Relaxed));
            let (place, run) = (Place::read(position)?, self.run.lock().unwrap_or_else(PoisonError::into_inner).clone());
            awaits_start = (self.settings.start == Start::Latest && place.is_none() && run.checkpoints.is_some()).then_some(run);
            capture = Some(Capture::new(self.settings.clone(), place, out, self.shared.clone(), stop));
        }
        Ok(Box::new(Reader {
            capture,
            awaits_start,
            thread: None,
            watcher: None,
            deliveries,
            is_dropped,
            holds_watermark: true,
            entries: Vec::new(),
        }))
    }
}

struct Reader {
    /// Held until the first poll: a thread spawned from a pinned core would inherit its affinity.
    capture: Option<Capture>,
    /// Set until the first poll, which then waits for the LSN of `latest-offset`. The job's first checkpoint follows that poll and
    /// must hold the LSN, or a crash would make the job start later. Other modes lose nothing by starting again.
    awaits_start: Option<JobRun>,
    thread: Option<JoinHandle<Result<()>>>,
    /// Measures the slot.
    watcher: Option<Thread>,
    deliveries: Receiver<Delivery>,
    is_dropped: Arc<AtomicBool>,
    holds_watermark: bool,
    /// The position entries changed by the last poll.
    entries: Vec<(u64, Value)>,
}

impl SourceReader for Reader {
    fn poll(&mut self, _rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        if let Some(capture) = self.capture.take() {
            let no_thread =
                |e: std::io::Error| Diagnostic::new(Code::SourceUnavailable, format!("no thread can be started: {e}"));
            let watcher = std::thread::Builder::new().name("postgres-slot".into()).spawn(capture.watcher());
            self.watcher = Some(watcher.map_err(no_thread)?.thread().clone());
            let thread = std::thread::Builder::new().name("postgres-cdc".into()).spawn(move || capture.run());
            self.thread = Some(thread.map_err(no_thread)?);
            out.extend([ROWS, SNAPSHOT].map(SourceEvent::SplitOpened));
        }
        let mut received = self.deliveries.recv_timeout(TICK);
        if let Some(run) = self.awaits_start.take() {
            while matches!(received, Err(RecvTimeoutError::Timeout)) && !run.is_stopped() && !run.is_aborted() {
                received = self.deliveries.recv_timeout(TICK);
            }
        }
        match received {
            Ok(Delivery { rows, entries, phase }) => {
                self.thread.iter().for_each(|thread| thread.thread().unpark());
                let answer = if rows.is_some() { SourcePoll::More } else { SourcePoll::Idle };
                out.extend(rows.map(SourceEvent::Rows));
                if phase == Phase::Log && std::mem::take(&mut self.holds_watermark) {
                    out.push(SourceEvent::SplitFinished(SNAPSHOT));
                }
                self.entries = entries;
                Ok(answer)
            }
            Err(RecvTimeoutError::Timeout) => Ok(SourcePoll::Idle),
            Err(RecvTimeoutError::Disconnected) => {
                if let Some(thread) = self.thread.take() {
                    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
                    out.push(SourceEvent::SplitFinished(ROWS));
                }
                Ok(SourcePoll::Finished)
            }
        }
    }

    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        changed.append(&mut self.entries);
    }

    fn split_name(&self, split: SplitId) -> Option<String> {
        Some(if split == SNAPSHOT { "the snapshot" } else { "the log" }.to_owned())
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.is_dropped.store(true, Ordering::Relaxed);
        self.watcher.iter().for_each(Thread::unpark);
    }
}
