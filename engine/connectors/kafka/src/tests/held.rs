//! Exactly-once output that waits for the end of a source's snapshot or transaction.

use rdkafka::Message;

use super::broker::{SHARED, text};
use super::exactly_once::ONCE;
use super::fencing::{begun, row, write};
use crate::connect::{JobRun, RunCheckpoints};

#[test]
fn readers_get_only_the_totals_at_the_end_of_a_snapshot_despite_restarts() {
    let folder = tempfile::tempdir().unwrap();
    SHARED.topic("held", 1);

    let start = |options: &[&str], version| {
        let checkpoints =
            RunCheckpoints { job: "job".to_owned(), version, folder: folder.path().join("o"), positions: Vec::new() };
        let sink = begun(&SHARED, "held", options, &JobRun::default().with_checkpoints(checkpoints)).unwrap();
        sink.begin_checkpoints("job", version + 1).unwrap();
        sink
    };

    let sink = start(&[ONCE], 0);
    sink.remove_uncommitted().unwrap();

    let mut pieces = write(&sink, &[(0, Some(10)), (1, Some(10))]).unwrap();
    assert!(sink.holds_back(&pieces).unwrap());
    assert!(!start(&[ONCE, "'sink.allow-partial-commits' = 'true'"], 1).holds_back(&pieces).unwrap());

    let sink = start(&[ONCE], 1);
    assert!(sink.holds_back(&pieces).unwrap());

    sink.remove_uncommitted().unwrap();
    assert_eq!(sink.status().behind, Some(2));
    pieces.extend(write(&sink, &[(0, Some(30))]).unwrap());

    let sink = start(&[ONCE], 2);
    sink.commit_version(2, &pieces).unwrap();
    sink.remove_uncommitted().unwrap();
    sink.commit_version(3, &write(&sink, &[(0, Some(31)), (0, Some(32))]).unwrap()).unwrap();

    let values = Vec::from_iter(SHARED.read("held", 1).iter().map(|record| text(record.payload())));
    assert_eq!(values, [row(1, 10), row(0, 30), row(0, 31), row(0, 32)]);
}
