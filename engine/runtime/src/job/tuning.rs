//! What a job's SQL settings ask of the runtime, besides its [`JobOptions`].

use std::time::Duration;

use super::options::JobOptions;

/// How a job trades CPU time for latency. It has no effect on final results or stored state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tuning {
    /// Latency mode: small batches, no waiting to fill them, and epochs that end as soon as the input is idle.
    pub prefers_latency: bool,
    /// How long a core without work polls before it sleeps; `None`: the default of the mode.
    pub spin: Option<Duration>,
    /// Whether [`JobOptions::pin`] also applies when the process may use more CPUs than it has cores.
    pub always_pins: bool,
}

impl Tuning {
    /// `options` with the batch sizes and the spin time that this asks for.
    pub(crate) fn apply(&self, mut options: JobOptions) -> JobOptions {
        if self.prefers_latency {
            let preset = JobOptions::latency();
            options.poll_rows = options.poll_rows.min(preset.poll_rows);
            options.exchange_rows = options.exchange_rows.min(preset.exchange_rows);
            options.spin_us = options.spin_us.max(preset.spin_us);
        }
        if let Some(spin) = self.spin {
            options.spin_us = u64::try_from(spin.as_micros()).unwrap_or(u64::MAX);
        }
        options
    }
}
