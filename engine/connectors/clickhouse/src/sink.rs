//! The sink. Worker 0 gets all rows, so one commit record describes its progress at any scale.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use tiderace_base::error::Result;
use tiderace_connect::connect::offline::{self, OfflineOutbox, OpenWriter};
use tiderace_connect::connect::outbox::Outbox;
use tiderace_connect::connect::{
    ChangelogMode, CommitRecovery, ConnectorStatus, CoreInit, JobRun, PlannedSink, RunCheckpoints, SinkCapabilities, SinkRef,
    SinkWriter, TableSpec, TwoPhaseCommit,
};
use tiderace_http::delivery::Current;

use crate::client::Client;
use crate::commits::{self, Commit};
use crate::options::Settings;
use crate::publisher::Publisher;
use crate::table::Columns;
use crate::writer::{Idle, Writer};

pub(crate) fn plan(table: &TableSpec<'_>) -> Result<SinkRef> {
    Ok(Arc::new(ClickHouseSink { settings: Arc::new(Settings::read(table)?), publisher: Current::default() }))
}

struct ClickHouseSink {
    settings: Arc<Settings>,
    /// Only on worker 0.
    publisher: Current<Publisher>,
}

impl std::fmt::Debug for ClickHouseSink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.settings.target())
    }
}

impl PlannedSink for ClickHouseSink {
    fn target(&self) -> Option<String> {
        Some(self.settings.target())
    }

    fn declare<'a>(&'a self, capabilities: &mut SinkCapabilities<'a>) {
        capabilities.supports_workers = true;
        capabilities.rejects_rows = true;
        capabilities.stores_by_key = !self.settings.key.is_empty();
        capabilities.needs_one_publisher = true;
        capabilities.checkpoint_interval = self.settings.flush_interval;
        capabilities.two_phase_commit = Some(self);
        capabilities.commit_recovery = Some(self);
        capabilities.may_start_offline = true;
        capabilities.offline_outbox = Some(self);
        self.settings.refusals.declare(capabilities);
    }

    fn accepts(&self, mode: ChangelogMode) -> bool {
        mode == ChangelogMode::Append || mode == ChangelogMode::Upsert && !self.settings.key.is_empty()
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        self.settings.progress.reset();
        self.settings.refusals.begin(run);
        let publisher = (run.worker() == 0).then(|| Publisher::start(&self.settings, run)).transpose();
        self.publisher.set(publisher.map_err(|fault| self.settings.progress.diagnose(fault))?);
        Ok(())
    }

    fn end(&self) {
        self.publisher.set(None);
    }

    fn status(&self) -> ConnectorStatus {
        ConnectorStatus { counts: vec![self.settings.refusals.count()], ..self.settings.progress.status() }
    }

    fn open(&self, _init: CoreInit, _schema: SchemaRef, _mode: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        Ok(match self.publisher.get() {
            Some(publisher) => Box::new(Writer::new(publisher)),
            None => Box::new(Idle),
        })
    }
}

impl TwoPhaseCommit for ClickHouseSink {
    fn commit(&self, version: u64, pieces: &[String]) -> Result<()> {
        let publisher = self.publisher.get().filter(|_| !pieces.is_empty());
        publisher.map_or_else(|| Outbox::refuse_unsent(pieces), |publisher| publisher.publish_checkpoint(version, pieces))
    }

    fn piece_bytes(&self, pieces: &[String]) -> u64 {
        Outbox::bytes(pieces)
    }

    fn remove_uncommitted(&self) -> Result<()> {
        self.publisher.get().and_then(|publisher| publisher.outbox.as_ref().map(Outbox::clear)).unwrap_or(Ok(()))
    }
}

impl OfflineOutbox for ClickHouseSink {
    fn offline_writers(&self, run: &JobRun) -> Result<Option<OpenWriter>> {
        let Some((checkpoints, columns)) = run.checkpoints.as_ref().zip(offline::recall::<Columns>(run)?) else {
            return Ok(None);
        };
        let outbox = Outbox::open(&checkpoints.folder)?;
        let settings = self.settings.clone();
        let bindings = Arc::<[_]>::from(columns.bind(&settings, &settings.schema)?);

        Ok(Some(Box::new(move |_, _, _| Ok(Box::new(Writer::of_outbox(settings.clone(), bindings.clone(), &outbox))))))
    }
}

impl CommitRecovery for ClickHouseSink {
    fn published_version(&self, run: &JobRun) -> Result<Option<u64>> {
        let Some(checkpoints) = &run.checkpoints else { return Ok(None) };
        let client = Client::new(&self.settings, run)?;
        let commit =
            commits::exists(&client).and_then(|exists| if exists { Commit::read(&client, &checkpoints.job) } else { Ok(None) });
        Ok(commit.map_err(|fault| self.settings.progress.diagnose(fault))?.map(|commit| commit.position.checkpoint()))
    }

    fn commit_earlier(&self, earlier: &RunCheckpoints, pieces: &[String]) -> Result<()> {
        self.publisher.get().map_or(Ok(()), |publisher| publisher.publish_earlier(earlier, pieces))
    }
}
