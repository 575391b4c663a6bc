//! Tells a waiting worker that the job has finished. Finished workers join no run, so one that has lost its volume, and with it its
//! end marker and its Raft log, would wait for them for ever.

use std::sync::Arc;
use std::thread::Builder;
use std::time::Duration;

use tiderace_crds::admin::WorkerState;

use super::{Transfer, routes};

/// How often a waiting worker asks one of the others.
const ASK_INTERVAL: Duration = Duration::from_secs(1);

impl Transfer {
    /// Asks the other workers in turn whenever this one waits for a run, until the job has ended.
    pub fn watch_for_end(self: &Arc<Self>) {
        if self.workers == 1 {
            return;
        }
        let this = self.clone();
        if let Err(error) = self.host.threads.spawn(Builder::new().name("end".to_owned()), move || this.ask_until_end()) {
            tracing::warn!(%error, "cannot start a thread; this worker will not notice if the job has finished without it");
        }
    }

    fn ask_until_end(&self) {
        let others = (0..self.workers).filter(|worker| *worker != self.ordinal);
        for worker in others.cycle().take_while(|_| !self.host.has_ended() && self.host.threads.pause(ASK_INTERVAL)) {
            let ask = || self.peers.client(worker).is_ok_and(|mut client| client.get(routes::FINISHED).unwrap_or(false));
            if self.host.waits_for_run() && ask() {
                tracing::info!("worker {worker} reports that the job has finished; not running it again");
                return self.host.finish_without_run();
            }
        }
    }

    /// A worker finishes only after all have published the last checkpoint.
    pub(super) fn has_finished(&self) -> bool {
        self.host.state() == WorkerState::Finished
    }
}
