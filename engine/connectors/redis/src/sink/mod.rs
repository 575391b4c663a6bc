//! The upsert sink. Worker 0 gets all rows, so one record in Redis describes a table's progress at any scale.

mod change;
mod durability;
mod history;
mod ledger;
mod link;
mod markers;
mod publisher;
mod settings;
mod stale_keys;
mod writer;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};

use arrow::datatypes::SchemaRef;
use tiderace_base::error::Result;
use tiderace_connect::connect::offline::{OfflineOutbox, OpenWriter};
use tiderace_connect::connect::outbox::Outbox;
use tiderace_connect::connect::{
    ChangelogMode, CommitRecovery, ConnectorStatus, CoreInit, HeldPieces, JobRun, PlannedSink, RunCheckpoints, SinkCapabilities,
    SinkRef, SinkWriter, TableSpec, TwoPhaseCommit,
};

use link::Link;
use publisher::Publisher;
use settings::Settings;

pub(crate) fn plan(spec: &TableSpec<'_>) -> Result<SinkRef> {
    let settings = Arc::new(Settings::read(spec)?);
    Ok(Arc::new(RedisSink { settings, publisher: SharedPublisher::default(), held: HeldPieces::default() }))
}

/// Present on worker 0, during a run.
#[derive(Clone, Default)]
struct SharedPublisher(Arc<Mutex<Option<Publisher>>>);

impl SharedPublisher {
    fn set(&self, publisher: Option<Publisher>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = publisher;
    }

    fn with<T>(&self, work: impl FnOnce(&mut Publisher) -> T) -> Option<T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).as_mut().map(work)
    }
}

struct RedisSink {
    settings: Arc<Settings>,
    publisher: SharedPublisher,
    held: HeldPieces,
}

impl std::fmt::Debug for RedisSink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {}", self.settings.layout.target(), self.settings.server)
    }
}

impl PlannedSink for RedisSink {
    fn target(&self) -> Option<String> {
        Some(self.settings.layout.target())
    }

    fn declare<'a>(&'a self, capabilities: &mut SinkCapabilities<'a>) {
        capabilities.supports_workers = true;
        capabilities.rejects_rows = true;
        capabilities.stores_by_key = true;
        capabilities.needs_one_publisher = true;
        capabilities.replaces_rows =
            !self.settings.allows_partial_commits && stale_keys::is_namespace(&self.settings.layout.prefix);
        capabilities.two_phase_commit = Some(self);
        capabilities.commit_recovery = Some(self);
        capabilities.may_start_offline = true;
        capabilities.offline_outbox = Some(self);
    }

    fn accepts(&self, mode: ChangelogMode) -> bool {
        mode != ChangelogMode::Retract
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        if run.is_resync() {
            stale_keys::check_prefix(&self.settings, run)?;
        }
        self.settings.unsent.store(0, Ordering::Relaxed);
        self.held.release();
        self.publisher.set((run.worker() == 0).then(|| Publisher::start(&self.settings, run)).transpose()?);
        Ok(())
    }

    fn end(&self) {
        self.publisher.with(Publisher::end);
        self.publisher.set(None);
    }

    fn status(&self) -> ConnectorStatus {
        let behind = Some(self.settings.unsent.load(Ordering::Relaxed));
        ConnectorStatus { behind, waits_for: self.settings.waiting.get(), counts: Vec::new() }
    }

    fn open(&self, _init: CoreInit, _schema: SchemaRef, _mode: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        Ok(Box::new(writer::Writer::new(&self.settings, &self.publisher)?))
    }
}

impl TwoPhaseCommit for RedisSink {
    fn commit(&self, version: u64, pieces: &[String]) -> Result<()> {
        if self.held.pieces().first().is_some_and(|held| pieces.contains(held)) {
            self.held.release();
        }
        self.publisher
            .with(|publisher| publisher.publish_checkpoint(version, pieces))
            .unwrap_or_else(|| Outbox::refuse_unsent(pieces))
    }

    fn piece_bytes(&self, pieces: &[String]) -> u64 {
        Outbox::bytes(pieces)
    }

    fn holds_back(&self, pieces: &[String]) -> Result<bool> {
        if self.settings.allows_partial_commits { Ok(false) } else { self.held.hold(&self.settings.name, pieces).map(|()| true) }
    }

    fn remove_uncommitted(&self) -> Result<()> {
        // The checkpoint's output is needed if a resynchronization is withdrawn. The next run removes it.
        let outbox = self.publisher.with(|publisher| publisher.outbox.clone().filter(|_| !publisher.run.is_resync())).flatten();
        outbox.map_or(Ok(()), |outbox| outbox.clear_except(&self.held.pieces()))
    }
}

impl OfflineOutbox for RedisSink {
    fn offline_writers(&self, run: &JobRun) -> Result<Option<OpenWriter>> {
        let Some(checkpoints) = &run.checkpoints else { return Ok(None) };
        let outbox = Outbox::open(&checkpoints.folder)?;
        let settings = self.settings.clone();
        Ok(Some(Box::new(move |_, _, _| Ok(Box::new(writer::Writer::of_outbox(&settings, &outbox)?)))))
    }
}

impl CommitRecovery for RedisSink {
    fn published_version(&self, run: &JobRun) -> Result<Option<u64>> {
        let Some(checkpoints) = &run.checkpoints else { return Ok(None) };
        let key = self.settings.commit_key(&checkpoints.job);
        let commit = Link::new(&self.settings, run).once(|connection| markers::read_commit(connection, &key))?;
        Ok(commit.map(|commit| commit.begun))
    }

    fn commit_earlier(&self, earlier: &RunCheckpoints, pieces: &[String]) -> Result<()> {
        self.publisher.with(|publisher| publisher.publish_earlier(earlier, pieces)).unwrap_or(Ok(()))
    }
}
