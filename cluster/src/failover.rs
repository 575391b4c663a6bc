//! The leader gives each worker's lease to a process that can run it. Only its view of the workers counts: it has a majority, so
//! workers that cannot reach each other don't take each other's leases.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tiderace_protocol::{Command, Log, Presence, Proposal, State};
use tokio::time::timeout;

use crate::context::Context;
use crate::greeting::Greeting;
use crate::hand_back::{Decision, HandBack, View};
use crate::health::{Fault, Judge};
use crate::peer::Peer;
use crate::{Role, formation, lock};

/// How often the leader looks for timeouts.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long an assignment may take to commit before it is decided anew.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// A longer time between two polls means that this process was paused, so the silence of its peers proves nothing.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// Which workers a process can run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Readiness {
    /// None yet.
    #[default]
    Starting,
    /// Only its own.
    OwnSeat,
    /// Also those of lost workers.
    AnySeat,
}

impl Readiness {
    /// `None` while it is starting.
    fn presence(self, process: u64) -> Option<Presence> {
        (self != Self::Starting).then_some(Presence::Ready { process, takes_guests: self == Self::AnySeat })
    }
}

/// Passes assignments to `commit` whenever this worker leads, and calls `resign` if its followers cannot reach it.
pub(crate) async fn assign_leases<F: Future>(
    context: &Context,
    commit: impl Fn(Proposal) -> F,
    resign: impl AsyncFn(),
) -> Infallible {
    let Some(failover_timeout) = context.failover_timeout else { std::future::pending().await };
    let own = context.identity.ordinal;
    let mut judge = None;
    let mut hand_back = HandBack::new(context.fault_timeout());
    let mut awake_since = Instant::now();
    let mut polled = Instant::now();
    loop {
        let pause = if judge.is_some() { POLL_INTERVAL } else { PAUSE_MIN / 4 };
        let _ = timeout(pause, context.leases_may_move.notified()).await;
        if std::mem::replace(&mut polled, Instant::now()).elapsed() > PAUSE_MIN {
            awake_since = polled;
            judge = None;
        }

        if lock(&context.status).role != Role::Leader {
            judge = None;
            continue;
        }

        let see = |peer: &Peer| {
            let (ready, report) = if peer.ordinal == own {
                let readiness = *lock(&context.readiness);
                (readiness.presence(context.process.nonce), context.report())
            } else {
                let said =
                    |Greeting { readiness, process, report, .. }: &Greeting| (readiness.presence(process.nonce), report.clone());
                peer.state().answer.as_ref().map(|answer| said(&answer.greeting)).unwrap_or_default()
            };

            let is_absent = context.was_absent(peer.ordinal);
            let is_leaving =
                if peer.ordinal == own { context.is_leaving.load(Ordering::Relaxed) } else { peer.state().is_leaving };
            let is_lost = is_absent || is_leaving || peer.state().last_ready.max(awake_since).elapsed() >= failover_timeout;
            (ready.unwrap_or(if is_lost { Presence::Lost } else { Presence::Away }), report)
        };

        let (mut workers, reports): (Vec<_>, Vec<_>) = context.peers.iter().map(see).unzip();
        let mut state = context.log.state();
        let before = lock(&context.status).excluded.clone();
        if !state.has_checkpointed && context.is_start_committed() {
            Arc::make_mut(&mut state).has_checkpointed = true;
        }

        let judge = judge.get_or_insert_with(|| Judge::new(own, workers.len(), context.fault_timeout(), &before, polled));
        let excluded = judge.judge(polled, &state, &reports, &mut workers);
        for (worker, fault) in excluded.iter().filter(|(worker, _)| before.iter().all(|(known, _)| known != worker)) {
            tracing::warn!("worker {worker} {fault}: the other workers do its work if they can");
        }

        let is_cut_off = excluded.iter().any(|(worker, fault)| *worker == own && matches!(fault, Fault::Link(_)))
            && reports.iter().any(|report| report.unreachable.contains(&own));
        lock(&context.status).excluded = excluded;

        let has_copy = |worker, host| context.copies.as_ref().is_some_and(|copies| copies.has_copy(worker, host));
        let warm_ups = Vec::from_iter((0..workers.len()).map(|worker| context.warm_up_of(worker).unwrap_or_default()));
        let needs_new_group = formation::outsider_to_include(context).is_some();
        let view = View { state: &state, presences: &workers, warm_ups: &warm_ups, needs_new_group };
        let next = match hand_back.decide(polled, &view) {
            Decision::Assign => {
                state.next_assignment_by(&workers, &has_copy).or_else(|| of_absent(&state, &context.absent, &workers))
            }
            Decision::Wait => None,
            Decision::Propose(proposal) => Some(proposal),
        };

        if let Some(proposal) = next {
            match proposal.command {
                Command::Stop(_) => tracing::info!("a worker has returned: stopping at a checkpoint to hand its work back"),
                Command::Abort(_) => {
                    tracing::warn!("the last checkpoint before a worker's return takes too long: ending the run")
                }
                _ => {}
            }

            let _ = timeout(COMMIT_TIMEOUT, commit(proposal)).await;
            if context.log.state().leases != state.leases {
                context.leases_may_move.notify_one();
            }
        } else if is_cut_off {
            resign().await;
        }
    }
}

/// Until a start has a checkpoint, the lease of an `absent` worker can only go to the one that has the files that were prepared
/// for it.
fn of_absent(state: &State, absent: &BTreeMap<usize, usize>, workers: &[Presence]) -> Option<Proposal> {
    if state.has_checkpointed || absent.is_empty() {
        return None;
    }

    let mut state = state.clone();
    let mut workers = workers.to_vec();
    state.has_checkpointed = true;

    for (worker, presence) in workers.iter_mut().enumerate() {
        if *presence == Presence::Lost && !absent.contains_key(&worker) {
            *presence = Presence::Away;
        }
    }

    let has_files = |worker: usize, host: usize| absent.get(&worker) == Some(&host);
    let next = state.next_assignment_by(&workers, &has_files);
    next.filter(|next| matches!(next.command, Command::Assign(lease) if has_files(next.worker.into(), lease.worker.into())))
}
