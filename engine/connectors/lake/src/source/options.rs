//! The options of a source. Each format translates its own spellings into them.

use std::time::Duration;

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{OptionSpec, OptionType, Options};

use crate::table::{At, Version};

pub(super) const CHANGELOG: &str = "scan.changelog";

/// Delta's spelling, and that of Spark's Iceberg source.
const SKIP_DELETES: [&str; 2] = ["ignoreDeletes", "streaming-skip-delete-snapshots"];
const SKIP_CHANGES: &str = "skipChangeCommits";
const SKIP_OVERWRITES: &str = "streaming-skip-overwrite-snapshots";

/// The options that both formats take.
pub const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new(CHANGELOG, OptionType::Bool)
        .default("false")
        .doc("Whether a source retracts the rows that later commits delete or update. Otherwise such a commit stops the job."),
    OptionSpec::new(SKIP_DELETES[0], OptionType::Bool)
        .default("false")
        .doc("Whether a source skips commits that only delete rows."),
    OptionSpec::new(SKIP_DELETES[1], OptionType::Bool).default("false").doc("Same as `ignoreDeletes`."),
    OptionSpec::new(SKIP_CHANGES, OptionType::Bool)
        .default("false")
        .doc("Whether a source skips all commits that delete or update rows, with the rows that they add."),
    OptionSpec::new(SKIP_OVERWRITES, OptionType::Bool)
        .default("false")
        .doc("Whether a source skips commits that both delete and add rows."),
];

/// Those of [`OPTIONS`] that may change while a job keeps its state.
pub const OF_RUNNING: &[&str] = &[SKIP_DELETES[0], SKIP_DELETES[1], SKIP_CHANGES, SKIP_OVERWRITES];

/// Where a job without a checkpoint starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Start {
    /// With all rows of a snapshot.
    Snapshot(At),
    /// With the changes of this commit.
    From(At),
    /// With the changes of the next commit.
    After(At),
    /// With the first commit at or after this time, in ms since 1970.
    Since(i64),
    /// With the table's first commit.
    Earliest,
}

/// What a source reads.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SourceOptions {
    /// How often to look for new commits. `None`: the source is bounded.
    pub monitor_interval: Option<Duration>,
    /// Where it starts.
    pub start: Start,
    /// The last commit of a bounded source. `None`: that of [`Start::Snapshot`], or else the newest at the first start.
    pub end: Option<Version>,
    pub(super) is_changelog: bool,
    skips_deletes: bool,
    skips_overwrites: bool,
}

impl SourceOptions {
    /// Reads [`OPTIONS`]. The other fields select the newest snapshot.
    pub fn read(options: &Options) -> Result<Self> {
        let is_set = |key| options.bool(key).map(|value| value == Some(true));
        Ok(Self {
            monitor_interval: None,
            start: Start::Snapshot(At::Latest),
            end: None,
            is_changelog: is_set(CHANGELOG)?,
            skips_deletes: is_set(SKIP_DELETES[0])? | is_set(SKIP_DELETES[1])? | is_set(SKIP_CHANGES)?,
            skips_overwrites: is_set(SKIP_OVERWRITES)? | is_set(SKIP_CHANGES)?,
        })
    }

    /// `Ok` if a commit that deletes rows is to be skipped; otherwise the option that would do so.
    pub(super) fn skips(&self, adds_rows: bool) -> Result<(), &'static str> {
        let (skips, option) =
            if adds_rows { (self.skips_overwrites, SKIP_CHANGES) } else { (self.skips_deletes, SKIP_DELETES[0]) };
        if skips { Ok(()) } else { Err(option) }
    }

    pub(super) fn is_bounded(&self) -> bool {
        self.monitor_interval.is_none()
    }

    pub(super) fn reads_commits(&self) -> bool {
        !self.is_bounded() || self.end.is_some() || !matches!(self.start, Start::Snapshot(_))
    }

    pub(super) fn check(&self, options: &Options) -> Result<()> {
        if self.end.is_some() && !self.is_bounded() {
            return Err(Diagnostic::new(Code::InvalidOption, "a streaming source cannot have a last snapshot")
                .hint("remove one of the two options"));
        }

        if (self.skips_deletes || self.skips_overwrites) && (self.is_changelog || !self.reads_commits()) {
            return Err(Diagnostic::new(Code::InvalidOption, "only a source that follows appended rows can skip commits")
                .hint(format!("turn streaming on and '{CHANGELOG}' off, or remove the option that skips them")));
        }

        if self.is_changelog && !self.reads_commits() {
            return Err(options
                .invalid(CHANGELOG, "requires a source that follows commits")
                .hint("turn streaming on, or remove the option"));
        }

        if self.is_changelog && !matches!(self.start, Start::Snapshot(_) | Start::Earliest) {
            return Err(options
                .invalid(CHANGELOG, "cannot skip the table's earlier rows, since a commit may delete them")
                .hint("start with a scan of the whole table"));
        }

        Ok(())
    }
}
