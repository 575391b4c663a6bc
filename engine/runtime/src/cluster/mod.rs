//! A job on several workers.
//!
//! ```text
//! Log ◀──▶ driver (start of a run, checkpoints), monitor (stops, aborts, gossip)
//! core ── wire ──▶ Links ══ network ══▶ Inbound ── queue ──▶ core
//! ```
//! A job in one process is the same with a [`tiderace_protocol::LocalLog`], and without monitor and links.

pub(crate) mod alignment;
pub(crate) mod loopback;
mod monitor;
mod participant;
mod peers;
pub(crate) mod standbys;
pub(crate) mod wire;

pub(crate) use monitor::Monitor;
pub(crate) use participant::{Participant, state_lost};
pub use peers::NetworkStats;
pub(crate) use peers::{Arrivals, Peers};
