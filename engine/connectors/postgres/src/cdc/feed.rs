//! The sources of a job that share a slot.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::JobRun;
use tiderace_connect::connect::table_options::ALIGNMENT_DRIFT;

use super::offset::{LogOffset, Offset};
use super::options::{Settings, Start};
use super::slot::Retained;

#[derive(Debug)]
pub struct Feed {
    /// At least one. Settings of the connection and the slot are those of the first.
    pub members: Vec<Arc<Settings>>,
    /// The LSN of this run's newest checkpoint; 0: none yet.
    pub checkpointed: AtomicU64,
    pub retained: Retained,
    run: Mutex<JobRun>,
}

impl Feed {
    pub fn new(members: Vec<Arc<Settings>>) -> Arc<Self> {
        Arc::new(Self { members, checkpointed: AtomicU64::default(), retained: Retained::default(), run: Mutex::default() })
    }

    pub fn settings(&self) -> &Settings {
        &self.members[0]
    }

    pub fn begin(&self, run: &JobRun) {
        *self.run.lock().unwrap_or_else(PoisonError::into_inner) = run.without_sinks();
        self.checkpointed.store(0, Ordering::Release);
    }

    pub fn run(&self) -> JobRun {
        self.run.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The feed's offset, from those that its members have stored.
    pub fn combine(&self, offsets: Vec<Option<Offset>>) -> Result<Option<Offset>> {
        let logs: Vec<Option<LogOffset>> = offsets.iter().map(|offset| offset.as_ref().map(|offset| offset.log)).collect();
        let tables = offsets.into_iter().flatten().flat_map(|offset| offset.tables.into_iter().chain(offset.paused));

        // A table without an offset joins the slot with a snapshot of its own.
        let first = logs.iter().copied().flatten().next();
        if logs.iter().all(|log| *log == first || log.is_none() && self.settings().start == Start::Initial) {
            return Ok(first.map(|log| Offset::new(log, tables)));
        }

        if self.settings().start == Start::Snapshot {
            // Older releases read such tables independently.
            return Ok(Some(Offset::new(LogOffset::default(), tables)));
        }

        if let Some(added) = logs.iter().position(Option::is_none) {
            let Settings { name, slot, span, .. } = &*self.members[added];
            let message = format!("table `{name}` cannot join slot '{slot}' without a snapshot, as the job has begun to read it");
            return Err(Diagnostic::new(Code::CheckpointMismatch, message)
                .at(*span)
                .hint("give the new table its own 'slot.name'"));
        }

        let message = format!("the tables that share slot '{}' have different offsets in the checkpoint", self.settings().slot);
        Err(Diagnostic::new(Code::CheckpointDamaged, message))
    }
}

/// Why two sources of one database can't advance together.
fn obstacle_to_merging(a: &Settings, b: &Settings) -> Option<String> {
    if a.is_aligned || b.is_aligned {
        return Some(format!("'{ALIGNMENT_DRIFT}' would pause one while the other waits for it"));
    }

    let differs = |key: &str| Some(format!("they differ in '{key}'"));
    match (a.start, b.start) {
        (a, b) if a != b => differs("scan.startup.mode"),
        // Without the log, only one transaction can read them consistently.
        (Start::Snapshot, _) if a.server.user != b.server.user => differs("username"),
        _ => None,
    }
}

/// Why two sources of one database can't use one slot.
fn obstacle_to_sharing(a: &Settings, b: &Settings) -> Option<String> {
    let differences =
        [("username", a.server.user != b.server.user), ("debezium.publication.name", a.publication != b.publication)];
    let difference = differences.iter().find(|(_, differs)| *differs).map(|(key, _)| format!("they differ in '{key}'"));
    obstacle_to_merging(a, b).or(difference)
}

pub fn can_merge(a: &Settings, b: &Settings) -> bool {
    a.server.is_same_database(&b.server) && obstacle_to_merging(a, b).is_none()
}

pub fn can_share(a: &Settings, b: &Settings) -> bool {
    can_merge(a, b) && (a.start == Start::Snapshot || a.slot == b.slot && obstacle_to_sharing(a, b).is_none())
}

/// The error for two sources that both need one slot and can't share it.
pub fn conflict(a: &Settings, b: &Settings) -> Option<Diagnostic> {
    let need_slots = a.start != Start::Snapshot && b.start != Start::Snapshot;
    let why = obstacle_to_sharing(a, b).filter(|_| need_slots && a.server.is_same_database(&b.server) && a.slot == b.slot)?;
    let message = format!("tables `{}` and `{}` cannot share slot '{}': {why}", a.name, b.name, a.slot);
    Some(Diagnostic::new(Code::CaptureNotSetUp, message).at(b.span).hint("change that option, or use a different 'slot.name'"))
}

/// The warning for two sources of one database that don't share a slot.
pub fn separate_slots(a: &Settings, b: &Settings) -> Option<Diagnostic> {
    if !a.server.is_same_database(&b.server) || can_share(a, b) {
        return None;
    }

    let (effect, remedy) = match obstacle_to_merging(a, b) {
        Some(why) => (
            format!("are read independently, so results can show part of a transaction that changes both: {why}"),
            "change that option and give them the same 'slot.name'",
        ),
        None => (
            "use separate replication slots, so the server decodes its log for each, and every transaction waits for both"
                .to_owned(),
            "give them the same 'slot.name'",
        ),
    };

    let warning = Diagnostic::new(Code::CaptureNotSetUp, format!("tables `{}` and `{}` {effect}", a.name, b.name));
    Some(warning.at(b.span).hint(format!("{remedy}; an existing job then needs a new snapshot")))
}
