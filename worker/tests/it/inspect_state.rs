//! `tiderace inspect state`, beside a running job and on the checkpoints of a released one.

use serde_json::{Value, json};

use crate::diff::{Site, TOTALS};
use crate::{Outcome, tiderace};

fn parsed(out: &Outcome) -> Value {
    serde_json::from_str(&out.rows).expect(&out.notes)
}

/// The first operator whose name begins with `kind`.
fn operator(overview: &Value, kind: &str) -> Value {
    let operators = overview["operators"].as_array().unwrap();
    operators.iter().find(|one| one["name"].as_str().unwrap().starts_with(kind)).unwrap().clone()
}

#[test]
fn sizes_and_rows_are_shown_beside_a_running_job() {
    let site = Site::new();
    let pairs = "SELECT a.id, b.amount FROM orders a JOIN orders b ON a.region = b.region";
    let running = site.run(&site.job("job.sql", &format!("{TOTALS}; {pairs}")));
    let overview = parsed(&site.inspect(&["--json"]));
    let groups = operator(&overview, "GroupAggregate");
    let join = operator(&overview, "Join");
    assert!(groups["records"] == 3 && groups["bytes"].as_u64() > Some(0), "{overview:#}");
    assert!(overview["sources"][0]["name"] == "orders" && overview["sources"][0]["position"][0].is_object(), "{overview:#}");

    let id = groups["id"].as_str().unwrap();
    let name = groups["name"].as_str().unwrap();
    let text = site.inspect(&[]).rows;
    assert!(text.lines().any(|line| line.starts_with(name) && line.contains(id)), "{text}");

    let rows = |operator: &str, flags: &[&str]| site.inspect(&[&["--operator", operator], flags].concat());
    let all = rows(name, &[]).rows;
    assert!(all.contains(" region | sum(amount)") && all.contains("19.75") && all.contains("(3 rows)"), "{all}");
    assert!(rows(id, &["--rows", "2"]).rows.contains("(2 of 3 rows;"));

    for (key, expected) in
        [(&["--key", "NULL"][..], "(1 row)"), (&["--key", "west"], "(0 rows)"), (&["--key", "south", "--key", "3"], "(1 row)")]
    {
        assert!(rows(id, key).rows.contains(expected), "{key:?}");
    }

    let sides = parsed(&rows(join["id"].as_str().unwrap(), &["--key", "south", "--json"]));
    assert_eq!(
        sides["parts"],
        json!([
            {"name": "left", "count": 1, "rows": [{"region": "south", "id": 2, "copies": 1}]},
            {"name": "right", "count": 1, "rows": [{"region": "south", "amount": 3.0, "copies": 1}]},
        ])
    );
    assert!(rows("orders", &[]).rows.contains("position"));

    drop(running);
    let before = site.files();
    assert_eq!(rows(id, &["--memory", "1Ki"]).rows.split_once('\n').unwrap().1, all.split_once('\n').unwrap().1);
    assert!(site.files() == before, "inspect has changed a file");

    for (out, expected) in [(rows("nothing", &[]), name), (rows("orders", &["--key", "1"]), "is a source")] {
        assert!(out.exit == 1 && out.notes.contains(expected), "{}", out.notes);
    }
}

#[test]
fn a_released_checkpoint_needs_its_job() {
    let folder = "worker/tests/fixtures/first-edition";
    let checkpoints = format!("{folder}/checkpoints");
    let job = format!("{folder}/job.sql");
    let alone = tiderace(&["inspect", "state", &checkpoints]);
    assert!(alone.exit == 1 && alone.notes.contains("--previous"), "{}", alone.notes);

    let overview = parsed(&tiderace(&["inspect", "state", &checkpoints, "--previous", &job, "--json"]));
    assert_eq!(overview["checkpoint"], 118);
    assert!(operator(&overview, "GroupAggregate")["records"].as_u64() > Some(0), "{overview:#}");

    let same = tiderace(&["diff", &checkpoints, &job, "--previous", &job, "--cores", "2"]);
    assert!(same.exit == 0 && same.rows.contains("from 1 core to 2 cores"), "{}{}", same.rows, same.notes);
}

#[test]
fn a_folder_without_a_checkpoint_is_named() {
    let site = Site::new();
    let before = site.files();
    let out = site.inspect(&[]);
    assert!(out.exit == 1 && out.notes.contains("no checkpoint") && site.files() == before, "{}", out.notes);
}
