//! Plan versions, comparison of plans, and the trace.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::connect::SourceRef;
use crate::error::Code;
use crate::plan::{Edition, ExplainFormat, JobPlan, PlanRule, PlanVersion, Planner};

const TABLE: &str = "CREATE TABLE a (k INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH (connector = 'datagen');";

/// A join whose window is only implied.
fn join_into(format: &str) -> String {
    format!(
        "{TABLE} CREATE TABLE o (k INT, j INT) WITH (connector = 'filesystem', path = 'o', format = '{format}');
        INSERT INTO o SELECT x.k, y.k FROM TUMBLE(a, ts, INTERVAL '1' MINUTE) x
        LEFT JOIN TUMBLE(a, ts, INTERVAL '1' MINUTE) y ON x.k = y.k AND x.window_start = y.window_start;"
    )
}

fn plan(sql: &str) -> JobPlan {
    Planner::new().plan(sql).unwrap()
}

fn first(sql: &str) -> JobPlan {
    Planner::new().version(PlanVersion::FIRST).plan(sql).unwrap()
}

fn has(plan: &JobPlan, kind: &str) -> bool {
    plan.stream.nodes.iter().any(|node| node.op.kind() == kind)
}

#[expect(deprecated, reason = "it is what released checkpoints store")]
fn released_definition(edition: Edition, sql: &str) -> String {
    crate::plan::definition_in(edition, sql, &Default::default(), &Default::default())
}

#[test]
fn the_format_of_a_sink_changes_a_join_only_in_version_1() {
    for format in ["json", "debezium-json"] {
        assert!(has(&plan(&join_into(format)), "WindowJoin"), "{format}");
    }
    assert!(has(&first(&join_into("json")), "WindowJoin"));
    assert!(has(&first(&join_into("debezium-json")), "Join"));
}

#[test]
fn a_job_that_no_rule_changes_keeps_the_definition_of_version_1() {
    for sql in [join_into("json"), format!("{TABLE} SELECT k, count(*) FROM a GROUP BY k")] {
        let plan = plan(&sql);
        assert_eq!(
            (plan.version(), plan.definition()),
            (PlanVersion::FIRST, released_definition(Edition::Second, &sql).as_str())
        );
        assert!(plan.notes.is_empty() && first(&sql).withheld_rules().is_empty());
    }

    let sql = join_into("debezium-json");
    assert_eq!(plan(&sql).definition(), released_definition(Edition::Second, &sql) + "\nplan version 2");
}

#[test]
fn a_new_job_is_planned_once_until_its_version_or_hash_is_needed() {
    for (query, version, plans) in [
        ("SELECT k FROM a", 1, 1),
        // A rule of the stream plan, and a logical one.
        ("SELECT 6 / count(*) FROM a", 2, 2),
        ("SELECT generate_series(1, k) FROM a", 2, 2),
    ] {
        let count = Arc::new(AtomicUsize::new(0));
        let counter = count.clone();
        let planner = Planner::new().wrap_sources(Arc::new(move |_: &str, source: SourceRef| {
            counter.fetch_add(1, Ordering::Relaxed);
            source
        }));

        let sql = format!("{TABLE} {query}");
        let job = planner.plan(&sql).unwrap();
        assert_eq!(count.load(Ordering::Relaxed), 1, "{query}");
        assert_eq!((job.version().number(), job.fingerprint()), (version, first(&sql).fingerprint()), "{query}");
        assert_eq!(job.definition(), job.identity());
        assert_eq!(count.load(Ordering::Relaxed), plans, "{query}");
    }
}

