//! Runs a planned job. `tiderace run`, its worker processes, nodes, `Pipeline` and the simulator are its hosts.
//!
//! ```text
//! SQL ─▶ Choice of stored state ─▶ plan ─▶ Runner ─▶ one Run after another ─▶ Events
//!        by Restore or an order             ▲ alone, or as a Member of a Group
//! ```
//! This crate is internal, and may change with any release. See `docs/design/runner.md`.
#![doc(hidden)]

mod choice;
#[cfg(feature = "cluster")]
pub mod copies;
mod events;
#[cfg(feature = "cluster")]
pub mod group;
mod options;
#[cfg(feature = "cluster")]
pub mod order;
mod restore;
pub mod resync;
mod run;
mod runner;
mod stop;
mod tables;

pub use events::Events;
pub use options::{checkpoint_location, checkpoint_options, job_options};
pub use restore::{Restore, StatePolicy, check_needs_no_restore};
pub use run::{Run, RunEnd};
pub use runner::Runner;
pub use stop::{Stop, StopSignal};
pub use tables::TableWatch;
use tiderace_base::error::{Diagnostic, Diagnostics};

/// For a caller that reports one error.
pub fn first_error(errors: Diagnostics) -> Diagnostic {
    errors.0.into_iter().next().unwrap_or_else(|| Diagnostic::internal("cannot plan the job"))
}

/// `worker 1`, or `workers 1, 2`.
#[cfg(feature = "cluster")]
pub fn workers_text(ordinals: &[usize]) -> String {
    let list: Vec<String> = ordinals.iter().map(ToString::to_string).collect();
    format!("{} {}", if list.len() == 1 { "worker" } else { "workers" }, list.join(", "))
}
