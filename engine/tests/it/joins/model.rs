//! Random queries together with their rows, computed by nested loops as the SQL standard defines them.
//!
//! DataFusion can't be the oracle here: we share its optimizer, and it answers INTERSECT ALL and IN with NULLs wrongly.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::AsArray;
use arrow::datatypes::Int64Type;

use crate::data::{Rng, Table};

type Value = Option<i64>;
type Truth = Option<bool>;
/// The columns `k`, `v` and `w`.
type Row = [Value; 3];
const NULLS: Row = [None; 3];

/// A SELECT with the columns `k`, `v` and `w`.
pub struct Query {
    pub sql: String,
    rows: Vec<Row>,
}

impl Query {
    /// The expected rows, in the format of `data::net_rows`.
    pub fn expected(&self) -> BTreeMap<String, i64> {
        let mut net = BTreeMap::new();
        for row in &self.rows {
            *net.entry(row.map(|value| value.map_or("NULL".to_owned(), |value| value.to_string())).join("|")).or_default() += 1;
        }
        net
    }
}

fn compare(a: Value, b: Value, holds: fn(&i64, &i64) -> bool) -> Truth {
    Some(holds(&a?, &b?))
}

fn equal(a: Value, b: Value) -> bool {
    a.is_some() && a == b
}

fn less(a: Value, b: Value) -> bool {
    a.is_some() && a < b
}

fn any(truths: impl Iterator<Item = Truth>) -> Truth {
    let truths: Vec<Truth> = truths.collect();
    if truths.contains(&Some(true)) { Some(true) } else { (!truths.contains(&None)).then_some(false) }
}

fn not(truth: Truth) -> Truth {
    truth.map(|truth| !truth)
}

fn sum(rows: &[Row]) -> Value {
    rows.iter().filter_map(|row| row[1]).reduce(|a, b| a + b)
}

fn max(rows: &[Row]) -> Value {
    rows.iter().filter_map(|row| row[1]).max()
}

const CONDITIONS: &[(&str, fn(&Row, &Row) -> bool)] = &[
    ("a.k = b.k", |a, b| equal(a[0], b[0])),
    ("b.k = a.k", |a, b| equal(a[0], b[0])),
    ("a.k = b.k AND a.w = b.w", |a, b| equal(a[0], b[0]) && equal(a[2], b[2])),
    ("a.k + 1 = b.v", |a, b| equal(a[0].map(|k| k + 1), b[1])),
    ("a.k = b.k AND a.v < b.v", |a, b| equal(a[0], b[0]) && less(a[1], b[1])),
    ("a.k = b.k AND a.v < 3", |a, b| equal(a[0], b[0]) && less(a[1], Some(3))),
    ("a.k = b.k AND b.k < 3", |a, b| equal(a[0], b[0]) && less(b[0], Some(3))),
    ("a.k IS NOT DISTINCT FROM b.k", |a, b| a[0] == b[0]),
    ("(a.k IS NOT DISTINCT FROM b.k) AND a.w = b.w", |a, b| a[0] == b[0] && equal(a[2], b[2])),
    ("(a.v = b.v OR a.v IS NULL AND b.v IS NULL)", |a, b| a[1] == b[1]),
    ("(a.k = b.k OR a.v = b.v)", |a, b| equal(a[0], b[0]) || equal(a[1], b[1])),
    ("a.v < b.w", |a, b| less(a[1], b[2])),
    ("(a.k, a.w) = (b.k, b.w)", |a, b| equal(a[0], b[0]) && equal(a[2], b[2])),
    ("b.v < 2", |_, b| less(b[1], Some(2))),
    ("b.k = 1", |_, b| b[0] == Some(1)),
];

