//! The verdicts on edits, and the rows that they promise.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use tiderace_engine::error::Code;
use tiderace_engine::plan::{ExplainFormat, PlanVersion, Planner, PreviousJob, RestoreOptions, RestorePlan, Verdict};
use tiderace_engine::runtime::restore::StoredCheckpoint;

use super::{EditedJob, Net};

const TABLES: &str = "
    CREATE TABLE t (k INT, v INT, w BIGINT, s STRING, ts TIMESTAMP(3), at TIMESTAMP_LTZ(3), WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)
      WITH ('connector' = 'filesystem', 'path' = 't', 'format' = 'json');
    CREATE TABLE u (k INT, x INT, y INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
      WITH ('connector' = 'filesystem', 'path' = 'u', 'format' = 'json');
    CREATE TABLE c (id INT, k INT, v INT, PRIMARY KEY (id) NOT ENFORCED)
      WITH ('connector' = 'filesystem', 'path' = 'c', 'format' = 'debezium-json');
    CREATE VIEW g AS SELECT k, sum(v) AS total FROM t GROUP BY k;";
const SINK: &str = "WITH ('connector' = 'filesystem', 'path' = 'o', 'format' = 'changelog-json')";

/// A job over [`TABLES`]. `o:` stands for a sink `o` of changes with the query's columns, and `p:` for another.
fn job(statements: &str) -> String {
    let sink = |name: &str| format!("CREATE SINK {name} {} AS ", SINK.replace("'o'", &format!("'{name}'")));
    format!("{TABLES}\n{}", statements.replace("o: ", &sink("o")).replace("p: ", &sink("p")))
}

fn diff_on(cores: [usize; 2], old: &str, new: &str) -> RestorePlan {
    let previous = PreviousJob::new(Planner::new().cores(cores[0]), old);
    Planner::new().cores(cores[1]).diff(new, &previous).unwrap_or_else(|errors| panic!("{old}\n{new}\n{errors}"))
}

fn diff(old: &str, new: &str) -> RestorePlan {
    diff_on([1, 1], &job(old), &job(new))
}

fn words(plan: &RestorePlan) -> String {
    plan.verdicts.iter().map(|one| one.verdict.to_string()).collect::<Vec<_>>().join(" ")
}

/// Each case is a job, a text in it, its replacement, and the verdicts in the order of the plan.
pub(super) fn check(cases: &[(&str, &str, &str, &str)]) {
    let mut failures = String::new();
    for (old, from, to, expected) in cases {
        assert!(job(old).contains(from) || old.contains(from), "{old} lacks {from}");
        let new = if old.contains(from) { job(&old.replace(from, to)) } else { job(old).replacen(from, to, 1) };
        for cores in [[1, 1], [2, 3]] {
            let plan = diff_on(cores, &job(old), &new);
            if words(&plan) != *expected {
                let _ = writeln!(failures, "{old}\n  {from} -> {to} on {cores:?} cores\n  expected {expected}");
                for one in &plan.verdicts {
                    let _ = writeln!(failures, "    {} {}: {}", one.verdict, one.name, one.reason);
                }
                break;
            }
        }
    }

    assert!(failures.is_empty(), "\n{failures}");
}

const GROUPS: &str = "o: SELECT k, sum(v) AS a FROM t WHERE v > 0 AND w < 9 GROUP BY k";
const JOIN: &str = "o: SELECT t.k, t.v, u.x FROM t JOIN u ON t.k = u.k";
const WINDOWS: &str = "o: SELECT k, window_end, sum(v) AS a FROM TUMBLE(t, ts, INTERVAL '5' SECOND) GROUP BY k, window_end";
const TOP: &str = "o: SELECT k, v FROM t WHERE w > 0 QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY v) <= 2";
const REGROUPED: &str = "o: SELECT total % 10 AS r, count(*) AS n FROM g WHERE total > 5 GROUP BY total % 10";

#[test]
fn spelling_and_options_keep_all_state() {
    check(&[
        (GROUPS, "SELECT k, sum(v)", "select K, SUM(V)", "keep keep keep"),
        (GROUPS, "FROM t WHERE v > 0 AND w < 9", "FROM t AS x WHERE 9 > x.w AND 0 < x.v", "keep keep keep"),
        (GROUPS, "FROM t WHERE v > 0 AND", "FROM (SELECT v, w, k FROM t WHERE v > 0) WHERE", "keep keep keep"),
        (GROUPS, "o: ", "SET 'on_error' = 'skip'; SET 'engine.aggregate-phases' = 'two'; o: ", "keep keep keep"),
        (GROUPS, "'path' = 't', 'format' = 'json'", "'format' = 'json', 'on_error' = 'skip', 'path' = 't'", "keep keep keep"),
        (GROUPS, "s STRING,", "unread INT, s STRING,", "keep keep keep"),
        (GROUPS, "o: ", "SET 'source.project' = 'false'; o: ", "keep keep keep"),
        (JOIN, "t.k = u.k", "u.k = t.k", "keep keep keep keep"),
        (
            "o: SELECT s, y FROM t JOIN u ON t.k = u.k AND v = x",
            "t.k = u.k AND v = x",
            "v = x AND t.k = u.k",
            "keep keep keep keep",
        ),
        (
            "o: SELECT v FROM t UNION ALL SELECT x FROM u",
            "v FROM t UNION ALL SELECT x FROM u",
            "x AS v FROM u UNION ALL SELECT v FROM t",
            "keep keep keep",
        ),
    ]);
}

#[test]
fn earlier_rows_count_by_the_old_filter_or_expression() {
    check(&[
        (GROUPS, "v > 0", "v > 1", "keep forward forward"),
        (GROUPS, "sum(v)", "sum(v * 2)", "keep forward forward"),
        (WINDOWS, "GROUP BY", "WHERE v > 0 GROUP BY", "keep forward forward"),
        ("o: SELECT k, v FROM t", "v FROM t", "v + 1 AS v FROM t WHERE k > 0", "keep forward"),
        (GROUPS, "ts - INTERVAL '1' SECOND", "ts - INTERVAL '2' SECOND", "forward forward forward"),
        (
            "SET 'table.exec.state.ttl' = '1 h'; o: SELECT k, count(*) AS n FROM t GROUP BY k",
            "1 h",
            "2 h",
            "keep forward forward",
        ),
        ("SET 'join.state-ttl' = '1 h'; o: SELECT v, x FROM t JOIN u ON t.k = u.k", "1 h", "2 h", "keep keep forward forward"),
        (WINDOWS, "sum(v) AS a", "sum(v) AS a, max(w) AS b", "keep forward forward"),
    ]);
}

#[test]
fn state_is_converted_if_it_has_all_that_is_needed() {
    let two = "o: SELECT k, sum(v) AS a, max(w) AS b FROM t GROUP BY k";
    check(&[
        (two, ", max(w) AS b", "", "keep convert convert"),
        (two, "sum(v) AS a, max(w) AS b", "max(w) AS b, sum(v) AS a", "keep convert convert"),
        (two, "k INT, v INT, w", "k BIGINT, v INT, w", "keep convert convert"),
        (JOIN, "t.v, ", "", "keep keep convert forward"),
        (JOIN, "ON t.k = u.k", "ON t.k = u.k WHERE t.v > 3", "keep keep convert forward"),
    ]);
}

#[test]
fn state_is_rebuilt_from_that_of_its_input() {
    check(&[
        (REGROUPED, "total > 5", "total > 6", "keep keep rebuild rebuild"),
        (REGROUPED, "% 10", "% 7", "keep keep rebuild rebuild"),
        (REGROUPED, "count(*) AS n", "count(*) AS n, max(total) AS m", "keep keep rebuild rebuild"),
        ("o: SELECT k, total FROM g", "total FROM g", "total + 1 AS total FROM g WHERE total > 5", "keep keep rebuild"),
        ("o: SELECT k, total FROM g", "o: ", "p: ", "keep keep rebuild"),
        ("o: SELECT k, total FROM g", "'path' = 'o'", "'path' = 'elsewhere'", "keep keep rebuild"),
        ("o: SELECT k, total FROM g", "FROM g", "FROM g; p: SELECT max(total) AS m FROM g", "keep keep keep rebuild rebuild"),
        ("o: SELECT k, total FROM g", "FROM g", "FROM g ORDER BY total LIMIT 3", "keep keep rebuild rebuild"),
        ("CREATE MATERIALIZED VIEW m AS SELECT k, total FROM g", "FROM g", "FROM g WHERE total > 5", "keep keep rebuild"),
    ]);
}

#[test]
fn a_new_sink_or_source_needs_no_consent() {
    check(&[
        ("o: SELECT k FROM t", "FROM t", "FROM t; p: SELECT v FROM t", "keep keep forward"),
        ("o: SELECT k FROM t", "FROM t", "FROM t; p: SELECT k, count(*) AS n FROM u GROUP BY k", "keep keep new new new"),
        ("o: SELECT k FROM t", "FROM t", "FROM t UNION ALL SELECT k FROM u", "keep new forward"),
        ("o: SELECT k FROM t; p: SELECT v FROM t", "; p: SELECT v FROM t", "", "keep keep"),
    ]);
}

#[test]
fn incomplete_and_dropped_state_is_named() {
    check(&[
        (GROUPS, "sum(v) AS a", "sum(v) AS a, max(w) AS b", "keep partial partial"),
        (GROUPS, "sum(v)", "sum(w)", "keep partial partial"),
        // An aggregate with another argument continues only that of the same result column.
        (GROUPS, "sum(v) AS a", "sum(v % 2) AS odd", "keep partial partial"),
        (
            "o: SELECT k, sum(v * 2) AS x, sum(v * 3) AS y FROM t GROUP BY k",
            "2) AS x, sum(v * 3",
            "3) AS x, sum(v * 4",
            "keep partial partial",
        ),
        (
            "o: SELECT k FROM t GROUP BY k HAVING sum(v * 9) > 0",
            "k FROM t GROUP BY k HAVING sum(v * 9) > 0",
            "k, sum(v + 1) AS x FROM t GROUP BY k",
            "keep partial partial",
        ),
        (GROUPS, "GROUP BY k", "GROUP BY k, s", "keep partial partial dropped"),
        (WINDOWS, "'5' SECOND", "'6' SECOND", "keep partial partial dropped"),
        (TOP, "w > 0", "w > 1", "keep partial partial"),
        (TOP, "ORDER BY v", "ORDER BY v DESC", "keep partial partial dropped"),
        (JOIN, "u.x", "u.x, u.y", "keep keep partial partial"),
        (JOIN, "ON t.k = u.k", "ON t.k = u.k WHERE t.w > 3", "keep keep partial partial"),
        (JOIN, " JOIN", " LEFT JOIN", "keep keep partial partial dropped"),
        (GROUPS, "'path' = 't'", "'path' = 'other'", "partial partial partial"),
        ("o: SELECT k FROM t; p: SELECT k FROM u", "; p: SELECT k FROM u", "", "keep keep dropped"),
        // The second grouping must not take the state of the first, which counted other rows.
        (
            "o: SELECT k, count(*) AS n FROM t GROUP BY k",
            "GROUP BY k",
            "GROUP BY k; p: SELECT k, count(*) AS n FROM t WHERE v > 0 GROUP BY k",
            "keep keep keep partial partial",
        ),
    ]);
}

#[test]
fn deletes_never_reach_a_reader_that_lacks_their_rows() {
    let copy = "o: SELECT id, v FROM c";
    let top = "o: SELECT id, v FROM c WHERE k > 0 ORDER BY v LIMIT 3";
    check(&[
        (copy, "FROM c", "FROM c WHERE v > 0", "keep refuse"),
        (copy, "id, v", "id, v + 1 AS v", "keep refuse"),
        (copy, "FROM c", "FROM c; p: SELECT id FROM c", "keep keep refuse"),
        (copy, "'path' = 'c'", "'path' = 'other'", "refuse refuse"),
        (top, "k > 0", "k > 1", "keep refuse refuse"),
        (GROUPS, "'path' = 't', 'format' = 'json'", "'path' = 't', 'format' = 'csv'", "refuse refuse refuse"),
    ]);

    let mut options = RestoreOptions::default();
    options.allow_dropped_state = Some(Vec::new());
    let error = diff(top, &top.replace("k > 0", "k > 1")).check(&options).unwrap_err();
    assert!(error.code == Code::CheckpointMismatch && error.message.contains("deletes of rows that it never had"), "{error}");
}

#[test]
fn consent_names_the_operators_that_lose_state() {
    let plan = diff(GROUPS, &GROUPS.replace("GROUP BY k", "GROUP BY k, s"));
    let check = |names: Option<&[&str]>| {
        let mut options = RestoreOptions::default();
        options.allow_dropped_state = names.map(|names| names.iter().map(|name| (*name).to_owned()).collect());
        plan.check(&options)
    };

    let hint = check(None).unwrap_err().hint.unwrap();
    assert!(hint.ends_with("--allow-dropped-state=group-aggregate.2,group-aggregate.1"), "{hint}");
    assert!(check(Some(&["group-aggregate.1"])).is_err());
    assert!(check(Some(&["group-aggregate.1", "group-aggregate.2"])).is_ok() && check(Some(&[])).is_ok());
    assert!(plan.plan.explain(ExplainFormat::Text).contains("incomplete since"));
}

#[test]
fn a_uid_resolves_an_ambiguous_edit() {
    let both = |[first, second]: [&str; 2], [low, high]: [i32; 2]| {
        format!(
            "CREATE TABLE sums (k INT, n BIGINT) {SINK};
             INSERT INTO sums SELECT {first} k, count(*) FROM t WHERE v < {low} GROUP BY k;
             INSERT INTO sums SELECT {second} k, count(*) FROM t WHERE v > {high} GROUP BY k"
        )
    };

    let plain = ["", ""];
    let named = ["/*+ UID('low') */", "/*+ UID('high') */"];
    assert_eq!(words(&diff(&both(plain, [1, 5]), &both(plain, [2, 5]))), "keep forward forward keep keep");
    assert!(diff(&both(plain, [1, 5]), &both(plain, [2, 6])).verdicts[1].reason.contains("unclear"));
    assert!(diff(&both(plain, [1, 5]), &both(named, [1, 5])).is_unchanged());
    assert_eq!(words(&diff(&both(named, [1, 5]), &both(named, [2, 6]))), "keep forward forward forward forward");

    let by_id = diff(&both(plain, [1, 5]), &both(["/*+ UID('group-aggregate.2') */", "/*+ UID('group-aggregate.1') */"], [2, 6]));
    assert_eq!([&by_id.verdicts[1].id, &by_id.verdicts[3].id], ["group-aggregate.2", "group-aggregate.1"]);

    for wrong in ["SELECT /*+ UID(1) */ k FROM t", "CREATE VIEW x AS SELECT /*+ UID('x') */ k FROM t; SELECT k FROM x"] {
        assert_eq!(Planner::new().plan(&job(wrong)).unwrap_err().0[0].code, Code::Unsupported, "{wrong}");
    }
}

#[test]
fn a_job_moves_to_the_newest_plan_version_only_if_its_state_fits() {
    let upgraded = |old: &str, new: &str| {
        let previous = PreviousJob::new(Planner::new().version(PlanVersion::FIRST), job(old));
        let plan = Planner::new().diff(&job(new), &previous).unwrap();
        (plan.plan.withheld_rules().len(), words(&plan))
    };

    let values = "o: SELECT k, last_value(v) AS v FROM t GROUP BY k";
    assert_eq!(upgraded(values, values), (1, "keep keep keep".to_owned()));
    assert_eq!(upgraded(values, &values.replace("FROM t", "FROM t WHERE w > 0")), (1, "keep forward forward".to_owned()));
    assert_eq!(upgraded(values, &format!("SET 'plan.version' = '2'; {values}")), (0, "keep partial partial".to_owned()));

    // No rule was withheld from this job, so its edits get all of them.
    let added = upgraded("p: SELECT k FROM u", &format!("p: SELECT k FROM u; {values}"));
    assert_eq!(added, (0, "keep keep new new new".to_owned()));
}

const FED: &str = "CREATE TABLE t (k INT, v INT, s STRING) WITH ('connector' = 'memory');
    CREATE VIEW g AS SELECT k, sum(v) AS total FROM t GROUP BY k;";

fn rows(phase: i32) -> Vec<Value> {
    (phase * 60..phase * 60 + 60).map(|n| json!({"k": n * 7 % 23, "v": n * n % 17, "s": format!("s{}", n % 5)})).collect()
}

/// Runs each query on a third of the rows. The sinks must end as if the last had run on all of them.
pub(super) fn ends_like_the_last(queries: [&str; 3], cores: [usize; 3]) {
    let sql = |query: &str| {
        format!("{FED} {}", query.replace("o: ", "CREATE SINK o WITH (${o}) AS ").replace("p: ", "CREATE SINK p WITH (${p}) AS "))
    };
    let edited = EditedJob::new(&[]);
    let whole = EditedJob::new(&[]);

    for (phase, (query, cores)) in (0..).zip(queries.into_iter().zip(cores)) {
        let run = edited.start(&sql(query), cores);
        run.insert("t", &rows(phase));
        run.stop();
    }

    let run = whole.start(&sql(queries[2]), 1);
    run.insert("t", &[rows(0), rows(1), rows(2)].concat());
    run.stop();

    for sink in ["o", "p"].into_iter().filter(|sink| queries[2].contains(&format!("{sink}: "))) {
        // A column that was removed stays in the rows that were written.
        let expected = whole.output(sink);
        let mut actual = Net::new();
        let columns: Vec<&str> = expected.keys().next().unwrap().split(' ').filter_map(|cell| cell.split('=').next()).collect();
        for (row, weight) in edited.output(sink) {
            let cells = row.split(' ').filter(|cell| cell.split('=').next().is_some_and(|name| columns.contains(&name)));
            *actual.entry(cells.collect::<Vec<_>>().join(" ")).or_default() += weight;
        }
        actual.retain(|_, weight| *weight != 0);
        assert_eq!(actual, expected, "{sink} of {queries:#?} on {cores:?} cores");
    }
}

#[test]
fn a_rebuilt_job_ends_with_the_rows_of_its_new_sql() {
    let regrouped = "o: SELECT total % 3 AS r, count(*) AS n FROM g GROUP BY total % 3";
    let distinct =
        "o: SELECT total % 4 AS r, count(DISTINCT k % 5) AS n, max(total) AS m FROM g WHERE total > 9 GROUP BY total % 4";
    let top = "o: SELECT k, total FROM g QUALIFY ROW_NUMBER() OVER (PARTITION BY k % 4 ORDER BY total, k) <= 2";
    let joined = "o: SELECT a.k, b.k AS other, a.total / (b.total + 1) AS share FROM g a JOIN g b ON a.total % 5 = b.k";

    for queries in [
        [
            "o: SELECT k, total FROM g",
            "o: SELECT k, total + 1 AS total FROM g WHERE total > 20",
            "o: SELECT k, total, 1 AS one FROM g",
        ],
        [regrouped, distinct, distinct],
        [distinct, regrouped, &format!("{regrouped}; p: SELECT sum(total) AS s FROM g")],
        [top, &top.replace("<= 2", "<= 3"), &top.replace("<= 2", "<= 3").replace("k, total FROM", "k, -total AS total FROM")],
        [joined, &format!("{joined} WHERE a.total > 20"), &format!("{joined} WHERE a.total > 20").replace("+ 1", "+ 2")],
        [
            "o: SELECT total FROM g",
            "o: SELECT total FROM g UNION ALL SELECT -total FROM g WHERE total > 20",
            "o: SELECT -total AS total FROM g",
        ],
    ] {
        for cores in [[2, 3, 2], [1, 1, 1]].into_iter().take(tiderace_testing::rounds(1, 2)) {
            ends_like_the_last(queries, cores);
        }
    }
}

#[test]
fn distinct_values_stay_where_the_first_run_put_them() {
    let query = "o: SELECT k % 2 AS k, count(DISTINCT v) AS n, count(DISTINCT s) AS m FROM t GROUP BY k % 2";
    let fewer = query.replace("count(DISTINCT v) AS n, ", "");
    ends_like_the_last([query, query, query], [1, 3, 2]);
    ends_like_the_last([query, query, query], [3, 1, 2]);

    let job = EditedJob::new(&[]);
    let sql = |query: &str| format!("{FED} {}", query.replace("o: ", "CREATE MATERIALIZED VIEW o AS "));
    let run = job.start(&sql(query), 2);
    run.insert("t", &rows(0));
    run.stop();

    let run = job.start(&sql(&fewer), 1);
    run.insert("t", &rows(1));
    assert_eq!(run.view("o"), ["0 5", "1 5"]);
}

#[test]
fn a_join_keeps_the_order_of_its_keys() {
    let join = |on: &str| format!("o: SELECT a.s, b.s AS other FROM t a JOIN t b ON {on}");
    let first = join("a.k = b.v AND a.v % 2 = b.k % 3");
    let second = join("b.k % 3 = a.v % 2 AND a.k = b.v");
    ends_like_the_last([&first, &second, &second], [2, 2, 1]);
}

#[test]
fn ids_and_incompleteness_outlive_later_edits() {
    let sql = |list: &str| format!("{FED} CREATE SINK o WITH (${{o}}) AS SELECT s, {list} FROM t GROUP BY s");
    let mut job = EditedJob::new(&[]);
    let run = job.start(&format!("{}; CREATE SINK p WITH (${{p}}) AS SELECT * FROM g", sql("count(*) AS n")), 1);
    run.insert("t", &rows(0));
    run.stop();

    let edited = format!("{FED} CREATE SINK p WITH (${{p}}) AS SELECT k, sum(v) AS total, max(v) AS m FROM t GROUP BY k");
    assert_eq!(job.try_start(&edited, 1).err().unwrap().0[0].code, Code::CheckpointMismatch);

    job.allows_dropped_state = true;
    job.start(&edited, 1).stop();
    job.allows_dropped_state = false;

    let run = job.start(&edited.replace("sum(v)", "SUM(V)"), 2);
    assert_eq!((run.verdicts(), &*run.0.verdicts()[1].id), (vec![Verdict::Keep; 3], "group-aggregate.2"));

    run.stop();
    let stored = StoredCheckpoint::open(&job.folder().join("checkpoints")).unwrap().unwrap();
    assert!(stored.record().unwrap().contains("incomplete_since"));
}

/// Queries with `{a|b}` for each parameter.
const PARAMETERS: &[&str] = &[
    "SELECT {k|v} AS k, {sum|avg}({v|w}) {|FILTER (WHERE w > 0)} AS a, count({|DISTINCT} s) AS n FROM t WHERE v {>|>=} {1|2} GROUP BY 1",
    "SELECT k, string_agg(s, {','|';'} ORDER BY {v|w} {ASC|DESC} NULLS {FIRST|LAST}) AS a FROM t GROUP BY {(k)|ROLLUP (k)}",
    "SET 'table.exec.state.ttl' = '{1|2} h'; SET 'table.exec.state.ttl.retract' = '{true|false}'; SELECT k, count(*) FROM t GROUP BY k",
    "SELECT window_end, count(*) FROM {HOP|CUMULATE}(t, ts, INTERVAL '{1|2}' SECOND, INTERVAL '{4|6}' SECOND) GROUP BY window_start, window_end {|EMIT CHANGES}",
    "SELECT count(*) FROM TUMBLE(t, ts, INTERVAL '5' SECOND) GROUP BY window_end EMIT ON WINDOW CLOSE ALLOW LATENESS INTERVAL '{1|2}' SECOND",
    "SELECT count(*) FROM SESSION(TABLE t PARTITION BY {k|v}, DESCRIPTOR(ts), INTERVAL '{1|2}' SECOND) GROUP BY window_start, window_end, k, v",
    "SELECT v, {x|y} AS x FROM t {|LEFT} JOIN u ON t.k {=|IS NOT DISTINCT FROM} u.{k|y} AND v {<|>} x",
    "SELECT v FROM t WHERE {|NOT} EXISTS (SELECT 1 FROM u WHERE u.k = t.k)",
    "SELECT k FROM t {INTERSECT|EXCEPT} {|ALL} SELECT k FROM u",
    "SELECT v, x FROM t {|LEFT} JOIN u ON t.k = u.k AND u.ts BETWEEN t.ts - INTERVAL '{1|2}' SECOND AND t.ts + INTERVAL '{1|2}' SECOND AND v {<|>} x",
    "SELECT v, x FROM t ASOF {|LEFT} JOIN u MATCH_CONDITION (t.ts {>=|<=} u.ts) ON t.k = u.{k|y}",
    "SELECT v, x FROM t TEMPORAL PROBE JOIN u ON t.k = u.k TIMESTAMPS (t.ts, u.ts) LIST (1s, {2|3}s) AS p",
    "SELECT /*+ BROADCAST(r) */ v, name FROM t {|LEFT} JOIN (VALUES (1, '{a|b}')) AS r (k, name) ON t.{k|v} = r.k",
    "SELECT k, v FROM t QUALIFY {ROW_NUMBER|RANK}() OVER (PARTITION BY {k|s} ORDER BY {v|w} {ASC|DESC}) <= {2|3}",
    "SELECT v FROM t ORDER BY v LIMIT {2|3} OFFSET {1|2}",
    "SELECT {sum|max}(v) OVER (PARTITION BY {k|s} ORDER BY ts {ROWS|GROUPS} {1|2} PRECEDING) AS a, {lag|lead}(v, {1|2}, {0|1}) OVER (ORDER BY w) AS b FROM t",
    "SELECT k FROM t WHERE ts {>|>=} now() - INTERVAL '{1|2}' DAY",
    "SELECT k, count(*) FROM t GROUP BY k EMIT EVERY INTERVAL '{1|2}' SECOND",
    "SELECT e FROM t {CROSS JOIN UNNEST(ARRAY[v, 1]) AS a (e)|LEFT JOIN UNNEST(ARRAY[v, 1]) AS a (e) ON TRUE}",
    "SELECT * FROM (VALUES (1, {'a, b'|'a'}), ({2|NULL}, 'c')) AS x (n, s)",
    "SELECT s {|NOT} {LIKE|ILIKE} 'a_b%' AS a, v {|NOT} IN (1, 2, 3, 4, {5|6}) AS b, {|TRY_}CAST(s AS {INT|DOUBLE}) AS c, v {-|+} w AS d, {|-}w AS e FROM t",
    "SELECT CASE WHEN v > 0 THEN s {|ELSE 'x'} END AS a, trunc(w * 1.234, {1|2}) AS b, CAST(ts AS TIMESTAMP({0|1})) AS c, s || {'a'|'b'} AS d, {ARRAY['a, b']|ARRAY['a', 'b']} AS e FROM t",
    "SET 'table.local-time-zone' = '{Europe/Berlin|Asia/Tokyo}'; SELECT CAST(s AS TIMESTAMP_LTZ) AS a FROM t",
    "SET 'table.local-time-zone' = '{Europe/Berlin|Asia/Tokyo}'; SELECT array_to_string(ARRAY[at], ',') AS a FROM t",
    "SELECT CASE WHEN v <> 0 THEN w / v ELSE {1|2} END AS a FROM t WHERE v <> 0 AND {10|20} / v > 1",
];

/// The query with the first of each choice, except for the one at `changed`.
fn variant(template: &str, changed: Option<usize>) -> String {
    let mut parts = template.split('{');
    let head = parts.next().unwrap().to_owned();
    parts.enumerate().fold(head, |text, (at, part)| {
        let (choice, rest) = part.split_once('}').unwrap();
        let (first, second) = choice.split_once('|').unwrap();
        text + if changed == Some(at) { second } else { first } + rest
    })
}

#[test]
fn every_parameter_is_in_a_descriptor() {
    let deep = format!("SELECT {}w + {{1|2}}{} AS a FROM t", "abs(".repeat(80), " - 1)".repeat(80));
    let mut failures = String::new();
    for template in PARAMETERS.iter().copied().chain([deep.as_str()]) {
        let mut describe = |changed| {
            let sql = variant(template, changed);
            let planned = Planner::new().plan(&job(&sql));
            planned.map(|plan| plan.descriptors()).map_err(|errors| writeln!(failures, "{sql}: {errors}")).ok()
        };
        let first = describe(None);
        let same = (0..template.matches('{').count()).filter(|at| first.is_some() && describe(Some(*at)) == first);
        for at in same.collect::<Vec<_>>() {
            let _ = writeln!(failures, "no descriptor has choice {at} of {template}");
        }
    }

    assert!(failures.is_empty(), "{failures}");
}

/// Queries whose state depends on the plan version.
const OF_VERSIONS: &[(&str, &str)] = &[
    ("values-by-event-time", "o: SELECT k, last_value(v) AS v FROM t GROUP BY k"),
    ("unknown-deletes", "o: SELECT k, sum(v) AS v FROM c GROUP BY k"),
    (
        "implied-bounds",
        "o: SELECT v, x FROM TUMBLE(t, ts, INTERVAL '5' SECOND) a JOIN TUMBLE(u, ts, INTERVAL '5' SECOND) b ON a.window_start = b.window_start",
    ),
    (
        "upsert-materialize",
        "CREATE TABLE r (k INT, v INT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'blackhole'); INSERT INTO r SELECT k, v FROM c",
    ),
];

/// The queries of `compat/2/operators`, those of Nexmark and [`OF_VERSIONS`], by name.
fn corpus() -> Vec<(String, String)> {
    let root = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap();
    let tables = read("compat/2/operators/tables.sql");

    let queries = read("compat/2/operators/queries");
    let mut jobs = Vec::new();
    for (head, text) in queries.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(": ")) {
        let (before, query) = text.rsplit_once(';').unwrap_or(("", text));
        let name = head.split(' ').next().unwrap().to_owned();
        jobs.push((name, format!("{tables}{before}; CREATE MATERIALIZED VIEW result AS {query}")));
    }

    // Query 13 reads a file that the benchmark makes.
    for name in (0..=22).filter(|number| *number != 13).map(|number| format!("q{number}")) {
        let mut sql = ["ddl_gen", "ddl_views", &name].map(|file| read(&format!("examples/nexmark/{file}.sql"))).concat();
        let values = [("TPS", "1000"), ("EVENTS_NUM", "1000"), ("NEXMARK_TABLE", "datagen"), ("NEXMARK_DIR", "out")];
        let shares = [("PERSON_PROPORTION", "1"), ("AUCTION_PROPORTION", "3"), ("BID_PROPORTION", "46")];
        for (variable, value) in values.into_iter().chain(shares) {
            sql = sql.replace(&format!("${{{variable}}}"), value);
        }
        jobs.push((name, sql));
    }

    jobs.extend(OF_VERSIONS.iter().map(|(name, statements)| ((*name).to_owned(), job(statements))));
    jobs
}

