//! Groups, windows, sessions, `OVER` and their times to live, on other cores and under edited SQL.

use std::fs;
use std::ops::Range;
use std::process::Command;

use serde_json::{Value, json};
use tiderace_engine::Pipeline;
use tiderace_engine::plan::Verdict;

use super::{EditedJob, Net, Run};

const TABLES: &str = "
    CREATE TABLE t (k INT, j INT, v INT, f DOUBLE, s STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)
        WITH ('connector' = 'memory');
    CREATE TABLE c (k INT, j INT, v INT, f DOUBLE, s STRING, ts TIMESTAMP(3)) WITH ('connector' = 'memory');";
const PHASE_ROWS: usize = 120;
const PHASES: usize = 3;

/// Four rows a second, in order.
fn row(at: usize) -> Value {
    let mixed = (at + 1).wrapping_mul(0x9E37_79B9) >> 7;
    let f = [0.25, 1e30, -3.5, 1e-20][mixed / 5 % 4];
    let s = format!("{}{}", mixed % 7, " is long".repeat(mixed % 3));
    let ts = format!("2026-01-01 00:{:02}:{:02}.{:03}", at / 240, at / 4 % 60, at % 4 * 250);
    json!({"k": mixed % 23, "j": mixed / 23 % 3, "v": (!at.is_multiple_of(9)).then_some(mixed / 69 % 11), "f": f, "s": s, "ts": ts})
}

/// Each phase also deletes some rows of the one before from `c`.
fn feed(run: &Run, phase: usize) {
    let rows = phase * PHASE_ROWS..(phase + 1) * PHASE_ROWS;
    run.insert("t", &Vec::from_iter(rows.clone().map(row)));
    let deletes = rows.clone().filter(|at| at % 3 == 0).filter_map(|at| Some((row(at.checked_sub(PHASE_ROWS)?), -1)));
    run.change("c", &Vec::from_iter(rows.map(|at| (row(at), 1)).chain(deletes)));
}

fn finish(run: Run, phases: Range<usize>) -> Run {
    for phase in phases {
        feed(&run, phase);
    }
    run.finish()
}

/// Each query is a view of one job, which runs a phase on each number of cores.
fn check_rescales(queries: &[&str], max_parallelism: u32, cores: [usize; PHASES], settings: &[(&str, &str)]) {
    let views = queries.iter().enumerate().map(|(at, query)| format!("CREATE MATERIALIZED VIEW v{at} AS {query};"));
    let sql = TABLES.to_owned() + &String::from_iter(views);
    let plain = EditedJob::new(&["c"]);
    let mut job = EditedJob::new(&["c"]);
    job.max_parallelism = max_parallelism;
    job.settings = settings.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();

    for (phase, cores) in cores[..PHASES - 1].iter().enumerate() {
        let run = job.start(&sql, *cores);
        feed(&run, phase);
        run.stop();
    }

    let run = finish(job.start(&sql, cores[PHASES - 1]), PHASES - 1..PHASES);
    let plain = finish(plain.start(&sql, 1), 0..PHASES);
    for (at, query) in queries.iter().enumerate() {
        let expected = plain.view(&format!("v{at}"));
        assert!(!expected.is_empty(), "{query}");
        assert_eq!(run.view(&format!("v{at}")), expected, "{query}");
    }
}

const GROUPS: &[&str] = &[
    "SELECT k, count(*) n, sum(f) a, max(s) b, count(DISTINCT v) d, array_agg(s ORDER BY s) l, approx_distinct(s) e FROM t GROUP BY k",
    "SELECT k, sum(f) a, max(s) b, min(v) m, count(DISTINCT s) d FROM c GROUP BY k",
    "SELECT count(*) n, sum(f) a, max(s) b FROM t",
    "SELECT count(DISTINCT v) d, sum(DISTINCT k) e FROM t",
    "SELECT max(s) b, count(DISTINCT v) d FROM c",
    "SELECT k % 2 AS x, count(DISTINCT s) d FROM c GROUP BY k % 2",
    "SELECT k, j, count(*) n, max(s) b FROM t GROUP BY ROLLUP (k, j)",
    "SELECT j, count(*) n FROM t WHERE v > 100 GROUP BY ROLLUP (j)",
    "SELECT DISTINCT k, j FROM c",
    "SELECT /*+ STATE_TTL('t' = '1 d') */ j, max(s) b, count(DISTINCT k) d FROM t GROUP BY j",
    "SELECT /*+ STATE_TTL('c' = '1 d') */ k, j, max(s) b FROM c GROUP BY k, j",
];

