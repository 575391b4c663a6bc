//! Tables in temporary folders, and jobs in this process.

use std::fmt::{Debug, Display};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow::util::display::{ArrayFormatter, FormatOptions};
use tempfile::TempDir;
use tiderace_engine::Pipeline;
use tiderace_engine::connect::{Connectors, Options};
use tiderace_engine::embed::PipelineBuilder;
use tiderace_engine::error::Diagnostics;
use tiderace_lake::table::{At, SnapshotRef, TableRef};

pub const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Delta,
    Iceberg,
}

pub const FORMATS: [Format; 2] = [Format::Delta, Format::Iceberg];

/// A place for one table. Clones share it.
#[derive(Clone, Debug)]
pub struct Lake {
    pub format: Format,
    folder: Arc<TempDir>,
    options: Vec<(String, String)>,
}

impl Lake {
    pub fn new(format: Format) -> Self {
        let lake = Self { format, folder: Arc::new(TempDir::new().unwrap()), options: Vec::new() };
        match format {
            Format::Delta => lake.with("table-path", lake.root().display()),
            Format::Iceberg => {
                let catalog = lake.with("catalog-type", "hadoop").with("warehouse", lake.path("warehouse").display());
                catalog.with("catalog-database", "db").with("catalog-table", "t")
            }
        }
    }

    /// The same table with an option set.
    pub fn with(&self, key: &str, value: impl Display) -> Self {
        let mut lake = self.clone();
        lake.options.retain(|(other, _)| other != key);
        lake.options.push((key.to_owned(), value.to_string()));
        lake
    }

    /// A path beside the table.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The table's folder.
    pub fn root(&self) -> PathBuf {
        self.path("warehouse/db/t")
    }

    /// The content of `WITH (…)`.
    pub fn options(&self) -> String {
        let connector = format!("connector = '{:?}'", self.format).to_lowercase();
        self.options.iter().fold(connector, |all, (key, value)| format!("{all}, '{key}' = '{value}'"))
    }

    pub fn table(&self) -> TableRef {
        let options = Options::new(self.options.iter().map(|(key, value)| (key.clone(), value.clone(), None)));
        match self.format {
            Format::Delta => tiderace_delta::table(&options).unwrap(),
            Format::Iceberg => tiderace_iceberg::table(&options).unwrap(),
        }
    }

    pub fn snapshot(&self) -> SnapshotRef {
        self.table().load(At::Latest).unwrap().unwrap()
    }

    /// Runs `INSERT INTO t <query>`. The definition is what precedes `WITH`, such as `(k INT)`.
    pub fn insert(&self, definition: &str, query: &str) -> Result<Pipeline, Diagnostics> {
        run(&format!("CREATE TABLE t {definition} WITH ({}); INSERT INTO t {query};", self.options()))
    }

    /// The [`rows`] of the table, for columns such as `k INT`.
    pub fn read(&self, columns: &str) -> Vec<String> {
        let sql = format!("CREATE TABLE t ({columns}) WITH ({}); CREATE MATERIALIZED VIEW v AS SELECT * FROM t;", self.options());
        rows(&run(&sql).unwrap(), "v")
    }
}

pub fn connectors() -> Connectors {
    tiderace_iceberg::register(tiderace_delta::register(Connectors::default()))
}

pub fn builder(sql: &str) -> PipelineBuilder {
    Pipeline::builder(sql).connectors(connectors()).cores(2).patience(TIMEOUT).setting("engine.tick", "10 ms")
}

pub fn with_checkpoints(sql: &str, folder: &Path) -> PipelineBuilder {
    builder(sql).checkpoints(folder).checkpoint_interval(Duration::from_millis(20))
}

/// Runs a bounded job to its end.
pub fn run(sql: &str) -> Result<Pipeline, Diagnostics> {
    let job = builder(sql).start()?;
    job.wait()?;
    Ok(job)
}

/// The sorted rows of a materialized view, such as `1|a|NULL`.
pub fn rows(job: &Pipeline, view: &str) -> Vec<String> {
    let rows = job.rows(view).unwrap();
    let options = FormatOptions::new().with_null("NULL");
    let columns: Vec<_> = rows.columns().iter().map(|column| ArrayFormatter::try_new(column, &options).unwrap()).collect();
    let line = |row| columns.iter().map(|column| column.value(row).to_string()).collect::<Vec<_>>().join("|");
    let mut lines: Vec<_> = (0..rows.num_rows()).map(line).collect();
    lines.sort();
    lines
}

/// The files at any depth whose paths contain a text.
pub fn files_below(folder: &Path, text: &str) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path());
    let files = paths.flat_map(|path| if path.is_dir() { files_below(&path, text) } else { vec![path] });
    files.filter(|path| path.to_string_lossy().contains(text)).collect()
}

/// Waits for a condition, and shows the error of a job that fails meanwhile.
#[track_caller]
pub fn while_running(job: &Pipeline, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(!job.is_finished(), "the job has ended: {:?}", job.wait().err());
        assert!(start.elapsed() < TIMEOUT, "timed out");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[track_caller]
pub fn assert_fails<T, E: Debug + Display>(result: Result<T, E>, code: &str, text: &str) {
    let Err(error) = result else { panic!("expected {code}: {text}") };
    let shown = format!("{error} {error:?}");
    assert!(shown.contains(code) && shown.contains(text), "expected {code}: {text}, got {shown}");
}
