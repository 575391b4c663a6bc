//! Forms the Raft group, and checks this worker's volume against what its peers know.
//!
//! Raft is only safe if no member forgets its vote or an entry that it has acknowledged. So a group consists of volumes, not of
//! ordinals, and a worker whose volume was replaced, damaged or restored from an older copy stays out. With failover it gets a new
//! volume ID instead, and the workers form a new group with it: all of them, or a majority if the others are gone.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tiderace_protocol::Log;
use tokio::time::{Instant, timeout};

use crate::context::Context;
use crate::greeting::Answer;
use crate::peer::Peer;
use crate::raft::{self, Store};
use crate::volume::{Group, Volume};
use crate::{Error, lock};

/// Once a quorum has confirmed the volume, how long the other peers have to object before Raft starts.
const OBJECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a group that is to be replaced waits for its run to stop, in fault timeouts. The leader waits for one.
const STOP_TIMEOUTS: u32 = 2;

/// Joins the group and runs Raft, until either fails.
pub(crate) async fn run(context: &Arc<Context>, volume: Arc<Mutex<Volume>>) -> Result<Infallible, Error> {
    let (group, is_new) = match context.group.get() {
        Some(group) => (group.clone(), false),
        None => (find_group(context).await?, true),
    };
    let opened = tokio::task::spawn_blocking({
        let context = context.clone();
        move || {
            let mut volume = lock(&volume);
            let store = if is_new { volume.join(&group) } else { volume.reopen(&group, context.replaces_damaged_log) }?;
            context.group.get_or_init(|| group);
            Ok(context.store.get_or_init(|| store).clone())
        }
    });

    let store = opened.await.map_err(|error| Error::RaftFailed(format!("cannot open the Raft log: {error}")))??;
    confirm_volume(context, &store).await?;
    tokio::select! {
        result = raft::run(context, store.clone()) => result,
        result = keep_checking(context, &store) => result,
    }
}

/// The answers of the reachable peers, with their ordinals.
fn answers(context: &Context) -> Vec<(usize, Answer)> {
    context.others().filter_map(|peer| Some((peer.ordinal, peer.state().answer.clone()?))).collect()
}

/// The answers of the reachable peers that have joined this worker's group.
fn answers_of_members(context: &Context) -> Vec<(usize, Answer)> {
    let id = context.group.get().map(|group| &group.id);
    answers(context).into_iter().filter(|(_, answer)| answer.greeting.group.as_ref() == id).collect()
}

/// Adopts the group that names this volume, or forms one when no peer has a group, and all have answered or are gone.
async fn find_group(context: &Context) -> Result<Group, Error> {
    let identity = &context.identity;
    let volume = context.process.volume;
    loop {
        let answers = answers(context);
        let groups = || answers.iter().filter_map(|(_, answer)| answer.group.as_ref()).filter(|group| group.matches(identity));
        if let Some(group) = groups().find(|group| group.volumes[identity.ordinal] == volume) {
            return Ok(group.clone());
        }

        let is_formed = groups().next().is_some();
        if is_formed && context.failover_timeout.is_none() {
            let reason =
                "was emptied or replaced: the other workers formed their Raft group when this worker had a different volume";
            return Err(Volume::damage(&context.directory).unwrap_or_else(|| lost(context, reason)));
        }

        if !is_formed && is_complete(context, |peer| answers.iter().any(|(ordinal, _)| *ordinal == peer.ordinal)) {
            let mut volumes = vec![Group::ABSENT; identity.workers];
            volumes[identity.ordinal] = volume;
            for (ordinal, answer) in &answers {
                volumes[*ordinal] = answer.greeting.process.volume;
            }
            return Ok(Group::new(identity, volumes));
        }

        context.greeted.notified().await;
    }
}

/// Whether a group can form of the peers that are present: all, or a majority if the others are gone and it can take over from them.
/// A peer that answers with a refusal is not gone: it may know that the job has ended.
fn is_complete(context: &Context, is_present: impl Fn(&Peer) -> bool) -> bool {
    let is_gone = |peer: &Peer| match context.is_start_committed() {
        true => peer.is_silent_for(context.fault_timeout()),
        false => context.absent.contains_key(&peer.ordinal),
    };
    context.others().all(|peer| is_present(peer) || is_gone(peer))
        && context.is_quorum_with(context.others().filter(|peer| is_present(peer)).map(|peer| peer.ordinal))
}

