//! Statistics, the current time and joins by time over a table whose rows change at any age, across crashes, rescales and edits.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use tiderace_engine::plan::Verdict;

use super::{EditedJob, Run};
use crate::data::Rng;
use crate::state::lines;

const TABLES: &str = "
    CREATE TABLE orders (id INT, k INT, v INT, ts TIMESTAMP(3), pt AS PROCTIME(), PRIMARY KEY (id) NOT ENFORCED)
        WITH ('connector' = 'memory');
    CREATE TABLE quotes (k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'memory');
    CREATE TABLE rates (k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts, PRIMARY KEY (k) NOT ENFORCED)
        WITH ('connector' = 'memory');";
const ROUNDS: i64 = 3;
const STEPS: i64 = 5;

#[derive(Clone, Copy)]
struct Row {
    id: i64,
    k: i64,
    v: i64,
    second: Option<i64>,
}

impl Row {
    fn json(self) -> Value {
        let ts = self.second.map(|second| format!("2026-01-01 00:00:{second:02}"));
        json!({"id": self.id, "k": self.k, "v": self.v, "ts": ts})
    }
}

#[derive(Clone, Default)]
struct Model {
    /// Each order, and the rate of its key when it last changed.
    orders: BTreeMap<i64, (Row, Option<i64>)>,
    /// Values by key and second.
    quotes: BTreeMap<(i64, i64), i64>,
    rates: BTreeMap<(i64, i64), i64>,
}

/// The second and value of the last version of `k` at or before `second`.
fn before(versions: &BTreeMap<(i64, i64), i64>, k: i64, second: i64) -> Option<(i64, i64)> {
    versions.range((k, i64::MIN)..=(k, second)).next_back().map(|((_, second), v)| (*second, *v))
}

fn sorted(rows: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut rows = Vec::from_iter(rows);
    rows.sort();
    rows
}

impl Model {
    /// Changes each table. Orders and quotes have any time.
    fn step(&mut self, run: &Run, step: i64, rng: &mut Rng) {
        let draw = |id, rng: &mut Rng| {
            let second = (rng.below(12) > 0).then(|| rng.below(60) as i64);
            Row { id, k: rng.below(4) as i64, v: rng.below(15) as i64 - 4, second }
        };
        let rate = Row { second: Some(3 * step), ..draw(0, rng) };
        let old = before(&self.rates, rate.k, 60).map(|(second, v)| (Row { v, second: Some(second), ..rate }.json(), -1));
        run.change("rates", &Vec::from_iter(old.into_iter().chain([(rate.json(), 1)])));
        self.rates.insert((rate.k, 3 * step), rate.v);

        let quote = Row { second: Some(rng.below(60) as i64), ..draw(0, rng) };
        run.insert("quotes", &[quote.json()]);
        self.quotes.insert((quote.k, quote.second.unwrap()), quote.v);

        let mut changes = Vec::new();
        for id in BTreeSet::from_iter((0..15).map(|_| rng.below(60) as i64)) {
            let (old, new) = (self.orders.remove(&id).map(|(old, _)| old), draw(id, rng));
            changes.extend(old.map(|old| (old.json(), -1)));
            if rng.below(4) > 0 && old.is_none_or(|old| old.v != new.v) {
                changes.push((new.json(), 1));
                self.orders.insert(id, (new, before(&self.rates, new.k, 60).map(|(_, v)| v)));
            }
        }
        run.change("orders", &changes);
    }

    /// A line for each order: its id, and what `find` gives for its key and second.
    fn joined(&self, find: impl Fn(i64, i64) -> Option<(i64, i64)>) -> Vec<String> {
        let text = |order: &Row| order.second.and_then(|second| find(order.k, second)).map(|(_, v)| v.to_string());
        sorted(self.orders.values().map(|(order, _)| format!("{} {}", order.id, text(order).unwrap_or_default())))
    }

    fn after(&self, k: i64, second: i64) -> Option<(i64, i64)> {
        self.quotes.range((k, second)..=(k, i64::MAX)).next().map(|((_, second), v)| (*second, *v))
    }
}

/// Runs `views` on random cores, and calls `check` after each step. Each round also has a step that a crash undoes.
fn exercise(views: &str, mut check: impl FnMut(&Run, &Model)) -> (EditedJob, Model) {
    let seed = std::env::var("TIDERACE_SEED").map_or(1, |seed| seed.parse().unwrap());
    let read = Vec::from_iter(["orders", "rates"].into_iter().filter(|table| views.contains(table)));
    let job = EditedJob::new(&read);

    let mut model = Model::default();
    let mut rng = Rng::new(seed);
    for round in 0..ROUNDS {
        let run = job.start(&format!("{TABLES}{views}"), 1 + ((seed + round as u64) % 3) as usize);
        for step in round * STEPS..(round + 1) * STEPS {
            model.step(&run, step, &mut rng);
            check(&run, &model);
        }
        run.stop();
        model.clone().step(&job.start(&format!("{TABLES}{views}"), 2), (round + 1) * STEPS, &mut rng);
    }

    (job, model)
}