#[test]
fn a_released_job_resumes_with_its_version_and_a_warning() {
    let sql = join_into("debezium-json");
    let fresh = plan(&sql);
    let resume = |stored: &[&str]| Planner::new().resume(&sql, &fresh, |definition| stored.contains(&definition)).unwrap();
    for edition in [Edition::First, Edition::Second] {
        let stored = released_definition(edition, &sql);
        let resumed = resume(&[&stored]).unwrap();
        assert_eq!((resumed.definition(), resumed.edition(), resumed.version()), (stored.as_str(), edition, PlanVersion::FIRST));
        assert!(has(&resumed, "Join"));
        assert_eq!(resumed.withheld_rules(), [PlanRule::ImpliedBounds]);
        assert!(
            resumed.notes.iter().any(|note| note.code == Code::EarlierPlanVersion && note.message.contains("implied-bounds"))
        );

        for format in [ExplainFormat::Text, ExplainFormat::Json, ExplainFormat::Dot] {
            assert!(resumed.explain(format).contains("implied-bounds") && !fresh.explain(format).contains("implied-bounds"));
        }
        assert_eq!(resumed.fingerprint(), fresh.fingerprint(), "the plan hash of a running job stays");
    }

    assert!(resume(&[]).is_none());
    assert!(resume(&[fresh.definition(), &released_definition(Edition::Second, &sql)]).is_none());
}

#[test]
fn the_setting_selects_a_version() {
    let sql = join_into("debezium-json");
    let stored = released_definition(Edition::Second, &sql);
    assert_eq!(plan(&format!("SET 'plan.version' = '1'; {sql}")).definition(), stored);
    assert_eq!(Planner::new().setting("plan.version", "1").plan(&sql).unwrap().definition(), stored);
    assert_eq!(plan(&format!("SET 'plan.version' = '1'; RESET; {sql}")).version().number(), 2);

    let moved = format!("SET 'plan.version' = '2'; {sql}");
    assert!(Planner::new().resume(&moved, &plan(&moved), |definition| definition == stored).unwrap().is_none());
    assert_ne!(plan(&moved).fingerprint(), plan(&sql).fingerprint());
    for value in ["0", "5", "new"] {
        assert_eq!(Planner::new().setting("plan.version", value).plan(&sql).unwrap_err().0[0].code, Code::InvalidConfig);
    }
}

#[test]
fn jobs_that_version_1_accepts_are_still_accepted() {
    let join =
        "TUMBLE(a, ts, INTERVAL '1' MINUTE) x JOIN TUMBLE(a, ts, INTERVAL '1' MINUTE) y ON x.window_start = y.window_start";
    let hinted = plan(&format!("{TABLE} SELECT /*+ STATE_TTL('x' = '1 h') */ x.k FROM {join}"));
    assert!(has(&hinted, "Join") && hinted.notes.is_empty());

    // With the implied window, the grouping is a window aggregation, which doesn't need the hint.
    let sql = format!(
        "{TABLE} SELECT /*+ STATE_TTL('j' = '1 h') */ s, count(*) FROM (SELECT x.window_start AS s FROM {join}) j GROUP BY s"
    );
    let planned = plan(&sql);
    assert!(has(&planned, "WindowAggregate") && planned.version().number() == 2);
    assert!(matches!(&planned.notes[..], [note] if note.message.contains("STATE_TTL hint is not needed")), "{:?}", planned.notes);
}

#[test]
fn a_job_that_only_version_1_accepts_is_rejected_with_a_hint() {
    // Version 1 applies the filter to the rows of each group instead.
    let sql = format!("{TABLE} SELECT k, n FROM (SELECT k, count(*) AS n FROM a GROUP BY k) v WHERE random() < 0.5");
    let errors = Planner::new().plan(&sql).unwrap_err();
    assert_eq!(errors.0[0].hint.as_ref().unwrap().matches("SET 'plan.version' = '1'").count(), 1, "{errors:?}");
    assert_eq!(plan(&format!("SET 'plan.version' = '1'; {sql}")).withheld_rules(), [PlanRule::FiltersInPlace]);

    let errors = Planner::new().plan(&format!("{sql} AND nothing")).unwrap_err();
    assert!(!format!("{errors:?}").contains("plan.version"), "{errors:?}");
}

