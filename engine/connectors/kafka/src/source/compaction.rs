//! Notices when a change may have been compacted away before it was read, which would leave an old row in the results.
//!
//! The broker keeps a tombstone for `delete.retention.ms` after it has removed the key's older records. So a gap between offsets
//! is harmless as long as the job has read everything that was written that long ago, or hadn't read anything by then.
//! A changelog format needs its other records too, which are safe only for `min.compaction.lag.ms`. Any other gap is
//! [audited](super::audit).

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::client::Client;
use crate::options::Kind;
use crate::{ffi, lock};

/// The retention of a topic that isn't compacted.
const FOREVER_MS: i64 = i64::MAX;
/// Kafka's default.
const RETENTION_DEFAULT_MS: i64 = 86_400_000;
/// A table that continues after a loss reports at most one for each partition in this time.
const REPORT_INTERVAL_MS: i64 = 30_000;
/// How many keys a reader remembers of a new job's backlog.
const KEYS_MAX: usize = 1 << 19;
/// Progress is sampled and stored in steps of this share of the retention, between these bounds.
const STEPS_PER_RETENTION: i64 = 16;
const STEP_MS: (i64, i64) = (1_000, 3_600_000);
const SAMPLES_MAX: usize = 64;
/// How often a topic's settings are read again.
const SETTINGS_INTERVAL: Duration = Duration::from_secs(600);

pub fn now_ms() -> i64 {
    chrono::Utc::now().timestamp_millis()
}

/// How long a topic keeps records that compaction may remove.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    tombstones_ms: i64,
    /// Of records that are followed by another with their key; `None` if the table doesn't need those.
    changes_ms: Option<i64>,
}

/// How current a partition's reader is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaughtUp {
    /// No unread tombstone that was written before this time deletes a row that was read.
    time_ms: i64,
    /// The shortest retention of tombstones that the topic is known to have had since.
    retention_ms: i64,
    /// Likewise, [`Retention::changes_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lag_ms: Option<i64>,
}

impl CaughtUp {
    fn step_ms(self) -> i64 {
        (self.retention_ms.min(self.lag_ms.unwrap_or(FOREVER_MS)) / STEPS_PER_RETENTION).clamp(STEP_MS.0, STEP_MS.1)
    }

    /// Whether it is worth storing in place of `stored`, although the offset hasn't moved.
    pub fn supersedes(self, stored: Option<Self>) -> bool {
        let has_other_limits = |stored: Self| (stored.retention_ms, stored.lag_ms) != (self.retention_ms, self.lag_ms);
        stored.is_none_or(|stored| has_other_limits(stored) || self.time_ms - stored.time_ms >= self.step_ms())
    }
}

#[derive(Default)]
struct State {
    /// `None` if the table has no deletes.
    caught_up: Option<CaughtUp>,
    reported_ms: Option<i64>,
    /// End offsets that the reader has yet to reach, each with a time before it was looked up.
    samples: VecDeque<(i64, i64)>,
}

/// Tracks one partition.
pub struct Tombstones(Mutex<State>);

impl Tombstones {
    pub fn new(stored: Option<CaughtUp>) -> Self {
        Self(Mutex::new(State { caught_up: stored, reported_ms: None, samples: VecDeque::new() }))
    }

    pub fn caught_up(&self) -> Option<CaughtUp> {
        lock(&self.0).caught_up
    }

    /// Records that the reader is at `offset`, and that the partition ended at `end` at or after `time_ms`.
    pub fn observe(&self, retention: Retention, offset: i64, end: Option<i64>, time_ms: i64) {
        let Retention { tombstones_ms: retention_ms, changes_ms: lag_ms } = retention;
        let state = &mut *lock(&self.0);
        let caught_up = state.caught_up.get_or_insert(CaughtUp { time_ms, retention_ms, lag_ms });
        caught_up.retention_ms = caught_up.retention_ms.min(retention_ms);
        caught_up.lag_ms = caught_up.lag_ms.into_iter().chain(lag_ms).min();

        let is_due = state.samples.back().is_none_or(|(_, last_ms)| time_ms - last_ms >= caught_up.step_ms());
        state.samples.extend(end.filter(|_| is_due && state.samples.len() < SAMPLES_MAX).map(|end| (end, time_ms)));
        while let Some((_, time_ms)) = state.samples.pop_front_if(|(end, _)| *end <= offset) {
            *caught_up = CaughtUp { time_ms: time_ms.max(caught_up.time_ms), retention_ms, lag_ms };
        }
    }

    /// Called at a gap between offsets. If a tombstone may have been there, or with `needs_all` any change, says why.
    pub fn overdue(&self, now_ms: i64, needs_all: bool) -> Option<String> {
        let state = lock(&self.0);
        let CaughtUp { time_ms, retention_ms, lag_ms } = state.caught_up?;
        let (what, setting, retention_ms) = match lag_ms.filter(|lag_ms| needs_all && *lag_ms < retention_ms) {
            Some(lag_ms) => ("changes", "min.compaction.lag.ms", lag_ms),
            None => ("deletes", "delete.retention.ms", retention_ms),
        };
        let behind_ms = now_ms.saturating_sub(time_ms);
        if behind_ms < retention_ms || state.reported_ms.is_some_and(|reported_ms| now_ms - reported_ms < REPORT_INTERVAL_MS) {
            return None;
        }

        Some(format!(
            "{what} may have been compacted away, because the job was stopped or behind for up to {} s and the topic's {setting} is {retention_ms}",
            (behind_ms + 999) / 1000
        ))
    }

