//! Keeps the state of the workers that this one stands by for loaded, so that a takeover reads only the last changes. While
//! another process runs this worker, it does the same for its own state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use tiderace_base::sync::lock;
use tiderace_protocol::{State, StopReason};
use tiderace_runtime::runtime::RunOptions;

use super::{Group, Member, forecast, standby_for};

/// How often it looks for a new checkpoint, and checks that the memory suffices.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often it checks that a takeover would fit.
const FORECAST_INTERVAL: Duration = Duration::from_secs(2);
/// After loading, it rests this many times as long, which makes 5 % of a CPU.
const REST_FACTOR: u32 = 19;
/// A rest ends once this worker's cores have had nothing to do for this many times as long as the loading took.
const IDLE_FACTOR: u32 = 2;
/// It also ends when more than this many complete checkpoints are not loaded.
const LAG_MAX: u64 = 1;
/// A pass this short shows that the next one would hardly lengthen a pause.
const QUICK_PASS: Duration = Duration::from_millis(200);
/// State stays loaded for this long after its copy has fallen behind, as after a pause of this process. Most copies soon catch up.
const KEEP_TIME: Duration = Duration::from_secs(10);
/// Loading leaves a quarter of the memory free. While a worker drains, the budget is this percentage, as the takeover will use all.
const DRAIN_BUDGET_PERCENT: usize = 133;
/// A worker that returns makes no more passes before it reports ready, as its state may change as fast as it is loaded.
const RETURN_PASSES_MAX: usize = 4;

/// One round of loading.
#[derive(Debug)]
struct Pass {
    /// The newest complete checkpoint, and the run, when it began.
    complete: u64,
    run: u64,
    workers: BTreeSet<usize>,
    /// Also those that had no room, unless a move was waiting.
    failed: BTreeSet<usize>,
    took: Duration,
    ended: Instant,
    /// The [`idle_time`] at its end.
    idle: Duration,
}

/// What decides on the next pass.
struct Moment<'a> {
    state: &'a State,
    followed: &'a BTreeSet<usize>,
    /// A planned move waits for this process.
    is_awaited: bool,
    now: Instant,
    idle: Duration,
}

impl Pass {
    fn make(member: &Member<'_>, options: &RunOptions, state: &State, workers: BTreeSet<usize>, is_awaited: bool) -> Self {
        let began = Instant::now();
        let is_done = |worker| load(member, options, worker) && (is_awaited || member.group.state_bytes_of(worker) > 0);
        let failed = workers.iter().copied().filter(|worker| !is_done(*worker)).collect();
        let took = began.elapsed();
        let idle = idle_time(member.group);
        Self { complete: state.complete, run: state.run, workers, failed, took, ended: Instant::now(), idle }
    }

    fn is_next_due(&self, moment: &Moment<'_>) -> bool {
        let state = moment.state;
        // No takeover follows an order, and a rescale needs the CPU.
        if matches!(state.stop, Some(StopReason::Order(_))) {
            return false;
        }
        if state.run != self.run || !moment.followed.is_subset(&self.workers) || moment.is_awaited && !self.failed.is_empty() {
            return true;
        }

        // While no rows flow, a takeover may be near.
        let is_urgent = moment.is_awaited || state.started_us.is_none() || state.stop.is_some();
        let has_rested = moment.now >= self.ended + self.took * REST_FACTOR || moment.idle >= self.idle + self.took * IDLE_FACTOR;
        state.complete != self.complete && (is_urgent || has_rested || state.complete > self.complete + LAG_MAX)
    }

    /// Whether waiting would not make a move of `worker` shorter.
    fn has_caught_up(&self, worker: usize, complete: u64) -> bool {
        let is_close = self.complete == complete || self.took < QUICK_PASS;
        is_close && self.workers.contains(&worker) && !self.failed.contains(&worker)
    }
}

/// Returns when the sender of `end` is dropped.
pub(super) fn run(member: &Member<'_>, options: &RunOptions, end: &Receiver<()>) {
    let group = member.group;
    let mut last = None::<Pass>;
    let mut followed_at = BTreeMap::new();
    let mut has_run = false;
    let mut forecast_at = Instant::now();
    while end.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        // A claim changes the record after the lease, so in this order a worker that is being taken over is in one of the two.
        let mut candidates = BTreeSet::from_iter((0..group.workers).filter(|worker| has_files_of(group, *worker)));
        let running = Vec::from_iter(group.leases().numbers.into_keys());
        candidates.retain(|worker| !running.contains(worker));

        // A takeover that spills has all the memory.
        let has_spilled = group.has_spilled();
        let mut followed = if has_spilled { BTreeSet::new() } else { candidates.clone() };
        followed_at.retain(|_, at: &mut Instant| at.elapsed() < KEEP_TIME && !has_spilled);
        followed_at.extend(followed.iter().map(|worker| (*worker, Instant::now())));

        let kept = [&running[..], &[group.ordinal]].concat();
        group.warm.trim(&kept, &Vec::from_iter(followed_at.keys().copied()), budget_bytes(member, options));
        lock(&group.preloaded).retain(|worker, _| followed.contains(worker) && group.state_bytes_of(*worker) > 0);

        let state = group.state();
        if has_run && state.started_us.is_some() && forecast_at.elapsed() >= FORECAST_INTERVAL {
            forecast::update(member, options);
            forecast_at = Instant::now();
        }

        // Until then, it is unknown how much memory this worker's own state needs, and the copies may be those before a rescale.
        has_run |= state.started_us.is_some() && state.has_checkpointed && !running.is_empty();
        followed.retain(|worker| has_run || *worker == group.ordinal);

        let report = |last: Option<&Pass>| {
            let complete = group.state().complete;
            let is_done =
                |worker: &usize| !followed.contains(worker) || last.is_some_and(|last| last.has_caught_up(*worker, complete));
            let caught_up = candidates.iter().copied().filter(is_done).collect();
            group.node().update_warm_up(|warm_up| warm_up.caught_up = caught_up);
        };

        // A pass must not count for a worker that has been run here since, or whose copy has been outdated.
        if let Some(last) = &mut last {
            last.workers.retain(|worker| followed.contains(worker));
        }
        report(last.as_ref());

        let is_awaited = followed.contains(&group.ordinal) || (0..group.workers).any(|worker| group.is_draining(worker));
        let moment = Moment { state: &state, followed: &followed, is_awaited, now: Instant::now(), idle: idle_time(group) };
        if !followed.is_empty() && last.as_ref().is_none_or(|last| last.is_next_due(&moment)) {
            // This pass may be long, even if the last one was quick.
            report(None);
            last = Some(Pass::make(member, options, &state, followed.clone(), is_awaited));
            report(last.as_ref());
        }
    }
}

