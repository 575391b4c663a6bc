//! Aggregates that can retract rows.
//!
//! ```text
//! AggregateCall… ─ Aggregates::new ─▶ Aggregates: layout of a slot, loops
//! batch ─ keys ─▶ records of a PointTable ─ update ─▶ slots ─ settle, evaluate ─▶ columns
//! ```

pub mod aggregates;
pub mod call;
mod columns;
#[doc(hidden)]
pub mod comoments;
mod compile;
mod cursor;
mod digits;
mod doubled;
pub mod evaluate;
#[doc(hidden)]
pub mod exact;
pub mod group;
pub mod local_distinct;
pub(crate) mod migrate;
mod numbers;
pub(crate) mod numeric;
#[doc(hidden)]
pub mod percentile;
pub mod phases;
mod recent;
mod rounding;
mod sets;
mod sketch;
mod state;
#[doc(hidden)]
pub mod statistic;
mod value;

pub use aggregates::{Aggregates, TableIds};
pub use call::{AggregateCall, AggregateFunction};
pub use evaluate::{Evaluated, Failure};
pub use group::{GroupAggregate, GroupPlan};
pub use phases::{DistinctCount, FirstPhase, LocalAggregate};

#[cfg(test)]
mod exact_oracle;
#[cfg(test)]
mod tests;
