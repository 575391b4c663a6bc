//! Adapts the released trait of sinks to and from [`PlannedSink`].

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arrow::datatypes::SchemaRef;

use crate::connect::{
    ChangelogMode, CommitRecovery, ConnectorStatus, CoreInit, JobRun, PlannedSink, Ring, RunCheckpoints, SinkCapabilities,
    SinkRef, SinkWriter, TwoPhaseCommit,
};
use crate::error::{Diagnostic, Result};
use crate::traits::any_sink::Sink;

impl dyn Sink {
    /// The sink as the engine calls it, whichever trait it implements.
    #[must_use]
    pub fn planned(self: &Arc<Self>) -> &dyn PlannedSink {
        let adapter: &Adapter = std::array::from_ref(self);
        self.as_planned().unwrap_or(adapter)
    }

    /// What the sink [declares](PlannedSink::declare).
    #[must_use]
    pub fn capabilities(self: &Arc<Self>) -> SinkCapabilities<'_> {
        declared(self.planned())
    }
}

fn declared(sink: &dyn PlannedSink) -> SinkCapabilities<'_> {
    let mut capabilities = SinkCapabilities::default();
    sink.declare(&mut capabilities);
    capabilities
}

impl<T: PlannedSink> Sink for T {
    fn writes_stdout(&self) -> bool {
        declared(self).writes_stdout
    }
    fn folder(&self) -> Option<&Path> {
        declared(self).folder
    }
    fn target(&self) -> Option<String> {
        PlannedSink::target(self)
    }
    fn is_abandoned(&self) -> bool {
        PlannedSink::is_abandoned(self)
    }
    fn accepts(&self, mode: ChangelogMode) -> bool {
        PlannedSink::accepts(self, mode)
    }
    fn notes(&self) -> Vec<String> {
        PlannedSink::notes(self)
    }
    fn rejects_rows(&self) -> bool {
        declared(self).rejects_rows
    }
    fn ring(&self) -> Ring {
        declared(self).ring
    }
    fn supports_workers(&self) -> bool {
        declared(self).supports_workers
    }
    fn stores_by_key(&self) -> bool {
        declared(self).stores_by_key
    }
    fn updates_columns(&self) -> bool {
        declared(self).updates_columns
    }
    fn needs_one_writer(&self) -> bool {
        PlannedSink::needs_one_writer(self)
    }
    fn needs_one_publisher(&self) -> bool {
        declared(self).needs_one_publisher
    }
    fn commits_globally(&self) -> bool {
        declared(self).commits_globally
    }
    fn checkpoint_interval(&self) -> Option<Duration> {
        declared(self).checkpoint_interval
    }
    fn may_hold_back(&self) -> bool {
        declared(self).may_hold_back
    }
    fn stores_instants(&self) -> bool {
        declared(self).stores_instants
    }
    fn begin(&self, run: &JobRun) -> Result<()> {
        PlannedSink::begin(self, run)
    }
    fn end(&self) {
        PlannedSink::end(self);
    }
    fn status(&self) -> ConnectorStatus {
        PlannedSink::status(self)
    }
    fn checkpoint_obstacle(&self) -> Option<Diagnostic> {
        declared(self).two_phase_commit?.checkpoint_obstacle()
    }
    fn is_at_least_once(&self) -> bool {
        declared(self).is_at_least_once
    }
    fn begin_checkpoints(&self, job: &str, run: u64) -> Result<bool> {
        declared(self).two_phase_commit.map_or(Ok(false), |sink| sink.begin_checkpoints(job, run))
    }
    fn commit(&self, pieces: &[String]) -> Result<()> {
        if declared(self).commits_without_version { self.commit_version(0, pieces) } else { Ok(()) }
    }
    fn commit_version(&self, version: u64, pieces: &[String]) -> Result<()> {
        declared(self).two_phase_commit.map_or(Ok(()), |sink| sink.commit(version, pieces))
    }
    fn take_missing_output(&self) -> Option<Diagnostic> {
        declared(self).commit_recovery?.take_missing_output()
    }
    fn piece_bytes(&self, pieces: &[String]) -> u64 {
        declared(self).two_phase_commit.map_or(0, |sink| sink.piece_bytes(pieces))
    }
    fn published_version(&self, run: &JobRun) -> Result<Option<u64>> {
        declared(self).commit_recovery.map_or(Ok(None), |sink| sink.published_version(run))
    }
    fn places_by_core(&self) -> Option<&str> {
        declared(self).places_by_core
    }
    fn shared_files(&self) -> &[&str] {
        declared(self).shared_files
    }
    fn holds_back(&self, pieces: &[String]) -> Result<bool> {
        declared(self).two_phase_commit.map_or(Ok(false), |sink| sink.holds_back(pieces))
    }
    fn commit_earlier(&self, earlier: &RunCheckpoints, pieces: &[String]) -> Result<()> {
        declared(self).commit_recovery.map_or(Ok(()), |sink| sink.commit_earlier(earlier, pieces))
    }
    fn remove_uncommitted(&self) -> Result<()> {
        declared(self).two_phase_commit.map_or(Ok(()), TwoPhaseCommit::remove_uncommitted)
    }
    fn remove_uncommitted_of(&self, job: &str) -> Result<()> {
        declared(self).commit_recovery.map_or(Ok(()), |sink| sink.remove_uncommitted_of(job))
    }
    fn open(&self, init: CoreInit, schema: SchemaRef, mode: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        PlannedSink::open(self, init, schema, mode)
    }
    fn as_planned(&self) -> Option<&dyn PlannedSink> {
        Some(self)
    }
}

