//! PostgreSQL as the judge of generated queries. Comparing with DataFusion cannot find DataFusion's wrong rewrites.
//!
//! `TIDERACE_QUERIES` is the number of queries, and `TIDERACE_SEED` selects them, their rows and the core counts.

mod generate;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;
use std::sync::Arc;

use arrow::util::display::{ArrayFormatter, FormatOptions};
use tempfile::TempDir;
use tiderace_engine::batch::DeltaBatch;
use tiderace_engine::error::Diagnostic;
use tiderace_engine::plan::Planner;
use tiderace_engine::plan::batch::{BatchOptions, BatchSession, Reply};
use tiderace_engine::runtime::{Job, JobOptions};

use self::generate::{COLUMNS, Generator, TABLES};
use crate::server::Server;
use tiderace_testing::rounds;

/// Queries over one set of rows, in one call of `psql`.
const QUERIES_PER_ROUND: u64 = 250;
const QUERIES_PER_JOB: usize = 10;
const CORES_MAX: usize = 3;
const FAILURES_SHOWN_MAX: usize = 30;

/// At least one judged query in a hundred must have each of these.
const FEATURES: [&str; 19] = [
    "CAST(",
    "TRY_CAST(",
    "NULL",
    "FILTER (",
    " IN (",
    "NOT IN (",
    " / ",
    ".s AS INT)",
    "EXISTS (",
    "IN (SELECT",
    "THEN (SELECT",
    "LATERAL",
    "x JOIN",
    "LEFT JOIN",
    "GROUP BY",
    " OVER (",
    "regexp_",
    "AS JSON)",
    "avg(",
];

/// `judge` returns a query's rows on one line, or ERROR. `try_int` is TRY_CAST.
const FUNCTIONS: &str = "
    CREATE FUNCTION judge(query text) RETURNS text LANGUAGE plpgsql AS $$
    DECLARE found text;
    BEGIN
        EXECUTE 'SELECT string_agg(whole::text, '';'') FROM (' || query || ') whole' INTO found;
        RETURN 'rows ' || coalesce(found, '');
    EXCEPTION WHEN data_exception OR cardinality_violation OR feature_not_supported THEN RETURN 'ERROR';
    END $$;
    CREATE FUNCTION try_int(value anyelement) RETURNS int LANGUAGE plpgsql IMMUTABLE AS $$
    BEGIN RETURN value::int; EXCEPTION WHEN data_exception THEN RETURN NULL; END $$;";

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

#[test]
fn generated_queries_have_the_rows_of_postgresql() {
    compare(check_job);
}

/// `tiderace query` and served views are planned differently from jobs.
#[test]
fn generated_batch_queries_have_the_rows_of_postgresql() {
    compare(check_batch);
}

fn compare(check: fn(&str, &[Case], usize) -> Result<(), Failure>) {
    let count = variable("TIDERACE_QUERIES", rounds(200, 1000));
    let seed = variable("TIDERACE_SEED", 1);
    let server = start();

    let mut failures = Vec::new();
    let mut judged = 0;
    let mut covered = [0; FEATURES.len()];
    for first in (0..count).step_by(QUERIES_PER_ROUND as usize) {
        let mut round = Round::new(&server, seed << 32 | first, QUERIES_PER_ROUND.min(count - first));
        judged += round.cases.len() as u64;
        for (feature, queries) in FEATURES.iter().zip(&mut covered) {
            *queries += round.cases.iter().filter(|(query, _)| query.contains(feature)).count() as u64;
        }

        for some in round.cases.chunks(QUERIES_PER_JOB) {
            let cores = 1 + round.generator.below(CORES_MAX);
            let Err(together) = check(&round.tables, some, cores) else { continue };
            let alone: Vec<Failure> = some.chunks(1).filter_map(|one| check(&round.tables, one, cores).err()).collect();
            let found = if alone.is_empty() { vec![together] } else { alone };
            failures.extend(found.iter().map(|(kind, text)| format!("{kind:?} in round {first}, on {cores} cores: {text}")));
        }
    }

    failures.sort_by_key(String::len);
    let shown = failures[..failures.len().min(FAILURES_SHOWN_MAX)].join("\n\n");
    println!("TIDERACE_SEED={seed}: PostgreSQL answered {judged} of {count} queries");
    assert!(failures.is_empty(), "TIDERACE_SEED={seed}: {} of {judged} queries differ\n\n{shown}", failures.len());
    assert!(judged * 100 >= count * 97, "PostgreSQL answered only {judged} of {count} queries");

    for (feature, queries) in FEATURES.iter().zip(covered) {
        assert!(queries * 100 >= judged, "only {queries} of {judged} queries have `{feature}`");
    }
}

