//! Joins with an external table. A core only ever probes an index in memory; threads of Ring 1 build it.
//!
//! ```text
//! whole table:  loader (one per join) ─ loads it, reloads on change ─▶ Index ─▶ all cores, at their next mark
//! by key:       core ─ keys of a batch ─▶ thread (one per core) ─ cache, then the table ─▶ Index of the answers ─▶ core
//! ```
//! A mark waits until all rows before it are answered, so a checkpoint has nothing in flight to save; but see [`DeferredLookup`].

mod alarm;
mod backlog;
mod cache;
mod deferred;
mod disk_cache;
mod index;
mod join;
mod loader;
mod lookup_thread;
mod pinned;
mod retry;

pub use deferred::{Deferral, DeferredLookup};
pub use index::TableRows;
pub use join::{Access, LookupCounts, LookupJoin, LookupPlan, Retractions};
pub use loader::WholeTable;
