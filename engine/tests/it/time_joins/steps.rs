//! What depends on the order of epochs, and on the size of state.

use tiderace_engine::connect::memory::{MemoryOutput, Timeline};
use tiderace_engine::error::Code;
use tiderace_engine::runtime::JobOptions;

use super::{Net, Row, batch, counted, give, late_rows, net, planned, play, tables};

/// Each step has rows `(id, k, ms)` of a table; a negative id retracts.
type Steps<'s> = &'s [(&'s str, &'s [(i64, i64, i64)])];

fn timeline(steps: Steps<'_>) -> Timeline {
    let mut timeline = Timeline::new(0);
    for (table, given) in steps {
        let rows: Vec<Row> = given.iter().map(|&(id, k, ms)| Row { id: id.abs(), k: Some(k), ms: Some(ms) }).collect();
        give(&mut timeline, table, batch(&rows, 1), given.iter().map(|row| row.0.signum()).collect());
        timeline.move_to(timeline.now_us() + 1_000_000);
    }
    timeline
}

/// The output after the steps, which are a second apart, while the input is still open.
fn so_far(sql: &str, steps: Steps<'_>) -> Net {
    let mut timeline = timeline(steps);
    timeline.stay_open();
    play(planned(&(tables() + sql), 2), &timeline, JobOptions { cores: 2, ..JobOptions::default() }).unwrap().0
}

const INTERVAL: &str = "SELECT a.id, b.id FROM a LEFT JOIN b ON a.k = b.k AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' SECOND";
const TEMPORAL: &str = "SELECT a.id, c.id FROM a LEFT JOIN c FOR SYSTEM_TIME AS OF a.ts ON a.k = c.k";

#[test]
fn pairs_come_out_at_once_and_outer_rows_when_they_can_no_longer_match() {
    let at = |ms| so_far(INTERVAL, &[("a", &[(1, 1, 0), (2, 2, 0), (3, 3, 9000)]), ("b", &[(4, 1, 5), (5, 9, ms)])]);
    assert_eq!(at(1010), counted(["1|4"]));
    assert_eq!(at(1011), counted(["1|4", "2|NULL"]));
    assert_eq!(so_far(INTERVAL, &[("a", &[(1, 1, 0), (3, 3, 9000)])]), Net::new(), "b has no watermark yet");
}

#[test]
fn the_nearest_row_is_known_when_no_nearer_one_can_come() {
    let sql = "SELECT a.id, b.id FROM a ASOF JOIN b MATCH_CONDITION (NEAREST(a.ts, b.ts)) ON a.k = b.k";
    let at = |ms| so_far(sql, &[("a", &[(1, 1, 100), (2, 2, 9000)]), ("b", &[(3, 1, 0), (4, 9, ms)])]);
    assert_eq!((at(209), at(210)), (Net::new(), counted(["1|3"])));
}

#[test]
fn a_changelog_gives_each_row_the_version_of_its_time() {
    let steps: Steps<'_> = &[
        // Key 1: updates in both orders. Key 2: a delete with a time of its own, and a new row. Key 3: a delete without one.
        ("c", &[(11, 1, 100), (-11, 1, 100), (12, 1, 200), (13, 1, 300), (-12, 1, 200)]),
        ("c", &[(21, 2, 100), (-21, 2, 200), (22, 2, 300), (31, 3, 100), (99, 9, 9000)]),
        ("a", &[(1, 1, 99), (2, 1, 100), (3, 1, 299), (4, 1, 300), (5, 2, 199), (6, 2, 200), (7, 2, 300), (8, 3, 150)]),
        // Behind the watermark.
        ("c", &[(-31, 3, 100), (41, 4, 0)]),
        ("a", &[(9, 3, 400), (10, 4, 400), (99, 9, 9000)]),
    ];

    let expected = ["1|NULL", "2|11", "3|12", "4|13", "5|21", "6|NULL", "7|22", "8|31", "9|NULL", "10|41"];
    assert_eq!(so_far(TEMPORAL, steps), counted(expected));
}

