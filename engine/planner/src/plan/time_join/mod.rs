//! Plans time-bounded joins and joins with external tables.
//!
//! ```text
//! Join whose condition bounds two time columns (bounds) ───────────────▶ interval
//! marked Join ─ lift ─▶ TimeJoin (node) ─┬─ ASOF, probe, event time ───▶ as_of
//!                                        ├─ processing time ─ a stream ▶ as_of
//!                                        └─ a table to ask, BROADCAST ─▶ lookup
//! ```

mod as_of;
mod bounds;
mod interval;
mod lookup;
mod node;
mod sides;
mod versioned;

pub(super) use as_of::plan as plan_node;
pub(super) use interval::plan;
pub(super) use node::{TimeJoin, lift, marker};

use crate::error::{Code, Diagnostic};

fn invalid(what: impl Into<String>, hint: impl Into<String>) -> Diagnostic {
    Diagnostic::new(Code::InvalidTimeJoin, what).hint(hint)
}

/// Formats a duration for display.
fn length(us: i64) -> String {
    crate::sql::interval::literal(0, 0, us)
}
