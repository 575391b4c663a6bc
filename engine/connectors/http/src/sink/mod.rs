//! The sink. Writers make whole requests, which wait in the outbox with their idempotency keys.

mod backlog;
mod halves;
mod message;
mod publisher;
mod queue;
mod sender;
mod settings;
mod writer;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use arrow::datatypes::SchemaRef;
use tiderace_base::error::Result;
use tiderace_connect::connect::outbox::Outbox;
use tiderace_connect::connect::{
    ChangelogMode, CommitRecovery, ConnectorStatus, CoreInit, JobRun, PlannedSink, RunCheckpoints, SinkCapabilities, SinkRef,
    SinkWriter, TableSpec, TwoPhaseCommit,
};

use crate::delivery::Current;
use publisher::Publisher;
use settings::Settings;

/// Checkpoints store the text. It lacks the URL, which may be a secret, and must be correctable while requests wait.
const TARGET: &str = "the HTTP endpoint";

pub(crate) fn plan(table: &TableSpec<'_>) -> Result<SinkRef> {
    Ok(Arc::new(HttpSink { settings: Arc::new(Settings::read(table)?), publisher: Current::default() }))
}

struct HttpSink {
    settings: Arc<Settings>,
    publisher: Current<Publisher>,
}

impl std::fmt::Debug for HttpSink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.settings.endpoint.origin)
    }
}

impl PlannedSink for HttpSink {
    fn target(&self) -> Option<String> {
        Some(TARGET.to_owned())
    }

    fn declare<'a>(&'a self, capabilities: &mut SinkCapabilities<'a>) {
        capabilities.supports_workers = true;
        capabilities.rejects_rows = true;
        capabilities.stores_by_key = self.settings.is_changelog;
        // One outbox keeps a key's changes in order across rescales.
        capabilities.needs_one_publisher = self.settings.waits_for_checkpoint;
        capabilities.is_at_least_once = !self.settings.waits_for_checkpoint;
        capabilities.two_phase_commit = Some(self);
        capabilities.commit_recovery = Some(self);
        self.settings.refusals.declare(capabilities);
    }

    fn accepts(&self, mode: ChangelogMode) -> bool {
        mode == ChangelogMode::Append || self.settings.is_changelog
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        if let Some(history) = run.write_history().filter(|_| run.has_updates() && self.settings.is_fenced) {
            history.check_unstamped(TARGET)?;
        }
        self.settings.progress.reset();
        self.settings.refusals.begin(run);
        self.publisher.set(Some(Publisher::new(&self.settings, run)?));
        Ok(())
    }

    fn end(&self) {
        self.publisher.set(None);
    }

    fn status(&self) -> ConnectorStatus {
        let Settings { dropped_rows, refusals, progress, .. } = &*self.settings;
        let counts = vec![("excluded_status", dropped_rows.load(Ordering::Relaxed)), refusals.count()];
        ConnectorStatus { counts, ..progress.status() }
    }

    fn open(&self, _init: CoreInit, _schema: SchemaRef, _mode: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        Ok(Box::new(writer::Writer::new(&*self.publisher.require()?)?))
    }
}

impl TwoPhaseCommit for HttpSink {
    fn begin_checkpoints(&self, _job: &str, _run: u64) -> Result<bool> {
        Ok(self.settings.waits_for_checkpoint)
    }

    fn commit(&self, version: u64, pieces: &[String]) -> Result<()> {
        let publisher = self.publisher.require()?;
        let Some(outbox) = &publisher.outbox else { return Outbox::refuse_unsent(pieces) };
        publisher.publish(outbox, version, pieces)
    }

    fn note_waiting(&self, pieces: &[String]) {
        if let Some(publisher) = self.publisher.get() {
            publisher.note_waiting(pieces);
        }
    }

    fn defers_commit(&self, version: u64, pieces: &[String]) -> Result<bool> {
        // Rows that don't wait for a checkpoint would overtake them.
        if self.settings.waits_for_checkpoint { self.publisher.require()?.keep_unsent(version, pieces) } else { Ok(false) }
    }

    fn piece_bytes(&self, pieces: &[String]) -> u64 {
        Outbox::bytes(pieces)
    }

    fn remove_uncommitted(&self) -> Result<()> {
        self.publisher.require()?.remove_uncommitted()
    }
}

impl CommitRecovery for HttpSink {
    /// An endpoint can't be asked what it has. That doesn't matter if repeated rows have their old idempotency keys.
    fn published_version(&self, _run: &JobRun) -> Result<Option<u64>> {
        Ok((self.settings.endpoint.has_row_keys() && !self.settings.is_changelog).then_some(0))
    }

    fn commit_earlier(&self, earlier: &RunCheckpoints, pieces: &[String]) -> Result<()> {
        if Outbox::records_in(&earlier.folder, pieces) == 0 {
            return Ok(());
        }

        let outbox = Outbox::open(&earlier.folder)?;
        let mut are_requests = true;
        if outbox.sent()? < earlier.version {
            outbox.read(pieces, &mut |record| {
                are_requests &= message::Message::decode(record).is_some();
                Ok(())
            })?;
        }

        // Another connector's rows stay, and the runtime reports them.
        if are_requests { self.publisher.require()?.publish(&outbox, earlier.version, pieces) } else { Ok(()) }
    }
}