#[test]
fn a_version_that_is_filtered_out_ends_the_previous_one() {
    // Key 1 passes again, key 2 doesn't, and key 3 gets its new rows before the old ones are retracted.
    let changes = [
        [(1, 1, 100), (-1, 1, 100), (2, 1, 200), (-2, 1, 200), (3, 1, 300)],
        [(1, 2, 100), (-1, 2, 100), (2, 2, 200), (-2, 2, 200), (2, 2, 300)],
        [(1, 3, 100), (2, 3, 200), (-1, 3, 100), (3, 3, 300), (-2, 3, 200)],
    ]
    .concat();

    let left: Vec<_> = (0..9).map(|n| (n + 1, n / 3 + 1, n % 3 * 100 + 150)).collect();
    let latest = "(SELECT * FROM b QUALIFY row_number() OVER (PARTITION BY k ORDER BY ts DESC) = 1)";
    for (table, from) in [("c", "c"), ("u", "u"), ("b", latest)] {
        let right: Vec<_> = changes.iter().copied().filter(|row| table == "c" || row.0 > 0).collect();
        for (inner, outer) in [("VIEW", "VIEW"), ("STREAM", "VIEW"), ("VIEW", "STREAM"), ("MATERIALIZED VIEW", "STREAM")] {
            let sql = format!(
                "CREATE {inner} r AS SELECT * FROM {from};
                 CREATE {outer} f AS SELECT ts, 6 / (id - 2) AS v, k FROM r WHERE id <> 2 AND s <> '';
                 SELECT a.id, v FROM a JOIN f FOR SYSTEM_TIME AS OF a.ts ON a.k = f.k"
            );
            let steps = timeline(&[(table, &right), ("a", &left)]);
            let rows = play(planned(&(tables() + &sql), 1), &steps, JobOptions::default()).unwrap().0;
            assert_eq!(rows, counted(["1|-6", "3|6", "4|-6", "7|-6", "9|6"]), "{sql}");
        }
    }

    let newest = "CREATE VIEW f AS SELECT * FROM u WHERE id <> 2;
                  SELECT a.id, f.id FROM a LEFT JOIN f FOR SYSTEM_TIME AS OF PROCTIME() ON a.k = f.k";
    let steps: Steps<'_> = &[("u", &[(1, 1, 0)]), ("a", &[(7, 1, 0)]), ("u", &[(2, 1, 0)]), ("a", &[(8, 1, 0)])];
    assert_eq!(so_far(newest, steps), counted(["7|1", "8|NULL"]));
}

#[test]
fn versions_may_be_compared_with_the_clock_except_in_an_or() {
    let latest = "(SELECT * FROM b QUALIFY row_number() OVER (PARTITION BY k ORDER BY ts DESC) = 1)";
    let sql = |from: &str, filter: &str, time: &str| {
        format!(
            "{} CREATE VIEW f AS SELECT * FROM {from} WHERE {filter};
             SELECT a.id, f.id FROM a JOIN f FOR SYSTEM_TIME AS OF {time} ON a.k = f.k",
            tables()
        )
    };

    for filter in ["ts < now() + INTERVAL '1' DAY", "ts > now() - INTERVAL '99' YEAR"] {
        for (time, expected) in [("a.ts", "7|1"), ("PROCTIME()", "7|2")] {
            let steps = timeline(&[("u", &[(1, 1, 100)]), ("u", &[(2, 1, 200)]), ("a", &[(7, 1, 150)])]);
            let rows = play(planned(&sql("u", filter, time), 1), &steps, JobOptions::default()).unwrap().0;
            assert_eq!(rows, counted([expected]), "{filter}, {time}");
        }
    }

    for (from, time) in [("u", "a.ts"), ("u", "PROCTIME()"), ("c", "a.ts"), (latest, "a.ts")] {
        let result = super::Planner::new().plan(&sql(from, "id <> 2 OR ts > now()", time));
        assert!(result.is_err_and(|error| error.to_string().contains("filtered by the current time")), "{from}, {time}");
    }
}

