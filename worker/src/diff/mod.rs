//! `tiderace diff`: says what a start with edited SQL would do to the state of each operator. It changes nothing.

mod markdown;
mod report;
mod rows;
mod several;

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use serde_json::json;
use tiderace_engine::error::{Code, Diagnostic, Diagnostics};
use tiderace_engine::plan::{JobPlan, OperatorVerdict, Planner, PreviousJob, RestoreOptions, RestorePlan};
use tiderace_engine::runtime::remote::is_remote;
use tiderace_engine::runtime::restore::Shape;
use tiderace_node::job::planning::{self, Demand, Given};
use tiderace_node::job::{machine, plan_check};
use tiderace_node::job_file::{JobFile, JobText};

use self::rows::{Edit, Preview};
use crate::args::JobArgs;
use crate::args::restore::ConsentArgs;
use crate::exit::Exit;
use crate::job::given;
use crate::job::restore::previous_job;
use crate::job::stored::{Stored, plan_of};
use crate::output::console::Console;
use crate::output::report::Located;
use crate::side_job::planned::Planned;
use crate::side_job::session::Session;

pub(crate) const HELP: &str = "\
Examples:
  tiderace diff old.sql new.sql                 compare two versions of a job
  tiderace diff checkpoints job.sql --cores 4   compare a job with its checkpoints, also while it runs
  tiderace diff checkpoints job.sql --rows      also count the rows that the edit adds, removes and changes
  tiderace diff checkpoints job.sql --previous old.sql
                                                the same for checkpoints of Tiderace 0.1.0, which lack their SQL
  tiderace diff savepoint job.sql --format json | jq .operators
  kustomize build | tiderace diff main.yaml -   compare many jobs, paired by namespace and name

Verdicts:
  keep      the state is used as it is
  convert   the state is rewritten, and is then what the new SQL would have made
  rebuild   the state is computed again from the state of an earlier operator
  replay    the state is computed again from the history of the sources; only with --replay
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

    /// Run both jobs over the same input, and show the rows of sinks and views that differ
    #[arg(long)]
    pub rows: bool,

    /// Output format
    #[arg(long, value_enum, default_value_t = DiffFormat::Text)]
    pub format: DiffFormat,
}

impl DiffArgs {
    fn reads_sources(&self) -> bool {
        self.rows || self.consent.replay && holds_state(&self.old)
    }

