//! `tiderace test`: runs a job's own SQL over given rows and compares the output with the expected rows.
//!
//! ```text
//! JOB.test.yaml ─ document ─▶ test_file ─ binding ─▶ Timeline (rows, clock)  ─ case_run ─▶ rows of sinks ─ comparison ─▶ outcome
//! JOB.yaml ─ job ─▶ plan ────────┴───────────────▶ graph, sources and sinks replaced ┘            update ◀─┴─▶ difference_table
//! ```
//! No external system is opened: the graph is planned with the job's connectors, which do no I/O before they are opened, and runs
//! without them.

mod binding;
mod case_run;
mod cells;
mod changes;
mod comparison;
mod decimals;
mod difference_table;
mod document;
mod fields;
mod file_rows;
mod files;
mod first_file;
mod job;
mod junit;
mod one_core_source;
mod outcome;
mod sink_rows;
mod test_file;
mod update;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tiderace_engine::error::{Code, Diagnostic, Diagnostics, Result};
use tiderace_engine::plan::JobPlan;

use self::binding::Bound;
use self::case_run::{Ending, Ran};
use self::comparison::{Comparison, Rule};
use self::difference_table::{Differences, rows};
use self::job::{Refusal, TestedJob};
use self::outcome::{Outcome, Suite};
use self::test_file::{Case, Count, Rows, TestFile};
use self::update::Edit;
use crate::cli::Console;
use crate::cli::args::{LogFormat, TestArgs};
use crate::cli::exit::Exit;
use crate::job::job_file::{SourceText, read_text};
use crate::output::report::Located;

/// Runs the tests that `arguments` name.
pub(crate) fn run(console: &Console, arguments: &TestArgs) -> Exit {
    if arguments.init {
        return init(console, arguments);
    }
    let started = Instant::now();
    let files = match files::find(&arguments.paths) {
        Ok(files) => files,
        Err(error) => return console.refuse_alone(error),
    };
    if files.is_empty() {
        console.info("there is no test file (JOB.test.yaml) here: tiderace test --init JOB writes a first one");
        return Exit::Usage;
    }
    let suites: Vec<Suite> = files.iter().map(|file| Tester { console, arguments }.suite(file)).collect();
    if suites.iter().all(|suite| suite.outcomes.is_empty() && suite.error.is_none()) {
        console.info(&format!("no case has '{}' in its name", arguments.filter.as_deref().unwrap_or_default()));
        return Exit::Usage;
    }
    let (summary, is_well) = outcome::summary(&suites, started.elapsed(), console.style.format);
    tell(console, &summary);
    if let Some(path) = &arguments.junit {
        let written = junit::document(&suites, started.elapsed()).and_then(|document| std::fs::write(path, document));
        if let Err(error) = written {
            return console
                .refuse_alone(Diagnostic::new(Code::FileUnreadable, format!("{} can't be written: {error}", path.display())));
        }
    }
    if is_well { Exit::Success } else { Exit::UserError }
}

/// Outcomes are the command's result and go to stdout; in JSON mode they are ordinary log events.
fn tell(console: &Console, text: &str) {
    match console.style.format {
        LogFormat::Text => {
            let _nobody_reads_them: Exit = console.rows(text);
        }
        LogFormat::Json => console.note(text),
    }
}

/// Writes initial test files that expect the job's output for sample rows.
fn init(console: &Console, arguments: &TestArgs) -> Exit {
    for job in &arguments.paths {
        let path = files::beside(job);
        let failed = |what: String| Diagnostic::new(Code::FileUnreadable, format!("{} {what}", path.display()));
        if path.exists() {
            return console.refuse_alone(failed("is there already".to_owned()).hint("add cases to it, or remove it first"));
        }
        let tester = Tester { console, arguments };
        let name = job.file_name().map_or_else(|| job.display().to_string(), |name| name.to_string_lossy().into_owned());
        let text = match tester.job(job, &BTreeMap::new()) {
            Ok(job) => first_file::text(&job, &name),
            Err(refusal) => return console.refuse(&refusal.located, &refusal.diagnostics),
        };
        if let Err(error) = std::fs::write(&path, text) {
            return console.refuse_alone(failed(format!("can't be written: {error}")));
        }
        let filled = TestArgs { update: true, ..arguments.clone() };
        let suite = Tester { console, arguments: &filled }.suite(&path);
        if suite.error.is_some() {
            return Exit::UserError;
        }
        console.info(&format!(
            "{}: a first case with example rows. Write yours, and see that the rows wanted are what you want.",
            path.display()
        ));
    }
    Exit::Success
}

