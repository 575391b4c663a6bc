//! The SQL of a simulated job and of its edits, and the check of its targets.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::machine::sandbox::ROOT;
use crate::machine::scheduler::unsimulated;
use crate::models::sinks::{self, Rows, add};
use crate::queries::{self, Input, NULL, Output, Query};
use crate::random::Random;
use crate::trace::{self, Promise};

/// Where sinks of files have their folders.
const OUTPUT_FOLDER: &str = "output";
/// The number of differing rows that a message shows.
const SHOWN_ROWS_MAX: usize = 8;

/// What queries may read, each before what it reads itself. A job declares only those that it names, as planning takes much of a
/// simulation's time.
const DEFINITIONS: [(&str, &str); 10] = [
    ("every_second", "CREATE STREAM every_second AS SELECT k, n FROM per_key EMIT EVERY INTERVAL '1' SECOND"),
    ("served", "CREATE MATERIALIZED VIEW served AS SELECT k, n FROM per_key"),
    ("per_key", "CREATE VIEW per_key AS SELECT k, $AGGREGATES FROM t GROUP BY k"),
    ("held", "CREATE STREAM held AS SELECT id, v, ts FROM t EMIT AFTER WATERMARK"),
    ("versions", "CREATE VIEW versions AS SELECT * FROM u QUALIFY row_number() OVER (PARTITION BY k ORDER BY ts DESC) = 1"),
    (
        "digits",
        "CREATE TABLE digits (digit BIGINT)
         WITH ('connector' = 'datagen', 'fields.digit.kind' = 'sequence', 'fields.digit.start' = '0', 'fields.digit.end' = '9')",
    ),
    ("upserts", "CREATE TABLE upserts (k BIGINT, id BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'upserts')"),
    (
        "changes",
        "CREATE TABLE changes (item BIGINT, id BIGINT METADATA) WITH ('connector' = 'changes', 'scan.startup.mode' = 'timestamp')",
    ),
    (
        "u",
        "CREATE TABLE u (id BIGINT, k BIGINT, v BIGINT, ts AS TO_TIMESTAMP_LTZ(id * 20, 0), WATERMARK FOR ts AS ts)
         WITH ('connector' = 'topic')",
    ),
    (
        "t",
        "CREATE TABLE t (id BIGINT, k BIGINT, v BIGINT, text STRING, ts AS TO_TIMESTAMP_LTZ(id, 0), WATERMARK FOR ts AS ts)
         WITH ('connector' = 'topic')",
    ),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Ledger,
    Store,
    /// The real `filesystem` connector.
    Files,
}

/// One revision of a job. Every edit has results that don't depend on when it was made.
#[derive(Clone, Debug)]
pub struct Workload {
    /// The name of each query, with its target.
    pub sinks: Vec<(&'static str, Target)>,
    /// The query `totals` leaves out groups with fewer rows.
    rows_min: i64,
    /// Whether the aggregates are in another order, and spelled differently.
    is_respelled: bool,
}

/// A store needs undo logs, which a bucket doesn't keep.
fn draw_sink(query: &'static str, has_bucket: bool, random: &mut Random) -> (&'static str, Target) {
    let may_store = queries::named(query).output == Output::Keyed && !has_bucket;
    (query, random.pick(&[Target::Ledger, Target::Files, if may_store { Target::Store } else { Target::Ledger }]))
}

impl Workload {
    pub fn new(sinks: Vec<(&'static str, Target)>) -> Self {
        Self { sinks, rows_min: 0, is_respelled: false }
    }

    /// Consecutive seeds take the queries in turn. Many also get one that has more edits, or two statements.
    pub fn draw(seed: u64, has_bucket: bool, random: &mut Random) -> Self {
        let first = queries::ALL[seed as usize % queries::ALL.len()].name;
        let second = random.pick(&[None, None, Some("totals"), Some("totals"), Some("copies")]).filter(|second| *second != first);
        Self::new([first].into_iter().chain(second).map(|query| draw_sink(query, has_bucket, random)).collect())
    }

    pub fn has(&self, query: &str) -> bool {
        self.sinks.iter().any(|(own, _)| *own == query)
    }

    /// The large table that its first query reads.
    pub fn main_table(&self) -> &'static str {
        ["upserts", "changes"].into_iter().find(|table| queries::named(self.sinks[0].0).sql.contains(table)).unwrap_or("t")
    }

    /// Makes an edit whose verdicts are keep, convert or rebuild.
    pub fn edit(&mut self, has_bucket: bool, random: &mut Random) {
        match random.index(3) {
            0 if self.has("totals") => self.rows_min = random.within(0..=12) as i64,
            1 if self.has("totals") && !self.has("histogram") => self.sinks.push(draw_sink("histogram", has_bucket, random)),
            _ => self.is_respelled = !self.is_respelled,
        }
    }

