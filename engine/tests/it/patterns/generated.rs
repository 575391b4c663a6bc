//! Generated clauses against the [model](super::model), over unordered and late rows, with crashes and changing core counts.

use serde_json::json;
use tiderace_engine::plan::Planner;
use tiderace_testing::rounds;

use super::model::{Clause, Condition, Event, Function, Pattern, Skip, Value};
use super::{DELAY_MS, TABLE};
use crate::data::Rng;
use crate::edits::{EditedJob, Run};

const CLAUSES_PER_JOB: usize = 12;

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

/// A pattern, and whether it can be empty.
fn pattern(rng: &mut Rng, size: u64) -> (Pattern, bool) {
    let (body, can_be_empty) = if size == 1 {
        (Pattern::Variable(pick(rng, &['A', 'B', 'C', 'D'])), false)
    } else {
        let left = 1 + rng.below(size - 1);
        let first = pattern(rng, left);
        let second = pattern(rng, size - left);
        match rng.below(5) {
            0 => (Pattern::Or(first.0.into(), second.0.into()), first.1 || second.1),
            _ => (Pattern::Then(first.0.into(), second.0.into()), first.1 && second.1),
        }
    };

    if can_be_empty || rng.below(if size == 1 { 2 } else { 6 }) > 0 {
        return (body, can_be_empty);
    }

    let (min, max) =
        pick(rng, &[(0, None), (1, None), (1, None), (2, None), (0, Some(1)), (0, Some(2)), (2, Some(2)), (1, Some(3))]);
    (Pattern::Repeat { body: body.into(), min, max, is_greedy: rng.below(3) > 0 }, min == 0)
}

fn value(rng: &mut Rng, names: &[char]) -> Value {
    use Function::*;

    let offset = rng.below(3) as usize;
    let all = [
        Plain,
        Plain,
        First(offset),
        Last(offset),
        Prev(offset),
        PrevOfFirst,
        Rows,
        Count,
        Distinct,
        Sum,
        Min,
        Max,
        FloorOfAverage,
    ];
    Value(pick(rng, &all), (rng.below(5) > 0).then(|| pick(rng, names)))
}

fn condition(rng: &mut Rng, name: char, names: &[char]) -> Condition {
    let own = Value(Function::Plain, Some(name));
    let other = value(rng, names);
    let low = rng.between(-2, 2);
    match rng.below(9) {
        0 => Condition::And(condition(rng, name, names).into(), condition(rng, name, names).into()),
        1 => Condition::Or(Condition::IsNull(other).into(), Condition::AtMost(other, own).into()),
        2 => Condition::AtMost(own, other),
        3 => Condition::Between(other, low, low + 4),
        _ => Condition::Between(own, low, low + rng.between(1, 4)),
    }
}

fn clause(rng: &mut Rng) -> Clause {
    let size = 1 + rng.below(5);
    let (pattern, false) = pattern(rng, size) else { return clause(rng) };
    let names: Vec<char> = ('A'..='D').filter(|name| pattern.to_string().contains(*name)).collect();
    let undefined = usize::from(names.len() > 1 && rng.below(3) == 0);
    let target = pick(rng, &names);

    Clause {
        pattern,
        conditions: names[undefined..].iter().map(|name| (*name, condition(rng, *name, &names))).collect(),
        measures: (0..3).map(|_| value(rng, &names)).collect(),
        skip: pick(rng, &[Skip::PastLast, Skip::PastLast, Skip::Next, Skip::First(target), Skip::Last(target)]),
        within_ms: (rng.below(2) == 0).then(|| rng.between(1, 20)),
    }
}

