//! `tiderace diff`: says what a start with edited SQL would do to the state of each operator. It changes nothing.

mod several;

use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;
use tiderace_engine::error::{Code, Diagnostic, Diagnostics};
use tiderace_engine::plan::{OperatorVerdict, PreviousJob, RestoreOptions, RestorePlan, Verdict};
use tiderace_engine::runtime::remote::{LocalCopy, is_remote};
use tiderace_engine::runtime::restore::{Shape, StoredCheckpoint};
use tiderace_node::job::planning::{self, Demand, Given};
use tiderace_node::job::{machine, plan_check};
use tiderace_node::job_file::{JobFile, JobText};

use crate::args::restore::ConsentArgs;
use crate::args::{CheckFormat, JobArgs};
use crate::exit::Exit;
use crate::job::given;
use crate::job::restore::previous_job;
use crate::output::console::Console;
use crate::output::layout::printable;
use crate::output::report::Located;
use crate::output::text_table::TextTable;

pub(crate) const HELP: &str = "\
Examples:
  tiderace diff old.sql new.sql                 compare two versions of a job
  tiderace diff checkpoints job.sql --cores 4   compare a job with its checkpoints, also while it runs
  tiderace diff checkpoints job.sql --previous old.sql
                                                the same for checkpoints of Tiderace 0.1.0, which lack their SQL
  tiderace diff savepoint job.sql --format json | jq .operators
  kustomize build | tiderace diff main.yaml -   compare many jobs, paired by namespace and name

Verdicts:
  keep      the state is used as it is
  convert   the state is rewritten, and is then what the new SQL would have made
  rebuild   the state is computed again from the state of an earlier operator
  forward   old rows count by the old SQL, and new rows by the new
  new       the operator is added, and has missed nothing
  partial   results lack the rows before the edit; needs --allow-dropped-state
  dropped   the state is removed; needs --allow-dropped-state
  refuse    no flag allows the edit

-D, --set and --secrets apply to both jobs. See docs/guide/edits.md.
Exit codes: 0 the job would start with these flags, 1 it would not, 2 invalid command line.";

/// Arguments of `diff`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("job", |job| job.value_name("NEW")))]
pub(crate) struct DiffArgs {
    /// The job as it was: its file, its checkpoint directory, or a savepoint
    pub old: PathBuf,

    #[command(flatten)]
    pub new: JobArgs,

    /// Number of workers, each with --cores cores [default: the manifest's replicas, or 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub workers: Option<u16>,

    #[command(flatten)]
    pub consent: ConsentArgs,

    /// Output format
    #[arg(long, value_enum, default_value_t = CheckFormat::Text)]
    pub format: CheckFormat,
}

/// Runs the command.
pub(crate) fn run(console: &Console, arguments: &DiffArgs) -> Exit {
    compare(console, arguments).unwrap_or_else(|exit| exit)
}

fn compare(console: &Console, arguments: &DiffArgs) -> Result<Exit, Exit> {
    let refuse = |unusable| console.refuse_file(&unusable);
    let new = JobText::read(&arguments.new.job).map_err(refuse)?;
    let old = (!holds_state(&arguments.old)).then(|| JobText::read(&arguments.old)).transpose().map_err(refuse)?;
    if let Some(old) = &old
        && let Some(new) = new.jobs().map_err(refuse)?
        && let Some(old) = old.jobs().map_err(refuse)?
        && !matches!((old.names.len(), new.names.len()), (0, 0) | (1, 1))
    {
        return Ok(several::run(console, arguments, &old, &new));
    }

    let new = new.job().map_err(refuse)?;
    let old = old.map(|old| old.job()).transpose().map_err(refuse)?;
    let comparison = Comparison::of(console, arguments, new, old)?;
    let written = match arguments.format {
        CheckFormat::Json => console.rows(&format!("{:#}\n", comparison.json())),
        CheckFormat::Text => comparison.print(console, arguments.consent.allow_dropped_state.is_some()),
    };
    Ok(if written == Exit::Success && comparison.refusal.is_some() { Exit::UserError } else { written })
}

/// Opens a checkpoint directory or a savepoint for reading. The copy must be kept while the checkpoint is read.
pub(crate) fn open_stored(console: &Console, location: &Path) -> Result<(LocalCopy, StoredCheckpoint), Diagnostic> {
    let copy = LocalCopy::open(location, &|text| console.info(text))?;
    let stored = StoredCheckpoint::open(copy.path())?.ok_or_else(|| {
        Diagnostic::new(Code::FileUnreadable, format!("there is no checkpoint in {}", location.display()))
            .hint("give the job's --checkpoint-dir, or a savepoint")
    })?;
    Ok((copy, stored))
}

/// A folder with a manifest is a job, as for `check`.
fn holds_state(path: &Path) -> bool {
    is_remote(path) || path.is_dir() && !path.join("job.yaml").exists()
}

/// What a start of the new job would do.
struct Comparison {
    file: JobFile,
    given: Given,
    verdicts: Vec<OperatorVerdict>,
    /// The version and the shape of the checkpoint, if the old job is one.
    stored: Option<(u64, Shape)>,
    shape: Shape,
    refusal: Option<Diagnostic>,
}

