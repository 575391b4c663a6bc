//! The order of inner joins: how it is chosen, that it changes no result, and that a job keeps it.

use std::path::Path;

use serde_json::{Value, json};
use tiderace_engine::error::Code;
use tiderace_engine::plan::{ExplainFormat, JobPlan, PlanVersion, Planner, RestoreOptions, Verdict};
use tiderace_engine::runtime::JobOptions;
use tiderace_engine::runtime::restore::StoredCheckpoint;
use tiderace_testing::rounds;

use crate::data::{Rng, Table, cut, run_with};
use crate::edits::EditedJob;
use crate::slt::batch_rows;

const TABLES: &str = "
    SET 'join.strategy' = 'pairwise';
    CREATE TABLE b (id BIGINT, country BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'memory');
    CREATE TABLE s (id BIGINT, country BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'memory');
    CREATE TABLE c (id BIGINT, name STRING, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'memory');
    CREATE TABLE x (buyer BIGINT, seller BIGINT) WITH ('connector' = 'memory');";
const SALES: &str = "SELECT count(*) AS n FROM b, s, x WHERE b.country = s.country AND x.buyer = b.id AND x.seller = s.id";

fn on_files(sql: &str) -> String {
    format!("{TABLES} {sql}").replace("'memory'", "'filesystem', 'path' = 'in', 'format' = 'json'")
}

/// What EXPLAIN says after `join order`.
fn orders(plan: &JobPlan) -> Vec<String> {
    plan.explain(ExplainFormat::Text).lines().filter_map(|line| Some(line.split_once("join order ")?.1.to_owned())).collect()
}

fn planned(sql: &str) -> JobPlan {
    Planner::new().plan(&on_files(sql)).unwrap_or_else(|errors| panic!("{sql}: {errors}"))
}

fn hinted(sql: &str, hint: &str) -> String {
    sql.replacen("SELECT", &format!("SELECT /*+ {hint} */"), 1)
}

#[test]
fn keys_and_filters_decide_and_explain_says_so() {
    let star = "SELECT count(*) FROM x JOIN b ON x.buyer = b.id JOIN s ON x.seller = s.id";
    let unkeyed =
        "SELECT count(*) FROM x p JOIN x q ON p.buyer = q.seller JOIN x r ON q.buyer = r.seller JOIN x t ON r.buyer = t.seller";
    let narrow = "SELECT count(*) FROM x p JOIN x q ON p.buyer = q.buyer JOIN x r ON q.seller = r.seller AND p.seller = r.buyer
        WHERE p.buyer + p.seller = 3 AND r.buyer + r.seller = 4";
    for (sql, order) in [
        (SALES.to_owned(), "((b, x), s), to store fewer intermediate rows than ((b, s), x)"),
        (star.to_owned(), "((x, b), s), as written"),
        (format!("{star} WHERE s.country = 1"), "((x, s), b), to store fewer"),
        (format!("{star} JOIN c ON s.country = c.id WHERE c.name = 'Peru'"), "((x, (s, c)), b), to store fewer"),
        (unkeyed.to_owned(), "(((p, q), r), t), as written"),
        // Both ends are filtered, but nothing says that one of their two equalities is enough.
        (narrow.to_owned(), "((p, q), r), as written"),
        (format!("SET 'join.state-ttl' = '1 h'; {SALES}"), "((b, s), x), as written, because rows expire"),
        (hinted(SALES, "STATE_TTL('x' = '1 h')"), "((b, s), x), as written, because rows expire"),
        (hinted(SALES, "JOIN_ORDER(s, b, x)"), "((s, b), x), by the hint"),
        (hinted(SALES, "JOIN_ORDER(x, s)"), "(b, (x, s)), by the hint"),
    ] {
        let found = orders(&planned(&sql));
        assert!(found.len() == 1 && found[0].starts_with(order), "{sql}: {found:?}");
    }

    assert!(planned(SALES).explain(ExplainFormat::Text).contains("joined by a unique key: b, s"));
}

