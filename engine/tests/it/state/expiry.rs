//! Keys with a time to live. The oracle is the same query without one, in which each life of a key is a key of its own.

use std::collections::BTreeMap;

use tiderace_engine::error::Code;
use tiderace_engine::plan::{PlanRule, Planner};
use tiderace_engine::{InputBatch, Pipeline};

use super::{lines, pairs, until};
use crate::data::Rng;
use crate::joins::steps::Steps;

const TTL: i64 = 3;
const FIRST: &str = "SELECT k, v FROM {t} QUALIFY row_number() OVER (PARTITION BY k ORDER BY PROCTIME()) = 1";
const FINAL: &[&str] = &[
    FIRST,
    "SELECT DISTINCT k FROM {t}",
    "SELECT k, count(DISTINCT v) OVER w, lag(v, 2) OVER w, first_value(v) OVER w FROM {t} WINDOW w AS (PARTITION BY k ORDER BY PROCTIME())",
];
const CHANGING: &[&str] = &[
    "SET 'engine.aggregate-phases' = 'two'; SELECT k, count(*), sum(length(v)) FROM {t} GROUP BY k",
    "SET 'engine.aggregate-phases' = 'two'; SELECT k, count(DISTINCT v) FROM {t} GROUP BY k",
    "SELECT k, max(v), string_agg(v, '' ORDER BY v) FROM {t} GROUP BY k",
    "SELECT DISTINCT ON (k) k, v FROM {t} ORDER BY k, v DESC",
    "SELECT k, v, row_number() OVER (PARTITION BY k ORDER BY v) AS n FROM {t} QUALIFY n <= 2",
    "SELECT k, v FROM {t} QUALIFY rank() OVER (PARTITION BY k ORDER BY v) <= 2",
    "SELECT k, v, count(*) OVER (PARTITION BY k ORDER BY v) FROM {t}",
];

#[derive(Default)]
struct Life {
    began: i64,
    renewed: i64,
    values: Vec<String>,
}

fn add(net: &mut BTreeMap<String, i64>, changes: impl IntoIterator<Item = String>) {
    for change in changes {
        let (weight, row) = change.split_once(' ').unwrap();
        *net.entry(row.to_owned()).or_default() += weight.parse::<i64>().unwrap();
    }
    net.retain(|_, weight| *weight != 0);
}

fn check(query: &str, table: &str, retracts: bool, random: &mut Rng) {
    let sql = query.replace("{t}", table);
    let settings = format!("SET 'table.exec.state.ttl' = '{TTL}000'; SET 'table.exec.state.ttl.retract' = '{retracts}';");
    let mut job = Steps::new(&(settings + &sql));
    let mut oracle = Steps::new(&sql);
    let mut got = BTreeMap::new();
    let mut of_lives = BTreeMap::new();
    let mut lives = BTreeMap::<u64, Life>::new();
    let mut dropped = 0;

    for now in 0..90 {
        let rows: Vec<_> = (0..if now < 80 { random.below(7) } else { 0 })
            .map(|_| {
                (table == "c" && random.below(3) == 0, random.below(6), "a long value ".repeat(random.below(3) as usize * 2))
            })
            .collect();

        // The job gets deletes before their rows, too.
        for (deletes, k, v) in &rows {
            job.try_push(table, if *deletes { -1 } else { 1 }, &[format!("{k},{v}")]).unwrap();
        }

        for (deletes, k, v) in rows.iter().filter(|row| !row.0).chain(rows.iter().filter(|row| row.0)) {
            let life = lives.entry(*k).or_insert_with(|| Life { began: now, ..Life::default() });
            life.renewed = if query == FIRST { life.began } else { now };
            match (deletes, life.values.iter().position(|known| known == v)) {
                (false, _) => life.values.push(v.clone()),
                (true, Some(at)) => _ = life.values.remove(at),
                (true, None) => {
                    dropped += 1;
                    continue;
                }
            }

            oracle.try_push(table, if *deletes { -1 } else { 1 }, &[format!("{}#{k},{v}", life.began)]).unwrap();
        }

        add(&mut got, job.tick(now + 1));
        add(&mut of_lives, oracle.tick(now + 1));
        lives.retain(|_, life| life.renewed + TTL > now + 1);

        let is_alive = |row: &str| lives.iter().any(|(k, life)| row.starts_with(&format!("{}#{k}", life.began)));
        let shown = of_lives.iter().filter(|(row, _)| !retracts || FINAL.contains(&query) || is_alive(row));
        let mut wanted = BTreeMap::new();
        add(&mut wanted, shown.map(|(row, weight)| format!("{weight} {}", row.split_once('#').unwrap().1)));
        assert_eq!(got, wanted, "{sql}, retracts: {retracts}, at {now}");

        if random.below(9) == 0 {
            job.restart();
        }
    }

    assert_eq!(job.accounts.rejected, Vec::from_iter((dropped > 0).then_some((Code::NegativeWeight, dropped))), "{sql}");
    assert_eq!(job.shard.records(), 0, "{sql}");
}

