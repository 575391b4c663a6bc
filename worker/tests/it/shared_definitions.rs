//! Connections, includes, and the options of Flink that stand for ours.

use std::fs;

use crate::{tiderace, tiderace_with};

const TABLES: &str = "CREATE CONNECTION files WITH ('type' = 'filesystem', 'format' = 'csv', 'path' = 'overridden');
CREATE TABLE orders (id INT, amount INT) USING CONNECTION files WITH ('path' = '${path}', 'csv.ignore-parse-errors' = 'true');
CREATE TABLE salaries (id INT) WITH ('connection' = 'FILES', 'path' = SECRET 'payroll');
CREATE VIEW large AS SELECT id, amount FROM orders -- without a semicolon";

fn manifest(sql: &str) -> String {
    let spec = format!("spec:\n  sql:\n    include: [{{name: team, key: tables.sql}}]\n    inline: |\n      {sql}\n");
    format!("apiVersion: tiderace.dev/v1alpha1\nkind: StreamingJob\nmetadata: {{name: a}}\n{spec}")
}

#[test]
fn a_job_runs_with_included_tables_and_a_change_of_them_is_an_edit() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let variable = format!("path={}", path("orders.csv"));
    let run = || {
        tiderace(&[
            "run",
            &path("job.yaml"),
            "-D",
            &variable,
            "--checkpoint-dir",
            &path("state"),
            "--query",
            "SELECT * FROM total",
        ])
    };

    fs::write(path("orders.csv"), "1,1200\n2,many\n3,34\n").unwrap();
    fs::write(
        path("job.yaml"),
        manifest("CREATE MATERIALIZED VIEW total AS SELECT id % 2 AS k, sum(amount) FROM large GROUP BY 1;"),
    )
    .unwrap();

    assert!(run().notes.contains("TR-7001"));
    fs::create_dir(path("team")).unwrap();
    fs::write(path("team/tables.sql"), format!("\u{feff}{}", TABLES.replace('\n', "\r\n"))).unwrap();

    let first = run();
    assert!(first.rows.contains("1234") && first.notes.contains("rejected     1"), "{}{}", first.rows, first.notes);

    fs::write(path("team/tables.sql"), format!("CREATE CONNECTION more WITH ('type' = 'datagen'); {TABLES}")).unwrap();
    let kept = run();
    assert!(kept.rows.contains("1234") && kept.notes.contains("rows in      0"), "{}{}", kept.rows, kept.notes);

    fs::write(path("team/tables.sql"), TABLES.replace("SELECT id,", "SELECT CAST(amount AS DOUBLE) AS id,")).unwrap();
    let refused = run();
    assert!(refused.exit != 0 && refused.notes.contains("TR-4002"), "{}", refused.notes);
}

#[test]
fn ignoring_parse_errors_hides_no_error_of_a_query() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "1,many\n2,0\n").unwrap();
    let variable = format!("path={}", file.path().display());
    let out = crate::tiderace_with(&["run", "-", "-D", &variable], &format!("{TABLES}\n; SELECT id / amount FROM orders"));
    assert!(out.exit != 0 && out.notes.contains("by zero"), "{}", out.notes);
}

#[test]
fn errors_name_their_part_and_their_line() {
    for (tables, sql, code, place) in [
        (TABLES.replace("USING CONNECTION files", "USING CONNECTION other"), "SELECT 1", "TR-1015", "team/tables.sql:2:59"),
        (TABLES.replace("'path' = 'over", "'paht' = 'over"), "SELECT 1", "TR-3002", "team/tables.sql:1:"),
        (TABLES.replace("'true'", "'true', 'on_error' = 'fail'"), "SELECT 1", "contradicts", "team/tables.sql:2:"),
        (TABLES.to_owned(), "SELECT * FROM salaries", "payroll", "team/tables.sql:3:"),
        (TABLES.to_owned(), "SELECT missing FROM large", "TR-1002", "<stdin>:8:14"),
        (TABLES.to_owned(), "CREATE CONNECTION files WITH ('type' = 'print')", "TR-1004", "<stdin>:8:"),
    ] {
        let map = serde_json::json!({"kind": "ConfigMap", "metadata": {"name": "team"}, "data": {"tables.sql": tables}});
        let out = tiderace_with(&["check", "-", "-D", "path=a"], &format!("{}---\n{map}", manifest(sql)));
        assert!(out.exit == 1 && out.notes.contains(code) && out.notes.contains(place), "{code} {place}: {}", out.notes);
    }
}

#[test]
fn a_worker_runs_the_text_that_the_operator_has_joined() {
    let folder = tempfile::tempdir().unwrap();
    let at = tiderace_crds::ConfigMapKey { name: "team".into(), key: "tables.sql".into() };
    let own = "SELECT n + 1 FROM v";
    fs::write(folder.path().join("job.yaml"), manifest(own)).unwrap();

    let with = |included: &str, arguments: &[&str]| {
        fs::write(folder.path().join("job.sql"), tiderace_crds::include::join([(&at, included.to_owned())], own)).unwrap();
        tiderace(&[arguments, &[folder.path().to_str().unwrap()]].concat()).rows
    };
    assert!(with("CREATE VIEW v AS SELECT 41 AS n", &["run"]).contains("42"));

    let reply = with("\nCREATE VIEW v AS SELECT n FROM nowhere", &["check", "--format", "json"]);
    assert!(reply.contains("in team/tables.sql: ") && reply.contains("\"line\":2"), "{reply}");
}
