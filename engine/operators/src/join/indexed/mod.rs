//! Delta joins: inner joins that store only indexes of their inputs.
//!
//! Each input's changes take a path of their own through the indexes of the others. The inputs have an order, and a lookup sees
//! the current epoch's changes only of earlier inputs, so each combination of rows is found once.
//! ```text
//! a ─▶ Index a ─▶ IndexLookup b (before the epoch) ─▶ IndexLookup c (before) ─┐
//! b ─▶ Index b ─▶ IndexLookup a (after) ────────────▶ IndexLookup c (before) ─┼─▶ DeltaJoin
//! c ─▶ Index c ─▶ IndexLookup b (after) ────────────▶ IndexLookup a (after) ──┘
//! ```
//! See `docs/design/joins.md` for the rationale.

mod index;
mod lookup;
mod plan;
mod queue;
mod result;
mod table;

pub use index::Index;
pub use lookup::IndexLookup;
pub use plan::{IndexLayout, IndexLookupPlan, IndexRole};
pub use result::DeltaJoin;
