//! What commands print for unusual input.

use std::process::Command;

use crate::{tiderace, tiderace_with};

#[test]
fn an_error_in_a_long_line_quotes_an_excerpt() {
    let sql = format!("SELECT {} nope", " ".repeat(70_000));
    for command in ["check", "query"] {
        let out = tiderace_with(&[command, "-"], &sql);
        assert!(out.exit == 1 && out.notes.len() < 2000, "{command}: {}", out.notes);
        assert!(["TR-1002", ":1:70009", " nope"].iter().all(|part| out.notes.contains(part)), "{command}: {}", out.notes);
    }
}

#[test]
fn thousands_of_errors_are_counted_in_little_memory() {
    let folder = tempfile::tempdir().unwrap();
    let job = folder.path().join("job.sql");
    // A copy of this file for each error would take 2.3 GB.
    std::fs::write(&job, format!("INSERT INTO orders VALUES (1); -- {}\n", "x".repeat(220)).repeat(3000)).unwrap();
    let limited = r#"ulimit -d 2000000; exec "$0" check --cores 1 "$1""#;
    let out = Command::new("sh").args(["-c", limited, env!("CARGO_BIN_EXE_tiderace")]).arg(job).output().unwrap();
    let notes = String::from_utf8(out.stderr).unwrap();
    assert!(out.status.code() == Some(1) && notes.ends_with("… and 2950 more errors\n"), "{notes}");
}

#[test]
fn a_url_is_never_taken_for_a_directory() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("job.sql"), "SELECT 1 AS a").unwrap();

    let run = |argument: String| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tiderace"));
        let out = command.args(["run", "job.sql", "--log=json", &argument]).current_dir(folder.path()).output().unwrap();
        (out.status.code().unwrap(), String::from_utf8(out.stderr).unwrap())
    };

    for (flag, exit) in
        [("--checkpoint-dir", 2), ("--state-dir", 2), ("--set=checkpoint.directory", 1), ("--set=state.directory", 1)]
    {
        // Only checkpoints may be on S3.
        for url in [if flag.contains("state") { "s3://bucket/job" } else { "hdfs://host/job" }, "file:/data"] {
            let (found, notes) = run(format!("{flag}={url}"));
            assert!(found == exit && notes.contains("the path of a local directory"), "{flag}={url}: {notes}");
        }
    }

    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
    assert_eq!(run("--checkpoint-dir=./at-12:/00".to_owned()).0, 0);
}

#[test]
fn plans_have_no_control_characters() {
    let sql = "CREATE TABLE \"t\u{1b}[2J\" (a INT) WITH (connector = 'datagen'); SELECT a FROM \"t\u{1b}[2J\";";
    for format in ["text", "dot", "svg"] {
        let out = tiderace_with(&["explain", "-", "--format", format], sql);
        assert!(out.rows.contains("[2J") && !out.rows.contains('\u{1b}'), "{format}: {}{}", out.rows, out.notes);
    }
    assert!(tiderace_with(&["check", "-"], sql).notes.contains("1 source, 1 sink, "));
}

#[cfg(feature = "postgres")]
#[test]
fn a_plan_does_not_reveal_a_secret_that_is_a_common_word() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("db"), "postgres").unwrap();
    let sql = "CREATE TABLE t (a INT PRIMARY KEY NOT ENFORCED) WITH (connector = 'postgres-cdc', hostname = 'unused.invalid',
        username = 'u', password = SECRET 'db', 'database-name' = 'd', 'schema-name' = 's', 'table-name' = 't', 'slot.name' = 's');
        SELECT a FROM t;";
    let out = tiderace_with(&["explain", "-", "--secrets", folder.path().to_str().unwrap()], sql);
    assert!(out.rows.contains("connector postgres-cdc"), "{}{}", out.rows, out.notes);
}

#[test]
fn the_first_example_has_no_notes() {
    let out = tiderace(&["check", crate::EXAMPLE, "-D", crate::EVENTS]);
    assert!(out.exit == 0 && out.notes.lines().count() == 1, "{}", out.notes);
}

