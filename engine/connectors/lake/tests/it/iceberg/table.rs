//! A table under test, and jobs on it.

use std::fmt::Display;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow::util::display::{ArrayFormatter, FormatOptions};
use serde_json::{Value, json};
use tempfile::TempDir;
use tiderace_engine::Pipeline;
use tiderace_engine::connect::Connectors;
use tiderace_engine::embed::PipelineBuilder;
use tiderace_engine::error::Diagnostics;

const TIMEOUT: Duration = Duration::from_secs(180);
pub const PLAIN: &str = "(k INT, v STRING)";
pub const KEYED: &str = "(k INT PRIMARY KEY NOT ENFORCED, v STRING)";
/// The columns of `samples.py`.
pub const ALL_TYPES: &str =
    "(id INT, flag BOOLEAN, big BIGINT, single FLOAT, wide DOUBLE, price DECIMAL(9, 2), huge DECIMAL(38, 10),
    d DATE, t TIME(6), ts TIMESTAMP(6), tz TIMESTAMP_LTZ(6), s STRING, bin BYTES, `1 odd-name` STRING, uid BYTES, code BYTES,
    items ARRAY<INT>, pairs MAP<STRING, BIGINT>, place ROW<city STRING, zip INT>)";

#[derive(Clone)]
pub struct Table {
    /// Its name in the REST catalog, or its folder.
    pub name: String,
    options: String,
    pub home: Arc<TempDir>,
}

impl Table {
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), options: "connector = 'iceberg'".to_owned(), home: Arc::new(TempDir::new().unwrap()) }
    }

    pub fn local() -> Self {
        let table = Self::new("");
        table.in_warehouse(table.home.path().to_str().unwrap())
    }

    pub fn in_warehouse(&self, path: &str) -> Self {
        Self { name: format!("{path}/default_database/t"), ..self.with("catalog-type", "hadoop").with("warehouse", path) }
    }

    pub fn rest(name: &str) -> Self {
        Self::at(&peer!(servers.catalog_url() -> String), name).with_s3()
    }

    pub fn at(uri: &str, name: &str) -> Self {
        let (namespace, table) = name.rsplit_once('.').unwrap();
        Self::new(name)
            .with("catalog-type", "rest")
            .with("uri", uri)
            .with("catalog-database", namespace)
            .with("catalog-table", table)
    }

    pub fn with_s3(&self) -> Self {
        s3_options().fold(self.clone(), |table, (key, value)| table.with(&key, value))
    }

    pub fn with(&self, key: &str, value: impl Display) -> Self {
        Self { options: format!("{}, '{key}' = '{value}'", self.options), ..self.clone() }
    }

    pub fn job(&self, columns: &str, rest: &str) -> PipelineBuilder {
        builder(&format!("CREATE TABLE t {columns} WITH ({}); {rest};", self.options))
    }

    pub fn insert(&self, columns: &str, values: &str) -> Result<Pipeline, Diagnostics> {
        run(self.job(columns, &format!("INSERT INTO t VALUES {values}")))
    }

    pub fn insert_samples(&self, partitions: &str) {
        run(self.job(&format!("{ALL_TYPES} {partitions}"), &format!("{} INSERT INTO t SELECT * FROM samples", samples())))
            .unwrap();
    }

    pub fn view(&self, columns: &str, condition: &str) -> PipelineBuilder {
        self.job(columns, &format!("CREATE MATERIALIZED VIEW v AS SELECT * FROM t WHERE {condition}"))
    }

    pub fn read(&self, columns: &str) -> Result<Vec<String>, Diagnostics> {
        run(self.view(columns, "TRUE")).map(|job| rows(&job))
    }

    /// Compares the table with the samples' Parquet file.
    pub fn assert_has_samples(&self, condition: &str) {
        let plain =
            run(builder(&format!("{} CREATE MATERIALIZED VIEW v AS SELECT * FROM samples WHERE {condition};", samples())));
        let expected = rows(&plain.unwrap());
        assert!(!expected.is_empty());
        assert_eq!(rows(&run(self.view(ALL_TYPES, condition)).unwrap()), expected, "{}: {condition}", self.name);
    }

    /// Checks our reader, pyiceberg and Polars.
    #[track_caller]
    pub fn assert_all_read(&self, columns: &str, expected: &[&str]) {
        assert_eq!(self.read(columns).unwrap(), expected);
        assert_eq!(peer!(rows(self.name) -> Vec<String>), expected);
    }

    /// Starts or resumes a job for [`commit`].
    pub fn writer(&self, columns: &str) -> Pipeline {
        let job =
            self.job(columns, &format!("CREATE TABLE i {PLAIN} WITH (connector = 'memory'); INSERT INTO t SELECT * FROM i"));
        job.checkpoints(self.home.path().join("state")).checkpoint_interval(Duration::from_millis(20)).start().unwrap()
    }

    /// The files of a local table whose names end like this.
    pub fn files(&self, folder: &str, end: &str) -> Vec<PathBuf> {
        let all = fs::read_dir(Path::new(&self.name).join(folder)).unwrap().map(|entry| entry.unwrap().path());
        all.filter(|path| path.to_str().unwrap().ends_with(end)).collect()
    }

    pub fn hint(&self) -> String {
        format!("{}/metadata/version-hint.text", self.name)
    }

    pub fn metadata_file(&self) -> String {
        format!("{}/metadata/v{}.metadata.json", self.name, fs::read_to_string(self.hint()).unwrap())
    }

    pub fn metadata(&self) -> Value {
        serde_json::from_slice(&fs::read(self.metadata_file()).unwrap()).unwrap()
    }

    pub fn edit(&self, change: impl FnOnce(&mut Value)) {
        let mut metadata = self.metadata();
        change(&mut metadata);
        fs::write(self.metadata_file(), metadata.to_string()).unwrap();
    }
}

