//! Keeps the state of the workers that this one stands by for loaded, so that a takeover reads only the last changes.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use tiderace_base::sync::lock;
use tiderace_runtime::runtime::RunOptions;

use super::{Group, Member, forecast};

/// How often it looks for a new checkpoint, and checks that the memory suffices.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often it checks that a takeover would fit.
const FORECAST_INTERVAL: Duration = Duration::from_secs(2);
/// After loading, it rests this many times as long. So it skips checkpoints rather than take more than 5 % of a CPU.
const REST_FACTOR: u32 = 19;
/// A rest ends once this worker's cores have had nothing to do for this many times as long as the loading took.
const IDLE_FACTOR: u32 = 2;

/// The time after loading.
struct Rest {
    until: Instant,
    /// What [`idle_time`] must reach.
    idle: Duration,
}

/// Returns when the sender of `end` is dropped.
pub(super) fn run(member: &Member<'_>, options: &RunOptions, end: &Receiver<()>) {
    let group = member.group;
    let mut loaded = (0, 0, Vec::new());
    let mut has_run = false;
    let mut rest = Rest { until: Instant::now(), idle: Duration::ZERO };
    let mut forecast_at = Instant::now();
    while end.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        // A claim changes the record after the lease, so in this order a worker that is being taken over is in one of the two.
        let mut followed = Vec::from_iter((0..group.workers).filter(|worker| group.has_copy_of(*worker)));
        let running = Vec::from_iter(group.leases().numbers.into_keys());
        // A takeover that spills has all the memory.
        let has_spilled = group.has_spilled();
        followed.retain(|worker| !running.contains(worker) && !has_spilled);
        group.warm.trim(&[&running[..], &[group.ordinal]].concat(), &followed, member.state_bytes(options, &group.leases()));
        lock(&group.preloaded).retain(|worker, _| followed.contains(worker) && group.state_bytes_of(*worker) > 0);
        let state = group.state();
        if has_run && state.started_us.is_some() && forecast_at.elapsed() >= FORECAST_INTERVAL {
            forecast::update(member, options);
            forecast_at = Instant::now();
        }

        let began = Instant::now();

        // Until then, it is unknown how much memory this worker's own state needs, and the copies may be those before a rescale.
        has_run |= state.started_us.is_some() && state.has_checkpointed && !running.is_empty();
        let wanted = (state.complete, state.run, followed.clone());
        let is_new = state.run != loaded.1 || followed.iter().any(|worker| !loaded.2.contains(worker));

        // While no rows flow, a takeover may be near.
        let is_urgent = is_new || state.started_us.is_none() || state.stop.is_some();
        if has_run && wanted != loaded && (is_urgent || began >= rest.until || idle_time(group) >= rest.idle) {
            for worker in followed {
                load(member, options, worker);
            }
            let took = began.elapsed();
            loaded = wanted;
            rest = Rest { until: Instant::now() + took * REST_FACTOR, idle: idle_time(group) + took * IDLE_FACTOR };
        }
    }
}

/// For how long the busiest core of this worker has had nothing to do in the current run.
fn idle_time(group: &Group) -> Duration {
    let job = lock(&group.own_job).upgrade();
    job.and_then(|job| job.progress().cores.iter().map(|core| core.idle).min()).unwrap_or_default()
}

/// Loads the newest checkpoint in this volume's copy of a worker's state, as far as the memory allows.
pub(super) fn load(member: &Member<'_>, options: &RunOptions, worker: usize) {
    let group = member.group;
    let (Some(copies), Some(checkpoints)) = (group.copies(), &options.checkpoints) else { return };
    let options = RunOptions { memory_bytes: member.state_bytes(options, &group.leases()), ..options.clone() };
    // The copy has every complete checkpoint.
    let complete = group.state().complete;
    match group.warm.follow(worker, &copies.path_of(worker, &checkpoints.directory), &options, &group.ends_preloads) {
        Ok(()) if group.state_bytes_of(worker) > 0 => _ = lock(&group.preloaded).insert(worker, complete),
        Ok(()) => {}
        // Its holder may remove files meanwhile, and damage is for the scrub to find.
        Err(error) => tracing::debug!("cannot load the state of worker {worker} now: {}", error.message),
    }
}
