//! The type behind a [`SinkRef`]. Released signatures name it, so it stays although connectors implement [`PlannedSink`].

use std::path::Path;
use std::time::Duration;

use arrow::datatypes::SchemaRef;

use crate::connect::{ChangelogMode, ConnectorStatus, CoreInit, JobRun, PlannedSink, Ring, RunCheckpoints, SinkWriter};
#[cfg(doc)]
use crate::connect::{CommitRecovery, SinkCapabilities, SinkRef, TwoPhaseCommit};
use crate::error::{Diagnostic, Result};

/// A sink with all capabilities in one trait. New sinks implement [`PlannedSink`], which provides this trait.
pub trait Sink: std::fmt::Debug + Send + Sync {
    /// See [`SinkCapabilities::writes_stdout`].
    fn writes_stdout(&self) -> bool {
        false
    }
    /// See [`SinkCapabilities::folder`].
    fn folder(&self) -> Option<&Path> {
        None
    }
    /// See [`PlannedSink::target`].
    fn target(&self) -> Option<String> {
        self.folder().map(|folder| format!("folder '{}'", folder.display()))
    }
    /// See [`PlannedSink::is_abandoned`].
    fn is_abandoned(&self) -> bool {
        false
    }
    /// See [`PlannedSink::accepts`].
    fn accepts(&self, mode: ChangelogMode) -> bool;
    /// See [`PlannedSink::notes`].
    fn notes(&self) -> Vec<String> {
        Vec::new()
    }
    /// See [`SinkCapabilities::rejects_rows`].
    fn rejects_rows(&self) -> bool {
        false
    }
    /// See [`SinkCapabilities::ring`].
    fn ring(&self) -> Ring;
    /// See [`SinkCapabilities::supports_workers`].
    fn supports_workers(&self) -> bool {
        false
    }
    /// See [`SinkCapabilities::stores_by_key`].
    fn stores_by_key(&self) -> bool {
        false
    }
    /// See [`SinkCapabilities::updates_columns`].
    fn updates_columns(&self) -> bool {
        false
    }
    /// See [`PlannedSink::needs_one_writer`].
    fn needs_one_writer(&self) -> bool {
        false
    }
    /// See [`SinkCapabilities::needs_one_publisher`].
    fn needs_one_publisher(&self) -> bool {
        false
    }
    /// See [`SinkCapabilities::commits_globally`].
    fn commits_globally(&self) -> bool {
        false
    }
    /// See [`SinkCapabilities::checkpoint_interval`].
    fn checkpoint_interval(&self) -> Option<Duration> {
        None
    }
    /// See [`SinkCapabilities::may_hold_back`].
    fn may_hold_back(&self) -> bool {
        false
    }
    /// See [`SinkCapabilities::stores_instants`].
    fn stores_instants(&self) -> bool {
        false
    }
    /// See [`PlannedSink::begin`].
    fn begin(&self, _run: &JobRun) -> Result<()> {
        Ok(())
    }
    /// See [`PlannedSink::end`].
    fn end(&self) {}
    /// See [`PlannedSink::status`].
    fn status(&self) -> ConnectorStatus {
        ConnectorStatus::default()
    }
    /// See [`TwoPhaseCommit::checkpoint_obstacle`].
    fn checkpoint_obstacle(&self) -> Option<Diagnostic> {
        None
    }
    /// See [`SinkCapabilities::is_at_least_once`].
    fn is_at_least_once(&self) -> bool {
        false
    }
    /// See [`TwoPhaseCommit::begin_checkpoints`].
    fn begin_checkpoints(&self, _job: &str, _run: u64) -> Result<bool> {
        Ok(false)
    }
    /// [`Self::commit_version`] for a sink that has no use for the version. Not called without parts.
    fn commit(&self, _pieces: &[String]) -> Result<()> {
        Ok(())
    }
    /// See [`TwoPhaseCommit::commit`].
    fn commit_version(&self, _version: u64, pieces: &[String]) -> Result<()> {
        if pieces.is_empty() { Ok(()) } else { self.commit(pieces) }
    }
    /// See [`CommitRecovery::take_missing_output`].
    fn take_missing_output(&self) -> Option<Diagnostic> {
        None
    }
    /// See [`TwoPhaseCommit::piece_bytes`].
    fn piece_bytes(&self, _pieces: &[String]) -> u64 {
        0
    }
    /// See [`CommitRecovery::published_version`].
    fn published_version(&self, _run: &JobRun) -> Result<Option<u64>> {
        Ok(None)
    }
    /// See [`SinkCapabilities::places_by_core`].
    fn places_by_core(&self) -> Option<&str> {
        None
    }
    /// See [`SinkCapabilities::shared_files`].
    fn shared_files(&self) -> &[&str] {
        &[]
    }
    /// See [`TwoPhaseCommit::holds_back`].
    fn holds_back(&self, _pieces: &[String]) -> Result<bool> {
        Ok(false)
    }
    /// See [`CommitRecovery::commit_earlier`].
    fn commit_earlier(&self, _earlier: &RunCheckpoints, _pieces: &[String]) -> Result<()> {
        Ok(())
    }
    /// See [`TwoPhaseCommit::remove_uncommitted`].
    fn remove_uncommitted(&self) -> Result<()> {
        Ok(())
    }
    /// See [`CommitRecovery::remove_uncommitted_of`].
    fn remove_uncommitted_of(&self, _job: &str) -> Result<()> {
        Ok(())
    }
    /// See [`PlannedSink::open`].
    fn open(&self, init: CoreInit, schema: SchemaRef, mode: ChangelogMode) -> Result<Box<dyn SinkWriter>>;
    /// `None` if the sink implements this trait itself.
    #[doc(hidden)]
    fn as_planned(&self) -> Option<&dyn PlannedSink> {
        None
    }
}
