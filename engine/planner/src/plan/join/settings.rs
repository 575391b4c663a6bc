//! The settings `join.*` and `table.exec.state.ttl`, and the hint STATE_TTL for joins.

use datafusion::logical_expr::{Join, LogicalPlan};

use crate::error::{Code, Result};
use crate::plan::build::Builder;
use crate::sql::state_ttl;

/// Settings for all joins of a job.
#[derive(Clone, Copy, Debug)]
pub struct JoinSettings {
    /// `join.state-ttl`; 0 keeps rows for ever.
    ttl_us: Option<i64>,
    /// `table.exec.state.ttl`, for joins without a TTL of their own and for other operators.
    pub(in crate::plan) state_ttl_us: i64,
    /// `table.exec.state.ttl.retract`.
    pub(in crate::plan) retracts_state: bool,
    /// `join.state-ttl.retract`.
    retracts_expired: Option<bool>,
    /// `join.cross.max-rows`.
    pub(super) cross_rows_max: u64,
    /// Whether the job has an expression that may fail on a half-applied update.
    pub(super) nets_changes: bool,
}

impl Default for JoinSettings {
    fn default() -> Self {
        Self {
            ttl_us: None,
            state_ttl_us: 0,
            retracts_state: false,
            retracts_expired: None,
            cross_rows_max: 10_000,
            nets_changes: false,
        }
    }
}

impl JoinSettings {
    /// Applies a setting. The error describes the expected value.
    pub(in crate::plan) fn set(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        let ttl_us = |text: &str| state_ttl::parse_us(text).ok_or("a duration such as '1 d'");
        let switch = || value.to_ascii_lowercase().parse::<bool>().or(Err("true or false"));
        match key {
            "join.state-ttl" => self.ttl_us = Some(ttl_us(value)?),
            "join.state-ttl.retract" => self.retracts_expired = Some(switch()?),
            // As in Flink, a bare number is milliseconds.
            "table.exec.state.ttl" => self.state_ttl_us = ttl_us(&format!("{value} ms")).or_else(|_| ttl_us(value))?,
            "table.exec.state.ttl.retract" => self.retracts_state = switch()?,
            _ => self.cross_rows_max = value.trim().parse().ok().filter(|rows| *rows > 0).ok_or("a number above 0")?,
        }
        Ok(())
    }

    /// The settings for a job of these queries.
    pub(in crate::plan) fn for_queries<'p>(self, mut queries: impl Iterator<Item = &'p LogicalPlan>) -> Self {
        Self { nets_changes: queries.any(super::rules::may_fail_behind_a_join), ..self }
    }

    /// A job that is written for Flink expects results to stay in its sinks.
    pub(super) fn retracts_expired(&self) -> bool {
        self.retracts_expired.unwrap_or(self.state_ttl_us == 0 || self.retracts_state)
    }

    pub(super) fn ttl_us_of(&self, input: &LogicalPlan) -> Option<i64> {
        Some(hinted_us(input).or(self.ttl_us).unwrap_or(self.state_ttl_us)).filter(|us| *us > 0)
    }
}

pub(in crate::plan) fn hinted_us(input: &LogicalPlan) -> Option<i64> {
    match input {
        LogicalPlan::SubqueryAlias(alias) => state_ttl::of_alias(alias.alias.table()).or_else(|| hinted_us(&alias.input)),
        LogicalPlan::Projection(projection) => hinted_us(&projection.input),
        LogicalPlan::Filter(filter) => hinted_us(&filter.input),
        _ => None,
    }
}

/// Rejects TTL hints on a join whose state is already bounded by time.
pub(in crate::plan) fn refuse_hints(builder: &Builder<'_>, join: &Join) -> Result<()> {
    if hinted_us(&join.left).or(hinted_us(&join.right)).is_none() {
        return Ok(());
    }
    let what = "the hint STATE_TTL has no effect here: this join forgets its rows when they can no longer match";
    Err(builder.unsupported(Code::Unsupported, what, "leave the hint out"))
}
