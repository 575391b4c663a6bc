//! Table properties. The kernel's parser takes a spelling that it doesn't know, such as `30 days`, for the default.

use std::collections::HashMap;

pub(crate) const APPEND_ONLY: &str = "delta.appendOnly";
pub(crate) const CHANGE_DATA_FEED: &str = "delta.enableChangeDataFeed";
pub(crate) const CHECKPOINT_INTERVAL: &str = "delta.checkpointInterval";
pub(crate) const COLUMN_MAPPING: &str = "delta.columnMapping.mode";
pub(crate) const DELETION_VECTORS: &str = "delta.enableDeletionVectors";
pub(crate) const FILE_RETENTION: &str = "delta.deletedFileRetentionDuration";
pub(crate) const IN_COMMIT_TIMESTAMPS: &str = "delta.enableInCommitTimestamps";
pub(crate) const LOG_CLEANUP: &str = "delta.enableExpiredLogCleanup";
pub(crate) const LOG_RETENTION: &str = "delta.logRetentionDuration";
pub(crate) const MAX_COLUMN_ID: &str = "delta.columnMapping.maxColumnId";
pub(crate) const TRANSACTION_RETENTION: &str = "delta.setTransactionRetentionDuration";
pub(crate) const TYPE_WIDENING: &str = "delta.enableTypeWidening";

const UNITS_MS: [(&str, i64); 6] =
    [("week", 604_800_000), ("day", 86_400_000), ("hour", 3_600_000), ("minute", 60_000), ("second", 1000), ("millisecond", 1)];

pub(crate) type Properties = HashMap<String, String>;

/// A property's value, or Delta's default.
pub(crate) fn value<'a>(properties: &'a Properties, key: &str) -> &'a str {
    let default = match key {
        CHECKPOINT_INTERVAL => "10",
        COLUMN_MAPPING => "none",
        FILE_RETENTION => "interval 1 week",
        LOG_CLEANUP => "true",
        LOG_RETENTION => "interval 30 days",
        _ => "false",
    };
    properties.get(key).map_or(default, String::as_str)
}

pub(crate) fn is_true(properties: &Properties, key: &str) -> bool {
    value(properties, key).eq_ignore_ascii_case("true")
}

/// Nothing expires if the value cannot be parsed.
pub(crate) fn retention_ms(properties: &Properties, key: &str) -> i64 {
    parse_interval_ms(value(properties, key)).unwrap_or(i64::MAX)
}

/// Whether two values mean the same.
pub(crate) fn are_equal(a: &str, b: &str) -> bool {
    a.eq_ignore_ascii_case(b) || parse_interval_ms(a).is_some_and(|ms| parse_interval_ms(b) == Some(ms))
}

/// Parses Spark's spellings, such as `30 days` and `INTERVAL 1 DAY 12 HOURS`.
pub(crate) fn parse_interval_ms(text: &str) -> Option<i64> {
    let text = text.to_ascii_lowercase();
    let words: Vec<_> = text.split_whitespace().skip_while(|word| *word == "interval").collect();
    let (terms @ [_, ..], []) = words.as_chunks::<2>() else { return None };
    terms.iter().try_fold(0_i64, |sum, [count, unit]| {
        let (_, unit_ms) = UNITS_MS.iter().find(|(name, _)| *name == unit.strip_suffix('s').unwrap_or(unit))?;
        sum.checked_add(count.parse::<i64>().ok().filter(|count| *count >= 0)?.checked_mul(*unit_ms)?)
    })
}

/// The spelling that all libraries parse.
pub(crate) fn format_interval(ms: i64) -> String {
    let (unit, unit_ms) = UNITS_MS.into_iter().find(|(_, unit_ms)| ms % unit_ms == 0).unwrap_or(("millisecond", 1));
    format!("interval {} {unit}s", ms / unit_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_is_never_shortened() {
        let retention = |text: &str| retention_ms(&[(FILE_RETENTION.to_owned(), text.to_owned())].into(), FILE_RETENTION);
        assert_eq!(format_interval(retention("30 days")), "interval 30 days");
        assert_eq!(format_interval(retention("INTERVAL 1 DAY 12 HOURS")), "interval 36 hours");
        for text in ["", "interval", "interval 2 months", "1 day 12", "-1 day", "99999999999999 weeks"] {
            assert_eq!(retention(text), i64::MAX, "{text}");
        }
    }
}
