//! When matches are emitted, how much state they take, and what edits do to it.

use serde_json::{Value, json};
use tiderace_engine::error::Code;
use tiderace_engine::plan::Verdict;
use tiderace_engine::runtime::JobReport;

use super::TABLE;
use crate::edits::EditedJob;
use crate::late::{self, late_total};

fn view(clause: &str) -> String {
    format!(
        "{TABLE} CREATE MATERIALIZED VIEW m AS SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES {clause})"
    )
}

/// Rows of one key, a millisecond apart.
fn rows(k: i64, from_ms: i64, values: impl IntoIterator<Item = i64>) -> Vec<Value> {
    (from_ms..).zip(values).map(|(ms, v)| json!({"id": ms, "k": k, "v": v, "ms": ms})).collect()
}

#[test]
fn a_timeout_releases_the_matches_that_waited_for_it() {
    for (pattern, expected) in [("A B+", &["1 0 2"][..]), ("A B+ A | B", &["1 1 1", "1 2 2"])] {
        let job = EditedJob::new(&[]);
        let clause =
            format!("FIRST(id) AS f, id AS l PATTERN ({pattern}) WITHIN INTERVAL '1' SECOND DEFINE A AS v = 1, B AS v = 2");
        let run = job.start(&view(&clause), 2);
        run.insert("t", &[rows(1, 0, [1, 2, 2]), rows(2, 1004, [0])].concat());
        assert_eq!(run.view("m"), [""; 0], "{pattern}");
        run.insert("t", &rows(2, 1005, [0]));
        assert_eq!(run.view("m"), expected, "{pattern}");
    }
}

#[test]
fn late_rows_are_counted_and_kept() {
    let sql = "INSERT INTO out SELECT * FROM t MATCH_RECOGNIZE (ORDER BY ts MEASURES A.ts AS w, count(*) AS n
        PATTERN (A B) DEFINE A AS k = 1) LATE DATA TO late";
    let (changes, late, report) = late::run("pattern-late", &[&[-1, -2], &[21], &[-3], &[20]], sql);
    assert_eq!(Vec::from_iter(changes.iter().map(|(_, row)| row)), ["-2s 2", "20s 2"]);
    assert_eq!((late, late_total(&report)), (vec!["1 -3s 19s".to_owned()], 1));
}

/// The job's clock advances a millisecond per row.
#[test]
fn within_counts_processing_time_if_that_is_the_order() {
    let mut batches: Vec<&[i64]> = vec![&[1]; 400];
    batches.insert(0, &[0]);
    batches.push(&[2]);

    for (within, matches) in [("'0.1' SECOND", 0), ("'1' DAY", 1)] {
        let sql = format!(
            "INSERT INTO out SELECT * FROM (SELECT *, PROCTIME() AS pt FROM t) MATCH_RECOGNIZE (ORDER BY pt, ts
             MEASURES A.ts AS w, count(*) AS n PATTERN (A B+? C) WITHIN INTERVAL {within} DEFINE A AS SECOND(ts) = 0, C AS SECOND(ts) = 2)"
        );
        assert_eq!(late::run("pattern-arrival", &batches, &sql).0.len(), matches, "{within}");
    }
}

/// Each row starts an attempt. If they advanced separately, they would exceed the limit.
#[test]
fn attempts_with_the_same_future_count_once() {
    for (rest, length) in [
        ("(A+ B) DEFINE A AS v > 0", 15_001),
        ("(A+ B) WITHIN INTERVAL '12' SECOND DEFINE A AS v > 0", 12_000),
        ("(A X* B) WITHIN INTERVAL '12' SECOND DEFINE A AS v % 10 > 2", 11_999),
        ("((A A A A A A A)+ B) WITHIN INTERVAL '12' SECOND DEFINE A AS v > 0", 11_999),
        ("(A+ B) DEFINE A AS v > coalesce(LAST(A.v, 1), 0)", 15_001),
    ] {
        let job = EditedJob::new(&[]);
        let run = job.start(&view(&format!("count(*) AS n PATTERN {rest}, B AS v = 0")), 1);
        run.insert("t", &rows(1, 0, (1..=15_000).chain([0])));
        assert_eq!(run.finish().view("m"), [format!("1 {length}")], "{rest}");
    }
}

#[test]
fn more_partitions_than_advance_together() {
    let job = EditedJob::new(&[]);
    let run = job.start(&view("sum(B.v) AS n PATTERN (A B+) DEFINE B AS B.v > A.v"), 1);
    run.insert("t", &Vec::from_iter((1000..6000).flat_map(|k| rows(k, 0, [k + 1, k, k + 1, k + 2]))));
    assert_eq!(run.finish().view("m"), Vec::from_iter((1000..6000).map(|k| format!("{k} {}", 2 * k + 3))));
}

/// How many rows were rejected as the start of a match.
fn rejected_attempts(report: &JobReport) -> u64 {
    let counts = report.progress.nodes.iter().flat_map(|node| &node.rejected);
    counts.filter(|(code, _)| *code == Code::PatternFailed).map(|(_, count)| count).sum()
}

/// Each row of a power of two doubles the partial matches of every attempt.
const DOUBLING: &str = "FIRST(id) AS f, count(*) AS n PATTERN ((A | B)+ C) DEFINE C AS v < 0 AND coalesce(sum(A.v), 0) >= 0";