#[test]
fn bounds_are_always_derived_but_in_version_1_only_for_refused_statements_and_their_inputs() {
    const FIRST: &str = "SET 'plan.version' = '1';";

    let join = "SELECT a.id, b.id AS other FROM TUMBLE(a, ts, INTERVAL '1' SECOND) a JOIN TUMBLE(b, ts, INTERVAL '1' SECOND) b
                ON a.window_start = b.window_start";

    // Row 4 comes after its window has closed.
    let steps: Steps<'_> = &[("a", &[(1, 1, 0), (2, 1, 9000)]), ("b", &[(3, 1, 9000)]), ("b", &[(4, 1, 0)])];
    let closed = format!("{join} EMIT ON WINDOW CLOSE");

    let other = format!("CREATE MATERIALIZED VIEW z AS {closed}");
    for sql in [format!("{other}; {join}"), format!("{join}; {other}")] {
        assert_eq!(so_far(&format!("{FIRST}{sql}"), steps), counted(["1|4", "2|3"]), "{sql}");
        assert_eq!(so_far(&sql, steps), counted(["2|3"]), "{sql}");
    }
    assert_eq!(so_far(&format!("{FIRST}CREATE MATERIALIZED VIEW z AS {join}; {closed}"), steps), counted(["2|3"]));

    let chained = "CREATE STREAM x AS SELECT a.ts FROM a JOIN b ON extract(epoch FROM b.ts - a.ts) BETWEEN 0 AND 1;
                   CREATE STREAM y AS SELECT * FROM x;
                   SELECT count(*) FROM y GROUP BY TUMBLE(ts, INTERVAL '1' SECOND)";
    planned(&(tables() + chained), 1);
    planned(&(tables() + FIRST + chained), 1);
}

#[test]
fn a_delete_without_a_time_and_an_insert_are_an_update_until_the_watermark_passes() {
    let with_left_at = |ms| {
        let steps: Steps<'_> = &[
            ("c", &[(11, 1, 100), (99, 9, 200)]),
            ("a", &[(1, 2, ms)]),
            ("c", &[(-11, 1, 100)]),
            ("c", &[(12, 1, 300), (98, 8, 9000)]),
            ("a", &[(2, 1, 250), (3, 1, 300), (4, 9, 9000)]),
        ];
        so_far(TEMPORAL, steps)
    };
    assert_eq!(with_left_at(50), counted(["1|NULL", "2|11", "3|12"]));
    assert_eq!(with_left_at(200), counted(["1|NULL", "2|NULL", "3|12"]));
}

#[test]
fn a_delete_of_a_version_that_was_never_there_fails_unless_lenient() {
    let steps: Steps<'_> = &[("c", &[(-1, 1, 0), (2, 1, 5)]), ("a", &[(3, 1, 9)])];
    let run = |set: &str| play(planned(&(tables() + set + TEMPORAL), 1), &timeline(steps), JobOptions::default());
    assert_eq!(run("").unwrap_err().code, Code::NegativeWeight);
    assert_eq!(run("SET 'consistency' = 'lenient';").unwrap().0, counted(["3|2"]));
}

