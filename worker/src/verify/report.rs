//! The result for a table, as text or JSON on stdout.

use serde_json::{Map, Value, json};
use tiderace_engine::error::Diagnostic;
use tiderace_engine::sync::lock;

use super::compare::{Kind, Suspect};
use super::digest::Collector;
use crate::args::LogFormat;
use crate::output::progress::{counted, grouped};
use crate::output::text_table::shown;
use crate::side_job::session::Session;

/// A value's text; `None` for NULL.
type Text = Option<String>;

/// A key that is reported.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Difference {
    kind: Kind,
    key: Vec<(String, Text)>,
    /// The columns that differ, with the expected value and the one found.
    columns: Vec<(String, Text, Text)>,
    copies: u64,
}

impl Difference {
    /// `None` if the collector has not kept its rows.
    pub fn describe(suspect: &Suspect, collector: &Collector) -> Option<Self> {
        let kept = lock(&collector.kept);
        let kind = suspect.kind();
        let expected = kept.get(&suspect.expected.row);
        let found = kept.get(&suspect.found.row);
        let row = expected.or(found)?;
        let name = |at: usize| collector.columns[at].field.name().clone();

        let mut columns = Vec::new();
        if kind == Kind::Differing {
            // The expected row is unknown if the source has changed it again.
            let pairs = expected.into_iter().flatten().zip(found?).enumerate().filter(|(_, (expected, found))| expected != found);
            columns.extend(pairs.map(|(at, (expected, found))| (name(at), expected.text.clone(), found.text.clone())));
        }

        let key = collector.key.iter().map(|at| (name(*at), row[*at].text.clone())).collect();
        Some(Self { kind, key, columns, copies: suspect.copies })
    }

    fn text(&self) -> String {
        let value =
            |text: &Text| text.as_ref().map_or_else(|| "NULL".to_owned(), |text| format!("'{}'", text.replace('\'', "''")));
        let key = Vec::from_iter(self.key.iter().map(|(name, text)| format!("{name} = {}", value(text))));
        let columns =
            self.columns.iter().map(|(name, expected, found)| format!("{name} is {}, not {}", value(found), value(expected)));
        let has_count = self.copies > u64::from(self.kind != Kind::Missing);
        let count = has_count.then(|| format!("the target has it {}", counted(self.copies, "time")));
        let details = Vec::from_iter(columns.chain(count));
        let colon = if details.is_empty() { "" } else { ": " };
        format!("{:<9}  {}{colon}{}", self.kind.name(), key.join(", "), details.join("; "))
    }

    fn json(&self, table: &str) -> Value {
        let key = Map::from_iter(self.key.iter().map(|(name, text)| (name.clone(), json!(text))));
        let column =
            |(name, expected, found): &(String, Text, Text)| (name.clone(), json!({"expected": expected, "found": found}));
        let columns = Map::from_iter(self.columns.iter().map(column));
        json!({
            "event": "difference", "table": table, "kind": self.kind.name(), "key": key, "columns": columns,
            "rows_in_target": self.copies,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Equal,
    Different,
    Failed,
    Skipped,
    /// No difference was found, but not everything was compared.
    Inconclusive,
}

#[derive(Clone, Debug, Default)]
pub(super) struct TableReport {
    pub name: String,
    /// The keys of the job's result.
    pub rows: u64,
    /// By [`Kind`].
    pub counts: [u64; 3],
    /// Keys that never were right, but kept changing in the target.
    pub changing: u64,
    /// Keys that are in several partitions of a topic, so that their last record is unknown.
    pub unordered: u64,
    /// The rows that `on_error` has kept from the job's result.
    pub rejected: u64,
    /// What a copied database has, and the job leaves out.
    pub omissions: Vec<String>,
    pub shown: Vec<Difference>,
    /// The limits of the comparison that the job or the target sets.
    pub notes: Vec<String>,
    /// Why there is no result.
    pub failure: Option<String>,
    pub is_skipped: bool,
}

impl TableReport {
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    pub fn fail(&mut self, session: &Session<'_>, error: Diagnostic) {
        let Diagnostic { code, message, hint, .. } = session.given.secrets.redact_diagnostic(error);
        self.failure = Some(format!("{code}: {message}{}", hint.map(|hint| format!("; {hint}")).unwrap_or_default()));
    }

    pub fn status(&self) -> Status {
        match (&self.failure, self.counts) {
            (Some(_), _) if !self.is_skipped => Status::Failed,
            (_, [0, 0, 0]) if !self.gaps().is_empty() => Status::Inconclusive,
            (Some(_), _) => Status::Skipped,
            (None, [0, 0, 0]) => Status::Equal,
            (None, _) => Status::Different,
        }
    }

    /// What should have been compared, and was not.
    fn gaps(&self) -> Vec<String> {
        let counts = [
            (self.changing, "key", "kept changing, and never matched"),
            (self.unordered, "key", "in several partitions cannot be compared"),
            (self.rejected, "row", "rejected by on_error, and so left out of the target"),
        ];
        let counts = counts.into_iter().filter(|(count, ..)| *count > 0);
        counts.map(|(count, noun, why)| format!("{} {why}", counted(count, noun))).chain(self.omissions.iter().cloned()).collect()
    }

    fn text(&self) -> String {
        let rows = counted(self.rows, "row");
        let reason = self.failure.as_deref().unwrap_or_default();
        let counts = Kind::ALL.map(|kind| format!("{} {}", grouped(self.counts[kind as usize]), kind.name())).join(", ");
        let summary = match self.status() {
            Status::Equal => format!("no differences in {rows}"),
            Status::Different => format!("{counts} of {rows}"),
            Status::Failed => format!("failed: {reason}"),
            Status::Skipped => format!("skipped, because {reason}"),
            Status::Inconclusive => format!("inconclusive after reading {rows}"),
        };

        let hidden = self.counts.iter().sum::<u64>() - self.shown.len() as u64;
        let more = (hidden > 0 && !self.shown.is_empty()).then(|| format!("and {} more", grouped(hidden)));
        let details = self.shown.iter().map(Difference::text).chain(more).chain(self.gaps()).chain(self.notes.iter().cloned());
        let lines = std::iter::once(format!("{}: {summary}", self.name)).chain(details.map(|line| format!("  {line}")));
        lines.map(|line| shown(&line, usize::MAX) + "\n").collect()
    }

    fn json(&self) -> String {
        let [missing, extra, differing] = self.counts;
        let status = ["equal", "different", "failed", "skipped", "inconclusive"][self.status() as usize];
        let summary = json!({
            "event": "table", "table": self.name, "status": status, "reason": self.failure, "rows": self.rows,
            "missing": missing, "extra": extra, "differing": differing, "changing": self.changing, "notes": self.notes,
            "unordered": self.unordered, "rejected": self.rejected, "omissions": self.omissions,
        });

        self.shown
            .iter()
            .map(|difference| difference.json(&self.name))
            .chain([summary])
            .map(|line| line.to_string() + "\n")
            .collect()
    }
}

pub(super) fn print(session: &Session<'_>, reports: &[TableReport]) {
    let render = if session.console.style.format == LogFormat::Json { TableReport::json } else { TableReport::text };
    // A failure is reported there, and the exit code is that of the comparison.
    session.console.rows(&String::from_iter(reports.iter().map(render)));
}
