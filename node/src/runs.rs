//! Hands a pod's job to the runner, and records its end.

use std::path::PathBuf;
use std::sync::Arc;

use tiderace_crds::admin::WorkerState;
use tiderace_crds::admin::v1::StatusReply;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::plan::JobPlan;
use tiderace_runner::group::{Failover, Group, Member, OutputFolders};
use tiderace_runner::{Events, RunEnd, Runner};
use tiderace_storage::remove_file;

use crate::config::Config;
use crate::host::{Host, Reporter, TakenOver};
use crate::job::ingest;
use crate::job::plan_check;
use crate::job_file::JobFile;
use crate::peers::Membership;
use crate::serving::Resources;
use crate::setup::Setup;
use crate::start::Start;
use crate::state::{Orders, Problems, one};
use crate::volume::{end_mark, exceptions, fence, owner};

/// Runs the job to its end, unless it has ended before. Blocks.
pub(crate) fn run_job(
    host: &Arc<Host>,
    file: &JobFile,
    config: &Config,
    mut membership: Membership,
    orders: &Orders,
) -> Result<(), Problems> {
    let start = Start::of(file, config);
    let work = open_work_directory(host, config, &start).map_err(one)?;
    if let Some(status) = end_mark::find(&work, &start) {
        tracing::info!(state = ?status.state, "the job has already ended in this deploy epoch; not running it again");
        host.set_ended_before(status);
        // A worker that has missed the end needs a quorum to learn of it, and snapshots need the checkpoint.
        let set_up = Setup::new(host, file, config, &start, &mut membership, orders, true);
        if let Some(problem) = set_up.err().as_ref().and_then(|problems| problems.first()) {
            tracing::warn!(code = problem.code, "cannot open the ended job: {}", problem.message);
        }
        return Ok(());
    }

    if let Err(error) = end_mark::remove(&work) {
        tracing::warn!(%error, "cannot remove an old end marker from the working directory");
    }
    orders.transfer.watch_for_end();

    let (setup, plan) = Setup::new(host, file, config, &start, &mut membership, orders, false)?;
    let group = host.group().ok_or_else(|| one(Diagnostic::internal("the worker has not joined its Raft group")))?;
    if let Err(error) = check_webhooks(group, &plan) {
        group.refuse_takeovers(&error);
    }

    let output = OutputFolders::new(&plan, start.identity(), start.epoch, group);
    let progress = &|text: &str| host.set_waiting(Some(format!("its checkpoints: {text}")));
    let events_of = &|ordinal| {
        let ingest_folder =
            group.copies().zip(setup.serving.ingest_folder.as_ref()).map(|(copies, own)| copies.path_of(ordinal, own));
        Box::new(TakenOver::new(host.clone(), ordinal, Resources { ingest_folder, ..setup.serving.clone() })) as Box<dyn Events>
    };

    let mirror = setup.mirror.as_ref();
    let member = Member {
        group,
        plan: &|_| setup.plan(),
        plan_hash: &setup.plan_hash,
        expects_checkpoint: setup.expects_checkpoint,
        job_uid: start.uid.clone(),
        failover: group.has_failover().then_some(Failover {
            mirror,
            work: &work,
            output: &output,
            progress,
            events_of,
            serving_bytes: setup.serving.memory_bytes,
        }),
    };

    setup.note_slots(host, &plan);
    let refresh = || setup.refresh(host);
    let open = |plan: &JobPlan| setup.open(host, plan);
    let mut reporter = Reporter::new(host, group, &refresh, &open);

    // The process may stay up for a long time, so the last run is dropped, with the content of its views.
    let ended = Runner::new(setup.options.clone(), &host.stop).run_as(&member, plan, &mut reporter).map(|(end, _)| end);
    let (state, is_job_over) = match ended.map_err(|error| vec![plan_check::problem(&error, Some(file))])? {
        RunEnd::Finished => (WorkerState::Finished, true),
        RunEnd::Ordered(id) => {
            host.set_operation_id(id);
            (WorkerState::Stopped, true)
        }
        RunEnd::Stopped { interruption } => {
            if let Some(reason) = interruption.filter(|_| !host.is_finished_without_run()) {
                tracing::warn!(reason, "stopped without a final checkpoint: the job will resume from the previous one");
            }
            (WorkerState::Stopped, host.is_finished_without_run() || is_stopped_for_good(host, group))
        }
        // The reporter has recorded it.
        RunEnd::Failed(_) | RunEnd::Interrupted(_) => return Ok(()),
    };

    if is_job_over {
        output.unmark();
    }

    host.end(state, |status: &StatusReply| {
        if is_job_over && let Err(error) = end_mark::set(&work, &start, status) {
            tracing::error!("cannot write the end marker to {}: {error}; a restart would run the job again", work.display());
        }
    });

    Ok(())
}

/// Without copies, acknowledged rows are only on the volume of worker 0, so no other worker may take over from it.
fn check_webhooks(group: &Group, plan: &JobPlan) -> Result<(), Diagnostic> {
    let Some(table) =
        ingest::tables(plan).pop().filter(|_| group.has_failover() && group.copies().is_none() && group.ordinal != 0)
    else {
        return Ok(());
    };
    Err(Diagnostic::new(Code::IngestUnavailable, format!("the log of webhook table `{table}` is on the volume of worker 0"))
        .hint("only worker 0 takes over from others; if it is lost itself, the job waits for its pod and its volume"))
}

/// Whether a worker that has stopped by itself must not run the job again. A signal ends only the pod; and with several workers,
/// an order that the others may not know of ends only this one's part.
fn is_stopped_for_good(host: &Host, group: &Group) -> bool {
    host.status().operation_id.is_some() && (group.workers == 1 || group.agreed_order().is_some())
}

/// Locks the working directory, and reads what earlier processes of the job left there.
fn open_work_directory(host: &Host, config: &Config, start: &Start) -> Result<PathBuf, Diagnostic> {
    let path = config.work_directory.clone();
    host.work_lock.hold(&path)?;

    if let Some(uid) = &start.uid {
        let forget = || [fence::FILE, exceptions::FILE].iter().try_for_each(|name| remove_file(&path, name));
        if let Err(error) = owner::take_over(&path, owner::WORK_OWNER_FILE, uid, forget) {
            tracing::warn!(%error, "cannot record the owner of the working directory");
        }
    }

    if let Err(error) = host.keep_token_in(&path) {
        tracing::warn!(%error, "cannot persist the operator's fencing token");
    }
    host.keep_exceptions_in(&path);
    Ok(path)
}