#[test]
fn an_idle_key_begins_anew_and_leaves_nothing() {
    let random = &mut Rng::new(17);
    for retracts in [false, true] {
        for query in FINAL.iter().chain(CHANGING) {
            check(query, "a", retracts, random);
        }
        for query in CHANGING {
            check(query, "c", retracts, random);
        }
    }
}

/// Each query has one row for each live row of `e`, or counts them. It doesn't read `id`.
const BLIND_TO_THE_KEY: &[(&str, &str)] = &[
    ("SELECT k, count(*) FROM e GROUP BY k", "x|1"),
    ("SELECT DISTINCT upper(k) FROM (SELECT k FROM e WHERE v > '') f", "X"),
    ("SELECT k, max(v) FROM (SELECT id, k, max(v) AS v FROM e GROUP BY id, k) g GROUP BY k", "x|y"),
    ("SELECT k, v FROM e QUALIFY row_number() OVER (PARTITION BY k ORDER BY v) <= 2", "x|y"),
    ("SELECT k, count(*) OVER (PARTITION BY k ORDER BY v) FROM e", "x|1"),
    ("SELECT e.v FROM e JOIN a ON a.k = e.k", "y"),
    ("SELECT a.v FROM a WHERE a.k IN (SELECT k FROM e)", "z"),
    ("SELECT a.v, count(*) FROM e JOIN a ON a.k = e.k GROUP BY a.v", "z|1"),
    ("CREATE STREAM s AS SELECT * FROM e; SELECT k, count(*) FROM s GROUP BY k", "x|1"),
];

#[test]
fn the_delete_of_an_expired_row_spares_a_live_one_with_the_same_values() {
    for (key, version) in [("", 2), (", PRIMARY KEY (id) NOT ENFORCED", 2), ("", 1)] {
        for (query, row) in BLIND_TO_THE_KEY.iter().filter(|(query, _)| version == 2 || !query.contains("GROUP BY id")) {
            let mut job = Steps::new(&format!(
                "SET 'table.exec.state.ttl' = '3 s'; SET 'table.exec.state.ttl.retract' = 'true'; SET 'plan.version' = '{version}';
                 CREATE TABLE e (k STRING, v STRING, id STRING{key}) WITH ('connector' = 'filesystem', 'path' = '.', 'format' = 'debezium-json');
                 {query}"
            ));

            let mut net = BTreeMap::new();
            let reads_a = query.contains(" a ");
            for (id, end) in [("1", 9), ("2", 10)] {
                job.insert("e", &[format!("x,y,0,{id}")]);
                if reads_a {
                    job.insert("a", &["x,z"]);
                }
                for second in (end - 8..=end).filter(|second| id == "1" || *second == end) {
                    add(&mut net, job.tick(second));
                }
            }

            assert_eq!(net, BTreeMap::from([((*row).to_owned(), 1)]), "{query}");
            job.delete("e", &["x,y,0,1"]);
            add(&mut net, job.tick(11));
            assert_eq!(net.len(), usize::from(version == 2), "{query}{key}, version {version}: {net:?}");
        }
    }
}

