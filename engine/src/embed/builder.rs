//! Configures a pipeline before it starts.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use tiderace_runner::{Restore, StatePolicy, checkpoint_location, checkpoint_options, job_options};

use super::columns::create_table;
use super::inline;
use super::input::RECHECK_INTERVAL;
use super::life::Life;
use super::pipeline::{Pipeline, on_own_thread};
use super::tables::Tables;
use crate::connect::{Connectors, Secrets};
use crate::error::{Code, Diagnostic, Diagnostics, Result, Span};
use crate::plan::{JobPlan, OperatorVerdict, Planner, PreviousJob, RustFunction};
use crate::runtime::RunOptions;
use crate::runtime::graph::Role;
use crate::runtime::remote::WorkingDirectory;
use crate::runtime::restore::StoredCheckpoint;

/// Options of a [`Pipeline`], created by [`Pipeline::builder`]. All are optional. `SET` in the SQL overrides a default, and a
/// call here overrides both.
#[derive(Clone)]
#[must_use = "a pipeline runs when start() is called"]
pub struct PipelineBuilder {
    sql: String,
    name: String,
    cores: usize,
    connectors: Connectors,
    functions: BTreeMap<String, RustFunction>,
    variables: BTreeMap<String, String>,
    secrets: BTreeMap<String, String>,
    settings: BTreeMap<String, String>,
    memory_bytes: Option<usize>,
    checkpoint_directory: Option<PathBuf>,
    checkpoint_interval: Option<Duration>,
    max_parallelism: u32,
    allows_dropped_state: bool,
    replays: bool,
    previous_sql: Option<String>,
    input_bytes: usize,
    output_bytes: usize,
    patience: Duration,
    is_pinned: bool,
    is_inline: bool,
    changelogs: Vec<String>,
    /// Tables created without a statement, and their rows if given up front.
    tables: Vec<(String, SchemaRef, Option<Vec<RecordBatch>>)>,
}

impl fmt::Debug for PipelineBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Secrets are not shown.
        f.debug_struct("PipelineBuilder").field("name", &self.name).field("sql", &self.sql).finish_non_exhaustive()
    }
}

impl PipelineBuilder {
    /// The default capacity of an input, in bytes.
    pub const INPUT_BYTES: usize = 16 << 20;
    /// The default capacity of a subscription, in bytes.
    pub const OUTPUT_BYTES: usize = 16 << 20;
    /// The default timeout of blocking calls.
    pub const PATIENCE: Duration = Duration::from_secs(30);

    pub(super) fn new(sql: &str) -> Self {
        Self {
            sql: sql.to_owned(),
            name: "pipeline".to_owned(),
            cores: 1,
            connectors: Connectors::default(),
            functions: BTreeMap::new(),
            variables: BTreeMap::new(),
            secrets: BTreeMap::new(),
            settings: BTreeMap::new(),
            memory_bytes: None,
            checkpoint_directory: None,
            checkpoint_interval: None,
            max_parallelism: RunOptions::default().max_parallelism,
            allows_dropped_state: false,
            replays: false,
            previous_sql: None,
            input_bytes: Self::INPUT_BYTES,
            output_bytes: Self::OUTPUT_BYTES,
            patience: Self::PATIENCE,
            is_pinned: false,
            is_inline: false,
            changelogs: Vec::new(),
            tables: Vec::new(),
        }
    }

    /// The pipeline's name, used in messages and thread names.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// The number of compute threads, each with its part of the keys; 1 by default, at most [`RunOptions::CORES_MAX`].
    pub fn cores(mut self, cores: usize) -> Self {
        self.cores = cores;
        self
    }

    /// The connectors and formats that its tables may name; the built-in ones by default.
    pub fn connectors(mut self, connectors: Connectors) -> Self {
        self.connectors = connectors;
        self
    }

    /// Registers the code for `CREATE FUNCTION … LANGUAGE rust AS 'name'`. Checkpoints know it only by this name, so register code
    /// that gives other results under a new one.
    pub fn function(mut self, name: impl Into<String>, function: RustFunction) -> Self {
        self.functions.insert(name.into(), function);
        self
    }

    /// The value of `${name}` in the SQL.
    pub fn variable(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.variables.insert(name.into(), value.into());
        self
    }

    /// The value of `SECRET 'name'` in the SQL. No message shows it.
    pub fn secret(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.secrets.insert(name.into(), value.into());
        self
    }

    /// A setting, as `SET 'key' = 'value'` at the beginning of the SQL.
    pub fn setting(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.settings.insert(key.into(), value.into());
        self
    }

    /// The memory budget of the state over all cores; 1 GiB by default. Exceeding it fails the job ([`Code::MemoryExceeded`]),
    /// unless `SET 'state.directory'` names a folder to spill to.
    pub fn memory_bytes(mut self, bytes: usize) -> Self {
        self.memory_bytes = Some(bytes);
        self
    }