#[test]
fn released_sql_is_accepted_without_withholding_a_rule() {
    let tables = format!(
        "{TABLE} CREATE TABLE numbers (n BIGINT) WITH (connector = 'filesystem', path = 'o', format = 'json');
         CREATE TABLE arrays (l ARRAY<BIGINT>) WITH (connector = 'print');
         CREATE VIEW padded AS SELECT x.k, y.ts FROM a x LEFT JOIN a y ON x.k = y.k AND y.ts BETWEEN x.ts AND x.ts + INTERVAL '1' HOUR;
         CREATE VIEW implied AS SELECT x.k, x.window_end AS e FROM TUMBLE(a, ts, INTERVAL '1' MINUTE) x
             JOIN TUMBLE(a, ts, INTERVAL '1' MINUTE) y ON x.window_start = y.window_start;"
    );

    for statement in [
        "SELECT count(*) FROM TUMBLE(padded, ts, INTERVAL '1' MINUTE) GROUP BY window_end",
        "SELECT count(*) FROM SESSION(padded, ts, INTERVAL '1' MINUTE) GROUP BY window_start, window_end",
        "SELECT ts FROM padded EMIT AFTER WATERMARK",
        "SELECT p.k FROM padded p ASOF JOIN a MATCH_CONDITION (p.ts >= a.ts) ON p.k = a.k",
        "INSERT INTO numbers SELECT p.k FROM padded p LEFT JOIN a ON p.k = a.k AND a.ts BETWEEN p.ts AND p.ts + INTERVAL '1' HOUR",
        "SELECT /*+ STATE_TTL('i' = '1 h') */ i.k FROM implied i JOIN implied j ON i.e = j.e",
        "INSERT INTO arrays SELECT generate_series(1, k) FROM a",
        "CREATE VIEW v AS SELECT generate_series(1, k) AS l FROM a; SELECT x, l[1] FROM v CROSS JOIN UNNEST(l) u (x)",
        "SELECT cardinality(g) FROM (SELECT generate_series(1, k) AS g FROM a) v",
    ] {
        let sql = format!("{tables} {statement}");
        first(&sql);
        let planned = Planner::new().plan(&sql).unwrap_or_else(|errors| panic!("{statement}: {errors}"));
        assert!(planned.withheld_rules().is_empty(), "{statement}");
    }
}

#[test]
fn plans_differ_by_their_parameters() {
    let template = "SELECT k, {sum}(k) AS n FROM TUMBLE(a, ts, INTERVAL '{1}' MINUTE) WHERE k > {5} GROUP BY k, window_start {}";
    let of = |from: &str, to: &str| plan(&format!("{TABLE} {}", template.replace(from, to).replace(['{', '}'], "")));
    let base = of("SELECT", "select");
    assert!(base.has_same_operators(&of("SELECT", "/* again */ SELECT")));
    for (from, to) in [("{sum}", "max"), ("{1}", "2"), ("{5}", "6"), ("{}", "EMIT CHANGES")] {
        assert!(!base.has_same_operators(&of(from, to)), "{to}");
    }
}

#[test]
fn the_trace_has_each_pass_once_and_survives_an_error() {
    let (result, trace) = Planner::new().plan_traced(&format!("{TABLE} SELECT K, count(*) FROM a WHERE 1 = 1 GROUP BY K"));
    result.unwrap();
    let steps: Vec<&str> = trace
        .lines()
        .filter_map(|line| line.strip_prefix("== ")?.split([' ', ':']).next())
        .filter(|name| *name != "apply_rules")
        .collect();
    let expected = "normalize split_group_keys name_expressions apply_semantics expand_aggregates expand_synonyms find_user_functions check_calls series_as_rows name_fields expand_stars resolve_letter_case \
                    bind nullable_subqueries split_deep_expressions resolve_types expand_views \
                    guard_filtered_arguments fix_aggregate_results lift_time_joins order_first_and_last filter_before_partial_keys subqueries_to_joins \
                    distinct_on_to_rank select_after_limit hide_not_null guard_join_keys unpin_conditions restore_not_null stream";
    assert_eq!(steps.join(" "), expected);
    assert!(
        trace.contains("== apply_rules: eliminate_filter ==") && trace.contains("changes=Retract key=[0] time=none state=Keys"),
        "{trace}"
    );

    let (result, trace) = Planner::new().plan_traced(&format!("{TABLE} SELECT k FROM a ORDER BY k"));
    assert!(result.is_err() && trace.contains("Sort: a.k"), "{trace}");
}

