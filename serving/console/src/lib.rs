//! The web console of a running job.
//!
//! ```text
//! each worker ─ Sample, every second ─▶ Console ─▶ rates ─▶ overview, bottleneck, history ─▶ JSON ─▶ web/*.js
//!                                                                          query box ─▶ QueryFn
//! ```
//! It cannot change the job, and knows the engine only through [`Plan`], [`Sample`] and [`QueryFn`].
#![doc(hidden)]

mod assets;
mod bottleneck;
mod checkpoints;
mod errors;
mod history;
mod overview;
mod query;
mod rates;
mod routes;
mod sample;
mod store;
#[cfg(test)]
mod tests;

pub use bottleneck::CpuLimit;
pub use query::{Column, QueryFn, QueryResult};
pub use routes::address;
pub use sample::{
    CheckpointSample, CoreSample, Counters, Edge, NodeSample, Plan, PlanNode, Problem, RaftSample, SAMPLE_INTERVAL, Sample,
};
pub use store::Console;
