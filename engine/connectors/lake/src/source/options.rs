//! The options of a source. Each format translates its own spellings into them.

use std::time::Duration;

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{OptionSpec, OptionType, Options};

use crate::table::{At, Version};

pub(super) const CHANGELOG: &str = "scan.changelog";

/// The options that both formats spell alike.
pub const OPTIONS: &[OptionSpec] = &[OptionSpec {
    key: CHANGELOG,
    kind: OptionType::Bool,
    default: Some("false"),
    required: false,
    doc: "Whether a source retracts the rows that later commits delete or update. Otherwise such a commit stops the job.",
}];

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
}

impl SourceOptions {
    /// Reads [`OPTIONS`]. The other fields select the newest snapshot.
    pub fn read(options: &Options) -> Result<Self> {
        let is_changelog = options.bool(CHANGELOG)?.unwrap_or(false);
        Ok(Self { monitor_interval: None, start: Start::Snapshot(At::Latest), end: None, is_changelog })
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
