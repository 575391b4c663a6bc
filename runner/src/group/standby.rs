//! Runs lost workers beside this process's own, each on a thread and from a copy of its volume: this worker's, or the bucket's.
//!
//! Such a worker never ends the process. If it fails, the process gives up its lease, and the job waits as without failover.

use std::path::PathBuf;
use std::thread::{self, Scope};

use tiderace_base::error::{Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_runtime::runtime::remote::{WorkingDirectory, location_of};
use tiderace_runtime::runtime::restore::worker_volume;
use tiderace_runtime::runtime::{RunOptions, Worker};

use super::leases::{LeaseId, Leases};
use super::member::LeaseHolder;
use super::{Failover, Group, Member, PreparedBucket};
use crate::runner::IDLE_POLL_INTERVAL;
use crate::{RunEnd, Runner, StopSignal};

/// Where the volumes of lost workers are, relative to the working directory.
const DIRECTORY: &str = ".guests";
/// Plans of deeply nested SQL need a large stack.
const STACK_BYTES: usize = 16 << 20;

/// Logs the progress of a download.
pub(super) fn log(text: &str) {
    tracing::info!("{text}");
}

pub(super) fn prepare(group: &Group, failover: &Failover<'_>) {
    // What a killed process has left only takes space.
    let _absent = std::fs::remove_dir_all(failover.work.join(DIRECTORY));
    if let Err(error) = failover.output.check_paths(failover.work) {
        group.refuse_takeovers(&error);
    }
}

/// Runs worker `ordinal` whenever this process holds its lease, until [`Group::stop_takeovers`].
pub(super) fn spawn<'s>(
    scope: &'s Scope<'s, '_>,
    options: &'s RunOptions,
    member: &'s Member<'s>,
    failover: &'s Failover<'s>,
    ordinal: usize,
) {
    let group = member.group;
    let mut identity = None;
    let stand_by = move || {
        while !group.has_stopped_takeovers() {
            group.announce();
            if group.leases().of(ordinal).is_some()
                && let Err(error) = take_over(options.clone(), member, failover, ordinal, &mut identity)
            {
                group.pause_takeovers(&error);
            }
            let before = group.leases();
            group.pause(IDLE_POLL_INTERVAL, &|| group.leases() != before);
        }
    };

    if let Err(error) =
        thread::Builder::new().name(format!("standby-{ordinal}")).stack_size(STACK_BYTES).spawn_scoped(scope, stand_by)
    {
        tracing::warn!(%error, "cannot start a thread for worker {ordinal}; this process takes over from no worker");
        group.stop_takeovers();
    }
}

/// Runs a worker until its lease moves on. `identity` outlasts a failed attempt, as the lease may.
fn take_over(
    mut options: RunOptions,
    member: &Member<'_>,
    failover: &Failover<'_>,
    ordinal: usize,
    identity: &mut Option<(LeaseId, Worker)>,
) -> Result<()> {
    let group = member.group;
    failover.output.check_markers(group)?;

    let location = failover.mirror.map(|mirror| location_of(mirror.path()));
    let source = location.as_ref().map_or_else(|| "its copies".to_owned(), |location| location.display().to_string());
    tracing::warn!("worker {ordinal} is lost: taking over from it, with its state from {source}");

    let work = failover.work.join(DIRECTORY);
    let workers = member.group.workers;
    let (prepared, refresh) = group.absent.take_bucket(ordinal).map(|bucket| (bucket.mirror, bucket.refresh)).unzip();
    let download = |location: PathBuf| WorkingDirectory::of_worker(&location, &work, workers, ordinal, &log);
    let mirror = prepared.map(Ok).or_else(|| location.map(download)).transpose()?;
    if let Some(checkpoints) = &mut options.checkpoints {
        let in_bucket = mirror.as_ref().map(|mirror| worker_volume(mirror.path(), ordinal));
        let in_copy = || member.group.copies().map(|copies| copies.path_of(ordinal, &checkpoints.directory));
        checkpoints.directory = in_bucket.or_else(in_copy).ok_or_else(|| Diagnostic::internal("a failover has no source"))?;
        lock(&group.volumes).insert(ordinal, checkpoints.directory.clone());
    }

    let ended = {
        let mut catch_up = |_: &Leases| {
            let Some(mirror) = &mirror else { return Ok(()) };
            mirror.catch_up(true, &log)?;
            refresh.as_ref().map_or(Ok(()), |refresh| refresh(mirror))
        };
        let mut holder = LeaseHolder::new(member, ordinal, mirror.as_ref(), &mut catch_up);
        holder.identity = identity.take();
        let ended = Runner::new(options, &StopSignal::default()).run(&mut holder, &mut *(failover.events_of)(ordinal));
        *identity = holder.identity.take();
        ended
    };

    let result = ended.and_then(|(end, run)| {
        // A stuck thread could still write to the folder that the next takeover would use.
        if run.is_some_and(|run| run.job.has_stuck_threads()) || matches!(end, RunEnd::Finished | RunEnd::Ordered(_)) {
            member.group.stop_takeovers();
        }
        if let RunEnd::Failed(error) = end { Err(error) } else { Ok(()) }
    });

    tracing::info!("no longer running worker {ordinal}");
    lock(&group.volumes).remove(&ordinal);

    match (mirror, refresh.filter(|_| !group.state().has_checkpointed)) {
        (Some(mirror), Some(refresh)) => group.absent.keep_bucket(ordinal, PreparedBucket { mirror, refresh }),
        (mirror, _) => {
            if let Some(Err(error)) = mirror.map(WorkingDirectory::remove) {
                tracing::warn!("cannot remove the copy of worker {ordinal}'s state: {}", error.message);
            }
        }
    }

    result
}
