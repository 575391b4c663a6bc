//! Every row arrives once and in time.

use super::*;
use crate::error::Code;

/// Each run has a random number of cores.
fn survives_crashes(name: &str, switch: &str) {
    let archive = Archive::new(name, 4000);
    // The archiver is at a different time in each partition.
    let is_archived = |n: &i64| *n < 3000 + 200 * (n % PARTITIONS);
    archive.store((0..4000).filter(is_archived));
    archive.expire(2400);

    let mut unarchived = (0..4000).filter(|n| !is_archived(n));
    let sql = archive.table(&[switch, ALIGNED]) + WINDOWS + &archive.pacer();
    let mut crash_after = |run: &dyn Fn(&Pipeline)| {
        let pipeline = archive.kept(&sql).start().unwrap();
        run(&pipeline);
        archive.store(unarchived.by_ref().take(30));
        pipeline.abort();
    };
    crash_after(&|pipeline| pipeline.checkpoint().unwrap());

    for second in [500, 1200] {
        archive.allow(second);
        crash_after(&|pipeline| {
            until_closed(pipeline, second);
            pipeline.checkpoint().unwrap();
            assert!(view(pipeline).len() < 290 && status(pipeline, "t").behind > Some(0), "the history is held");
        });
    }

    archive.allow(9000);
    for second in [2900, 2990, 3500] {
        crash_after(&|pipeline| until_closed(pipeline, second));
    }

    crash_after(&|pipeline| {
        until_closed(pipeline, 3990);
        pipeline.checkpoint().unwrap();
    });
    std::fs::remove_dir_all(archive.folder()).unwrap();
    archive.send(4000..4206);

    let pipeline = archive.kept(&sql).start().unwrap();
    until_closed(&pipeline, 4200);
    assert_eq!(view(&pipeline), windows(4200));
}

#[test]
fn a_switch_by_offsets_survives_crashes_and_rescaling_in_each_phase() {
    survives_crashes("offsets", BY_OFFSETS);
}

#[test]
fn a_switch_by_time_survives_crashes_and_rescaling_in_each_phase() {
    survives_crashes("time", &by_time(2995));
}

#[test]
fn partitions_that_the_history_lacks_are_read_whole_and_in_time() {
    let archive = Archive::new("absent", 600);
    let sql = archive.table(&[BY_OFFSETS, "'scan.watermark.idle-timeout' = '1 ms'", ALIGNED, TO_END]) + WINDOWS;
    for partition in 0..PARTITIONS {
        assert_eq!(view(&finished(hybrid(&sql)).unwrap()), windows(600));
        archive.store((0..500).filter(|n| n % PARTITIONS == partition));
    }
}

#[test]
fn the_end_of_the_history_closes_only_complete_windows() {
    let archive = Archive::new("quiet", 96);
    archive.store(0..96);
    archive.expire(96);

    let pipeline = hybrid(&(archive.table(&[BY_OFFSETS]) + WINDOWS)).start().unwrap();
    until_closed(&pipeline, 90);
    pipeline.flush().unwrap();
    assert_eq!(view(&pipeline), windows(90));

    archive.send(96..126);
    until_closed(&pipeline, 120);
    assert_eq!(view(&pipeline), windows(120));
}

#[test]
fn a_partition_without_new_records_keeps_the_watermark_of_its_history() {
    let archive = Archive::new("ahead", 96);
    archive.store((0..96).filter(|n| *n < 30 || n % PARTITIONS == 0));
    let pipeline = hybrid(&(archive.table(&[BY_OFFSETS]) + WINDOWS)).start().unwrap();
    until_closed(&pipeline, 90);
    assert_eq!(view(&pipeline), windows(90));
}

#[test]
fn partitions_become_idle_after_the_switch() {
    let archive = Archive::new("idle", 300);
    archive.store(0..200);
    let pipeline = hybrid(&(archive.table(&[BY_OFFSETS, "'scan.watermark.idle-timeout' = '200 ms'"]) + WINDOWS)).start().unwrap();
    until(|| {
        archive.send(303..304);
        view(&pipeline).len() >= 30
    });
    assert_eq!(view(&pipeline), windows(300));
}

#[test]
fn a_switch_by_time_counts_the_overlap() {
    let archive = Archive::new("overlap", 100);
    archive.store(0..70);
    archive.expire(30);
    let pipeline = finished(hybrid(&(archive.table(&[&by_time(55), TO_END]) + WINDOWS))).unwrap();
    assert_eq!(view(&pipeline), windows(100));
    let (.., status) = pipeline.job().connectors().into_iter().find(|(_, name, _)| name == "t").unwrap();
    assert!(status.counts.ends_with(&[("after_switch", 15), ("before_switch", 25)]), "{status:?}");
}

