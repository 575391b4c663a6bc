//! When a partition is complete: `sink.partition-commit.*`. A complete partition gets a file `_SUCCESS`.
//!
//! All cores write to the same partitions. So each core first closes its files of a partition, then publishes its clock, and the
//! last one writes the success file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::connect::{OptionSpec, OptionType, Options};
use crate::error::{Code, Diagnostic, Result};
use crate::format::scalar;

/// The clock that triggers a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trigger {
    /// The wall clock, from the partition's first row.
    ProcessTime,
    /// The watermark, from the time extracted from the partition's values with this pattern (`$column`).
    PartitionTime { pattern: String },
}

/// The validated commit options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitRule {
    /// The clock that triggers a commit.
    pub trigger: Trigger,
    /// How long after a partition's time it is complete, µs.
    pub delay_us: i64,
    /// The name of the success file.
    pub success_file: String,
}

const KIND: &str = "sink.partition-commit.policy.kind";
const TRIGGER: &str = "sink.partition-commit.trigger";
const TRIGGERS: &[&str] = &["process-time", "partition-time"];
const DELAY: &str = "sink.partition-commit.delay";
const ZONE: &str = "sink.partition-commit.watermark-time-zone";
const SUCCESS_FILE: &str = "sink.partition-commit.success-file.name";
const PATTERN: &str = "partition.time-extractor.timestamp-pattern";
const EXTRACTOR: &str = "partition.time-extractor.kind";

/// The partition commit options.
pub const OPTIONS: [OptionSpec; 7] = [
    OptionSpec::new(KIND, OptionType::Choice(&["success-file"]))
        .doc("Action when a partition is complete: write an empty success file. Default: none."),
    OptionSpec::new(TRIGGER, OptionType::Choice(TRIGGERS)).default("process-time")
        .doc("What completes a partition: wall-clock time since its first row, or the watermark."),
    OptionSpec::new(DELAY, OptionType::Duration).default("0 s")
        .doc("How long after a partition's time (or first row) it is complete."),
    OptionSpec::new(ZONE, OptionType::Choice(&["UTC"])).default("UTC").doc("Time zone of the times in partition values."),
    OptionSpec::new(SUCCESS_FILE, OptionType::Text).default("_SUCCESS").doc("Name of the success file."),
    OptionSpec::new(PATTERN, OptionType::Text)
        .doc("Pattern that builds a time from partition values, such as '$dt $hour:00:00'. Default: the value of the first partition column."),
    OptionSpec::new(EXTRACTOR, OptionType::Choice(&["default"])).default("default")
        .doc("How the partition time is extracted; only the pattern is supported."),
];

impl CommitRule {
    /// Reads the options of a table partitioned by `columns`.
    pub fn read(options: &Options, columns: &[String]) -> Result<Option<Self>> {
        let kind = options.parsed(KIND, "success-file (metastore and custom policies are not supported)", |v| {
            v.eq_ignore_ascii_case("success-file").then_some(())
        })?;
        let trigger = options.choice(TRIGGER, TRIGGERS)?;
        let delay = options.duration(DELAY)?;
        options.choice(ZONE, &["UTC"])?;
        options.choice(EXTRACTOR, &["default"])?;

        let success_file = options.text(SUCCESS_FILE);
        let pattern = options.text(PATTERN);
        if kind.is_none() {
            for key in [TRIGGER, DELAY, SUCCESS_FILE, PATTERN, ZONE, EXTRACTOR] {
                if options.text(key).is_some() {
                    return Err(Diagnostic::new(Code::MissingOption, format!("option '{key}' requires option '{KIND}'"))
                        .at(options.span(key))
                        .hint(format!("set '{KIND}' = 'success-file'")));
                }
            }
            return Ok(None);
        }

        let Some(first) = columns.first() else {
            return Err(options.invalid(KIND, "requires a table with PARTITIONED BY"));
        };

        let trigger = match trigger {
            Some("partition-time") => {
                let pattern = pattern.map_or_else(|| format!("${first}"), str::to_owned);
                // No placeholder may remain after all columns are substituted.
                if fill(&pattern, columns.iter().map(|c| (c.as_str(), "0"))).contains('$') {
                    return Err(
                        options.invalid(PATTERN, format!("may refer only to the partition columns {}", columns.join(", ")))
                    );
                }
                Trigger::PartitionTime { pattern }
            }
            _ if pattern.is_some() => return Err(options.invalid(PATTERN, format!("requires '{TRIGGER}' = 'partition-time'"))),
            _ => Trigger::ProcessTime,
        };

        let success_file = success_file.unwrap_or("_SUCCESS").to_owned();
        if success_file.is_empty() || success_file.contains('/') {
            return Err(options.invalid(SUCCESS_FILE, "must be a file name"));
        }

        let delay_us = delay.map_or(0, |d| i64::try_from(d.as_micros()).unwrap_or(i64::MAX));
        Ok(Some(Self { trigger, delay_us, success_file }))
    }

