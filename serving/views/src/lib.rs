//! A queryable copy of a running job's materialized views.
//!
//! ```text
//! cores ─ feed ─▶ writer ─▶ versions ─▶ Snapshot ─▶ Statement
//!                    └────▶ history ──▶ Subscription
//! ```
//! Readers never touch a core. The crate knows no protocol and no roles; see `docs/design/serving.md`.
#![doc(hidden)]

mod captures;
mod options;
mod query;
mod replica;
mod status;
mod store;
mod subscription;
mod views;

pub use options::Options;
pub use query::{Explain, Rows, Scope, Statement};
pub use replica::{Followed, Follower, ReplicaStream};
pub use status::{ViewInfo, ViewState, ViewStatus};
pub use store::{AwaitedWrite, Read, Snapshot, WriteToken};
pub use subscription::{Change, Delivered, Start, Subscription};
pub use tiderace_planner::plan::served::{CLIENT_TEXT, Dialect};
pub use views::Views;
