//! Limits the memory with which the small files of a checkpoint are encoded, as all tables want that at the same moment.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use tiderace_base::error::Result;
use tiderace_base::sync::lock;

use super::failed;

const RUNNING_MAX: usize = 4;
/// The others may be waiting for a store that is down.
const WAIT_MAX: Duration = Duration::from_secs(10);

static RUNNING: (Mutex<usize>, Condvar) = (Mutex::new(0), Condvar::new());

/// Runs `work` on a new thread, because the allocator keeps some of what a thread has freed until that ends.
pub(super) fn in_turn(work: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    let (running, ended) = &RUNNING;
    let is_full = |running: &mut usize| *running >= RUNNING_MAX;
    *ended.wait_timeout_while(lock(running), WAIT_MAX, is_full).unwrap_or_else(PoisonError::into_inner).0 += 1;
    let thread = std::thread::Builder::new().name("lake-encoder".to_owned());
    let outcome = std::thread::scope(|scope| thread.spawn_scoped(scope, work).map(std::thread::ScopedJoinHandle::join));
    *lock(running) -= 1;
    ended.notify_one();
    outcome.map_err(failed)?.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
