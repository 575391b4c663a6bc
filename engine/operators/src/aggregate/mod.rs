//! Aggregates that can retract rows.
//!
//! ```text
//! AggregateCall… ─ Aggregates::new ─▶ Aggregates: layout of a slot, loops
//! batch ─ keys ─▶ records of a PointTable ─ update ─▶ slots ─ settle, evaluate ─▶ columns
//! ```

pub mod aggregates;
pub(crate) mod arithmetic;
pub mod call;
mod columns;
mod compile;
mod cursor;
pub mod evaluate;
pub mod group;
mod load;
pub mod local_distinct;
pub(crate) mod migrate;
mod numbers;
pub mod phases;
mod recent;
mod sets;
mod sketch;
mod state;
#[doc(hidden)]
pub mod statistic;
mod value;

pub use aggregates::{Aggregates, TableIds};
#[doc(hidden)]
pub use arithmetic::{comoments, exact, percentile};
pub use call::{AggregateCall, AggregateFunction};
pub use evaluate::{Evaluated, Failure};
pub use group::{GroupAggregate, GroupPlan};
pub(crate) use load::Access;
pub use phases::{DistinctCount, FirstPhase, LocalAggregate};

#[cfg(test)]
mod tests;
