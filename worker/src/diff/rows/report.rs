//! The rows that an edit changes, as text, JSON or Markdown.

use serde_json::{Map, Value, json};
use tiderace_engine::connect::Secrets;

use super::tally::{Counts, Example, Kind, Row};
use crate::diff::markdown;
use crate::output::progress::{counted, grouped};
use crate::output::text_table::shown;

/// The longest value that text and Markdown show.
const VALUE_CHARS_MAX: usize = 200;

pub(super) enum Outcome {
    /// The edit is about other statements.
    Untouched,
    /// Only the old job has it.
    Dropped,
    /// With a clause that can follow "because".
    Skipped(String),
    Compared(Counts),
}

/// What an edit does to the rows of a sink or a view.
pub(super) struct ResultPreview {
    pub name: String,
    pub columns: Vec<String>,
    /// Indexes into `columns`.
    pub key: Vec<usize>,
    pub outcome: Outcome,
}

fn value(text: Option<&String>) -> String {
    text.map_or_else(|| "NULL".to_owned(), |text| format!("'{}'", shown(text, VALUE_CHARS_MAX).replace('\'', "''")))
}

impl ResultPreview {
    fn summary(&self) -> String {
        match &self.outcome {
            Outcome::Untouched => "not edited".to_owned(),
            Outcome::Dropped => "no longer in the job".to_owned(),
            Outcome::Skipped(why) => format!("not compared, because {why}"),
            Outcome::Compared(Counts { rows: [_, new], changes: [0, 0, 0], .. }) => {
                format!("no change in {}", counted(*new, "row"))
            }
            Outcome::Compared(Counts { rows: [old, _], changes, .. }) => {
                let changes = Kind::ALL.map(|kind| format!("{} {}", grouped(changes[kind as usize]), kind.name()));
                format!("{} of {}", changes.join(", "), counted(*old, "row"))
            }
        }
    }

    fn examples(&self) -> &[Example] {
        if let Outcome::Compared(counts) = &self.outcome { &counts.examples } else { &[] }
    }

    fn example_line(&self, Example { kind, old, new }: &Example) -> String {
        let all = Vec::from_iter(0..self.columns.len());
        let pairs = |row: &Row, columns: &[usize]| {
            Vec::from_iter(columns.iter().map(|at| format!("{} = {}", self.columns[*at], value(row[*at].as_ref())))).join(", ")
        };
        let change =
            |at: &usize| format!("{} is {}, not {}", self.columns[*at], value(new[*at].as_ref()), value(old[*at].as_ref()));

        let details = match kind {
            Kind::Added => pairs(new, &all),
            Kind::Removed => pairs(old, &all),
            Kind::Changed => {
                let changes = Vec::from_iter(all.iter().filter(|at| old[**at] != new[**at]).map(change));
                format!("{}: {}", pairs(new, &self.key), changes.join("; "))
            }
        };
        shown(&format!("{:<7}  {details}", kind.name()), usize::MAX)
    }

    fn json(&self) -> Value {
        let row = |row: &Row| {
            (!row.is_empty()).then(|| Map::from_iter(self.columns.iter().cloned().zip(row.iter().map(|text| json!(text)))))
        };
        let example = |Example { kind, old, new }: &Example| json!({"kind": kind.name(), "old": row(old), "new": row(new)});

        match &self.outcome {
            Outcome::Untouched => json!({"name": self.name, "status": "untouched"}),
            Outcome::Dropped => json!({"name": self.name, "status": "dropped"}),
            Outcome::Skipped(why) => json!({"name": self.name, "status": "skipped", "reason": why}),
            Outcome::Compared(Counts { rows: [old, new], changes: [added, removed, changed], examples }) => json!({
                "name": self.name, "status": "compared", "old_rows": old, "new_rows": new,
                "added": added, "removed": removed, "changed": changed,
                "key": Vec::from_iter(self.key.iter().map(|at| &self.columns[*at])),
                "examples": Vec::from_iter(examples.iter().map(example)),
            }),
        }
    }
}

/// All sinks and views, by name.
pub(in crate::diff) struct Preview(Vec<ResultPreview>);

impl Preview {
    pub(super) fn new(mut results: Vec<ResultPreview>, secrets: &Secrets) -> Self {
        for result in &mut results {
            let Outcome::Compared(counts) = &mut result.outcome else { continue };
            for text in counts.examples.iter_mut().flat_map(|example| example.old.iter_mut().chain(&mut example.new)).flatten() {
                *text = secrets.redact(text);
            }
        }
        Self(results)
    }

    pub fn text(&self) -> String {
        let mut lines = Vec::new();
        for result in &self.0 {
            lines.push(shown(&format!("{}: {}", result.name, result.summary()), usize::MAX));
            lines.extend(result.examples().iter().map(|example| format!("  {}", result.example_line(example))));
        }
        lines.join("\n") + "\n"
    }

    pub fn json(&self) -> Value {
        self.0.iter().map(ResultPreview::json).collect()
    }

    pub fn markdown(&self) -> String {
        let summaries = self.0.iter().map(|result| [result.name.clone(), result.summary()]);
        let mut parts = vec![markdown::table(["sink or view", "rows"], summaries)];
        for result in self.0.iter().filter(|result| !result.examples().is_empty()) {
            parts.push(format!("Examples from **{}**:\n", markdown::escaped(&result.name)));
            parts.push(markdown::code(result.examples().iter().map(|example| result.example_line(example))));
        }
        parts.join("\n")
    }
}
