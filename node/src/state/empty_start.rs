//! Warns when a job starts with empty state although its volume has a checkpoint. Without a start order, a job with another number
//! of cores is another revision, like one with other statements.

use std::path::{Path, PathBuf};

use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::runtime::restore::StoredCheckpoint;
use tiderace_engine::runtime::{CheckpointOptions, RunOptions, find_checkpoint};

use crate::text::counted;

/// `tiderace run` keeps its checkpoints in the directory itself, where no worker looks. Fails if `must_keep`, and otherwise warns.
pub(super) fn check_checkpoint_of_run(directory: &Path, must_keep: bool) -> Result<(), Diagnostic> {
    let Ok(Some(_)) = StoredCheckpoint::open(directory) else { return Ok(()) };
    let message = format!("{} has a checkpoint of `tiderace run`, from which a worker cannot resume", directory.display());
    let hint = "take a savepoint of it with `tiderace savepoint`, and restore the job from that";
    if must_keep {
        return Err(Diagnostic::new(Code::CheckpointMismatch, message).hint(hint));
    }
    tracing::warn!(code = %Code::CheckpointMismatch, hint, "starting with empty state: {message}");
    Ok(())
}

/// The numbers that a checkpoint depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JobSize {
    pub workers: usize,
    /// Of all workers together.
    pub all_cores: usize,
    pub max_parallelism: u32,
}

impl JobSize {
    pub fn has_checkpoint(self, options: &CheckpointOptions) -> bool {
        matches!(find_checkpoint(options, self.all_cores, self.max_parallelism), Ok(Some(_)))
    }

    /// Logs a warning if any revision in `directories` has a checkpoint.
    pub fn warn_of_unused_checkpoints(self, directories: &[PathBuf], definition: &str) {
        let options = |directory: &Path| CheckpointOptions {
            directory: directory.to_owned(),
            interval_ms: 0,
            definition: definition.to_owned(),
            reopens_finished: false,
        };

        let is_used = |revision: std::fs::DirEntry| {
            let found = find_checkpoint(&options(&revision.path()), self.all_cores, self.max_parallelism);
            found.map_or_else(|error| error.code == Code::CheckpointMismatch, |found| found.is_some())
        };
        let has_revisions = |directory: &&PathBuf| std::fs::read_dir(directory).into_iter().flatten().flatten().any(is_used);
        let Some(directory) = directories.iter().find(has_revisions) else { return };

        let was_run_on = |all_cores: &usize| {
            let revision = options(directory).for_revision(*all_cores, self.max_parallelism);
            revision.is_ok_and(|revision| Self { all_cores: *all_cores, ..self }.has_checkpoint(&revision))
        };
        let origin = match (1..=RunOptions::CORES_MAX).find(was_run_on) {
            Some(cores) => format!("was taken on {} in total", counted(cores as u64, "core")),
            None => "belongs to another revision of the job".to_owned(),
        };
        tracing::warn!(
            code = %Code::CheckpointMismatch,
            hint = "to resume from that checkpoint, restart with the previous job, --workers and resources.cpu",
            "starting with empty state and {} on {}: the checkpoint in {} {origin}",
            counted(self.all_cores as u64, "core"),
            counted(self.workers as u64, "worker"),
            directory.display(),
        );
    }
}
