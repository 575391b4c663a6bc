//! Turns a core's counters into rates. They use the core's own clock, so late samples and clock skew don't distort them.

use std::collections::VecDeque;

use serde::Serialize;

use crate::sample::{CoreSample, Counters};

/// Rates are averages over this time.
const WINDOW_US: u64 = 5_000_000;
/// A core or worker that has reported nothing new for this long has no rates.
pub(crate) const STALE_MS: i64 = 10_000;

/// A node's rows per second and shares of time, and the size of its state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Load {
    pub rate_in: f32,
    pub rate_out: f32,
    pub busy: f32,
    pub blocked: f32,
    pub waiting: f32,
    pub state_bytes: u64,
}

impl Load {
    /// Combines two cores. Shares are those of the worst core, since an average would hide a hot key.
    pub fn merge(self, other: &Self) -> Self {
        Self {
            rate_in: self.rate_in + other.rate_in,
            rate_out: self.rate_out + other.rate_out,
            busy: self.busy.max(other.busy),
            blocked: self.blocked.max(other.blocked),
            waiting: self.waiting.max(other.waiting),
            state_bytes: self.state_bytes + other.state_bytes,
        }
    }
}

/// The recent samples of one core.
#[derive(Debug, Default)]
pub(crate) struct CoreWindow {
    pub latest: CoreSample,
    earlier: VecDeque<CoreSample>,
    changed_ms: i64,
    has_ended: bool,
    /// Whether it has stopped reporting before its end.
    pub is_stalled: bool,
}

impl CoreWindow {
    pub fn push(&mut self, sample: CoreSample, now_ms: i64) {
        if sample.elapsed_us == self.latest.elapsed_us {
            return;
        }

        if sample.elapsed_us < self.latest.elapsed_us {
            // A new run has begun.
            *self = Self::default();
        }

        self.earlier.push_back(std::mem::replace(&mut self.latest, sample));
        while self.earlier.get(1).is_some_and(|next| self.latest.elapsed_us - next.elapsed_us >= WINDOW_US) {
            self.earlier.pop_front();
        }
        self.changed_ms = now_ms;
    }

    /// Lets the rates fall to zero if the counters no longer change.
    pub fn expire(&mut self, now_ms: i64, has_worker_ended: bool) {
        // A core that exchanges no rows may finish long before the others.
        self.has_ended = has_worker_ended || self.latest.nodes.iter().all(|node| node.watermark_us == Some(i64::MAX));
        self.is_stalled = !self.has_ended && now_ms - self.changed_ms > STALE_MS;
    }

    fn per_us(&self, counter: impl Fn(&CoreSample) -> u64) -> f64 {
        let Some(first) = self.earlier.front().filter(|_| !self.has_ended && !self.is_stalled) else { return 0.0 };
        counter(&self.latest).saturating_sub(counter(first)) as f64 / (self.latest.elapsed_us - first.elapsed_us).max(1) as f64
    }

    pub fn busy(&self) -> f64 {
        self.per_us(|core| core.busy_us).min(1.0)
    }

    pub fn load(&self, node: usize) -> Load {
        let per_us = |counter: fn(&Counters) -> u64| self.per_us(|core| core.nodes.get(node).map_or(0, counter));
        Load {
            rate_in: (per_us(|node| node.rows_in) * 1e6) as f32,
            rate_out: (per_us(|node| node.rows_out) * 1e6) as f32,
            busy: per_us(|node| node.busy_us).min(1.0) as f32,
            blocked: per_us(|node| node.blocked_us).min(1.0) as f32,
            waiting: per_us(|node| node.waiting_us).min(1.0) as f32,
            state_bytes: self.latest.nodes.get(node).map_or(0, |node| node.state_bytes),
        }
    }
}
