//! Whether a job in a pod keeps checkpoints, and where.

use std::path::{Component, Path, PathBuf};

use tiderace_engine::connect::{ReplicationSlot, Resumable, TwoPhaseCommit};
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::graph::{NodeSpec, Role};
use tiderace_engine::runtime::remote::is_remote;

use crate::job_file::JobFile;

/// The checkpoint directory of a job that names none, relative to the working directory.
pub const DIRECTORY_DEFAULT: &str = "checkpoints";

/// A folder relative to the working directory, or an `s3://` URL. Several workers always need checkpoints. A single one has them
/// if it has a volume and the job allows them.
pub fn directory(plan: &JobPlan, workers: usize, has_volume: bool) -> Option<PathBuf> {
    let is_default_on = || workers > 1 || has_volume && obstacle(plan).is_none();
    plan.settings.checkpoint_directory.clone().or_else(|| is_default_on().then(|| DIRECTORY_DEFAULT.into()))
}

/// Fails if the manifest turns off the checkpoints that the job has in `directory`.
pub fn check_allowed(file: &JobFile, directory: Option<&Path>) -> Result<(), Diagnostic> {
    if file.allows_checkpoints || directory.is_none() {
        return Ok(());
    }
    let message = "spec.storage.checkpoints is false, but the job sets 'checkpoint.directory' or has several workers";
    Err(Diagnostic::new(Code::InvalidConfig, message).hint("remove spec.storage.checkpoints"))
}

/// Fails if the job asks for copies of checkpoints that `directory` doesn't put on each worker's own volume.
pub fn check_copies(file: &JobFile, directory: Option<&Path>) -> Result<(), Diagnostic> {
    let (why, hint) = match directory {
        _ if file.copies <= 1 => return Ok(()),
        None => ("the job has no checkpoints".to_owned(), "remove spec.storage.copies"),
        Some(directory) if is_remote(directory) => (
            "'checkpoint.directory' is in a bucket, where every worker can read the checkpoints already".to_owned(),
            "remove spec.storage.copies, or remove 'checkpoint.directory' to use the workers' volumes",
        ),
        Some(directory) if !is_private(directory) => (
            format!("'checkpoint.directory' is '{}', which may be shared by the workers", directory.display()),
            "remove 'checkpoint.directory', or set it to a relative path without '..'",
        ),
        Some(_) => return Ok(()),
    };
    Err(Diagnostic::new(Code::InvalidConfig, format!("spec.storage.copies is {}, but {why}", file.copies)).hint(hint))
}

/// Fails if the job asks for failover with copies, and a sink writes to a folder that only its own pod can see.
pub fn check_takeover(plan: &JobPlan, file: &JobFile) -> Result<(), Diagnostic> {
    let Some(folders) = file.folders.as_ref().filter(|_| file.copies > 1 && file.replicas >= tiderace_runner::group::WORKERS_MIN)
    else {
        return Ok(());
    };

    let sinks = plan.graph.sinks();
    let mut written = sinks.iter().filter_map(|(name, sink)| Some((name, sink.capabilities().folder?)));
    let Some((sink, folder)) = written.find(|(_, folder)| !folders.may_outlive_job(folder)) else { return Ok(()) };

    let message = format!(
        "spec.storage.copies is {}, but sink `{sink}` writes to '{}', which is each worker's own, so no other can take it over",
        file.copies,
        folder.display()
    );

    let hint = "write to S3 or to a ReadWriteMany volume that spec.template mounts, or remove spec.storage.copies";
    Err(Diagnostic::new(Code::NeedsOneWorker, message).hint(hint))
}

/// The warning for a job that asks for more copies than it has workers.
pub fn too_many_copies(file: &JobFile) -> Option<Diagnostic> {
    let copies = file.copies;
    let workers = file.replicas;
    (copies > workers).then(|| {
        let message =
            format!("spec.storage.copies is {copies}, but spec.replicas is {workers}, and each worker keeps one copy at most");
        Diagnostic::new(Code::InvalidConfig, message).hint("add workers, or lower spec.storage.copies")
    })
}

/// The note for a job with `spec.storage` whose use of a database has changed since such jobs got checkpoints.
pub fn changed_meaning(plan: &JobPlan, file: &JobFile) -> Option<Diagnostic> {
    let is_by_default = !file.chooses_checkpoints
        && directory(plan, file.replicas, false) != directory(plan, file.replicas, file.has_checkpoint_volume());

    let change = |node: &NodeSpec| match &node.role {
        Role::Source(spec) if spec.source.capabilities().slot.is_some_and(ReplicationSlot::has_slot) => {
            Some(format!("source `{}` keeps a permanent replication slot", node.name))
        }
        Role::Sink(spec) if !spec.sink.capabilities().is_at_least_once && plan.connector_of(&node.name) == Some("jdbc") => {
            Some(format!("sink `{}` needs a table for its commits, or the right to create one", node.name))
        }
        _ => None,
    };

    let change = plan.graph.nodes.iter().find_map(change).filter(|_| is_by_default)?;
    let message = format!("spec.storage turns checkpoints on, unlike in version 0.1.0, so {change}");
    let hint = "set spec.storage.checkpoints to true to remove this note, or to false for a job that starts anew at each restart";
    Some(Diagnostic::new(Code::ChangedMeaning, message).hint(hint))
}

/// Whether two values of [`directory`] name the same place.
pub fn is_same_directory(a: &Path, b: &Path) -> bool {
    let in_pod = |directory: &Path| Path::new(tiderace_crds::admin::WORK_DIRECTORY).join(directory);
    in_pod(a) == in_pod(b)
}

/// Whether a directory is below the working directory. Any other may be on a volume that the workers share.
pub fn is_private(directory: &Path) -> bool {
    directory.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
}

/// Why the job cannot have checkpoints.
pub fn obstacle(plan: &JobPlan) -> Option<Diagnostic> {
    let of_node = |node: &NodeSpec| match &node.role {
        Role::Source(spec) if spec.source.capabilities().resumable.is_none() => Some(Diagnostic::new(
            Code::CheckpointUnsupported,
            format!("source `{}` cannot resume from a stored position", node.name),
        )),
        Role::Source(spec) => spec.source.capabilities().resumable.and_then(Resumable::checkpoint_obstacle),
        Role::Sink(spec) => spec.sink.capabilities().two_phase_commit.and_then(TwoPhaseCommit::checkpoint_obstacle),
        Role::Operator(_) | Role::Union => None,
    };
    plan.graph.nodes.iter().find_map(of_node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_may_be_spelled_in_several_ways() {
        let is_default = |other: &str| is_same_directory(Path::new(DIRECTORY_DEFAULT), Path::new(other));
        assert!(["checkpoints/", "./checkpoints", "/var/lib/tiderace/checkpoints"].into_iter().all(is_default));
        assert!(!["checkpoints/2", "/checkpoints", "s3://checkpoints"].into_iter().any(is_default));
    }
}