#[test]
fn by_processing_time_a_row_gets_the_newest_version_and_windows_do_not_wait_for_the_table() {
    let sql =
        "CREATE VIEW j AS SELECT a.id, c.id AS version, a.ts FROM a LEFT JOIN c FOR SYSTEM_TIME AS OF PROCTIME() ON a.k = c.k;
               SELECT id, max(version) FROM TUMBLE(j, ts, INTERVAL '1' SECOND) GROUP BY window_start, window_end, id";

    let steps: Steps<'_> = &[
        ("a", &[(1, 1, 0)]),
        ("c", &[(11, 1, 50)]),
        ("a", &[(2, 1, 0)]),
        ("c", &[(-11, 1, 50), (12, 1, 40)]),
        ("a", &[(3, 1, 0)]),
        ("c", &[(-12, 1, 40)]),
        ("a", &[(4, 1, 0), (5, 1, 9000)]),
    ];
    assert_eq!(so_far(sql, steps), counted(["1|NULL", "2|11", "3|12", "4|NULL"]));

    let counts = "CREATE VIEW n AS SELECT k, count(*) AS n FROM b GROUP BY k;
                  SELECT id, n.n FROM a JOIN n FOR SYSTEM_TIME AS OF PROCTIME() ON a.k = n.k";
    let steps: Steps<'_> = &[("b", &[(7, 1, 0)]), ("a", &[(1, 1, 0)]), ("b", &[(8, 1, 0)]), ("a", &[(2, 1, 0)])];
    assert_eq!(so_far(counts, steps), counted(["1|1", "2|2"]));
}

#[test]
fn an_idle_stream_is_not_late_because_the_other_input_has_no_time_left() {
    let tables = tables().replacen("WITH (", "WITH ('scan.watermark.idle-timeout' = '1 s', ", 1);
    let sql = "CREATE VIEW j AS SELECT a.id, a.ts FROM a JOIN u FOR SYSTEM_TIME AS OF PROCTIME() ON a.k = u.k;
               SELECT count(*) FROM TUMBLE(j, ts, INTERVAL '1' SECOND) GROUP BY window_start, window_end";
    let version: (_, &[_]) = ("u", &[(9, 1, 0)]);
    let steps = timeline(&[version, ("a", &[(1, 1, 0)]), version, version, version, ("a", &[(2, 1, 5)])]);
    assert_eq!(play(planned(&(tables + sql), 1), &steps, JobOptions::default()).unwrap().0, counted(["2"]));
}

#[test]
fn an_interval_of_processing_time_goes_by_the_clock() {
    let sql = "SELECT a.id, b.id FROM (SELECT *, PROCTIME() AS p FROM a) a LEFT JOIN (SELECT *, PROCTIME() AS p FROM b) b
                 ON a.k = b.k AND b.p BETWEEN a.p AND a.p + INTERVAL '1' SECOND";
    let steps: Steps<'_> = &[("a", &[(1, 1, 0), (2, 2, 0)]), ("b", &[(3, 1, 0)]), ("b", &[(4, 2, 0)])];
    assert_eq!(so_far(sql, steps), counted(["1|3", "2|NULL"]));
}

#[test]
fn late_rows_of_both_sides_can_be_kept() {
    for query in [INTERVAL, "SELECT a.id, b.id FROM a ASOF JOIN b MATCH_CONDITION (a.ts >= b.ts) ON a.k = b.k"] {
        let kept = MemoryOutput::default();
        let _name = kept.register("late-at-joins").unwrap();
        let sql = format!(
            "{} CREATE TABLE kept (join_side STRING, id BIGINT, s STRING, watermark TIMESTAMP(3))
                  WITH ('connector' = 'memory', 'name' = 'late-at-joins');
             {query} LATE DATA TO kept",
            tables()
        );

        let steps = timeline(&[("a", &[(1, 1, 1010)]), ("b", &[(2, 1, 1010)]), ("a", &[(3, 1, 999)]), ("b", &[(4, 1, 5)])]);
        let (rows, report) = play(planned(&sql, 1), &steps, JobOptions::default()).unwrap();
        assert_eq!((rows, late_rows(&report)), (counted(["1|2"]), 2));
        assert_eq!(net(kept.net().unwrap()), counted(["left|3|s|1970-01-01T00:00:01", "right|4|s|1970-01-01T00:00:01"]));
    }
}

/// Rows `ids` of a table, a millisecond apart.
fn give_range(timeline: &mut Timeline, table: &str, ids: std::ops::Range<i64>, keys: i64, width: usize) {
    let rows: Vec<Row> = ids.map(|id| Row { id, k: Some(id % keys), ms: Some(id) }).collect();
    give(timeline, table, batch(&rows, width), vec![1; rows.len()]);
}