#[test]
fn a_subquery_on_a_key_is_tested_before_the_joins_of_its_table() {
    let query = |test: &str| format!("SELECT b.id, x.seller FROM x JOIN b ON x.buyer = b.id WHERE {test}");
    let of_key = query("b.id IN (SELECT country FROM s)");
    for (sql, is_early) in [
        (of_key.clone(), true),
        (query("EXISTS (SELECT 1 FROM s WHERE s.country = b.id AND s.id > b.country)"), true),
        (query("EXISTS (SELECT 1 FROM s WHERE s.country = b.id AND s.id > x.seller)"), false),
        (query("EXISTS (SELECT 1 FROM s WHERE s.country = b.id AND s.id / b.country > 1)"), false),
        (query("b.country IN (SELECT country FROM s)"), false),
        (format!("SET 'join.state-ttl' = '1 h'; {of_key}"), false),
        (format!("SET 'plan.version' = '2'; {of_key}"), false),
    ] {
        let text = planned(&sql).explain(ExplainFormat::Text);
        assert_eq!(text.find("inner, on").unwrap() < text.find("left semi, on").unwrap(), is_early, "{sql}\n{text}");
    }

    let job = EditedJob::new(&[]);
    let run = job.start(&format!("{TABLES} CREATE MATERIALIZED VIEW v AS {of_key}"), 2);
    run.insert("b", &[1, 2, 3].map(|id| json!({ "id": id })));
    run.insert("x", &[(1, 7), (1, 8), (2, 9)].map(|(buyer, seller)| json!({ "buyer": buyer, "seller": seller })));
    run.insert("s", &[(4, 1), (5, 1), (6, 3)].map(|(id, country)| json!({ "id": id, "country": country })));
    assert_eq!(run.view("v"), ["1 7", "1 8"]);
}

/// The first two tables of the subquery have no equality.
const NESTED: &str = "
    SELECT p + 3 AS id, q + 5 AS n FROM (SELECT b.country AS c, b.id AS p, s.id AS q, buyer, seller FROM b, s, x) t
    WHERE p = buyer AND q = seller AND c > q";

#[test]
fn no_order_of_from_gives_a_cross_join_if_equalities_connect_the_tables() {
    let has_cross_join = |sql: &str| planned(sql).explain(ExplainFormat::Text).contains("CrossJoin");
    assert!(has_cross_join(&format!("SET 'plan.version' = '2'; {NESTED}")));
    for from in ["b, s, x", "s, b, x", "b, x, s"] {
        assert!(!has_cross_join(&NESTED.replace("b, s, x", from)), "{from}");
    }
}

#[test]
fn joins_that_a_new_job_would_move_keep_their_rows_in_an_upgrade() {
    let of_key = "SELECT b.country AS id, x.seller + 5 AS n FROM x JOIN b ON x.buyer = b.id WHERE b.id IN (SELECT id - 1 FROM s)";
    for (query, first) in [NESTED, of_key].iter().flat_map(|query| ["", "SET 'plan.version' = '2';"].map(|first| (query, first)))
    {
        let job = EditedJob::new(&[]);
        let sql = format!("{TABLES} CREATE MATERIALIZED VIEW v AS {query}");
        let run = job.start(&format!("{first} {sql}"), 2);
        run.insert("b", &[json!({ "id": 1, "country": 4 })]);
        run.insert("s", &[json!({ "id": 2, "country": 7 }), json!({ "id": 3, "country": 9 })]);
        run.stop();
        let run = job.start(&sql, 1);
        run.insert("x", &[json!({ "buyer": 1, "seller": 2 })]);
        assert_eq!(run.view("v"), ["4 7"], "{first} {query}");
    }
}

#[test]
fn only_a_job_whose_order_changes_needs_plan_version_3() {
    assert_eq!(planned(SALES).version().number(), 3);
    assert_eq!(planned(&SALES.replace("b, s, x", "x, b, s")).version(), PlanVersion::FIRST);
    let earlier = Planner::new().version(PlanVersion::new(2).unwrap()).plan(&on_files(SALES)).unwrap();
    assert!(!earlier.has_same_operators(&planned(SALES)) && orders(&earlier).is_empty());
    assert_eq!(earlier.fingerprint(), planned(SALES).fingerprint());
}

