//! Delta joins: when they are chosen, what they store, and their rows through edits, rescales and crashes.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tiderace_engine::error::Code;
use tiderace_engine::plan::{ExplainFormat, Planner, Verdict};
use tiderace_testing::rounds;

use crate::data::Rng;
use crate::edits::{EditedJob, Net, Run};

const DELTA: &str = "SET 'join.strategy' = 'delta';";
const NAMES: [&str; 3] = ["a", "b", "c"];
const ONE_KEY: &str =
    "CREATE MATERIALIZED VIEW v AS SELECT a.v AS x, b.v AS y, c.v AS z FROM a, b, c WHERE a.k = b.k AND b.k = c.k";

fn tables() -> String {
    NAMES
        .map(|name| format!("CREATE TABLE {name} (id BIGINT, k BIGINT, v BIGINT, s STRING) WITH ('connector' = 'memory');"))
        .concat()
}

/// Changelogs in which `k` is unique, so that every lookup by it finds one row.
fn keyed_tables() -> String {
    let options = "'filesystem', 'path' = 'in', 'format' = 'debezium-json'";
    tables().replace("s STRING)", "s STRING, PRIMARY KEY (k) NOT ENFORCED)").replace("'memory'", options)
}

fn explained(tables: &str, sql: &str) -> String {
    let sql = format!("{tables} {sql}").replace("'memory'", "'filesystem', 'path' = 'in', 'format' = 'json'");
    Planner::new().plan(&sql).unwrap_or_else(|errors| panic!("{sql}: {errors}")).explain(ExplainFormat::Text)
}

fn rows(key: i64, values: std::ops::Range<i64>) -> Vec<Value> {
    values.map(|v| json!({ "id": v, "k": key, "v": v })).collect()
}

#[test]
fn a_delta_join_is_chosen_where_it_stores_less_and_explain_says_why() {
    let view = |name: &str| {
        format!("CREATE MATERIALIZED VIEW v{name} AS SELECT a{name}.s FROM a a{name} JOIN {name} ON a{name}.k = {name}.k;")
    };
    for (sql, indexes, reason) in [
        (ONE_KEY.to_owned(), 3, "% of what pairwise joins would"),
        (view("b"), 0, "Join#"),
        (view("b") + &view("c"), 3, "% of what pairwise joins would"),
        (format!("{DELTA} {}", ONE_KEY.replace("b.k = c.k", "b.v = c.k")), 4, "by the setting"),
        (format!("SET 'join.strategy' = 'pairwise'; {ONE_KEY}"), 0, "join order"),
        (format!("SET 'plan.version' = '2'; {ONE_KEY}"), 0, "withheld rule: delta-joins"),
        (format!("{DELTA} SET 'join.state-ttl' = '1 h'; {ONE_KEY}"), 0, "not a delta join, because rows expire"),
        (format!("{DELTA} {}", ONE_KEY.replace("SELECT", "SELECT /*+ JOIN_ORDER(c, b) */")), 0, "because a hint"),
    ] {
        let text = explained(&keyed_tables(), &sql);
        let found = text.lines().filter(|line| line.trim().starts_with("Index#") && !line.contains("shown above")).count();
        assert!(found == indexes && text.contains(reason), "{sql}\n{text}");
    }
}

#[test]
fn joins_stay_pairwise_if_a_lookup_may_find_many_rows_or_the_inputs_only_grow() {
    let without_keys = keyed_tables().replace(", PRIMARY KEY (k) NOT ENFORCED", "");
    let only_grow = keyed_tables().replace("debezium-json", "json");
    for tables in [without_keys, only_grow] {
        assert!(!explained(&tables, ONE_KEY).contains("Index#"), "{tables}");
        assert!(explained(&tables, &format!("SET 'plan.version' = '3'; {ONE_KEY}")).contains("DeltaJoin#"), "{tables}");
    }
}

#[test]
fn intermediate_rows_are_not_stored() {
    let state_bytes = |setting: &str| {
        let job = EditedJob::new(&[]);
        let run = job.start(&format!("{setting} {} {ONE_KEY}", tables()), 1);
        run.insert("a", &rows(1, 0..400));
        run.insert("b", &rows(1, 0..400));
        run.0.stop().unwrap().progress.nodes.iter().map(|node| node.state_bytes).sum::<u64>()
    };

    let delta = state_bytes(DELTA);
    let pairwise = state_bytes("SET 'join.strategy' = 'pairwise';");
    assert!(delta * 5 < pairwise, "{delta} and {pairwise} bytes");
}

#[test]
fn a_job_keeps_its_strategy_and_its_rows_through_edits() {
    let firsts = [(DELTA, true), ("SET 'plan.version' = '3';", true), ("SET 'plan.version' = '2';", false), ("", false)];
    for (first, is_delta) in firsts {
        let job = EditedJob::new(&[]);
        let run = job.start(&format!("{first} {} {ONE_KEY}", tables()), 2);
        run.insert("a", &rows(1, 1..2));
        run.insert("b", &rows(1, 2..3));
        run.stop();
        let run = job.start(&(tables() + &ONE_KEY.replace("a, b, c", "c, b, a")), 3);
        assert!(run.verdicts().iter().all(|it| matches!(it, Verdict::Keep | Verdict::Convert)), "{:?}", run.0.verdicts());
        assert_eq!(run.0.explain().contains("DeltaJoin#"), is_delta);
        run.insert("c", &rows(1, 3..4));
        assert_eq!(run.view("v"), ["1 2 3"]);
    }
}

