//! The same edits over watched folders, with a replay: the result must be that of the new SQL from the start.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use serde_json::json;
use tiderace_engine::error::Code;
use tiderace_engine::plan::Verdict;
use tiderace_engine::{Pipeline, PipelineBuilder, Subscription};
use tiderace_testing::rounds;

use super::model::{CHANGING, Query, Row, Rows, Step, TABLES, net};
use super::{CHANGES, Case, Change, compare, job};
use crate::data::Rng;

const PATIENCE: Duration = Duration::from_secs(20);

/// Where the rows of the query go.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Output {
    View,
    Sink,
}

fn builder(query: &Query, output: Output, cores: usize, folder: &Path) -> PipelineBuilder {
    let watched =
        |format| format!("connector = 'filesystem', format = '{format}', 'source.monitor-interval' = '5 ms', path = '?'");
    let mut sql = job(&query.sql("step"), [&watched("json"), &watched("changelog-json")], "connector = 'memory'");
    for table in TABLES {
        sql = sql.replacen('?', &folder.join(table).display().to_string(), 1);
    }
    if output == Output::View {
        sql = sql.replace("INSERT INTO results", "CREATE MATERIALIZED VIEW v AS");
    }
    Pipeline::builder(&sql).cores(cores).checkpoints(folder.join("checkpoints"))
}

fn write_files(case: &Case, run: usize, folder: &Path) {
    for (table, changes) in case.changes.iter().enumerate() {
        let line = |(id, [k, a, b, time], weight): &Change| {
            let time = time.map(|seconds| format!("1970-01-01 00:00:{seconds:02}"));
            let row = json!({"id": id, "k": k, "a": a, "b": b, "ts": time});
            let record = match weight {
                _ if table != CHANGING => row,
                1 => json!({"op": "+I", "data": row}),
                _ => json!({"op": "-D", "data": row}),
            };
            record.to_string() + "\n"
        };

        let folder = folder.join(TABLES[table]);
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join(".next"), String::from_iter(changes[run * CHANGES..][..CHANGES].iter().map(line))).unwrap();
        fs::rename(folder.join(".next"), folder.join(format!("{run}.json"))).unwrap();
    }
}

fn rows_of(rows: &RecordBatch) -> impl Iterator<Item = Row> {
    let column = |at: usize| rows.column(at).as_primitive::<Int64Type>().iter();
    column(0).zip(column(1)).zip(column(2)).map(|((k, a), b)| [k, a, b, None])
}

/// Lets the job read the files of a run until it has the `expected` rows, and stops it. `rows` are those that a sink has got so far.
fn feed(job: &Pipeline, case: &Case, output: Output, rows: &mut Rows, expected: &Rows) -> Result<(), String> {
    let tables = (0..TABLES.len()).filter(|table| case.old.0.contains(&Step::Table(*table))).count();
    let mut sink = (output == Output::Sink).then(|| job.subscribe("results").unwrap());
    let mut update = |rows: &mut Rows| {
        while let Some(batch) = sink.as_mut().and_then(Subscription::try_next) {
            let batch = batch.map_err(|error| error.to_string())?;
            let changes = rows_of(&batch.rows).enumerate().map(|(at, row)| (row, batch.weight(at)));
            *rows = net(std::mem::take(rows).into_iter().chain(changes));
        }
        if output == Output::View {
            *rows = net(rows_of(&job.rows("v").map_err(|error| error.to_string())?).map(|row| (row, 1)));
        }
        Ok::<_, String>(())
    };

    let began = Instant::now();
    let has_read = || job.progress().sources().filter(|source| source.rows_in >= CHANGES as u64).count() >= tables;
    while began.elapsed() < PATIENCE && !(has_read() && rows == expected) && !job.is_finished() {
        std::thread::sleep(Duration::from_millis(5));
        update(rows)?;
    }

    job.stop().map_err(|error| error.to_string())?;
    update(rows)?;
    compare(rows, std::slice::from_ref(expected))
}

/// Returns the verdict that tells most about the case.
fn check(case: &Case, output: Output) -> Result<Verdict, String> {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let mut rows = Rows::new();

    write_files(case, 0, folder);
    let old = builder(&case.old, output, case.cores[0], folder).start().map_err(|errors| errors.to_string())?;
    feed(&old, case, output, &mut rows, &case.answer(&case.old, 1)).map_err(|problem| format!("before the edit, {problem}"))?;
    drop(old);

    // The replay must end before these.
    write_files(case, 1, folder);
    let new = match builder(&case.new, output, case.cores[1], folder).replay().allow_dropped_state().start() {
        // Nothing may list the rows that a sink would have to take back.
        Err(errors) if output == Output::Sink && errors.0[0].code == Code::CheckpointMismatch => return Ok(Verdict::Refuse),
        started => started.map_err(|errors| errors.to_string())?,
    };

    let reasons = Vec::from_iter(new.verdicts().iter().map(|one| format!("{} {}: {}", one.verdict, one.name, one.reason)));
    let mut expected = case.answer(&case.new, 2);
    let sink_has = |verdict| new.verdicts().iter().any(|one| one.name == "results" && one.verdict == verdict);
    // As when its rows become final: it can't take back those that it has.
    if sink_has(Verdict::Partial) {
        return Ok(Verdict::Partial);
    }
    if sink_has(Verdict::Forward) {
        let earlier = case.answer(&case.new, 1).into_iter().map(|(row, weight)| (row, -weight));
        expected = net(expected.into_iter().chain(earlier).chain(rows.clone()));
    }

    feed(&new, case, output, &mut rows, &expected).map_err(|problem| format!("{problem}\n{}", reasons.join("\n")))?;
    let replays = new.verdicts().iter().any(|one| one.verdict == Verdict::Replay);
    Ok(if replays { Verdict::Replay } else { Verdict::Keep })
}

#[test]
fn a_replay_gives_the_rows_of_the_new_sql_from_the_start() {
    let variable = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seed = variable("TIDERACE_SEED").unwrap_or(1);
    let count = variable("TIDERACE_EDITS").unwrap_or(rounds(24, 200));
    let mut seen = BTreeMap::<String, u64>::new();
    let mut failures = Vec::new();

    for number in variable("TIDERACE_CASE").map_or(0..count, |number| number..number + 1) {
        let case = Case::new(&mut Rng::new(seed << 32 | number));
        let output = if number % 2 == 0 { Output::View } else { Output::Sink };
        match check(&case, output) {
            Ok(verdict) => *seen.entry(verdict.to_string()).or_default() += 1,
            Err(problem) => {
                let [old, new] = [&case.old, &case.new].map(|query| query.sql("step"));
                failures.push(format!(
                    "case {number}, {output:?}, step {}, cores {:?}: {problem}\n{old}\n{new}",
                    case.step, case.cores
                ));
            }
        }
    }

    println!("TIDERACE_SEED={seed}: {seen:?}");
    assert!(failures.is_empty(), "TIDERACE_SEED={seed}: {} of {count} edits fail\n\n{}", failures.len(), failures.join("\n\n"));
    assert!(seen.contains_key("replay") || variable("TIDERACE_CASE").is_some(), "no edit needs a replay");
}
