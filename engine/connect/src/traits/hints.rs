//! What a plan tells a source that has statistics. Not a stable interface.

use std::sync::Arc;

use datafusion::logical_expr::Expr;
use datafusion::physical_expr::PhysicalExpr;

use crate::connect::composite::TimeExprs;

/// See [`Pushdown::with_hints`](crate::connect::Pushdown::with_hints).
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
#[doc(hidden)]
pub struct ScanHints {
    /// Only rows that pass it are needed; the plan still applies it. It may name computed columns, and sees times truncated to
    /// their declared precision.
    pub filter: Option<Expr>,
    /// Whether the table has a watermark.
    pub has_watermark: bool,
    /// `None` also if the watermark depends on more than the row.
    pub time: Option<TimeExprs>,
    /// The event time's index in the source's schema, unless it is computed.
    pub time_column: Option<usize>,
    /// The job rejects rows whose event time is further ahead of the clock, µs.
    pub max_future_us: Option<i64>,
    /// The compiled option of [`Connector::with_condition`](crate::connect::Connector::with_condition), if the table has it.
    pub condition: Option<Arc<dyn PhysicalExpr>>,
}
