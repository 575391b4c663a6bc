//! Keeps the state of the workers that this one stands by for in memory, so that a takeover reads only the last changes.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use tiderace_runtime::runtime::JobOptions;

use super::Member;

/// How often it looks for a new checkpoint, and checks that the memory suffices.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// After loading, it rests this many times as long. So it skips checkpoints rather than take more than 5 % of a CPU.
const REST_FACTOR: u32 = 19;

/// Returns when the sender of `end` is dropped.
pub(super) fn run(member: &Member<'_>, options: &JobOptions, end: &Receiver<()>) {
    let (group, mut loaded, mut rests_until, mut has_run) = (member.group, (0, 0, Vec::new()), Instant::now(), false);
    while end.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        // A claim changes the record after the lease, so in this order a worker that is being taken over is in one of the two.
        let mut followed = Vec::from_iter((0..group.workers).filter(|worker| group.has_copy_of(*worker)));
        let running = Vec::from_iter(group.leases().numbers.into_keys());
        followed.retain(|worker| !running.contains(worker));
        group.warm.trim(&[&running[..], &[group.ordinal]].concat(), &followed, member.state_bytes(options, &group.leases()));
        let (state, began) = (group.state(), Instant::now());
        // Until then, it is unknown how much memory this worker's own state needs, and the copies may be those before a rescale.
        has_run |= state.started_us.is_some() && state.has_checkpointed && !running.is_empty();
        let wanted = (state.complete, state.run, followed.clone());
        let is_new = followed.iter().any(|worker| !loaded.2.contains(worker));
        // While no rows flow, a takeover may be near.
        let is_urgent = is_new || state.started_us.is_none() || state.stop.is_some();
        if has_run && wanted != loaded && (began >= rests_until || is_urgent) {
            followed.into_iter().for_each(|worker| load(member, options, worker));
            (loaded, rests_until) = (wanted, Instant::now() + began.elapsed() * REST_FACTOR);
        }
    }
}

/// Loads the newest checkpoint in this volume's copy of a worker's state, as far as the memory allows.
pub(super) fn load(member: &Member<'_>, options: &JobOptions, worker: usize) {
    let group = member.group;
    let (Some(copies), Some(checkpoints), None) = (group.copies(), &options.checkpoints, &options.state_directory) else {
        return;
    };
    // Its holder may remove files meanwhile, and damage is for the scrub to find.
    if let Err(error) =
        group.warm.follow(worker, &copies.path_of(worker, &checkpoints.directory), member.state_bytes(options, &group.leases()))
    {
        tracing::debug!("cannot load the state of worker {worker} now: {}", error.message);
    }
}