/// Loads the state of a worker that has returned, before it reports ready.
pub(super) fn load_own(member: &Member<'_>, options: &RunOptions) {
    let group = member.group;
    for _ in 0..RETURN_PASSES_MAX {
        let began = Instant::now();
        let is_done = load(member, options, group.ordinal) && began.elapsed() < QUICK_PASS;
        if is_done || group.ends_preloads.load(Ordering::Relaxed) {
            return;
        }
    }
}

/// Whether this volume has checkpoints of a worker that are worth loading while another process runs it.
fn has_files_of(group: &Group, worker: usize) -> bool {
    if worker != group.ordinal {
        return group.has_copy_of(worker);
    }

    // With a bucket, it has what was downloaded when the process started, or what it has written itself.
    let is_current = group.copies().is_none_or(|copies| copies.standbys(worker).contains(&worker));
    is_current && standby_for(&group.state(), worker).is_some()
}

/// The memory for all state in this process.
fn budget_bytes(member: &Member<'_>, options: &RunOptions) -> usize {
    let group = member.group;
    let bytes = member.state_bytes(options, &group.leases());
    let takes_over = (0..group.workers).any(|worker| group.has_copy_of(worker) && group.is_draining(worker));

    // Without a state directory, a takeover that lacks memory begins to spill, and cannot use what was loaded.
    if takes_over && options.state_directory.is_some() { bytes / 100 * DRAIN_BUDGET_PERCENT } else { bytes }
}

/// For how long the busiest core of this worker has had nothing to do in the current run.
fn idle_time(group: &Group) -> Duration {
    let job = lock(&group.own_job).upgrade();
    job.and_then(|job| job.progress().cores.iter().map(|core| core.idle).min()).unwrap_or_default()
}

/// Loads the newest checkpoint of a worker on this volume, as far as the memory allows. Returns false if that has failed.
fn load(member: &Member<'_>, options: &RunOptions, worker: usize) -> bool {
    let group = member.group;
    let Some(checkpoints) = &options.checkpoints else { return true };
    let own = &checkpoints.directory;
    let volume = group.copies().map_or_else(|| own.clone(), |copies| copies.path_of(worker, own));
    let options = RunOptions { memory_bytes: budget_bytes(member, options), ..options.clone() };

    // A copy has every complete checkpoint.
    let complete = group.state().complete;
    if let Err(error) = group.warm.follow(worker, &volume, &options, &group.ends_preloads) {
        // Its holder may remove files meanwhile, and damage is for the scrub to find.
        tracing::debug!("cannot load the state of worker {worker} now: {}", error.message);
        return false;
    }

    if group.copies().is_some() && group.state_bytes_of(worker) > 0 {
        lock(&group.preloaded).insert(worker, complete);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A pass of a second over checkpoint 5 of worker 1.
    fn slow_pass() -> Pass {
        let workers = [1].into();
        Pass { complete: 5, run: 0, workers, failed: BTreeSet::new(), took: SECOND, ended: Instant::now(), idle: Duration::ZERO }
    }

    #[test]
    fn a_busy_standby_rests_only_while_it_is_within_one_checkpoint_and_no_move_waits() {
        let pass = slow_pass();
        let is_due = |complete, is_awaited| {
            let mut state = State::new(3);
            state.started_us = Some(0);
            state.complete = complete;
            let now = pass.ended + SECOND;
            pass.is_next_due(&Moment { state: &state, followed: &pass.workers, is_awaited, now, idle: Duration::ZERO })
        };

        assert_eq!([5, 6, 7].map(|complete| is_due(complete, false)), [false, false, true]);
        assert_eq!([5, 6].map(|complete| is_due(complete, true)), [false, true]);
    }

    #[test]
    fn a_standby_has_caught_up_with_the_newest_checkpoint_or_after_a_quick_pass() {
        let mut pass = slow_pass();
        assert!(pass.has_caught_up(1, 5) && !pass.has_caught_up(1, 6) && !pass.has_caught_up(2, 5));

        pass.took = QUICK_PASS / 2;
        assert!(pass.has_caught_up(1, 6));
        pass.failed.insert(1);
        assert!(!pass.has_caught_up(1, 5));
    }
}