struct Tester<'t> {
    console: &'t Console,
    arguments: &'t TestArgs,
}

impl Tester<'_> {
    fn job(&self, path: &Path, variables: &BTreeMap<String, String>) -> Result<TestedJob, Refusal> {
        let mut variables = variables.clone();
        variables.extend(self.arguments.variables.iter().cloned());
        TestedJob::read(path, variables, self.arguments.settings.iter().cloned().collect(), usize::from(self.arguments.cores))
    }

    /// Runs the cases of a file and reports their outcomes.
    fn suite(&self, path: &Path) -> Suite {
        let file = path.display().to_string();
        let mut outcomes = Vec::new();
        let error = self.cases(path, &file, &mut outcomes).err().map(|refusal| {
            self.console.refuse(&refusal.located, &refusal.diagnostics);
            refusal.diagnostics.to_string()
        });
        Suite { file, outcomes, error }
    }

    fn cases(&self, path: &Path, name: &str, outcomes: &mut Vec<Outcome>) -> Result<(), Refusal> {
        let nowhere = SourceText { name: name.to_owned(), text: String::new() };
        let refuse = |source: &SourceText, errors: Diagnostics| Refusal {
            located: Located::in_file(&errors, source),
            diagnostics: errors,
        };
        let (source, _) = read_text(path).map_err(|unusable| refuse(&unusable.source, unusable.diagnostics))?;
        let file = TestFile::parse(&source.text).map_err(|errors| refuse(&source, errors))?;
        let job_path = files::job_of(path, file.job.as_deref()).map_err(|error| refuse(&nowhere, error.into()))?;
        let job = self.job(&job_path, &file.variables)?;
        if job.plan.graph.nodes.is_empty() {
            let error =
                Diagnostic::new(Code::NothingToRun, format!("{} has no statement that produces rows", job_path.display()));
            return Err(refuse(&nowhere, error.into()));
        }
        let folder = path.parent().map(Path::to_path_buf).unwrap_or_default();
        // Validate all cases first, so that all errors are reported together.
        let (mut cases, mut errors) = (Vec::new(), Vec::new());
        for case in &file.cases {
            match Bound::new(case, &job, &folder, self.console) {
                Ok(bound) => cases.push((case, bound)),
                Err(found) => errors.extend(found.0),
            }
        }
        if !errors.is_empty() {
            return Err(refuse(&source, Diagnostics(errors)));
        }
        let is_chosen = |case: &Case| self.arguments.filter.as_ref().is_none_or(|part| case.name.contains(part.as_str()));
        let mut edits = Vec::new();
        for (case, bound) in cases.into_iter().filter(|(case, _)| is_chosen(case)) {
            let plan = job.plan_anew().map_err(|errors| refuse(&nowhere, errors))?;
            let (outcome, changed) = self.case(&source.text, case, &bound, &job, plan);
            let has_colours = self.console.is_stdout_terminal && self.console.style.is_terminal;
            tell(self.console, &outcome.render(name, self.console.style.format, has_colours));
            outcomes.push(outcome);
            edits.extend(changed);
        }
        if !edits.is_empty() {
            write(path, &source.text, edits).map_err(|error| refuse(&nowhere, error.into()))?;
        }
        Ok(())
    }

    /// Runs one case. With `--update`, returns the file edits that make it pass.
    fn case(&self, text: &str, case: &Case, bound: &Bound, job: &TestedJob, plan: JobPlan) -> (Outcome, Vec<Edit>) {
        let started = Instant::now();
        let ending = case_run::run(job, plan, &bound.timeline, usize::from(self.arguments.cores), self.arguments.timeout);
        let mut judged = Judged::default();
        match (ending, case.fails) {
            (Ending::Failed(error), Some(code)) if error.code == code => {}
            (Ending::Failed(error), _) => judged.fail(format!("the job failed: {error}")),
            (Ending::TimedOut, _) => {
                judged.fail(format!("the job didn't end within {}, and was ended", limit(self.arguments.timeout)))
            }
            (Ending::Ended(_), Some(code)) => judged.fail(format!("the job was to fail with {code}, and didn't")),
            (Ending::Ended(ran), None) => {
                if let Err(error) = judged.rows(text, case, bound, &ran, self.console.is_stdout_terminal) {
                    judged.fail(error.to_string());
                }
                judged.count("too late", case.late.as_ref(), ran.late);
                judged.count("rejected", case.rejected.as_ref(), ran.rejected);
                (judged.late, judged.rejected) = (ran.late, ran.rejected);
            }
        }
        if self.arguments.update && judged.edits_shared_text(text) {
            judged.fail("not updated: an alias repeats these values elsewhere, so change them by hand".to_owned());
        }
        let is_updated = self.arguments.update && !judged.failures.is_empty() && !judged.is_beyond_update;
        let outcome = Outcome {
            name: case.name.clone(),
            elapsed: started.elapsed(),
            failures: judged.failures,
            late: if case.late.is_none() { judged.late } else { 0 },
            rejected: if case.rejected.is_none() { judged.rejected } else { 0 },
            is_updated,
        };
        (outcome, if is_updated { judged.edits } else { Vec::new() })
    }
}