#[test]
fn with_queries_that_double_are_rejected_before_they_are_expanded() {
    let levels: String =
        (1..=60).map(|n| format!(", v{n} AS (SELECT * FROM v{0} UNION ALL SELECT * FROM v{0})", n - 1)).collect();
    let errors = Planner::new().plan(&format!("{TABLE} WITH v0 AS (SELECT k FROM a){levels} SELECT * FROM v60")).unwrap_err();
    assert_eq!(errors.0[0].code, Code::QueryTooLarge);

    // Each level has a WITH of its own, so none of them is large by itself.
    let nested = (1..=30).rev().fold("SELECT * FROM v30".to_owned(), |inner, n| {
        format!("WITH v{n} AS (SELECT * FROM v{0} UNION ALL SELECT * FROM V{0}) SELECT * FROM ({inner}) x", n - 1)
    });
    let errors = Planner::new().plan(&format!("{TABLE} CREATE VIEW v0 AS SELECT k FROM a; {nested}")).unwrap_err();
    assert_eq!(errors.0[0].code, Code::QueryTooLarge);
}

/// The final rows of a job's only query, sorted.
fn rows(plan: JobPlan) -> Result<String, crate::error::Diagnostic> {
    use crate::runtime::{Job, JobOptions};

    Job::start(plan.graph, JobOptions { cores: 1, pin: false, ..JobOptions::default() }).wait()?;
    let result = plan.results[0].rows()?;
    let row = |at| {
        let cells = result.rows.columns().iter().map(|column| arrow::util::display::array_value_to_string(column, at).unwrap());
        cells.collect::<Vec<_>>().join(",")
    };
    let mut rows: Vec<String> =
        (0..result.num_rows()).flat_map(|at| vec![row(at); usize::try_from(result.weights.get(at)).unwrap()]).collect();
    rows.sort();
    Ok(rows.join(";"))
}

