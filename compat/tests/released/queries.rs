//! Queries whose answers differ from those of a release.

use crate::{corrected, releases_with, tiderace};

#[test]
fn changed_queries_give_their_recorded_answers() {
    let mut checked = 0;
    for release in releases_with("corrected") {
        for (case, reason) in corrected(&release, "query") {
            let (sql, row) = case.split_once(" => ").unwrap();
            let output = tiderace(&release).args(["query", "--format=csv", sql]).output().unwrap();
            let [rows, notes] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
            assert_eq!(rows.lines().skip(1).collect::<Vec<_>>(), [row], "{sql}: {reason}\n{notes}");
            checked += 1;
        }
    }

    assert!(checked > 0 || crate::is_recording());
}