/// A query and its rows; `None` if the model can't judge it. Ties are broken by arrival.
fn case(rng: &mut Rng, arrived: &[Event], in_time: &[Event]) -> Option<(String, Vec<String>)> {
    let clause = clause(rng);
    let is_keyed = rng.below(4) > 0;
    let order = pick(rng, &["ts", "ts, v DESC NULLS LAST", if clause.within_ms.is_none() { "pt" } else { "ts, id" }]);
    let mut rows = if order == "pt" { arrived } else { in_time }.to_vec();
    if order != "pt" {
        rows.sort_by_key(|row| {
            (row.ms, std::cmp::Reverse(row.v.filter(|_| order.contains("DESC"))), order.contains("id").then_some(row.id))
        });
    }

    let key = |row: &Event| row.k.filter(|_| is_keyed);
    rows.sort_by_key(key);

    let mut expected =
        rows.chunk_by(|a, b| key(a) == key(b)).map(|rows| clause.matches(rows)).collect::<Option<Vec<_>>>()?.concat();
    expected.sort();

    let skip = match clause.skip {
        Skip::PastLast => "PAST LAST ROW".into(),
        Skip::Next => "TO NEXT ROW".into(),
        Skip::First(name) => format!("TO FIRST {name}"),
        Skip::Last(name) => format!("TO LAST {name}"),
    };

    let mut sql = format!(
        "MATCH_RECOGNIZE ({} ORDER BY {order} MEASURES FIRST(id) AS f, LAST(id) AS l, {}, MATCH_{}TIME() AS ended
         AFTER MATCH SKIP {skip} PATTERN ({}) {} DEFINE {})",
        if is_keyed { "PARTITION BY k" } else { "" },
        Vec::from_iter(clause.measures.iter().enumerate().map(|(at, value)| format!("{value} AS m{at}"))).join(", "),
        if order == "pt" { "PROC" } else { "ROW" },
        clause.pattern,
        clause.within_ms.map(|ms| format!("WITHIN INTERVAL '0.{ms:03}' SECOND")).unwrap_or_default(),
        Vec::from_iter(clause.conditions.iter().map(|(name, condition)| format!("{name} AS {condition}"))).join(", "),
    );

    sql = match rng.below(3) {
        // A match behind the watermark would be late for the window.
        0 if order != "pt" => {
            format!("SELECT f, l, m0, m1, m2 FROM t {sql} GROUP BY f, l, m0, m1, m2, TUMBLE(ended, INTERVAL '0.002' SECOND)")
        }
        _ => format!("SELECT f, l, m0, m1, m2 FROM t {sql}"),
    };

    if expected.is_empty()
        && let Err(errors) = Planner::new().plan(&format!("{} {sql}", TABLE.replace("memory", "datagen")))
    {
        assert!(errors.to_string().contains("can never move"), "{errors}\n{sql}");
        return None;
    }

    Some((sql, expected))
}

/// Returns the number of matches that were compared.
fn check(seed: u64) -> usize {
    let rng = &mut Rng::new(seed);
    let arrived = Vec::from_iter((0..96).map(|at| Event {
        id: at * 37 % 97,
        k: Some(rng.between(0, 3)).filter(|k| *k > 0),
        v: (rng.below(12) > 0).then(|| rng.between(-1, 4)),
        ms: 1000 + at / 2 - rng.between(0, DELAY_MS + 3),
    }));

    let batches = Vec::from_iter(arrived.chunks(rng.between(4, 24) as usize));
    let mut in_time: Vec<Event> = Vec::new();
    for batch in &batches {
        let watermark = in_time.iter().map(|row| row.ms - DELAY_MS).max();
        in_time.extend(batch.iter().filter(|row| Some(row.ms) >= watermark));
    }

    let cases = Vec::from_iter(std::iter::repeat_with(|| case(rng, &arrived, &in_time)).flatten().take(CLAUSES_PER_JOB));
    let views = cases.iter().enumerate().map(|(at, (query, _))| format!("CREATE MATERIALIZED VIEW v{at} AS {query};\n"));
    let job = EditedJob::new(&[]);
    let policy = "SET 'on_error' = 'dead_letter(bad)'; CREATE TABLE bad (message STRING) WITH (${o});";
    let sql = format!("{policy} {TABLE} {}", String::from_iter(views));
    let push = |run: &Run, batch: &[Event]| {
        let rows = Vec::from_iter(batch.iter().map(|row| json!({"id": row.id, "k": row.k, "v": row.v, "ms": row.ms})));
        run.0.input("t")?.push_rows(&rows).and_then(|()| run.0.flush())
    };

    let stop = rng.below(batches.len() as u64);
    let crash = rng.below(batches.len() as u64);
    let mut start = || job.start(&sql, 1 + rng.below(3) as usize);
    let mut finished = || {
        let mut run = start();
        for (at, batch) in (0..).zip(&batches) {
            if at == stop || at == crash {
                run.stop();
                run = start();
            }
            if at == crash {
                push(&run, batch)?;
                drop(run);
                run = start();
            }
            push(&run, batch)?;
        }

        run.0.finish().map(|_| run)
    };
    let run = finished().unwrap_or_else(|error| panic!("seed {seed}: {error}\n{sql}"));

    // Several aggregates over alternatives can exceed the limit on partial matches.
    if job.output("o").keys().any(|message| message.contains("partial matches")) {
        return 0;
    }

    for (at, (query, expected)) in cases.iter().enumerate() {
        assert_eq!(&run.view(&format!("v{at}")), expected, "seed {seed}: {query}");
    }

    cases.iter().map(|(_, expected)| expected.len()).sum()
}

#[test]
fn generated_patterns_match_as_backtracking_does() {
    let first = std::env::var("TIDERACE_SEED").map_or(0, |seed| seed.parse().unwrap());
    let counts = Vec::from_iter((first..first + rounds(2_u64, 20)).map(check));
    assert!(counts.iter().sum::<usize>() >= 20 * counts.len(), "{counts:?}");
}