const OVER_TIME: &[&str] = &[
    "SELECT k, window_start w, max(s) b, count(DISTINCT v) d FROM TUMBLE(t, ts, INTERVAL '25' SECOND) GROUP BY k, window_start, window_end",
    "SELECT window_start w, sum(f) a FROM TUMBLE(t, ts, INTERVAL '25' SECOND) GROUP BY window_start, window_end",
    "SELECT k, window_end w, sum(f) a, max(s) b FROM HOP(t, ts, INTERVAL '5' SECOND, INTERVAL '20' SECOND) GROUP BY k, window_start, window_end",
    "SELECT k, window_end w, count(*) n FROM CUMULATE(t, ts, INTERVAL '10' SECOND, INTERVAL '50' SECOND) GROUP BY k, window_start, window_end",
    "SELECT k, window_start w, count(*) n FROM TUMBLE(t, ts, INTERVAL '25' SECOND) GROUP BY k, window_start, window_end
        EMIT CHANGES ALLOW LATENESS INTERVAL '20' SECOND",
    "SELECT k, window_start w, max(s) b FROM TABLE(SESSION(TABLE t PARTITION BY k, DESCRIPTOR(ts), INTERVAL '6' SECOND))
        GROUP BY k, window_start, window_end",
    "SELECT k, window_start w, count(DISTINCT v) d FROM TABLE(SESSION(TABLE t PARTITION BY k, DESCRIPTOR(ts), INTERVAL '6' SECOND))
        GROUP BY k, window_start, window_end",
    "SELECT k, ts, max(s) OVER (PARTITION BY k ORDER BY ts) b, lag(v) OVER (PARTITION BY k ORDER BY ts) l,
        min(s) OVER (PARTITION BY k ORDER BY ts ROWS 2 PRECEDING) m FROM t",
    "SELECT ts, sum(f) OVER (ORDER BY ts RANGE INTERVAL '3' SECOND PRECEDING) a FROM t",
    "SELECT k, ts, rank() OVER (PARTITION BY k ORDER BY v) r, sum(v) OVER (PARTITION BY k ORDER BY v) a FROM c",
];

#[test]
fn groups_go_on_with_other_cores() {
    check_rescales(GROUPS, 256, [1, 7, 2], &[]);
    check_rescales(GROUPS, 120, [7, 1, 3], &[]);
}

#[test]
fn groups_in_two_phases_go_on_with_other_cores() {
    check_rescales(GROUPS, 120, [2, 7, 1], &[("engine.aggregate-phases", "two")]);
}

#[test]
fn windows_sessions_and_over_go_on_with_other_cores() {
    check_rescales(OVER_TIME, 256, [1, 7, 2], &[]);
    check_rescales(OVER_TIME, 120, [7, 2, 3], &[]);
}

/// Format 1 numbers sets and long values by core, and has sums of two doubles.
#[test]
fn groups_of_format_1_go_on_with_other_cores() {
    for (name, cores) in [("groups", 7), ("sets", 3)] {
        let job = format!("{}/../compat/1/stored/{name}", env!("CARGO_MANIFEST_DIR"));
        let scratch = tempfile::tempdir().unwrap();
        let read = |file: &str| fs::read_to_string(format!("{job}/{file}")).unwrap();
        let answer = |cores: usize, folder: &str| {
            let folder = scratch.path().join(folder);
            fs::create_dir(&folder).unwrap();
            assert!(
                Command::new("tar")
                    .arg("-xzf")
                    .arg(format!("{job}/killed.tar.gz"))
                    .arg("-C")
                    .arg(&folder)
                    .status()
                    .unwrap()
                    .success()
            );

            let builder = Pipeline::builder(&read("job.sql")).variable("events", "60000").cores(cores);
            let run = Run(builder.checkpoints(folder.join("checkpoints")).start().unwrap());
            run.0.wait().unwrap();
            Vec::from_iter(read("views").lines().map(|view| run.view(view)))
        };
        assert_eq!(answer(cores, "rescaled"), answer(if name == "groups" { 2 } else { 1 }, "unchanged"), "{name}");
    }
}

fn sink(tables: &str, query: &str) -> String {
    format!("{tables} CREATE SINK o WITH (${{o}}) AS {query};")
}

