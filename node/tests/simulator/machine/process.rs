//! Simulated processes: groups of threads with a disk and a wall clock.

use std::sync::Mutex;

use super::disk;
use super::network::network;
use super::scheduler::{self, DIRECTOR, ProcessId};

/// All that were started, by their ID less one.
static PROCESSES: Mutex<Vec<Process>> = Mutex::new(Vec::new());

struct Process {
    host: usize,
    clock_skew_us: i64,
    /// When a call was last made to fail, µs.
    fault_us: Option<u64>,
}

/// Starts a process on a host, with a wall clock that is ahead by `clock_skew_us`.
pub fn spawn(host: usize, clock_skew_us: i64, main: impl FnOnce() + Send + 'static) -> ProcessId {
    let id = {
        let mut all = PROCESSES.lock().unwrap();
        all.push(Process { host, clock_skew_us, fault_us: None });
        all.len()
    };
    scheduler::spawn_in(id, main);
    id
}

/// Like `kill -9`. `is_silent`: its peers aren't told.
pub fn kill(id: ProcessId, is_silent: bool) {
    network().close_all_of(id, is_silent);
    scheduler::kill(id);
    disk::unlock_files_of(id);
}

fn with<T>(id: ProcessId, access: impl FnOnce(&mut Process) -> T) -> Option<T> {
    (id != DIRECTOR).then(|| access(&mut PROCESSES.lock().unwrap()[id - 1]))
}

/// The host of the running thread.
pub(super) fn host() -> usize {
    with(scheduler::process(), |process| process.host).unwrap_or(0)
}

pub(super) fn clock_skew_us() -> i64 {
    with(scheduler::process(), |process| process.clock_skew_us).unwrap_or(0)
}

/// A call of the running thread is made to fail, so its process may end with an error.
pub fn note_fault() {
    with(scheduler::process(), |process| process.fault_us = Some(scheduler::now_us()));
}

pub fn has_seen_fault(id: ProcessId) -> bool {
    with(id, |process| process.fault_us.is_some()).unwrap_or(false)
}

/// When a call of any process was last made to fail, µs.
pub fn last_fault_us() -> Option<u64> {
    PROCESSES.lock().unwrap().iter().filter_map(|process| process.fault_us).max()
}