    /// When a partition is complete. `now_us`: the wall clock, for [`Trigger::ProcessTime`]. `None` among `values` is NULL: such a
    /// partition has no time, and is complete at the end of the input.
    pub fn due_us(&self, columns: &[String], values: &[Option<String>], now_us: i64) -> Result<i64> {
        let Trigger::PartitionTime { pattern } = &self.trigger else { return Ok(now_us.saturating_add(self.delay_us)) };
        if values.iter().any(Option::is_none) {
            return Ok(i64::MAX);
        }

        let pairs = columns.iter().zip(values).map(|(c, v)| (c.as_str(), v.as_deref().unwrap_or_default()));
        let text = fill(pattern, pairs);
        let time = match text.len() {
            10 => scalar::parse_date(&text).map(|days| i64::from(days) * scalar::DAY_US),
            16 => scalar::parse_timestamp(&format!("{text}:00"), false, None),
            _ => scalar::parse_timestamp(&text, false, None),
        };

        let time = time.map_err(|_| {
            Diagnostic::new(
                Code::InvalidOption,
                format!("option '{PATTERN}' = '{pattern}' does not produce a valid time for a partition"),
            )
            .hint("the result must have the form 'yyyy-MM-dd HH:mm:ss' or 'yyyy-MM-dd'")
        })?;
        Ok(time.saturating_add(self.delay_us))
    }
}

/// Puts values in place of `$column`; longer names first, so that `$day` is not taken for `$d`.
fn fill<'a>(pattern: &str, pairs: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let mut pairs: Vec<_> = pairs.collect();
    pairs.sort_by_key(|(column, _)| std::cmp::Reverse(column.len()));
    pairs.iter().fold(pattern.to_owned(), |text, (column, value)| text.replace(&format!("${column}"), value))
}

/// Commit state shared by all writers of a sink.
#[derive(Debug, Default)]
pub struct Commits {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Each core's clock.
    passed_us: Vec<i64>,
    /// Partitions that have no success file since their last row, and when they are due.
    pending: BTreeMap<PathBuf, i64>,
}

impl Commits {
    fn lock(&self) -> MutexGuard<'_, State> {
        // The state is consistent between any two statements that change it.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a core; commits wait for its clock.
    pub fn join(&self, core: usize, cores: usize) {
        let mut state = self.lock();
        state.passed_us.resize(cores, i64::MIN);
        state.passed_us[core] = i64::MIN;
    }

    /// Registers a partition that receives rows. It keeps its due time if it has one.
    pub fn expect(&self, folder: &Path, due_us: i64) -> i64 {
        *self.lock().pending.entry(folder.to_owned()).or_insert(due_us)
    }

    /// A core has closed its files of all partitions that are due by `clock_us`. Calls `mark` for those that are now complete.
    pub fn pass(&self, core: usize, clock_us: i64, mark: &dyn Fn(&Path) -> Result<()>) -> Result<()> {
        let mut state = self.lock();
        state.passed_us[core] = clock_us.max(state.passed_us[core]);
        let least = state.passed_us.iter().copied().min().unwrap_or(i64::MIN);

        let complete: Vec<PathBuf> =
            state.pending.iter().filter(|(_, due)| **due <= least).map(|(folder, _)| folder.clone()).collect();
        for folder in complete {
            mark(&folder)?;
            state.pending.remove(&folder);
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn options(pairs: &[(&str, &str)]) -> Options {
        Options::new(pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned(), None)))
    }

    #[test]
    fn the_options_of_nexmark_q10_make_a_time() {
        let columns = ["dt".to_owned(), "hm".to_owned()];
        let options = options(&[(TRIGGER, "partition-time"), (DELAY, "1 min"), (KIND, "success-file"), (PATTERN, "$dt $hm:00")]);
        let rule = CommitRule::read(&options, &columns).unwrap().unwrap();
        let due = rule.due_us(&columns, &[Some("2023-11-14".into()), Some("22:13".into())], 0).unwrap();
        assert_eq!(due, 1_699_999_980_000_000 + 60_000_000);
        assert_eq!(rule.due_us(&columns, &[None, Some("22:13".into())], 0).unwrap(), i64::MAX);
        assert_eq!(rule.due_us(&columns, &[Some("x".into()), Some("y".into())], 0).unwrap_err().code, Code::InvalidOption);
    }

    #[test]
    fn what_is_not_done_is_refused() {
        let columns = ["dt".to_owned()];
        for (pairs, code) in [
            (vec![(KIND, "metastore,success-file")], Code::InvalidOption),
            (vec![(TRIGGER, "partition-time")], Code::MissingOption),
            (vec![(KIND, "success-file"), (ZONE, "Asia/Shanghai")], Code::InvalidOption),
            (vec![(KIND, "success-file"), (PATTERN, "$dt")], Code::InvalidOption),
            (vec![(KIND, "success-file"), (TRIGGER, "partition-time"), (PATTERN, "$other")], Code::InvalidOption),
            (vec![(KIND, "success-file"), (SUCCESS_FILE, "../x")], Code::InvalidOption),
        ] {
            assert_eq!(CommitRule::read(&options(&pairs), &columns).unwrap_err().code, code, "{pairs:?}");
        }

        assert_eq!(CommitRule::read(&options(&[(KIND, "success-file")]), &[]).unwrap_err().code, Code::InvalidOption);
        assert_eq!(CommitRule::read(&options(&[]), &columns).unwrap(), None);
    }

    #[test]
    fn a_partition_is_complete_when_the_last_core_has_passed_it() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("dt=1");
        std::fs::create_dir(&folder).unwrap();

        let mark = |folder: &Path| std::fs::write(folder.join("_SUCCESS"), "").map_err(Diagnostic::internal);
        let commits = Commits::default();
        commits.join(0, 2);
        commits.join(1, 2);
        commits.expect(&folder, 10);
        commits.pass(0, 100, &mark).unwrap();
        commits.pass(1, 9, &mark).unwrap();
        assert!(!folder.join("_SUCCESS").exists());

        commits.pass(1, 10, &mark).unwrap();
        assert!(folder.join("_SUCCESS").exists());
    }
}
