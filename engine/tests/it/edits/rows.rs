//! Joins, ranks, buffers and views keep their rows on other cores and in edited queries.

use serde_json::{Value, json};
use tiderace_engine::error::Code;
use tiderace_engine::plan::Verdict;

use super::{EditedJob, Run};

/// `t` and `u` only grow; `c` and `d` change.
const TABLES: &str = "
    CREATE TABLE t (id BIGINT, k BIGINT, v INT, s STRING, ms BIGINT, ts AS TO_TIMESTAMP_LTZ(ms, 3),
      WATERMARK FOR ts AS ts - INTERVAL '5' SECOND) WITH ('connector' = 'memory');
    CREATE TABLE u (id BIGINT, k BIGINT, v INT, s STRING, ms BIGINT, ts AS TO_TIMESTAMP_LTZ(ms, 3),
      WATERMARK FOR ts AS ts - INTERVAL '5' SECOND) WITH ('connector' = 'memory');
    CREATE TABLE c (id BIGINT, k BIGINT, v INT, s STRING, ms BIGINT, ts AS TO_TIMESTAMP_LTZ(ms, 3),
      WATERMARK FOR ts AS ts - INTERVAL '15' SECOND) WITH ('connector' = 'memory');
    CREATE TABLE d (id BIGINT, k BIGINT, v INT, s STRING) WITH ('connector' = 'memory');";
const PHASES: i64 = 3;
const PHASE_ROWS: i64 = 100;

/// A job with the views `m0`, `m1`, ….
fn views(queries: &[&str]) -> String {
    let views = queries.iter().enumerate().map(|(at, query)| format!("CREATE MATERIALIZED VIEW m{at} AS {query};\n"));
    format!("{TABLES}\n{}", String::from_iter(views))
}

fn job() -> EditedJob {
    EditedJob::new(&["c", "d"])
}

/// Rows are 100 ms apart, and a little out of order.
fn row(table: i64, id: i64) -> Value {
    let key = Some((id * id + table * id) % 41).filter(|key| *key != 3);
    let ms = 100_000 + id * 100 - id * 7 % 13 * 101 + table;
    json!({"id": id, "k": key, "v": id * (7919 + table) % 101, "s": format!("text {}", id % 3), "ms": ms})
}

/// New rows for all tables. Changing tables also lose a third of the rows of the phase before.
fn feed(run: &Run, phase: i64) {
    let ids = |phase: i64| phase * PHASE_ROWS..(phase + 1) * PHASE_ROWS;
    for (table, name) in (0..).zip(["t", "u", "c", "d"]) {
        let deletes = ids(phase - 1).step_by(3).filter(|id| table >= 2 && *id >= 0).map(|id| (row(table, id), -1));
        run.change(name, &Vec::from_iter(deletes.chain(ids(phase).map(|id| (row(table, id), 1)))));
    }
}

fn final_views(run: Run, count: usize) -> Vec<Vec<String>> {
    let run = run.finish();
    (0..count).map(|at| run.view(&format!("m{at}"))).collect()
}

fn uninterrupted(queries: &[&str]) -> Vec<Vec<String>> {
    let job = job();
    let run = job.start(&views(queries), 1);
    for phase in 0..PHASES {
        feed(&run, phase);
    }
    final_views(run, queries.len())
}

#[track_caller]
fn assert_same(queries: &[&str], found: &[Vec<String>], wanted: &[Vec<String>]) {
    for ((query, found), wanted) in queries.iter().zip(found).zip(wanted) {
        assert!(!wanted.is_empty(), "no rows: {query}");
        assert!(found == wanted, "{} rows instead of {}: {query}", found.len(), wanted.len());
    }
}