    /// Keeps checkpoints in a dedicated directory, and resumes from the last one: see
    /// [`Input::resumed_from`](super::Input::resumed_from).
    pub fn checkpoints(mut self, directory: impl Into<PathBuf>) -> Self {
        self.checkpoint_directory = Some(directory.into());
        self
    }

    /// The time between checkpoints; 10 s by default.
    pub fn checkpoint_interval(mut self, interval: Duration) -> Self {
        self.checkpoint_interval = Some(interval);
        self
    }

    /// How many bytes of rows each input buffers before [`Input::push`](super::Input::push) blocks; [`Self::INPUT_BYTES`] by
    /// default.
    pub fn input_bytes(mut self, bytes: usize) -> Self {
        self.input_bytes = bytes.max(1);
        self
    }

    /// How many bytes of changes each subscription buffers before the job blocks; [`Self::OUTPUT_BYTES`] by default.
    pub fn output_bytes(mut self, bytes: usize) -> Self {
        self.output_bytes = bytes.max(1);
        self
    }

    /// How long [`Pipeline::rows`], [`query`](Pipeline::query), [`flush`](Pipeline::flush) and
    /// [`checkpoint`](Pipeline::checkpoint) wait before timing out; [`Self::PATIENCE`] by default.
    pub fn patience(mut self, patience: Duration) -> Self {
        self.patience = patience;
        self
    }

    /// Whether to pin each core to a CPU. Off by default: pinning helps only if the pipeline has the machine to itself.
    pub fn pin(mut self, is_pinned: bool) -> Self {
        self.is_pinned = is_pinned;
        self
    }

    /// Runs the job on the thread that pushes: when [`Input::push`](super::Input::push) returns, its results are in the
    /// subscriptions, and an error that the rows have caused is its result. Watermarks work the same way.
    ///
    /// [`start`](Self::start) refuses several cores, [`pin`](Self::pin), a `state.directory`, and sources that the program
    /// doesn't feed. The job's functions must not call into their own pipeline.
    pub fn inline(mut self) -> Self {
        self.is_inline = true;
        self
    }

    /// Allows the program to retract rows of this in-memory table: see [`InputBatch::weights`](super::InputBatch::weights).
    pub fn changelog(mut self, table: impl Into<String>) -> Self {
        self.changelogs.push(table.into());
        self
    }

    /// Creates a table that the program feeds, as `CREATE TABLE … WITH ('connector' = 'memory')` at the start of the SQL would.
    pub fn table(mut self, name: impl Into<String>, schema: SchemaRef) -> Self {
        self.tables.push((name.into(), schema, None));
        self
    }

    /// Creates a bounded table of these rows. At least one batch is required, even if empty: the first defines the schema.
    pub fn batches(mut self, name: impl Into<String>, batches: Vec<RecordBatch>) -> Self {
        let schema = batches.first().map_or_else(|| Arc::new(arrow::datatypes::Schema::empty()), RecordBatch::schema);
        self.tables.push((name.into(), schema, Some(batches)));
        self
    }

    /// The number of partitions of keyed state, and so the most cores that can share it. The default is 256.
    pub fn max_parallelism(mut self, partitions: u32) -> Self {
        self.max_parallelism = partitions;
        self
    }

    /// Starts even if an edit of the SQL drops state of the checkpoint, or leaves results incomplete.
    pub fn allow_dropped_state(mut self) -> Self {
        self.allows_dropped_state = true;
        self
    }

    /// Fills the operators that an edit of the SQL leaves without their earlier rows, by reading the sources again before the start.
    pub fn replay(mut self) -> Self {
        self.replays = true;
        self
    }

    /// The SQL before an edit, for a checkpoint of a release that did not record it.
    pub fn previous_sql(mut self, sql: impl Into<String>) -> Self {
        self.previous_sql = Some(sql.into());
        self
    }