/// A rule, a query over [`correction_tables`], and its rows.
#[rustfmt::skip]
const CORRECTIONS: &[(PlanRule, &str, &str)] = {
    use PlanRule::{
        ConsistentTies, CumulativeKeys, ExactDefaults, ExactSimplification, FiltersInPlace, GuardedExpressions, NullableTime,
        RetractedMetadata, RowsByPosition, SeriesAsRows, TotalsAwaitInput, ValuesByEventTime,
    };

    &[
        (ExactSimplification, "SELECT id FROM t WHERE CAST(d AS DECIMAL(8, 2)) = 2.00", "1;2"),
        (ExactSimplification, "SELECT id FROM t WHERE TRY_CAST(n AS INT) > 0", "1"),
        (ExactSimplification, "SELECT id FROM t WHERE n NOT IN (1, 2) OR n NOT IN (3, 4)", "1;2"),
        (ExactSimplification, "SELECT count(s ~ '.*'), count(n # n) FROM t", "2,2"),
        (GuardedExpressions, "SELECT count(*), max(6 / j) FILTER (WHERE j > 0) FROM t", "3,3"),
        (GuardedExpressions, "SELECT id FROM (SELECT s FROM t WHERE id = 1) v JOIN t ON v.s = t.s WHERE CAST(v.s AS INT) > 1", "1"),
        (GuardedExpressions, "SELECT (SELECT max(CAST(s AS INT)) FROM t WHERE id = v.k) FROM (VALUES (1)) v (k)", "7"),
        (GuardedExpressions, "SELECT CASE WHEN k = 1 THEN (SELECT max(CAST(s AS INT)) FROM t WHERE id = v.k) END AS m FROM (VALUES (1), (2)) v (k)", ";7"),
        (FiltersInPlace, "SELECT k FROM (SELECT random() < 0.5 AS k, count(*) AS n FROM generate_series(1, 500) GROUP BY 1) g WHERE k", "true"),
        (RowsByPosition, "SELECT CAST(r AS ROW<a INT, c INT>) AS x FROM t WHERE id = 1", "{a: 1, c: 2}"),
        (ExactDefaults, "SELECT CAST(10 * lag(j, 1, 0.5) OVER (ORDER BY id) AS INT) AS x FROM t", "0;20;5"),
        (SeriesAsRows, "SELECT generate_series(1, j) FROM t WHERE id = 1", "1;2"),
        (ValuesByEventTime, "SELECT first_value(d), last_value(s) FROM (SELECT d, s FROM t) v", "2.004,x"),
        (ConsistentTies, "WITH best AS (SELECT * FROM (SELECT *, row_number() OVER (ORDER BY id / 10) AS rn FROM t) v WHERE rn = 1)
                          SELECT t.j = b.j FROM best a, best b, t WHERE t.id = a.id", "true"),
        (ConsistentTies, "SELECT id FROM (SELECT *, row_number() OVER (PARTITION BY window_start, window_end ORDER BY window_time DESC) AS rn
                          FROM TUMBLE(t, ts, INTERVAL '1' HOUR)) v WHERE rn = 1", "3"),
        (CumulativeKeys, "SELECT window_start, window_end, count(*) FROM CUMULATE(t, ts, INTERVAL '30' MINUTE, INTERVAL '1' HOUR)
                          GROUP BY window_start, window_end EMIT CHANGES",
                         "2026-01-01T09:00:00,2026-01-01T09:30:00,3;2026-01-01T09:00:00,2026-01-01T10:00:00,3"),
        (NullableTime, "SELECT id FROM (SELECT a.id, row_number() OVER (PARTITION BY a.id ORDER BY b.ts) AS rn
                        FROM t a LEFT JOIN t b ON a.id = b.j AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' HOUR) v WHERE rn = 1", "1;2;3"),
        (PlanRule::OrderByAlias, "SELECT -ID AS ID FROM t ORDER BY ID LIMIT 1", "-3"),
        (PlanRule::TypedLiterals, "SELECT id FROM t WHERE s = ANY('{7,x}'::TEXT[])", "1;2"),
        (PlanRule::TypedLiterals, "SELECT id FROM t WHERE d IN ('2.00400000000001', '2.4')", "3"),
        (PlanRule::TypedLiterals, r"SELECT '\x00ff'::BYTEA AS b FROM t WHERE id = 1", "00ff"),
        (PlanRule::ThreeValuedAny, "SELECT id FROM t WHERE NOT (5 = ANY(make_array(n)))", "2"),
        (PlanRule::NullableSubqueries, "SELECT coalesce(m, 7) FROM (SELECT (SELECT 1 FROM t u WHERE u.id = t.j) AS m FROM t) v", "1;1;7"),
        (TotalsAwaitInput, "SELECT 6 / count(*) FROM t", "2"),
        (RetractedMetadata, "SELECT id, line FROM changes", "1,2"),
    ]
};

fn correction_tables(folder: &std::path::Path) -> String {
    let rows = r#"{"id":1,"j":2,"n":5,"d":2.004,"s":"7","r":{"a":1,"b":2},"ts":"2026-01-01 09:01:00"}
                  {"id":2,"j":0,"n":9000000000,"d":1.996,"s":"x","ts":"2026-01-01 09:02:00"}
                  {"id":3,"j":3,"d":2.4,"ts":"2026-01-01 09:03:00"}"#;
    let changes = r#"{"before":null,"after":{"id":1,"v":5},"op":"c"}
                     {"before":{"id":1,"v":5},"after":{"id":1,"v":8},"op":"u"}"#;
    let options = |name: &str, text: &str, format: &str| {
        std::fs::write(folder.join(name), text).unwrap();
        format!("connector = 'filesystem', path = '{}', format = '{format}'", folder.join(name).display())
    };

    format!(
        "CREATE TABLE t (id INT, j INT, n BIGINT, d DECIMAL(8, 3), s STRING, r ROW<a INT, b INT>, ts TIMESTAMP(3),
                         WATERMARK FOR ts AS ts) WITH ({});
         CREATE TABLE changes (id INT, v INT, line BIGINT METADATA FROM 'file.line', PRIMARY KEY (id) NOT ENFORCED) WITH ({});",
        options("t.json", rows, "json"),
        options("changes.json", changes, "debezium-json")
    )
}

#[test]
fn a_subquery_reads_random_outer_rows_only_from_a_materialized_view() {
    let folder = tempfile::tempdir().unwrap();
    let tables = correction_tables(folder.path());
    let plan = |version: u32, kind: &str| {
        let planned = Planner::new().plan(&format!(
            "SET 'plan.version' = '{version}'; {tables} CREATE {kind} v AS SELECT id, random() AS x FROM t;
             SELECT (SELECT count(*) FROM t WHERE j > x) FROM v"
        ));
        planned.map(drop).map_err(|errors| errors.0[0].code)
    };
    assert_eq!(plan(2, "VIEW"), Err(Code::UnsupportedJoin));
    assert_eq!(plan(2, "MATERIALIZED VIEW"), Ok(()));
    assert_eq!(plan(1, "VIEW"), Ok(()));
}

#[test]
fn corrections_apply_to_new_jobs_and_are_named_when_withheld() {
    let folder = tempfile::tempdir().unwrap();
    let tables = correction_tables(folder.path());
    let planner = Planner::new().collect_results(true);

    let mut failures = Vec::new();
    for (rule, query, expected) in CORRECTIONS {
        let sql = format!("{tables} {query}");
        let check = || {
            let fresh = planner.plan(&sql).map_err(|error| error.to_string())?;
            let stored = released_definition(Edition::Second, &sql);
            let resumed = planner.resume(&sql, &fresh, |definition| definition == stored).map_err(|error| error.to_string())?;
            let resumed = resumed.ok_or("it has the plan of version 1")?;
            let is_named = resumed.notes.iter().any(|note| note.message.contains(rule.name()));
            if !is_named || resumed.definition() != stored || resumed.fingerprint() != fresh.fingerprint() {
                return Err(format!("it resumes with {:?}", resumed.notes));
            }
            let actual = rows(fresh).map_err(|error| error.to_string())?;
            if actual == *expected { Ok(()) } else { Err(format!("expected {expected}, got {actual}")) }
        };
        failures.extend(check().err().map(|why| format!("{query}\n{why}")));
    }

    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn queries_that_were_rejected_or_failed_have_their_rows() {
    let folder = tempfile::tempdir().unwrap();
    let tables = correction_tables(folder.path());
    for (query, expected) in [
        ("SELECT count(DISTINCT ts), count(DISTINCT CAST(ts AS DATE)) FROM t", "3,1"),
        ("SELECT d, CAST(d AS INT) AS whole, count(*) FROM t WHERE id = 1 GROUP BY 1, 2", "2.004,2,1"),
        ("SELECT CAST(ROW(id, s) AS ROW<a BIGINT, b STRING>) AS x FROM t WHERE id = 1", "{a: 1, b: 7}"),
        ("SELECT id FROM t WHERE s ~ '^[0-9]+$' AND 6 / j > 1", "1"),
        ("SELECT 6 / count(*) FROM t GROUP BY ROLLUP (id)", "2;6;6;6"),
        ("SELECT CASE WHEN count(*) = 0 THEN 1 END AS x FROM t WHERE id > 9", "1"),
    ] {
        let plan = Planner::new().collect_results(true).plan(&format!("{tables} {query}")).unwrap();
        assert_eq!(rows(plan).unwrap(), expected, "{query}");
    }

    // If the input ends without rows, the query fails as a batch query does.
    let plan = Planner::new().collect_results(true).plan(&format!("{tables} SELECT 6 / count(*) FROM t WHERE id > 9")).unwrap();
    assert!(rows(plan).is_err());
}
