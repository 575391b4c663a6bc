//! A table in a temporary folder, and jobs that use it.

use std::fs;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;
use tiderace_engine::Pipeline;
use tiderace_engine::connect::Connectors;
use tiderace_engine::embed::{PipelineBuilder, to_serde};
use tiderace_engine::error::Diagnostics;

use super::peer::Peer;

const TIMEOUT: Duration = Duration::from_secs(120);

pub const PLAIN: &str = "(k BIGINT, v STRING)";
pub const KEYED: &str = "(k BIGINT PRIMARY KEY NOT ENFORCED, v STRING)";
/// The columns of the samples in `peer.py`.
pub const TYPES: &str = "(k BIGINT, flag BOOLEAN, tiny TINYINT, small SMALLINT, num INT, big BIGINT, single FLOAT, dbl DOUBLE,
    price DECIMAL(9, 2), wide DECIMAL(38, 10), txt STRING, bin BYTES, dt DATE, clock TIMESTAMP(6), instant TIMESTAMP_LTZ(6),
    list ARRAY<INT>, dict MAP<STRING, INT>, rec ROW<a INT, b ARRAY<STRING>>)";
pub const PARTITIONS: &str = "(k BIGINT, txt STRING, flag BOOLEAN, num INT, dbl DOUBLE, price DECIMAL(9, 2), dt DATE,
    clock TIMESTAMP(6), instant TIMESTAMP_LTZ(6))";

pub fn builder(sql: &str) -> PipelineBuilder {
    let builder = Pipeline::builder(sql).connectors(tiderace_delta::register(Connectors::default()));
    builder.cores(1).patience(TIMEOUT).setting("engine.tick", "10 ms")
}

pub fn run(sql: &str) -> Result<Pipeline, Diagnostics> {
    let job = builder(sql).start()?;
    job.wait()?;
    Ok(job)
}

/// The rows of the view `result` as objects without their NULLs, ordered by `k`.
pub fn result(job: &Pipeline) -> Value {
    let mut rows: Vec<Value> = to_serde(&job.rows("result").unwrap()).unwrap();
    for row in &mut rows {
        row.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    }
    rows.sort_by_key(|row| row["k"].as_i64());
    rows.into()
}

/// Rows of [`PLAIN`].
pub fn pairs<T: ToString>(rows: impl IntoIterator<Item = (i64, T)>) -> Value {
    rows.into_iter().map(|(k, v)| json!({"k": k, "v": v.to_string()})).collect()
}