#[test]
fn joins_whose_rows_or_errors_depend_on_their_place_stay_there() {
    let timed = "CREATE TABLE e (k BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'memory');";
    let interval = format!(
        "{timed} SELECT count(*) FROM e p JOIN e q ON p.k = q.k AND q.ts BETWEEN p.ts AND p.ts + INTERVAL '1' HOUR
         JOIN b ON q.k = b.id WHERE b.country = 1"
    );
    assert!(planned(&interval).explain(ExplainFormat::Text).contains("IntervalJoin"));

    for sql in [
        interval.as_str(),
        "SELECT count(*) FROM b JOIN s ON b.country = s.country JOIN x ON x.buyer = b.id AND x.seller = s.id / s.country",
        "SELECT count(*) FROM b JOIN s ON b.country = s.country JOIN x ON x.buyer = b.id AND x.seller = s.id AND x.seller * b.country > 0",
        "SELECT count(*) FROM b LEFT JOIN s ON b.country = s.country JOIN x ON x.buyer = b.id",
    ] {
        let earlier = Planner::new().version(PlanVersion::new(2).unwrap()).plan(&on_files(sql)).unwrap();
        assert!(planned(sql).has_same_operators(&earlier), "{sql}");
    }
}

#[test]
fn a_hint_that_cannot_apply_is_refused() {
    let chain = "SELECT count(*) FROM x JOIN b ON x.buyer = b.id JOIN c ON b.country = c.id";
    for (sql, code, text) in [
        (hinted(chain, "JOIN_ORDER(x)"), Code::InvalidArgument, "two or more"),
        (hinted(chain, "JOIN_ORDER(x, b, X)"), Code::InvalidArgument, "different"),
        (hinted(chain, "JOIN_ORDER(x, b) JOIN_ORDER(b, c)"), Code::InvalidArgument, "one list"),
        (hinted(chain, "JOIN_ORDER(x, s)"), Code::UnknownHint, "`s`"),
        (hinted(chain, "JOIN_ORDER(x, c, b)"), Code::Unsupported, "`c` without a key"),
        (hinted(&chain.replace("JOIN c", "LEFT JOIN c"), "JOIN_ORDER(b, c, x)"), Code::Unsupported, "cannot change"),
        (hinted("SELECT count(*) FROM x, b", "JOIN_ORDER(b, x)"), Code::Unsupported, "cannot change"),
    ] {
        let error = Planner::new().plan(&on_files(&sql)).unwrap_err().0.remove(0);
        assert!(
            error.code == code && error.message.contains(text) && error.hint.is_some() && error.span.is_some(),
            "{sql}: {error}"
        );
    }
}

fn permutations(count: usize) -> Vec<Vec<usize>> {
    (0..count).fold(vec![Vec::new()], |shorter, next| {
        let inserted = |order: &Vec<usize>, at: usize| [&order[..at], &[next], &order[at..]].concat();
        shorter.iter().flat_map(|order| (0..=next).map(|at| inserted(order, at))).collect()
    })
}

/// Inner joins of `count` inputs, and the pairs of them that have a key.
fn generated(rng: &mut Rng, count: usize) -> (String, Vec<[usize; 2]>) {
    let column = |rng: &mut Rng, input: usize| format!("a{input}.{}", ["k", "k", "v", "w"][rng.below(4) as usize]);
    let mut from = Vec::new();
    let mut conditions = Vec::new();
    let mut links = Vec::new();
    for input in 0..count {
        let table = format!("t{}", rng.below(3));
        let grouped = format!("(SELECT k, max(v) AS v, min(w) AS w FROM {table} GROUP BY k)");
        from.push(format!("{} a{input}", if rng.below(4) == 0 { grouped } else { table }));
        if input > 0 {
            let other = rng.below(input as u64) as usize;
            let equals = if rng.below(6) == 0 { "IS NOT DISTINCT FROM" } else { "=" };
            conditions.push(format!("({} {equals} {})", column(rng, input), column(rng, other)));
            links.push([input, other]);
        }
    }

    for _ in 0..rng.below(3) {
        let [a, b, c] = [0; 3].map(|_| {
            let input = rng.below(count as u64) as usize;
            column(rng, input)
        });
        let forms = [
            format!("{a} = {b}"),
            format!("{a} <= {b}"),
            format!("({a} = {b} OR {b} = {c})"),
            format!("{a} = 1"),
            format!("({a} > 1 OR {b} IS NULL)"),
        ];
        conditions.push(forms[rng.below(5) as usize].clone());
    }

    let shown = (0..3).map(|at| format!("{} AS c{at}", column(rng, at * 2 % count))).collect::<Vec<_>>();
    (format!("SELECT {} FROM {} WHERE {}", shown.join(", "), from.join(", "), conditions.join(" AND ")), links)
}

