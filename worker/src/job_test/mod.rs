//! `tiderace test`: runs a job's own SQL over given rows and compares the output with the expected rows.
//!
//! ```text
//! JOB.test.yaml ─── yaml ───▶ test_file ─ binding ─▶ Timeline (rows, clock)  ─ case_run ─▶ rows of sinks ─ comparison ─▶ outcome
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
mod fields;
mod file_rows;
mod files;
mod first_file;
mod job;
mod junit;
mod one_core_source;
mod outcome;
mod sink_rows;
mod stand_in;
mod test_file;
mod update;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tiderace_engine::error::{Code, Diagnostic, Diagnostics, Result};
use tiderace_engine::plan::JobPlan;
use tiderace_node::job_file::{SourceText, read_text};

use self::binding::Bound;
use self::case_run::{Ending, Ran};
use self::comparison::{Comparison, Rule};
use self::difference_table::Differences;
use self::job::{Input, Refusal, TestedJob};
use self::outcome::{Outcome, Suite};
use self::test_file::{Case, Count, Rows, TestFile};
use self::update::Edit;
use crate::args::{LogFormat, TestArgs};
use crate::exit::Exit;
use crate::output::console::Console;
use crate::output::progress::counted;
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
        console.info("no test files (JOB.test.yaml) found; create one with: tiderace test --init JOB");
        return Exit::Usage;
    }

    let suites: Vec<Suite> = files.iter().map(|file| Tester { console, arguments }.suite(file)).collect();
    if suites.iter().all(|suite| suite.outcomes.is_empty() && suite.error.is_none()) {
        console.info(&format!("no case name contains '{}'", arguments.filter.as_deref().unwrap_or_default()));
        return Exit::Usage;
    }

    let (summary, has_passed) = outcome::summary(&suites, started.elapsed(), console.style.format);
    print_outcome(console, &summary);

    if let Some(path) = &arguments.junit {
        let written = junit::document(&suites, started.elapsed()).and_then(|document| std::fs::write(path, document));
        if let Err(error) = written {
            return console
                .refuse_alone(Diagnostic::new(Code::FileUnreadable, format!("cannot write {}: {error}", path.display())));
        }
    }

    if has_passed { Exit::Success } else { Exit::UserError }
}

/// Outcomes are the command's result and go to stdout; in JSON mode they are ordinary log events.
fn print_outcome(console: &Console, text: &str) {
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
        let failed = |what: String| Diagnostic::new(Code::FileUnreadable, format!("cannot create {}: {what}", path.display()));
        if path.exists() {
            return console.refuse_alone(failed("it already exists".to_owned()).hint("add cases to it, or remove it first"));
        }

        let tester = Tester { console, arguments };
        let name = job.file_name().map_or_else(|| job.display().to_string(), |name| name.to_string_lossy().into_owned());
        let text = match tester.job(job, &BTreeMap::new()) {
            Ok(job) => first_file::text(&job, &name),
            Err(refusal) => return console.refuse(&refusal.located, &refusal.diagnostics),
        };
        if let Err(error) = std::fs::write(&path, text) {
            return console.refuse_alone(failed(error.to_string()));
        }

        let filled = TestArgs { update: true, ..arguments.clone() };
        let suite = Tester { console, arguments: &filled }.suite(&path);
        if suite.error.is_some() {
            return Exit::UserError;
        }

        console
            .info(&format!("created {} with an example case; replace its input, and review the expected rows", path.display()));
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
        let mut cases = Vec::new();
        let mut errors = Vec::new();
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
        let has_colours = self.console.is_stdout_terminal && self.console.style.is_terminal;
        let print =
            |outcome: &Outcome| print_outcome(self.console, &outcome.render(name, self.console.style.format, has_colours));

        let mut edits = Vec::new();
        for (case, bound) in cases.into_iter().filter(|(case, _)| is_chosen(case)) {
            let plan = job.plan_for(&bound.tables).map_err(|errors| refuse(&nowhere, errors))?;
            let (outcome, changed) = self.case(&source.text, case, &bound, &job, plan);
            // A case is reported as updated only once the file is written.
            if !outcome.is_updated {
                print(&outcome);
            }
            outcomes.push(outcome);
            edits.extend(changed);
        }

        let written = if edits.is_empty() { Ok(()) } else { write(path, &source.text, edits) };
        for outcome in outcomes.iter_mut().filter(|outcome| outcome.is_updated) {
            outcome.is_updated = written.is_ok();
            print(outcome);
        }

        written.map_err(|error| refuse(&nowhere, error.into()))
    }

    /// Runs one case. With `--update`, returns the file edits that make it pass.
    fn case(&self, text: &str, case: &Case, bound: &Bound, job: &TestedJob, plan: JobPlan) -> (Outcome, Vec<Edit>) {
        let started = Instant::now();
        let ending = case_run::run(job, plan, &bound.timeline, usize::from(self.arguments.cores), self.arguments.timeout);
        let mut verdict = Verdict::default();
        match (ending, case.fails) {
            (Ending::Failed(error), Some(code)) if error.code == code => {}
            (Ending::Failed(error), _) => verdict.fail(format!("the job failed: {error}")),
            (Ending::TimedOut, _) => verdict.fail(format!("timed out after {}", limit(self.arguments.timeout))),
            (Ending::Ended(_), Some(code)) => verdict.fail(format!("expected the job to fail with {code}, but it succeeded")),
            (Ending::Ended(ran), None) => {
                if let Err(error) = verdict.rows(text, case, bound, &ran, self.console.is_stdout_terminal) {
                    verdict.fail(error.to_string());
                }
                verdict.count("late", case.late.as_ref(), ran.late);
                verdict.count("rejected", case.rejected.as_ref(), ran.rejected);
                verdict.late = ran.late;
                verdict.rejected = ran.rejected;
            }
        }

        if self.arguments.update && verdict.edits_shared_text(text) {
            verdict.fail("not updated: the expected values are shared through a YAML alias; edit them by hand".to_owned());
        }

        if !verdict.failures.is_empty() {
            let empty = job.inputs().filter(|input| input.is_lookup && !bound.tables.contains_key(&input.table.name));
            let note = |input: Input<'_>| format!("note: the case gives no rows for the lookup table `{}`", input.table.name);
            verdict.failures.extend(empty.map(note));
        }

        let is_updated = self.arguments.update && !verdict.failures.is_empty() && !verdict.is_beyond_update;
        let outcome = Outcome {
            name: case.name.clone(),
            elapsed: started.elapsed(),
            failures: verdict.failures,
            late: if case.late.is_none() { verdict.late } else { 0 },
            rejected: if case.rejected.is_none() { verdict.rejected } else { 0 },
            is_updated,
        };
        (outcome, if is_updated { verdict.edits } else { Vec::new() })
    }
}

