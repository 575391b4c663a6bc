//! A pod's copies of other workers' checkpoints, and the way back of its own.

use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;
use tiderace_crds::admin::v1::StartOrder;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::runtime::remote::is_remote;
use tiderace_runner::copies::{Copies, Layout, Place, Recovery, Settings};
use tiderace_runner::group::takeover_time;

use super::Orders;
use crate::config::Config;
use crate::job::checkpoints;
use crate::job_file::JobFile;
use crate::peers::Membership;
use crate::start::Start;
use crate::transfer::{Transfer, hosts_of};

/// Relative to the working directory.
const DIRECTORY: &str = ".copies";

/// Opens the copies, also those that a job has left which now keeps none. Unless the job `has_ended`, it then brings this worker's
/// state home. `directory` is the job's checkpoint directory.
pub(crate) fn open(
    file: &JobFile,
    config: &Config,
    membership: &Membership,
    orders: &Orders,
    directory: Option<&Path>,
    has_ended: bool,
) -> Result<Arc<Copies>> {
    checkpoints::check_copies(file, directory)?;
    let work = &config.work_directory;
    let ordinal = membership.ordinal();
    let workers = membership.workers();
    let is_in_bucket = directory.is_some_and(is_remote);
    let directory = directory.filter(|directory| !is_remote(directory) && checkpoints::is_private(directory));
    let folder = directory.unwrap_or(Path::new(checkpoints::DIRECTORY_DEFAULT));
    let start = Start::of(file, config);

    let copies = Copies::open(Settings {
        ordinal,
        workers,
        wanted: file.copies,
        start: format!("{} {}", start.identity(), start.epoch),
        folder: work.join(DIRECTORY),
        layout: Layout::of_pod(work, folder, tiderace_webhook::FOLDER),
        place: Place { node: config.node.clone().unwrap_or_default(), zone: config.zone.clone().unwrap_or_default() },
    })?;

    let transfer = &orders.transfer;
    let order = orders.order.as_ref();
    let absent = order.filter(|_| is_in_bucket || file.copies > 1).map(|order| hosts_of(&order.absent));
    transfer.set_copies(copies.clone(), work.join(folder));
    transfer.set_absent(absent.unwrap_or_default());
    if has_ended {
        return Ok(copies);
    }

    transfer.wait_for_commit()?;
    if ordinal >= workers && transfer.absent().contains_key(&ordinal) {
        // Its host has handed its state over.
        return Ok(copies);
    }

    // A restore replaces the state, and a worker that a rescale adds has none.
    let needs_none = |order: &StartOrder| order.restore.is_some() || (1..=ordinal).contains(&(order.previous_workers as usize));
    let recovery = Recovery {
        patience: takeover_time(workers, membership.failover_timeout(true)),
        is_optional: order.is_some_and(needs_none),
        expects_state: directory.is_some() && order.is_some_and(|order| order.expects_state),
        consent: &|error| check_consent(order, transfer, error),
    };
    transfer.recover(&copies, recovery)?;
    Ok(copies)
}

/// Succeeds if the order lets the job resume from the remaining copies. `error` says that they may be outdated.
pub(super) fn check_consent(order: Option<&StartOrder>, transfer: &Transfer, error: Diagnostic) -> Result<()> {
    let Some(order) = order else { return Err(error) };
    let Some(newest) = transfer.copied_checkpoint()? else { return Err(error) };
    let version = newest.version;
    if order.resume_from_copies == Some(version) {
        tracing::warn!(checkpoint = version, "resuming from the remaining copies, as spec.upgrade.resumeFromCopies allows");
        return Ok(());
    }

    let time = Timestamp::from_second(newest.time_us / 1_000_000).unwrap_or_default();
    let message = format!(
        "most volumes are empty; the others have all state of checkpoint {version} ({time}), but cannot tell whether it is the last"
    );
    Err(Diagnostic::new(Code::StateLost, message).hint(format!(
        "nothing was changed; attach the original volumes again. If they are gone, and the job has not run on without the remaining \
         workers, set spec.upgrade.resumeFromCopies to {version}; `tiderace error TR-5003` has more"
    )))
}
