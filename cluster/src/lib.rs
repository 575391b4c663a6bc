//! Connects the workers of a job: a Raft group that replicates [`tiderace_protocol::State`], and links for rows.
//!
//! ```text
//!                      ┌─ greetings ─▶ form the group, check volumes, find missing peers
//! peer port (mTLS) ────┼─ Raft RPC ──▶ openraft ──▶ State        thread "raft"
//!                      │                  └───────▶ Wal          thread "raft-log"
//!                      ├─ copies ────▶ CopyStore                 threads "raft-io"
//!                      └─ upgrade ───▶ frames                    threads "links"
//! ```
//! Start with [`Node::start`]. `docs/design/cluster.md` describes the protocol.
#![doc(hidden)]

mod client;
mod config;
mod context;
mod copies;
mod error;
mod failover;
mod formation;
mod greeting;
mod hand_back;
mod health;
mod links;
mod log;
mod node;
mod peer;
mod raft;
pub mod record;
mod server;
mod status;
mod tls;
mod volume;

#[cfg(test)]
mod tests;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use config::{Config, LINK_TIMEOUT_DEFAULT, Peers};
pub use copies::{COPY_MESSAGE_BYTES_MAX, CopyStore};
pub use error::Error;
pub use failover::Readiness;
pub use hand_back::WarmUp;
pub use health::{Fault, Health};
pub use log::ENTRY_BYTES_MAX;
pub use node::Node;
pub use raft::{VOTERS_MAX, is_quorum};
pub use status::{PeerStatus, Role, Status};
pub use tls::{TlsConfigs, TlsProvider, WORKER_NAME};

/// Locks a mutex even after a panic, so that a failed node can still report its status.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn random() -> Result<u64, Error> {
    let bytes = ring::rand::generate(&ring::rand::SystemRandom::new());
    let bytes = bytes.map_err(|_| Error::RaftFailed("cannot get random numbers from the operating system".to_owned()))?;
    Ok(u64::from_le_bytes(bytes.expose()))
}
