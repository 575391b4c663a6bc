//! Adapts the released trait of sources to and from [`PlannedSource`].

use std::any::Any;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::common::ScalarValue;

use crate::connect::composite::Continuation;
use crate::connect::{
    CheckpointListener, ConnectorStatus, CoreInit, JobRun, KnownInput, LinkedSource, LookupSource, PeerMessages, PlannedSource,
    Position, Pushdown, ReplicationSlot, Resumable, Ring, ScanHints, Slot, SourceCapabilities, SourceReader, SourceRef, lookup,
};
use crate::error::{Diagnostic, Result};
use crate::ids::CoreId;
use crate::traits::any_source::{Source, cannot_redistribute};

impl dyn Source {
    /// The source as the engine calls it, whichever trait it implements.
    #[must_use]
    pub fn planned(self: &Arc<Self>) -> &dyn PlannedSource {
        let adapter: &Adapter = std::array::from_ref(self);
        self.as_planned().unwrap_or(adapter)
    }

    /// What the source [declares](PlannedSource::declare).
    #[must_use]
    pub fn capabilities(self: &Arc<Self>) -> SourceCapabilities<'_> {
        declared(self.planned())
    }
}

fn declared(source: &dyn PlannedSource) -> SourceCapabilities<'_> {
    let mut capabilities = SourceCapabilities::default();
    source.declare(&mut capabilities);
    capabilities
}

impl<T: PlannedSource> Source for T {
    fn schema(&self) -> SchemaRef {
        PlannedSource::schema(self)
    }
    fn is_bounded(&self) -> bool {
        declared(self).is_bounded
    }
    fn is_append_only(&self) -> bool {
        declared(self).is_append_only
    }
    fn ring(&self) -> Ring {
        declared(self).ring
    }
    fn rows_hint(&self) -> Option<u64> {
        declared(self).known_input?.rows_hint()
    }
    fn restrict(&self, column: usize, values: &[ScalarValue]) -> Option<SourceRef> {
        declared(self).pushdown?.restrict(column, values)
    }
    fn with_hints(&self, hints: &ScanHints) -> Result<Option<SourceRef>> {
        declared(self).pushdown.map_or(Ok(None), |source| source.with_hints(hints))
    }
    fn bytes_hint(&self) -> Option<u64> {
        declared(self).known_input?.bytes_hint()
    }
    fn lookup(&self, key: &[usize]) -> Result<Option<lookup::LookupRef>> {
        declared(self).lookups.map_or(Ok(None), |source| source.lookup(key))
    }
    fn snapshot(&self) -> Result<Option<lookup::Snapshot>> {
        declared(self).lookups.map_or(Ok(None), LookupSource::snapshot)
    }
    fn has_immutable_snapshots(&self) -> bool {
        declared(self).has_immutable_snapshots
    }
    fn time_digits(&self) -> Option<u8> {
        declared(self).time_digits
    }
    fn notes(&self) -> Vec<String> {
        PlannedSource::notes(self)
    }
    fn is_resumable(&self) -> bool {
        declared(self).resumable.is_some()
    }
    fn checkpoint_obstacle(&self) -> Option<Diagnostic> {
        declared(self).resumable?.checkpoint_obstacle()
    }
    fn has_slot(&self) -> bool {
        declared(self).slot.is_some_and(ReplicationSlot::has_slot)
    }
    fn redistribute(&self, positions: &[Position], cores: usize, workers: usize) -> Result<Vec<Position>> {
        declared(self).resumable.map_or_else(cannot_redistribute, |source| source.redistribute(positions, cores, workers))
    }
    fn check_positions(&self, positions: &[Position], is_new_job: bool) -> Result<()> {
        declared(self).resumable.map_or(Ok(()), |source| source.check_positions(positions, is_new_job))
    }
    fn marks_unchanged(&self) -> bool {
        declared(self).marks_unchanged
    }
    fn supports_workers(&self) -> bool {
        declared(self).supports_workers
    }
    fn input_digest(&self) -> Option<u64> {
        declared(self).known_input?.input_digest()
    }
    fn fixed_splits(&self, cores: usize) -> Option<Vec<CoreId>> {
        declared(self).known_input?.fixed_splits(cores)
    }
    fn as_any(&self) -> Option<&dyn Any> {
        match declared(self).linked.and_then(LinkedSource::delegate) {
            Some(nested) => nested.as_any(),
            None => Some(self),
        }
    }
    fn as_continuation(&self) -> Option<&dyn Continuation> {
        declared(self).continuation
    }
    fn link(&self, sources: &[&dyn Source], sinks: &[&str]) -> Vec<Diagnostic> {
        declared(self).linked.map(|source| source.link(sources, sinks)).unwrap_or_default()
    }
    fn lockstep_group(&self) -> Option<usize> {
        declared(self).linked?.lockstep_group()
    }
    fn has_transactions(&self) -> bool {
        declared(self).has_transactions
    }
    fn is_consistent(&self, positions: &[Position]) -> bool {
        declared(self).checkpoint_listener.is_none_or(|source| source.is_consistent(positions))
    }
    fn take_peer_messages(&self) -> Vec<(usize, Vec<u8>)> {
        declared(self).peer_messages.map(PeerMessages::take_peer_messages).unwrap_or_default()
    }
    fn receive_peer_message(&self, from: usize, message: &[u8]) -> Result<()> {
        declared(self).peer_messages.map_or(Ok(()), |source| source.receive_peer_message(from, message))
    }
    fn begin(&self, run: &JobRun) -> Result<()> {
        PlannedSource::begin(self, run)
    }
    fn watermark_reached(&self, watermark_us: i64) {
        PlannedSource::watermark_reached(self, watermark_us);
    }
    fn end(&self) {
        PlannedSource::end(self);
    }
    fn follows_checkpoints(&self) -> bool {
        declared(self).checkpoint_listener.is_some()
    }
    fn checkpointed(&self, positions: &[Position]) -> Result<()> {
        declared(self).checkpoint_listener.map_or(Ok(()), |source| source.checkpointed(positions))
    }
    fn status(&self) -> ConnectorStatus {
        PlannedSource::status(self)
    }
    fn assigned_splits(&self) -> Vec<String> {
        PlannedSource::assigned_splits(self)
    }
    fn slot(&self) -> Option<Slot> {
        declared(self).slot?.slot()
    }
    fn drop_slot(&self) -> Result<Option<String>> {
        declared(self).slot.map_or(Ok(None), ReplicationSlot::drop_slot)
    }
    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        PlannedSource::open(self, init)
    }
    fn reopen(&self, init: CoreInit, position: &Position) -> Result<Box<dyn SourceReader>> {
        PlannedSource::reopen(self, init, position)
    }
    fn as_planned(&self) -> Option<&dyn PlannedSource> {
        Some(self)
    }
}

