//! Plans time-bounded joins and joins with external tables.
//!
//! ```text
//! Join whose condition bounds two time columns (bounds) ───────────────▶ interval
//! marked Join ─ lift ─▶ TimeJoin ────────┬─ ASOF, probe, event time ───▶ as_of
//!                                        ├─ processing time ─ a stream ▶ as_of
//!                                        └─ a table to ask, BROADCAST ─▶ lookup
//! ```

pub(crate) mod as_of;
pub(crate) mod bounds;
pub(crate) mod interval;
pub(crate) mod lookup;
pub(crate) mod sides;
pub(crate) mod versioned;

/// Formats a duration for display.
pub(crate) fn length(us: i64) -> String {
    crate::parse::interval::literal(0, 0, us)
}