impl Comparison {
    /// Without an `old` job, `arguments` name its checkpoints.
    fn of(console: &Console, arguments: &DiffArgs, file: JobFile, old: Option<JobFile>) -> Result<Self, Exit> {
        let alone = |error| console.refuse_alone(error);
        let given = given::to_plan(&arguments.new, &file).map_err(alone)?;
        let shape = shape_of(arguments, &file).map_err(alone)?;
        let in_new = |errors: Diagnostics| console.refuse(&Located::in_sql(&errors, &file), &errors);
        let planner = planning::planner(&file, &given, shape.cores);
        let mut options = RestoreOptions::default();
        options.allow_dropped_state.clone_from(&arguments.consent.allow_dropped_state);

        let (restore, stored): (RestorePlan, _) = if let Some(old) = &old {
            (planner.diff(&file.sql, &old_job(console, arguments, old, shape.cores)?).map_err(in_new)?, None)
        } else {
            let (copy, stored) = open_stored(console, &arguments.old).map_err(alone)?;
            let previous = arguments.consent.previous.as_deref().map(|path| previous_job(path, &given, stored.shape().cores));
            options.previous = previous.transpose().map_err(alone)?;
            options.is_savepoint = copy.is_savepoint();
            let restore = planner.plan_restore(&file.sql, planner.plan(&file.sql), Some(&stored), &options);
            (restore.map_err(in_new)?, Some((stored.version(), stored.shape())))
        };
        let fits_workers = || if shape.workers > 1 { planning::check_workers(&restore.plan) } else { Ok(()) };
        let refusal = fits_workers().and_then(|()| restore.check(&options)).err();
        let refusal = refusal.map(|error| given.secrets.redact_diagnostic(error));
        Ok(Self { file, given, verdicts: restore.verdicts, stored, shape, refusal })
    }

    /// The line of an operator's statement in the new job's file.
    fn line(&self, operator: &OperatorVerdict) -> Option<usize> {
        let own = operator.statement.filter(|span| self.file.included_at(span.start).is_none());
        let start = self.file.locate(own.filter(|_| operator.verdict != Verdict::Dropped)?).start;
        Some(self.file.quoted().text.get(..start)?.matches('\n').count() + 1)
    }

    /// The flag with which a refused start would go ahead, if there is one.
    fn flag(&self) -> Option<String> {
        let lossy =
            self.verdicts.iter().filter(|one| !one.is_inherited && matches!(one.verdict, Verdict::Partial | Verdict::Dropped));
        let ids: Vec<&str> = lossy.map(|operator| operator.id.as_str()).collect();
        let is_hopeless = self.verdicts.iter().any(|operator| operator.verdict == Verdict::Refuse)
            || self.refusal.as_ref().is_some_and(|error| error.code != Code::CheckpointMismatch);
        (!ids.is_empty() && !is_hopeless).then(|| format!("--allow-dropped-state={}", ids.join(",")))
    }

    fn print(&self, console: &Console, has_consent: bool) -> Exit {
        let mut table = TextTable::new(["operator", "id", "line", "verdict", "reason"]).numeric([2]);
        for operator in &self.verdicts {
            let line = self.line(operator).map(|line| line.to_string()).unwrap_or_default();
            let reason = self.given.secrets.redact(&operator.reason);
            table.row([operator.name.clone(), operator.id.clone(), line, operator.verdict.to_string(), reason]);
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

        let written = console.rows(&format!("{}\n{cores}\n", table.plain()));
        if written != Exit::Success {
            return written;
        }

        let flag = self.flag();
        // If only the flag is missing, the last line says all.
        if let Some(error) = self.refusal.as_ref().filter(|_| flag.is_none() || has_consent) {
            let errors = Diagnostics::from(error.clone());
            console.refuse(&Located::in_sql(&errors, &self.file), &errors);
        }

        let last = match (&self.refusal, flag) {
            (None, None) => "The job would start.".to_owned(),
            (None, Some(_)) => "The job would start, and lose the state that --allow-dropped-state permits.".to_owned(),
            (Some(_), Some(flag)) => format!("The job would start only with {flag}"),
            (Some(_), None) => "The job would not start.".to_owned(),
        };
        console.rows(&format!("{}\n", printable(&last)))
    }

    fn json(&self) -> serde_json::Value {
        let operator = |operator: &OperatorVerdict| {
            json!({
                "id": operator.id,
                "name": operator.name,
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
            "error": self.refusal.as_ref().map(|error| plan_check::problem(error, Some(&self.file))),
        })
    }
}

/// `cores` counts those of all workers.
pub(crate) fn shape_json(shape: Shape) -> serde_json::Value {
    json!({"workers": shape.workers, "cores": shape.cores, "max_parallelism": shape.max_parallelism})
}

/// Where the new job would run. That may be another machine, so a given number of cores is not checked against this one.
fn shape_of(arguments: &DiffArgs, file: &JobFile) -> Result<Shape, Diagnostic> {
    let workers = arguments.workers.map_or(file.replicas, usize::from);
    let cores = match arguments.new.cores {
        Some(cores) => usize::from(cores),
        None if workers > 1 => plan_check::planned_cores(file),
        None => Demand::decide(file, None, machine::cores_available())?.cores,
    };
    planning::check_size(file, workers, cores)?;
    Ok(Shape::new(workers, workers * cores, file.max_parallelism))
}

/// The old job is planned here once, so that its errors are shown in its own text.
fn old_job(console: &Console, arguments: &DiffArgs, file: &JobFile, cores: usize) -> Result<PreviousJob, Exit> {
    if arguments.consent.previous.is_some() {
        let message = format!("--previous applies only to checkpoints, but {} is a job's file", arguments.old.display());
        return Err(console.refuse_alone(Diagnostic::new(Code::InvalidConfig, message).hint("remove --previous")));
    }

    let given = given::to_plan(&arguments.new, file).map_err(|error| console.refuse_alone(error))?;
    let planner = planning::planner(file, &given, cores);
    planner.plan(&file.sql).map_err(|errors| console.refuse(&Located::in_sql(&errors, file), &errors))?;
    Ok(PreviousJob::new(planner, &file.sql))
}