/// `mode`, `percentile_disc(0.3)`, `median` and `bit_xor` of each key.
fn statistics(model: &Model) -> Vec<String> {
    let mut groups = BTreeMap::<i64, Vec<i64>>::new();
    for (order, _) in model.orders.values() {
        groups.entry(order.k).or_default().push(order.v);
    }

    sorted(groups.into_iter().map(|(k, mut all)| {
        all.sort_unstable();
        let mode = all.chunk_by(PartialEq::eq).min_by_key(|run| Reverse(run.len())).unwrap()[0];
        let median = (all[all.len() / 2] + all[(all.len() - 1) / 2]) as f64 / 2.0;
        format!("{k} {mode} {} {median:?} {}", all[(3 * all.len()).div_ceil(10) - 1], all.iter().fold(0, |xor, v| xor ^ v))
    }))
}

#[test]
fn statistics_equal_plain_loops_and_batch_queries() {
    let compared = [
        "SELECT k, percentile(v, ARRAY[0, 0.37, 1], id % 4), percentile(v * 1.25e0, 0.9), any_value(v), corr(v, id / 7e0),
           mode() WITHIN GROUP (ORDER BY concat('a text beyond twelve bytes ', v)),
           sum(v * INTERVAL '1' DAY), avg(ts - TIMESTAMP '2026-01-01 00:00:00'),
           bit_xor(DISTINCT v), JSON_ARRAYAGG(v), JSON_OBJECTAGG(CAST(id AS STRING) VALUE ts) FROM # GROUP BY k",
        "SELECT id, percentile(v, 0.4) OVER w, covar_samp(v, id) OVER w FROM # WINDOW w AS (PARTITION BY k ORDER BY id ROWS 4 PRECEDING)",
    ];
    let mut views = "CREATE MATERIALIZED VIEW copy AS SELECT id, k, v, ts FROM orders;
        CREATE MATERIALIZED VIEW plain AS SELECT k, mode(v), percentile_disc(v, 0.3), median(v), bit_xor(v) FROM orders GROUP BY k;"
        .to_owned();
    views.extend((0..2).map(|at| format!("CREATE MATERIALIZED VIEW v{at} AS {};", compared[at].replace('#', "orders"))));
    let as_batch = |run: &Run, query: &str| lines(&run.0.query(&query.replace('#', "copy").replace("any_value", "min")).unwrap());
    let (job, mut model) = exercise(&views, |run, model| {
        assert_eq!(run.view("plain"), statistics(model));
        for (at, query) in compared[..2].iter().enumerate() {
            assert_eq!(run.view(&format!("v{at}")), as_batch(run, query));
        }
    });

    // Another percentile follows from the stored values.
    let run = job.start(&format!("{TABLES}{}", views.replace("0.37", "0.81")), 2);
    assert!(run.verdicts().contains(&Verdict::Convert));
    model.step(&run, ROUNDS * STEPS, &mut Rng::new(7));
    assert_eq!(run.view("v0"), as_batch(&run, &compared[0].replace("0.37", "0.81")));
}