pub fn s3_options() -> impl Iterator<Item = (String, String)> {
    peer!(servers.s3_options() -> std::collections::BTreeMap<String, String>).into_iter()
}

fn samples() -> String {
    let path = peer!(samples.file() -> String);
    format!("CREATE TABLE samples {ALL_TYPES} WITH (connector = 'filesystem', format = 'parquet', path = '{path}');")
}

pub fn builder(sql: &str) -> PipelineBuilder {
    let connectors = tiderace_postgres::register(tiderace_iceberg::register(Connectors::default()));
    Pipeline::builder(sql).connectors(connectors).cores(2).patience(TIMEOUT).setting("engine.tick", "10 ms")
}

pub fn run(job: PipelineBuilder) -> Result<Pipeline, Diagnostics> {
    let job = job.start()?;
    job.wait()?;
    Ok(job)
}

pub fn commit(job: &Pipeline, k: usize, v: &str) {
    job.input("i").unwrap().push_rows(&[json!({"k": k, "v": v})]).unwrap();
    job.checkpoint().unwrap();
}

/// The sorted rows of the view `v`.
pub fn rows(job: &Pipeline) -> Vec<String> {
    let batch = job.rows("v").unwrap();
    let options = FormatOptions::new().with_null("None");
    let cell = |column, row| ArrayFormatter::try_new(batch.column(column), &options).unwrap().value(row).to_string();
    let line = |row| Vec::from_iter((0..batch.num_columns()).map(|column| cell(column, row))).join("|");
    let mut lines = Vec::from_iter((0..batch.num_rows()).map(line));
    lines.sort();
    lines
}

#[track_caller]
pub fn until(job: &Pipeline, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(!job.is_finished(), "{:?}", job.wait().err());
        assert!(Instant::now() < deadline, "timed out");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[track_caller]
pub fn assert_fails<T>(result: Result<T, Diagnostics>, code: &str, text: &str) {
    let shown = result.err().map(|error| format!("{error} {error:?}")).unwrap_or_default();
    assert!(shown.contains(code) && shown.contains(text) && !shown.contains("hunter2"), "expected {code}: {text}, got '{shown}'");
}
