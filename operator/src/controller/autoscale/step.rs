//! The autoscaler's decision, as a pure function of the policy, the status, the load and the time.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use tiderace_crds::v1alpha1::{AutoscaleStatus, Rescale, RescaleResult, ScaleDown};

use super::sizing::{Judged, Sizing};
use super::{Load, Policy, Why, history};
use crate::controller::decide::{Event, after};

/// The pause that is assumed until one has been measured.
const PAUSE_SECONDS: u32 = 30;
/// The most that one step multiplies the workers by: at first, and after a step that helped in the same rise.
const GROWTH_MAX: (u32, u32) = (2, 4);
/// Steps within this time belong to one rise of the load.
const SAME_RISE: SignedDuration = SignedDuration::from_mins(30);
/// A step helped if it brought this share of the capacity that it would in proportion to its workers.
const EFFICIENCY_MIN: f64 = 0.1;
/// A smaller gain in capacity may be noise.
const GAIN_MIN: f64 = 0.05;
/// After a scale-down, state may take this share of its memory. The rest is for growth, and for a failover.
const STATE_SHARE_MAX: f64 = 0.5;

/// Decides the size of a job that runs on `before.replicas` workers. Returns its next status, and the events to publish.
pub(crate) fn decide(
    policy: &Policy,
    before: &AutoscaleStatus,
    load: Option<&Load>,
    now: Timestamp,
) -> (AutoscaleStatus, Vec<Event>) {
    let mut status = before.clone();
    let Some(load) = load.filter(|load| load.workers == before.replicas) else {
        status.reason = Why::Measuring.name();
        status.message = format!("measuring the load for {} s", policy.window.as_secs());
        return (status, Vec::new());
    };

    let mut step = AutoscaleStep { policy, load, judged: Judged { policy, load }, now, status, events: Vec::new() };
    step.judge_growth();
    step.choose();
    (step.status, step.events)
}

/// Whether the load shows that a sink sets the job's pace.
pub(crate) fn is_sink_limited(policy: &Policy, load: Option<&Load>) -> bool {
    load.is_some_and(|load| Judged { policy, load }.is_sink_limited())
}

/// Whether two statuses differ only in the figures of their messages.
pub(crate) fn differs_only_in_figures(before: &AutoscaleStatus, now: &AutoscaleStatus) -> bool {
    let mut rest = now.clone();
    // These messages have no figures.
    if !Why::Waiting.is(&now.reason) {
        rest.message.clone_from(&before.message);
    }
    rest == *before
}

struct AutoscaleStep<'a> {
    policy: &'a Policy,
    load: &'a Load,
    judged: Judged<'a>,
    now: Timestamp,
    status: AutoscaleStatus,
    events: Vec<Event>,
}

