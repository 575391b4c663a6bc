//! Tiderace's engine: SQL in, a dataflow on pinned cores out.
//!
//! To run SQL inside your program, use [`Pipeline`]:
//!
//! ```
//! use serde::Serialize;
//! use tiderace_engine::Pipeline;
//!
//! #[derive(Serialize)]
//! struct Order {
//!     customer: &'static str,
//!     amount: i64,
//! }
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let pipeline = Pipeline::start(
//!         "CREATE TABLE orders (customer STRING, amount BIGINT) WITH ('connector' = 'memory');
//!          SELECT customer, sum(amount) AS total FROM orders GROUP BY customer;",
//!     )?;
//!     let changes = pipeline.results()?;
//!     pipeline.input("orders")?.push_rows(&[Order { customer: "ann", amount: 5 }, Order { customer: "ann", amount: 7 }])?;
//!     pipeline.finish()?;
//!     for batch in changes {
//!         println!("{}", batch?); // +I[ann, 12]
//!     }
//!     Ok(())
//! }
//! ```
//!
//! [`RustFunction`] adds a function to the SQL, [`connect`] has the traits of connectors, and [`mod@format`] those of formats.
//! What is documented here is the supported API. Other public items serve Tiderace's own crates.
//!
//! Ring 0 is one pinned thread per core: synchronous, no
//! lock, no await, no allocation per row. Sources and sinks that block live on Ring 1 threads behind bounded rings. The engine
//! depends on neither Kubernetes nor clients of external systems.

pub mod embed;

pub use arrow;
pub use embed::{ChangeBatch, Input, InputBatch, Pipeline, PipelineBuilder, Subscription, TryPushError};
pub use tiderace_base::{error, ids};
pub use tiderace_connect::{connect, format};
pub use tiderace_planner::plan::{FunctionError, RustFunction, TableRows};

#[doc(hidden)]
pub use tiderace_base::{batch, key, sync, time};
#[doc(hidden)]
pub use tiderace_connect::infer;
#[doc(hidden)]
pub use tiderace_functions::functions;
#[doc(hidden)]
pub use tiderace_operators::{operators, state};
#[doc(hidden)]
pub use tiderace_planner::{catalog, plan, sql};
#[doc(hidden)]
pub use tiderace_runtime::runtime;

/// The SQL parser's version must be DataFusion's own: their syntax trees are one type.
const _: fn(sqlparser::ast::Expr) -> datafusion::sql::sqlparser::ast::Expr = |expr| expr;
