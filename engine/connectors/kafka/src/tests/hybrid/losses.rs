//! A history and a topic that don't fit together stop the job.

use super::*;

fn count(archive: &Archive, options: &[&str]) -> Result<Vec<String>, Diagnostic> {
    let sql = archive.table(&[options, &[TO_END]].concat()) + "CREATE MATERIALIZED VIEW v AS SELECT count(*) FROM t;";
    finished(hybrid(&sql)).map(|pipeline| view(&pipeline))
}

#[test]
fn expired_records_are_noticed_before_the_first_row() {
    let archive = Archive::new("expired", 90);
    archive.store(0..30);
    archive.expire(60);
    let pipeline = hybrid(&(archive.table(&[BY_OFFSETS]) + WINDOWS)).start().unwrap();
    assert_fails(ended(&pipeline), "starts at offset 20, and the history ends before offset 10, so 10 records are lost");
    assert_eq!(pipeline.progress().node("t").unwrap().rows_in, 0);
    let advice = "'live.scan.on-data-loss' = 'continue'";
    for switch in [BY_OFFSETS, &by_time(30)] {
        assert_fails(count(&archive, &[switch]), advice);
        assert_eq!(count(&archive, &[switch, advice]).unwrap(), ["60"]);
    }
}

#[test]
fn records_that_expire_during_the_history_stop_the_job_until_the_loss_is_accepted() {
    let archive = Archive::new("expiring", 2106);
    archive.store(0..1800);
    let rest = archive.pacer() + WINDOWS;
    archive.allow(100);
    let pipeline = archive.kept(&(archive.table(&[BY_OFFSETS, ALIGNED]) + &rest)).start().unwrap();
    until_closed(&pipeline, 100);
    pipeline.checkpoint().unwrap();
    archive.expire(1830);
    assert_fails(ended(&pipeline), "the history ends before offset 600");
    assert!(pipeline.progress().node("t").unwrap().rows_in < 1800);
    drop(pipeline);

    archive.allow(9000);
    let sql = archive.table(&[BY_OFFSETS, ALIGNED, "'live.scan.on-data-loss' = 'continue'"]) + &rest;
    assert_fails(finished(archive.kept(&sql.replace("/history", "/other"))), "option 'old.path' has changed");
    let pipeline = archive.kept(&sql).start().unwrap();
    until_closed(&pipeline, 2070);
    let is_kept = |window: &String| !["1800 ", "1810 ", "1820 "].iter().any(|lost| window.starts_with(lost));
    assert_eq!(view(&pipeline), sorted(windows(2100).into_iter().filter(is_kept)));
    assert!(status(&pipeline, "t").counts.contains(&("gone", 30)));
}

#[test]
fn an_incomplete_history_or_that_of_another_topic_is_refused() {
    let (archive, ignore) = (Archive::new("gaps", 90), "'switch.on-gap' = 'ignore'");
    archive.store((0..60).filter(|n| ![31, 34].contains(n)));
    assert_fails(count(&archive, &[BY_OFFSETS]), "lacks 2 offsets of partition 1 between 0 and 19");
    assert_eq!(count(&archive, &[BY_OFFSETS, ignore]).unwrap(), ["88"]);
    assert_fails(count(&archive, &[&by_time(61)]), "the history is incomplete");
    assert_eq!(count(&archive, &[&by_time(61), ignore]).unwrap(), ["87"]);
    assert_fails(count(&archive, &["'switch.offset-columns' = 'off,part'", ignore]), "has only 3 partitions");
    archive.store([28, 37]);
    assert_fails(count(&archive, &[BY_OFFSETS]), "repeats offsets of partition 1");
    archive.store(60..91);
    assert_fails(count(&archive, &[BY_OFFSETS, ignore]), "has offset 30 of partition hybrid-gaps/0, which ends at 30");
}