/// Wraps a sink that implements [`Sink`] itself. Unlike a newtype, an array can be borrowed from its element in safe code.
type Adapter = [SinkRef; 1];

#[doc(hidden)]
impl PlannedSink for Adapter {
    fn declare<'a>(&'a self, capabilities: &mut SinkCapabilities<'a>) {
        let [sink] = self;
        capabilities.ring = sink.ring();
        capabilities.supports_workers = sink.supports_workers();
        capabilities.writes_stdout = sink.writes_stdout();
        capabilities.folder = sink.folder();
        capabilities.rejects_rows = sink.rejects_rows();
        capabilities.stores_by_key = sink.stores_by_key();
        capabilities.updates_columns = sink.updates_columns();
        capabilities.stores_instants = sink.stores_instants();

        capabilities.needs_one_publisher = sink.needs_one_publisher();
        capabilities.commits_globally = sink.commits_globally();
        capabilities.checkpoint_interval = sink.checkpoint_interval();
        capabilities.may_hold_back = sink.may_hold_back();
        capabilities.is_at_least_once = sink.is_at_least_once();
        capabilities.places_by_core = sink.places_by_core();
        capabilities.shared_files = sink.shared_files();

        // The default methods answer as if these were absent.
        capabilities.two_phase_commit = Some(self);
        capabilities.commit_recovery = Some(self);
    }
    fn accepts(&self, mode: ChangelogMode) -> bool {
        self[0].accepts(mode)
    }
    fn open(&self, init: CoreInit, schema: SchemaRef, mode: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        self[0].open(init, schema, mode)
    }
    fn target(&self) -> Option<String> {
        self[0].target()
    }
    fn begin(&self, run: &JobRun) -> Result<()> {
        self[0].begin(run)
    }
    fn end(&self) {
        self[0].end();
    }
    fn status(&self) -> ConnectorStatus {
        self[0].status()
    }
    fn notes(&self) -> Vec<String> {
        self[0].notes()
    }
    fn is_abandoned(&self) -> bool {
        self[0].is_abandoned()
    }
    fn needs_one_writer(&self) -> bool {
        self[0].needs_one_writer()
    }
}

#[doc(hidden)]
impl TwoPhaseCommit for Adapter {
    fn checkpoint_obstacle(&self) -> Option<Diagnostic> {
        self[0].checkpoint_obstacle()
    }
    fn begin_checkpoints(&self, job: &str, run: u64) -> Result<bool> {
        self[0].begin_checkpoints(job, run)
    }
    fn commit(&self, version: u64, pieces: &[String]) -> Result<()> {
        self[0].commit_version(version, pieces)
    }
    fn remove_uncommitted(&self) -> Result<()> {
        self[0].remove_uncommitted()
    }
    fn piece_bytes(&self, pieces: &[String]) -> u64 {
        self[0].piece_bytes(pieces)
    }
    fn holds_back(&self, pieces: &[String]) -> Result<bool> {
        self[0].holds_back(pieces)
    }
}

#[doc(hidden)]
impl CommitRecovery for Adapter {
    fn published_version(&self, run: &JobRun) -> Result<Option<u64>> {
        self[0].published_version(run)
    }
    fn commit_earlier(&self, earlier: &RunCheckpoints, pieces: &[String]) -> Result<()> {
        self[0].commit_earlier(earlier, pieces)
    }
    fn remove_uncommitted_of(&self, job: &str) -> Result<()> {
        self[0].remove_uncommitted_of(job)
    }
    fn take_missing_output(&self) -> Option<Diagnostic> {
        self[0].take_missing_output()
    }
}