/// No other state has the rows of these tables.
#[test]
fn a_join_on_other_keys_is_rebuilt_from_the_indexes() {
    let job = EditedJob::new(&[]);
    let run = job.start(&(tables() + DELTA + ONE_KEY), 3);
    run.insert("a", &[rows(1, 1..2), rows(2, 2..3)].concat());
    run.insert("b", &[rows(1, 7..8), rows(2, 7..8)].concat());
    run.insert("c", &rows(7, 3..4));
    run.stop();

    let run = job.start(&(tables() + DELTA + &ONE_KEY.replace("b.k = c.k", "b.v = c.k")), 2);
    run.insert("c", &rows(7, 4..5));
    assert_eq!(run.view("v"), ["1 7 3", "1 7 4", "2 7 3", "2 7 4"]);
}

#[test]
fn joins_that_become_pairwise_get_the_rows_of_the_indexes() {
    for (changelogs, setting) in [(&NAMES[..0], "'join.state-ttl' = '1 d'"), (&NAMES[..], "'join.strategy' = 'pairwise'")] {
        let job = EditedJob::new(changelogs);
        let run = job.start(&(tables() + DELTA + ONE_KEY), 2);
        for name in NAMES {
            run.insert(name, &[rows(1, 1..2), rows(2, 2..3)].concat());
        }
        run.stop();
        let run = job.start(&format!("SET {setting}; {} {ONE_KEY}", tables()), 3);
        assert!(!run.0.explain().contains("DeltaJoin#"));
        run.insert("c", &rows(2, 4..5));
        assert_eq!(run.view("v"), ["1 1 1", "2 2 2", "2 2 4"]);
    }
}

#[test]
fn the_delete_of_an_unknown_row_fails_or_is_ignored_as_consistency_says() {
    for (table, consistency) in [("a", "strict"), ("c", "strict"), ("a", "lenient"), ("c", "lenient")] {
        let job = EditedJob::new(&NAMES);
        let run = job.start(&format!("{DELTA} SET 'consistency' = '{consistency}'; {} {ONE_KEY}", tables()), 2);
        for name in NAMES {
            run.insert(name, &rows(1, 1..2));
        }

        let input = run.0.input(table).unwrap();
        input.push(tiderace_engine::InputBatch::new(input.batch(&rows(1, 5..6)).unwrap()).weights(vec![-1])).unwrap();
        if consistency == "strict" {
            assert_eq!(run.0.finish().unwrap_err().code, Code::NegativeWeight);
        } else {
            assert_eq!(run.finish().view("v"), ["1 1 1"]);
        }
    }
}

#[test]
fn indexes_larger_than_memory_spill_with_their_hot_keys() {
    let mut job = EditedJob::new(&NAMES);
    let folder = job.folder().join("state").display().to_string();
    job.settings = vec![("state.directory".into(), folder), ("engine.memory".into(), "4 MiB".into())];

    let view =
        "CREATE MATERIALIZED VIEW v AS SELECT count(*) AS n, sum(length(b.s)) AS l FROM a, b, c WHERE a.k = b.k AND b.id = c.k";
    let sql = format!("{DELTA} {} {view}", tables());
    let row = |id: i64| json!({ "id": id, "k": id % 2, "s": format!("{id:01000}") });
    let run = job.start(&sql, 1);
    run.insert("b", &Vec::from_iter((0..4000).map(row)));
    run.insert("c", &Vec::from_iter((0..4000).map(|id| json!({ "k": id }))));
    run.stop();

    let run = job.start(&sql, 1);
    run.insert("a", &rows(1, 0..3));
    assert_eq!(run.view("v"), ["6000 6000000"]);

    run.change("b", &Vec::from_iter((0..3000).map(|id| (row(id), -1))));
    assert_eq!(run.view("v"), ["1500 1500000"]);
}

/// The columns `k` and `v`.
type Row = [Option<u64>; 2];
/// An input of a query, and one of its columns.
type Column = (usize, usize);

#[derive(Clone)]
struct Query {
    tables: Vec<usize>,
    /// Each with whether it is an equality, and not `<=`.
    conditions: Vec<(Column, Column, bool)>,
    shown: [Column; 2],
}

fn column(rng: &mut Rng, inputs: usize) -> Column {
    (rng.below(inputs as u64) as usize, rng.below(2) as usize)
}

impl Query {
    fn new(rng: &mut Rng) -> Self {
        let mut query = Self { tables: vec![rng.below(3) as usize], conditions: Vec::new(), shown: [(0, 0), (1, 1)] };
        for _ in 0..=rng.below(2) {
            query.add_table(rng);
        }
        query
    }

