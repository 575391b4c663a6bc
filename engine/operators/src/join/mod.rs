//! The equi-join in all its kinds, the window join, INTERSECT and EXCEPT: one symmetric hash join.
//!
//! A batch of one side is joined with the current state of the other, and then added to its own.
//! ```text
//! batch ─▶ delta: grouped by key, netted ─▶ admit: are the deleted rows there? ─▶ probe the other side, in slices ─▶ store
//!            ▲                                 │ no
//! mark ──────┴── early deletes ◀───────────────┘        expired rows come the same way; closed windows are swept
//! ```
//! See `docs/design/joins.md` for the rationale.

mod delta;
mod equi;
mod indexed;
mod key_record;
mod net;
mod output;
mod plan;
mod probe;
mod side;
#[cfg(test)]
mod tests;
mod window;

pub use equi::EquiJoin;
pub use indexed::{DeltaJoin, Index, IndexLayout, IndexLookup, IndexLookupPlan, IndexRole};
pub use net::NetChanges;
pub use plan::{Alone, JoinColumn, JoinKind, JoinPlan, JoinSide, JoinWindow, LateRows, Residual};

use crate::error::{Code, Diagnostic};

/// The maximum weight of an output row. Far enough below `i64::MAX` that weights can be summed.
const WEIGHT_MAX: u64 = 1 << 48;

#[inline]
fn product(a: i64, b: i64) -> crate::error::Result<i64> {
    a.checked_mul(b).filter(|weight| weight.unsigned_abs() <= WEIGHT_MAX).ok_or_else(|| {
        Diagnostic::new(Code::Overflow, format!("a join produces the same row more than {WEIGHT_MAX} times"))
            .hint("join on more columns, or aggregate each side first")
    })
}
