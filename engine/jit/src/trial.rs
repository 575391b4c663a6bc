//! Chooses between compiled code and the kernels by timing both on real batches.
//!
//! Trials repeat, since the data may change and a measurement may be disturbed. Cores share a trial without a lock: a sample that
//! arrives late can only make one verdict less accurate.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

/// The batches of a trial; each side gets half.
pub(crate) const TRIAL_BATCHES: usize = 32;
/// The batches from the start of one trial to the next.
pub(crate) const PERIOD_BATCHES: usize = 8192;
/// The slowest samples of each side, which are ignored: the thread may have been preempted.
const OUTLIERS: usize = 4;
/// Compiled code wins if it takes less than this share of the kernels' time.
const WINNING_PERCENT: u128 = 95;

/// How to compute one batch.
#[derive(Clone, Copy)]
pub(crate) struct Turn {
    pub is_compiled: bool,
    /// Where to record its time, during a trial.
    pub sample: Option<usize>,
}

#[derive(Default)]
pub(crate) struct Trial {
    batches: AtomicUsize,
    costs_ps_per_row: [AtomicU64; TRIAL_BATCHES],
    compiled_wins: AtomicBool,
}

impl Trial {
    pub(crate) fn next_turn(&self) -> Turn {
        let at = self.batches.fetch_add(1, Relaxed) % PERIOD_BATCHES;
        if at < TRIAL_BATCHES {
            return Turn { is_compiled: tries_compiled(at), sample: Some(at) };
        }
        if at == TRIAL_BATCHES {
            self.compiled_wins.store(self.cost(true) * 100 < self.cost(false) * WINNING_PERCENT, Relaxed);
        }
        Turn { is_compiled: self.compiled_wins.load(Relaxed), sample: None }
    }

    /// `rows` must be positive.
    pub(crate) fn record(&self, sample: usize, time: Duration, rows: usize) {
        let cost = time.as_nanos() * 1000 / rows as u128;
        self.costs_ps_per_row[sample].store(u64::try_from(cost).unwrap_or(u64::MAX), Relaxed);
    }

    fn cost(&self, is_compiled: bool) -> u128 {
        let samples = (0..TRIAL_BATCHES).filter(|at| tries_compiled(*at) == is_compiled);
        let mut costs: Vec<u128> = samples.map(|at| self.costs_ps_per_row[at].load(Relaxed).into()).collect();
        costs.sort_unstable();
        costs.iter().rev().skip(OUTLIERS).sum()
    }
}

/// The Thue–Morse sequence. Unlike plain alternation, it is fair to two cores or inputs that take turns.
fn tries_compiled(sample: usize) -> bool {
    sample.count_ones() % 2 == 1
}