    /// The table continues after a loss, and counts from `now_ms` anew.
    pub fn accept_loss(&self, now_ms: i64) {
        let state = &mut *lock(&self.0);
        if let Some(caught_up) = &mut state.caught_up {
            caught_up.time_ms = now_ms;
        }
        state.reported_ms = Some(now_ms);
    }
}

/// The keys that a new job has read from its backlog. The delete before another key's tombstone was of no row that it has.
#[derive(Default)]
pub struct ReadKeys {
    hasher: RandomState,
    hashes: HashSet<u64>,
}

impl ReadKeys {
    /// Returns whether the key may have been read before.
    pub fn insert(&mut self, partition: u64, key: Option<&[u8]>) -> bool {
        self.hashes.len() >= KEYS_MAX || !self.hashes.insert(self.hasher.hash_one((partition, key)))
    }
}

/// The retention of each topic, and when it was read.
#[derive(Default)]
pub struct Retentions(HashMap<String, (Instant, Retention)>);

impl Retentions {
    pub fn of(&mut self, client: &Arc<Client>, topic: &str, kind: Kind) -> Retention {
        let known = self.0.get(topic).copied();
        if let Some((_, retention)) = known.filter(|(since, _)| since.elapsed() < SETTINGS_INTERVAL) {
            return retention;
        }

        let settings = ffi::topic_settings(client, topic, client.lookup_timeout()).unwrap_or_default();
        let setting = |name: &str| settings.get(name).and_then(|ms| ms.parse().ok());
        let only_tombstones = |tombstones_ms| Retention { tombstones_ms, changes_ms: None };
        let retention = match (settings.get("cleanup.policy"), known) {
            (Some(policy), _) if !policy.contains("compact") => only_tombstones(FOREVER_MS),
            (Some(_), _) => Retention {
                tombstones_ms: setting("delete.retention.ms").unwrap_or(RETENTION_DEFAULT_MS),
                changes_ms: (kind == Kind::Plain).then(|| setting("min.compaction.lag.ms").unwrap_or(0)),
            },
            (None, Some((_, retention))) => retention,
            // Without the permission to read settings: topics of upserts are normally compacted, others aren't.
            (None, None) if kind == Kind::Upsert => only_tombstones(RETENTION_DEFAULT_MS),
            (None, None) => {
                tracing::warn!(
                    topic,
                    "cannot read the topic's settings, so changes lost to compaction go unnoticed; grant DescribeConfigs"
                );
                only_tombstones(FOREVER_MS)
            }
        };
        self.0.insert(topic.to_owned(), (Instant::now(), retention));
        retention
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    fn of_upserts(tombstones_ms: i64) -> Retention {
        Retention { tombstones_ms, changes_ms: None }
    }

    #[test]
    fn changes_are_safe_only_for_the_compaction_lag() {
        for (needs_all, hours, is_overdue) in [(true, 1, false), (true, 3, true), (false, 3, false), (false, 25, true)] {
            let tombstones = Tombstones::new(None);
            tombstones.observe(Retention { tombstones_ms: 24 * HOUR_MS, changes_ms: Some(2 * HOUR_MS) }, 0, Some(5), 0);
            assert_eq!(tombstones.overdue(hours * HOUR_MS, needs_all).is_some(), is_overdue, "{needs_all} {hours}");
        }
    }

    #[test]
    fn only_a_reader_that_is_behind_by_more_than_the_retention_is_overdue() {
        // A record is written each hour.
        for (lag_hours, is_overdue) in [(0, false), (20, false), (26, true)] {
            let tombstones = Tombstones::new(None);
            for hour in 0..=100 {
                tombstones.observe(of_upserts(24 * HOUR_MS), (hour - lag_hours).max(0), Some(hour), hour * HOUR_MS);
            }
            assert_eq!(tombstones.overdue(100 * HOUR_MS, true).is_some(), is_overdue, "{lag_hours}");
            tombstones.accept_loss(100 * HOUR_MS);
            assert_eq!(tombstones.overdue(100 * HOUR_MS, true), None);
        }
    }

    #[test]
    fn a_long_stop_counts_only_if_records_came_and_whatever_the_retention_is_now() {
        for (end, is_overdue) in [(5, false), (6, true)] {
            let tombstones = Tombstones::new(Some(CaughtUp { time_ms: 0, retention_ms: HOUR_MS, lag_ms: None }));
            tombstones.observe(of_upserts(FOREVER_MS), 5, Some(end), 2 * HOUR_MS);
            assert_eq!(tombstones.overdue(2 * HOUR_MS, true).is_some(), is_overdue);
        }
    }
}