#[test]
fn generated_joins_have_the_rows_of_postgresql_in_every_order_and_strategy() {
    let server = start();
    for seed in 0..rounds(1, 20) {
        let Round { mut generator, tables, _files, .. } = Round::new(&server, seed, 0);
        let mut query = || {
            let [x, y, z] = [0; 3].map(|_| TABLES[generator.below(2)]);
            let [a, b, c, d, e, f] = [0; 6].map(|_| ["i", "j", "id", "n"][generator.below(4)]);
            let [text, op] = [["k", "s"], ["<=", "<>"]].map(|choices| choices[generator.below(2)]);
            // All tables have a key with each other, so that every order is possible.
            format!(
                "SELECT x.id AS a, y.s AS b, z.d AS c FROM {x} x, {y} y, {z} z
                 WHERE x.{a} = y.{b} AND y.{c} = z.{d} AND z.{text} = x.{text} AND x.{e} {op} z.{f}"
            )
        };

        let mut attempts = (0..10).map(|_| with_answers(&server, (0..6).map(|_| query()).collect()));
        let cases = attempts.find(|cases| cases.iter().any(|(_, rows)| !rows.is_empty())).unwrap_or_default();
        assert_eq!(cases.len(), 6, "seed {seed}");

        let orders =
            ["x, y", "y, x", "x, z", "z, x", "y, z", "z, y"].map(|order| ("auto", format!("/*+ JOIN_ORDER({order}) */")));
        for (strategy, hint) in ["auto", "delta", "pairwise"].map(|strategy| (strategy, String::new())).into_iter().chain(orders)
        {
            let hinted = cases.iter().map(|(query, rows)| (query.replace("SELECT", &format!("SELECT {hint}")), rows.clone()));
            let tables = format!("SET 'join.strategy' = '{strategy}';\n{tables}");
            let cores = 1 + generator.below(CORES_MAX);
            assert_eq!(check_job(&tables, &Vec::from_iter(hinted), cores), Ok(()), "seed {seed}, {strategy}, {cores} cores");
        }
    }
}

/// Plan version 1 still has the faults that this comparison is meant to find.
#[test]
fn the_same_queries_show_the_faults_of_plan_version_1() {
    let round = Round::new(&start(), 1 << 32, QUERIES_PER_ROUND);
    let tables = format!("SET 'plan.version' = '1';\n{}", round.tables);
    let mut missing = vec![Kind::WrongRows, Kind::Error];

    // A series is an array there, which any comparison would notice.
    for case in round.cases.chunks(1).filter(|case| !case[0].0.contains("generate_series")) {
        if let Err((kind, _)) = check_job(&tables, case, 1) {
            missing.retain(|other| *other != kind);
        }
        if missing.is_empty() {
            return;
        }
    }

    panic!("no query shows {missing:?}");
}

fn start() -> Server {
    let server = Server::start();
    server.sql(FUNCTIONS);
    server
}

/// Queries over one set of rows.
struct Round {
    generator: Generator,
    /// The statements that declare the tables.
    tables: String,
    cases: Vec<Case>,
    _files: TempDir,
}

impl Round {
    fn new(server: &Server, seed: u64, count: u64) -> Self {
        let mut generator = Generator::new(seed);
        let files = tempfile::tempdir().unwrap();
        let tables = load(server, &mut generator, files.path());
        let cases = with_answers(server, (0..count).map(|_| generator.query()).collect());
        Self { generator, tables, cases, _files: files }
    }
}

/// Fills the tables in the database and in files, and returns the statements that declare the files.
fn load(server: &Server, generator: &mut Generator, folder: &Path) -> String {
    let mut inserts = String::new();
    let mut declarations = String::new();
    for table in TABLES {
        let rows = generator.rows();
        // Two files, so that two cores read.
        let path = folder.join(table);
        std::fs::create_dir(&path).unwrap();
        for (at, half) in rows.chunks(rows.len() / 2).enumerate() {
            std::fs::write(path.join(format!("{at}.json")), half.join("\n")).unwrap();
        }

        write!(
            inserts,
            "DROP TABLE IF EXISTS {table}; CREATE TABLE {table} ({COLUMNS});
             INSERT INTO {table} SELECT * FROM json_populate_recordset(NULL::{table}, '[{}]');",
            rows.join(",")
        )
        .unwrap();

        let options = format!("connector = 'filesystem', path = '{}', format = 'json'", path.display());
        writeln!(declarations, "CREATE TABLE {table} ({COLUMNS}) WITH ({options});").unwrap();
    }

    server.sql(&inserts);
    declarations
}

/// A query and its rows, sorted.
type Case = (String, Vec<String>);