/// As [`BLIND_TO_THE_KEY`], with other operators before the one that expires. `{ttl}` is its hint.
const BEHIND_OTHER_OPERATORS: &[(&str, &str)] = &[
    ("SELECT {ttl} k, count(*) FROM (SELECT k FROM e UNION ALL SELECT k FROM c UNION ALL SELECT v FROM b) f GROUP BY k", "x|1"),
    (
        "SELECT {ttl} k, count(*) FROM (SELECT k FROM e WHERE id = '1' UNION ALL SELECT k FROM e WHERE id = '2') f GROUP BY k",
        "x|1",
    ),
    ("SELECT {ttl} k, count(*) FROM (SELECT k FROM e UNION ALL SELECT k FROM b) f GROUP BY k", "x|1"),
    ("SELECT {ttl} w, count(*) FROM (SELECT w FROM e CROSS JOIN UNNEST(ARRAY[k, k]) AS u (w)) f GROUP BY w", "x|2"),
    ("SELECT {ttl} k, count(*) FROM e f GROUP BY GROUPING SETS ((k), (k, v)) HAVING v IS NULL", "x|1"),
    ("SELECT {ttl} v, count(*) FROM (SELECT a.v FROM e JOIN a ON a.k = e.k) f GROUP BY v", "z|1"),
    ("SELECT {ttl} v, count(*) FROM (SELECT v FROM e WHERE k IN (SELECT k FROM a)) f GROUP BY v", "y|1"),
    ("SELECT {ttl} f.v FROM (SELECT e.k, e.v FROM e LEFT JOIN b ON b.k = e.k) f JOIN a ON a.k = f.k", "y"),
    ("SELECT {ttl} k, count(*) FROM (SELECT k FROM e ORDER BY v LIMIT 5) f GROUP BY k", "x|1"),
    ("SELECT {ttl} n, count(*) FROM (SELECT max(v) OVER (PARTITION BY k) AS n FROM e) f GROUP BY n", "y|1"),
    ("SELECT {ttl} k, count(*) FROM (SELECT k FROM e WHERE ts > now() - INTERVAL '1' DAY) f GROUP BY k", "x|1"),
    ("SELECT {ttl} k, count(*) FROM (SELECT k FROM e WHERE ts > now() - INTERVAL '1' DAY OR v = '') f GROUP BY k", "x|1"),
    ("SELECT {ttl} k, count(*) FROM (SELECT k FROM TUMBLE(e, ts, INTERVAL '1' DAY) WHERE id || v > '') f GROUP BY k", "x|1"),
    (
        "SELECT {ttl} w, count(*)
         FROM (SELECT /*+ BROADCAST(z) */ w FROM e JOIN (VALUES ('x', 'z')) AS z (k, w) ON z.k = e.k) f GROUP BY w",
        "z|1",
    ),
    (
        "SELECT {ttl} k FROM (SELECT k, window_end FROM TUMBLE(e, ts, INTERVAL '1' DAY)) f
         QUALIFY row_number() OVER (PARTITION BY window_end ORDER BY k) <= 2",
        "x",
    ),
    ("CREATE STREAM s AS SELECT k FROM e; SELECT {ttl} k, count(*) FROM s f GROUP BY k", "x|1"),
    ("CREATE MATERIALIZED VIEW m AS SELECT k FROM e; SELECT {ttl} k, count(*) FROM m f GROUP BY k", "x|1"),
    // The union is planned first for a reader that doesn't expire.
    (
        "CREATE VIEW merged AS SELECT k FROM e UNION ALL SELECT k FROM c; SELECT k FROM merged GROUP BY k HAVING count(*) > 9;
         SELECT {ttl} k, count(*) FROM merged f GROUP BY k",
        "x|1",
    ),
];

