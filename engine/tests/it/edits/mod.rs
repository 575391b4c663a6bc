//! Jobs that keep their state across edits of their SQL and changes of their cores.

mod aggregates;
mod conditions;
mod generated;
mod history;
mod rows;
mod sinks;
mod sources;
mod statements;
mod updates;
mod verdicts;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use arrow::util::display::array_value_to_string;
use serde_json::Value;
use tempfile::TempDir;
use tiderace_engine::error::Diagnostics;
use tiderace_engine::plan::Verdict;
use tiderace_engine::{InputBatch, Pipeline, PipelineBuilder};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Rows as text, with their weights.
pub type Net = BTreeMap<String, i64>;

/// A job that is run several times on one checkpoint directory.
///
/// Its SQL reads tables of the `memory` connector. In it, `${o}` stands for the options of an exactly-once sink of changes, as in
/// `CREATE SINK o WITH (${o}) AS SELECT …`, and `${p}` for those of a second one.
pub struct EditedJob {
    folder: TempDir,
    /// The tables that take deletes.
    pub changelogs: Vec<String>,
    pub max_parallelism: u32,
    pub allows_dropped_state: bool,
    pub settings: Vec<(String, String)>,
}

/// One run of an [`EditedJob`]. Dropping it is a crash.
pub struct Run(pub Pipeline);

impl EditedJob {
    pub fn new(changelogs: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let changelogs = changelogs.iter().map(ToString::to_string).collect();
        Self { folder, changelogs, max_parallelism: 256, allows_dropped_state: false, settings: Vec::new() }
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Starts or resumes the job. A checkpoint is taken only when it stops or finishes.
    pub fn try_start(&self, sql: &str, cores: usize) -> Result<Run, Diagnostics> {
        let sink = |name: &str| {
            let path = self.folder().join(name);
            format!("'connector' = 'filesystem', 'format' = 'changelog-json', 'path' = '{}'", path.display())
        };
        let mut builder = Pipeline::builder(&sql.replace("${o}", &sink("o")).replace("${p}", &sink("p")))
            .cores(cores)
            .max_parallelism(self.max_parallelism)
            .setting("engine.tick", "5 ms")
            .patience(TIMEOUT)
            .checkpoints(self.folder().join("checkpoints"))
            .checkpoint_interval(Duration::from_secs(3600));

        builder = self.changelogs.iter().fold(builder, PipelineBuilder::changelog);
        builder = self.settings.iter().fold(builder, |builder, (key, value)| builder.setting(key, value));
        if self.allows_dropped_state {
            builder = builder.allow_dropped_state();
        }

        builder.start().map(Run)
    }

    #[track_caller]
    pub fn start(&self, sql: &str, cores: usize) -> Run {
        self.try_start(sql, cores).unwrap_or_else(|errors| panic!("{errors}\non {cores} cores: {sql}"))
    }

    /// All changes that a sink has published, added up. A row is its values by column name, as in `k=1 total=7`, without NULLs.
    pub fn output(&self, sink: &str) -> Net {
        let mut net = Net::new();
        for line in crate::recovery::lines(&self.folder().join(sink)) {
            let columns: BTreeMap<_, _> = line["data"].as_object().unwrap().iter().collect();
            let values = columns.into_iter().filter(|(_, value)| !value.is_null()).map(|(name, value)| format!("{name}={value}"));
            let weight = if line["op"] == "+I" || line["op"] == "+U" { 1 } else { -1 };
            *net.entry(values.collect::<Vec<_>>().join(" ").replace('"', "")).or_default() += weight;
        }

        net.retain(|_, weight| *weight != 0);
        net
    }
}

impl Run {
    /// Inserts JSON objects, and waits until they are processed. Members that the table lacks are left out, and a table that the job
    /// doesn't read is skipped.
    #[track_caller]
    pub fn insert(&self, table: &str, rows: &[Value]) {
        self.change(table, &Vec::from_iter(rows.iter().map(|row| (row.clone(), 1))));
    }

    /// Like [`Self::insert`], with weights: -1 deletes a row.
    #[track_caller]
    pub fn change(&self, table: &str, changes: &[(Value, i64)]) {
        let Some(input) = self.0.input(table).ok().filter(|_| !changes.is_empty()) else { return };
        let own = |row: &Value| -> Value {
            input.schema().fields().iter().map(|field| (field.name().clone(), row[field.name()].clone())).collect()
        };
        let (rows, weights): (Vec<Value>, Vec<i64>) = changes.iter().map(|(row, weight)| (own(row), *weight)).unzip();
        let batch = InputBatch::new(input.batch(&rows).unwrap());
        input.push(if weights.iter().all(|weight| *weight == 1) { batch } else { batch.weights(weights) }).unwrap();
        self.0.flush().unwrap();
    }

    /// The verdicts of this start, in the order of the plan.
    pub fn verdicts(&self) -> Vec<Verdict> {
        self.0.verdicts().iter().map(|one| one.verdict).collect()
    }

    /// The rows of a materialized view, sorted, with blanks between their values.
    #[track_caller]
    pub fn view(&self, name: &str) -> Vec<String> {
        let rows = self.0.rows(name).unwrap();
        let text = |row| Vec::from_iter(rows.columns().iter().map(|column| array_value_to_string(column, row).unwrap()));
        let mut texts = Vec::from_iter((0..rows.num_rows()).map(|row| text(row).join(" ")));
        texts.sort();
        texts
    }

    /// Stops with a checkpoint; no window fires.
    #[track_caller]
    pub fn stop(self) {
        self.0.stop().unwrap();
    }

    /// Ends all input, so that all windows fire. Views can still be read.
    #[track_caller]
    pub fn finish(self) -> Self {
        self.0.finish().unwrap();
        self
    }
}
