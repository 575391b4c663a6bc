//! Sinks that a restarted job can do without for a while, so that a target that is down doesn't hold up a failover.

use arrow::datatypes::SchemaRef;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::connect::{ChangelogMode, CoreInit, JobRun, SinkWriter};
use crate::error::Result;
use crate::table_files;

/// Holds what a sink's writers need to know about the target.
const FILE: &str = "writers-1";

/// Opens a writer, like [`PlannedSink::open`](crate::connect::PlannedSink::open).
pub type OpenWriter = Box<dyn Fn(CoreInit, SchemaRef, ChangelogMode) -> Result<Box<dyn SinkWriter>> + Send + Sync>;

/// A sink that can fill its [outbox](crate::outbox) without its target. Its commits must
/// [note what they have sent](crate::outbox::Outbox::note_sent).
pub trait OfflineOutbox {
    /// Called instead of all other steps of a run, on a worker that gets the sink's rows. `None` if no earlier run has
    /// [recorded](remember) what the writers need.
    fn offline_writers(&self, run: &JobRun) -> Result<Option<OpenWriter>>;
}

/// Records what the writers need to know about the target. Does nothing in a job that has no failover.
pub fn remember(run: &JobRun, target: &impl Serialize) -> Result<()> {
    match run.checkpoints.as_ref().filter(|_| run.workers() > 1) {
        Some(checkpoints) => table_files::write_checked(&checkpoints.folder, FILE, target),
        None => Ok(()),
    }
}

/// What the last run that reached the target has [recorded](remember).
pub fn recall<T: DeserializeOwned>(run: &JobRun) -> Result<Option<T>> {
    run.checkpoints.as_ref().map_or(Ok(None), |checkpoints| table_files::read_checked(&checkpoints.folder, FILE))
}
