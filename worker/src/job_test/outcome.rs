//! The outcomes of cases, and their rendering.

use std::time::Duration;

use clap::builder::styling::{AnsiColor, Style};
use serde_json::json;

use crate::args::LogFormat;
use crate::output::progress::counted;

/// One case.
#[derive(Debug)]
pub(super) struct Outcome {
    pub name: String,
    pub elapsed: Duration,
    /// The failure messages, which may span lines; empty if the case passed.
    pub failures: Vec<String>,
    /// Rows that were dropped although the case doesn't mention them.
    pub late: u64,
    pub rejected: u64,
    /// The expected rows were replaced with the actual ones.
    pub is_updated: bool,
}

/// The cases of a file.
#[derive(Debug)]
pub(super) struct Suite {
    /// The test file.
    pub file: String,
    pub outcomes: Vec<Outcome>,
    /// Why the file or its job can't be used.
    pub error: Option<String>,
}

impl Outcome {
    pub fn has_passed(&self) -> bool {
        self.failures.is_empty() || self.is_updated
    }

    /// Renders a status line followed by the failures.
    pub fn render(&self, file: &str, format: LogFormat, has_colours: bool) -> String {
        let word = match (self.failures.is_empty(), self.is_updated) {
            (true, _) => "ok",
            (false, true) => "updated",
            (false, false) => "FAILED",
        };

        let ms = self.elapsed.as_millis() as u64;
        if format == LogFormat::Json {
            let level = if self.has_passed() { "info" } else { "error" };
            let line = json!({
                "level": level, "event": "case", "file": file, "case": self.name, "outcome": word.to_lowercase(), "ms": ms,
                "late": self.late, "rejected": self.rejected, "failures": self.failures,
            });
            return format!("{line}\n");
        }

        let dropped = [(self.late, "late row"), (self.rejected, "rejected row")];
        let dropped: String =
            dropped.iter().filter(|(n, _)| *n > 0).map(|(n, what)| format!(", {}", counted(*n, what))).collect();
        let colour = if self.has_passed() { AnsiColor::Green } else { AnsiColor::Red };
        let style = if has_colours { colour.on_default() } else { Style::new() };

        let mut text = format!("{style}{word:<8}{style:#}{file}: {} ({ms} ms{dropped})\n", one_line(&self.name));
        if !self.is_updated {
            for line in self.failures.iter().flat_map(|failure| failure.lines()) {
                text += format!("        {line}").trim_end();
                text.push('\n');
            }
        }

        text
    }
}

/// Returns the summary line and whether everything passed.
pub(super) fn summary(suites: &[Suite], elapsed: Duration, format: LogFormat) -> (String, bool) {
    let outcomes = || suites.iter().flat_map(|suite| &suite.outcomes);
    let passed = outcomes().filter(|one| one.has_passed()).count();
    let failed = outcomes().count() - passed;
    let errors = suites.iter().filter(|suite| suite.error.is_some()).count();
    let has_passed = failed == 0 && errors == 0;
    if format == LogFormat::Json {
        let level = if has_passed { "info" } else { "error" };
        let ms = elapsed.as_millis() as u64;
        let line =
            json!({"level": level, "event": "tests", "passed": passed, "failed": failed, "unusable_files": errors, "ms": ms});
        return (format!("{line}\n"), has_passed);
    }

    let unusable = match errors {
        0 => String::new(),
        1 => ", 1 invalid file".to_owned(),
        n => format!(", {n} invalid files"),
    };
    (format!("{passed} passed, {failed} failed{unusable}, in {:.2} s\n", elapsed.as_secs_f64()), has_passed)
}

/// Makes a name safe to print on one line.
fn one_line(name: &str) -> String {
    name.chars().flat_map(|c| if c.is_control() { c.escape_default().collect::<Vec<_>>() } else { vec![c] }).collect()
}
