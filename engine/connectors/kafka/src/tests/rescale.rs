//! Offsets and watermarks that move to other cores, and savepoints whose offsets are gone.

use rdkafka::Offset;
use rdkafka::admin::AdminOptions;

use super::broker::{SHARED, done};
use super::offsets::{Reading, source};
use super::reading::{TIMED, TOTALS, WINDOWS};
use super::*;
use crate::client::list;
use crate::connect::Position;
use crate::error::Code;

#[test]
fn each_record_counts_once_on_any_number_of_cores() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    broker.topic("rescaled", 5);

    let sql = broker.table("t (n BIGINT)", "rescaled", &[]) + TOTALS;
    for (round, cores) in (1..).zip([1, 7, 2, 3]) {
        let end = 1000 * round;
        broker.send_numbers("rescaled", 5, end - 1000..end);
        let pipeline = kept(&sql, directory.path()).cores(cores).start().unwrap();
        until(|| pipeline.progress().node("t").unwrap().rows_in > 0);
        match round {
            2 => pipeline.abort(),
            4 => until(|| view(&pipeline) == [format!("{end} {}", end * (end - 1) / 2)]),
            _ => drop(pipeline.stop().unwrap()),
        }
    }
}

#[test]
fn a_quiet_partition_that_was_ahead_holds_nothing_back_after_a_restart() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    broker.topic("quiet-ahead", 2);
    broker.send("quiet-ahead", [(1, "NULL", r#"{"n":1000}"#)]);

    let sql = broker.table(TIMED, "quiet-ahead", &[]) + WINDOWS;
    for (round, cores) in (0..).zip([1, 1, 7, 2]) {
        broker.send_numbers("quiet-ahead", 1, 20 * round..20 * round + 20);
        let pipeline = kept(&sql, directory.path()).cores(cores).start().unwrap();
        until(|| view(&pipeline) == vec!["10"; 2 * round as usize + 1]);
        pipeline.stop().unwrap();
    }
}

#[test]
fn a_table_that_an_edit_adds_starts_as_its_options_say() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    broker.topic("edit-adds", 1);
    broker.send_numbers("edit-adds", 1, 0..10);

    let first = broker.table("u (n BIGINT)", "edit-adds", &[]) + "CREATE MATERIALIZED VIEW w AS SELECT n FROM u;";
    let pipeline = kept(&first, directory.path()).start().unwrap();
    until(|| pipeline.rows("w").unwrap().num_rows() == 10);
    pipeline.stop().unwrap();
    drop(pipeline);

    let start = "'scan.startup.mode' = 'specific-offsets', 'scan.startup.specific-offsets' = 'partition:0,offset:8'";
    let pipeline =
        kept(&(first + &broker.table("t (n BIGINT)", "edit-adds", &[start]) + TOTALS), directory.path()).start().unwrap();
    until(|| view(&pipeline) == ["2 17"]);
}

#[test]
fn a_savepoint_whose_records_have_expired_is_refused() {
    let broker = &*SHARED;
    broker.topic("old-savepoint", 1);
    broker.send_numbers("old-savepoint", 1, 0..3);

    let mut reading = Reading::start("old-savepoint", None);
    let mut changed = Vec::new();
    reading.until_rows(3).unwrap();
    reading.reader.position(&mut changed);

    let positions = [Position::from_iter(changed)];
    let check = || source("old-savepoint", "json").check_positions(&positions, true);
    broker.send_numbers("old-savepoint", 1, 3..9);
    check().unwrap();
    done(broker.admin.delete_records(&list([("old-savepoint", 0, Offset::Offset(5))]).unwrap(), &AdminOptions::new())).unwrap();

    let error = check().unwrap_err();
    assert!(error.code == Code::RecordsGone && error.message.contains("2 records are lost"), "{error}");
}

#[test]
fn an_edited_job_is_converted_although_its_stored_sql_lacks_the_secrets() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    for topic in &["converted", "converted-out"] {
        broker.topic(topic, 2);
    }

    let rounds = [
        ("c BIGINT, s BIGINT", "count(n), sum(n)", r#"{"k":0,"c":10,"s":45}"#),
        ("s BIGINT, a DOUBLE", "sum(n), avg(n)", r#"{"k":0,"s":190,"a":9.5}"#),
    ];
    for (round, (columns, calls, expected)) in (0..).zip(rounds) {
        broker.send_numbers("converted", 2, 10 * round..10 * round + 10);
        let sql = broker.table("t (n BIGINT)", "converted", &["'properties.client.id' = SECRET 'client'"])
            + &broker.table(&format!("o (k BIGINT, {columns}, PRIMARY KEY (k) NOT ENFORCED)"), "converted-out", &[])
            + &format!("INSERT INTO o SELECT n / 100, {calls} FROM t GROUP BY n / 100;");
        let pipeline = kept(&sql, directory.path()).secret("client", "hidden").cores(1 + round as usize).start().unwrap();
        assert_eq!(pipeline.verdicts().iter().any(|one| one.verdict == tiderace_engine::plan::Verdict::Convert), round == 1);
        until(|| broker.latest("converted-out", 2) == [expected]);
        pipeline.stop().unwrap();
    }
}
