//! Copies of each worker's volume on other workers, for failover without a bucket. See `docs/design/failover.md`.
//!
//! ```text
//! run ─▶ Holder ── new files, writes to logs ──▶ standbys ─┐
//!          ├─ repair: adds and replaces standbys           ├─▶ Copies: a Replica and a CopyRecord for each worker
//!          └─ who has a current copy ──▶ a majority ───────┘
//! claim: a majority's promise ─▶ fetch what is missing from a current copy ─▶ Holder
//! ```
//! The *owner* of some state is the worker whose share of the job it is. Its *holder* is the process that runs that worker, and
//! its *home* the owner's own volume.

mod claim;
mod holder;
mod integrity;
mod link;
mod message;
mod recovery;
mod register;
mod repair;
mod replica;
mod room;
mod space;
mod store;
mod tree;
mod upload;

#[cfg(test)]
mod tests;

pub(crate) use self::holder::Claim;
pub use self::link::Transport;
pub use self::message::Place;
pub use self::recovery::{Recovery, recover_all};
pub(crate) use self::space::{Space, Tables};
pub use self::store::{Copies, Settings};
pub use self::tree::Layout;
