//! PostgreSQL as the judge of generated queries. Comparing with DataFusion cannot find DataFusion's wrong rewrites.
//!
//! `TIDERACE_QUERIES` is the number of queries, and `TIDERACE_SEED` selects them and their rows.

mod generate;

use std::fmt::Write;
use std::path::Path;

use arrow::util::display::{ArrayFormatter, FormatOptions};
use tiderace_engine::batch::DeltaBatch;
use tiderace_engine::plan::{PlanVersion, Planner};
use tiderace_engine::runtime::{Job, JobOptions};

use self::generate::{COLUMNS, Generator, TABLES};
use crate::server::Server;

/// Queries over one set of rows, in one call of `psql`.
const QUERIES_PER_ROUND: u64 = 250;
const QUERIES_PER_JOB: usize = 10;
const FAILURES_SHOWN_MAX: usize = 30;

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
    let (count, seed) = (variable("TIDERACE_QUERIES", 1000), variable("TIDERACE_SEED", 1));
    let server = Server::start();
    server.sql(FUNCTIONS);
    let (mut failures, mut judged) = (Vec::new(), 0);
    for first in (0..count).step_by(QUERIES_PER_ROUND as usize) {
        let mut generator = Generator::new(seed << 32 | first);
        let tables = load(&server, &mut generator);
        let queries: Vec<String> = (first..count.min(first + QUERIES_PER_ROUND)).map(|_| generator.query()).collect();
        let cases = with_answers(&server, queries);
        judged += cases.len() as u64;
        for some in cases.chunks(QUERIES_PER_JOB).filter(|some| check(&tables, some).is_err()) {
            let alone: Vec<String> = some.chunks(1).filter_map(|one| check(&tables, one).err()).collect();
            failures.extend(if alone.is_empty() { vec![format!("only in one job: {:?}", check(&tables, some))] } else { alone });
        }
    }
    failures.sort_by_key(String::len);
    let shown = failures[..failures.len().min(FAILURES_SHOWN_MAX)].join("\n\n");
    assert!(failures.is_empty(), "TIDERACE_SEED={seed}: {} of {judged} queries differ\n\n{shown}", failures.len());
    assert!(judged * 10 >= count * 9, "PostgreSQL answered only {judged} of {count} queries");
}

/// Fills the tables in the database and in files, and returns the statements that declare the files.
fn load(server: &Server, generator: &mut Generator) -> String {
    let (mut inserts, mut declarations) = (String::new(), String::new());
    for table in TABLES {
        let rows = generator.rows();
        let path = Path::new(server.home.path()).join(format!("{table}.json"));
        std::fs::write(&path, rows.join("\n")).unwrap();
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

/// Runs the queries as one job.
fn check(tables: &str, cases: &[Case]) -> Result<(), String> {
    let queries = cases.iter().fold(String::new(), |all, (query, _)| all + query + ";\n");
    // Without a version, a job that the newest rejects would get an earlier one.
    let planner = Planner::new().version(PlanVersion::NEWEST).collect_results(true);
    let plan = planner.plan(&format!("{tables}{queries}")).map_err(|error| format!("{queries}is rejected: {error}"))?;
    let job = Job::start(plan.graph, JobOptions { cores: 1, pin: false, ..JobOptions::default() });
    job.wait().map_err(|error| format!("{queries}fails: {error}"))?;
    for ((query, expected), result) in cases.iter().zip(&plan.results) {
        let actual = rows_of(&result.rows().map_err(|error| format!("{query}\nfails: {error}"))?);
        if actual != *expected {
            return Err(format!("{query}\nexpected {expected:?}\n  actual {actual:?}"));
        }
    }
    Ok(())
}