#[test]
fn check_warns_of_a_manifest_that_the_operator_would_refuse() {
    let manifest = |field: &str| {
        format!(
            "apiVersion: tiderace.dev/v1alpha1\nkind: StreamingJob\nmetadata: {{name: a}}\nspec:\n  sql: {{inline: SELECT 1}}\n  {field}\n"
        )
    };

    let refused = [
        ("replicas: 3", "spec.replicas is 3: several workers need spec.storage for their checkpoints"),
        ("upgrade: {mode: Savepoint}", "spec.upgrade.mode Savepoint needs checkpoints that outlive a pod"),
    ];

    for (field, why) in refused {
        let warning = format!("the operator would refuse this manifest: {why}");

        let text = tiderace_with(&["check", "-"], &manifest(field));
        assert!(text.exit == 0 && text.notes.contains(&format!("note TR-7000: {warning}")), "{}", text.notes);

        let json = tiderace_with(&["check", "-", "--format", "json"], &manifest(field));
        assert!(json.exit == 0 && json.rows.contains(&warning), "{}", json.rows);

        let accepted = tiderace_with(&["check", "-"], &manifest(&format!("{field}\n  storage: {{size: 1Gi}}")));
        assert!(accepted.exit == 0 && !accepted.notes.contains("TR-7000"), "{}", accepted.notes);
    }

    let run = tiderace_with(&["run", "-"], &manifest("upgrade: {mode: Savepoint}"));
    assert!(run.exit == 0 && !run.notes.contains("TR-7000"), "{}", run.notes);
}

#[test]
fn a_trace_precedes_the_plan() {
    let sql = "CREATE TABLE t (a INT) WITH (connector = 'datagen'); SELECT a + 1 AS b FROM t WHERE a > 0;";
    let plain = tiderace_with(&["explain", "-"], sql);
    let traced = tiderace_with(&["explain", "-", "--trace"], sql);
    assert!(
        traced.exit == 0 && traced.rows.strip_suffix(&plain.rows).is_some_and(|trace| trace.contains("Filter")),
        "{}",
        traced.rows
    );

    assert_eq!(tiderace_with(&["explain", "-", "--trace", "--format=json"], sql).exit, 2);
}

#[test]
fn a_warning_of_a_connector_is_printed() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.csv");
    std::fs::write(&path, "id,amount\n1,5\n").unwrap();

    let sql = "CREATE TABLE t (id INT, amout INT) WITH (connector = 'filesystem', path = '${path}', format = 'csv', 'csv.header' = 'true');
        SELECT * FROM t;";
    for size in ["--cores=1", "--workers=2"] {
        let out = tiderace_with(&["run", "-", size, &format!("-Dpath={}", path.display())], sql);
        assert!(out.notes.lines().any(|line| line.starts_with("warning: ") && line.contains("amout")), "{size}: {}", out.notes);
    }
}

#[test]
fn an_error_names_the_function_as_it_was_written() {
    let out = tiderace(&["--log=json", "query", "SELECT strptime(DATE '2026-01-01', '%Y')"]);
    let error: serde_json::Value = serde_json::from_str(&out.notes).unwrap();
    assert!(error["message"].as_str().unwrap().contains("strptime takes (DATE"), "{error}");
}

#[test]
fn errors_have_no_control_characters() {
    let out = tiderace_with(&["check", "-"], "SELECT * FROM \"t\u{1b}[2J\"");
    assert!(out.notes.contains("TR-1001") && !out.notes.contains('\u{1b}'), "{}", out.notes);
}

#[test]
fn the_advice_on_a_long_record_reads_it() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.csv");
    std::fs::write(&path, format!("a,b\ny,1\n{},2\n", "x".repeat(1_100_000))).unwrap();
    let query =
        |more| tiderace(&["--log=json", "query", &format!("SELECT max(length(a)) FROM read_csv('{}'{more})", path.display())]);
    assert!(query("").notes.contains("max_line_size = '256 MiB'"));
    assert!(query(", max_line_size = '256 MiB'").rows.contains("1100000"));
}

#[test]
fn a_summary_has_few_digits() {
    let out = tiderace(&["query", "--format=csv", "SUMMARIZE SELECT * FROM (VALUES (1, 0.01), (2, 0.02), (4, 0.04)) t(x, y)"]);
    assert!(out.rows.contains(",2.333,1.528\n") && out.rows.contains(",0.023333,0.015275\n"), "{}{}", out.rows, out.notes);
}

#[cfg(feature = "postgres")]
#[test]
fn an_error_does_not_reveal_a_secret_that_is_a_common_word() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("db"), "postgres").unwrap();
    let sql = "CREATE TABLE t (a INT) WITH (connector = 'postgres-cdc', password = SECRET 'db'); INSERT INTO t VALUES (1);";
    let out = tiderace_with(&["--log=json", "check", "-", "--secrets", folder.path().to_str().unwrap()], sql);
    assert!(out.notes.contains("postgres-cdc") && !out.notes.contains("SECRET"), "{}", out.notes);
}

#[test]
fn a_hint_lists_only_some_of_many_tables() {
    let tables: String = (0..200).map(|n| format!("CREATE TABLE t{n:03} (a INT) WITH (connector = 'datagen');\n")).collect();
    let out = tiderace_with(&["--log=json", "check", "-"], &(tables + "SELECT a FROM nope"));
    assert!(out.notes.contains("t049, …") && !out.notes.contains("t050"), "{}", out.notes);
}
