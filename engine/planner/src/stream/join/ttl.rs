//! The time to live of a regular join.

use datafusion::logical_expr::{Join, LogicalPlan};

use super::partial_functions;
use crate::error::{Code, Result};
use crate::parse::table_mark::TableMark;
use crate::settings::joins::JoinSettings;
use crate::stream::builder::Builder;
use crate::stream::expiry::is_superseded;

pub(crate) fn hinted_us(input: &LogicalPlan) -> Option<i64> {
    if let Some(TableMark::RowTtl { ttl_us }) = TableMark::of(input) {
        return Some(ttl_us);
    }

    match input {
        LogicalPlan::SubqueryAlias(alias) => hinted_us(&alias.input),
        LogicalPlan::Projection(projection) => hinted_us(&projection.input),
        LogicalPlan::Filter(filter) => hinted_us(&filter.input),
        _ => None,
    }
}

/// Rejects TTL hints on a join whose state is already bounded by time.
pub(crate) fn refuse_hints(builder: &Builder<'_>, join: &Join) -> Result<()> {
    if !is_hinted(join) || is_superseded(builder, &join.left) || is_superseded(builder, &join.right) {
        return Ok(());
    }
    let what = "the STATE_TTL hint has no effect here: this join already drops rows that can no longer match";
    Err(builder.unsupported(Code::Unsupported, what, "remove the hint"))
}

impl JoinSettings {
    /// The settings for a job of these queries.
    pub(crate) fn for_queries<'p>(self, mut queries: impl Iterator<Item = &'p LogicalPlan>) -> Self {
        Self { nets_changes: queries.any(partial_functions::may_fail_behind_a_join), ..self }
    }
}

impl JoinSettings {
    pub(crate) fn ttl_us_of(&self, input: &LogicalPlan) -> Option<i64> {
        Some(hinted_us(input).or(self.ttl_us).unwrap_or(self.state_ttl_us)).filter(|us| *us > 0)
    }
}

/// Whether a STATE_TTL hint names a side of the join.
pub(crate) fn is_hinted(join: &Join) -> bool {
    hinted_us(&join.left).or(hinted_us(&join.right)).is_some()
}