#[test]
fn generated_queries_give_the_same_rows_in_every_order_and_as_delta_joins() {
    let columns = ["k BIGINT 0..3 null=10", "v BIGINT 0..3 null=10", "w INT 0..2 null=10"].map(str::to_owned);
    let mut runs = 0;
    let mut with_rows = 0;
    for seed in 0..rounds(14, 150) {
        let table = |at: u64| Table::parse(&format!("t{at} rows=9 noise={} seed={}", at / 2 * 9, 3 * seed + at), &columns);
        let rng = &mut Rng::new(seed);
        let count = 3 + usize::from(seed % 3 == 0);
        let (sql, links) = generated(rng, count);
        let tables = Vec::from_iter((0..3).map(table).filter(|table| sql.contains(&table.name)));

        // The reference tests all combinations of rows, without keys.
        let expected = batch_rows(&tables, &format!("{}) IS TRUE", sql.replace(" WHERE ", " WHERE ("))).unwrap();
        let has_keys = |order: &[usize]| {
            (1..count).all(|at| {
                order[..at].iter().any(|other| links.contains(&[order[at], *other]) || links.contains(&[*other, order[at]]))
            })
        };

        for order in permutations(count).into_iter().map(Some).chain([None]) {
            let names = Vec::from_iter(order.iter().flatten().map(|input| format!("a{input}")));
            let sql = if order.is_some() {
                hinted(&sql, &format!("JOIN_ORDER({})", names.join(", ")))
            } else {
                format!("SET 'join.strategy' = 'delta'; {sql}")
            };

            let inputs = tables.iter().map(|table| cut(table, rng)).collect();
            let options = JobOptions { cores: 1 + rng.below(2) as usize, ..JobOptions::default() };
            match run_with(&tables, inputs, &sql, seed, options) {
                Err(error) if error.contains("JOIN_ORDER") && order.is_some_and(|order| !has_keys(&order)) => {}
                got => {
                    assert_eq!(got.map(|(rows, _)| rows).as_ref(), Ok(&expected), "seed {seed}: {sql}");
                    runs += 1;
                    with_rows += usize::from(!expected.is_empty());
                }
            }
        }
    }

    assert!(with_rows > runs / 2, "only {with_rows} of {runs} runs had rows");
}

fn people(ids: std::ops::Range<i64>) -> Vec<Value> {
    ids.map(|id| json!({ "id": id, "country": id % 2 })).collect()
}

