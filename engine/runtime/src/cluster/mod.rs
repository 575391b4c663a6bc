//! A job on several workers.
//!
//! ```text
//! Log ◀──▶ driver (start of a run, checkpoints), monitor (stops, aborts, gossip)
//! core ── wire ──▶ Links ══ network ══▶ Inbound ── queue ──▶ core
//! ```
//! A job in one process is the same with a [`tiderace_protocol::LocalLog`], and without monitor and links.

mod loopback;
mod monitor;
mod peers;
mod placement;
mod seat;
pub(crate) mod wire;
mod worker;

pub(crate) use monitor::Monitor;
pub use peers::NetworkStats;
pub(crate) use peers::{Arrivals, Peers};
pub(crate) use placement::Placement;
pub(crate) use seat::{Seat, state_lost};
pub use worker::Worker;
