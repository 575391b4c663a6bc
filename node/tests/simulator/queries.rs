//! A query for each kind of stateful operator, and the oracle: its results, computed by plain loops over the input.
//!
//! A record of `t` has the event time `id` seconds, and one of `u` 20 times that.

use std::collections::{BTreeMap, BTreeSet};

use crate::models::source::SourceRecord;

/// Stands for NULL.
pub const NULL: i64 = i64::MIN;

/// The tables `upserts` and `changes` have the records of `t`.
pub struct Input {
    pub t: Vec<SourceRecord>,
    pub u: Vec<SourceRecord>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Output {
    Appends,
    Changes,
    /// Changes whose first column is their key.
    Keyed,
}

pub struct Query {
    /// Also that of its sink.
    pub name: &'static str,
    /// What its plan for two cores must have.
    pub operators: &'static [&'static str],
    /// One SELECT or more, separated by semicolons. They may read the views of [`crate::workload`].
    pub sql: &'static str,
    pub output: Output,
    pub columns: usize,
    pub oracle: fn(&Input) -> Vec<Vec<i64>>,
}

pub fn named(name: &str) -> &'static Query {
    ALL.iter().find(|query| query.name == name).unwrap()
}

fn groups<T: Copy, K: Ord>(all: &[T], key: impl Fn(&T) -> K) -> impl Iterator<Item = Vec<T>> {
    let mut groups = BTreeMap::<K, Vec<T>>::new();
    for one in all {
        groups.entry(key(one)).or_default().push(*one);
    }
    groups.into_values()
}

fn count<T>(group: &[T]) -> i64 {
    group.len() as i64
}

fn sum(group: &[SourceRecord]) -> i64 {
    group.iter().map(|r| r.v).sum()
}

fn values(group: &[SourceRecord]) -> BTreeSet<i64> {
    group.iter().map(|r| r.v).collect()
}

fn summary(group: Vec<SourceRecord>) -> Vec<i64> {
    vec![group[0].id, count(&group), sum(&group)]
}

fn counts(input: &Input) -> Vec<Vec<i64>> {
    groups(&input.t, |r| r.k).map(|group| vec![group[0].k, count(&group)]).collect()
}

fn ids(input: &Input) -> Vec<Vec<i64>> {
    input.t.iter().map(|r| vec![r.id, r.v]).collect()
}

fn sessions(input: &Input) -> impl Iterator<Item = Vec<SourceRecord>> {
    groups(&input.t, |r| r.k).flat_map(|group| Vec::from_iter(group.chunk_by(|a, b| b.id - a.id <= 4).map(<[_]>::to_vec)))
}

fn top_two(mut group: Vec<SourceRecord>) -> impl Iterator<Item = Vec<i64>> {
    group.sort_by_key(|r| (-r.v, r.id));
    group.into_iter().take(2).map(|r| vec![r.id])
}

fn left_join(input: &Input, on: fn(&SourceRecord, &SourceRecord) -> bool) -> Vec<Vec<i64>> {
    let pairs = |t: &SourceRecord| {
        let pairs = Vec::from_iter(input.u.iter().filter(|u| on(t, u)).map(|u| vec![t.id, u.id]));
        if pairs.is_empty() { vec![vec![t.id, NULL]] } else { pairs }
    };
    input.t.iter().flat_map(pairs).collect()
}

fn as_of(input: &Input, offset: i64) -> Vec<Vec<i64>> {
    let version = |t: &SourceRecord| input.u.iter().rfind(|u| u.k == t.k && u.id * 20 <= t.id + offset).map_or(NULL, |u| u.id);
    input.t.iter().map(|t| vec![t.id, version(t)]).collect()
}

fn running_sums(group: &[SourceRecord]) -> Vec<Vec<i64>> {
    (0..group.len()).map(|at| vec![group[at].id, sum(&group[at.saturating_sub(3)..=at])]).collect()
}

