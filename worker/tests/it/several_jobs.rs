//! `check` and `diff` of a file with many jobs.

use std::fs;

use serde_json::{Value, json};

use crate::tiderace;

const COUNT: &str = "CREATE MATERIALIZED VIEW v AS SELECT k, count(*) FROM t GROUP BY k";

fn job(namespace: &str, name: &str, sql: &str) -> Value {
    let sql = json!({"include": [{"name": "team", "key": "tables.sql"}], "inline": sql});
    let spec = json!({"sql": sql, "resources": {"cpu": 64}, "storage": {"size": "1Gi"}});
    json!({"apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingJob", "metadata": {"name": name, "namespace": namespace}, "spec": spec})
}

fn tables(namespace: &str, columns: &str) -> Value {
    let data = json!({"tables.sql": format!("CREATE TABLE t ({columns}) WITH (connector = 'datagen')")});
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "team", "namespace": namespace}, "data": data})
}

fn write(folder: &tempfile::TempDir, name: &str, objects: &[Value]) -> String {
    let path = folder.path().join(name);
    fs::write(&path, Vec::from_iter(objects.iter().map(|object| format!("---\n{object:#}\n"))).concat()).unwrap();
    path.display().to_string()
}

#[test]
fn check_reports_every_job_with_the_includes_of_its_namespace() {
    let folder = tempfile::tempdir().unwrap();
    let mut objects = vec![tables("ads", "other INT"), tables("shop", "k INT"), job("shop", "a", COUNT), job("shop", "b", COUNT)];
    let valid = tiderace(&["check", &write(&folder, "jobs.yaml", &objects)]);
    assert!(valid.exit == 0 && valid.notes.ends_with("2 jobs: no errors\n"), "{}", valid.notes);

    objects.insert(0, job("ads", "a", COUNT));
    objects.push(job("shop", "Capital", COUNT));
    let path = write(&folder, "jobs.yaml", &objects);
    let text = tiderace(&["check", &path]);
    assert!(text.exit == 1 && text.notes.ends_with("4 jobs: errors in ads/a, shop/Capital\n"), "{}", text.notes);
    assert!(text.notes.contains("shop/a: no errors") && text.notes.contains("TR-1002"), "{}", text.notes);

    let output = tiderace(&["check", &path, "--format", "json"]);
    let report: Value = serde_json::from_str(&output.rows).unwrap();
    let verdicts = Value::from_iter(report["jobs"].as_array().unwrap().iter().map(|job| json!([job["name"], job["valid"]])));
    assert_eq!((output.exit, &report["valid"]), (1, &json!(false)));
    assert_eq!(verdicts, json!([["a", false], ["a", true], ["b", true], ["Capital", false]]));

    assert!(tiderace(&["run", &path]).notes.contains("expected one StreamingJob, found 4"));
}

#[test]
fn diff_pairs_jobs_by_name_and_fails_for_a_shared_table_that_drops_state() {
    let folder = tempfile::tempdir().unwrap();
    let same = [tables("ads", "k INT"), job("ads", "a", COUNT)];
    let old = [tables("shop", "k INT"), job("shop", "a", COUNT), job("shop", "old", COUNT)];
    let old = write(&folder, "old.yaml", &[&same[..], &old].concat());
    let new = |columns| {
        let changed = [job("shop", "new", COUNT), job("shop", "a", COUNT), tables("shop", columns)];
        write(&folder, "new.yaml", &[&changed[..], &same].concat())
    };

    let output = tiderace(&["diff", &old, &new("k INT, more INT"), "--format", "json"]);
    let report: Value = serde_json::from_str(&output.rows).unwrap();
    let changes = Value::from_iter(report["jobs"].as_array().unwrap().iter().map(|job| json!([job["name"], job["change"]])));
    assert_eq!((output.exit, changes), (0, json!([["new", "added"], ["a", "edited"], ["a", "unchanged"], ["old", "removed"]])));

    let output = tiderace(&["diff", &old, &new("k STRING")]);
    assert!(output.exit == 1 && output.rows.ends_with("4 jobs: 3 changed, 1 refused.\n"), "{}{}", output.rows, output.notes);
    assert_eq!(tiderace(&["diff", &old, &old]).exit, 0);

    let none = write(&folder, "none.yaml", &[]);
    assert!(tiderace(&["diff", &none, &old]).rows.ends_with("3 jobs: 3 changed, 0 refused.\n"));
    assert!(tiderace(&["diff", &old, &none]).rows.contains("would be deleted"));
}

#[test]
fn one_of_several_jobs_that_the_operator_would_refuse_fails_both_commands() {
    let folder = tempfile::tempdir().unwrap();
    let mut objects = [tables("shop", "k INT"), job("shop", "a", COUNT), job("shop", "b", COUNT)];
    let old = write(&folder, "old.yaml", &objects);
    objects[2]["spec"]["resources"]["cpuRequest"] = json!(65);
    let new = write(&folder, "new.yaml", &objects);

    for output in [tiderace(&["check", &new]), tiderace(&["diff", &old, &new])] {
        assert!(output.exit == 1 && output.notes.contains("cpuRequest is 65"), "{}", output.notes);
    }
}
