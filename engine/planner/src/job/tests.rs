//! Plan versions, comparison of plans, and the trace.
#![allow(clippy::unwrap_used, reason = "tests")]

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
    assert_eq!(plan(&format!("SET 'plan.version' = '1'; RESET; {sql}")).version(), PlanVersion::NEWEST);

    let moved = format!("SET 'plan.version' = '2'; {sql}");
    assert!(Planner::new().resume(&moved, &plan(&moved), |definition| definition == stored).unwrap().is_none());
    assert_ne!(plan(&moved).fingerprint(), plan(&sql).fingerprint());
    for value in ["0", "3", "new"] {
        assert_eq!(Planner::new().setting("plan.version", value).plan(&sql).unwrap_err().0[0].code, Code::InvalidConfig);
    }
}

#[test]
fn jobs_that_version_1_accepts_are_still_accepted() {
    let join =
        "TUMBLE(a, ts, INTERVAL '1' MINUTE) x JOIN TUMBLE(a, ts, INTERVAL '1' MINUTE) y ON x.window_start = y.window_start";
    let hinted = plan(&format!("{TABLE} SELECT /*+ STATE_TTL('x' = '1 h') */ x.k FROM {join}"));
    assert!(has(&hinted, "Join") && hinted.notes.is_empty());

    // With the implied window, the grouping is a window aggregation, which rejects the hint.
    let sql = format!(
        "{TABLE} SELECT /*+ STATE_TTL('j' = '1 h') */ s, count(*) FROM (SELECT x.window_start AS s FROM {join}) j GROUP BY s"
    );
    assert!(Planner::new().version(PlanVersion::NEWEST).plan(&sql).is_err());
    assert_eq!(plan(&sql).notes.iter().map(|note| note.code).collect::<Vec<_>>(), [Code::EarlierPlanVersion]);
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
    let expected = "normalize bind split_deep_expressions resolve_types expand_views lift_time_joins subqueries_to_joins \
                    distinct_on_to_rank hide_not_null restore_not_null stream";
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
}
