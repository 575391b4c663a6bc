//! Generated joins against nested loops over all rows. `TIDERACE_SEED=n` replays one, `TIDERACE_QUERIES=n` runs more.

use std::ops::Range;

use tiderace_engine::connect::memory::Timeline;
use tiderace_engine::runtime::{CheckpointOptions, JobOptions, find_checkpoint};
use tiderace_testing::rounds;

use super::{DISORDER_MS, Net, Row, batch, counted, give, late_rows, planned, play, tables, until};
use crate::data::{Rng, Table, cut, run_by};

#[derive(Debug)]
enum Shape {
    /// The kind, and the bounds of the distance in ms.
    Interval(&'static str, i64, i64),
    /// `a.ts + ms <op> b.ts`.
    AsOf(&'static str, i64),
    Nearest,
    Probe(Vec<i64>),
    Temporal,
}

#[derive(Debug)]
struct Query {
    shape: Shape,
    is_outer: bool,
    has_key: bool,
    has_residual: bool,
    /// The side whose time is used to window the result; the window drops rows older than the join's watermark.
    windowed: Option<&'static str>,
    form: u64,
}

fn pick<T: Copy>(rng: &mut Rng, all: &[T]) -> T {
    all[rng.below(all.len() as u64) as usize]
}

fn ms(count: i64) -> String {
    format!("INTERVAL '{count} milliseconds'")
}

impl Query {
    fn random(rng: &mut Rng) -> Self {
        let least = rng.between(-40, 20);
        let shape = match rng.below(10) {
            0..5 => {
                let kind =
                    pick(rng, &["INNER", "INNER", "LEFT", "RIGHT", "FULL", "EXISTS", "NOT EXISTS", "a.id % 2 = 0 OR EXISTS"]);
                Shape::Interval(kind, least, least + pick(rng, &[0, 1, 7, 30, 60]))
            }
            5 | 6 => Shape::AsOf(pick(rng, &[">=", ">", "<=", "<"]), pick(rng, &[0, 0, least])),
            7 => Shape::Nearest,
            8 => Shape::Probe((0..=rng.below(4)).map(|_| rng.between(-30, 30)).collect()),
            _ => Shape::Temporal,
        };

        let sides: &[_] = match shape {
            Shape::Interval("INNER" | "LEFT" | "RIGHT" | "FULL", ..) => &[None, Some("a"), Some("b")],
            Shape::AsOf("<=" | "<", _) | Shape::Nearest => &[None],
            _ => &[None, Some("a")],
        };

        Self {
            is_outer: rng.below(2) == 0,
            has_key: matches!(shape, Shape::Temporal) || rng.below(5) > 0,
            has_residual: matches!(shape, Shape::Interval(..) | Shape::Temporal) && rng.below(2) == 0,
            windowed: pick(rng, sides),
            form: rng.below(4),
            shape,
        }
    }

    fn right_table(&self) -> &'static str {
        if matches!(self.shape, Shape::Temporal) { "u" } else { "b" }
    }

    /// Whether the versioned table is read through a filter.
    fn is_filtered(&self) -> bool {
        matches!(self.shape, Shape::Temporal) && self.form > 0
    }

    fn sql(&self) -> String {
        let key = if self.form == 0 { "a.k + 0 * a.id = b.k" } else { "b.k = a.k" };
        let on = format!(
            "{}{}",
            if self.has_key { key } else { "true" },
            if self.has_residual { " AND (a.id + b.id) % 3 > 0" } else { "" }
        );

        let outer = if self.is_outer { "LEFT" } else { "" };
        let mut right = "b.id + 0 * char_length(b.s)";
        let mut offset = "0";
        let from = match &self.shape {
            Shape::Interval(kind, least, most) => {
                let near = match self.form {
                    0 => format!("b.ts BETWEEN a.ts + {} AND a.ts + {}", ms(*least), ms(*most)),
                    1 => format!("a.ts < b.ts - {} AND b.ts + {} < {} + a.ts", ms(least - 1), ms(4), ms(most + 5)),
                    2 => format!("b.ts - a.ts BETWEEN {} AND {}", ms(*least), ms(*most)),
                    _ => format!("NOT (a.ts - b.ts > {} OR a.ts + {} < b.ts)", ms(-least), ms(*most)),
                };

                if kind.ends_with("EXISTS") {
                    right = "CAST(NULL AS BIGINT)";
                    format!("WHERE {kind} (SELECT 1 FROM b WHERE {on} AND {near})")
                } else {
                    format!("{kind} JOIN b ON {on} AND {near}")
                }
            }
            Shape::AsOf(op, 0) if self.form < 2 => format!("{outer} ASOF JOIN b ON {on} AND a.ts {op} b.ts"),
            Shape::AsOf(op, by) => format!("ASOF {outer} JOIN b MATCH_CONDITION (a.ts + {} {op} b.ts) ON {on}", ms(*by)),
            Shape::Nearest => format!("ASOF {outer} JOIN b MATCH_CONDITION (NEAREST(a.ts, b.ts)) ON {on}"),
            Shape::Probe(offsets) => {
                offset = "p.offset_ms";
                let list: Vec<String> = offsets.iter().map(|offset| format!("{offset}ms")).collect();
                format!("{outer} TEMPORAL PROBE JOIN b ON {on} TIMESTAMPS (a.ts, b.ts) LIST ({}) AS p", list.join(", "))
            }
            Shape::Temporal if self.is_filtered() => format!("{outer} JOIN f FOR SYSTEM_TIME AS OF a.ts AS b ON {on}"),
            Shape::Temporal => format!("{outer} JOIN u FOR SYSTEM_TIME AS OF a.ts AS b ON {on}"),
        };

        // The texts are read, so that they are stored and fill chunks.
        let columns = format!("a.id + 0 * char_length(a.s) AS l, {right} AS r, {offset} AS o");
        let view = if self.is_filtered() { "CREATE VIEW f AS SELECT * FROM u WHERE nullif(id % 5, 0) > 1;" } else { "" };
        match self.windowed {
            None => format!("{view} SELECT {columns} FROM a {from}"),
            Some(side) => format!(
                "{view} CREATE STREAM j AS SELECT {columns}, {side}.ts FROM a {from};
                 CREATE VIEW timed AS SELECT * FROM j WHERE ts IS NOT NULL;
                 SELECT l, r, o FROM TUMBLE(timed, ts, {}) GROUP BY window_start, window_end, l, r, o",
                ms(1)
            ),
        }
    }

    /// The expected result for rows in arrival order.
    fn expected(&self, left: &[Row], right: &[Row]) -> Net {
        let distance = |l: &Row, r: &Row| (!self.has_key || l.k? == r.k?).then_some(r.ms? - l.ms?);
        let passes = |l: &Row, r: &Row| !self.has_residual || (l.id + r.id) % 3 > 0;

        let mut out: Vec<(Option<&Row>, Option<&Row>, i64)> = Vec::new();
        if let Shape::Interval(kind, least, most) = self.shape {
            let is_pair = |l: &Row, r: &Row| distance(l, r).is_some_and(|d| (least..=most).contains(&d)) && passes(l, r);
            for l in left {
                let partners: Vec<&Row> = right.iter().filter(|r| is_pair(l, r)).collect();
                let is_alone = match kind {
                    "INNER" | "RIGHT" => false,
                    "LEFT" | "FULL" | "NOT EXISTS" => partners.is_empty(),
                    "EXISTS" => !partners.is_empty(),
                    _ => l.id % 2 == 0 || !partners.is_empty(),
                };
                out.extend(is_alone.then_some((Some(l), None, 0)));
                out.extend(partners.into_iter().filter(|_| !kind.ends_with("EXISTS")).map(|r| (Some(l), Some(r), 0)));
            }

            if matches!(kind, "RIGHT" | "FULL") {
                out.extend(right.iter().filter(|r| !left.iter().any(|l| is_pair(l, r))).map(|r| (None, Some(r), 0)));
            }
        } else {
            let offsets = if let Shape::Probe(offsets) = &self.shape { offsets.as_slice() } else { &[0] };
            for (l, &offset) in left.iter().flat_map(|l| offsets.iter().map(move |offset| (l, offset))) {
                let merit = |d: i64| match self.shape {
                    Shape::AsOf(">=", by) => (by >= d).then_some(d),
                    Shape::AsOf(">", by) => (by > d).then_some(d),
                    Shape::AsOf("<=", by) => (by <= d).then_some(-d),
                    Shape::AsOf(_, by) => (by < d).then_some(-d),
                    Shape::Nearest => Some(-2 * d.abs() - i64::from(d > 0)),
                    _ => (d <= offset).then_some(d),
                };

                let best = right.iter().filter_map(|r| Some((merit(distance(l, r)?)?, r))).max_by_key(|(merit, _)| *merit);
                let partner = best.map(|(_, r)| r).filter(|r| passes(l, r) && (!self.is_filtered() || r.id % 5 > 1));
                out.extend((self.is_outer || partner.is_some()).then_some((Some(l), partner, offset)));
            }
        }

        out.retain(|(l, r, _)| {
            self.windowed.is_none_or(|side| if side == "a" { l } else { r }.is_some_and(|row| row.ms.is_some()))
        });

        let id = |row: Option<&Row>| row.map_or("NULL".to_owned(), |row| row.id.to_string());
        let mut net = counted(out.into_iter().map(|(l, r, offset)| format!("{}|{}|{offset}", id(l), id(r))));
        if self.windowed.is_some() {
            for count in net.values_mut() {
                *count = 1;
            }
        }

        net
    }
}

fn seeds(count: u64) -> Range<u64> {
    let number = |name: &str| std::env::var(name).ok().and_then(|value| value.parse::<u64>().ok());
    number("TIDERACE_SEED").map_or(0..number("TIDERACE_QUERIES").unwrap_or(count), |seed| seed..seed + 1)
}

fn assert_same(got: &Net, expected: &Net, case: &str) {
    let only =
        |one: &Net, other: &Net| one.clone().into_iter().filter(|(row, n)| other.get(row) != Some(n)).take(5).collect::<Vec<_>>();
    assert!(got == expected, "{case}\nmissing: {:?}\ntoo many: {:?}", only(expected, got), only(got, expected));
}

/// Times around 1970 with ties, NULLs and late rows.
#[test]
fn generated_joins_end_with_the_rows_of_the_model() {
    let mut all_late = 0;
    let mut all_rows = 0;
    for seed in seeds(rounds(50, 200)) {
        let rng = &mut Rng::new(seed * 7919);
        let query = Query::random(rng);
        let keys = pick(rng, &[1, 3, 20]);
        let width = pick(rng, &[0, 200, 1000]);
        let cores = pick(rng, &[1, 2, 3]);
        let mut timeline = Timeline::new(0);
        let mut in_time = [Vec::new(), Vec::new()];

        let mut clocks = [-100; 2];
        let mut newest = [None; 2];
        let mut late = 0;
        let mut id = 0;

        for _ in 0..30 {
            let side = rng.below(2) as usize;
            let is_version = side == 1 && query.right_table() == "u";
            let watermark = newest[0].min(newest[1]).map_or(i64::MIN, |ms: i64| ms - DISORDER_MS);

            let mut rows = Vec::new();
            for _ in 0..=rng.below(10) {
                id += 1;
                clocks[side] += rng.between(0, 6);
                let ms = clocks[side] - rng.between(0, if is_version { DISORDER_MS } else { 3 * DISORDER_MS });
                let k = (is_version || rng.below(15) > 0).then(|| rng.below(keys) as i64);
                let row = Row { id, k, ms: (rng.below(30) > 0).then_some(ms) };
                newest[side] = newest[side].max(row.ms);

                if row.ms.is_some_and(|ms| ms < watermark) {
                    late += 1
                } else {
                    in_time[side].push(row)
                }
                rows.push(row);
            }

            give(&mut timeline, ["a", query.right_table()][side], batch(&rows, width), vec![1; rows.len()]);
        }

        let case = format!("TIDERACE_SEED={seed} at {cores} cores: {}", query.sql());
        let played = play(planned(&(tables() + &query.sql()), cores), &timeline, JobOptions { cores, ..JobOptions::default() });
        let (got, report) = played.unwrap_or_else(|e| panic!("{case}\n{e}"));
        assert_same(&got, &query.expected(&in_time[0], &in_time[1]), &case);
        assert_eq!(late_rows(&report), late, "{case}");

        all_late += late;
        all_rows += got.len();
    }

    assert!(all_late > 0 && all_rows > 0);
}

#[test]
fn generated_joins_go_on_from_checkpoints() {
    let mut resumed = 0;
    for seed in seeds(rounds(6, 16)) {
        let rng = &mut Rng::new(seed * 104_729);
        let query = Query::random(rng);

        // No two rows of a side have the same time, as splits arrive in any order.
        let rows = [0, 1].map(|_| {
            (0..200).map(|id| Row { id, k: Some(rng.between(0, 4)), ms: Some(id * 4 + rng.between(0, 3)) }).collect::<Vec<_>>()
        });
        let tables = [("a", &rows[0]), (query.right_table(), &rows[1])].map(|(name, rows)| Table {
            name: name.to_owned(),
            rows: batch(rows, 200),
            types: ["BIGINT", if name == "u" { "BIGINT PRIMARY KEY NOT ENFORCED" } else { "BIGINT" }, "TIMESTAMP", "STRING"]
                .map(str::to_owned)
                .into(),
            watermark: Some((2, DISORDER_MS * 1000)),
            noise: None,
        });

        let sql = query.sql();
        let cores = pick(rng, &[1, 2, 3]);
        let folder = tempfile::tempdir().unwrap();
        let of = CheckpointOptions {
            directory: folder.path().join("c"),
            interval_ms: 10,
            definition: sql.clone(),
            reopens_finished: false,
        };

        let options = JobOptions { cores, checkpoints: Some(of.clone()), poll_rows: 16, ..JobOptions::default() };
        let inputs = tables.iter().map(|table| cut(table, rng)).collect();
        let run = run_by(&tables, inputs, &sql, 7_000_000 + seed, options, |start| {
            let found = || find_checkpoint(&of, cores, 256).ok().flatten();
            for _ in 0..3 {
                let wanted = found().map_or(0, |found| found.version) + 1 + rng.below(2);
                let job = start();
                until(|| job.is_finished() || found().is_some_and(|found| found.version >= wanted));
                job.abort();
                job.wait().map_err(|e| e.to_string())?;
                resumed += usize::from(found().is_some_and(|found| !found.finished));
            }
            start().wait().map_err(|e| e.to_string())
        });

        let case = format!("TIDERACE_SEED={seed} at {cores} cores: {sql}");
        assert_same(&run.unwrap_or_else(|e| panic!("{case}\n{e}")).0, &query.expected(&rows[0], &rows[1]), &case);
    }

    println!("{resumed} runs went on from a checkpoint");
    assert!(resumed > 0);
}

#[test]
fn damaged_clauses_are_read_or_refused() {
    let statements = [
        "SELECT 1 FROM a ASOF LEFT JOIN b MATCH_CONDITION ( NEAREST ( a.ts , b.ts ) ) ON a.k = b.k ASOF JOIN c ON a.ts > c.ts",
        "SELECT 1 FROM a TEMPORAL PROBE JOIN b ON ( k ) TIMESTAMPS ( x , y ) RANGE FROM - 5s TO 9s STEP INTERVAL '1' SECOND AS p",
        "SELECT /*+ BROADCAST ( c , é ) */ 1 FROM a TEMPORAL PROBE JOIN b TIMESTAMPS ( x , y ) LIST ( 0s , 1e30d ) AS p CROSS JOIN c",
    ];

    let all: Vec<&str> = statements.iter().flat_map(|statement| statement.split(' ')).collect();
    let rng = &mut Rng::new(5);
    for _ in 0..2000 {
        let mut words: Vec<&str> = pick(rng, &statements).split(' ').collect();
        for _ in 0..=rng.below(3) {
            let at = rng.below(words.len() as u64) as usize;
            match rng.below(6) {
                0 => words.truncate(at + 1),
                1 | 2 => words[at] = "",
                _ => words.insert(at, pick(rng, &all)),
            }
        }

        let sql = words.join(" ");
        for error in tiderace_engine::sql::parse_partial(&sql, &Default::default()).errors {
            assert!(error.class() == tiderace_engine::error::Class::User && error.span.is_some(), "{sql}: {error}");
        }
    }
}
