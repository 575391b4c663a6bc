//! Lets the standbys of a process that is about to exit catch up while rows still flow.

use tiderace_cluster::is_quorum;

use super::Group;

impl Group {
    /// Tells the other workers that this process was asked to stop.
    pub fn announce_drain(&self) {
        self.node().update_warm_up(|warm_up| warm_up.is_draining = true);
    }

    pub(super) fn is_draining(&self, worker: usize) -> bool {
        self.node().warm_up_of(worker).is_some_and(|warm_up| warm_up.is_draining)
    }

    /// A worker that may take over from this process, but would then have to load state while no rows flow.
    pub fn lagging_standby(&self) -> Option<usize> {
        let copies = self.copies()?;
        let state = self.state();
        let node = self.node();
        let others = (0..self.workers).filter(|worker| *worker != self.ordinal);
        let staying = others.filter_map(|worker| Some((worker, node.warm_up_of(worker).filter(|said| !said.is_draining)?)));
        let staying = Vec::from_iter(staying);

        let rows_flow = state.started_us.is_some() && state.stop.is_none();
        if !rows_flow || !state.allows_takeover() || !is_quorum(self.workers, staying.iter().map(|(worker, _)| *worker)) {
            return None;
        }

        let running = self.leases().numbers;
        let lagging = staying.iter().find(|(standby, said)| {
            running.keys().any(|worker| copies.standbys(*worker).contains(standby) && !said.caught_up.contains(worker))
        });
        lagging.map(|(standby, _)| *standby)
    }
}
