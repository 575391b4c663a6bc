//! What a job's SQL asks of the runtime.

use std::time::Duration;

/// How far a job depends on its clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClockUse {
    /// At most for times to live.
    #[default]
    None,
    /// Rows have its time.
    Rows,
    /// State relies on it never going back.
    State,
}

/// How a job trades CPU time for latency, and treats its clock. It has no effect on stored state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tuning {
    /// Latency mode: small batches, no waiting to fill them, and epochs that end as soon as the input is idle.
    pub prefers_latency: bool,
    /// How long a core without work polls before it sleeps; `None`: the default of the mode.
    pub spin: Option<Duration>,
    /// Whether the option `pin` also applies when the process may use more CPUs than it has cores.
    pub always_pins: bool,
    /// Decides what happens if the last checkpoint is far ahead of the machine's clock.
    pub clock_use: ClockUse,
    /// The time of a checkpoint that the job's clock needn't resume from, in seconds since 1970.
    pub reset_time_s: Option<i64>,
    /// Whether the threads that feed the job run its only core.
    #[doc(hidden)]
    pub is_inline: bool,
}