#[test]
fn a_row_with_very_many_partners_finds_them_all() {
    for join in
        ["JOIN b ON a.k = b.k AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' HOUR", "ASOF JOIN b ON a.k = b.k AND a.ts <= b.ts"]
    {
        let mut timeline = Timeline::new(0);
        give_range(&mut timeline, "a", 0..30_000, 1, 0);
        give_range(&mut timeline, "b", 30_000..30_001, 1, 0);
        let job = planned(&format!("{} SELECT count(*), sum(a.id) FROM a {join}", tables()), 1);
        assert_eq!(play(job, &timeline, JobOptions::default()).unwrap().0, counted(["30000|449985000"]), "{join}");
    }
}

#[test]
fn keys_of_a_megabyte_and_rows_of_any_weight() {
    for join in ["JOIN b ON a.s = b.s AND a.ts = b.ts", "ASOF JOIN b ON a.s = b.s AND a.ts >= b.ts"] {
        let mut timeline = Timeline::new(0);
        give(&mut timeline, "a", batch(&[Row { id: 7, k: None, ms: Some(1) }], 1 << 20), vec![2]);
        give_range(&mut timeline, "b", 0..2, 1, 1 << 20);
        let job = planned(&format!("{} SELECT a.id, b.id FROM a {join}", tables()), 1);
        assert_eq!(play(job, &timeline, JobOptions::default()).unwrap().0, counted(["7|1", "7|1"]), "{join}");
    }
}

/// 20 MB per side in 8 MiB: it fits if both sides advance together, and needs a directory if one comes after the other.
#[test]
fn state_is_cleaned_and_may_be_larger_than_memory() {
    for join in [
        "LEFT JOIN b ON a.k = b.k AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '0.1' SECOND",
        "ASOF JOIN b ON a.k = b.k AND a.ts >= b.ts",
    ] {
        let sql = format!("{} SELECT count(*), count(*) FILTER (WHERE a.id = b.id AND a.s = b.s) FROM a {join}", tables());
        let run = |in_step: bool, state_directory| {
            let mut steps: Vec<_> = (0..100).flat_map(|step| [("a", step), ("b", step)]).collect();
            if !in_step {
                steps.sort_unstable();
            }
            let mut timeline = Timeline::new(0);
            for (table, step) in steps {
                give_range(&mut timeline, table, step * 100..(step + 1) * 100, 200, 2000);
            }
            play(planned(&sql, 1), &timeline, JobOptions { memory_bytes: 8 << 20, state_directory, ..JobOptions::default() })
        };

        let expected = counted(["10000|10000"]);
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(run(true, None).unwrap().0, expected, "{join}");
        assert_eq!(run(false, None).unwrap_err().code, Code::MemoryExceeded, "{join}");
        assert_eq!(run(false, Some(folder.path().to_owned())).unwrap().0, expected, "{join}");
    }
}

#[test]
fn explain_says_what_each_join_keeps() {
    let queries = [
        INTERVAL,
        TEMPORAL,
        "SELECT a.id, b.id FROM a ASOF JOIN b MATCH_CONDITION (a.ts < b.ts) ON a.k = b.k WHERE a.id > 0 AND b.id > 0",
        "SELECT b.id, p.* FROM a TEMPORAL PROBE JOIN b ON a.k = b.k TIMESTAMPS (a.ts, b.ts) RANGE FROM -5s TO 30s STEP 5s AS p",
        "SELECT a.id, name FROM a JOIN d FOR SYSTEM_TIME AS OF PROCTIME() ON a.k % 10 = d.k AND name <> a.s",
    ];

    let names = "CREATE TABLE d (k INT, name STRING) WITH ('connector' = 'filesystem', 'path' = 'unread', 'format' = 'csv');";
    let sql = tables() + names + &queries.map(|query| format!("EXPLAIN {query};")).concat();
    insta::assert_snapshot!("explain", planned(&sql, 1).texts.join("\n"));
}
