//! Brings the console's samples to worker 0.

use tiderace_console::{SAMPLE_INTERVAL, Sample};

use super::{Transfer, routes};

impl Transfer {
    /// Sends what `sample` returns in each interval, for the rest of the process's life.
    pub fn send_samples(&self, sample: impl Fn() -> Vec<Sample>) {
        let mut client = match self.peers.client(0) {
            Ok(client) => client,
            Err(error) => return tracing::warn!("the console will not show this worker: {}", error.message),
        };
        loop {
            // Samples hold totals, so the next one makes up for one that is lost.
            let _lost = client.post::<()>(routes::SAMPLES, &sample());
            std::thread::sleep(SAMPLE_INTERVAL);
        }
    }

    pub(super) fn record_samples(&self, samples: Vec<Sample>) {
        if let Some(server) = self.host.server() {
            samples.into_iter().for_each(|sample| server.record(sample));
        }
    }
}
