//! Chooses the pod that clients reach: the first, or the one that does its work.

use tiderace_crds::admin::WorkerState;

use super::Pass;
use crate::model::names;

/// How often workers are asked while clients may have to move. No watch reports a takeover or a return.
const MOVING_MS: u64 = 2_000;

impl Pass<'_> {
    pub(super) fn note_serving(&mut self) {
        self.status.serving.clone_from(&self.observed.serving);
        let before = self.before.serving.as_ref().and_then(|serving| serving.standby_pod.clone());
        let first = self.reply(0).map(|reply| reply.state);
        let standby = match self.hosts.get(&0) {
            Some(host) => Some(names::pod(&self.job.name, *host)),
            None => before.clone().filter(|pod| first.is_none() || self.still_serves(pod)),
        };
        let Some(serving) = &mut self.status.serving else { return };
        serving.standby_pod.clone_from(&standby);

        let had_readers = self.before.serving.as_ref().is_some_and(|before| before.reader_host.is_some());
        if standby != before || serving.reader_host.is_some() && !had_readers {
            // The next pass writes the objects.
            self.requeue(0);
        } else if standby.is_some() && first == Some(WorkerState::Starting) {
            self.requeue(MOVING_MS);
        }
    }

    /// Whether some reader isn't ready. No watch reports when that has lasted too long.
    pub(super) fn awaits_readers(&self) -> bool {
        let wanted = self.job.spec.serving.as_ref().and_then(|serving| serving.replicas).unwrap_or(0);
        self.status.serving.as_ref().and_then(|serving| serving.ready_readers).is_some_and(|ready| ready < wanted)
    }

    /// Whether a standby has the work of worker 0 between two runs, or the final rows of the job.
    fn still_serves(&self, pod: &str) -> bool {
        let ordinal = names::ordinal(&self.job.name, pod);
        ordinal.and_then(|ordinal| self.reply(ordinal)).is_some_and(|reply| {
            let mut peers = reply.cluster.iter().flat_map(|view| &view.workers);
            reply.state == WorkerState::Finished || peers.any(|peer| peer.ordinal == 0 && peer.hosted_by == ordinal)
        })
    }
}