#[track_caller]
pub fn until(job: &Pipeline, holds: impl Fn() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(!job.is_finished(), "{:?}", job.wait().err());
        assert!(start.elapsed() < TIMEOUT, "timed out");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[track_caller]
pub fn assert_fails<T>(result: Result<T, Diagnostics>, code: &str, text: &str) {
    let shown = result.err().map_or("no error".to_owned(), |error| error.to_string());
    assert!(shown.contains(code) && shown.contains(text), "expected {code}: {text}, got {shown}");
}

pub struct Table {
    folder: TempDir,
    pub path: String,
    /// Each with a leading comma.
    pub options: String,
}

impl Table {
    pub fn new(options: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        Self { path: format!("{}/table", folder.path().display()), folder, options: options.to_owned() }
    }

    /// A path outside the table.
    pub fn scratch(&self, name: &str) -> String {
        format!("{}/{name}", self.folder.path().display())
    }

    pub fn declare(&self, columns: &str, options: &str) -> String {
        format!("CREATE TABLE t {columns} WITH (connector = 'delta', 'table-path' = '{}' {} {options});", self.path, self.options)
    }

    /// Declares `files`, in a scratch folder.
    pub fn parquet(&self, columns: &str, name: &str) -> String {
        format!(
            "CREATE TABLE files {columns} WITH (connector = 'filesystem', format = 'parquet', path = '{}');",
            self.scratch(name)
        )
    }

    pub fn insert(&self, columns: &str, values: &str) -> Result<Pipeline, Diagnostics> {
        run(&format!("{} INSERT INTO t VALUES {values};", self.declare(columns, "")))
    }

    pub fn view(&self, columns: &str, options: &str) -> String {
        format!("{} CREATE MATERIALIZED VIEW result AS SELECT * FROM t", self.declare(columns, options))
    }

    pub fn read(&self, columns: &str, options: &str) -> Result<Value, Diagnostics> {
        run(&self.view(columns, options)).map(|job| result(&job))
    }

    /// Our source and the foreign readers must all return these rows.
    #[track_caller]
    pub fn assert_rows(&self, peer: &Peer, columns: &str, rows: &Value) {
        assert_eq!(&self.read(columns, "").unwrap(), rows);
        peer.call("assert_rows", json!([self.path, rows]));
    }

    /// Starts or resumes a job that writes what [`Self::commit`] pushes.
    pub fn start_writer(&self, columns: &str) -> Pipeline {
        let sql = format!(
            "CREATE TABLE src {PLAIN} WITH (connector = 'memory'); {} INSERT INTO t SELECT * FROM src;",
            self.declare(columns, "")
        );
        builder(&sql).checkpoints(self.scratch("state")).checkpoint_interval(Duration::from_millis(10)).start().unwrap()
    }

    /// Pushes rows, and waits for the next version.
    pub fn commit(&self, writer: &Pipeline, rows: &Value) {
        let newest = || self.files("_delta_log", ".json").pop();
        until(writer, || newest().is_some());
        let before = newest();
        writer.input("src").unwrap().push_rows(rows.as_array().unwrap()).unwrap();
        until(writer, || newest() > before);
    }

    /// The sorted names in one of the table's folders.
    pub fn files(&self, folder: &str, suffix: &str) -> Vec<String> {
        let entries = fs::read_dir(format!("{}/{folder}", self.path)).into_iter().flatten();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.retain(|name| name.ends_with(suffix));
        names.sort();
        names
    }

    pub fn commit_file(&self, version: u64) -> String {
        format!("{}/_delta_log/{version:020}.json", self.path)
    }

    /// The first action of a kind in a commit.
    pub fn action(&self, version: u64, kind: &str) -> Value {
        let content = fs::read_to_string(self.commit_file(version)).unwrap();
        content.lines().find_map(|line| serde_json::from_str::<Value>(line).unwrap().get(kind).cloned()).unwrap()
    }

    pub fn write_commit(&self, version: u64, actions: &[Value]) {
        fs::create_dir_all(format!("{}/_delta_log", self.path)).unwrap();
        fs::write(self.scratch("commit"), actions.iter().map(|action| action.to_string() + "\n").collect::<String>()).unwrap();
        fs::rename(self.scratch("commit"), self.commit_file(version)).unwrap();
    }

    /// An empty table of [`PLAIN`], as another engine would create it.
    pub fn foreign(reader: &[&str], writer: &[&str], properties: Value, metadata_of_v: Value) -> Self {
        let schema = json!({"type": "struct", "fields": [
            {"name": "k", "type": "long", "nullable": true, "metadata": {}},
            {"name": "v", "type": "string", "nullable": true, "metadata": metadata_of_v}]});

        let table = Self::new("");
        let writer = [reader, writer].concat();
        let protocol = json!({"minReaderVersion": 3, "minWriterVersion": 7, "readerFeatures": reader, "writerFeatures": writer});
        let metadata = json!({"id": "foreign", "format": {"provider": "parquet", "options": {}}, "partitionColumns": [],
            "schemaString": schema.to_string(), "configuration": properties});
        let info = json!({"commitInfo": {"inCommitTimestamp": 4_000_000_000_000_i64}});
        table.write_commit(0, &[info, json!({"protocol": protocol}), json!({"metaData": metadata})]);
        table
    }
}
