//! The status that a worker reports for all workers of its job.

use std::time::UNIX_EPOCH;

use tiderace_crds::admin::{ClusterStatus, Notice, PeerStatus};
use tiderace_crds::{FAILOVER_AT_RISK, UNDER_REPLICATED};
use tiderace_protocol::{Outcome, State, StopReason};
use tiderace_runner::group::{self, Group};

/// How many vnodes a worker with `cores` cores owns.
pub(crate) fn vnodes(state: &State, worker: usize, cores: usize) -> u32 {
    state.owners.iter().filter(|core| usize::from(**core) / cores.max(1) == worker).count() as u32
}

/// The job as this worker sees it. `cores` is the count of each worker.
pub(crate) fn cluster_status(group: &Group, cores: usize) -> ClusterStatus {
    let status = group.status();
    let state = group.state();
    let is_present =
        |worker: &usize| *worker == group.ordinal || status.peers.iter().any(|peer| peer.ordinal == *worker && peer.reachable);
    let worker = |ordinal: usize| {
        let since = status.peers.iter().find(|peer| peer.ordinal == ordinal).and_then(|peer| peer.missing_since);
        let mut worker = PeerStatus::default();
        worker.ordinal = ordinal as u32;
        worker.hosted_by = group::standby_for(&state, ordinal).map(|host| host as u32);
        let standbys = group.copies().map(|copies| copies.standbys(ordinal)).unwrap_or_default();
        worker.standbys = standbys.into_iter().filter(is_present).map(|standby| standby as u32).collect();
        worker.vnodes = vnodes(&state, ordinal, cores);
        worker.missing_since_ms = since.and_then(|time| i64::try_from(time.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok());
        worker
    };

    let mut reply = ClusterStatus::default();
    reply.ordinal = group.ordinal as u32;
    reply.leader = status.leader.map(|leader| leader as u32);
    reply.copies = group.copies().map_or(0, |copies| copies.wanted() as u32);
    reply.term = status.term;
    reply.run = state.run;
    reply.phase = if status.in_group { format!("{:?}", state.phase) } else { "Forming".to_owned() };
    reply.last_complete_checkpoint = Some(state.complete).filter(|version| *version > 0);
    reply.last_run_ended = state.last_outcome.as_ref().map(outcome_text);
    reply.workers = (0..group.workers).map(worker).collect();
    reply
}

/// What this worker lacks for a failover, and why the state that it runs has too few copies.
pub(crate) fn shortages(group: &Group) -> Vec<Notice> {
    let notice = |condition: &str, message| Notice { condition: condition.to_owned(), message };
    let at_risk = group.shortage().map(|shortage| notice(FAILOVER_AT_RISK, shortage.message(group.ordinal)));
    let running = group.taken_over().into_iter().chain([group.ordinal]);
    let causes = running.filter_map(|worker| group.lack_of_room(worker));
    causes.map(|cause| notice(UNDER_REPLICATED, cause)).chain(at_risk).collect()
}

fn outcome_text(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Finished => "all input was read".to_owned(),
        Outcome::Stopped(StopReason::Shutdown) => "a worker shut down or returned".to_owned(),
        Outcome::Stopped(StopReason::Order(id)) => format!("stopped by request {id}"),
        Outcome::Aborted { worker, cause } => format!("worker {worker} {cause}"),
        Outcome::Mismatch(how) => how.clone(),
        Outcome::StateLost => "no volume has the job's checkpoint".to_owned(),
        Outcome::InputDiffers { node, worker } => format!("workers 0 and {worker} see different input for `{node}`"),
        Outcome::RowsFailed(rows) => format!("a row of `{}` failed with TR-{:04}", rows.node, rows.code),
    }
}