/// Runs the first phase under `old` and the others under `new`. Returns the verdicts and the output.
fn edit(old: &str, new: &str, allows_dropped_state: bool) -> (Vec<Verdict>, Net) {
    let mut job = EditedJob::new(&["c"]);
    let run = job.start(old, 2);
    feed(&run, 0);
    run.stop();
    job.allows_dropped_state = allows_dropped_state;

    let run = job.start(new, 3);
    let verdicts = run.verdicts();
    drop(finish(run, 1..PHASES));
    (verdicts, job.output("o"))
}

fn undisturbed(sql: &str, phases: Range<usize>) -> Net {
    let job = EditedJob::new(&["c"]);
    drop(finish(job.start(sql, 1), phases));
    job.output("o")
}

/// After an edit, a view of the query must have the rows that it has without one. Each version is its tables and its query.
fn check_converts(old: (&str, &str), new: (&str, &str)) {
    let [old, new] = [old, new].map(|(tables, query)| format!("{tables} CREATE MATERIALIZED VIEW m AS {query};"));
    let job = EditedJob::new(&["c"]);
    let plain = EditedJob::new(&["c"]);
    let run = job.start(&old, 2);
    feed(&run, 0);
    run.stop();

    let run = job.start(&new, 3);
    assert!(run.verdicts().contains(&Verdict::Convert), "{:?}: {new}", run.verdicts());
    assert_eq!(finish(run, 1..PHASES).view("m"), finish(plain.start(&new, 1), 0..PHASES).view("m"), "{new}");
}

#[test]
fn edited_groups_have_the_rows_of_the_new_query() {
    let edits = [
        (
            "SELECT k, sum(f) a, max(s) b, count(DISTINCT v) d FROM t GROUP BY k",
            "SELECT k, count(DISTINCT v) d, max(s) b FROM t GROUP BY k",
        ),
        ("SELECT k, sum(v) a FROM t GROUP BY k", "SELECT k, avg(v) m, count(v) n, count(*) r FROM t GROUP BY k"),
        ("SELECT k, min(s) a, avg(f) b FROM c GROUP BY k", "SELECT k, max(s) z, sum(f) b FROM c GROUP BY k"),
        ("SELECT count(DISTINCT s) a, count(DISTINCT v) d FROM t", "SELECT count(DISTINCT v) d FROM t"),
        ("SELECT k, j, sum(v) a, max(s) b FROM t GROUP BY ROLLUP (k, j)", "SELECT k, j, max(s) b FROM t GROUP BY ROLLUP (k, j)"),
        (
            "SELECT k, v, rank() OVER (PARTITION BY k ORDER BY v) r FROM c",
            "SELECT k, v, sum(v) OVER (PARTITION BY k ORDER BY v) a FROM c",
        ),
    ];

    for (old, new) in edits {
        check_converts((TABLES, old), (TABLES, new));
    }
}

#[test]
fn keys_and_values_of_groups_can_be_widened() {
    let query = "SELECT k, sum(v) a, min(v) m, count(DISTINCT v) d, arg_max(s, v) b FROM t GROUP BY k";
    check_converts((TABLES, query), (&TABLES.replace(" INT,", " BIGINT,"), query));
}

#[test]
fn a_new_aggregate_counts_from_the_edit_on() {
    let [old, new, added] = ["count(v) n", "count(v) n, avg(v) a, max(v) m", "avg(v) a, max(v) m"]
        .map(|calls| sink(TABLES, &format!("SELECT k, {calls} FROM t GROUP BY k")));
    let (verdicts, output) = edit(&old, &new, true);
    assert!(verdicts.contains(&Verdict::Partial), "{verdicts:?}");
    assert!(output.values().all(|weight| *weight == 1), "{output:?}");

    let only = |names: &[&str]| -> Net {
        let row = |row: &String| Vec::from_iter(row.split(' ').filter(|cell| names.contains(&&cell[..1]))).join(" ");
        output.keys().map(|cells| (row(cells), 1)).collect()
    };
    assert_eq!(only(&["k", "n"]), undisturbed(&old, 0..PHASES));
    assert_eq!(only(&["k", "a", "m"]), undisturbed(&added, 1..PHASES));
}