#[test]
fn a_job_keeps_its_order_through_edits_that_would_change_it() {
    let view = format!("CREATE MATERIALIZED VIEW v AS {SALES};");
    for (first, order) in [("SET 'plan.version' = '2';", "((b, s), x)"), ("", "((b, x), s)")] {
        let job = EditedJob::new(&[]);
        let run = job.start(&format!("{first} {TABLES} {view}"), 1);
        run.insert("b", &people(0..4));
        run.insert("s", &people(0..4));
        run.stop();

        let other = "CREATE MATERIALIZED VIEW u AS SELECT count(*) AS n FROM c p, c q, c r WHERE p.id = q.id AND q.id = r.id;";
        let edits = [
            (view.clone(), order.to_owned()),
            (format!("{other} {view}"), order.to_owned()),
            (format!("{other} {}", view.replace("b, s, x", "x, s, b")), order.to_owned()),
            (format!("{other} {}", view.replace("b, s, x", "b z, s, x").replace("b.", "z.")), order.replace('b', "z")),
        ];

        for (at, (sql, order)) in edits.iter().enumerate() {
            let run = job.start(&format!("{TABLES} {sql}"), 1 + at % 3);
            assert!(
                run.verdicts().iter().all(|verdict| matches!(verdict, Verdict::Keep | Verdict::Convert | Verdict::New)),
                "{sql}"
            );
            let found = orders(run.0.plan());
            assert!(found.iter().any(|found| found.starts_with(order)), "{sql}: {found:?}");
            run.insert("x", &[json!({ "buyer": 1, "seller": 3 }), json!({ "buyer": 1, "seller": 2 })]);
            assert_eq!(run.view("v"), [(at + 1).to_string()]);
            run.stop();
        }

        let reordered = format!("{TABLES} {}", hinted(&view, "JOIN_ORDER(x, s, b)"));
        assert_eq!(job.try_start(&reordered, 1).err().unwrap().0[0].code, Code::CheckpointMismatch);
    }
}

#[test]
fn a_table_that_is_added_joins_the_stored_rows() {
    let job = EditedJob::new(&[]);
    let view = "CREATE MATERIALIZED VIEW v AS SELECT x.buyer, x.seller FROM x JOIN b ON x.buyer = b.id";
    let run = job.start(&format!("{TABLES} {view}"), 1);
    run.insert("b", &people(0..4));
    run.insert("x", &[json!({ "buyer": 1, "seller": 3 })]);
    run.stop();

    let run = job.start(&format!("{TABLES} {view} JOIN s ON x.seller = s.id WHERE s.country = 1"), 2);
    assert_eq!(orders(run.0.plan()), ["((x, b), s), which keeps the joins that the job has stored"]);
    run.insert("s", &people(0..4));
    assert_eq!(run.view("v"), ["1 3"]);
}

/// A chain of three tables without keys, in files with so many rows.
fn sized(folder: &Path, rows: [usize; 3]) -> String {
    let table = |(name, rows): (&str, usize)| {
        let path = folder.join(name);
        std::fs::write(&path, "{\"k\":1,\"v\":2}\n".repeat(rows)).unwrap();
        format!(
            "CREATE TABLE {name} (k BIGINT, v BIGINT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json');",
            path.display()
        )
    };

    ["p", "q", "r"].into_iter().zip(rows).map(table).collect::<String>()
        + "SET 'join.strategy' = 'pairwise';
           CREATE MATERIALIZED VIEW v AS SELECT count(*) AS n FROM p JOIN q ON p.k = q.k JOIN r ON q.v = r.v;"
}

#[test]
fn sizes_count_at_the_first_start_and_all_workers_get_that_order() {
    let job = EditedJob::new(&[]);
    let planner = Planner::new();
    let sql = sized(job.folder(), [500, 10, 10]);
    assert!(orders(&planner.plan(&sql).unwrap())[0].starts_with("((p, q), r), as written"));
    let (first, migration) =
        planner.plan_restore(&sql, planner.plan(&sql), None, &RestoreOptions::default()).unwrap().into_parts();
    assert!(orders(&first)[0].starts_with("(p, (q, r)), to store fewer"), "{:?}", orders(&first));
    assert!(first.explain(ExplainFormat::Text).contains("rows of p: about"));
    assert_eq!(job.start(&sql, 1).finish().view("v"), ["50000"]);

    sized(job.folder(), [10, 10, 500]);
    let planner = planner.version(first.version());
    let of_worker = planner.clone().inherit(&migration.record).plan(&sql).unwrap();
    assert!(of_worker.has_same_operators(&first));
    assert_eq!(of_worker.identity(), planner.plan(&sql).unwrap().identity());
    let stored = StoredCheckpoint::open(&job.folder().join("checkpoints")).unwrap();
    let planner = Planner::new().cores(2);
    let resumed = planner.plan_restore(&sql, planner.plan(&sql), stored.as_ref(), &RestoreOptions::default()).unwrap();
    assert!(resumed.is_unchanged());
    assert_eq!(orders(&resumed.plan), ["(p, (q, r)), as stored with the job"]);
}
