//! Output that waits for the end of a source's snapshot or transaction.

use super::*;
use crate::connect::{JobRun, RunCheckpoints};

fn begun(folder: &Path, options: &[(&str, &str)], version: u64) -> SinkRef {
    let path = folder.display().to_string();
    let sink = Table::new(&table(), &[&[("path", path.as_str())], options].concat()).sink().unwrap();
    let checkpoints = RunCheckpoints { job: "job".to_owned(), version, ..RunCheckpoints::default() };
    sink.begin(&JobRun::default().with_checkpoints(checkpoints)).unwrap();
    sink.begin_checkpoints("job", version + 1).unwrap();
    sink
}

#[test]
fn held_parts_survive_a_restart_and_later_ones_do_not() {
    let dir = tempfile::tempdir().unwrap();
    let changelog = [("format", "debezium-json")];
    let mut writer = writer(&begun(dir.path(), &changelog, 0), 0, 1, ChangelogMode::Retract, &table());
    let [held, uncommitted] = [0, 1].map(|id| {
        writer.write(Epoch(1), &Changes { rows: batch(id..id + 1), kinds: None }).unwrap();
        writer.prepare().unwrap()
    });
    let sink = begun(dir.path(), &changelog, 1);
    let neighbour = begun(dir.path(), &[("format", "json")], 1);
    assert!(sink.holds_back(&held).unwrap() && !neighbour.holds_back(&[]).unwrap());

    for sink in &[&sink, &neighbour] {
        sink.remove_uncommitted().unwrap();
    }
    assert!(visible(dir.path()).is_empty());

    sink.commit(&[held.clone(), uncommitted].concat()).unwrap();
    assert_eq!(visible(dir.path()), held);
    let impatient = begun(dir.path(), &[changelog[0], ("sink.allow-partial-commits", "true")], 1);
    assert!(!impatient.holds_back(&held).unwrap());
}
