//! Looks after the copies on this worker's volume while the process takes part in its job.

use std::cell::Cell;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::Group;
use crate::copies::Copies;

/// How often it looks for files that are gone.
const VERIFY_INTERVAL: Duration = Duration::from_secs(2);
/// The pause before it reads all copies again.
const SCRUB_INTERVAL: Duration = Duration::from_secs(600);

/// Returns when the sender of `end` is dropped.
pub(super) fn run(group: &Group, copies: &Copies, end: &Receiver<()>) {
    let pause = |time| end.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
    let mut scrubbed = Instant::now();
    let mut is_tidy = false;
    while pause(VERIFY_INTERVAL) {
        if !is_tidy && group.state().has_checkpointed {
            copies.remove_unused();
            if copies.wanted() == 1 {
                return;
            }
            is_tidy = true;
        }

        copies.verify();
        copies.keep_reserve();
        if scrubbed.elapsed() >= SCRUB_INTERVAL {
            let verified = Cell::new(Instant::now());
            copies.scrub(&|time| {
                if verified.get().elapsed() >= VERIFY_INTERVAL {
                    copies.verify();
                    verified.set(Instant::now());
                }
                pause(time)
            });
            scrubbed = Instant::now();
        }
    }
}