#[test]
fn too_many_partial_matches_fail_the_job_by_default() {
    let job = EditedJob::new(&[]);
    let run = job.start(&view(DOUBLING), 1);
    run.0.input("t").unwrap().push_rows(&rows(1, 0, (0..14).map(|bit| 1 << bit))).unwrap();
    let error = run.0.finish().unwrap_err();
    assert!(error.code == Code::PatternFailed && error.message.contains("10000 partial matches"), "{error}");
}

/// An attempt with `n` rows has `3 * 2^n` partial matches, so the ten youngest fit in the limit.
#[test]
fn a_busy_key_loses_only_its_oldest_attempts_under_skip_and_dead_letter() {
    for policy in ["skip", "dead_letter(bad)"] {
        let job = EditedJob::new(&[]);
        let bad = "CREATE TABLE bad (code STRING, raw STRING) WITH (${o});";
        let run = job.start(&format!("SET 'on_error' = '{policy}'; {bad} {}", view(DOUBLING)), 1);
        let busy = rows(1, 0, (0..14).map(|bit| 1 << bit).chain([-1]));
        run.insert("t", &[busy, rows(2, 0, [1, 2, -1])].concat());
        let report = run.0.finish().unwrap();
        let rejected = rejected_attempts(&report);
        assert_eq!(run.view("m"), ["1 4 11", "2 0 3"], "{policy}");
        assert_eq!(rejected, 4, "{policy}");
        assert!(policy == "skip" || job.output("o").len() == 4, "{:?}", job.output("o"));
    }
}

#[test]
fn partial_matches_with_too_many_bytes_follow_the_row_policy() {
    let long = "(SELECT *, repeat('x', 1000000) || CAST(v AS STRING) AS text FROM t)";
    let sql =
        view("A.id AS f PATTERN (A X*? B) DEFINE B AS B.text = A.text").replace("FROM t MATCH", &format!("FROM {long} MATCH"));
    for policy in ["fail", "skip"] {
        let job = EditedJob::new(&[]);
        let run = job.start(&format!("SET 'on_error' = '{policy}'; {sql}"), 1);
        run.0.input("t").unwrap().push_rows(&rows(1, 0, (0..20).chain([19]))).unwrap();
        match run.0.finish() {
            Ok(report) => {
                assert!(policy == "skip" && rejected_attempts(&report) > 0);
                assert_eq!(run.view("m"), ["1 19"]);
            }
            Err(error) => assert!(policy == "fail" && error.message.contains("16 MiB"), "{error}"),
        }
    }
}

#[test]
fn conditions_and_measures_that_fail_follow_the_row_policy() {
    for (clause, code, expected) in [
        ("B.v AS n PATTERN (A B) DEFINE B AS B.v / A.v = 0", Code::DivisionByZero, "1 1"),
        ("sum(1 / B.v) AS n PATTERN (B) DEFINE B AS v < 2", Code::DivisionByZero, "1 1"),
        ("sum(v) AS n AFTER MATCH SKIP TO NEXT ROW PATTERN (A B) DEFINE A AS v > 0", Code::Overflow, "1 3"),
        ("B.v AS n AFTER MATCH SKIP TO B PATTERN (A B?) DEFINE B AS v = 2", Code::PatternFailed, "1 2"),
    ] {
        for policy in ["fail", "skip"] {
            let job = EditedJob::new(&[]);
            let run = job.start(&format!("SET 'on_error' = '{policy}'; {}", view(clause)), 1);
            run.0.input("t").unwrap().push_rows(&rows(1, 0, [0, i64::MAX, 1, 2])).unwrap();
            let result = run.0.finish().map(|_| run.view("m")).map_err(|error| error.code);
            assert_eq!(result, if policy == "fail" { Err(code) } else { Ok(vec![expected.to_owned()]) }, "{clause}");
        }
    }
}

#[test]
fn partial_matches_survive_an_edit_unless_it_changes_what_matches() {
    let before = format!(
        "{TABLE} CREATE SINK o WITH (${{o}}) AS SELECT n FROM t MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts
         MEASURES sum(small.v) + FIRST(id) AS n PATTERN (small{{2}} large) WITHIN INTERVAL '1' HOUR
         DEFINE small AS v < 10, large AS v > max(small.v) * 5)"
    );

    for (from, to, expected) in [
        ("small", "tiny", Some("n=107")),
        ("sum(", "min(", Some("n=103")),
        (" + FIRST(id)", "", Some("n=7")),
        ("{2}", "+", None),
        ("v < 10", "v < 11", None),
        ("* 5", "* 6", None),
        ("max(", "min(", None),
        ("HOUR", "DAY", None),
        ("PATTERN", "AFTER MATCH SKIP TO NEXT ROW PATTERN", None),
    ] {
        let mut job = EditedJob::new(&[]);
        let after = before.replace(from, to);
        let run = job.start(&before, 2);
        run.insert("t", &[rows(1, 100, [3, 4]), rows(1, 200, [50])].concat());
        run.stop();

        if expected.is_none() {
            assert!(job.try_start(&after, 3).is_err(), "{to}");
            job.allows_dropped_state = true;
        }

        let run = job.start(&after, 3).finish();
        assert_eq!(run.verdicts().contains(&Verdict::Partial), expected.is_none(), "{to}");
        assert_eq!(Vec::from_iter(job.output("o").keys().map(String::as_str)), expected.as_slice(), "{to}");
    }
}