/// The mismatches of a case, and the edits that would fix them.
#[derive(Default)]
struct Judged {
    failures: Vec<String>,
    edits: Vec<Edit>,
    /// Where the edited lists start.
    lists: Vec<usize>,
    /// No edit can make the case pass.
    is_beyond_update: bool,
    late: u64,
    rejected: u64,
}

impl Judged {
    /// Whether the edits would also change the meaning of an alias.
    fn edits_shared_text(&self, text: &str) -> bool {
        let mut shared = Vec::new();
        !self.edits.is_empty()
            && document::Node::parse_with_shared(text, &mut shared).is_ok()
            && shared.iter().any(|place| {
                self.lists.iter().any(|start| place.contains(start) || place.end == *start)
                    || self.edits.iter().any(|edit| edit.place.start < place.end && place.start < edit.place.end)
            })
    }

    fn fail(&mut self, failure: String) {
        self.failures.push(failure);
        self.is_beyond_update = true;
    }

    fn rows(&mut self, text: &str, case: &Case, bound: &Bound, ran: &Ran, is_terminal: bool) -> Result<()> {
        for (wanted, bound) in case.wanted.iter().zip(&bound.wanted) {
            let came = bound.columns.of(ran.rows(&bound.sink, wanted.is_changes)?);
            let rule = Rule { columns: &bound.columns, tolerance: wanted.tolerance, is_ordered: wanted.is_ordered };
            let comparison = Comparison::new(&bound.rows, &came, &rule);
            if comparison.is_equal() {
                continue;
            }
            let (sink, columns) = (bound.sink.as_str(), &bound.columns);
            let differences = Differences { sink, columns, wanted: &bound.rows, came: &came, comparison: &comparison };
            self.failures.push(differences.render(is_terminal));
            match &wanted.rows {
                Rows::Inline(list) => {
                    self.lists.push(list.place.start);
                    self.edits.extend(update::edits(text, list, columns, &came, &comparison));
                }
                Rows::File(_) => self.is_beyond_update = true,
            }
        }
        Ok(())
    }

    fn count(&mut self, what: &str, wanted: Option<&Count>, came: u64) {
        if let Some(wanted) = wanted.filter(|wanted| wanted.rows != came) {
            self.failures.push(format!("{} wanted that {what}, and there were {came}", rows(wanted.rows)));
            self.edits.push(Edit { place: wanted.place.clone(), text: came.to_string() });
        }
    }
}

fn limit(time: Duration) -> String {
    if time.subsec_millis() == 0 && !time.is_zero() { format!("{} s", time.as_secs()) } else { format!("{time:?}") }
}

/// Writes the edited text in the file's own form.
fn write(path: &Path, text: &str, edits: Vec<Edit>) -> Result<()> {
    let failed = |what: String| Diagnostic::new(Code::FileUnreadable, format!("{} can't be updated: {what}", path.display()));
    let bytes = std::fs::read(path).map_err(|error| failed(error.to_string()))?;
    let edited = update::apply(text, edits);
    TestFile::parse(&edited).map_err(|errors| failed(format!("it would be no test file any more: {errors}")))?;
    let form: fn(&str) -> String = if bytes == text.as_bytes() {
        str::to_owned
    } else if bytes == text.replace('\n', "\r\n").as_bytes() {
        |text| text.replace('\n', "\r\n")
    } else {
        return Err(failed("it is not plain UTF-8, or was changed meanwhile".to_owned()).hint("save it as UTF-8 and try again"));
    };
    // Replace the file atomically, following symlinks.
    let replace = || {
        let target = path.canonicalize()?;
        let beside = PathBuf::from(format!("{}.new", target.display()));
        std::fs::write(&beside, form(&edited))?;
        std::fs::set_permissions(&beside, std::fs::metadata(&target)?.permissions())?;
        std::fs::rename(&beside, &target)
    };
    replace().map_err(|error: std::io::Error| failed(error.to_string()))
}