#[test]
fn joins_by_time_follow_changes_of_any_age() {
    let joins = [
        "LEFT JOIN rates FOR SYSTEM_TIME AS OF o.ts AS r ON o.k = r.k AND r.v <> 3",
        "ASOF LEFT JOIN quotes r ON o.k = r.k AND o.ts > r.ts",
        "ASOF JOIN quotes r ON o.k = r.k AND o.ts <= r.ts",
        "ASOF LEFT JOIN quotes r MATCH_CONDITION (NEAREST(o.ts, r.ts)) ON o.k = r.k",
        "LEFT TEMPORAL PROBE JOIN quotes r ON o.k = r.k TIMESTAMPS (o.ts, r.ts) LIST (-5s, 9s) AS p WHERE p.offset_ms = 9000",
    ];

    let view = |(at, join)| format!("CREATE MATERIALIZED VIEW v{at} AS SELECT o.id, r.v FROM orders o {join};");
    let views = String::from_iter(joins.iter().enumerate().map(view))
        + "CREATE MATERIALIZED VIEW newest AS
             SELECT o.id, o.v, r.v AS rate FROM orders o JOIN rates FOR SYSTEM_TIME AS OF o.pt AS r ON o.k = r.k;";

    let check = |run: &Run, model: &Model| {
        assert_eq!(run.view("v0"), model.joined(|k, second| before(&model.rates, k, second).filter(|(_, v)| *v != 3)));
        assert_eq!(run.view("v1"), model.joined(|k, second| before(&model.quotes, k, second - 1)));
        let next = model.joined(|k, second| model.after(k, second));
        assert_eq!(run.view("v2"), sorted(next.into_iter().filter(|line| !line.ends_with(' '))));
        let both = |k, second| before(&model.quotes, k, second).into_iter().chain(model.after(k, second));
        assert_eq!(run.view("v3"), model.joined(|k, second| both(k, second).min_by_key(|(own, _)| own.abs_diff(second))));
        assert_eq!(run.view("v4"), model.joined(|k, second| before(&model.quotes, k, second + 9)));
        let newest = model.orders.values().filter_map(|(order, rate)| Some(format!("{} {} {}", order.id, order.v, (*rate)?)));
        assert_eq!(run.view("newest"), sorted(newest));
    };
    let (job, mut model) = exercise(&views, check);

    // The stored rows of both sides are converted, and the views are rebuilt from them.
    let run = job.start(&(TABLES.replace("v INT", "v BIGINT") + &views.replace("o.id, r.v", "abs(o.id), r.v")), 2);
    assert!(run.verdicts().contains(&Verdict::Convert) && run.verdicts().contains(&Verdict::Rebuild));

    model.step(&run, ROUNDS * STEPS, &mut Rng::new(7));
    check(&run, &model);
}

#[test]
fn a_deleted_version_keeps_its_rows_and_a_late_one_corrects_many() {
    let job = EditedJob::new(&["orders", "rates"]);
    let view = "CREATE MATERIALIZED VIEW v AS SELECT r.v, count(DISTINCT o.id)
        FROM orders o JOIN rates FOR SYSTEM_TIME AS OF o.ts AS r ON o.k = r.k GROUP BY r.v";
    let run = job.start(&format!("{TABLES}{view}"), 2);

    let row = |id, v, second| Row { id, k: 1, v, second: Some(second) }.json();
    run.insert("orders", &Vec::from_iter((0..10_000).map(|id| row(id, 0, 10))));
    run.insert("rates", &[row(0, 7, 5)]);
    run.change("rates", &[(row(0, 7, 5), -1)]);
    run.change("orders", &[(row(0, 0, 10), -1), (row(-1, 0, 9), 1), (row(-2, 0, 20), 1), (row(-3, 0, 40), 1)]);
    assert_eq!(run.view("v"), ["7 10000"]);

    run.insert("rates", &[row(0, 8, 30)]);
    assert_eq!(run.view("v"), ["7 10001", "8 1"]);
}

#[test]
fn a_row_keeps_its_current_time_until_it_changes() {
    let views = "CREATE MATERIALIZED VIEW stamped AS SELECT id, v, CURRENT_TIMESTAMP AS updated_at FROM orders;
        CREATE SINK o WITH (${o}) AS SELECT k, sum(v) AS total, LOCALTIMESTAMP AS updated_at FROM orders GROUP BY k;
        CREATE SINK p WITH (${p}) AS SELECT q.v, now() AS updated_at FROM orders o LEFT JOIN quotes q ON o.id = q.v;";

    let mut known = BTreeMap::<String, String>::new();
    let mut check = |run: &Run, model: &Model| {
        let rows = run.view("stamped");
        let times = Vec::from_iter(rows.iter().map(|row| row.rsplit_once(' ').unwrap()));
        let expected = sorted(model.orders.values().map(|(order, _)| format!("{} {}", order.id, order.v)));
        assert_eq!(Vec::from_iter(times.iter().map(|(row, _)| *row)), expected);

        for (row, time) in &times {
            match known.get(*row) {
                Some(before) => assert_eq!(time, before),
                None => assert!(!known.values().any(|older| older == time), "{row} at {time}"),
            }
        }

        known = times.into_iter().map(|(row, time)| (row.to_owned(), time.to_owned())).collect();
    };
    let (job, model) = exercise(views, &mut check);

    let run = job.start(&(TABLES.replace("id INT, k INT, v INT", "id INT, k INT, v BIGINT") + views), 2);
    run.0.flush().unwrap();
    check(&run, &model);
    assert!(!job.output("o").is_empty() && !job.output("p").is_empty());

    run.change("orders", &Vec::from_iter(model.orders.values().map(|(order, _)| (order.json(), -1))));
    assert!(run.finish().view("stamped").is_empty());
    assert_eq!([job.output("o"), job.output("p")], [BTreeMap::new(), BTreeMap::new()]);
}
