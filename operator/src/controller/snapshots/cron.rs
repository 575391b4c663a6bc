//! When a job's scheduled snapshots are due.

use chrono::DateTime;
use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::Timestamp;

/// A cron expression with five fields, in UTC.
pub(crate) struct Schedule(Cron);

impl Schedule {
    pub fn parse(text: &str) -> Result<Self, String> {
        let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).build();
        parser.parse(text).map(Self).map_err(|error| error.to_string())
    }

    /// The last time at or before `now`, and the first after it.
    pub fn around(&self, now: Timestamp) -> (Option<Timestamp>, Option<Timestamp>) {
        let Some(now) = DateTime::from_timestamp(now.as_second(), 0) else { return (None, None) };
        let convert = |time: DateTime<chrono::Utc>| Timestamp::from_second(time.timestamp()).ok();
        (
            self.0.find_previous_occurrence(&now, true).ok().and_then(convert),
            self.0.find_next_occurrence(&now, false).ok().and_then(convert),
        )
    }
}

/// Checks `spec.snapshots.schedule`.
pub(crate) fn check_schedule(text: &str) -> Result<(), String> {
    let invalid = |why: &str| format!("invalid schedule '{text}': {why}; expected five cron fields, such as '0 3 * * *'");
    let schedule = Schedule::parse(text).map_err(|error| invalid(&error))?;
    schedule.around(Timestamp::UNIX_EPOCH).1.map(drop).ok_or_else(|| invalid("it matches no date"))
}

/// The last time at or before `now` at which a snapshot was due.
pub(super) fn last_due(schedule: &str, now: Timestamp) -> Option<Timestamp> {
    Schedule::parse(schedule).ok()?.around(now).0
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn schedules_are_those_of_cron() {
        // A Saturday; day 0 is Sunday.
        let around = |text: &str| Schedule::parse(text).unwrap().around(at("2026-11-21T12:00:30Z"));
        assert_eq!(around("0 3 * * 0"), (Some(at("2026-11-15T03:00:00Z")), Some(at("2026-11-22T03:00:00Z"))));
        assert_eq!(around("@hourly"), (Some(at("2026-11-21T12:00:00Z")), Some(at("2026-11-21T13:00:00Z"))));
        assert_eq!(check_schedule("*/15 * * * *"), Ok(()));
        for invalid in ["", "often", "* * * * * *", "61 * * * *", "0 0 30 2 *"] {
            assert!(check_schedule(invalid).is_err(), "{invalid}");
        }
    }
}