#[test]
fn each_source_fills_the_columns_that_a_query_reads() {
    let archive = Archive::new("columns", 5);
    std::fs::write(archive.folder().join("a.csv"), "stored,0,0,0\nstored,1,1,0\n").unwrap();

    let columns = "topic STRING METADATA, part INT METADATA FROM 'partition' VIRTUAL, n BIGINT, off BIGINT,
        name STRING METADATA FROM 'file.name', kind STRING METADATA FROM 'timestamp-type' VIRTUAL";
    let table = archive.table(&[BY_OFFSETS, TO_END]).replace(COLUMNS, columns).replace("parquet", "csv");
    let select = |query: &str| view(&finished(hybrid(&format!("{table} CREATE MATERIALIZED VIEW v AS {query};"))).unwrap());
    assert_eq!(select("SELECT * FROM t WHERE n IN (1, 4)"), ["hybrid-columns 1 4 1 NULL CreateTime", "stored 1 1 0 a.csv NULL"]);
    assert_eq!(select("SELECT n FROM t WHERE part = 0"), ["0", "3"]);
    assert_eq!(select("SELECT count(*) FROM t"), ["5"]);
}

#[test]
fn bad_rows_follow_the_policy_once_and_a_corrected_file_is_indexed_again() {
    let archive = Archive::new("bad", 20);
    let write = |text: &str| std::fs::write(archive.folder().join("a.csv"), text).unwrap();
    let sql = |policy: &str| archive.table(&[BY_OFFSETS, TO_END, policy]).replace("parquet", "csv") + WINDOWS;
    write("0,0,0\nthree,0,1\n6,0,2\n1,1,\n");

    let letters = "CREATE TABLE bad (code STRING, raw STRING) WITH (connector = 'blackhole');";
    for policy in ["on_error = 'skip'", "on_error = 'dead_letter(bad)'"] {
        let pipeline = finished(hybrid(&format!("{letters} {}", sql(policy)))).unwrap();
        assert_eq!(view(&pipeline), ["0 9 42", "10 10 145"]);
        let rejected = pipeline.progress().node("t").unwrap().rejected.clone();
        assert!([Code::FieldType, Code::MissingField].iter().all(|code| rejected.contains(&(*code, 1))), "{rejected:?}");
    }

    let strict = || finished(archive.kept(&sql("on_error = 'fail'")).cores(2));
    assert_fails(strict(), "TR-3105");
    write("0,0,0\n3,0,1\n6,0,2\n1,1,0\n");
    assert_eq!(view(&strict().unwrap()), windows(20));
}

#[test]
fn a_row_whose_event_time_fails_or_is_refused_makes_no_others_late() {
    let archive = Archive::new("future", 30);
    let rows = format!("{},0,0\n99999999999,0,1\n99999999999,1,0\n99999999999,2,0\n", i64::MAX);
    std::fs::write(archive.folder().join("a.csv"), rows).unwrap();
    let sql = archive.table(&[BY_OFFSETS, TO_END, "on_error = 'skip'"]).replace("parquet", "csv") + WINDOWS;
    assert_eq!(view(&finished(hybrid(&sql).setting("time.max_future", "1 d")).unwrap()), ["10 10 145", "20 10 245", "4 6 39"]);
}

#[test]
fn the_example_runs() {
    let root = tempfile::tempdir().unwrap();
    let order = |hour: i64| format!(r#""amount":{hour},"placed":"2024-03-{:02} {:02}:00:00""#, 1 + hour / 24, hour % 24);
    SHARED.topic("shop-orders", 1);
    SHARED.send("shop-orders", (0..50).map(|hour| (0, "NULL", format!("{{{}}}", order(hour)))));

    let lines = Vec::from_iter((0..30).map(|hour| format!("{{{},\"part\":0,\"off\":{hour}}}\n", order(hour))));
    std::fs::write(root.path().join("old.json"), lines.concat()).unwrap();

    let example = include_str!("../../../../../../examples/backfill-orders.sql");
    let job = hybrid(&format!("{example} CREATE MATERIALIZED VIEW v AS SELECT orders, revenue FROM daily;"));
    let job = job.variable("archive", root.path().to_str().unwrap()).variable("brokers", format!("127.0.0.1:{}", SHARED.port));
    let pipeline = job.start().unwrap();
    until(|| view(&pipeline).len() == 2);
    assert_eq!(view(&pipeline), ["24 276", "24 852"]);
}
