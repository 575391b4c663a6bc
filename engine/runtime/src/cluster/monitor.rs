//! Carries stops and aborts between a worker and its group. It has a thread of its own, as the driver may be blocked in a sink.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tiderace_protocol::{Cause, Command, Phase};

use super::{Participant, Peers};
use crate::control::Control;

/// How often local requests and fan-out are checked.
const TICK: Duration = Duration::from_millis(50);
/// The same if watermarks are aligned: sources that are ahead wait for this gossip.
const ALIGNED_TICK: Duration = Duration::from_millis(5);
/// How long an aborting worker keeps its links, so that peers learn the cause from the log instead of seeing a lost link.
const ABORT_NOTICE: Duration = Duration::from_millis(500);
/// How long a stop waits during the last barrier of a start, after which rows flow on other workers before this one learns so.
const START_NOTICE: Duration = Duration::from_secs(2);

/// Watches one run.
pub(crate) struct Monitor {
    pub participant: Arc<Participant>,
    /// `None` with one worker.
    pub peers: Option<Arc<Peers>>,
}

impl Monitor {
    /// Returns when the run is over for this worker, with its links closed.
    pub fn run(&self, control: &Control) {
        let is_over = self.watch(control);
        if !is_over {
            self.report_abort(control);
            self.participant.propose(Command::Leave);
        }
        if let Some(peers) = &self.peers {
            peers.close(is_over);
        }
    }

    /// Returns whether the run has ended normally.
    fn watch(&self, control: &Control) -> bool {
        let tick = if self.peers.as_ref().is_some_and(|peers| peers.aligns_watermarks()) { ALIGNED_TICK } else { TICK };
        let mut applied = 0;
        let mut has_asked = false;
        let mut gossip = None;
        let mut requested = None;

        loop {
            let state = self.participant.wait(applied, tick);
            applied = state.applied;
            match self.participant.end(&state) {
                Some(Ok(_)) => return true,
                Some(Err(failure)) if !control.is_aborted() => control.fail(failure),
                Some(Err(_)) | None => {}
            }

            if control.is_aborted() {
                return false;
            }

            let is_in_run = self.participant.is_in_run(&state);
            let rows_flow = is_in_run && state.started_us.is_some();
            if let Some(reason) = self.participant.stop_request.get().filter(|_| !has_asked) {
                if self.peers.is_some() && !rows_flow {
                    let waited = requested.get_or_insert_with(Instant::now).elapsed();
                    if !is_in_run || state.phase != Phase::Restore || waited >= START_NOTICE {
                        // Nothing was read, and a peer may be missing.
                        control.abort();
                        return false;
                    }
                } else if is_in_run {
                    self.participant.propose(Command::Stop(reason.clone()));
                    has_asked = true;
                }
            }

            if is_in_run && state.stop.is_some() && !control.is_stopped() {
                control.stop();
            }

            if let Some(peers) = self.peers.as_ref().filter(|_| rows_flow) {
                peers.gossip(&mut gossip);
            }
        }
    }

    fn report_abort(&self, control: &Control) {
        let cause = match (self.peers.as_ref().and_then(|peers| peers.lost()), control.failure()) {
            (Some(peer), _) => return self.participant.propose(Command::Abort(Cause::LinkLost(peer as u16))),
            (None, Some(failure)) => Cause::Failed(failure.code as u16),
            (None, None) => Cause::Left,
        };
        self.participant.propose(Command::Abort(cause));

        let deadline = Instant::now() + ABORT_NOTICE;
        let mut state = self.participant.wait(0, Duration::ZERO);
        while self.participant.is_in_run(&state) && Instant::now() < deadline {
            state = self.participant.wait(state.applied, TICK);
        }
    }
}
