//! The type behind a [`SourceRef`]. Released signatures name it, so it stays although connectors implement [`PlannedSource`].

use std::any::Any;

use arrow::datatypes::SchemaRef;
use datafusion::common::ScalarValue;

use crate::connect::composite::Continuation;
#[cfg(doc)]
use crate::connect::{
    CheckpointListener, KnownInput, LinkedSource, LookupSource, PeerMessages, Pushdown, ReplicationSlot, Resumable,
    SourceCapabilities,
};
use crate::connect::{
    ConnectorStatus, CoreInit, JobRun, PlannedSource, Position, Ring, ScanHints, Slot, SourceReader, SourceRef, lookup,
};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::CoreId;

/// A source with all capabilities in one trait. New sources implement [`PlannedSource`], which provides this trait.
pub trait Source: std::fmt::Debug + Send + Sync {
    /// See [`PlannedSource::schema`].
    fn schema(&self) -> SchemaRef;
    /// See [`SourceCapabilities::is_bounded`].
    fn is_bounded(&self) -> bool;
    /// See [`SourceCapabilities::is_append_only`].
    fn is_append_only(&self) -> bool;
    /// See [`SourceCapabilities::ring`].
    fn ring(&self) -> Ring;
    /// See [`KnownInput::rows_hint`].
    fn rows_hint(&self) -> Option<u64> {
        None
    }
    /// See [`Pushdown::restrict`].
    fn restrict(&self, _column: usize, _values: &[ScalarValue]) -> Option<SourceRef> {
        None
    }
    /// See [`Pushdown::with_hints`].
    #[doc(hidden)]
    fn with_hints(&self, _hints: &ScanHints) -> Result<Option<SourceRef>> {
        Ok(None)
    }
    /// See [`KnownInput::bytes_hint`].
    fn bytes_hint(&self) -> Option<u64> {
        None
    }
    /// See [`LookupSource::lookup`].
    fn lookup(&self, _key: &[usize]) -> Result<Option<lookup::LookupRef>> {
        Ok(None)
    }
    /// See [`LookupSource::snapshot`].
    fn snapshot(&self) -> Result<Option<lookup::Snapshot>> {
        Ok(None)
    }
    /// See [`SourceCapabilities::has_immutable_snapshots`].
    fn has_immutable_snapshots(&self) -> bool {
        false
    }
    /// See [`SourceCapabilities::time_digits`].
    fn time_digits(&self) -> Option<u8> {
        None
    }
    /// See [`PlannedSource::notes`].
    fn notes(&self) -> Vec<String> {
        Vec::new()
    }
    /// See [`Resumable`].
    fn is_resumable(&self) -> bool {
        false
    }
    /// See [`Resumable::checkpoint_obstacle`].
    fn checkpoint_obstacle(&self) -> Option<Diagnostic> {
        None
    }
    /// See [`ReplicationSlot::has_slot`].
    fn has_slot(&self) -> bool {
        false
    }
    /// See [`Resumable::redistribute`].
    fn redistribute(&self, _positions: &[Position], _cores: usize, _workers: usize) -> Result<Vec<Position>> {
        cannot_redistribute()
    }
    /// See [`Resumable::check_positions`].
    fn check_positions(&self, _positions: &[Position], _is_new_job: bool) -> Result<()> {
        Ok(())
    }
    /// See [`SourceCapabilities::marks_unchanged`].
    fn marks_unchanged(&self) -> bool {
        false
    }
    /// See [`SourceCapabilities::supports_workers`].
    fn supports_workers(&self) -> bool {
        false
    }
    /// See [`KnownInput::input_digest`].
    fn input_digest(&self) -> Option<u64> {
        None
    }
    /// See [`KnownInput::fixed_splits`].
    fn fixed_splits(&self, _cores: usize) -> Option<Vec<CoreId>> {
        None
    }
    /// The source as its own type, so that sources of one connector can find each other in [`Self::link`].
    fn as_any(&self) -> Option<&dyn Any> {
        None
    }
    /// See [`SourceCapabilities::continuation`].
    #[doc(hidden)]
    fn as_continuation(&self) -> Option<&dyn Continuation> {
        None
    }
    /// See [`LinkedSource::link`].
    fn link(&self, _sources: &[&dyn Source], _sinks: &[&str]) -> Vec<Diagnostic> {
        Vec::new()
    }
    /// See [`LinkedSource::lockstep_group`].
    fn lockstep_group(&self) -> Option<usize> {
        None
    }
    /// See [`SourceCapabilities::has_transactions`].
    fn has_transactions(&self) -> bool {
        false
    }
    /// See [`CheckpointListener::is_consistent`].
    fn is_consistent(&self, _positions: &[Position]) -> bool {
        true
    }
    /// See [`PeerMessages::take_peer_messages`].
    fn take_peer_messages(&self) -> Vec<(usize, Vec<u8>)> {
        Vec::new()
    }
    /// See [`PeerMessages::receive_peer_message`].
    fn receive_peer_message(&self, _from: usize, _message: &[u8]) -> Result<()> {
        Ok(())
    }
    /// See [`PlannedSource::begin`].
    fn begin(&self, _run: &JobRun) -> Result<()> {
        Ok(())
    }
    /// See [`PlannedSource::watermark_reached`].
    fn watermark_reached(&self, _watermark_us: i64) {}
    /// See [`PlannedSource::end`].
    fn end(&self) {}
    /// See [`CheckpointListener`].
    fn follows_checkpoints(&self) -> bool {
        false
    }
    /// See [`CheckpointListener::checkpointed`].
    fn checkpointed(&self, _positions: &[Position]) -> Result<()> {
        Ok(())
    }
    /// See [`PlannedSource::status`].
    fn status(&self) -> ConnectorStatus {
        ConnectorStatus::default()
    }
    /// See [`PlannedSource::assigned_splits`].
    fn assigned_splits(&self) -> Vec<String> {
        Vec::new()
    }
    /// See [`ReplicationSlot::slot`].
    fn slot(&self) -> Option<Slot> {
        None
    }
    /// See [`ReplicationSlot::drop_slot`].
    fn drop_slot(&self) -> Result<Option<String>> {
        Ok(None)
    }
    /// See [`PlannedSource::open`].
    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>>;
    /// See [`PlannedSource::reopen`].
    fn reopen(&self, init: CoreInit, position: &Position) -> Result<Box<dyn SourceReader>> {
        let mut reader = self.open(init)?;
        reader.resume(position)?;
        Ok(reader)
    }
    /// `None` if the source implements this trait itself.
    #[doc(hidden)]
    fn as_planned(&self) -> Option<&dyn PlannedSource> {
        None
    }
}

pub(crate) fn cannot_redistribute() -> Result<Vec<Position>> {
    Err(Diagnostic::new(Code::CheckpointUnsupported, "the connector cannot move its positions to other cores")
        .hint("resume with the same number of cores and workers"))
}
