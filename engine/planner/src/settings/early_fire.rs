//! Flink's settings `table.exec.emit.early-fire.*`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::assignments::Assignments;
use crate::connect::parse_duration;
use crate::error::{Code, Diagnostic, Result};

pub(crate) const ENABLED: &str = "table.exec.emit.early-fire.enabled";
pub(crate) const DELAY: &str = "table.exec.emit.early-fire.delay";

/// A bare number is milliseconds.
pub(crate) fn parse_delay_us(value: &str) -> Option<i64> {
    value.trim().parse().ok().map(Duration::from_millis).or_else(|| parse_duration(value))?.as_micros().try_into().ok()
}

/// The time between early results, if they are enabled.
pub(crate) fn delay_us(config: &BTreeMap<String, String>, assignments: &Assignments) -> Result<Option<i64>> {
    let value_of = |wanted: &str| {
        let all = config.iter().chain(assignments.iter().map(|set| (&set.key, &set.value)));
        all.filter(|(key, _)| key.eq_ignore_ascii_case(wanted)).last().map(|(_, value)| value.as_str())
    };
    if !value_of(ENABLED).is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        return Ok(None);
    }

    value_of(DELAY).and_then(parse_delay_us).map(Some).ok_or_else(|| {
        Diagnostic::new(Code::InvalidConfig, format!("setting '{ENABLED}' needs a delay"))
            .hint(format!("add SET '{DELAY}' = '10 s' before this statement"))
    })
}
