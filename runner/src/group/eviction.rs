//! What a process that is about to exit waits for, if the job goes on without it.

use tiderace_cluster::{WarmUp, is_quorum};
use tiderace_protocol::{Phase, StopReason};

use super::Group;

impl Group {
    /// Tells the other workers that this process was asked to stop.
    pub fn announce_drain(&self) {
        self.node().update_warm_up(|warm_up| warm_up.is_draining = true);
    }

    pub(super) fn is_draining(&self, worker: usize) -> bool {
        self.node().warm_up_of(worker).is_some_and(|warm_up| warm_up.is_draining)
    }

    /// The other workers that are not draining, if they can run the job without this one.
    fn successors(&self) -> Option<Vec<(usize, WarmUp)>> {
        let node = self.node();
        let others = (0..self.workers).filter(|worker| *worker != self.ordinal);
        let staying = others.filter_map(|worker| Some((worker, node.warm_up_of(worker).filter(|said| !said.is_draining)?)));
        let staying = Vec::from_iter(staying);

        let has_quorum = is_quorum(self.workers, staying.iter().map(|(worker, _)| *worker));
        (self.has_failover() && self.state().allows_takeover() && has_quorum).then_some(staying)
    }

    /// A worker that may take over from this process, but would then have to load state while no rows flow.
    pub fn lagging_standby(&self) -> Option<usize> {
        let copies = self.copies()?;
        let state = self.state();
        let rows_flow = state.started_us.is_some() && state.stop.is_none();
        let staying = self.successors().filter(|_| rows_flow)?;

        let running = self.leases().numbers;
        let lagging = staying.iter().find(|(standby, said)| {
            running.keys().any(|worker| copies.standbys(*worker).contains(standby) && !said.caught_up.contains(worker))
        });
        lagging.map(|(standby, _)| *standby)
    }

    /// Whether the run's last checkpoint is stored, and all that is left is to publish it, which the next run can do as well.
    pub(crate) fn can_leave_output(&self) -> bool {
        let state = self.state();
        let is_publishing = state.phase == Phase::Publish && state.is_ending() && state.stop == Some(StopReason::Shutdown);
        let Some(staying) = self.successors().filter(|_| is_publishing) else { return false };

        let is_copied = |worker: &usize| {
            self.copies().is_none_or(|copies| staying.iter().any(|(standby, _)| copies.standbys(*worker).contains(standby)))
        };
        self.leases().numbers.keys().all(is_copied)
    }
}
