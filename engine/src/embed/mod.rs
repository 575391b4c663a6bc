//! The engine inside a program: SQL in, rows in, results out.
//!
//! ```text
//! program ─ Input::push ─▶ queue ─▶ source ─▶ … the job's cores … ─▶ sink ─▶ queue ─ Subscription ─▶ program
//!                                                     └─▶ materialized view ◀─ Pipeline::rows, query ─┘
//! ```
//! Start with [`Pipeline`].

mod builder;
mod changes;
mod columns;
mod inline;
mod input;
mod life;
mod outlet;
mod pipeline;
mod queue;
mod reader;
mod subscription;
mod tables;

pub use builder::PipelineBuilder;
pub use changes::ChangeBatch;
pub use columns::to_serde;
pub use input::{Input, InputBatch, TryPushError};
pub use pipeline::Pipeline;
pub use subscription::Subscription;
pub use tiderace_planner::plan::{OperatorVerdict, Verdict};
pub use tiderace_runtime::runtime::{CoreProgress, JobProgress, JobReport, NodeProgress};
