//! A target that is written by key holds a current row of the query for each key, and no other key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use proptest::collection::vec;
use proptest::prelude::*;
use tiderace_engine::error::{Code, Result};
use tiderace_engine::plan::{ExplainFormat, Planner};
use tiderace_engine::{InputBatch, Pipeline, PipelineBuilder};

use super::target::{Rows, Target, connectors};

/// A table, a weight, and the columns `id` and `v`.
type Change = (&'static str, i64, i64, i64);

/// `l` and `r` are changelogs, `events` only appends, `again` and `latest` give upserts.
const TABLES: &str = "SET 'engine.tick' = '5 ms';
    CREATE TABLE l (id BIGINT, v BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'memory');
    CREATE TABLE r (id BIGINT, v BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'memory');
    CREATE TABLE events (id BIGINT, v BIGINT) WITH ('connector' = 'memory');";
const UPSERTS: [(&str, &str); 2] = [("again", "earliest-offset"), ("latest", "latest-offset")];

fn job(target: &str, statements: &str) -> PipelineBuilder {
    let mut sql = format!("{TABLES} {target}");
    for (name, mode) in UPSERTS.iter().filter(|(name, _)| statements.contains(name)) {
        sql += &format!(
            "CREATE TABLE {name} (id BIGINT, v BIGINT, PRIMARY KEY (id) NOT ENFORCED)
             WITH ('connector' = 'memory', 'scan.startup.mode' = '{mode}');"
        );
    }

    let read =
        ["l", "r", "again", "latest"].into_iter().filter(|name| statements.split([' ', ';', ')']).any(|word| word == *name));
    read.fold(Pipeline::builder(&(sql + statements)).connectors(connectors()).cores(2), PipelineBuilder::changelog)
}

/// Each table's changes are one batch, and so belong to one epoch.
fn push(job: &Pipeline, changes: &[Change]) -> Result<()> {
    for of_table in changes.chunk_by(|a, b| a.0 == b.0) {
        let column = |part: fn(&Change) -> i64| Arc::new(Int64Array::from_iter_values(of_table.iter().map(part))) as ArrayRef;
        let rows = RecordBatch::try_from_iter([("id", column(|c| c.2)), ("v", column(|c| c.3))]).unwrap();
        job.input(of_table[0].0)?.push(InputBatch::new(rows).weights(of_table.iter().map(|c| c.1).collect()).at(0))?;
    }
    job.flush()
}

fn rows(all: &[(i64, i64)]) -> Rows {
    all.iter().map(|(id, a)| (*id, [Some(*a), None])).collect()
}

/// The target after these steps, each in later epochs than the one before.
fn after(before: Rows, statements: &str, steps: &[&[Change]]) -> Result<Rows, Code> {
    let (target, declared) = Target::with(before, false);
    let job = job(&declared, statements).start().unwrap_or_else(|errors| panic!("{statements}: {errors}"));
    let pushed = steps.iter().try_for_each(|changes| push(&job, changes));
    job.finish().and(pushed).map(|()| target.rows()).map_err(|error| error.code)
}

/// Statements, and the rows that they give for a row of `l` (`true`) or `r`.
type Shape = (&'static str, fn(bool, i64, i64) -> (i64, i64));
const SHAPES: [Shape; 4] = [
    ("INSERT INTO t (id, a) SELECT * FROM l UNION ALL SELECT * FROM r", |_, id, v| (id, v)),
    (
        "INSERT INTO t (id, a) SELECT * FROM l; INSERT INTO t (id, a) SELECT v, id FROM r",
        |is_l, id, v| if is_l { (id, v) } else { (v, id) },
    ),
    ("INSERT INTO t (id, a) SELECT id / 2, 0 FROM l UNION ALL SELECT v, 0 FROM r", |is_l, id, v| {
        (if is_l { id / 2 } else { v }, 0)
    }),
    ("INSERT INTO t (id, a) SELECT v, id FROM (SELECT * FROM l UNION ALL SELECT * FROM r) GROUP BY id, v", |_, id, v| (v, id)),
];

proptest! {
    #![proptest_config(ProptestConfig { cases: 2, max_shrink_iters: 4, ..ProptestConfig::default() })]

    #[test]
    fn each_key_holds_one_of_its_current_rows(
        cores in 1_usize..4,
        runs in vec(vec(vec((any::<bool>(), 0_i64..8, proptest::option::of(0_i64..6)), 1..12), 4), 3),
    ) {
        for (statements, row_of) in SHAPES {
            let folder = tempfile::tempdir().unwrap();
            let (target, declared) = Target::with(Rows::new(), false);

            let mut tables = BTreeMap::new();
            for steps in &runs {
                let job = job(&declared, statements).cores(cores).checkpoints(folder.path()).start().unwrap();
                for step in steps {
                    let mut changes = Vec::new();
                    for &(is_l, id, new) in step {
                        let old = match new {
                            Some(v) => tables.insert((is_l, id), v),
                            None => tables.remove(&(is_l, id)),
                        };
                        let name = if is_l { "l" } else { "r" };
                        changes.extend([(-1, old), (1, new)].into_iter().filter_map(|(weight, v)| Some((name, weight, id, v?))));
                    }
                    push(&job, &changes).unwrap();
                }

                job.stop().unwrap();
                let current: BTreeSet<(i64, i64)> = tables.iter().map(|((is_l, id), v)| row_of(*is_l, *id, *v)).collect();
                let stored = target.rows();
                let keys: BTreeSet<i64> = current.iter().map(|row| row.0).collect();
                prop_assert_eq!(stored.keys().copied().collect::<BTreeSet<_>>(), keys, "{}", statements);
                prop_assert!(stored.iter().all(|(id, [a, _])| current.contains(&(*id, a.unwrap()))), "{statements}: {stored:?}");
            }
        }
    }
}

#[test]
fn the_previous_row_of_a_key_returns_when_the_newest_is_deleted() {
    let steps: [&[Change]; 4] = [&[("l", 1, 1, 7)], &[("l", 1, 2, 7)], &[("l", 1, 3, 7)], &[("l", -1, 3, 7)]];
    let sql = "INSERT INTO t (id, a) SELECT v, id FROM l";
    assert_eq!(after(Rows::new(), sql, &steps), Ok(rows(&[(7, 2)])));
    assert_eq!(after(Rows::new(), &format!("SET 'plan.version' = '1'; {sql}"), &steps), Ok(Rows::new()));
}

#[test]
fn rows_that_came_with_one_key_are_an_error_only_if_both_remain() {
    let both = [("l", 1, 1, 7), ("l", 1, 2, 7)];
    for sql in ["INSERT INTO t (id, a) SELECT v, id FROM l", "INSERT INTO t (id, a) SELECT v, 1 FROM l"] {
        assert_eq!(after(Rows::new(), sql, &[&both, &[("l", -1, 2, 7)]]), Ok(rows(&[(7, 1)])), "{sql}");
        assert_eq!(after(Rows::new(), sql, &[&both]), Err(Code::DuplicateKey), "{sql}");
    }
}

#[test]
fn an_appended_row_outlives_the_deleted_row_of_another_statement() {
    let sql = "INSERT INTO t (id, a) SELECT * FROM events; INSERT INTO t (id, a) SELECT * FROM l";
    let steps: [&[Change]; 3] = [&[("events", 1, 1, 5), ("events", 1, 1, 6)], &[("l", 1, 1, 7)], &[("l", -1, 1, 7)]];
    assert_eq!(after(Rows::new(), sql, &steps), Ok(rows(&[(1, 6)])));
}

#[test]
fn an_insert_changes_only_the_columns_that_it_lists() {
    let before = || Rows::from([(1, [Some(1), Some(2)])]);
    for table in ["events", "l"] {
        let sql = format!("INSERT INTO t (b, id) SELECT v, id FROM {table}");
        assert_eq!(after(before(), &sql, &[&[(table, 1, 1, 9)]]), Ok(Rows::from([(1, [Some(1), Some(9)])])));
    }
    let sql = "INSERT INTO t (id, a) SELECT * FROM l; INSERT INTO t (id, b) SELECT * FROM r";
    let steps: [&[Change]; 3] = [&[("l", 1, 1, 10), ("l", 1, 2, 20)], &[("r", 1, 1, 11), ("r", 1, 2, 21)], &[("l", -1, 2, 20)]];
    assert_eq!(after(Rows::new(), sql, &steps), Ok(Rows::from([(1, [Some(10), Some(11)]), (2, [None, Some(21)])])));
}

#[test]
fn deletes_reach_rows_that_the_job_has_not_written() {
    let all = [(1, 0), (2, 0), (3, 0), (4, 0)];
    for (table, query) in ["again", "latest"].into_iter().flat_map(|table| {
        [
            format!("SELECT * FROM {table}"),
            format!("SELECT CAST(id AS DECIMAL(19, 0)), v FROM {table}"),
            format!("SELECT id + 0, v FROM {table} WHERE v < 100"),
            format!("SELECT id, max(v) FROM {table} GROUP BY id"),
            format!("SELECT * FROM {table} UNION ALL SELECT * FROM r"),
            format!("SELECT * FROM {table} EMIT EVERY INTERVAL '1' HOUR"),
        ]
        .map(|query| (table, query))
    }) {
        // Deleted; written and deleted; deleted and written. Then the same row is deleted and written again.
        let first = [(table, -1, 1, 0), (table, 1, 2, 5), (table, -1, 2, 0), (table, -1, 3, 0), (table, 1, 3, 6)];
        let steps: [&[Change]; 2] = [&first, &[(table, -1, 3, 0), (table, 1, 3, 6)]];
        assert_eq!(after(rows(&all), &format!("INSERT INTO t (id, a) {query}"), &steps), Ok(rows(&[(3, 6), (4, 0)])), "{query}");
    }
}

#[test]
fn a_delete_by_key_spares_the_rows_of_others() {
    let sql = "INSERT INTO t (id, a) SELECT * FROM latest UNION ALL SELECT * FROM r";
    assert_eq!(after(Rows::new(), sql, &[&[("r", 1, 1, 5)], &[("latest", -1, 1, 0)]]), Ok(rows(&[(1, 5)])));
    let sql = "INSERT INTO t (id, a) SELECT * FROM latest WHERE id < 10";
    assert_eq!(after(rows(&[(1, 0), (11, 0)]), sql, &[&[("latest", -1, 1, 0), ("latest", -1, 11, 0)]]), Ok(rows(&[(11, 0)])));
}

#[test]
fn a_row_that_leaves_a_filter_is_deleted() {
    let sql = |table: &str| format!("INSERT INTO t (id, a) SELECT * FROM {table} WHERE v < 10");
    let changes = [("latest", 1, 1, 10), ("latest", 1, 2, 2)];
    assert_eq!(after(rows(&[(1, 0), (2, 0)]), &sql("latest"), &[&changes]), Ok(rows(&[(2, 2)])));
    // A key that never passed the filter may be another job's.
    let changes = [("again", 1, 1, 0), ("again", 1, 1, 10), ("again", 1, 2, 20)];
    assert_eq!(after(rows(&[(1, 0), (2, 20)]), &sql("again"), &[&changes]), Ok(rows(&[(2, 20)])));
}

#[test]
fn a_delete_whose_row_cannot_be_found_stops_the_job() {
    let sql = "INSERT INTO t (id, a) SELECT v, id FROM latest";
    let delete = [("latest", -1, 1, 0)];
    assert_eq!(after(rows(&[(7, 1)]), sql, &[&delete]), Err(Code::NegativeWeight));
    assert_eq!(after(rows(&[(7, 1)]), &format!("SET 'consistency' = 'lenient'; {sql}"), &[&delete]), Ok(rows(&[(7, 1)])));
}

#[test]
fn a_target_can_ask_for_one_writer() {
    let changes: Vec<Change> = (0..100).map(|id| ("l", 1, id, 0)).collect();
    for (needs_one_writer, cores) in [(false, 2), (true, 1)] {
        let (target, declared) = Target::with(Rows::new(), needs_one_writer);
        let job = job(&declared, "INSERT INTO t (id, a) SELECT * FROM l").start().unwrap();
        push(&job, &changes).unwrap();
        job.finish().unwrap();
        assert_eq!((target.rows().len(), target.writing_cores()), (100, cores));
    }
}

#[test]
fn rows_are_kept_only_if_the_key_is_not_proven_unique() {
    let table = |name: &str| {
        format!(
            "CREATE TABLE {name} (id INT, k INT, v BIGINT, PRIMARY KEY (id) NOT ENFORCED)
             WITH ('connector' = 'filesystem', 'path' = '{name}', 'format' = 'debezium-json');"
        )
    };

    let tables = table("l") + &table("r") + &Target::with(Rows::new(), false).1 + "CREATE STREAM s AS SELECT v, id FROM l;";
    for (is_unique, query) in [
        (true, "SELECT id, v FROM l WHERE k > 0"),
        (true, "SELECT CAST(id AS BIGINT), v FROM s"),
        (true, "SELECT k, sum(v) FROM l GROUP BY k"),
        (true, "SELECT 0, sum(v) FROM l"),
        (true, "SELECT l.id, r.v FROM l JOIN r ON l.k = r.id"),
        (true, "SELECT l.id, g.n FROM l LEFT JOIN (SELECT k, count(*) AS n FROM r GROUP BY k) g ON l.k = g.k"),
        (true, "SELECT id, v FROM l WHERE k IN (SELECT k FROM r)"),
        (true, "SELECT k, v FROM (SELECT *, row_number() OVER (PARTITION BY k ORDER BY v) AS n FROM l) WHERE n = 1"),
        (false, "SELECT k, v FROM l"),
        (false, "SELECT id / 2, v FROM l"),
        (false, "SELECT k, sum(v) FROM l GROUP BY k, id"),
        (false, "SELECT l.id, r.v FROM l JOIN r ON l.k = r.k"),
        (false, "SELECT r.id, l.v FROM l JOIN r ON l.k = r.id"),
        (false, "SELECT id, v FROM l UNION ALL SELECT id, v FROM r"),
    ] {
        let plan = Planner::new().connectors(connectors()).plan(&format!("{tables} INSERT INTO t (id, a) {query}"));
        let text = plan.unwrap_or_else(|errors| panic!("{query}: {errors}")).explain(ExplainFormat::Text);
        assert_eq!(!text.contains("UpsertMaterialize"), is_unique, "{query}\n{text}");
    }
}

#[test]
fn the_current_time_reaches_a_keyed_target_and_is_stored_only_if_it_must_be() {
    const TTL: &str = "SET 'table.exec.state.ttl' = '1 d';";
    const NOW: &str = "CAST(EXTRACT(EPOCH FROM now()) * 1000000 AS BIGINT)";

    let grouped = format!("SELECT id, sum(v), {NOW} AS b FROM l GROUP BY id");
    for (settings, query, is_stored) in [
        ("", format!("SELECT id, v, {NOW} FROM l"), true),
        (TTL, format!("SELECT * FROM ({grouped}) WHERE b > 0"), true),
        (TTL, grouped, false),
    ] {
        let (target, declared) = Target::with(Rows::new(), false);
        let job = job(&format!("{settings}{declared}"), &format!("INSERT INTO t {query}")).start().unwrap();
        assert_eq!(job.explain().contains("RowTimes"), is_stored, "{query}");
        push(&job, &[("l", 1, 1, 5), ("l", 1, 2, 5), ("l", 1, 3, 5)]).unwrap();
        push(&job, &[("l", -1, 2, 5), ("l", 1, 2, 6), ("l", -1, 3, 5)]).unwrap();
        job.finish().unwrap();
        let rows = target.rows();
        assert_eq!(Vec::from_iter(rows.iter().map(|(id, [a, _])| (*id, *a))), [(1, Some(5)), (2, Some(6))], "{query}");
        assert!(rows[&1][1] < rows[&2][1], "{query}");
    }
}
