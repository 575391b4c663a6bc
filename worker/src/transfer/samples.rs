//! Brings the console's samples to the worker that serves clients.

use tiderace_console::Sample;

use super::{Client, Transfer, routes};

impl Transfer {
    /// `connection` is kept for the next call.
    pub fn send_samples(&self, worker: usize, samples: &[Sample], connection: &mut Option<(usize, Client)>) {
        if connection.as_ref().is_none_or(|(to, _)| *to != worker) {
            *connection = self.peers.client(worker).ok().map(|client| (worker, client));
        }
        // Samples hold totals, so the next one makes up for one that is lost.
        let _lost = connection.as_mut().map(|(_, client)| client.post::<()>(routes::SAMPLES, &samples));
    }

    /// The host of each worker.
    pub fn hosts(&self) -> Vec<String> {
        self.peers.hosts()
    }

    pub(super) fn record_samples(&self, samples: Vec<Sample>) {
        if let Some(server) = self.host.server() {
            for sample in samples {
                server.record(sample);
            }
        }
    }
}