/// `@` is FROM and WHERE of the subquery; the function gets the outer row and the rows that these clauses select.
const SUBQUERIES: &[(&str, fn(&Row, &[Row]) -> Truth)] = &[
    ("EXISTS (SELECT 1 @)", |_, b| Some(!b.is_empty())),
    ("NOT EXISTS (SELECT * @)", |_, b| Some(b.is_empty())),
    ("a.v IN (SELECT b.v @)", |a, b| any(b.iter().map(|b| compare(a[1], b[1], i64::eq)))),
    ("a.v NOT IN (SELECT b.v @)", |a, b| not(any(b.iter().map(|b| compare(a[1], b[1], i64::eq))))),
    ("2 NOT IN (SELECT DISTINCT b.w @)", |_, b| not(any(b.iter().map(|b| compare(Some(2), b[2], i64::eq))))),
    ("a.v > ANY (SELECT b.v @)", |a, b| any(b.iter().map(|b| compare(a[1], b[1], i64::gt)))),
    ("a.v >= ALL (SELECT b.v @)", |a, b| not(any(b.iter().map(|b| compare(a[1], b[1], i64::lt))))),
    ("a.w = (SELECT count(*) @)", |a, b| compare(a[2], Some(b.len() as i64), i64::eq)),
    ("a.w IN (SELECT count(*) @)", |a, b| compare(a[2], Some(b.len() as i64), i64::eq)),
    ("a.v < (SELECT sum(b.v) @)", |a, b| compare(a[1], sum(b), i64::lt)),
    ("a.v >= (SELECT coalesce(max(b.v), a.w) @)", |a, b| compare(a[1], max(b).or(a[2]), i64::ge)),
    ("a.v < (SELECT max(b.v) @ HAVING count(*) > 1)", |a, b| compare(a[1], max(b).filter(|_| b.len() > 1), i64::lt)),
    ("EXISTS (SELECT count(*) @ HAVING count(*) < 2)", |_, b| Some(b.len() < 2)),
    ("EXISTS (SELECT b.w @ GROUP BY b.w HAVING count(*) > 1)", |_, b| {
        Some(b.iter().map(|b| b[2]).collect::<BTreeSet<_>>().len() < b.len())
    }),
    ("(a.v, a.w) NOT IN (SELECT b.v, b.w @)", |a, b| {
        not(any(b.iter().map(|b| not(any([1, 2].into_iter().map(|at| compare(a[at], b[at], i64::ne)))))))
    }),
    ("a.v < (SELECT b.v @ ORDER BY b.v DESC NULLS LAST LIMIT 1)", |a, b| compare(a[1], max(b), i64::lt)),
    ("EXISTS (SELECT b.v @ LIMIT 1 OFFSET 1)", |_, b| Some(b.len() > 1)),
    ("a.v IN (SELECT sum(b.v) OVER () @)", |a, b| any(b.iter().map(|_| compare(a[1], sum(b), i64::eq)))),
    ("a.v IN (SELECT b.v @ UNION SELECT a.k)", |a, b| {
        any(b.iter().map(|b| b[1]).chain([a[0]]).map(|v| compare(a[1], v, i64::eq)))
    }),
    ("EXISTS (SELECT b.w @ EXCEPT SELECT a.w)", |a, b| Some(b.iter().any(|b| b[2] != a[2]))),
    // Two levels up.
    ("EXISTS (SELECT 1 FROM (VALUES (0), (1)) n (w) WHERE n.w <> a.w AND NOT EXISTS (SELECT 1 @ AND b.w = n.w))", |a, b| {
        Some([Some(0), Some(1)].iter().any(|w| a[2].is_some() && *w != a[2] && b.iter().all(|b| b[2] != *w)))
    }),
    ("2 = (SELECT count(*) FROM (VALUES (0), (1)) n (w) FULL JOIN (SELECT b.w @) x ON x.w = n.w)", |_, b| {
        Some(b.len() + [Some(0), Some(1)].iter().filter(|w| b.iter().all(|b| b[2] != **w)).count() == 2)
    }),
];

const FILTERS: &[(&str, fn(&Row) -> bool)] = &[
    ("k < 3", |row| less(row[0], Some(3))),
    ("v IS NULL", |row| row[1].is_none()),
    ("w IS NOT NULL", |row| row[2].is_some()),
    ("v = w", |row| equal(row[1], row[2])),
    ("k IS NULL OR w = 1", |row| row[0].is_none() || row[2] == Some(1)),
];

const SET_OPERATIONS: &[(&str, fn(usize, usize) -> usize)] = &[
    ("UNION", |_, _| 1),
    ("UNION ALL", |a, b| a + b),
    ("INTERSECT", |a, b| a.min(b).min(1)),
    ("INTERSECT ALL", usize::min),
    ("EXCEPT", |a, b| usize::from(a > 0 && b == 0)),
    ("EXCEPT ALL", usize::saturating_sub),
];

fn pick<T: Copy>(rng: &mut Rng, from: &[T]) -> T {
    from[rng.below(from.len() as u64) as usize]
}

/// Two append-only tables and one with retractions.
pub fn tables(seed: u64, rows: usize) -> Vec<Table> {
    let columns = ["k BIGINT 0..9 null=10", "v BIGINT 0..7 null=10", "w BIGINT 0..2 null=10"].map(str::to_owned);
    let table = |at: u64, rows, noise| Table::parse(&format!("t{at} rows={rows} noise={noise} seed={}", 3 * seed + at), &columns);
    vec![table(0, rows, 0), table(1, rows / 3, 0), table(2, rows / 2, 2 * rows)]
}