#[test]
fn another_number_of_cores_keeps_all_state() {
    let has_phases =
        |name: &str| name.starts_with("groups") || ["scalar", "late-behind-join", "q4", "q15", "q16"].contains(&name);
    for (name, sql) in corpus().into_iter().filter(|(name, _)| has_phases(name)) {
        for cores in [[1, 4], [4, 1]] {
            let plan = diff_on(cores, &sql, &sql);
            assert!(plan.verdicts.iter().all(|one| one.verdict == Verdict::Keep), "{name} on {cores:?} cores: {plan:#?}");
        }
    }
}

/// A stored job is planned again at each start, and must get the descriptors that it had.
#[test]
fn recorded_descriptors_are_up_to_date() {
    let corpus = corpus();
    for version in (1..).map_while(PlanVersion::new) {
        let describe = |(name, sql): &(String, String)| {
            let plan = Planner::new().version(version).plan(sql).unwrap_or_else(|errors| panic!("{name}: {errors}"));
            format!("# {name}\n{}\n", plan.descriptors())
        };
        let text: String = corpus.iter().map(describe).collect();
        let path = format!("{}/../compat/descriptors/{version}", env!("CARGO_MANIFEST_DIR"));
        if std::env::var_os("UPDATE").is_some() {
            fs::write(&path, &text).unwrap();
        }

        let recorded = fs::read_to_string(&path).unwrap_or_default();
        let differing = recorded.split("\n\n").zip(text.split("\n\n")).find(|(recorded, planned)| recorded != planned);
        if let Some((recorded, planned)) = differing {
            panic!(
                "plan version {version} had\n{recorded}\nand now has\n{planned}\nMake the change a rule of an unreleased version."
            );
        }

        assert_eq!(recorded.len(), text.len(), "compat/descriptors/{version} has other queries");
    }
}
