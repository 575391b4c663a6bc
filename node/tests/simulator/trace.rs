//! What happened in one simulation, and how it ended.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

use crate::machine::sandbox;
use crate::machine::scheduler::{self, Event, ProcessId};

static REPORT: Mutex<Report> =
    Mutex::new(Report { lines: Vec::new(), schedule: 0, counts: BTreeMap::new(), violations: Vec::new() });
/// The effects left until the director is woken, and the process of the last one.
static COUNTDOWN: Mutex<(u64, ProcessId)> = Mutex::new((0, 0));

/// A promise of the product.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Promise {
    /// In the end, each sink has the oracle's rows.
    ExactRows,
    /// A start that doesn't fit is refused, and touches no sink.
    HarmlessRefusal,
    /// A job fails only because of an injected error, and reports neither a bug nor damage.
    CleanFailure,
    /// Rows flow again after a fault, and with failover as long as a majority of the workers is healthy.
    Progress,
    /// A job ends when its input does.
    Termination,
    /// Slow checkpoints don't keep a job from reading.
    Throughput,
    /// An eviction waits for its standby. It and a worker's return switch at a checkpoint, so no input is read again.
    PlannedMoves,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub lines: Vec<String>,
    /// A digest of every switch between threads.
    pub schedule: u64,
    /// How often each kind of fault had an effect.
    pub counts: BTreeMap<String, u64>,
    pub violations: Vec<(Promise, String)>,
}

fn report() -> MutexGuard<'static, Report> {
    REPORT.lock().unwrap_or_else(PoisonError::into_inner)
}

pub fn note(text: fmt::Arguments<'_>) {
    let now_us = scheduler::now_us();
    let line = format!("{:3}.{:06} [{}] {text}", now_us / 1_000_000, now_us % 1_000_000, scheduler::process());
    report().lines.push(line);
}

pub fn count(what: &str) {
    *report().counts.entry(what.to_owned()).or_default() += 1;
}

/// Notes a step that would outlast its process, such as a write or a commit. Faults are aimed between such steps.
pub fn effect(text: fmt::Arguments<'_>) {
    let is_last = {
        let (left, process) = &mut *COUNTDOWN.lock().unwrap();
        let is_last = *left == 1;
        *left = left.saturating_sub(1);
        *process = scheduler::process();
        is_last
    };

    if is_last {
        scheduler::wake(Event::Director, 1);
    }
    scheduler::pause();
    note(text);
}

/// Wakes the director just before the `count`th effect from now.
pub fn count_down(count: u64) {
    COUNTDOWN.lock().unwrap().0 = count;
}

/// Once the countdown is over, the process of the latest effect.
pub fn counted_down() -> Option<ProcessId> {
    let (left, process) = *COUNTDOWN.lock().unwrap();
    (left == 0).then_some(process)
}

/// Records a violation; the simulation goes on.
pub fn violation(promise: Promise, text: String) {
    note(format_args!("VIOLATION of {promise:?}: {text}"));
    report().violations.push((promise, text));
}

/// Ends the simulation with a violation.
pub fn fail(promise: Promise, text: String) -> ! {
    violation(promise, text);
    finish()
}

/// Ends the simulation.
pub fn finish() -> ! {
    let mut report = report();
    report.schedule = scheduler::digest();
    sandbox::exit(&serde_json::to_vec(&*report).unwrap())
}
