//! Takes the part of absent workers in a start, from this worker's copies of their volumes or from the bucket.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, Builder};

use tiderace_crds::admin::StopMode;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::runtime::remote::{WorkingDirectory, is_remote};
use tiderace_runner::copies::Recovery;
use tiderace_runner::group::PreparedBucket;
use tiderace_runner::order::Outcome;

use super::copies::check_consent;
use super::ordered::{Ordered, Place, decision};
use super::{Context, Problems, one};
use crate::config::Config;
use crate::config::STACK_BYTES;
use crate::job::ingest;
use crate::transfer::Transfer;
use crate::volume::folders;

/// Has the downloads of absent workers' checkpoints, relative to the working directory.
const DOWNLOADS_DIRECTORY: &str = ".absent";

/// The absent workers that this one hosts, each with its working directory and its part in transfers.
pub(super) fn hosted(job: &Context<'_>, ordered: &Ordered<'_>) -> Vec<(usize, PathBuf, Arc<Transfer>)> {
    let work = &job.config.work_directory;
    // What an earlier process has left only takes space.
    let _absent = std::fs::remove_dir_all(work.join(DOWNLOADS_DIRECTORY));
    // With a bucket, worker 0 stands in for absent donors.
    let absent = if is_remote(ordered.directory) { ordered.transfer.absent_workers() } else { ordered.transfer.absent() };
    let own = absent.into_iter().filter(|(_, host)| *host == job.ordinal);

    let open = |(worker, _): (usize, usize)| {
        let work = match is_remote(ordered.directory) {
            true => work.join(DOWNLOADS_DIRECTORY).join(worker.to_string()),
            false => job.copies.path_of(worker, work),
        };
        let transfer = ordered.transfer.host(worker, &work);
        (worker, work, transfer)
    };
    own.map(open).collect()
}

/// Answers for the `hosted` workers in a start that has a checkpoint already, in `volume`. The others may lack its manifest.
pub(super) fn announce(
    job: &Context<'_>,
    ordered: &Ordered<'_>,
    hosted: &[(usize, PathBuf, Arc<Transfer>)],
    outcome: &Outcome,
    volume: &Path,
) -> Result<(), Problems> {
    for (worker, work, transfer) in hosted {
        transfer.donate(&folders::base(work, ordered.directory, *worker, job.shape.workers));
        transfer.resume(decision(outcome)?, volume);
    }
    Ok(())
}

/// Calls `own`, and meanwhile starts each of the `hosted` workers on a thread: all of them wait for worker 0, which may be any.
pub(super) fn start_with<T>(
    job: &Context<'_>,
    ordered: &Ordered<'_>,
    hosted: &[(usize, PathBuf, Arc<Transfer>)],
    own: impl FnOnce() -> Result<T, Problems>,
) -> Result<(T, BTreeMap<usize, PreparedBucket>), Problems> {
    if !is_remote(ordered.directory) {
        recover(job, ordered, hosted).map_err(one)?;
    }

    let hosted = Vec::from_iter(hosted.iter().filter(|(worker, ..)| *worker < job.shape.workers));
    let end_waits = |_: &Problems| _ = hosted.is_empty() || job.host.stop(None, StopMode::Cancel);
    let (own, others) = thread::scope(|scope| {
        let spawn = |(worker, work, transfer)| {
            let start = move || start(job, &Ordered { transfer, ..*ordered }, worker, work).inspect_err(end_waits);
            let spawned = Builder::new().name(format!("start-{worker}")).stack_size(STACK_BYTES).spawn_scoped(scope, start);
            spawned.map_err(|error| one(Diagnostic::internal(error))).inspect_err(end_waits)
        };
        let threads = Vec::from_iter(hosted.iter().map(|(worker, work, transfer)| spawn((*worker, work.as_path(), transfer))));
        let own = own().inspect_err(end_waits);
        let panicked = |_| Err(one(Diagnostic::internal("the start of an absent worker has panicked")));
        (own, Vec::from_iter(threads.into_iter().map(|thread| thread?.join().unwrap_or_else(panicked))))
    });

    // The first failure has interrupted the others.
    let is_cause = |problems: &&Problems| problems.iter().any(|problem| problem.code != Code::RunInterrupted.to_string());
    if let Some(cause) = others.iter().filter_map(|other| other.as_ref().err()).find(is_cause) {
        return Err(cause.clone());
    }

    let own = own?;
    let buckets = others.into_iter().collect::<Result<Vec<_>, _>>()?;
    Ok((own, hosted.iter().zip(buckets).filter_map(|((worker, ..), bucket)| Some((*worker, bucket?))).collect()))
}

/// Makes the copies of the `hosted` workers current, and offers those of donors, which have no other part in the start.
fn recover(job: &Context<'_>, ordered: &Ordered<'_>, hosted: &[(usize, PathBuf, Arc<Transfer>)]) -> Result<(), Diagnostic> {
    let consent = |error| check_consent(Some(ordered.order), ordered.transfer, error);
    let recovery = Recovery { consent: &consent, ..Recovery::default() };
    for (worker, work, transfer) in hosted {
        if !ordered.transfer.recover_absent(&job.copies, *worker, recovery)? {
            // Its copy here may be outdated, so it offers a folder that doesn't exist.
            transfer.donate(&job.config.work_directory.join(DOWNLOADS_DIRECTORY));
        } else if *worker >= job.shape.workers {
            transfer.donate(&folders::base(work, ordered.directory, *worker, job.shape.workers));
        }
    }
    Ok(())
}

fn start(job: &Context<'_>, ordered: &Ordered<'_>, worker: usize, work: &Path) -> Result<Option<PreparedBucket>, Problems> {
    let config = &Config { work_directory: work.to_owned(), ..job.config.clone() };
    let job = &Context { config, ordinal: worker, given: job.given.clone(), copies: job.copies.clone(), ..*job };
    if worker == 0 && !is_remote(ordered.directory) {
        ingest::check_start(ordered.first, job.file.serving.is_some(), ingest::folder(work).as_deref()).map_err(one)?;
    }

    let place = ordered.open(job)?;
    let (outcome, follower) = ordered.prepare(job, &place, ordered.own_checkpoint(job, &place)?)?;
    let Place::Bucket { mirror, .. } = place else { return ordered.plan(job, &place, &outcome).map(|_| None) };

    let refresh = move |mirror: &WorkingDirectory| follower.as_ref().map_or(Ok(()), |one| one.follow_again(mirror.path()));
    Ok(Some(PreparedBucket { mirror, refresh: Box::new(refresh) }))
}
