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
    let archive = Archive::new("gaps", 90);
    let ignore = "'switch.on-gap' = 'ignore'";
    archive.store((0..60).filter(|n| ![31, 34].contains(n)));
    assert_fails(count(&archive, &[BY_OFFSETS]), "lacks 2 offsets of partition 1 between 0 and 19");
    assert_eq!(count(&archive, &[BY_OFFSETS, ignore]).unwrap(), ["88"]);
    assert_fails(count(&archive, &[&by_time(60)]), "the history lacks at least");
    assert_eq!(count(&archive, &[&by_time(31)]).unwrap(), ["90"]);

    // Row 31 is both after the history's last row and missing from its counts, and either check may come first.
    assert_fails(count(&archive, &[&by_time(32)]), "choose a time up to which the history is complete");
    assert_eq!(count(&archive, &[&by_time(61), ignore]).unwrap(), ["87"]);
    assert_fails(count(&archive, &["'switch.offset-columns' = 'off,part'", ignore]), "has only 3 partitions");

    archive.store([28, 37]);
    assert_fails(count(&archive, &[BY_OFFSETS]), "repeats offsets of partition 1");
    archive.store(60..91);
    assert_fails(count(&archive, &[BY_OFFSETS, ignore]), "has offset 30 of partition hybrid-gaps/0, which ends at 30");
}

#[test]
fn a_history_and_a_topic_may_reach_back_to_different_times() {
    let archive = Archive::new("reach", 90);
    archive.store(15..60);
    assert_eq!(count(&archive, &[&by_time(60)]).unwrap(), ["75"]);
    archive.expire(30);
    assert_eq!(count(&archive, &[&by_time(60)]).unwrap(), ["75"]);
}

#[test]
fn skipped_rows_are_counted_once_across_restarts_and_cores() {
    // So far from the switch, all these rows share an interval, and only their sum is too high.
    let archive = Archive::new("recount", 0);
    archive.store((0..30).filter(|n| *n != 7));

    let sql = archive.table(&[&by_time(80_000)]) + WINDOWS;
    for (cores, numbers) in [(3, 0..12), (3, 12..20), (2, 20..29)] {
        archive.send(numbers.clone());
        let pipeline = archive.kept(&sql).cores(cores).start().unwrap();
        until(|| status(&pipeline, "t").counts.contains(&("before_switch", numbers.clone().count() as u64)));
        pipeline.stop().unwrap();
    }

    archive.send(29..30);
    assert_fails(finished(archive.kept(&sql).cores(1)), "the history lacks at least 1 of");
}

#[test]
fn a_bad_record_excuses_only_an_offset_that_it_can_have() {
    let archive = Archive::new("excuses", 10);
    let sql = archive.table(&[BY_OFFSETS, TO_END, "on_error = 'skip'"]).replace("parquet", "csv") + WINDOWS;

    // All lack the row 4,1,1.
    for (files, is_excused) in [
        (["0,0,0\nbad\n3,0,1\n", "1,1,0\n7,1,2\n"], false),
        (["0,0,0\n1,1,0\n3,0,\n7,1,2\n", "2,2,0\n"], false),
        (["0,0,0\n1,1,0\nbad\n", "7,1,2\n"], false),
        (["0,0,0\n1,1,0\nbad\n7,1,2\n", "2,2,0\n"], true),
        (["1,1,0\nbad\n", "0,0,0\n7,1,2\n"], true),
        (["0,0,0\n4,1,\n", "1,1,0\n7,1,2\n"], true),
    ] {
        for (name, text) in ["a.csv", "b.csv"].iter().zip(files) {
            std::fs::write(archive.folder().join(name), text).unwrap();
        }
        match finished(hybrid(&sql)) {
            result if is_excused => assert_eq!(view(&result.unwrap()), ["0 9 41"]),
            result => assert_fails(result, "lacks 1 offsets of partition 1"),
        }
    }
}
