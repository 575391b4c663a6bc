//! From SQL to a dataflow. Use this crate through `tiderace-engine`; the entry point is [`plan::Planner`].
//!
//! ```text
//! text ─ parse ─▶ syntax ─ normalize ─▶ syntax ─ bind ─▶ logical plan ─ optimize ─▶ logical plan
//!                                                    job:   ─ stream ─▶ stream plan ─ lower ─▶ graph
//!                                                    query: ─ batch ─▶ DataFusion's physical plan
//! ```
//!
//! A module imports only from those above it in this table.
//!
//! | module | what it does |
//! |---|---|
//! | `tree` | walks over logical plans and expressions |
//! | `parse` | **stage 1**: text to syntax trees |
//! | `normalize` | **stage 2**: one form for each construct; rejects unsupported clauses |
//! | `settings` | `SET`, editions, plan versions, the definition that checkpoints store |
//! | `diagnostics` | translates and locates errors; records the trace |
//! | `databases` | the tables that one statement copies from a database |
//! | `qualify` | catalogs, qualified names and OPTIONS hints to plain tables |
//! | `catalog` | tables, views and sinks by name |
//! | `user_functions` | calls of modules, Rust functions and compiled SQL bodies |
//! | `expr` | helpers for logical expressions and plans |
//! | `workarounds` | faults of DataFusion, each with a test that fails once it is fixed |
//! | `compile` | logical expressions to fused chains |
//! | `bind` | **stage 3**: resolves names, types and time zones |
//! | `optimize` | **stage 4**: the list of passes that jobs and queries share |
//! | `stream` | **stage 5**: chooses operators; the typed stream plan |
//! | `lower` | **stage 6**: the stream plan to the runtime's graph |
//! | `explain` | prints a stream plan |
//! | `job` | takes a script through the stages |
//! | `edit` | descriptors of state, and what an edit does to it |
//! | `batch` | `tiderace query`, and queries over materialized views |
//! | `legacy` | released types and entry points, converted to those of today |
//! | `plan` | public paths |
//! | `sql` | public paths of the parser |
//!
//! `docs/design/planning.md` shows where each SQL feature is handled.
#![doc(hidden)]

#[cfg(test)]
#[path = "../../operators/src/allocation_watch.rs"]
mod allocation_watch;
mod batch;
mod bind;
pub mod catalog;
mod compile;
mod databases;
mod diagnostics;
mod edit;
mod explain;
mod expr;
mod job;
mod legacy;
mod lower;
mod normalize;
mod optimize;
mod parse;
pub mod plan;
mod qualify;
mod settings;
pub mod sql;
mod stream;
mod tree;
mod user_functions;
mod workarounds;

use tiderace_base::{error, ids, time};
use tiderace_connect::{connect, format, infer};
use tiderace_functions::functions;
use tiderace_operators::{operators, state};
use tiderace_runtime::runtime;
