//! Generated jobs and edits run under each plan version. What an earlier version can do, the newest must do too, at a like cost.

use serde_json::{Value, json};
use tiderace_engine::plan::{PlanVersion, Planner, PreviousJob, RestoreOptions};
use tiderace_engine::{InputBatch, Pipeline};
use tiderace_testing::rounds;

use crate::data::Rng;
use crate::edits::Run;

/// The first version is left out, as it misses deletes of unknown rows and so never stores them.
fn earlier_versions() -> impl Iterator<Item = PlanVersion> {
    (2..PlanVersion::NEWEST.number()).filter_map(PlanVersion::new)
}

fn pick<'a>(rng: &mut Rng, choices: &[&'a str]) -> &'a str {
    choices[rng.below(choices.len() as u64) as usize]
}

/// The changes of a table, which arrive in one epoch.
type Step = (String, Vec<(Value, i64)>);

struct Outcome {
    rows: Vec<String>,
    /// The rows that all nodes have emitted, which a job must compute, and may have to store.
    work: u64,
}

fn run(version: PlanVersion, sql: &str, steps: &[Step]) -> Result<Outcome, String> {
    let mut builder = Pipeline::builder(sql).cores(1).setting("engine.tick", "2 ms").setting("plan.version", version.to_string());
    for (table, _) in steps {
        builder = builder.changelog(table);
    }
    let job = Run(builder.start().map_err(|errors| errors.to_string())?);

    for (table, changes) in steps {
        let input = job.0.input(table).unwrap();
        let fields = input.schema().fields().clone();
        let read = |row: &Value| Value::from_iter(fields.iter().map(|field| (field.name().clone(), row[field.name()].clone())));
        let rows = Vec::from_iter(changes.iter().map(|(row, _)| read(row)));
        let batch = InputBatch::new(input.batch(&rows).unwrap()).weights(changes.iter().map(|(_, weight)| *weight).collect());
        input.push(batch).and_then(|()| job.0.flush()).map_err(|error| error.to_string())?;
    }
    let nodes = job.0.finish().map_err(|error| error.to_string())?.progress.nodes;
    Ok(Outcome { rows: job.view("v"), work: nodes.iter().map(|node| node.rows_out).sum() })
}

/// Compares the newest version's rows with those of each earlier one that succeeds. Returns its outcome, and that of version 2.
fn compare(sql: &str, steps: &[Step]) -> [Outcome; 2] {
    let newest = run(PlanVersion::NEWEST, sql, steps).unwrap_or_else(|error| panic!("{sql}: {error}"));
    let mut earlier = Vec::from_iter(earlier_versions().filter_map(|version| run(version, sql, steps).ok()));
    for outcome in &earlier {
        assert_eq!(outcome.rows, newest.rows, "{sql}");
    }
    [newest, earlier.remove(0)]
}

/// A large table between a small one that picks a few of its rows, and one that many rows of it refer to.
#[test]
fn joins_do_no_more_work_than_in_the_order_of_their_text() {
    const LARGE: u64 = 600;

    let mut with_rows = 0;
    for seed in 0..rounds(8, 64) {
        let rng = &mut Rng::new(seed * 7919);
        let has_keys = seed % 2 == 0;
        let key = if has_keys { ", PRIMARY KEY (k) NOT ENFORCED" } else { "" };
        let sql = format!(
            "CREATE TABLE few (k BIGINT{key}) WITH ('connector' = 'memory');
             CREATE TABLE large (id BIGINT, owner BIGINT, kind BIGINT) WITH ('connector' = 'memory');
             CREATE TABLE kinds (k BIGINT, tag STRING, n BIGINT{key}) WITH ('connector' = 'memory');
             CREATE MATERIALIZED VIEW v AS SELECT count(*) AS c, sum(large.id * kinds.n) AS s
             FROM {} JOIN kinds ON kinds.k = large.kind {}",
            pick(rng, &["few JOIN large ON few.k = large.owner", "large JOIN few ON few.k = large.owner"]),
            if has_keys { "" } else { pick(rng, &["WHERE tag = 'a'", "WHERE tag LIKE 'a%' AND n > 0", "WHERE n > 0"]) },
        );

        let kinds = |n: u64, weight: i64| {
            (0..if has_keys { 3 } else { 60 }).map(move |at| (json!({ "k": at % 3, "tag": "a", "n": n }), weight))
        };
        let large = (0..LARGE).map(|id| (json!({ "id": id, "owner": rng.below(200), "kind": id % 3 }), 1)).collect();
        let mut steps = vec![
            ("few".to_owned(), vec![(json!({ "k": 1 }), 1), (json!({ "k": 2 }), 1)]),
            ("large".to_owned(), large),
            ("kinds".to_owned(), kinds(1, 1).collect()),
        ];
        steps.extend((1..6).map(|n| ("kinds".to_owned(), kinds(n, -1).chain(kinds(n + 1, 1)).collect())));

        let [newest, written] = compare(&sql, &steps);
        assert!(newest.work <= 2 * written.work, "{} rows, and {} as written: {sql}", newest.work, written.work);
        with_rows += usize::from(!newest.rows[0].starts_with("0 "));
    }

    assert!(with_rows > 4);
}

