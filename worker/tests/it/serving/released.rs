//! Clients go on with the history and the tokens of a release.

use std::fs;

use super::Served;

#[test]
fn a_subscription_resumes_from_a_token_of_a_release_over_a_filtered_changelog() {
    let folder = tempfile::tempdir().unwrap();
    crate::released::unpack(4, "history", folder.path());
    let read = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
    let job = Served::start(folder.path(), &read("job.sql"), &["--checkpoint-dir=checkpoints"]);

    let subscribe = format!("SUBSCRIBE totals AFTER '{}'", read("token").trim());
    let fetch = format!("SET tiderace.read = committed; BEGIN; DECLARE s CURSOR FOR {subscribe}; FETCH 1 s; FETCH 1 s");
    let rows = job.query(&fetch).unwrap();
    assert_eq!(Vec::from_iter(rows.iter().map(|row| row.split_once('|').unwrap().1)), ["-1|1", "1|301"]);

    // A row that the filter kept leaves it, and one that it dropped enters it.
    let changes = r#"{"op": "-U", "data": {"id": 1, "state": "open", "n": 1}}
        {"op": "+U", "data": {"id": 1, "state": "held", "n": 1}}
        {"op": "-U", "data": {"id": 2, "state": "held", "n": 20}}
        {"op": "+U", "data": {"id": 2, "state": "open", "n": 20}}"#;
    fs::write(folder.path().join("in/.next"), changes).unwrap();
    fs::rename(folder.path().join("in/.next"), folder.path().join("in/2.json")).unwrap();
    job.await_rows("SELECT total FROM totals", &["320"]);
}