const HINT: &str = "/*+ STATE_TTL('f' = '3 s') */";

/// The changing table `e`, whose expired results are deleted.
fn with_changes(key: &str, query: &str) -> String {
    format!(
        "SET 'table.exec.state.ttl.retract' = 'true';
         CREATE TABLE e (k STRING, v STRING, ts TIMESTAMP(3), id STRING, WATERMARK FOR ts AS ts{key})
           WITH ('connector' = 'filesystem', 'path' = '.', 'format' = 'debezium-json');
         {}",
        query.replace("{ttl}", HINT)
    )
}

/// Runs the ticks at `seconds`, and adds their changes to `net`.
fn advance(job: &mut Steps, net: &mut BTreeMap<String, i64>, seconds: std::ops::RangeInclusive<i64>) {
    for second in seconds {
        add(net, job.tick(second));
    }
}

#[test]
fn rows_are_told_apart_behind_other_operators() {
    for (key, version) in [("", 2), (", PRIMARY KEY (id) NOT ENFORCED", 2), ("", 1)] {
        for (query, row) in BEHIND_OTHER_OPERATORS {
            let sql = with_changes(key, query);
            let mut job = Steps::new(&format!("SET 'plan.version' = '{version}'; {sql}"));
            let mut net = BTreeMap::new();
            if query.contains("JOIN a") || query.contains("FROM a") {
                job.insert("a", &["x,z"]);
            }
            advance(job.insert("e", &["x,y,0,1"]), &mut net, 1..=9);
            advance(job.insert("e", &["x,y,0,2"]), &mut net, 10..=10);
            assert_eq!(net, BTreeMap::from([((*row).to_owned(), 1)]), "{sql}");

            advance(job.delete("e", &["x,y,0,1"]), &mut net, 11..=11);
            assert_eq!(net.len(), usize::from(version == 2), "{sql}, version {version}: {net:?}");
            advance(job.delete("e", &["x,y,0,2"]), &mut net, 12..=12);
            assert_eq!(net, BTreeMap::new(), "{sql}, version {version}");
        }
    }
}

#[test]
fn an_append_only_row_that_finds_a_partner_after_it_has_expired_spares_a_live_one() {
    for version in [2, 1] {
        let query =
            "SELECT {ttl} v, count(*) FROM (SELECT v FROM a WHERE NOT EXISTS (SELECT 1 FROM b WHERE b.k = a.k)) f GROUP BY v";
        let mut job = Steps::new(&format!("SET 'plan.version' = '{version}'; {}", with_changes("", query)));
        let mut net = BTreeMap::new();
        advance(job.insert("a", &["1,y"]), &mut net, 1..=9);
        advance(job.insert("a", &["2,y"]), &mut net, 10..=10);
        advance(job.insert("b", &["1"]), &mut net, 11..=11);
        assert_eq!(net.contains_key("y|1"), version == 2, "{net:?}");
    }
}