    fn add_table(&mut self, rng: &mut Rng) {
        self.conditions.push(((self.tables.len(), rng.below(2) as usize), column(rng, self.tables.len()), true));
        self.tables.push(rng.below(3) as usize);
    }

    fn edit(&mut self, rng: &mut Rng) {
        let count = self.tables.len();
        match rng.below(7) {
            0 => *self = Self::new(rng),
            1 if count < 4 => self.add_table(rng),
            2 => self.conditions.push((column(rng, count), column(rng, count), rng.below(2) == 0)),
            3 => self.conditions[0].0.1 ^= 1,
            4 => self.shown = [column(rng, count), column(rng, count)],
            _ => {}
        }
    }

    fn sql(&self, sink: &str) -> String {
        let name = |(input, column): Column| format!("t{input}.{}", ["k", "v"][column]);
        let from = Vec::from_iter(self.tables.iter().enumerate().map(|(at, table)| format!("all_{} t{at}", NAMES[*table])));
        let test =
            |&(a, b, is_equal): &(Column, Column, bool)| format!("{} {} {}", name(a), if is_equal { "=" } else { "<=" }, name(b));
        let [x, y] = self.shown.map(name);
        let conditions = Vec::from_iter(self.conditions.iter().map(test)).join(" AND ");
        format!("CREATE SINK {sink} WITH (${{{sink}}}) AS SELECT {x} AS x, {y} AS y FROM {} WHERE {conditions};", from.join(", "))
    }

    /// Tries all combinations of rows.
    fn answer(&self, tables: &[BTreeMap<u64, Row>; 3]) -> Net {
        let combined = self.tables.iter().fold(vec![Vec::new()], |all: Vec<Vec<Row>>, table| {
            all.iter().flat_map(|rows| tables[*table].values().map(|row| [&rows[..], &[*row]].concat())).collect()
        });

        let mut net = Net::new();
        for rows in combined {
            let value = |(input, column): Column| rows[input][column];
            let holds = |&(a, b, is_equal): &(Column, Column, bool)| {
                value(a).zip(value(b)).is_some_and(|(a, b)| a == b || !is_equal && a < b)
            };
            if self.conditions.iter().all(holds) {
                let shown =
                    ["x", "y"].into_iter().zip(self.shown).filter_map(|(name, it)| Some(format!("{name}={}", value(it)?)));
                *net.entry(Vec::from_iter(shown).join(" ")).or_default() += 1;
            }
        }

        net
    }
}

/// Inserts, updates and deletes rows of all tables at once, so that they meet in one epoch.
fn change(run: &Run, tables: &mut [BTreeMap<u64, Row>; 3], rng: &mut Rng) {
    let mut changes = Vec::new();
    for id in Vec::from_iter((0..20).map(|_| rng.below(24))) {
        let table = &mut tables[id as usize % 3];
        let row = [0; 2].map(|_| (rng.below(8) > 0).then(|| rng.below(3)));
        let json = |[k, v]: Row| json!({ "id": id, "k": k, "v": v });
        changes.extend(table.remove(&id).map(|old| (json(old), -1)));
        if rng.below(4) > 0 {
            changes.push((json(row), 1));
            table.insert(id, row);
        }
    }

    run.change("a", &changes);
}

#[test]
fn joins_that_share_indexes_are_right_through_edits_rescales_and_crashes() {
    // Any index can be rebuilt from these.
    let stored = NAMES.iter().enumerate().map(|(at, name)| {
        format!(
            "CREATE MATERIALIZED VIEW all_{name} AS SELECT id, max(k) AS k, max(v) AS v FROM a WHERE id % 3 = {at} GROUP BY id;"
        )
    });

    let start = format!("{DELTA} {} {}", tables(), String::from_iter(stored));
    let mut with_rows = 0;
    for seed in 0..rounds(2, 60) {
        let rng = &mut Rng::new(seed);
        let mut job = EditedJob::new(&["a"]);
        job.allows_dropped_state = true;

        let mut queries = [Query::new(rng), Query::new(rng)];
        let mut tables = Default::default();
        let mut history = String::new();
        for _ in 0..4 {
            let sql = queries[0].sql("o") + &queries[1].sql("p");
            let cores = 1 + rng.below(3) as usize;
            history += &format!("\non {cores} cores: {sql}");
            if rng.below(4) == 0 {
                change(&job.start(&format!("{start} {sql}"), 2), &mut Clone::clone(&tables), rng);
            }

            let run = job.start(&format!("{start} {sql}"), cores);
            for _ in 0..2 {
                change(&run, &mut tables, rng);
            }
            run.stop();

            for (query, sink) in queries.iter_mut().zip(["o", "p"]) {
                assert_eq!(job.output(sink), query.answer(&tables), "seed {seed}, sink {sink}: {history}");
                with_rows += usize::from(!job.output(sink).is_empty());
                query.edit(rng);
            }
        }
    }

    assert!(with_rows > rounds(8, 16), "only {with_rows} results had rows");
}