const OPERATORS: &[&str] = &[
    "SELECT t.id, u.s FROM t JOIN u ON t.k = u.k",
    "SELECT c.id, d.v FROM c FULL JOIN d ON c.k = d.k AND c.v > d.v",
    "SELECT c.id, d.id AS other FROM c, d WHERE c.v > d.v + 98",
    "SELECT c.id, c.v / (d.v + 1) AS share FROM c JOIN d ON c.id = d.id",
    "SELECT id FROM c WHERE NOT EXISTS (SELECT 1 FROM d WHERE d.v = c.id)",
    "SELECT k FROM c EXCEPT ALL SELECT k FROM d",
    "SELECT v FROM t INTERSECT SELECT id FROM d",
    "SELECT /*+ STATE_TTL('t' = '1 d', 'd' = '1 d') */ t.id, d.v FROM t LEFT JOIN d ON t.k = d.id",
    "SELECT x.id, y.v FROM TUMBLE(t, ts, INTERVAL '7' SECOND) x FULL JOIN TUMBLE(u, ts, INTERVAL '7' SECOND) y
       ON x.k = y.k AND x.window_start = y.window_start AND x.window_end = y.window_end",
    "SELECT t.id, u.v FROM t FULL JOIN u ON t.k = u.k AND u.ts BETWEEN t.ts - INTERVAL '2' SECOND AND t.ts + INTERVAL '4' SECOND",
    "SELECT t.id, u.id AS other FROM t ASOF LEFT JOIN u MATCH_CONDITION (t.ts >= u.ts) ON t.k = u.k",
    "SELECT t.id, u.id AS other FROM t ASOF JOIN u MATCH_CONDITION (NEAREST(t.ts, u.ts)) ON t.k = u.k",
    "SELECT /*+ BROADCAST(r) */ c.id, r.name FROM c JOIN (VALUES (1, 'one'), (2, 'two')) AS r (k, name) ON c.k = r.k",
    "SELECT id, s, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v, id) AS n FROM t QUALIFY n <= 3",
    "SELECT id, RANK() OVER (PARTITION BY k ORDER BY v) AS n FROM c QUALIFY n <= 2",
    "SELECT id FROM TUMBLE(t, ts, INTERVAL '7' SECOND) QUALIFY ROW_NUMBER() OVER (PARTITION BY window_end, k ORDER BY id) = 1",
    "SELECT id, v FROM c ORDER BY v, id LIMIT 20 OFFSET 5",
    "SELECT id FROM t QUALIFY ROW_NUMBER() OVER (PARTITION BY v ORDER BY ts) = 1",
    "SELECT id FROM t QUALIFY ROW_NUMBER() OVER (PARTITION BY v ORDER BY PROCTIME()) = 1",
    "SELECT id FROM t LIMIT 150",
    "SELECT id FROM t ORDER BY ts LIMIT 150",
    "SELECT id, s FROM c WHERE ts > now() - INTERVAL '70000' DAY",
    "SELECT k, s FROM c",
    "SELECT k, sum(v) AS total FROM c GROUP BY k EMIT EVERY INTERVAL '1' DAY",
    "SELECT id, ts FROM c EMIT AFTER WATERMARK",
    "SELECT id, ts FROM t EMIT AFTER WATERMARK",
];

#[test]
fn each_operator_keeps_its_state_on_other_cores() {
    let sql = views(OPERATORS);
    let mut job = job();
    // Not a power of two, so that a core's keys don't end where a prefix of their hashes does.
    job.max_parallelism = 120;

    for (phase, cores) in [(0, 1), (1, 7)] {
        let run = job.start(&sql, cores);
        feed(&run, phase);
        run.stop();
    }

    let run = job.start(&sql, 2);
    feed(&run, 2);
    assert_same(OPERATORS, &final_views(run, OPERATORS.len()), &uninterrupted(OPERATORS));
}

#[test]
fn held_rows_meet_their_retractions_from_other_cores() {
    let sql = format!("{TABLES} CREATE SINK o WITH (${{o}}) AS SELECT id, ts FROM c EMIT AFTER WATERMARK");
    let job = job();
    for (phase, cores) in [(0, 2), (1, 5)] {
        let run = job.start(&sql, cores);
        feed(&run, phase);
        if phase == 0 { run.stop() } else { drop(run.finish()) }
    }

    // No row was released before its delete came, so none is ever retracted.
    let changes = crate::recovery::lines(&job.folder().join("o"));
    assert!(changes.iter().all(|change| change["op"] == "+I"));
    assert_eq!(changes.len(), 200 - 34);
}

#[test]
fn rows_held_under_plan_version_1_meet_their_retractions_on_the_same_cores() {
    let sql = format!("{TABLES} CREATE SINK o WITH (${{o}}) AS SELECT id, ts FROM c EMIT AFTER WATERMARK");
    let is_routed = |run: &Run| {
        let node = run.0.plan().graph.nodes.iter().find(|node| node.name.starts_with("EmitAfterWatermark")).unwrap();
        node.inputs[0].route != tiderace_engine::runtime::graph::Route::Local
    };
    let job = job();
    let first = job.start(&format!("SET 'plan.version' = '1'; {sql}"), 3);
    assert!(!is_routed(&first));

    feed(&first, 0);
    first.stop();
    let second = job.start(&sql, 3);
    assert!(is_routed(&second) && second.verdicts().contains(&Verdict::Convert), "{}", second.0.explain());

    feed(&second, 1);
    drop(second.finish());

    let changes = crate::recovery::lines(&job.folder().join("o"));
    assert!(changes.iter().all(|change| change["op"] == "+I"));
    assert_eq!(changes.len(), 200 - 34);
}

