//! State is found by operator and role, and is stored in its key's vnode.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tiderace_engine::batch::DeltaBatch;
use tiderace_engine::error::{Code, Result};
use tiderace_engine::ids::NodeId;
use tiderace_engine::operators::{EpochMark, OpCx, Operator, Output, Port, Progress};
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::graph::Role;
use tiderace_engine::runtime::{CheckpointOptions, JobOptions};
use tiderace_engine::state::Tables;
use tiderace_engine::{InputBatch, Pipeline, key};
use tiderace_storage::{Checkpoints, Shard, ShardOptions, open_device};

use super::{lines, on, pairs, planned};

const PATIENCE: Duration = Duration::from_secs(120);

/// Starts a plan as the one job that `folder` knows: as if another build had planned the same statements.
fn start(plan: JobPlan, folder: &Path) -> Pipeline {
    let directory = folder.join("checkpoints");
    let checkpoints = CheckpointOptions { directory, interval_ms: 20, definition: "one".into(), reopens_finished: true };
    Pipeline::run(plan, JobOptions { checkpoints: Some(checkpoints), ..on(2) })
}

#[test]
fn state_follows_its_operator_to_another_place_in_the_plan() {
    let folder = tempfile::tempdir().unwrap();
    let input = folder.path().join("in");
    std::fs::create_dir(&input).unwrap();

    let table = format!(
        "CREATE TABLE t (k BIGINT, v BIGINT, ts AS TO_TIMESTAMP_LTZ(v, 0), WATERMARK FOR ts AS ts - INTERVAL '1' DAY)
         WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv', 'source.monitor-interval' = '20 ms');",
        input.display()
    );

    let mut views = [
        "CREATE MATERIALIZED VIEW a AS SELECT k, sum(DISTINCT v) AS n FROM t GROUP BY k;",
        "CREATE MATERIALIZED VIEW b AS SELECT k, string_agg(CAST(v AS STRING), '' ORDER BY v) AS s FROM t GROUP BY k;",
        "CREATE MATERIALIZED VIEW c AS SELECT k, count(*) AS n FROM TUMBLE(t, ts, INTERVAL '1' HOUR) GROUP BY window_start, k EMIT CHANGES;",
    ];

    for run in 1..=4_usize {
        let rows: String = (0..9).map(|k| format!("{k},1\n{k},{run}\n")).collect();
        std::fs::write(input.join(format!("{run}.csv")), rows).unwrap();
        let job = start(planned(&(table.clone() + &views.concat()), 2), folder.path());
        let began = Instant::now();
        while job.progress().sources().all(|source| source.rows_in < 18) && !job.is_finished() {
            assert!(began.elapsed() < PATIENCE);
            std::thread::sleep(Duration::from_millis(5));
        }
        job.stop().unwrap();

        let values = [(run * (run + 1) / 2).to_string(), "1".repeat(run) + &"1234"[..run], (2 * run).to_string()];
        for (view, value) in ["a", "b", "c"].into_iter().zip(values) {
            assert_eq!(lines(&job.rows(view).unwrap()), (0..9).map(|k| format!("{k} {value}")).collect::<Vec<_>>());
        }
        views.rotate_left(1);
    }

    let more = views.concat() + "CREATE MATERIALIZED VIEW d AS SELECT max(v) AS m FROM t;";
    for (views, because) in [(views[..2].concat(), "no node of this plan matches"), (more, "has no state for")] {
        let error = start(planned(&(table.clone() + &views), 2), folder.path()).stop().unwrap_err();
        assert!(error.code == Code::CheckpointMismatch && error.message.contains(because), "{error}");
    }
}

/// Runs a query over a table `t` to its end.
fn run_over_t(query: &str, folder: &Path) -> Result<()> {
    let table = "CREATE TABLE t (k BIGINT, v BIGINT, w BIGINT, s STRING) WITH ('connector' = 'datagen', 'number-of-rows' = '3');";
    start(planned(&format!("{table} CREATE SINK o WITH ('connector' = 'blackhole') AS {query}"), 2), folder).wait().map(drop)
}