/// Waits until a quorum has answered, and nobody knows of anything that this volume lacks.
async fn confirm_volume(context: &Context, store: &Store) -> Result<(), Error> {
    let mut quorum_since = None;
    loop {
        if context.others().filter(|peer| peer.state().is_in_other_group).count() > context.identity.workers / 2 {
            return Err(lost(context, "belongs to a different Raft group than the volumes of most workers"));
        }

        check_outsiders(context)?;
        // Without failover a checkpoint needs every worker, so none can have completed while this one was away.
        let is_missed = |answer: &Answer| context.failover_timeout.is_none() && answer.complete > context.checkpoint;
        if let Some((peer, answer)) = answers_of_members(context).iter().find(|(_, answer)| is_missed(answer)) {
            let complete = answer.complete;
            let own = context.checkpoint;
            let has = if own == 0 { "this volume has none".to_owned() } else { format!("this volume's newest is {own}") };
            return Err(lost(
                context,
                &format!("is outdated: worker {peer} reports that checkpoint {complete} is complete, but {has}"),
            ));
        }

        check_log(context, store)?;
        if context.is_quorum_with(answers(context).into_iter().map(|(ordinal, _)| ordinal)) {
            let since = *quorum_since.get_or_insert_with(Instant::now);
            if context.others().all(|peer| peer.state().was_greeted) || since.elapsed() >= OBJECTION_TIMEOUT {
                return Ok(());
            }
        }

        let _ = timeout(OBJECTION_TIMEOUT / 4, context.greeted.notified()).await;
    }
}

/// The peer that knows most may have been unreachable when Raft started.
async fn keep_checking(context: &Context, store: &Store) -> Result<Infallible, Error> {
    let mut wanted_since = None;
    loop {
        context.greeted.notified().await;
        check_log(context, store)?;

        // The leader stops the run at a checkpoint first.
        let checked = check_outsiders(context);
        wanted_since = checked.is_err().then(|| wanted_since.unwrap_or_else(Instant::now));
        let is_late = wanted_since.is_some_and(|since| since.elapsed() >= context.fault_timeout() * STOP_TIMEOUTS);
        if is_late || !do_rows_flow(context) {
            checked?;
        }
    }
}

/// Whether a run has begun, and all its workers answer.
fn do_rows_flow(context: &Context) -> bool {
    let state = context.log.state();
    let answers = |worker: usize| worker == context.identity.ordinal || context.peers[worker].is_reachable();
    state.started_us.is_some() && state.leases.iter().flatten().all(|lease| answers(lease.worker.into()))
}

fn check_outsiders(context: &Context) -> Result<(), Error> {
    let gives_up = |worker| Err(Error::StateLost(format!("worker {worker} no longer has this group's Raft log")));
    outsider_to_include(context).map_or(Ok(()), gives_up)
}

/// With failover, a worker with a new volume for which the group is to be given up. A group that has a quorum goes on until all
/// workers answer.
pub(crate) fn outsider_to_include(context: &Context) -> Option<usize> {
    let is_present = |peer: &Peer| peer.is_reachable() || peer.state().is_outsider;
    let has_quorum = || context.is_quorum_with(answers(context).into_iter().map(|(ordinal, _)| ordinal));

    // One that is still in another group leaves it when it reaches the others, and would keep a new one from forming until then.
    let is_free = |peer: &Peer| is_present(peer) && !peer.state().is_in_other_group;
    let is_better = || if has_quorum() { context.others().all(is_free) } else { is_complete(context, is_present) };
    let outsider = context.others().find(|peer| peer.state().is_outsider)?;
    (context.failover_timeout.is_some() && is_better()).then_some(outsider.ordinal)
}

fn check_log(context: &Context, store: &Store) -> Result<(), Error> {
    let answers = answers_of_members(context);
    let own = store.progress();
    let Some((peer, answer)) = answers.iter().find(|(_, answer)| own.is_behind(answer.your_progress)) else { return Ok(()) };

    let seen = answer.your_progress;
    let reason = format!(
        "is outdated: its Raft log has {} entries and term {}, but worker {peer} has seen it with {} entries and term {}",
        own.entries, own.term, seen.entries, seen.term
    );
    Err(lost(context, &reason))
}

fn lost(context: &Context, reason: &str) -> Error {
    Error::StateLost(format!("the volume of worker {} ({}) {reason}", context.identity.ordinal, context.directory.display()))
}
