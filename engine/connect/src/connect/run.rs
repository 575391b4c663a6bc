//! What sources and sinks learn of the run of their job, and what they tell of themselves.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use super::Position;

/// Whether a job is ending.
pub trait RunFlags: fmt::Debug + Send + Sync {
    /// See [`JobRun::is_aborted`].
    fn is_aborted(&self) -> bool;
    /// See [`JobRun::is_stopped`].
    fn is_stopped(&self) -> bool;
}

/// One run of a job, as one source or sink sees it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct JobRun {
    /// The user's name of the job.
    pub name: String,
    /// How many cores it has.
    pub cores: usize,
    /// Its memory budget over all cores.
    pub memory_bytes: usize,
    /// What one source or sink may hold of records on their way, over all cores.
    pub buffer_bytes: usize,
    /// `None`: it keeps none.
    pub checkpoints: Option<RunCheckpoints>,
    flags: Option<Arc<dyn RunFlags>>,
}

impl JobRun {
    /// A run without checkpoints.
    #[must_use]
    pub fn new(name: &str, cores: usize, memory_bytes: usize, flags: Arc<dyn RunFlags>) -> Self {
        Self { name: name.to_owned(), cores, memory_bytes, buffer_bytes: 0, checkpoints: None, flags: Some(flags) }.shared_by(1)
    }

    /// The same with so many sources and sinks that buffer records. Together they get a third of what state gets, which in a pod is half of
    /// what state leaves.
    #[must_use]
    pub fn shared_by(self, tables: usize) -> Self {
        Self { buffer_bytes: self.memory_bytes / 3 / tables.max(1), ..self }
    }

    /// The same with checkpoints.
    #[must_use]
    pub fn with_checkpoints(&self, checkpoints: RunCheckpoints) -> Self {
        Self { checkpoints: Some(checkpoints), ..self.clone() }
    }

    /// Whether the job ends at once. Whoever waits gives up then with TR-3006 or TR-3007, which doesn't count as a failure.
    #[must_use]
    pub fn is_aborted(&self) -> bool {
        self.flags.as_ref().is_some_and(|flags| flags.is_aborted())
    }

    /// Whether sources stop reading; sinks still write what was read.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.flags.as_ref().is_some_and(|flags| flags.is_stopped())
    }
}

/// The checkpoints of a job, as one source or sink sees them.
#[derive(Clone, Debug, Default)]
pub struct RunCheckpoints {
    /// The job's name among all jobs; it lasts as long as the directory of its checkpoints.
    pub job: String,
    /// The checkpoint that the job goes on from; 0: none.
    pub version: u64,
    /// A folder of the table's own beside the checkpoints. It may not exist yet.
    pub folder: PathBuf,
    /// The positions of all cores in that checkpoint, for a source that [follows checkpoints](super::Source::follows_checkpoints).
    pub positions: Vec<Position>,
}

/// How a source or sink stands with its foreign system.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectorStatus {
    /// Records that a source has yet to read, or a sink to send.
    pub behind: Option<u64>,
    /// What it waits for, such as a server that is away.
    pub waits_for: Option<String>,
    /// Records that became no rows since the start, by cause.
    pub counts: Vec<(&'static str, u64)>,
}

/// A source's place in a server's log. The server keeps the log from there on, also while the job doesn't run.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Slot {
    /// The slot and its server, for messages.
    pub name: String,
    /// How much log the server kept for it when it was last asked.
    pub retained_bytes: u64,
}

impl Slot {
    /// Both.
    #[must_use]
    pub fn new(name: String, retained_bytes: u64) -> Self {
        Self { name, retained_bytes }
    }
}
