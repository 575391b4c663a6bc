//! Time-bounded joins. Input 0 is the left side, input 1 the right; both are routed by the join's key.
//!
//! - [`IntervalJoin`]: a row with all rows of the other side that are near it in time.
//! - [`AsOfJoin`]: a left row with one right row, such as the newest at its time. ASOF joins, temporal joins and temporal probes.
//! - [`ChangingAsOfJoin`]: the same for left rows that can be updated and deleted.

mod as_of;
mod buckets;
mod changing;
mod condition;
mod input;
mod interval;
mod late;
mod untimed;

pub use as_of::{AsOfJoin, AsOfPlan, Direction, Versions};
pub use changing::ChangingAsOfJoin;
pub use condition::Condition;
pub use input::{Clock, JoinInput};
pub(super) use input::{assemble, damaged, step_rows, taken};
pub use interval::{IntervalJoin, IntervalPlan};
pub use late::LateRows;
pub use untimed::Untimed;

const LEFT: usize = 0;
const RIGHT: usize = 1;
