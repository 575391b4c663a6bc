//! Time in a dataflow: the schedule that epochs are cut by, and event time with its watermarks.
//!
//! A watermark is computed per split of a source ([`SplitWatermarks`]), travels on marks, and is the minimum over all lanes at
//! each node. Sources of one `max_drift` group hold each other back through [`DriftGroups`].

mod drift;
pub mod interval_literal;
pub mod interval_text;
mod mark;
mod schedule;
mod splits;
mod zone;

use std::sync::Arc;

use datafusion::physical_plan::PhysicalExpr;

pub use drift::{DriftGroups, DriftSlot};
pub use mark::{EpochMark, Watermark};
pub use schedule::TickSchedule;
pub use splits::{Silent, SplitWatermarks};
pub use zone::{Zone, ZoneClock};

/// µs per second.
pub const SECOND_US: i64 = 1_000_000;
/// µs per minute.
pub const MINUTE_US: i64 = 60 * SECOND_US;
/// µs per hour.
pub const HOUR_US: i64 = 60 * MINUTE_US;
/// µs per day.
pub const DAY_US: i64 = 24 * HOUR_US;

/// How a source computes its watermark. Event time is µs since 1970.
#[derive(Clone, Debug)]
pub struct WatermarkSpec {
    /// The time column, in the source node's output.
    pub column: usize,
    /// The `WATERMARK FOR … AS` expression over the source node's output, of type TIMESTAMP (µs). Its running maximum per split
    /// is the split's watermark; the source's is the minimum over its splits that are not idle.
    pub expr: Arc<dyn PhysicalExpr>,
    /// A split that is polled without returning rows for this long, in epoch time, no longer holds the watermark back.
    pub idle_timeout_us: Option<i64>,
    /// A row whose event time is further than this ahead of epoch time is refused (`FutureEventTime`). `None`: no guard.
    pub max_future_us: Option<i64>,
    /// The sources of one group wait for each other: a split more than this many µs ahead of the group's minimum watermark is not
    /// read.
    pub max_drift: Option<(String, i64)>,
}