#[test]
fn a_changelog_and_a_keyed_sink_keep_their_rows_on_other_cores_and_with_fewer_columns() {
    let sql = |columns: &str| {
        format!(
            "CREATE TABLE c (id BIGINT, k BIGINT, s STRING, seen AS now()) WITH ('connector' = 'memory');
             CREATE TABLE o (id BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH (${{o}});
             INSERT INTO o SELECT id FROM c;
             CREATE MATERIALIZED VIEW m0 AS SELECT {columns}, seen FROM c;"
        )
    };

    let job = job();
    for (phase, cores) in [(0, 1), (1, 7)] {
        let run = job.start(&sql("k, s"), cores);
        assert!(["RestoreMetadata", "UpsertMaterialize"].iter().all(|kind| run.0.explain().contains(kind)));
        feed(&run, phase);
        run.stop();
    }

    let run = job.start(&sql("s"), 2);
    assert!(run.verdicts().contains(&Verdict::Convert));
    feed(&run, 2);
    let ids = Vec::from_iter((0..PHASES * PHASE_ROWS).filter(|id| *id >= 2 * PHASE_ROWS || id % PHASE_ROWS % 3 > 0));

    // Reading the view fails if a delete got other metadata than its row.
    assert_eq!(final_views(run, 1)[0].len(), ids.len());
    assert_eq!(job.output("o"), ids.iter().map(|id| (format!("id={id}"), 1)).collect());
}

/// Each case is a query, a text in it, and its replacement for the last phase. The edit has `verdict` among its verdicts, and gives
/// the result that the new query would have had all along.
#[track_caller]
fn assert_exact(verdict: Verdict, cases: &[(&str, &str, &str)]) {
    for (old, from, to) in cases {
        assert!(old.contains(from), "{old} lacks {from}");
        let job = job();
        let new = old.replace(from, to);
        let run = job.start(&views(&[old]), 2);
        for phase in 0..PHASES - 1 {
            feed(&run, phase);
        }
        run.stop();

        let run = job.start(&views(&[&new]), 3);
        assert!(run.verdicts().contains(&verdict), "{:?}: {new}", run.0.verdicts());
        feed(&run, PHASES - 1);
        assert_same(&[&new], &final_views(run, 1), &uninterrupted(&[&new]));
    }
}

#[test]
fn joins_convert_their_stored_columns() {
    assert_exact(
        Verdict::Convert,
        &[
            ("SELECT t.id, t.s, u.v FROM t JOIN u ON t.k = u.k", "t.id, ", ""),
            ("SELECT c.id, c.s, d.v FROM c FULL JOIN d ON c.k = d.k AND c.v > d.v", "c.id, ", ""),
            ("SELECT /*+ STATE_TTL('t' = '1 d', 'd' = '1 d') */ t.id, t.s, d.v FROM t JOIN d ON t.k = d.k", "t.id, ", ""),
            (OPERATORS[8], "x.id, y.v", "x.id"),
            (OPERATORS[9], "t.id, u.v", "u.v"),
            (OPERATORS[11], "t.id, ", ""),
        ],
    );
}

#[test]
fn ranks_and_buffers_convert_their_stored_columns() {
    assert_exact(
        Verdict::Convert,
        &[
            (OPERATORS[13], "s, ", ""),
            (OPERATORS[14], "id, ", ""),
            ("SELECT id, s FROM t QUALIFY ROW_NUMBER() OVER (PARTITION BY v ORDER BY ts) = 1", "id, ", ""),
            (OPERATORS[21], "id, ", ""),
            ("SELECT id, s, ts FROM c EMIT AFTER WATERMARK", "id, ", ""),
            ("SELECT id, k, s FROM c", "id, k, s", "s, k"),
        ],
    );
}

#[test]
fn a_stricter_filter_is_run_on_the_rows_of_an_inner_join() {
    assert_exact(Verdict::Convert, &[("SELECT t.v, d.s FROM t JOIN d ON t.k = d.k", "= d.k", "= d.k WHERE t.v > 50")]);
    let job = job();
    let query = "SELECT t.v, u.id FROM t JOIN u ON t.k = u.k AND u.ts BETWEEN t.ts AND t.ts + INTERVAL '9' SECOND";
    let run = job.start(&views(&[query]), 2);
    run.insert("t", &[1, 60, 2, 70].map(|v| json!({"k": 7, "v": v, "ms": 0})));
    run.stop();

    let run = job.start(&views(&[&format!("{query} WHERE t.v > 50")]), 3);
    run.insert("u", &[json!({"id": 3, "k": 7, "ms": 1})]);
    assert_eq!(final_views(run, 1), [["60 3", "70 3"]]);
}

#[test]
fn a_new_reader_is_filled_from_the_state_before_it() {
    let counted = |query: &str| format!("SELECT n % 5 AS r, count(*) AS rows_found FROM ({query}) GROUP BY n % 5");
    let queries = [
        counted("SELECT c.v + d.v AS n FROM c LEFT JOIN d ON c.k = d.k AND c.v > d.v"),
        counted("SELECT k AS n FROM c EXCEPT ALL SELECT k FROM d"),
        counted("SELECT id AS n FROM t QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY v, id) <= 3"),
    ];
    assert_exact(Verdict::Rebuild, &queries.each_ref().map(|query| (query.as_str(), "n % 5", "n % 7")));
}

#[test]
fn a_column_that_is_new_at_its_source_is_null_in_stored_rows() {
    let job = job();
    let query = "SELECT t.id, u.id AS other FROM t JOIN u ON t.k = u.k";
    let run = job.start(&views(&[query]).replacen("s STRING, ", "", 1), 2);
    run.insert("t", &[json!({"id": 1, "k": 7, "s": "old", "ms": 0})]);
    run.stop();

    let run = job.start(&views(&[&query.replace(" FROM", ", t.s FROM")]), 3);
    assert!(run.verdicts().contains(&Verdict::Forward));

    run.insert("t", &[json!({"id": 2, "k": 7, "s": "new", "ms": 0})]);
    run.insert("u", &[json!({"id": 3, "k": 7, "ms": 0})]);
    assert_eq!(final_views(run, 1), [["1 3 ", "2 3 new"]]);
}

#[test]
fn a_join_of_changing_rows_cannot_store_one_more_column() {
    let mut job = job();
    let query = "SELECT c.id, d.v FROM c JOIN d ON c.k = d.k";
    job.allows_dropped_state = true;
    let run = job.start(&views(&[query]), 1);
    feed(&run, 0);
    run.stop();
    let refusal = job.try_start(&views(&[&query.replace("d.v", "d.v, d.s")]), 1).err().unwrap();
    assert_eq!(refusal.0[0].code, Code::CheckpointMismatch, "{refusal}");
}

#[test]
fn a_join_keeps_its_rows_when_its_time_to_live_comes_and_goes() {
    let query = "SELECT t.id, u.v FROM t JOIN u ON t.k = u.k";
    let job = job();
    for (phase, ttl) in (0..).zip(["0", "1 d", "0"]) {
        let settings = format!("SET 'join.state-ttl' = '{ttl}'; SET 'join.state-ttl.retract' = 'false';");
        let run = job.start(&format!("{settings} {}", views(&[query])), 1 + phase as usize);
        assert_eq!(run.verdicts().contains(&Verdict::Forward), phase > 0);
        feed(&run, phase);
        if phase + 1 < PHASES {
            run.stop();
        } else {
            assert_same(&[query], &final_views(run, 1), &uninterrupted(&[query]));
        }
    }
}

#[test]
fn a_new_window_operator_leaves_out_the_windows_that_began_without_it() {
    let old = ["SELECT id FROM t", "SELECT id FROM u"];
    let added = [
        "SELECT x.window_start, x.id, y.id AS other FROM TUMBLE(t, ts, INTERVAL '7' SECOND) x JOIN TUMBLE(u, ts, INTERVAL '7' SECOND) y
           ON x.k = y.k AND x.window_start = y.window_start AND x.window_end = y.window_end",
        "SELECT window_end - INTERVAL '7' SECOND AS window_start, id FROM TUMBLE(t, ts, INTERVAL '7' SECOND)
           QUALIFY ROW_NUMBER() OVER (PARTITION BY window_end ORDER BY id) = 1",
    ];

    let mut job = job();
    let new = [old, added].concat();
    job.allows_dropped_state = true;

    let run = job.start(&views(&old), 1);
    feed(&run, 0);
    run.stop();

    let run = job.start(&views(&new), 2);
    for phase in 1..PHASES {
        feed(&run, phase);
    }

    // The first phase ends at about 110 s, in the window that began at 105 s.
    let mut wanted = uninterrupted(&new);
    for rows in &mut wanted[2..] {
        rows.retain(|row| row.as_str() >= "1970-01-01T00:01:52");
    }
    assert_same(&new, &final_views(run, new.len()), &wanted);
}