    /// Placeholders stand in for missing secrets, unless sources are read.
    fn given(&self, file: &JobFile) -> Result<Given, Diagnostic> {
        if self.reads_sources() { given::to_run(&self.new, file) } else { given::to_plan(&self.new, file) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum DiffFormat {
    /// Human-readable text
    Text,
    /// JSON
    Json,
    /// Markdown, for a pull request
    Markdown,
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
        DiffFormat::Json => console.rows(&format!("{:#}\n", comparison.json())),
        DiffFormat::Markdown => console.rows(&comparison.markdown()),
        DiffFormat::Text => comparison.print(console, arguments.consent.allow_dropped_state.is_some()),
    };
    Ok(if written == Exit::Success && comparison.refusal.is_some() { Exit::UserError } else { written })
}

/// A folder with a manifest is a job, as for `check`.
fn holds_state(path: &Path) -> bool {
    is_remote(path) || path.is_dir() && !path.join("job.yaml").exists()
}

/// The job before the edit.
enum Old<'a> {
    File(&'a JobFile, Box<Planner>),
    Stored(Box<Stored>),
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
    /// See [`RestorePlan::can_replay`].
    can_replay: bool,
    rows: Option<Preview>,
}

impl Comparison {
    /// Without an `old` job, `arguments` name its checkpoints.
    fn of(console: &Console, arguments: &DiffArgs, file: JobFile, old: Option<JobFile>) -> Result<Self, Exit> {
        let alone = |error| console.refuse_alone(error);
        let given = arguments.given(&file).map_err(alone)?;
        let shape = shape_of(arguments, &file).map_err(alone)?;
        let in_new = |errors: Diagnostics| console.refuse(&Located::in_sql(&errors, &file), &errors);
        let planner = planning::planner(&file, &given, shape.cores);
        let mut options = RestoreOptions::default();
        options.allow_dropped_state.clone_from(&arguments.consent.allow_dropped_state);
        options.replays = arguments.consent.replay;

        let open = if arguments.reads_sources() { Stored::open } else { Stored::without_positions };
        let old = match &old {
            Some(old) => Old::File(old, Box::new(old_planner(console, arguments, old, shape.cores)?)),
            None => Old::Stored(Box::new(open(console, &arguments.old).map_err(alone)?)),
        };
        let restore = match &old {
            Old::File(old, before) => planner.diff_with(&file.sql, &PreviousJob::new(Planner::clone(before), &old.sql), &options),
            Old::Stored(stored) => {
                let cores = stored.checkpoint.shape().cores;
                let previous = arguments.consent.previous.as_deref().map(|path| previous_job(path, &given, cores));
                options.previous = previous.transpose().map_err(alone)?;
                options.is_savepoint = stored.copy.is_savepoint();
                planner.plan_restore(&file.sql, planner.plan(&file.sql), Some(&stored.checkpoint), &options)
            }
        };
        let restore = restore.map_err(in_new)?;
        let stored = if let Old::Stored(stored) = &old { Some(stored) } else { None };

        let fits_workers = || if shape.workers > 1 { planning::check_workers(&restore.plan) } else { Ok(()) };
        let has_history = || match stored.filter(|_| restore.migration().replays()) {
            Some(stored) => restore.migration().side_job(restore.plan.graph.clone(), &stored.positions).map(drop),
            None => Ok(()),
        };
        let refusal = fits_workers().and_then(|()| restore.check(&options)).and_then(|()| has_history()).err();
        let refusal = refusal.map(|error| given.secrets.redact_diagnostic(error));

        let mut rows = None;
        if arguments.rows {
            let session = Session::start(console, &file, arguments.given(&file).map_err(alone)?, None, None).map_err(alone)?;
            let failed = |errors: Diagnostics| match session.signal() {
                Some(signal) => Exit::Interrupted(signal),
                None => in_new(Diagnostics(errors.0.into_iter().map(|error| given.secrets.redact_diagnostic(error)).collect())),
            };
            rows = Some(preview(&session, &planner, &old, &restore).map_err(failed)?);
        }

        let stored = stored.map(|stored| (stored.checkpoint.version(), stored.checkpoint.shape()));
        let RestorePlan { verdicts, can_replay, .. } = restore;
        Ok(Self { file, given, verdicts, stored, shape, refusal, can_replay, rows })
    }
}

fn preview(session: &Session<'_>, planner: &Planner, old: &Old<'_>, restore: &RestorePlan) -> Result<Preview, Diagnostics> {
    // A job that resumes may keep the types and the rules that it began with.
    let like = |plan: &JobPlan| planner.clone().edition(plan.edition()).version(plan.version());
    let new = Planned::new(&like(&restore.plan).inherit(&restore.migration().record).cores(session.cores), &session.file.sql)?;

    let (old, old_shape, positions) = match old {
        Old::File(file, planner) => {
            (Planned::new(&Planner::clone(planner).cores(session.cores), &file.sql)?, session.shape(), None)
        }
        Old::Stored(stored) => {
            let Stored { checkpoint, positions, .. } = &**stored;
            (Planned::by(planner, |planner| plan_of(planner, checkpoint))?, checkpoint.shape(), Some(positions))
        }
    };
    Ok(Edit { old, old_shape, new, positions, restore }.preview(session)?)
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
fn old_planner(console: &Console, arguments: &DiffArgs, file: &JobFile, cores: usize) -> Result<Planner, Exit> {
    if arguments.consent.previous.is_some() {
        let message = format!("--previous applies only to checkpoints, but {} is a job's file", arguments.old.display());
        return Err(console.refuse_alone(Diagnostic::new(Code::InvalidConfig, message).hint("remove --previous")));
    }

    let given = arguments.given(file).map_err(|error| console.refuse_alone(error))?;
    let planner = planning::planner(file, &given, cores);
    planner.plan(&file.sql).map_err(|errors| console.refuse(&Located::in_sql(&errors, file), &errors))?;
    Ok(planner)
}