/// Wraps a source that implements [`Source`] itself. Unlike a newtype, an array can be borrowed from its element in safe code.
type Adapter = [SourceRef; 1];

#[doc(hidden)]
impl PlannedSource for Adapter {
    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        let [source] = self;
        capabilities.ring = source.ring();
        capabilities.is_bounded = source.is_bounded();
        capabilities.is_append_only = source.is_append_only();
        capabilities.supports_workers = source.supports_workers();
        capabilities.has_transactions = source.has_transactions();
        capabilities.marks_unchanged = source.marks_unchanged();
        capabilities.has_immutable_snapshots = source.has_immutable_snapshots();
        capabilities.time_digits = source.time_digits();
        capabilities.continuation = source.as_continuation();

        if source.is_resumable() {
            capabilities.resumable = Some(self);
        }

        if source.follows_checkpoints() {
            capabilities.checkpoint_listener = Some(self);
        }

        // The default methods answer as if these were absent.
        capabilities.slot = Some(self);
        capabilities.peer_messages = Some(self);
        capabilities.pushdown = Some(self);
        capabilities.lookups = Some(self);
        capabilities.known_input = Some(self);
        capabilities.linked = Some(self);
    }
    fn schema(&self) -> SchemaRef {
        self[0].schema()
    }
    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        self[0].open(init)
    }
    fn reopen(&self, init: CoreInit, position: &Position) -> Result<Box<dyn SourceReader>> {
        self[0].reopen(init, position)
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
    fn assigned_splits(&self) -> Vec<String> {
        self[0].assigned_splits()
    }
    fn watermark_reached(&self, watermark_us: i64) {
        self[0].watermark_reached(watermark_us);
    }
}

#[doc(hidden)]
impl Resumable for Adapter {
    fn redistribute(&self, positions: &[Position], cores: usize, workers: usize) -> Result<Vec<Position>> {
        self[0].redistribute(positions, cores, workers)
    }
    fn check_positions(&self, positions: &[Position], is_new_job: bool) -> Result<()> {
        self[0].check_positions(positions, is_new_job)
    }
    fn checkpoint_obstacle(&self) -> Option<Diagnostic> {
        self[0].checkpoint_obstacle()
    }
}

#[doc(hidden)]
impl CheckpointListener for Adapter {
    fn checkpointed(&self, positions: &[Position]) -> Result<()> {
        self[0].checkpointed(positions)
    }
    fn is_consistent(&self, positions: &[Position]) -> bool {
        self[0].is_consistent(positions)
    }
}

#[doc(hidden)]
impl ReplicationSlot for Adapter {
    fn has_slot(&self) -> bool {
        self[0].has_slot()
    }
    fn slot(&self) -> Option<Slot> {
        self[0].slot()
    }
    fn drop_slot(&self) -> Result<Option<String>> {
        self[0].drop_slot()
    }
}

#[doc(hidden)]
impl PeerMessages for Adapter {
    fn take_peer_messages(&self) -> Vec<(usize, Vec<u8>)> {
        self[0].take_peer_messages()
    }
    fn receive_peer_message(&self, from: usize, message: &[u8]) -> Result<()> {
        self[0].receive_peer_message(from, message)
    }
}

#[doc(hidden)]
impl Pushdown for Adapter {
    fn restrict(&self, column: usize, values: &[ScalarValue]) -> Option<SourceRef> {
        self[0].restrict(column, values)
    }
    fn with_hints(&self, hints: &ScanHints) -> Result<Option<SourceRef>> {
        self[0].with_hints(hints)
    }
}

#[doc(hidden)]
impl LookupSource for Adapter {
    fn lookup(&self, key: &[usize]) -> Result<Option<lookup::LookupRef>> {
        self[0].lookup(key)
    }
    fn snapshot(&self) -> Result<Option<lookup::Snapshot>> {
        self[0].snapshot()
    }
}

#[doc(hidden)]
impl KnownInput for Adapter {
    fn rows_hint(&self) -> Option<u64> {
        self[0].rows_hint()
    }
    fn bytes_hint(&self) -> Option<u64> {
        self[0].bytes_hint()
    }
    fn input_digest(&self) -> Option<u64> {
        self[0].input_digest()
    }
    fn fixed_splits(&self, cores: usize) -> Option<Vec<CoreId>> {
        self[0].fixed_splits(cores)
    }
}

#[doc(hidden)]
impl LinkedSource for Adapter {
    fn link(&self, sources: &[&dyn Source], sinks: &[&str]) -> Vec<Diagnostic> {
        self[0].link(sources, sinks)
    }
    fn lockstep_group(&self) -> Option<usize> {
        self[0].lockstep_group()
    }
}
