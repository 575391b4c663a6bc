//! Scripts as they are written for Flink: settings, `LIKE`, `AS SELECT` and percentiles.

use std::fs;
use std::time::Duration;

use tiderace_engine::error::Code;
use tiderace_engine::plan::{AggregatePhases, JobPlan, Planner};

use crate::commands::{assert_refused, command, query, stdout};
use crate::savepoints::Site;

const BASE: &str = "CREATE TABLE base (id BIGINT, twice AS id * 2, file STRING METADATA FROM 'file.path', ts TIMESTAMP(3),
    PRIMARY KEY (id) NOT ENFORCED, WATERMARK FOR ts AS ts) WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'json');";

#[track_caller]
fn plan(sql: &str) -> JobPlan {
    Planner::new().plan(sql).unwrap()
}

#[test]
fn a_script_runs_with_its_settings_and_derived_tables() {
    let site = Site::new();
    fs::write(site.path("in/1.json"), r#"{"id": 4, "exact": "2026-01-01 00:00:00.123456789", "ts": "2026-01-01 00:00:00"}"#)
        .unwrap();

    let sql = format!(
        "SET 'pipeline.name' = 'copy'; SET parallelism.default = 4; RESET 'parallelism.default';
         SET 'state.checkpoints.dir' = 'file://{}'; {BASE}
         CREATE TABLE wider (exact TIMESTAMP(9), twice AS id * 20) LIKE base (OVERWRITING GENERATED EXCLUDING METADATA);
         CREATE TABLE copy PARTITIONED BY (_p, `.a:b`) WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'csv')
           AS SELECT twice, CAST(exact AS TIMESTAMP(7)) AS exact, id AS _p, 'x' AS `.a:b` FROM wider;",
        site.path("saved").display()
    );
    fs::write(site.path("job.sql"), &sql).unwrap();

    let notes = site.start("run job.sql --cores 1").succeeds();
    for expected in ["TR-1527", "'pipeline.name' has no effect", "--cores", "TIMESTAMP(9) is reduced"] {
        assert!(notes.contains(expected), "{expected}: {notes}");
    }

    // The job resumes, so it writes no second copy.
    fs::write(site.path("job.sql"), sql.replace("'copy'", "'renamed'")).unwrap();
    site.start("run job.sql --cores 1").succeeds();

    let copy = "CREATE TABLE copy (twice INT, exact STRING, _p INT, `.a:b` STRING) PARTITIONED BY (_p, `.a:b`)
        WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'csv');";
    let rows = query(&site, &format!("{copy} CREATE TABLE same LIKE copy; SELECT * FROM same"));
    assert_eq!(rows, "twice,exact,_p,.a:b\n80,2026-01-01 00:00:00.123456,4,x\n");

    fs::write(site.path("both.sql"), format!("{copy} INSERT INTO copy VALUES (1, 'a', 1, 'b'); SELECT * FROM copy")).unwrap();
    assert!(site.start("check both.sql").succeeds().contains("TR-1528"));
    assert_refused(&command(&site, &["query", &format!("{copy} CREATE INDEX ON copy (twice)")]), "only supported in jobs");
}

#[test]
fn approximate_percentiles_round_their_values_only_in_jobs() {
    let site = Site::new();
    let sql = "SELECT approx_median(n) AS m FROM (SELECT sum(n) AS n FROM (VALUES (1, 1), (2, 1000), (2, 234), (3, 9999)) AS v (k, n) GROUP BY k)";
    fs::write(site.path("job.sql"), format!("CREATE MATERIALIZED VIEW v AS {sql}")).unwrap();
    let rows = stdout(&site, &["run", "job.sql", "--query", "SELECT m FROM v"]);
    assert!(rows.contains("1230"), "{rows}");
    assert_eq!(query(&site, sql), "m\n1234.0\n");
}

