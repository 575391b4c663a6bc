//! The result of one comparison, as text, JSON or Markdown.

use serde_json::json;
use tiderace_engine::error::{Code, Diagnostics};
use tiderace_engine::plan::{OperatorVerdict, Verdict};
use tiderace_node::job::plan_check;

use super::rows::Preview;
use super::{Comparison, markdown, shape_json};
use crate::exit::Exit;
use crate::output::console::Console;
use crate::output::layout::printable;
use crate::output::report::Located;
use crate::output::text_table::TextTable;

const HEADERS: [&str; 5] = ["operator", "id", "line", "verdict", "reason"];

impl Comparison {
    /// The line of an operator's statement in the new job's file.
    fn line(&self, operator: &OperatorVerdict) -> Option<usize> {
        let own = operator.statement.filter(|span| self.file.included_at(span.start).is_none());
        let start = self.file.locate(own.filter(|_| operator.verdict != Verdict::Dropped)?).start;
        Some(self.file.quoted().text.get(..start)?.matches('\n').count() + 1)
    }

    /// The flag with which a refused start would go ahead, if there is one.
    pub(super) fn flag(&self) -> Option<String> {
        let lossy =
            self.verdicts.iter().filter(|one| !one.is_inherited && matches!(one.verdict, Verdict::Partial | Verdict::Dropped));
        let ids: Vec<&str> = lossy.map(|operator| operator.id.as_str()).collect();
        let is_hopeless = self.verdicts.iter().any(|operator| operator.verdict == Verdict::Refuse)
            || self.refusal.as_ref().is_some_and(|error| error.code != Code::CheckpointMismatch);
        (!ids.is_empty() && !is_hopeless).then(|| format!("--allow-dropped-state={}", ids.join(",")))
    }

    fn cells(&self, operator: &OperatorVerdict) -> [String; 5] {
        let line = self.line(operator).map(|line| line.to_string()).unwrap_or_default();
        let [subject, reason] = [&operator.subject, &operator.reason].map(|text| self.given.secrets.redact(text));
        [subject, operator.id.clone(), line, operator.verdict.to_string(), reason]
    }

    /// Whether the job would start, and what would do better.
    fn conclusion(&self) -> Vec<String> {
        let last = match (&self.refusal, self.flag()) {
            (None, None) => "The job would start.".to_owned(),
            (None, Some(_)) => "The job would start, and lose the state that --allow-dropped-state permits.".to_owned(),
            (Some(_), Some(flag)) => format!("The job would start only with {flag}"),
            (Some(_), None) => "The job would not start.".to_owned(),
        };
        let replay = self
            .can_replay
            .then(|| "With --replay, it would read the history again, and apply the edit to earlier rows too.".to_owned());
        replay.into_iter().chain([last]).collect()
    }

    pub(super) fn markdown(&self) -> String {
        let changed = Vec::from_iter(self.verdicts.iter().filter(|one| one.verdict != Verdict::Keep).map(|one| self.cells(one)));
        let mut parts = Vec::from_iter(self.rows.as_ref().map(Preview::markdown));
        parts.extend((!changed.is_empty()).then(|| markdown::table(HEADERS, changed.into_iter())));

        let error =
            self.refusal.iter().filter(|_| self.flag().is_none()).map(|error| format!("{}: {}", error.code, error.message));
        parts.extend(error.chain(self.conclusion()).map(|line| markdown::escaped(&line) + "\n"));
        parts.join("\n")
    }

    pub(super) fn print(&self, console: &Console, has_consent: bool) -> Exit {
        let mut table = TextTable::new(HEADERS).numeric([2]);
        for operator in &self.verdicts {
            table.row(self.cells(operator));
        }

        let cores = match self.stored {
            None => format!("Both jobs were planned for {}.", self.shape),
            Some((version, old)) if old == self.shape => format!("Checkpoint {version} stays on {old}."),
            Some((version, old)) if old.max_parallelism == self.shape.max_parallelism => {
                format!("Checkpoint {version} is moved from {old} to {}.", self.shape)
            }
            Some((version, old)) => format!(
                "Checkpoint {version} is moved from {old} with maxParallelism {} to {} with {}.",
                old.max_parallelism, self.shape, self.shape.max_parallelism
            ),
        };

        let rows = self.rows.as_ref().map(|rows| rows.text() + "\n").unwrap_or_default();
        let written = console.rows(&format!("{}\n{rows}{cores}\n", table.plain()));
        if written != Exit::Success {
            return written;
        }

        // If only the flag is missing, the last line says all.
        if let Some(error) = self.refusal.as_ref().filter(|_| self.flag().is_none() || has_consent) {
            let errors = Diagnostics::from(error.clone());
            console.refuse(&Located::in_sql(&errors, &self.file), &errors);
        }

        console.rows(&String::from_iter(self.conclusion().iter().map(|line| printable(line) + "\n")))
    }

    pub(super) fn json(&self) -> serde_json::Value {
        let operator = |operator: &OperatorVerdict| {
            json!({
                "id": operator.id,
                "name": operator.name,
                "subject": self.given.secrets.redact(&operator.subject),
                "line": self.line(operator),
                "verdict": operator.verdict.to_string(),
                "reason": self.given.secrets.redact(&operator.reason),
                "inherited": operator.is_inherited,
            })
        };

        json!({
            "operators": self.verdicts.iter().map(operator).collect::<Vec<_>>(),
            "checkpoint": self.stored.map(|(version, _)| version),
            "from": self.stored.map(|(_, shape)| shape_json(shape)),
            "to": shape_json(self.shape),
            "starts": self.refusal.is_none(),
            "flag": self.flag(),
            "can_replay": self.can_replay,
            "rows": self.rows.as_ref().map(Preview::json),
            "error": self.refusal.as_ref().map(|error| plan_check::problem(error, Some(&self.file))),
        })
    }
}
