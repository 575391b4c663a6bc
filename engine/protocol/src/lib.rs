//! The state machine by which the workers of a job agree on runs, vnodes and checkpoints.
//!
//! ```text
//! worker ── Proposal ──▶ Log (Raft, or a mutex) ── State::apply ──▶ State ── State::step ──▶ what the worker does next
//! ```
//! [`State::apply`] is a pure function, without I/O or a clock. The leader keeps nothing of its own, so an election ends no run.
//! `docs/design/cluster.md` explains why each barrier is needed.
#![doc(hidden)]

mod checkpoint;
mod command;
mod lease;
mod log;
mod network;
mod pieces;
mod state;

#[cfg(test)]
mod model;

pub use checkpoint::{Batch, Checkpoint, CorePart, Ending, Part, SinkRecord};
pub use command::{Cause, Command, Join, Proposal, StopReason, Ticket, WithheldRows};
pub use lease::{Lease, Presence};
pub use log::{LocalLog, Log};
pub use network::{FRAME_BYTES_MAX, LinkError, Links, Network, Receiver};
pub use pieces::Pieces;
pub use state::{Member, Outcome, Phase, State, Step, even_owners};

/// The maximum number of workers of a job.
pub const WORKERS_MAX: usize = 32;

/// Derives what a type needs to be stored in the Raft log (rkyv) and sent to peers (serde).
macro_rules! replicated {
    ($($item:item)*) => {$(
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[derive(serde::Serialize, serde::Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
        $item
    )*};
}
use replicated;
