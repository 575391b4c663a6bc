//! Lengths of time, written as SQL.

use super::SECOND_US;

/// Formats an interval literal: `INTERVAL '10' SECOND` where one unit suffices, else `INTERVAL '1 day 2 hours'`.
#[must_use]
pub fn literal(months: i32, days: i32, micros: i64) -> String {
    let units = [("HOUR", 3600 * SECOND_US), ("MINUTE", 60 * SECOND_US), ("SECOND", SECOND_US)];
    let one = match (months, days, micros) {
        (months, 0, 0) if months != 0 => {
            Some(if months % 12 == 0 { (i64::from(months / 12), "YEAR") } else { (i64::from(months), "MONTH") })
        }
        (0, days, 0) if days != 0 => Some((i64::from(days), "DAY")),
        (0, 0, micros) if micros != 0 => units.iter().find(|(_, us)| micros % us == 0).map(|(unit, us)| (micros / us, *unit)),
        _ => None,
    };

    match one {
        Some((count, unit)) => format!("INTERVAL '{count}' {unit}"),
        None => format!("INTERVAL '{}'", text(months, i64::from(days), micros)),
    }
}

/// Months, days and µs as text that DataFusion and PostgreSQL read. 24 hours are not a day: a clock change makes a day longer or
/// shorter.
#[must_use]
pub fn text(months: i32, days: i64, micros: i64) -> String {
    let mut parts = Vec::new();
    let mut part = |count: i64, unit: &str| {
        if count != 0 {
            parts.push(format!("{count} {unit}{}", if count.abs() == 1 { "" } else { "s" }));
        }
    };

    part(i64::from(months), "month");
    part(days, "day");
    part(micros / (3600 * SECOND_US), "hour");
    part(micros / (60 * SECOND_US) % 60, "minute");

    let seconds = micros % (60 * SECOND_US);
    if seconds % SECOND_US == 0 {
        part(seconds / SECOND_US, "second");
    } else {
        let sign = if seconds < 0 { "-" } else { "" };
        let fraction = format!("{:06}", (seconds % SECOND_US).abs());
        parts.push(format!("{sign}{}.{} seconds", (seconds / SECOND_US).abs(), fraction.trim_end_matches('0')));
    }

    if parts.is_empty() { "0 seconds".to_owned() } else { parts.join(" ") }
}