#[test]
fn settings_are_mapped() {
    for interval in ["3s", "3000"] {
        let job = Planner::new().setting("execution.checkpointing.interval", interval).setting("pipeline.name", "n");
        let job = job.plan("SET 'table.optimizer.agg-phase-strategy' = 'TWO_PHASE'; SELECT 1").unwrap();
        assert_eq!((job.settings.checkpoint_interval, job.settings.phases), (Duration::from_secs(3), AggregatePhases::Two));
        assert_eq!(Vec::from_iter(job.notes.iter().map(|note| note.code)), [Code::SettingWithoutEffect]);
    }
}

#[test]
fn like_gives_the_table_that_its_options_describe() {
    let shown = |definition: &str| plan(&format!("{BASE} CREATE TABLE t {definition}; SHOW CREATE TABLE t")).texts;
    let whole = BASE.trim_start_matches("CREATE TABLE base").trim_end_matches(';');
    for (like, written) in [
        ("LIKE base", whole),
        ("WITH ('path' = 'other') LIKE base", &whole.replace("'in'", "'other'")),
        ("(twice AS id + id) LIKE base (OVERWRITING GENERATED)", &whole.replace("id * 2", "id + id")),
        ("(PRIMARY KEY (ts) NOT ENFORCED) LIKE base (EXCLUDING CONSTRAINTS)", &whole.replace("KEY (id)", "KEY (ts)")),
        (
            "(more INT) WITH ('connector' = 'print') LIKE base (INCLUDING GENERATED EXCLUDING ALL)",
            "(id BIGINT, twice AS id * 2, ts TIMESTAMP(3), more INT) WITH ('connector' = 'print')",
        ),
    ] {
        assert_eq!(shown(like), shown(written), "{like}");
    }
}

#[test]
fn the_base_of_like_is_part_of_the_identity_and_an_index_is_not() {
    let sql = format!("{BASE} CREATE TABLE t LIKE base; CREATE MATERIALIZED VIEW v AS SELECT id FROM t;");
    assert_ne!(plan(&sql).identity(), plan(&sql.replace("'in'", "'other'")).identity());
    assert_eq!(plan(&sql).identity(), plan(&format!("{sql} CREATE INDEX ON v (id)")).identity());
}

#[test]
fn reset_undoes_one_setting_by_any_of_its_names() {
    let sql = "SET 'engine.mode' = 'latency'; SET 'engine.tick' = '1 s'; SET 'checkpoint.interval' = '1 s';
        RESET 'Engine.Tick'; RESET 'execution.checkpointing.interval'; SELECT 1";
    let settings = Planner::new().setting("checkpoint.interval", "7 s").plan(sql).unwrap().settings;
    assert_eq!((settings.tick, settings.checkpoint_interval), (Duration::from_millis(5), Duration::from_secs(7)));
    for (key, expected) in [("on_error", "h\n9\n"), ("table.local-time-zone", "h\n0\n")] {
        let sql = format!("SET 'table.local-time-zone' = 'Asia/Tokyo'; RESET '{key}'; SELECT hour(to_timestamp_ltz(0, 0)) AS h");
        assert_eq!(query(&Site::new(), &sql), expected);
    }
}

#[test]
fn refusals_of_set_reset_and_like_name_their_cause() {
    assert_refused(&command(&Site::new(), &["query", "SET 'sql.functions' = 'flink'; SELECT 1"]), "only supported in jobs");
    for (sql, expected) in [
        ("SET;", "listing the settings"),
        ("RESET 'engine.tik'", "unknown setting"),
        ("SET 's3.region' = 'eu-west-1'; RESET 'client.region'", "cannot change"),
        ("CREATE VIEW v AS SELECT 1 x; CREATE TABLE k LIKE v", "it is a view"),
        ("CREATE VIEW v AS SELECT 1 x; DROP VIEW v; CREATE TABLE k LIKE v", "does not exist"),
        ("CREATE TABLE v WITH ('connector' = 'print') AS SELECT 1 x; CREATE TABLE k LIKE v", "it is defined by a query"),
    ] {
        let error = Planner::new().plan(sql).map(drop).unwrap_err().to_string();
        assert!(error.contains(expected), "{sql}: {error}");
    }
}
