//! The size that suits a load, regardless of bounds and of earlier rescales.

use super::load::{SATURATED, SPARE};
use super::{Load, Policy, Why};

/// From this share of the time without a CPU on, the cores' utilization says nothing about the job's size.
const THROTTLED: f64 = 0.25;
/// How far the utilization may exceed its target, as a share of the target, before the job grows.
const TOLERANCE: f64 = 0.2;
/// A scale-down is worth its pause if this share of the workers suffices.
const SHRUNK_SHARE_MAX: f64 = 0.75;
/// Arrival and reading differ if one is this much faster.
const RATE_TOLERANCE: f64 = 1.1;
/// A smaller backlog is none: Kafka counts the markers of transactions, which are never read as rows.
const BACKLOG_ROWS_MIN: f64 = 100.0;
/// A job that keeps up has no more than this many seconds of rows in flight.
const IN_FLIGHT_SECONDS: f64 = 5.0;
/// The time to catch up is at least this many pauses, so that a long pause doesn't call for many more workers.
const CATCH_UP_PAUSES_MIN: f64 = 4.0;

/// A number of workers with its explanation.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Sizing {
    pub replicas: u32,
    pub why: Why,
    pub message: String,
}

/// A load, judged by a policy.
pub(super) struct Judged<'a> {
    pub policy: &'a Policy,
    pub load: &'a Load,
}

