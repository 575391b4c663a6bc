//! The replication slots of a job's sources.

use tiderace_engine::connect::{Slot, SourceRef};
use tiderace_engine::error::Diagnostic;
use tiderace_engine::runtime::graph::Graph;

/// The sources that may have a slot, by name.
#[derive(Clone, Debug, Default)]
pub struct Slots(Vec<(String, SourceRef)>);

impl Slots {
    pub fn of(graph: &Graph) -> Self {
        // A slot advances with checkpoints. Other sources are freed with their job.
        let followers = graph.sources().filter(|(_, source)| source.capabilities().checkpoint_listener.is_some());
        Self(followers.map(|(name, source)| (name.to_owned(), source.clone())).collect())
    }

    /// The slots that this run has acquired, by source.
    pub fn taken(&self) -> Vec<(String, Slot)> {
        self.0.iter().filter_map(|(name, source)| Some((name.clone(), source.capabilities().slot?.slot()?))).collect()
    }

    /// Tries to drop every slot, even if some fail.
    pub fn drop_all(&self) -> Vec<Result<String, Diagnostic>> {
        self.0.iter().filter_map(|(_, source)| source.capabilities().slot?.drop_slot().transpose()).collect()
    }
}
