//! The exactly-once sink of both formats.
//!
//! ```text
//! each core: rows ─▶ data files and a descriptor ─▶ checkpoint ─▶ worker 0: one commit of all descriptors, with a marker
//! ```
//! See `docs/design/lakes.md`.

mod convert;
mod declared;
mod names;
mod options;
mod publisher;
mod record;
mod retype;
mod session;
mod stamps;
mod start;
mod writer;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arrow::datatypes::SchemaRef;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::earlier_rows::{OwnedTarget, Owner};
use tiderace_connect::connect::{
    ChangelogMode, CommitRecovery, ConnectorStatus, CoreInit, HeldPieces, JobRun, PlannedSink, RunCheckpoints, SinkCapabilities,
    SinkRef, SinkWriter, TableSpec, TwoPhaseCommit,
};

use self::declared::Declared;
pub use self::options::{OF_RUNNING, OPTIONS, SinkOptions};
use self::session::Session;
use self::writer::Writer;
use crate::table::{At, TableRef};

/// Each checkpoint adds a snapshot, and a file for each core and partition.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);

/// Plans a sink. Does no I/O.
pub fn plan(spec: &TableSpec<'_>, table: TableRef, options: SinkOptions) -> Result<SinkRef> {
    let declared = Arc::new(Declared::new(spec, table, options)?);
    Ok(Arc::new(LakeSink { declared, session: Mutex::default(), held: HeldPieces::default() }))
}

#[derive(Debug)]
struct LakeSink {
    declared: Arc<Declared>,
    /// Set during a run.
    session: Mutex<Option<Arc<Session>>>,
    held: HeldPieces,
}

impl LakeSink {
    fn slot(&self) -> MutexGuard<'_, Option<Arc<Session>>> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn session(&self) -> Result<Arc<Session>> {
        self.slot().clone().ok_or_else(|| Diagnostic::internal(format!("sink `{}` is not running", self.declared.name)))
    }

    /// Two sinks of one name would share a marker, and skip each other's commits.
    fn check_unique(&self, run: &JobRun) -> Result<()> {
        let name = &self.declared.name;
        if run.sink_tables.iter().filter(|other| *other == name).count() <= 1 {
            return Ok(());
        }
        Err(Diagnostic::new(Code::InvalidOption, format!("table '{name}' is written with different options"))
            .hint("give all its INSERT statements the same options, or declare a table for each"))
    }

    fn may_hold_back(&self) -> bool {
        (self.declared.has_key() || self.declared.copy.is_some()) && !self.declared.options.allows_partial_commits
    }
}

impl PlannedSink for LakeSink {
    fn target(&self) -> Option<String> {
        Some(self.declared.table.name())
    }

    fn declare<'a>(&'a self, capabilities: &mut SinkCapabilities<'a>) {
        capabilities.supports_workers = true;
        capabilities.folder = self.declared.options.folder.as_deref();
        capabilities.rejects_rows = true;
        capabilities.stores_by_key = self.declared.has_key();
        capabilities.stores_instants = true;
        capabilities.commits_globally = true;
        capabilities.checkpoint_interval = Some(CHECKPOINT_INTERVAL);
        capabilities.may_hold_back = self.may_hold_back();
        capabilities.replaces_rows = self.may_hold_back();
        capabilities.two_phase_commit = Some(self);
        capabilities.commit_recovery = Some(self);
        capabilities.owned_target = Some(self);
        capabilities.may_start_offline = true;
        capabilities.may_be_paused = self.declared.copy.as_ref().is_some_and(|copy| copy.pauses_when_refused());
    }

    fn accepts(&self, mode: ChangelogMode) -> bool {
        match mode {
            ChangelogMode::Append => true,
            ChangelogMode::Upsert => self.declared.has_key(),
            ChangelogMode::Retract => false,
        }
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        self.check_unique(run)?;
        self.declared.table.store().begin(run);
        let session = Session::begin(self.declared.clone(), run)?;
        *self.slot() = Some(Arc::new(session));
        Ok(())
    }

    fn end(&self) {
        let Ok(session) = self.session() else { return };
        if let Some(publisher) = &session.publisher {
            publisher.committer.finish();
        }
        *self.slot() = None;
    }

    fn status(&self) -> ConnectorStatus {
        let mut status = self.declared.table.store().status(&self.declared.table.name());
        status.waits_for = status.waits_for.or_else(|| self.slot().as_ref()?.publisher.as_ref()?.committer.waits_for());
        status
    }

    fn open(&self, _init: CoreInit, schema: SchemaRef, _mode: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        self.declared.table.store().wait_out_outages();
        Ok(Box::new(Writer::new(self.session()?, schema)))
    }
}

impl TwoPhaseCommit for LakeSink {
    fn begin_checkpoints(&self, _job: &str, run: u64) -> Result<bool> {
        self.session()?.run.store(run, Ordering::Relaxed);
        Ok(true)
    }

    fn commit(&self, version: u64, pieces: &[String]) -> Result<()> {
        self.held.release_with(pieces);
        self.session()?.commit(version, pieces)
    }

    fn holds_back(&self, pieces: &[String]) -> Result<bool> {
        // Other workers have nothing to publish.
        let holds = self.may_hold_back() && self.session()?.publisher.is_some();
        if holds { self.held.hold(&self.declared.name, pieces).map(|()| true) } else { Ok(false) }
    }

    fn remove_uncommitted(&self) -> Result<()> {
        let session = self.session()?;
        let run = session.run.load(Ordering::Relaxed);
        if run > 1
            && let Some(publisher) = &session.publisher
        {
            publisher.remove_abandoned(run);
        }
        Ok(())
    }
}

impl OwnedTarget for LakeSink {
    fn owner(&self, job: &str) -> Result<Owner> {
        let Some(snapshot) = self.declared.table.load(At::Latest)? else { return Ok(Owner::ThisJob) };
        Ok(Owner::of(!snapshot.files()?.is_empty(), start::sole_writer(&self.declared, &*snapshot)?, job))
    }
}

impl CommitRecovery for LakeSink {
    fn published_version(&self, run: &JobRun) -> Result<Option<u64>> {
        let Some((checkpoints, snapshot)) = run.checkpoints.as_ref().zip(self.declared.table.load(At::Latest)?) else {
            return Ok(None);
        };
        // A job that has had no rows has no marker.
        Ok(snapshot.marker(&names::marker_key(&checkpoints.job, &self.declared.name))?.or(Some(0)))
    }

    fn commit_earlier(&self, earlier: &RunCheckpoints, pieces: &[String]) -> Result<()> {
        self.session()?.publisher.as_ref().map_or(Ok(()), |publisher| publisher.commit_earlier(earlier, pieces))
    }
}