    /// Plans the SQL and starts its job: when this returns, state is loaded and every input knows its resume position.
    ///
    /// # Errors
    /// All errors in the SQL, with their locations, or the reason why the job can't run.
    pub fn start(self) -> Result<Pipeline, Diagnostics> {
        let made: String = self.tables.iter().map(|(name, schema, _)| create_table(name, schema)).collect();
        let sql = made.clone() + &self.sql;
        let secrets = Secrets::new(self.secrets.clone()).of_job(&sql);
        let life = Arc::new(Life::new(secrets.clone(), self.is_inline));
        let tables = Arc::new(Tables::new(life, self.changelogs.clone(), self.input_bytes, self.output_bytes));
        let planner = Planner::new()
            .variables(self.variables.clone())
            .secrets(secrets)
            .config(self.settings.clone())
            .cores(self.cores)
            .connectors(self.connectors.clone())
            .program(tables.clone());

        let planner = self.functions.iter().fold(planner, |planner, (name, function)| planner.function(name, function.clone()));
        let planned = on_own_thread(|| Ok(self.plan(&planner, &tables, &made, &sql)))?;
        let (mut plan, restored) = planned.map_err(|e| shift_to_user_sql(e, made.len()))?;
        plan.tuning.is_inline = self.is_inline;
        let options = self.job_options(&plan, restored.as_ref());

        for node in &plan.graph.nodes {
            if let (Role::Source(spec), Ok(feed)) = (&node.role, tables.feed(&node.name)) {
                feed.has_watermark.store(spec.watermark.is_some(), Ordering::Relaxed);
                feed.is_read_on_core.store(plan.tuning.prefers_latency || self.is_inline, Ordering::Relaxed);
            }
        }

        tables.keep_read(|name| plan.graph.nodes.iter().any(|node| node.name == name && matches!(node.role, Role::Source(_))));
        let sinks = plan.graph.sinks();
        tables.keep_written(|name| sinks.iter().any(|(node, _)| node.strip_prefix(name).is_some_and(is_node_number)));

        let patience = self.patience;
        let pipeline = on_own_thread(move || Ok(Pipeline::launch(Arc::new(plan), options, tables, patience, restored)))?;
        pipeline.wait_until_open(RECHECK_INTERVAL)?;

        for (name, _, batches) in self.tables {
            if let Some(batches) = batches {
                pipeline.preload(&name, &batches)?;
            }
        }

        Ok(pipeline)
    }

    /// Plans `sql`, which begins with the statements `made`. With checkpoints, also prepares their state for the plan.
    fn plan(
        &self,
        planner: &Planner,
        tables: &Tables,
        made: &str,
        sql: &str,
    ) -> Result<(JobPlan, Option<Restored>), Diagnostics> {
        let fresh = planner.plan(sql);
        let location = checkpoint_location(self.checkpoint_directory.as_deref(), fresh.as_ref().ok(), planner, sql);
        let check =
            |plan: &JobPlan| if self.is_inline { inline::check(plan, &self.job_options(plan, None), tables) } else { Ok(()) };
        let Some(location) = location else {
            let plan = fresh?;
            tiderace_runner::check_needs_no_restore(&plan)?;
            check(&plan)?;
            return Ok((plan, None));
        };

        let previous = |_: &StoredCheckpoint| {
            Ok(self.previous_sql.as_ref().map(|old| PreviousJob::new(planner.clone(), format!("{made}{old}"))))
        };
        let mut policy = StatePolicy::default();
        policy.previous = Some(&previous);
        policy.replays = self.replays;
        policy.allow_dropped_state = self.allows_dropped_state.then(Vec::new);

        let (restore, plan) = Restore::plan(planner, sql, fresh, WorkingDirectory::open(&location, 1, &|_| {})?, policy)?;
        check(&plan)?;
        restore.prepare(&plan, &restore.target(&plan, &self.job_options(&plan, None), None)?, &|_| {})?;
        Ok((plan, Some(Restored { working: restore.working, verdicts: restore.verdicts })))
    }

    fn job_options(&self, plan: &JobPlan, restored: Option<&Restored>) -> RunOptions {
        let mut checkpoints = restored.map(|restored| checkpoint_options(plan, restored.working.path().to_owned(), true));
        if let Some((checkpoints, interval)) = checkpoints.as_mut().zip(self.checkpoint_interval) {
            checkpoints.interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX).max(1);
        }

        let options = job_options(plan, &self.name, self.cores, self.max_parallelism);
        RunOptions {
            memory_bytes: self.memory_bytes.unwrap_or(options.memory_bytes),
            checkpoints,
            pin: self.is_pinned,
            ..options
        }
    }
}

/// What a pipeline with checkpoints keeps of its start.
#[derive(Debug)]
pub(super) struct Restored {
    working: WorkingDirectory,
    pub verdicts: Vec<OperatorVerdict>,
}

/// Whether this is what may follow a table's name in the name of its node.
fn is_node_number(suffix: &str) -> bool {
    suffix.is_empty() || suffix.starts_with('#')
}

/// Shifts error locations to the program's own SQL, which follows `made` bytes of generated statements.
fn shift_to_user_sql(errors: Diagnostics, made: usize) -> Diagnostics {
    let place = |span: Span| (span.start >= made).then(|| Span { start: span.start - made, end: span.end - made });
    let own = |error: Diagnostic| Diagnostic { span: error.span.and_then(place), ..error };
    Diagnostics(errors.0.into_iter().map(own).collect())
}

/// The error for requesting a checkpoint from a pipeline without a checkpoint directory.
pub(super) fn no_checkpoint_directory() -> Diagnostic {
    Diagnostic::new(Code::InvalidConfig, "the pipeline has no checkpoint directory")
        .hint("set one: builder(…).checkpoints(directory)")
}