const ORDERS: &str =
    "CREATE TABLE t (id BIGINT, state STRING, n BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'memory');";
const CONDITIONS: [&str; 6] =
    ["n > 2", "n > 4", "state = 'a'", "state IN ('a', 'b')", "state IN ('b', 'a')", "state <> 'c' AND n < 5"];
const TOTALS: [&str; 2] = ["sum(n) AS s FROM t WHERE ?", "state, count(*) AS c FROM t WHERE ? GROUP BY state"];

#[test]
fn a_new_row_may_come_before_the_delete_of_its_keys_old_one() {
    for seed in 0..rounds(4, 40) {
        let rng = &mut Rng::new(seed * 7919);
        let query = pick(rng, &TOTALS).replace('?', pick(rng, &CONDITIONS));
        let mut rows = [const { None }; 8];
        let mut changes = Vec::new();
        for _ in 0..60 {
            let id = rng.below(8);
            let row = json!({ "id": id, "state": pick(rng, &["a", "b", "c"]), "n": rng.below(8) });
            changes.push((row.clone(), 1));
            changes.extend(rows[id as usize].replace(row).map(|old| (old, -1)));
        }

        compare(&format!("{ORDERS} CREATE MATERIALIZED VIEW v AS SELECT {query}"), &[("t".to_owned(), changes)]);
    }
}

/// The errors of an edit that has no consent.
fn refusal(version: PlanVersion, old: &str, new: &str) -> Option<String> {
    let planner = Planner::new().version(version);
    match planner.diff(new, &PreviousJob::new(planner.clone(), old)) {
        Ok(edit) => edit.check(&RestoreOptions::default()).err().map(|error| error.to_string()),
        Err(errors) => Some(errors.to_string()),
    }
}

#[test]
fn edits_that_an_earlier_version_starts_still_start() {
    let from_files = |sql: &str| sql.replace("'memory'", "'filesystem', 'path' = 'in', 'format' = 'changelog-json'");
    let view = |name: &str, total: &str, condition: &str| {
        format!("CREATE MATERIALIZED VIEW {name} AS SELECT {};", total.replace('?', condition))
    };

    let mut edits = Vec::new();
    for seed in 0..rounds(8, 80) {
        let rng = &mut Rng::new(seed * 7919);
        let total = pick(rng, &TOTALS);
        let old = view("v", total, pick(rng, &CONDITIONS));
        let new = match seed % 3 {
            0 => old.clone() + &view("w", total, "true"),
            _ => view("v", total, pick(rng, &CONDITIONS)),
        };
        edits.push([old, new].map(|views| from_files(ORDERS) + &views));
    }

    for (key, condition) in [("", "b.k = c.k"), ("", "b.n = c.k"), (", PRIMARY KEY (k) NOT ENFORCED", "b.k = c.k")] {
        let table = |name| {
            format!(
                "CREATE TABLE {name} (k BIGINT, n BIGINT{key}) WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'json');"
            )
        };
        let old = ["a", "b", "c"].map(table).concat()
            + "CREATE TABLE o (x BIGINT, y BIGINT, z BIGINT) WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'json');"
            + &format!("INSERT INTO o SELECT a.n, b.n, c.n FROM a JOIN b ON a.k = b.k JOIN c ON {condition};");
        let new = format!("SET 'table.exec.state.ttl' = '1 d'; {old}");
        edits.push([old, new]);
    }

    let mut started = 0;
    for [old, new] in &edits {
        if let Some(earlier) = earlier_versions().find(|version| refusal(*version, old, new).is_none()) {
            assert_eq!(refusal(PlanVersion::NEWEST, old, new), None, "version {earlier} starts the edit of\n{old}\nto\n{new}");
            started += 1;
        }
    }

    assert!(started * 2 > edits.len(), "only {started} edits start");
}