#[test]
fn a_join_that_keeps_other_columns_is_refused() {
    let inner = |value| format!("SELECT {value} AS x FROM t a JOIN t b ON a.k = b.k");
    let semi = |rest| format!("SELECT * FROM t a WHERE EXISTS (SELECT 1 FROM t b WHERE a.k = b.k AND {rest})");
    for (first, other, difference) in [
        (inner("a.v"), inner("a.w"), "w int64"),
        (inner("a.v"), inner("a.v + a.w"), "v int64, w int64"),
        (semi("a.v < b.v"), semi("a.s < b.s"), "input 2 was (int64, int64), and is now (int64, string)"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        run_over_t(&first, folder.path()).unwrap();
        let error = run_over_t(&other, folder.path()).unwrap_err();
        assert!(error.code == Code::CheckpointMismatch && error.message.contains(difference), "{error}");
        run_over_t(&first, folder.path()).unwrap();
    }
}

/// Another spelling would refuse the checkpoints of earlier releases.
#[test]
fn columns_are_recorded_in_a_fixed_spelling() {
    let folder = tempfile::tempdir().unwrap();
    let query = "SELECT DISTINCT s, k > 0 AS b, CAST(k % 9 AS DECIMAL(5, 2)) AS d, TO_TIMESTAMP_LTZ(k % 9, 0) AS ts,
                 ARRAY[CAST(v AS DOUBLE)] AS l, k % 2 FROM t";
    run_over_t(query, folder.path()).unwrap();

    let mut stored = Checkpoints::open(open_device(&folder.path().join("checkpoints/core-0"), false).unwrap().0, 3).unwrap();
    let note = String::from_utf8(stored.load(*stored.versions().last().unwrap()).unwrap().note().to_vec()).unwrap();
    let types = ["string", "boolean", "decimal128(2)", "timestamp(us)", "array<float64>", "int64"];
    assert!(note.starts_with(r#"{"version":1,"nodes":[null,"#), "{note}");
    assert!(types.iter().all(|name| note.contains(&format!(r#","{name}"]"#))), "{note}");
}

struct Declares(Tables);

impl Operator for Declares {
    fn tables(&self) -> Option<&Tables> {
        Some(&self.0)
    }

    fn on_delta(&mut self, _: Port, _: DeltaBatch, _: &mut OpCx<'_>, _: &mut Output) -> Result<()> {
        Ok(())
    }

    fn on_mark(&mut self, _: &EpochMark, _: &mut OpCx<'_>, _: &mut Output) -> Result<Progress> {
        Ok(Progress::Done)
    }
}

#[test]
fn tables_of_another_role_layout_or_width_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let run = |declared: &[(&str, u16, usize)]| {
        let mut plan = planned("SELECT k + 1 FROM (VALUES (1)) AS t (k)", 2);
        let mut tables = Tables::of(NodeId(1));
        for (role, layout, width) in declared {
            tables.point(role, *layout, *width);
        }
        plan.graph.nodes[1].role = Role::Operator(Arc::new(move |_| Ok(Box::new(Declares(tables.clone())))));
        start(plan, folder.path()).wait()
    };
    run(&[("rows", 2, 8)]).unwrap();

    for other in [&[("rows", 1, 8)][..], &[("rows", 2, 9)], &[("keys", 2, 8)], &[("rows", 2, 8), ("more rows", 1, 0)]] {
        let error = run(other).unwrap_err();
        assert!(error.code == Code::CheckpointMismatch && error.message.contains("rows'"), "{error}");
    }
    run(&[("rows", 2, 8)]).unwrap();
}

#[test]
fn all_of_a_group_lies_in_its_vnode() {
    let folder = tempfile::tempdir().unwrap();
    let sql = "CREATE TABLE t (k BIGINT, v BIGINT) WITH ('connector' = 'memory');
        CREATE SINK s WITH ('connector' = 'blackhole') AS SELECT k, count(DISTINCT v) AS a, approx_distinct(v) AS b,
        max(repeat('long', 9) || CAST(v AS STRING)) AS c, array_agg(v ORDER BY v) AS d, sum(power(10e0, v * 3)) AS e FROM t GROUP BY k";
    let job = Pipeline::builder(sql).cores(1).checkpoints(folder.path()).start().unwrap();
    let rows = pairs((0..90).map(|v| (v % 3, v)));
    job.input("t").unwrap().push(InputBatch::new(rows.clone()).at(1)).unwrap();
    job.finish().unwrap();
    drop(job);

    let mut keys = key::Keys::default();
    key::KeyCodec::new(&rows.schema(), &[0]).unwrap().encode(&rows, &mut keys).unwrap();
    let of_groups: BTreeSet<u64> = keys.hashes.iter().map(|hash| hash >> 48).collect();

    let mut stored = Checkpoints::open(open_device(&folder.path().join("core-0"), false).unwrap().0, 3).unwrap();
    let checkpoint = stored.load(*stored.versions().last().unwrap()).unwrap();
    let mut shard = Shard::new(ShardOptions { budget_bytes: 1 << 30 });
    stored.restore(&checkpoint, &mut shard, 0..checkpoint.vnode_count(), |_, _| true).unwrap();

    let tables: Vec<_> = shard.table_bytes().map(|(table, _)| table).collect();
    assert_eq!(tables.len(), 5, "groups, long values, a set, a sketch, an order");

    for id in tables {
        let table = shard.point(id, 0);
        let mut records = Vec::new();
        table.scan(0, 1000, &mut records);
        let mut vnodes: BTreeSet<u64> = records.iter().map(|record| table.hash(*record) >> 48).collect();
        let ordered = shard.ordered(id).range(Bound::Unbounded, Bound::Unbounded);
        vnodes.extend(ordered.map(|(key, _)| u64::from(u16::from_be_bytes([key[0], key[1]]))));
        assert_eq!(vnodes, of_groups, "{id:?}");
    }
}

#[test]
fn groups_are_the_same_state_in_one_phase_and_in_two() {
    let folder = tempfile::tempdir().unwrap();
    let input = folder.path().join("in");
    std::fs::create_dir(&input).unwrap();

    for (run, phases) in [(1, "one"), (2, "two"), (3, "one")] {
        let sql = format!(
            "SET 'engine.aggregate-phases' = '{phases}';
             CREATE TABLE t (k BIGINT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv', 'source.monitor-interval' = '20 ms');
             CREATE MATERIALIZED VIEW v AS SELECT k, count(*) AS n, sum(k) AS s FROM t GROUP BY k",
            input.display()
        );

        std::fs::write(input.join(format!("{run}.csv")), "1\n2\n").unwrap();
        let job = start(planned(&sql, 2), folder.path());
        super::until(|| job.is_finished() || job.progress().sources().any(|source| source.rows_in == 2));
        job.stop().unwrap();
        assert_eq!(lines(&job.rows("v").unwrap()), [1, 2].map(|k| format!("{k} {run} {}", k * run)));
    }
}