impl AutoscaleStep<'_> {
    /// Records whether the last rescale helped, if it added workers and this is the first window after it.
    fn judge_growth(&mut self) {
        let wait_seconds = history::backoff_seconds(&self.status, RescaleResult::NoGain, self.now);
        let Some(last) = self.status.history.last_mut().filter(|last| last.result == RescaleResult::Completed) else { return };
        let Some(before) = last.capacity_rows_per_minute.map(|rows| rows as f64 / 60.0) else { return };

        let capacity = self.judged.capacity();
        let gain_min = GAIN_MIN.max((f64::from(last.to) / f64::from(last.from) - 1.0) * EFFICIENCY_MIN);
        let measured = format!("{} workers can read {capacity:.0} rows/s, and {} could read {before:.0}", last.to, last.from);
        if !self.judged.is_pressed() {
            last.result = RescaleResult::Helped;
            last.result_message = Some("the load is within the target".to_owned());
        } else if capacity > before * (1.0 + gain_min) {
            last.result = RescaleResult::Helped;
            last.result_message = Some(measured);
        } else {
            let hint = if self.judged.is_skewed() { "a hot key or too few partitions" } else { "a slow sink, source or lookup" };
            let why = format!("{measured}: look for {hint}");
            self.events.push(Event { is_warning: true, reason: "RescaleIneffective", message: why.clone() });
            last.result = RescaleResult::NoGain;
            last.result_message = Some(why);
            last.retry_at = Some(Time(after(self.now, wait_seconds)));
        }
    }

    fn choose(&mut self) {
        let sizing = self.judged.sizing(self.pause_seconds().into());
        let waiting = self.status.scale_down.take();
        let current = self.load.workers;
        if let Some(back) = self.size_before_useless_steps() {
            self.rescale(back, Why::NoGain, format!("the added workers did not help; {}", sizing.message));
        } else if sizing.replicas > current {
            self.grow(sizing);
        } else if sizing.replicas < current {
            self.shrink(sizing, waiting);
        } else if matches!(sizing.why, Why::SinkLimited | Why::SourceLimited | Why::Throttled) {
            self.warn(sizing.why, sizing.message);
        } else {
            self.keep(sizing.why, sizing.message);
        }
    }

    fn pause_seconds(&self) -> u32 {
        self.status.pause_seconds.unwrap_or(PAUSE_SECONDS)
    }

    /// The size to return to, once the job has caught up. Otherwise each retry would leave more idle workers behind.
    fn size_before_useless_steps(&self) -> Option<u32> {
        let is_useless = |rescale: &&Rescale| rescale.result == RescaleResult::NoGain && rescale.retry_at.is_some();
        let first = self.status.history.iter().rev().take_while(is_useless).last()?;
        let back = first.from.max(self.policy.replicas_min).max(self.size_for_state());
        (back < self.load.workers && !self.judged.is_behind()).then_some(back)
    }

    fn grow(&mut self, Sizing { replicas, why, message }: Sizing) {
        let current = self.load.workers;
        if current >= self.policy.replicas_max {
            return self.warn(Why::AtLimit, format!("{message}; the job needs more workers than maxReplicas allows"));
        }

        let useless = self.status.history.last().filter(|last| last.result == RescaleResult::NoGain && last.retry_at.is_some());
        if let Some(last) = useless.filter(|_| self.judged.is_skewed()) {
            // Its workers are still there and still idle, so no wait makes another try worthwhile.
            let why = last.result_message.as_deref().unwrap_or_default();
            return self.warn(Why::NoGain, format!("{message}; {why}"));
        }

        let has_just_helped = self
            .status
            .history
            .last()
            .is_some_and(|last| last.result == RescaleResult::Helped && self.now.duration_since(last.at.0) < SAME_RISE);

        let wanted = self.policy.bound(replicas.min(current * if has_just_helped { GROWTH_MAX.1 } else { GROWTH_MAX.0 }));
        match history::limit(&self.status, current, wanted, self.now) {
            Some((size, cause)) if size == current => {
                let why = if cause.result == RescaleResult::NoGain { Why::NoGain } else { Why::BackingOff };
                self.warn(why, format!("{message}; {}", limit_text(cause)));
            }
            limit => self.rescale(limit.map_or(wanted, |(size, _)| size), why, message),
        }
    }

    fn shrink(&mut self, Sizing { replicas, message, .. }: Sizing, waiting: Option<ScaleDown>) {
        let current = self.load.workers;
        let floors = [
            (self.policy.replicas_min, "the job has minReplicas workers"),
            (self.policy.replicas_for_copies, "storage.copies needs all workers, unless minReplicas allows fewer"),
            (self.size_for_state(), "its state needs the memory of all workers"),
            (self.size_for_input(), "fewer workers could not read the input at this rate"),
        ];

        if let Some((_, why)) = floors.iter().find(|(floor, _)| *floor >= current) {
            return self.keep(Why::Underused, format!("{message}; {why}"));
        }

        let needed = floors.iter().map(|(floor, _)| *floor).fold(replicas, u32::max);
        let needed = match history::limit(&self.status, current, needed, self.now) {
            Some((size, cause)) if size == current => {
                return self.keep(Why::Underused, format!("{message}; {}", limit_text(cause)));
            }
            limit => limit.map_or(needed, |(size, _)| size),
        };
        let mut waiting = waiting.unwrap_or_else(|| ScaleDown::new(Time(self.now), needed));

        // The first windows still include the load from before its fall.
        let is_early = self.now.duration_since(waiting.since.0) <= self.policy.window;
        waiting.replicas = if is_early { needed } else { waiting.replicas.clamp(needed, current - 1) };
        let due = after(waiting.since.0, self.policy.scale_down_delay(self.pause_seconds()).as_secs());

        // A step that is going to be refused is not announced.
        if self.now >= due || self.policy.room_bytes(self.load, waiting.replicas) > self.policy.volume_bytes {
            return self.rescale(waiting.replicas, Why::Underused, message);
        }

        self.keep(Why::Underused, format!("{message}; if that lasts, the job shrinks to {} at {due:.0}", waiting.replicas));
        self.status.scale_down = Some(waiting);
    }

    /// The fewest workers whose memory holds the state.
    fn size_for_state(&self) -> u32 {
        (f64::from(self.load.workers) * self.load.state_share / STATE_SHARE_MAX).ceil() as u32
    }

    /// The fewest workers that are not known to read too slowly. Where input is the limit, the cores don't show it.
    fn size_for_input(&self) -> u32 {
        let is_too_slow = |rescale: &&Rescale| {
            Why::InputLimited.is(&rescale.reason)
                && rescale.result == RescaleResult::Helped
                && self.now.duration_since(rescale.at.0) < history::MEMORY
                && rescale
                    .capacity_rows_per_minute
                    .is_some_and(|rows| self.load.arrival_rate * 60.0 > rows as f64 * self.policy.target)
        };
        self.status.history.iter().filter(is_too_slow).map(|rescale| rescale.to).max().unwrap_or(1)
    }

    fn rescale(&mut self, to: u32, why: Why, message: String) {
        let from = self.load.workers;
        let room_bytes = self.policy.room_bytes(self.load, to);
        if room_bytes > self.policy.volume_bytes {
            let mebibytes = room_bytes.div_ceil(1 << 20);
            let text = format!("{message}; a rescale to {to} workers needs volumes of {mebibytes}Mi: raise storage.size");
            return self.warn(Why::StateTooLarge, text);
        }

        self.events.push(history::begin(&mut self.status, (from, to), why, message, self.now));
        if let Some(rescale) = history::in_progress(&mut self.status).filter(|_| to > from) {
            rescale.capacity_rows_per_minute = Some((self.judged.capacity() * 60.0).round() as u64);
        }
    }

    fn keep(&mut self, why: Why, message: String) {
        self.status.reason = why.name();
        self.status.message = message;
    }

    /// Keeps a size that does not suit the job, and says so once.
    fn warn(&mut self, why: Why, message: String) {
        if !why.is(&self.status.reason) && self.events.is_empty() {
            self.events.push(Event { is_warning: true, reason: "ScalingLimited", message: message.clone() });
        }
        self.keep(why, message);
    }
}

fn limit_text(cause: &Rescale) -> String {
    let until = cause.retry_at.as_ref().map(|at| format!(" before {:.0}", at.0)).unwrap_or_default();
    let why = cause.result_message.as_deref().unwrap_or_default();
    format!("the step from {} to {} workers is not tried again{until}: {why}", cause.from, cause.to)
}