/// A query of `depth` nested joins, subqueries or set operations.
pub fn query(rng: &mut Rng, tables: &[Table], depth: u64) -> Query {
    let query = if depth == 0 {
        let table = &tables[rng.below(tables.len() as u64) as usize];
        let [k, v, w] = [0, 1, 2].map(|at| table.rows.column(at).as_primitive::<Int64Type>().iter());
        Query { sql: format!("SELECT * FROM {}", table.name), rows: k.zip(v).zip(w).map(|((k, v), w)| [k, v, w]).collect() }
    } else {
        let mut sides = [query(rng, tables, depth - 1), query(rng, tables, 0)];
        sides.rotate_left(rng.below(2) as usize);
        let combinations: [fn(&mut Rng, [Query; 2]) -> Query; 6] = [join, join, join, subquery, subquery, set_operation];
        pick(rng, &combinations)(rng, sides)
    };

    match rng.below(8) {
        0 => {
            let mut groups: BTreeMap<Value, Vec<Row>> = BTreeMap::new();
            for row in &query.rows {
                groups.entry(row[0]).or_default().push(*row);
            }
            let sql = format!("SELECT k, max(v) AS v, count(*) AS w FROM ({}) g GROUP BY k", query.sql);
            Query { sql, rows: groups.iter().map(|(k, rows)| [*k, max(rows), Some(rows.len() as i64)]).collect() }
        }
        3 => {
            let rows: BTreeSet<Row> = query.rows.into_iter().collect();
            Query { sql: format!("SELECT DISTINCT * FROM ({}) d", query.sql), rows: rows.into_iter().collect() }
        }
        1 | 2 => {
            let (filter, holds) = pick(rng, FILTERS);
            Query {
                sql: format!("SELECT * FROM ({}) f WHERE {filter}", query.sql),
                rows: query.rows.into_iter().filter(holds).collect(),
            }
        }
        _ => query,
    }
}

fn join(rng: &mut Rng, [a, b]: [Query; 2]) -> Query {
    let (on, matches) = pick(rng, CONDITIONS);
    let kind = pick(rng, &["INNER", "LEFT", "RIGHT", "FULL"]);
    let mut pairs = Vec::new();
    for left in &a.rows {
        pairs.extend(b.rows.iter().filter(|right| matches(left, right)).map(|right| [*left, *right]));
    }

    if let "LEFT" | "FULL" = kind {
        pairs.extend(a.rows.iter().filter(|left| !b.rows.iter().any(|right| matches(left, right))).map(|left| [*left, NULLS]));
    }

    if let "RIGHT" | "FULL" = kind {
        pairs.extend(b.rows.iter().filter(|right| !a.rows.iter().any(|left| matches(left, right))).map(|right| [NULLS, *right]));
    }

    let sides = [(); 3].map(|()| rng.below(2) as usize);
    let [k, v, w] = sides.map(|side| ["a", "b"][side]);
    let sql = format!("SELECT {k}.k, {v}.v, {w}.w FROM ({}) a {kind} JOIN ({}) b ON {on}", a.sql, b.sql);
    Query { sql, rows: pairs.iter().map(|pair| [0, 1, 2].map(|at| pair[sides[at]][at])).collect() }
}

fn subquery(rng: &mut Rng, [a, b]: [Query; 2]) -> Query {
    let (on, matches) = pick(rng, CONDITIONS);
    let (test, truth) = pick(rng, SUBQUERIES);
    let test = test.replace('@', &format!("FROM ({}) b WHERE {on}", b.sql));
    let truth = |row: &Row| truth(row, &b.rows.iter().copied().filter(|inner| matches(row, inner)).collect::<Vec<_>>());
    let from = format!("FROM ({}) a", a.sql);
    let rows = a.rows.into_iter();

    let (sql, rows) = match rng.below(6) {
        0 | 1 => (format!("SELECT * {from} WHERE {test}"), rows.filter(|row| truth(row) == Some(true)).collect()),
        2 => (format!("SELECT * {from} WHERE NOT ({test})"), rows.filter(|row| truth(row) == Some(false)).collect()),
        3 => (
            format!("SELECT * {from} WHERE a.w = 0 OR {test}"),
            rows.filter(|row| row[2] == Some(0) || truth(row) == Some(true)).collect(),
        ),
        4 => (
            format!("SELECT a.k, a.v, o.one AS w {from} LEFT JOIN (VALUES (1)) o (one) ON {test}"),
            rows.map(|row| [row[0], row[1], (truth(&row) == Some(true)).then_some(1)]).collect(),
        ),
        _ => (
            format!("SELECT k, v, CAST({test} AS BIGINT) AS w {from}"),
            rows.map(|row| [row[0], row[1], truth(&row).map(i64::from)]).collect(),
        ),
    };
    Query { sql, rows }
}

fn set_operation(rng: &mut Rng, sides: [Query; 2]) -> Query {
    let (operation, copies) = pick(rng, SET_OPERATIONS);
    // Use only two columns, so that equal rows are common.
    let mut counts: BTreeMap<Row, [usize; 2]> = BTreeMap::new();
    for (side, query) in sides.iter().enumerate() {
        for row in &query.rows {
            counts.entry([row[0], row[2], row[2]]).or_default()[side] += 1;
        }
    }

    let [a, b] = sides.map(|side| side.sql);
    let sql = format!("SELECT k, w AS v, w FROM (SELECT k, w FROM ({a}) a {operation} SELECT k, w FROM ({b}) b) s");
    Query { sql, rows: counts.into_iter().flat_map(|(row, [a, b])| vec![row; copies(a, b)]).collect() }
}
