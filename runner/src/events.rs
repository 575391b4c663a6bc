//! What the runner tells its host.

use std::time::Duration;

use tiderace_base::error::Result;
use tiderace_planner::plan::JobPlan;
use tiderace_runtime::runtime::ViewFeed;

use crate::{Run, RunEnd};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Called on the runner's thread, in this order for each run.
pub trait Events {
    /// Again and again while there is no run: after an interruption, or without a lease.
    fn idle(&mut self) {}

    /// The job is about to be planned for another run.
    fn replanning(&mut self) -> Result<()> {
        Ok(())
    }

    /// Returns where the changes of the run's views go.
    fn starting(&mut self, _plan: &JobPlan) -> Result<Option<ViewFeed>> {
        Ok(None)
    }

    fn started(&mut self, _run: &Run) {}

    /// Again and again until the run has ended. An answer aborts the run, and replaces the interruption that this causes.
    fn running(&mut self, _run: &Run) -> Option<RunEnd> {
        None
    }

    /// Waits after each call of [`Self::running`]. `pause` may return early, when the run ends.
    fn wait(&mut self, pause: &dyn Fn(Duration)) {
        pause(POLL_INTERVAL);
    }

    /// No more rows flow, but sources and sinks are still open and have their last status.
    fn settled(&mut self, _run: &Run) {}

    /// The host may change `end`, to retry after a failure.
    fn ended(&mut self, _run: &Run, _end: &mut RunEnd) {}

    /// The run was interrupted, and the next follows after `pause`.
    fn rejoining(&mut self, _reason: &str, _pause: Duration) {}
}