/// The mismatches of a case, and the edits that would fix them.
#[derive(Default)]
struct Verdict {
    failures: Vec<String>,
    edits: Vec<Edit>,
    /// Where the edited lists start.
    lists: Vec<usize>,
    /// No edit can make the case pass.
    is_beyond_update: bool,
    late: u64,
    rejected: u64,
}

impl Verdict {
    /// Whether the edits would also change the meaning of an alias.
    fn edits_shared_text(&self, text: &str) -> bool {
        let mut shared = Vec::new();
        !self.edits.is_empty()
            && tiderace_crds::yaml::Node::parse_with_shared(text, &mut shared).is_ok()
            && shared.iter().any(|span| {
                self.lists.iter().any(|start| span.contains(start) || span.end == *start)
                    || self.edits.iter().any(|edit| edit.span.start < span.end && span.start < edit.span.end)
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

            let sink = bound.sink.as_str();
            let columns = &bound.columns;
            let differences = Differences { sink, columns, wanted: &bound.rows, came: &came, comparison: &comparison };
            self.failures.push(differences.render(is_terminal));

            match &wanted.rows {
                Rows::Inline(list) => {
                    self.lists.push(list.span.start);
                    self.edits.extend(update::edits(text, list, columns, &came, &comparison));
                }
                Rows::File(_) => self.is_beyond_update = true,
            }
        }

        Ok(())
    }

    fn count(&mut self, what: &str, wanted: Option<&Count>, came: u64) {
        if let Some(wanted) = wanted.filter(|wanted| wanted.rows != came) {
            self.failures.push(format!("expected {}, got {came}", counted(wanted.rows, &format!("{what} row"))));
            self.edits.push(Edit { span: wanted.span.clone(), text: came.to_string() });
        }
    }
}

fn limit(time: Duration) -> String {
    if time.subsec_millis() == 0 && !time.is_zero() { format!("{} s", time.as_secs()) } else { format!("{time:?}") }
}

/// Writes the edited text in the file's own form.
fn write(path: &Path, text: &str, edits: Vec<Edit>) -> Result<()> {
    let failed = |what: String| Diagnostic::new(Code::FileUnreadable, format!("cannot update {}: {what}", path.display()));
    let bytes = std::fs::read(path).map_err(|error| failed(error.to_string()))?;
    let edited = update::apply(text, edits);
    TestFile::parse(&edited).map_err(|errors| failed(format!("the result would be invalid: {errors}")))?;

    let form: fn(&str) -> String = if bytes == text.as_bytes() {
        str::to_owned
    } else if bytes == text.replace('\n', "\r\n").as_bytes() {
        |text| text.replace('\n', "\r\n")
    } else {
        return Err(
            failed("it is not plain UTF-8, or it changed during the run".to_owned()).hint("save it as UTF-8 and try again")
        );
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