#[test]
fn a_new_aggregate_is_null_in_open_windows() {
    let [old, new] = ["count(v) n", "count(v) n, max(v) x"].map(|calls| {
        sink(
            TABLES,
            &format!("SELECT window_start w, {calls} FROM TUMBLE(t, ts, INTERVAL '20' SECOND) GROUP BY window_start, window_end"),
        )
    });

    let (verdicts, output) = edit(&old, &new, false);
    assert!(verdicts.contains(&Verdict::Forward), "{verdicts:?}");

    // The first window had closed, and the second was open.
    let is_early = |row: &str| row.contains("00:00:00") || row.contains("00:00:20");
    let expected = undisturbed(&new, 0..PHASES).into_iter().map(|(row, weight)| match row.split_once(" x=") {
        Some((without, _)) if is_early(&row) => (without.to_owned(), weight),
        _ => (row, weight),
    });
    assert_eq!(output, expected.collect());
}

#[test]
fn open_windows_and_sessions_survive_a_dropped_aggregate() {
    let windows = [
        "HOP(t, ts, INTERVAL '5' SECOND, INTERVAL '20' SECOND)",
        "TABLE(SESSION(TABLE t PARTITION BY k, DESCRIPTOR(ts), INTERVAL '6' SECOND))",
    ];
    for windows in windows {
        let [old, new] = ["count(DISTINCT v) z, max(s) b, sum(f) a", "sum(f) a, max(s) b"].map(|calls| {
            sink(TABLES, &format!("SELECT k, window_start w, {calls} FROM {windows} GROUP BY k, window_start, window_end"))
        });
        let (verdicts, output) = edit(&old, &new, false);
        assert!(verdicts.contains(&Verdict::Convert), "{verdicts:?}: {new}");
        let output = output.iter().map(|(row, weight)| (row.split(" z=").next().unwrap().to_owned(), *weight));
        assert_eq!(output.collect::<Net>(), undisturbed(&new, 0..PHASES), "{new}");
    }
}

#[test]
fn a_time_to_live_comes_and_goes_without_losing_groups() {
    let [none, day, week] = ["", "/*+ STATE_TTL('t' = '1 d') */", "/*+ STATE_TTL('t' = '7 d') */"]
        .map(|hint| sink(TABLES, &format!("SELECT {hint} k, max(s) b, count(DISTINCT v) d FROM t GROUP BY k")));
    let expected = undisturbed(&none, 0..PHASES);
    for (old, new) in [(&none, &day), (&day, &week), (&day, &none)] {
        let (verdicts, output) = edit(old, new, false);
        assert!(verdicts.contains(&Verdict::Forward), "{verdicts:?}: {new}");
        assert_eq!(output, expected, "{new}");
    }
}

#[test]
fn a_new_window_leaves_out_the_windows_that_had_begun() {
    let view = "CREATE MATERIALIZED VIEW m AS SELECT k, count(*) n, max(ts) latest FROM t GROUP BY k;";
    let windows = "SELECT window_start w, count(*) n FROM HOP(t, ts, INTERVAL '10' SECOND, INTERVAL '20' SECOND) GROUP BY window_start, window_end";
    let old = format!("{TABLES}{view}");
    let new = sink(&format!("{TABLES}{view}"), windows);
    let mut expected = undisturbed(&new, 0..PHASES);
    expected
        .retain(|row, _| row.split_once("w=").is_some_and(|(_, start)| start.starts_with("2026") && start[11..] >= *"00:00:30"));
    assert_eq!(expected.len(), 6);
    assert_eq!(edit(&old, &new, true).1, expected);
}

#[test]
fn a_conversion_that_changes_which_results_overflow_is_refused() {
    let queries = [
        "SELECT k, # FROM b GROUP BY k",
        "SELECT k, # FROM TUMBLE(b, ts, INTERVAL '1' HOUR) GROUP BY k, window_start, window_end EMIT CHANGES",
    ];
    for query in queries {
        let sql = |calls: &str| {
            let table =
                "CREATE TABLE b (k INT, v BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'memory');";
            format!("SET 'on_error' = 'skip'; {table} CREATE MATERIALIZED VIEW m AS {};", query.replace('#', calls))
        };

        let job = EditedJob::new(&[]);
        let large = json!({"k": 1, "v": i64::MAX, "ts": "2026-01-01 00:00:00"});
        let overflows = sql("count(*) n, sum(v) s");
        let fits = sql("count(*) n");
        let run = job.start(&overflows, 1);
        run.insert("b", &[large.clone(), large]);
        assert!(run.view("m").is_empty());

        run.stop();
        let refusal = job.try_start(&fits, 1).err().unwrap();
        assert!(refusal.0[0].message.contains("too large for its type in only one"), "{query}: {refusal}");
        job.start(&overflows, 1).stop();
    }
}