#[test]
fn a_job_is_refused_if_its_expired_rows_cannot_be_told_from_live_ones() {
    let sql = |join: &str, group: &str| {
        format!(
            "CREATE TABLE t (k BIGINT, v BIGINT) WITH ('connector' = 'filesystem', 'path' = '.', 'format' = 'json');
             SET 'join.state-ttl' = '{join}';
             SELECT /*+ STATE_TTL('f' = '{group}') */ v, count(*) FROM (SELECT t.v FROM t JOIN t u ON t.k = u.k) f GROUP BY v"
        )
    };
    let refused = Planner::new().plan(&sql("1 d", "1 h")).unwrap_err().0.remove(0);
    assert!(refused.message.contains("could remove a live one") && refused.hint.unwrap().contains("at least as long"));
    for followed in [sql("1 d", "1 d"), sql("1 d", "0")] {
        assert_eq!(Planner::new().plan(&followed).unwrap().notes, []);
    }
    let released = Planner::new().setting("plan.version", "1").plan(&sql("1 d", "1 h")).unwrap();
    assert_eq!(released.withheld_rules(), [PlanRule::ExpiringRowIdentity]);

    // The source doesn't read `id` for a window that is aggregated.
    let windowed = with_changes("", "SELECT {ttl} k, count(*) FROM (SELECT k FROM TUMBLE(e, ts, INTERVAL '1' DAY)) f GROUP BY k");
    let refused = Planner::new().plan(&windowed).unwrap_err().0.remove(0);
    assert!(refused.message.contains("could remove a live one") && refused.hint.unwrap().contains("STATE_TTL hint of '0'"));
    Planner::new().plan(&windowed.replace("3 s", "0")).unwrap();
}

#[test]
fn the_setting_bounds_a_job_and_a_hint_wins() {
    let mut job = Steps::new(
        "SET 'table.exec.state.ttl' = '3 s'; SET 'state.require_bound' = 'true';
         SELECT /*+ STATE_TTL('j' = '9 s') */ k, count(*) FROM (SELECT a.k FROM a JOIN b ON a.k = b.k) j GROUP BY k",
    );
    assert_eq!(job.insert("a", &["1"]).insert("b", &["1"]).tick(5), ["+1 1|1"]);
    assert_eq!(job.insert("a", &["1"]).insert("b", &["1"]).tick(14), ["-1 1|1", "+1 1|2"]);
    assert_eq!(job.shard.records(), 0);
}

#[test]
fn keys_expire_after_a_restart_and_from_a_device_but_totals_do_not() {
    let folder = tempfile::tempdir().unwrap();
    let builder = |ttl: &str| {
        let sql = format!(
            "SET 'table.exec.state.ttl.retract' = 'true'; SET 'engine.tick' = '10 ms';
             CREATE TABLE t (k BIGINT, v BIGINT) WITH ('connector' = 'memory');
             CREATE VIEW g AS SELECT /*+ STATE_TTL('t' = '{ttl}') */ k, sum(v) AS v FROM t GROUP BY ROLLUP (k);
             CREATE MATERIALIZED VIEW r AS SELECT count(*) AS n, sum(v) AS v FROM g"
        );
        Pipeline::builder(&sql).cores(3)
    };

    let push = |job: &Pipeline| job.input("t").unwrap().push(InputBatch::new(pairs((0..3000).map(|k| (k, 1)))).at(1)).unwrap();
    let job = builder("1 d").checkpoints(folder.path().join("c")).start().unwrap();
    push(&job);
    assert_eq!(lines(&job.rows("r").unwrap()), ["3001 6000"]);

    job.stop().unwrap();
    drop(job);

    let restarted = builder("1 ms").checkpoints(folder.path().join("c")).start().unwrap();
    let on_device = builder("50 ms").setting("state.directory", folder.path().join("s").to_str().unwrap()).start().unwrap();
    push(&on_device);
    for job in [restarted, on_device] {
        until(|| lines(&job.rows("r").unwrap()) == ["1 3000"]);
    }
}

#[test]
fn the_groups_of_a_correlated_subquery_may_not_expire() {
    let refusal = |query: &str| {
        let sql = format!("SET 'table.exec.state.ttl' = '1 s'; CREATE TABLE t (k BIGINT) WITH ('connector' = 'memory'); {query}");
        Pipeline::builder(&sql).start().err().map(|error| error.to_string())
    };
    assert!(refusal("SELECT (SELECT count(*) FROM t u WHERE u.k < t.k) FROM t").unwrap().contains("must not expire"));
    assert_eq!(refusal("SELECT k FROM t WHERE k IN (SELECT count(*) FROM t GROUP BY k)"), None);
}