impl Judged<'_> {
    fn is_backlog_growing(&self) -> bool {
        self.load.arrival_rate > self.load.read_rate * RATE_TOLERANCE
    }

    /// Whether the job read as fast as it could for the whole window, however busy its cores were.
    fn is_limited(&self) -> bool {
        let Self { policy, load } = self;
        let is_growing = self.is_backlog_growing() && load.backlogs.is_sorted();
        let seconds = if is_growing { IN_FLIGHT_SECONDS } else { policy.lag_seconds_max };
        load.lasting_backlog(usize::MAX) >= BACKLOG_ROWS_MIN.max(load.read_rate * seconds)
    }

    /// Whether the job works harder than it should. Otherwise its rate says little about its capacity.
    pub fn is_pressed(&self) -> bool {
        self.is_limited() || self.load.busiest > self.policy.target
    }

    /// Whether the job has a backlog that a pause or fewer workers would make worse.
    pub fn is_behind(&self) -> bool {
        let Self { policy, load } = self;
        let is_flat_out = load.busiest >= SATURATED || load.is_sink_blocked;
        let seconds = if is_flat_out { IN_FLIGHT_SECONDS } else { policy.lag_seconds_max / 2.0 };
        self.is_limited() || self.is_outbox_late() || load.lasting_backlog(2) >= BACKLOG_ROWS_MIN.max(load.read_rate * seconds)
    }

    /// An outbox takes rows long before it holds any back, so a slow sink shows there first.
    fn is_outbox_late(&self) -> bool {
        self.load.unsent_rows >= BACKLOG_ROWS_MIN.max(self.load.write_rate * self.policy.lag_seconds_max / 2.0)
    }

    /// Whether a sink sets the pace. No size changes that, and a rescale would wait for the sink.
    pub fn is_sink_limited(&self) -> bool {
        self.is_outbox_late() || (self.load.is_sink_blocked && self.load.busiest < SATURATED && self.is_behind())
    }

    fn utilization(&self) -> f64 {
        if self.is_limited() { 1.0 } else { self.load.busiest }
    }

    /// The most rows per second that the job can read.
    pub fn capacity(&self) -> f64 {
        if self.load.read_rate > 0.0 { self.load.read_rate / self.utilization().max(f64::EPSILON) } else { 0.0 }
    }

    pub fn sizing(&self, pause_seconds: f64) -> Sizing {
        let Self { policy, load } = self;
        let catch_up = policy.lag_seconds_max.max(policy.window.as_secs_f64()).max(pause_seconds * CATCH_UP_PAUSES_MIN);
        let capacity = self.capacity();

        // The utilization that the arriving rows cause, and the seconds of work in the backlog.
        let (demand, lag) = if self.is_pressed() && capacity > 0.0 {
            (load.arrival_rate / capacity, load.backlog() / capacity)
        } else {
            (self.utilization(), 0.0)
        };

        let needed =
            (f64::from(load.workers) * (demand + (lag + demand * pause_seconds) / catch_up) / policy.target).ceil() as u32;
        let is_late = lag > policy.lag_seconds_max + (1.0 - demand).max(0.0) * catch_up;

        // The second bound keeps a high target reachable.
        let is_overloaded = demand > (policy.target * (1.0 + TOLERANCE)).min(f64::midpoint(policy.target, 1.0));
        if load.throttled >= THROTTLED {
            let more = format!(
                "; a worker waited for a CPU for {:.0} % of the time: raise resources.cpuRequest",
                load.throttled * 100.0
            );
            self.explain(load.workers, Why::Throttled, &more)
        } else if self.is_sink_limited() {
            let unsent = if self.is_outbox_late() { format!(" by {:.0} rows", load.unsent_rows) } else { String::new() };
            self.explain(load.workers, Why::SinkLimited, &format!("; a sink is behind{unsent}, and another size would not help"))
        } else if is_late || is_overloaded {
            self.growth(needed.max(load.workers + 1), is_late)
        } else if self.is_behind() {
            self.explain(load.workers, Why::CatchingUp, "")
        } else if !self.is_pressed() && f64::from(needed.max(1)) <= f64::from(load.workers) * SHRUNK_SHARE_MAX {
            self.explain(needed.max(1), Why::Underused, "")
        } else {
            self.explain(load.workers, Why::WithinTarget, "")
        }
    }

    fn growth(&self, needed: u32, is_late: bool) -> Sizing {
        let Self { policy, load } = self;
        let is_core_bound = load.busiest > policy.target;
        let readers = load.readers_max.unwrap_or(u32::MAX);
        if load.read_rate == 0.0 && !is_core_bound {
            self.explain(load.workers, Why::SourceLimited, "; no rows are read, so more workers would not help")
        } else if load.is_reader_bound || (!is_core_bound && readers <= load.workers) {
            let more = "; more workers would have nothing to read: add partitions, or raise resources.cpu";
            self.explain(load.workers, Why::SourceLimited, more)
        } else if !is_core_bound {
            self.explain(needed.min(readers), Why::InputLimited, "; the workers wait for their input or for lookups")
        } else if is_late || self.is_backlog_growing() {
            self.explain(needed, Why::FallingBehind, "")
        } else {
            self.explain(needed, Why::Overloaded, "")
        }
    }

    fn explain(&self, replicas: u32, why: Why, more: &str) -> Sizing {
        let Self { policy, load } = self;
        let percent = |share: f64| format!("{:.0}%", share * 100.0);
        let mean = if self.is_skewed() { format!(", the average one {}", percent(load.mean)) } else { String::new() };

        let backlog = if load.backlogs.is_empty() {
            "no source reports a backlog".to_owned()
        } else if self.is_pressed() && self.capacity() > 0.0 {
            let rows = load.backlog();
            let limit = policy.lag_seconds_max;
            format!("the backlog is {rows:.0} rows, or {:.0} s (limit {limit} s)", rows / self.capacity())
        } else {
            format!("the backlog is {:.0} rows", load.backlog())
        };

        let message = format!(
            "the busiest core works {} of the time (target {}){mean}; {:.0} rows/s arrive and {:.0} are read; {backlog}{more}",
            percent(load.busiest),
            percent(policy.target),
            load.arrival_rate,
            load.read_rate
        );
        Sizing { replicas, why, message }
    }

    /// Whether the busiest core has much more work than the others.
    pub fn is_skewed(&self) -> bool {
        self.load.busiest > self.policy.target && self.load.mean <= self.load.busiest * SPARE
    }
}
