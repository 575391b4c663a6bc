//! State of a stream processor: devices, logs, tables, checkpoints. Independent of SQL and Arrow.
//!
//! This crate re-exports [`tiderace_storage_core`], which the engine uses, and adds what only other programs need: [`ShardedKv`],
//! a key-value store for many threads.

mod kv;
mod sync;

pub use kv::{KvCheckpoint, KvError, KvKeys, KvOptions, KvSlot, Session, ShardedKv};
pub use tiderace_storage_core::*;

/// Reads files of logs and checkpoints without changing or locking them: statistics, entries, damage.
///
/// Reports are plain values that serialize to JSON; field names and meanings are stable.
pub mod inspect {
    pub use crate::kv::report::{KvReport, SessionReport, inspect_kv};
    pub use tiderace_storage_core::inspect::*;
}
