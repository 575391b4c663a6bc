//! Follows the worker that serves clients, and brings it the console's samples.

use std::sync::Arc;

use tiderace_console::{SAMPLE_INTERVAL, Sample};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_runner::group::standby_for;

use super::{Client, Transfer, routes};
use crate::host::Clients;

impl Transfer {
    /// Starts a thread that does so for the rest of the deploy epoch.
    pub fn follow_server(self: &Arc<Self>, clients: Arc<Clients>) -> Result<()> {
        let builder = std::thread::Builder::new().name("samples".to_owned());
        let this = self.clone();
        let spawned = self.host.threads.spawn(builder, move || this.sample_until_the_end(&clients));
        spawned.map_err(|error| Diagnostic::new(Code::Internal, format!("cannot start a thread: {error}")))
    }

    fn sample_until_the_end(&self, clients: &Clients) {
        let host = &self.host;
        let mut connection = None;
        loop {
            if let Some(server) = clients.server() {
                self.record_samples(clients.samples(host));
                clients.reload_credentials(host, &server);
            } else {
                let serving = host.group().and_then(|group| standby_for(&group.state(), 0)).unwrap_or(0);
                clients.forward_to(serving, &self.peers.hosts());
                self.send_samples(serving, &clients.samples(host), &mut connection);
            }

            if !host.threads.pause(SAMPLE_INTERVAL) {
                return clients.stop_forwarding();
            }
        }
    }

    /// `connection` is kept for the next call.
    fn send_samples(&self, worker: usize, samples: &[Sample], connection: &mut Option<(usize, Client)>) {
        if connection.as_ref().is_none_or(|(to, _)| *to != worker) {
            *connection = self.peers.client(worker).ok().map(|client| (worker, client));
        }
        // Samples hold totals, so the next one makes up for one that is lost.
        let _lost = connection.as_mut().map(|(_, client)| client.post::<()>(routes::SAMPLES, &samples));
    }

    pub(super) fn record_samples(&self, samples: Vec<Sample>) {
        if let Some(server) = self.host.server() {
            for sample in samples {
                server.record(sample);
            }
        }
    }
}
