//! Carries the changes of served views from all cores to one reader on worker 0.
//!
//! ```text
//! Materialize ─ Lane ─▶ Router ─(link, from other workers)─▶ queue ─▶ FeedReader
//!                 ◀──────────────── credit, wanted views ───────────────┘
//! ```
//! The feed is no part of the graph, so serving changes neither the plan nor checkpoints.

mod lane;
mod reader;
mod router;

pub(crate) use lane::Lane;
pub use reader::{FeedEvent, FeedMark, FeedReader, ViewFeed};
pub(crate) use router::{Payload, Router};
