//! How part files become visible, in a local folder or on S3.

use std::fmt::Debug;
use std::path::{Path, PathBuf};

use crate::builtin::filesystem::part::PartFile;
use crate::connect::exactly_once::{self, History, Record, Stage};
use crate::connect::{ConnectorStatus, JobRun, RunCheckpoints};
use crate::error::{Code, Diagnostic, Result};

/// Where a sink's files go. A `path` is a file's final name, and starts with [`Self::root`]. Methods without a comment are those
/// of the sink's traits.
pub(super) trait Destination: Debug + Send + Sync {
    /// The table's folder or URL.
    fn root(&self) -> &Path;
    fn folder(&self) -> Option<&Path>;
    fn begin(&self, run: &JobRun) -> Result<()>;
    fn open(&self) {}
    fn end(&self) {}
    fn status(&self) -> ConnectorStatus {
        ConnectorStatus::default()
    }
    /// The local folder and name under which a part is written.
    fn local_name(&self, folder: &Path, name: &str) -> Result<(PathBuf, String)>;
    /// Completes a part and makes it visible, in a job without checkpoints.
    fn publish(&self, part: PartFile, path: &Path) -> Result<()>;
    /// Completes a part, and returns the piece by which [`Self::commit`] makes it visible. The piece ends with the file's name.
    fn prepare(&self, part: PartFile, path: &Path) -> Result<String>;
    /// Durably creates an empty file.
    fn create_empty(&self, path: &Path) -> Result<()>;
    fn commit(&self, job: Option<&str>, pieces: &[String]) -> Result<()>;
    fn commit_earlier(&self, _earlier: &RunCheckpoints, _pieces: &[String]) -> Result<()> {
        Ok(())
    }
    fn take_missing_output(&self) -> Option<Diagnostic> {
        None
    }
    fn piece_bytes(&self, pieces: &[String]) -> u64;
    fn published_version(&self, job: &str) -> Result<u64>;
    fn remove_uncommitted(&self, job: &str, run: u64, held: &[String]) -> Result<()>;
    fn remove_uncommitted_of(&self, _job: &str) -> Result<()> {
        Ok(())
    }
}

/// The name prefix of all parts of a job that keeps checkpoints.
pub(super) fn parts_of(job: &str) -> String {
    format!("part-{job}-")
}

/// The checkpoint that a part file belongs to.
pub(super) fn version_of(name: &str) -> Option<u64> {
    name.rsplit_once("-v")?.1.split('.').next()?.parse().ok()
}

/// Refuses to resume from a checkpoint that is older than the job's `newest` published one, such as a restored backup. `prefix`
/// is a glob for the start of the names of the job's files.
pub(super) fn check_published(root: &Path, prefix: &str, newest: u64, version: u64) -> Result<()> {
    // Readers may move files away, so the folder tells nothing of a loss.
    let history = History { sent: 0, newest: version, stage: Stage::Unclaimed };
    let Err(refusal) = exactly_once::decide(Some(Record::at(newest)), history, version) else { return Ok(()) };

    Err(refusal.diagnose(Code::SinkFenced, format_args!("folder '{}'", root.display())).hint(format!(
        "use the newest checkpoint directory; if it is lost, move the files '{prefix}*-vN*' with N above {version} out of the \
         folder, and the job writes their rows again"
    )))
}
