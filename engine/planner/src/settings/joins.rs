//! The settings `join.*` and those of times to live, and the hint STATE_TTL for joins.

use crate::error::Result;
use crate::normalize::state_ttl;

/// The setting `join.strategy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JoinStrategy {
    Auto,
    Delta,
    Pairwise,
}

/// Settings for all joins of a job.
#[derive(Clone, Copy, Debug)]
pub struct JoinSettings {
    /// `join.state-ttl`; 0 keeps rows for ever.
    pub(crate) ttl_us: Option<i64>,
    /// `table.exec.state.ttl`, for joins without a TTL of their own and for other operators.
    pub(crate) state_ttl_us: i64,
    /// `table.exec.state.ttl.retract`.
    pub(crate) retracts_state: bool,
    /// `join.state-ttl.retract`.
    pub(crate) retracts_expired: Option<bool>,
    /// `state.ttl.skip-downtime`.
    pub(crate) skips_downtime: Option<bool>,
    /// `join.cross.max-rows`.
    pub(crate) cross_rows_max: u64,
    pub(crate) strategy: JoinStrategy,
    /// Whether the job has an expression that may fail on a half-applied update.
    pub(crate) nets_changes: bool,
}

impl Default for JoinSettings {
    fn default() -> Self {
        Self {
            ttl_us: None,
            state_ttl_us: 0,
            retracts_state: false,
            retracts_expired: None,
            skips_downtime: None,
            cross_rows_max: 10_000,
            strategy: JoinStrategy::Auto,
            nets_changes: false,
        }
    }
}

impl JoinSettings {
    /// Applies a setting. The error describes the expected value.
    pub(crate) fn set(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        let ttl_us = |text: &str| state_ttl::parse_us(text).ok_or("a duration such as '1 d'");
        let switch = || value.to_ascii_lowercase().parse::<bool>().or(Err("true or false"));
        match key {
            "join.state-ttl" => self.ttl_us = Some(ttl_us(value)?),
            "join.state-ttl.retract" => self.retracts_expired = Some(switch()?),
            // As in Flink, a bare number is milliseconds.
            "table.exec.state.ttl" => self.state_ttl_us = ttl_us(&format!("{value} ms")).or_else(|_| ttl_us(value))?,
            "table.exec.state.ttl.retract" => self.retracts_state = switch()?,
            "state.ttl.skip-downtime" => self.skips_downtime = Some(switch()?),
            "join.strategy" => {
                self.strategy = match value.to_ascii_lowercase().as_str() {
                    "auto" => JoinStrategy::Auto,
                    "delta" => JoinStrategy::Delta,
                    "pairwise" => JoinStrategy::Pairwise,
                    _ => return Err("auto, delta or pairwise"),
                }
            }
            _ => self.cross_rows_max = value.trim().parse().ok().filter(|rows| *rows > 0).ok_or("a positive integer")?,
        }

        Ok(())
    }

    /// A job that is written for Flink expects results to stay in its sinks.
    pub(crate) fn retracts_expired(&self) -> bool {
        self.retracts_expired.unwrap_or(self.state_ttl_us == 0 || self.retracts_state)
    }
}