    pub fn sql(&self) -> String {
        self.sql_with(String::new())
    }

    /// An edit that no checkpoint fits: it has a new operator with state, in front of all others, that would lack earlier rows.
    pub fn unfit_sql(&self) -> Option<String> {
        let extra =
            "CREATE TABLE extra (v BIGINT) WITH ('connector' = 'ledger'); INSERT INTO extra SELECT DISTINCT v + k FROM t;";
        (self.main_table() == "t").then(|| self.sql_with(extra.to_owned()))
    }

    fn sql_with(&self, mut sql: String) -> String {
        for (name, target) in &self.sinks {
            sql += &declaration(queries::named(name), *target);
            for select in queries::named(name).sql.split(';') {
                write!(sql, "INSERT INTO {name} {select};").unwrap();
            }
        }

        for (name, definition) in DEFINITIONS {
            if sql.split([' ', '(', ',', ';', '.']).any(|word| word == name) {
                sql = format!("{definition};{sql}");
            }
        }

        let (select, aggregates) = match self.is_respelled {
            false => ("SELECT", "count(*) AS n, sum(v) AS total, max(v) AS most, count(DISTINCT v) AS kinds"),
            true => ("select", "MAX(v) most, COUNT(DISTINCT v) kinds, SUM(v) total, COUNT(*) n"),
        };
        sql.replace("SELECT", select).replace("$AGGREGATES", aggregates).replace("$ROWS_MIN", &self.rows_min.to_string())
    }

    /// Compares each target with the oracle, after the job has finished.
    pub fn check(&self, input: &Input) {
        for (name, target) in &self.sinks {
            let query = queries::named(name);
            let mut surplus = match target {
                Target::Files => published_rows(query),
                Target::Ledger | Target::Store => sinks::server().tables.remove(*name).unwrap_or_default().rows,
            };
            trace::note(format_args!("{name} has {} rows", surplus.len()));
            for row in (query.oracle)(input).into_iter().filter(|row| *name != "totals" || row[1] >= self.rows_min) {
                add(&mut surplus, row.into_iter().map(|value| (value != NULL).then_some(value)).collect(), -1);
            }

            if !surplus.is_empty() {
                let shown: Vec<_> = surplus.iter().take(SHOWN_ROWS_MAX).collect();
                let text = format!("{} rows of {name} in {target:?} are surplus (1) or missing (-1): {shown:?}", surplus.len());
                trace::violation(Promise::ExactRows, text);
            }
        }
    }
}

fn declaration(query: &Query, target: Target) -> String {
    let columns: Vec<String> = (0..query.columns).map(|at| format!("c{at} BIGINT")).collect();
    let table = query.name;
    let format = if query.output == Output::Appends { "json" } else { "changelog-json" };
    let (key, options) = match target {
        Target::Ledger => ("", "'ledger'".to_owned()),
        Target::Store => (", PRIMARY KEY (c0) NOT ENFORCED", "'store'".to_owned()),
        Target::Files => ("", format!("'filesystem', 'format' = '{format}', 'path' = '{ROOT}/{OUTPUT_FOLDER}/{table}'")),
    };
    format!("CREATE TABLE {table} ({}{key}) WITH ('connector' = {options});", columns.join(", "))
}

/// All files of all sinks, hidden or not, with their content.
pub fn output_files() -> BTreeMap<PathBuf, Vec<u8>> {
    let list = |folder: &Path| fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path());
    let read = |path: PathBuf| (path.clone(), fs::read(path).unwrap());
    unsimulated(|| list(Path::new(OUTPUT_FOLDER)).flat_map(|folder| list(&folder)).map(read).collect())
}

fn published_rows(query: &Query) -> Rows {
    let mut rows = Rows::new();
    let folder = Path::new(OUTPUT_FOLDER).join(query.name);
    let is_visible = |path: &Path| !path.file_name().unwrap().as_encoded_bytes().starts_with(b".");
    for (path, content) in output_files().into_iter().filter(|(path, _)| path.starts_with(&folder) && is_visible(path)) {
        for line in serde_json::Deserializer::from_slice(&content).into_iter::<Value>() {
            let line = line.unwrap_or_else(|error| trace::fail(Promise::ExactRows, format!("{}: {error}", path.display())));
            let data = if query.output == Output::Appends { &line } else { &line["data"] };
            let weight = if line["op"] == "-U" || line["op"] == "-D" { -1 } else { 1 };
            add(&mut rows, (0..query.columns).map(|at| data[format!("c{at}")].as_i64()).collect(), weight);
        }
    }

    rows
}