/// The queries that PostgreSQL can answer. Where it fails, SQL leaves open whether another plan must fail too.
fn with_answers(server: &Server, queries: Vec<String>) -> Vec<Case> {
    let ask = |query: &String| {
        // PostgreSQL 13 doesn't find the common type of a value and its default by itself.
        let query = query.replace("lag(x.i, 1, ", "lag(x.i::numeric, 1, 0::numeric + ");
        format!("SELECT judge($q${}$q$);\n", query.replace("TRY_CAST(", "try_int(").replace(" AS INTEGER)", ")"))
    };

    // Through a file, since `psql` would block on its output while its input is still being written.
    let script = server.home.path().join("queries.sql");
    std::fs::write(&script, queries.iter().map(ask).collect::<String>()).unwrap();

    let answers = server.sql(&format!("SET jit = off;\n\\i {}\n", script.display()));
    assert_eq!(answers.lines().count(), queries.len());

    let rows = |answer: &str| {
        let rows = answer.strip_prefix("rows")?.trim().split_terminator(';');
        Some(sorted(rows.map(|row| row_text(row[1..row.len() - 1].split(','))).collect()))
    };
    queries.into_iter().zip(answers.lines()).filter_map(|(query, answer)| Some((query, rows(answer)?))).collect()
}

fn sorted(mut rows: Vec<String>) -> Vec<String> {
    rows.sort();
    rows
}

/// One spelling for the values of both systems.
fn row_text<S: AsRef<str>>(cells: impl Iterator<Item = S>) -> String {
    let cell = |cell: S| match cell.as_ref() {
        "true" => "t".to_owned(),
        "false" => "f".to_owned(),
        number if number.contains('.') => number.trim_end_matches('0').trim_end_matches('.').to_owned(),
        other => other.to_owned(),
    };
    cells.map(cell).collect::<Vec<_>>().join(",")
}

fn rows_of(result: &DeltaBatch) -> Vec<String> {
    let options = FormatOptions::default();
    let columns: Vec<_> = result.rows.columns().iter().map(|column| ArrayFormatter::try_new(column, &options).unwrap()).collect();
    let row = |at: usize| row_text(columns.iter().map(|column| column.value(at).to_string()));
    sorted((0..result.num_rows()).flat_map(|at| vec![row(at); usize::try_from(result.weights.get(at)).unwrap()]).collect())
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    /// No generated query may be refused.
    Refused,
    Error,
    WrongRows,
}

type Failure = (Kind, String);

/// Runs the queries as one job.
fn check_job(tables: &str, cases: &[Case], cores: usize) -> Result<(), Failure> {
    let queries = cases.iter().fold(String::new(), |all, (query, _)| all + query + ";\n");
    let planner = Planner::new().cores(cores).collect_results(true);
    let plan = planner.plan(&format!("{tables}{queries}")).map_err(|error| (Kind::Refused, format!("{queries}{error}")))?;

    // Short epochs, so that results are also updated, and the job doesn't wait for its last tick.
    let job = Job::start(plan.graph, JobOptions { cores, pin: false, interval_ms: 10, ..JobOptions::default() });
    job.wait().map_err(|error| (Kind::Error, format!("{queries}{error}")))?;

    for ((query, expected), result) in cases.iter().zip(&plan.results) {
        let actual = rows_of(&result.rows().map_err(|error| (Kind::Error, format!("{query}\n{error}")))?);
        check_rows(query, expected, &actual)?;
    }

    Ok(())
}

/// Runs the queries in one batch session.
fn check_batch(tables: &str, cases: &[Case], cores: usize) -> Result<(), Failure> {
    let options = BatchOptions { cores, memory_bytes: 256 << 20, home: None, stdin: None, config: BTreeMap::new() };
    let mut session = BatchSession::new(options).unwrap();
    batch_rows(&mut session, tables).unwrap();
    for (query, expected) in cases {
        let actual = batch_rows(&mut session, query).map_err(|error| (Kind::Error, format!("{query}\n{error}")))?;
        check_rows(query, expected, &actual)?;
    }
    Ok(())
}

fn batch_rows(session: &mut BatchSession, sql: &str) -> Result<Vec<String>, Diagnostic> {
    let mut rows = Vec::new();
    for statement in session.parse(sql).map_err(|mut errors| errors.0.remove(0))? {
        if let Reply::Rows(mut answer) = session.execute(&statement, &Arc::default())? {
            while let Some(batch) = answer.next_batch()? {
                rows.extend(rows_of(&DeltaBatch::append(batch)));
            }
        }
    }

    Ok(sorted(rows))
}

fn check_rows(query: &str, expected: &[String], actual: &[String]) -> Result<(), Failure> {
    if actual != expected {
        return Err((Kind::WrongRows, format!("{query}\nexpected {expected:?}\n  actual {actual:?}")));
    }
    Ok(())
}
