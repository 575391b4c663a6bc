//! The loop over the runs of a job: plan, join the other workers, run; and again if one of them has ended the run.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tiderace_base::error::Result;
use tiderace_planner::plan::JobPlan;
use tiderace_runtime::runtime::{Job, RunOptions, Worker};

use crate::{Events, Run, RunEnd, Stop, StopSignal};

/// How often a worker without a run looks for a stop request or a lease.
pub(crate) const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long an abandoned job may take to end by itself.
const ABANDON_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a worker that is leaving waits for a sink before it leaves the output to its successor.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(3);
/// A run in which rows flowed for this long resets the back-off.
const STABLE_RUN: Duration = Duration::from_secs(2);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Runs a job whose state is prepared. Its methods block, and return how the job has ended, with its last run if it ended in one.
pub struct Runner<'a> {
    pub(crate) options: RunOptions,
    pub(crate) stop: &'a StopSignal,
}

/// How this process takes part in the job's runs.
pub(crate) trait Membership {
    /// Waits until it may start a run, and does; `None` if it is to start no more.
    fn start(&mut self, runner: &Runner<'_>, events: &mut dyn Events) -> Result<Option<Run>>;

    fn must_abort(&self) -> bool;

    /// Whether the run only waits for sinks, and other processes could publish its output instead.
    fn can_leave_output(&self) -> bool;

    /// Waits for `time`, or less if it notices that `is_due` holds.
    fn pause(&self, time: Duration, is_due: &dyn Fn() -> bool);

    /// Waits for the threads of a run.
    fn end_of(&mut self, job: &Job, stop: &StopSignal) -> RunEnd;
}

struct Alone(Option<Arc<JobPlan>>);

impl Membership for Alone {
    fn start(&mut self, runner: &Runner<'_>, events: &mut dyn Events) -> Result<Option<Run>> {
        self.0.take().map(|plan| start(plan, runner.options.clone(), None, events)).transpose()
    }

    fn must_abort(&self) -> bool {
        false
    }

    fn can_leave_output(&self) -> bool {
        false
    }

    fn pause(&self, time: Duration, _is_due: &dyn Fn() -> bool) {
        std::thread::sleep(time);
    }

    fn end_of(&mut self, job: &Job, stop: &StopSignal) -> RunEnd {
        let end = if stop.is_requested() { RunEnd::Stopped { interruption: None } } else { RunEnd::Finished };
        job.wait().map_or_else(RunEnd::Failed, |_| end)
    }
}

pub(crate) fn start(plan: Arc<JobPlan>, options: RunOptions, worker: Option<&Worker>, events: &mut dyn Events) -> Result<Run> {
    events.starting(&plan).map(|feed| Run::start(plan, options, worker, feed))
}

impl<'a> Runner<'a> {
    pub fn new(options: RunOptions, stop: &'a StopSignal) -> Self {
        Self { options, stop }
    }

    /// Runs the whole job in this process.
    pub fn run_alone(&self, plan: Arc<JobPlan>, events: &mut dyn Events) -> Result<(RunEnd, Option<Run>)> {
        self.run(&mut Alone(Some(plan)), events)
    }

    pub(crate) fn run(&self, membership: &mut dyn Membership, events: &mut dyn Events) -> Result<(RunEnd, Option<Run>)> {
        let mut backoff = Backoff::default();
        while let Some(mut run) = membership.start(self, events)? {
            events.started(&run);
            self.stop.attach(&run.job);
            let mut end = self.watch(&mut run, membership, events);
            events.ended(&run, &mut end);

            let RunEnd::Interrupted(reason) = end else { return Ok((end, Some(run))) };
            let pause = backoff.after(run.open_for().unwrap_or_default());
            let began = Instant::now();
            drop(run);
            events.rejoining(&reason, pause);
            events.idle();

            while began.elapsed() < pause && !self.stop.is_requested() {
                std::thread::sleep(IDLE_POLL_INTERVAL);
                events.idle();
            }
        }

        Ok((RunEnd::Stopped { interruption: None }, None))
    }

    fn watch(&self, run: &mut Run, membership: &mut dyn Membership, events: &mut dyn Events) -> RunEnd {
        let mut chosen = None;
        let mut publishing_since = None::<Instant>;
        while !run.job.is_settled() {
            run.opened = run.opened.or_else(|| run.job.is_open().then(Instant::now));
            chosen = chosen.or(events.running(run));

            // The whole job stands still until this worker has left.
            let only_publishes = self.stop.requested() == Some(Stop::Drain) && membership.can_leave_output();
            publishing_since = only_publishes.then(|| publishing_since.unwrap_or_else(Instant::now));
            let gives_up = publishing_since.is_some_and(|since| since.elapsed() >= PUBLISH_TIMEOUT);

            let is_aborted = chosen.is_some() || gives_up || membership.must_abort();
            if is_aborted {
                run.job.abort();
            }

            events.wait(&|time| membership.pause(time, &|| run.job.is_settled() || !is_aborted && membership.must_abort()));
            if self.stop.requested() == Some(Stop::Abandon) {
                let began = Instant::now();
                while !run.job.is_finished() && began.elapsed() < ABANDON_TIMEOUT {
                    std::thread::sleep(Duration::from_millis(5));
                }
                events.settled(run);
                return RunEnd::Stopped { interruption: Some("the job was aborted".to_owned()) };
            }
        }

        events.settled(run);
        match (membership.end_of(&run.job, self.stop), chosen) {
            (RunEnd::Interrupted(_), Some(end)) | (end, _) => end,
        }
    }
}

/// The pause before the next run, which grows while runs keep ending early.
#[derive(Debug, Default)]
struct Backoff {
    /// The runs that have ended since the last stable one, that included.
    runs: u32,
}

impl Backoff {
    /// The pause after a run in which rows flowed for `flowed`. The first two are zero: a lease that moves ends the run that has
    /// just been joined.
    fn after(&mut self, flowed: Duration) -> Duration {
        let before = if flowed >= STABLE_RUN { 0 } else { self.runs };
        self.runs = before.saturating_add(1);
        before
            .checked_sub(2)
            .map_or(Duration::ZERO, |doublings| BACKOFF_MAX.min(BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(doublings))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_until_a_run_is_stable() {
        let mut backoff = Backoff::default();
        let pauses =
            [0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 10, 0, 0].map(|seconds| backoff.after(Duration::from_secs(seconds)).as_millis());
        assert_eq!(pauses, [0, 0, 100, 200, 400, 800, 1600, 3200, 5000, 5000, 0, 0, 100]);
    }
}