pub static ALL: &[Query] = &[
    Query {
        name: "copies",
        operators: &[],
        sql: "SELECT id, v FROM t WHERE v % 2 = 0; SELECT id, v FROM t WHERE v % 2 = 1",
        output: Output::Appends,
        columns: 2,
        oracle: ids,
    },
    Query {
        name: "totals",
        operators: &["GroupAggregate"],
        sql: "SELECT k, n, total, most, kinds FROM per_key WHERE n >= $ROWS_MIN",
        output: Output::Keyed,
        columns: 5,
        oracle: |input| {
            let row =
                |g: Vec<SourceRecord>| vec![g[0].k, count(&g), sum(&g), *values(&g).last().unwrap(), values(&g).len() as i64];
            groups(&input.t, |r| r.k).map(row).collect()
        },
    },
    Query {
        name: "histogram",
        operators: &["GroupAggregate"],
        sql: "SELECT n, count(*) FROM per_key GROUP BY n",
        output: Output::Keyed,
        columns: 2,
        oracle: |input| {
            let sizes = Vec::from_iter(counts(input).iter().map(|row| row[1]));
            groups(&sizes, |size| *size).map(|same| vec![same[0], count(&same)]).collect()
        },
    },
    Query {
        name: "texts",
        operators: &["GroupAggregate"],
        sql: "SELECT id % 100, CAST(right(max(text), 3) AS BIGINT) FROM t GROUP BY id % 100",
        output: Output::Keyed,
        columns: 2,
        oracle: |input| groups(&input.t, |r| r.id % 100).map(|g| vec![g[0].id, *values(&g).last().unwrap()]).collect(),
    },
    Query {
        name: "kinds",
        operators: &["DistinctCount"],
        sql: "SELECT count(DISTINCT v) FROM t",
        output: Output::Changes,
        columns: 1,
        oracle: |input| vec![vec![values(&input.t).len() as i64]],
    },
    Query {
        name: "expiring",
        operators: &["Distinct"],
        sql: "SELECT /*+ STATE_TTL('t' = '1 h') */ DISTINCT k FROM t",
        output: Output::Changes,
        columns: 1,
        oracle: |input| groups(&input.t, |r| r.k).map(|g| vec![g[0].k]).collect(),
    },
    Query {
        name: "windows",
        operators: &["WindowAggregate"],
        sql: "SELECT min(id), count(*), sum(v) FROM TUMBLE(t, ts, INTERVAL '20' SECOND) GROUP BY window_end, k",
        output: Output::Appends,
        columns: 3,
        oracle: |input| groups(&input.t, |r| (r.id / 20, r.k)).map(summary).collect(),
    },
    Query {
        name: "sessions",
        operators: &["SessionAggregate"],
        sql: "SELECT min(id), count(*), sum(v) FROM SESSION(TABLE t PARTITION BY k, DESCRIPTOR(ts), INTERVAL '4.5' SECOND)
              GROUP BY k, window_start, window_end",
        output: Output::Appends,
        columns: 3,
        oracle: |input| sessions(input).map(summary).collect(),
    },
    Query {
        name: "session_values",
        operators: &["SessionAggregate"],
        sql: "SELECT min(id), count(DISTINCT v) FROM SESSION(TABLE t PARTITION BY k, DESCRIPTOR(ts), INTERVAL '4.5' SECOND)
              GROUP BY k, window_start, window_end",
        output: Output::Appends,
        columns: 2,
        oracle: |input| sessions(input).map(|g| vec![g[0].id, values(&g).len() as i64]).collect(),
    },
    Query {
        name: "session_rows",
        operators: &["SessionAssign"],
        sql: "SELECT min(id), count(*), sum(v) FROM SESSION(TABLE t PARTITION BY k, DESCRIPTOR(ts), INTERVAL '4.5' SECOND)
              GROUP BY k, window_start, window_end, v % 2",
        output: Output::Appends,
        columns: 3,
        oracle: |input| sessions(input).flat_map(|g| groups(&g, |r| r.v % 2).map(summary).collect::<Vec<_>>()).collect(),
    },
    Query {
        name: "outer_join",
        operators: &["Join"],
        sql: "SELECT t.id, u.id FROM t LEFT JOIN u ON t.k = u.k",
        output: Output::Changes,
        columns: 2,
        oracle: |input| left_join(input, |t, u| t.k == u.k),
    },
    Query {
        name: "cross_join",
        operators: &["CrossJoin"],
        sql: "SELECT t.id, u.id FROM t LEFT JOIN u ON t.v > u.v + 10",
        output: Output::Changes,
        columns: 2,
        oracle: |input| left_join(input, |t, u| t.v > u.v + 10),
    },
    Query {
        name: "window_join",
        operators: &["WindowJoin"],
        sql: "SELECT x.id, y.id FROM TUMBLE(t, ts, INTERVAL '40' SECOND) x LEFT JOIN TUMBLE(u, ts, INTERVAL '40' SECOND) y
              ON x.k = y.k AND x.window_start = y.window_start AND x.window_end = y.window_end",
        output: Output::Appends,
        columns: 2,
        oracle: |input| left_join(input, |t, u| t.k == u.k && t.id / 40 == u.id / 2),
    },
    Query {
        name: "interval_join",
        operators: &["IntervalJoin"],
        sql: "SELECT t.id, u.id FROM t LEFT JOIN u ON t.k = u.k AND u.ts BETWEEN t.ts AND t.ts + INTERVAL '30' SECOND",
        output: Output::Appends,
        columns: 2,
        oracle: |input| left_join(input, |t, u| t.k == u.k && (t.id..=t.id + 30).contains(&(u.id * 20))),
    },
    Query {
        name: "as_of_join",
        operators: &["AsOfJoin"],
        sql: "SELECT t.id, u.id FROM t ASOF LEFT JOIN u MATCH_CONDITION (t.ts >= u.ts) ON t.k = u.k",
        output: Output::Appends,
        columns: 2,
        oracle: |input| as_of(input, 0),
    },
    Query {
        name: "probes",
        operators: &["TemporalProbe"],
        sql: "SELECT t.id, u.id FROM t LEFT TEMPORAL PROBE JOIN u ON t.k = u.k TIMESTAMPS (t.ts, u.ts) LIST (-5s, 9s) AS p",
        output: Output::Appends,
        columns: 2,
        oracle: |input| [as_of(input, -5), as_of(input, 9)].concat(),
    },
    Query {
        name: "temporal_join",
        operators: &["TemporalJoin"],
        sql: "SELECT t.id, u.id FROM t LEFT JOIN versions FOR SYSTEM_TIME AS OF t.ts AS u ON t.k = u.k",
        output: Output::Appends,
        columns: 2,
        oracle: |input| as_of(input, 0),
    },
    Query {
        name: "lookup_join",
        operators: &["LookupJoin"],
        sql: "SELECT k, n FROM per_key JOIN digits FOR SYSTEM_TIME AS OF PROCTIME() ON n % 20 = digit",
        output: Output::Keyed,
        columns: 2,
        oracle: |input| counts(input).into_iter().filter(|row| row[1] % 20 < 10).collect(),
    },
    Query {
        name: "set_operations",
        operators: &["Intersect", "Except"],
        sql: "SELECT v FROM t INTERSECT SELECT v FROM u; SELECT -v FROM t EXCEPT SELECT -v FROM u",
        output: Output::Changes,
        columns: 1,
        oracle: |input| values(&input.t).into_iter().map(|v| vec![if values(&input.u).contains(&v) { v } else { -v }]).collect(),
    },
    Query {
        name: "top_two",
        operators: &["TopN"],
        sql: "SELECT id FROM t QUALIFY row_number() OVER (PARTITION BY k ORDER BY v DESC, id) <= 2",
        output: Output::Changes,
        columns: 1,
        oracle: |input| groups(&input.t, |r| r.k).flat_map(top_two).collect(),
    },
    Query {
        name: "window_top",
        operators: &["WindowAssign", "TopN"],
        sql: "SELECT id FROM TUMBLE(t, ts, INTERVAL '20' SECOND)
              QUALIFY row_number() OVER (PARTITION BY window_end, k ORDER BY v DESC, id) <= 2",
        output: Output::Appends,
        columns: 1,
        oracle: |input| groups(&input.t, |r| (r.id / 20, r.k)).flat_map(top_two).collect(),
    },
    Query {
        name: "first_rows",
        operators: &["TimeSort", "FirstRows"],
        sql: "SELECT v, id FROM t QUALIFY row_number() OVER (PARTITION BY v ORDER BY ts) = 1",
        output: Output::Appends,
        columns: 2,
        oracle: |input| groups(&input.t, |r| r.v).map(|g| vec![g[0].v, g[0].id]).collect(),
    },
    Query {
        name: "last_rows",
        operators: &["Deduplicate"],
        sql: "SELECT v, id FROM t QUALIFY row_number() OVER (PARTITION BY v ORDER BY ts DESC) = 1",
        output: Output::Keyed,
        columns: 2,
        oracle: |input| groups(&input.t, |r| r.v).map(|g| vec![g[0].v, g[g.len() - 1].id]).collect(),
    },
    Query {
        name: "running_over",
        operators: &["RunningOver"],
        sql: "SELECT id, sum(v) OVER (PARTITION BY k ORDER BY ts ROWS 3 PRECEDING) FROM t",
        output: Output::Appends,
        columns: 2,
        oracle: |input| groups(&input.t, |r| r.k).flat_map(|g| running_sums(&g)).collect(),
    },
    Query {
        name: "changing_over",
        operators: &["ChangingOver", "UpsertMaterialize"],
        sql: "SELECT id, sum(v) OVER (PARTITION BY k ORDER BY id ROWS 3 PRECEDING) FROM t",
        output: Output::Keyed,
        columns: 2,
        oracle: |input| groups(&input.t, |r| r.k).flat_map(|g| running_sums(&g)).collect(),
    },
    Query {
        name: "recent",
        operators: &["TemporalFilter"],
        sql: "SELECT id, v FROM t WHERE ts > now() - INTERVAL '70000' DAY",
        output: Output::Changes,
        columns: 2,
        oracle: ids,
    },
    Query {
        name: "row_times",
        operators: &["RowTimes"],
        sql: "SELECT k, n, CAST(EXTRACT(YEAR FROM now()) AS BIGINT) FROM per_key",
        output: Output::Changes,
        columns: 3,
        oracle: |input| counts(input).into_iter().map(|row| vec![row[0], row[1], 2027]).collect(),
    },
    Query {
        name: "throttled",
        operators: &["EmitEvery"],
        sql: "SELECT k, n FROM every_second",
        output: Output::Keyed,
        columns: 2,
        oracle: counts,
    },
    Query {
        name: "delayed",
        operators: &["EmitAfterWatermark"],
        sql: "SELECT id, v FROM held",
        output: Output::Appends,
        columns: 2,
        oracle: ids,
    },
    Query {
        name: "viewed",
        operators: &["Materialize"],
        sql: "SELECT k, n FROM served",
        output: Output::Keyed,
        columns: 2,
        oracle: counts,
    },
    Query {
        name: "newest",
        operators: &["UpsertOrder", "UpsertNormalize"],
        sql: "SELECT k, id FROM upserts",
        output: Output::Keyed,
        columns: 2,
        oracle: |input| {
            let newest = groups(&input.t, |r| r.k).map(|g| g[g.len() - 1]);
            newest.filter(|r| r.weight("upserts") > 0).map(|r| vec![r.k, r.id]).collect()
        },
    },
    Query {
        name: "live_items",
        operators: &["RestoreMetadata", "KnownRows"],
        sql: "SELECT count(*), sum(id) FROM changes",
        output: Output::Changes,
        columns: 2,
        oracle: |input| {
            let live = Vec::from_iter(groups(&input.t, SourceRecord::item).filter(|g| g.len() == 1).map(|g| g[0].id));
            vec![vec![count(&live), live.iter().sum()]]
        },
    },
    Query {
        name: "delta_join",
        operators: &["DeltaJoin"],
        sql: "SELECT t.id, u.id, g.n FROM t, u, (SELECT v, count(*) AS n FROM u GROUP BY v) g WHERE t.k = u.k AND u.k = g.v",
        output: Output::Changes,
        columns: 3,
        oracle: |input| {
            let pairs = input.t.iter().flat_map(|t| input.u.iter().filter(|u| t.k == u.k).map(move |u| (t, u)));
            let rows = pairs.map(|(t, u)| vec![t.id, u.id, input.u.iter().filter(|other| other.v == u.k).count() as i64]);
            rows.filter(|row| row[2] > 0).collect()
        },
    },
];
