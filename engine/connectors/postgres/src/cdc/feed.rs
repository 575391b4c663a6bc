//! The sources of a job that share a slot, and so one capture.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::Thread;

use serde_json::Value;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::table_options::ALIGNMENT_DRIFT;
use tiderace_connect::connect::{JobRun, SourceBatch};

use super::offset::{LogOffset, Offset, Phase};
use super::options::{Settings, Start};
use super::slot::Retained;
use crate::fault::Waiting;

/// State shared by the sources and the capture's thread.
#[derive(Debug)]
pub struct Feed {
    /// At least one. Settings of the connection and the slot are those of the first.
    pub members: Vec<Arc<Settings>>,
    /// The names of the job's sink tables, sorted.
    pub sinks: Vec<String>,
    /// The LSN of this run's newest checkpoint; 0: none yet.
    pub checkpointed: AtomicU64,
    pub waiting: Waiting,
    pub retained: Retained,
    opening: Mutex<Opening>,
}

/// The readers that are open so far. The capture starts when all are.
#[derive(Debug, Default)]
struct Opening {
    run: JobRun,
    session: Arc<Session>,
    readers: Vec<(usize, Option<Offset>, SyncSender<Delivery>)>,
}

/// One capture, as its readers see it.
#[derive(Debug, Default)]
pub struct Session {
    /// A reader is gone, which ends the capture.
    pub is_closed: AtomicBool,
    pub thread: OnceLock<Thread>,
    /// Set before the readers are disconnected, unless the capture was cancelled.
    pub outcome: OnceLock<Result<()>>,
}

/// One source's rows of whole transactions, and its position after them. Every source of the feed gets every delivery.
#[derive(Debug)]
pub struct Delivery {
    pub rows: Vec<SourceBatch>,
    pub entries: Vec<(u64, Value)>,
    pub phase: Phase,
}

/// The stored offset of all readers, and their queues by member.
pub type Readers = (Option<Offset>, Vec<SyncSender<Delivery>>);

impl Feed {
    pub fn new(members: Vec<Arc<Settings>>, sinks: &[&str]) -> Arc<Self> {
        let mut sinks: Vec<String> = sinks.iter().map(|name| (*name).to_owned()).collect();
        sinks.sort_unstable();
        let (checkpointed, waiting, retained, opening) = Default::default();
        Arc::new(Self { members, sinks, checkpointed, waiting, retained, opening })
    }

    pub fn settings(&self) -> &Settings {
        &self.members[0]
    }

    pub fn begin(&self, run: &JobRun) {
        *self.opening() = Opening { run: run.clone(), ..Opening::default() };
        self.checkpointed.store(0, Ordering::Release);
    }

    pub fn run(&self) -> JobRun {
        self.opening().run.clone()
    }

    /// Registers a reader. The last one also gets what the capture needs.
    pub fn join(
        &self,
        member: usize,
        offset: Option<Offset>,
        out: SyncSender<Delivery>,
    ) -> Result<(Arc<Session>, Option<Readers>)> {
        let mut opening = self.opening();
        opening.readers.push((member, offset, out));
        if opening.readers.len() < self.members.len() {
            return Ok((opening.session.clone(), None));
        }
        opening.readers.sort_by_key(|(member, ..)| *member);
        let (offsets, outs) = opening.readers.drain(..).map(|(_, offset, out)| (offset, out)).unzip();
        Ok((std::mem::take(&mut opening.session), Some((self.merge(offsets)?, outs))))
    }

    fn merge(&self, offsets: Vec<Option<Offset>>) -> Result<Option<Offset>> {
        let logs: Vec<Option<LogOffset>> = offsets.iter().map(|offset| offset.as_ref().map(|offset| offset.log)).collect();
        let tables = offsets.into_iter().flatten().flat_map(|offset| offset.tables).collect();
        if logs.iter().all(|log| *log == logs[0]) {
            return Ok(logs[0].map(|log| Offset { log, tables }));
        }
        if self.settings().start == Start::Snapshot {
            // Older releases read such tables independently.
            return Ok(Some(Offset { log: LogOffset::default(), tables }));
        }
        let message = format!("the tables that share slot '{}' have different offsets in the checkpoint", self.settings().slot);
        Err(Diagnostic::new(Code::CheckpointDamaged, message))
    }

    fn opening(&self) -> MutexGuard<'_, Opening> {
        self.opening.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why two sources of one database can't be read by one capture, apart from their slots' names.
fn obstacle(a: &Settings, b: &Settings) -> Option<String> {
    // Pausing one source would pause those that it waits for.
    if a.is_aligned || b.is_aligned {
        return Some(format!("'{ALIGNMENT_DRIFT}' is not supported on a shared slot"));
    }
    let differences = [
        ("scan.startup.mode", a.start != b.start),
        ("username", a.server.user != b.server.user),
        ("debezium.publication.name", a.publication != b.publication),
    ];
    differences.iter().find(|(_, differs)| *differs).map(|(key, _)| format!("they differ in '{key}'"))
}

pub fn can_share(a: &Settings, b: &Settings) -> bool {
    a.server.is_same_database(&b.server) && a.slot == b.slot && obstacle(a, b).is_none()
}

/// The error for two sources that both need one slot and can't share it.
pub fn conflict(a: &Settings, b: &Settings) -> Option<Diagnostic> {
    let need_slots = a.start != Start::Snapshot && b.start != Start::Snapshot;
    let why = obstacle(a, b).filter(|_| need_slots && a.server.is_same_database(&b.server) && a.slot == b.slot)?;
    let message = format!("tables `{}` and `{}` cannot share slot '{}': {why}", a.name, b.name, a.slot);
    Some(Diagnostic::new(Code::CaptureNotSetUp, message).at(b.span).hint("change that option, or use a different 'slot.name'"))
}

/// The warning for two sources of one database that are read independently.
pub fn separate_slots(a: &Settings, b: &Settings) -> Option<Diagnostic> {
    (a.server.is_same_database(&b.server) && a.slot != b.slot).then(|| {
        let message = format!(
            "tables `{}` and `{}` use separate replication slots, so results can show part of a transaction that changes both",
            a.name, b.name
        );
        let hint = "give them the same 'slot.name'; an existing job then needs a new snapshot";
        Diagnostic::new(Code::CaptureNotSetUp, message).at(b.span).hint(hint)
    })
}
