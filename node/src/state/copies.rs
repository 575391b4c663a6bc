//! A pod's copies of other workers' checkpoints, and the way back of its own.

use std::path::Path;
use std::sync::Arc;

use tiderace_engine::error::Result;
use tiderace_engine::runtime::remote::is_remote;
use tiderace_runner::copies::{Copies, Layout, Place, Settings};
use tiderace_runner::group::takeover_time;

use super::Orders;
use crate::config::Config;
use crate::job::checkpoints;
use crate::job_file::JobFile;
use crate::peers::Membership;
use crate::start::Start;
use crate::transfer::hosts_of;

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
    let start = Start::of(file, config);

    let copies = Copies::open(Settings {
        ordinal,
        workers,
        wanted: file.copies,
        start: format!("{} {}", start.identity(), start.epoch),
        folder: work.join(DIRECTORY),
        layout: Layout::of_pod(work, directory.unwrap_or(Path::new(checkpoints::DIRECTORY_DEFAULT)), tiderace_webhook::FOLDER),
        place: Place { node: config.node.clone().unwrap_or_default(), zone: config.zone.clone().unwrap_or_default() },
    })?;
    orders.transfer.set_copies(copies.clone());

    let absent = orders.order.as_ref().filter(|_| is_in_bucket || copies.wanted() > 1).map(|order| hosts_of(&order.absent));
    orders.transfer.set_absent(absent.unwrap_or_default());

    if !has_ended {
        orders.transfer.wait_for_commit()?;
        // A restore replaces the state, and a worker that a rescale adds has none.
        let needs_none = orders
            .order
            .iter()
            .any(|order| order.restore.is_some() || (1..=ordinal).contains(&(order.previous_workers as usize)));
        orders.transfer.recover(&copies, takeover_time(workers, membership.failover_timeout(true)), needs_none)?;
    }

    Ok(copies)
}
