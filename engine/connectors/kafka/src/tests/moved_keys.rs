//! The upserts of one key are in several partitions.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::AsArray;
use rdkafka::admin::{AdminOptions, NewPartitions};
use rdkafka::producer::{BaseRecord, Producer};
use tiderace_base::ids::CoreId;
use tiderace_base::record_stamp::RecordStamp;
use tiderace_engine::plan::Planner;

use super::broker::{SHARED, done};
use super::group::Group;
use super::reading::TOTALS;
use super::*;
use crate::connect::{CoreInit, JobRun, SourceEvent};
use crate::error::Code;

const COLUMNS: &str = "(k BIGINT, n BIGINT, PRIMARY KEY (k) NOT ENFORCED)";

/// The partition, the timestamp, the key, and the value unless it is a delete.
type Upsert = (i32, i64, u64, Option<i64>);

fn write(topic: &str, upserts: &[Upsert]) {
    let producer = SHARED.producer();
    for (partition, time_ms, k, n) in upserts {
        let key = format!("{{\"k\":{k}}}");
        let value = n.map(|n| format!("{{\"k\":{k},\"n\":{n}}}"));
        let record = BaseRecord::to(topic).partition(*partition).timestamp(*time_ms).key(key.as_str());
        producer.send(BaseRecord { payload: value.as_deref(), ..record }).unwrap();
    }
    producer.flush(TEST_TIMEOUT).unwrap();
}

fn table(name: &str, topic: &str, options: &[&str]) -> String {
    SHARED.table(&format!("{name} {COLUMNS}"), topic, options)
}

/// 600 upserts of 100 keys in three partitions, in the order of their times.
fn history() -> Vec<Upsert> {
    let mut seed = 1_u64;
    let mut draw = |limit: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) % limit
    };
    (1..=600).map(|time_ms| (draw(3) as i32, time_ms, draw(100), (draw(4) > 0).then_some(time_ms))).collect()
}

fn newest(upserts: impl IntoIterator<Item = Upsert>) -> Vec<String> {
    let by_key: BTreeMap<_, _> = upserts.into_iter().map(|(_, _, k, n)| (k, n)).collect();
    sorted(by_key.into_iter().filter_map(|(k, n)| Some(format!("{{\"k\":{k},\"n\":{}}}", n?))))
}

fn copy(topic: &str, options: &[&str]) -> String {
    SHARED.topic(topic, 3);
    SHARED.topic(&format!("{topic}-out"), 1);
    table("t", topic, options) + &table("o", &format!("{topic}-out"), &[]) + "INSERT INTO o SELECT * FROM t;"
}

#[test]
fn the_newest_record_counts_through_crashes_rescales_and_edits() {
    let directory = tempfile::tempdir().unwrap();
    let sql = copy("moved-crashes", &[]);
    for (partition, cores, more) in [(0, 2, ""), (1, 3, ""), (2, 1, TOTALS)] {
        write("moved-crashes", &Vec::from_iter(history().into_iter().filter(|upsert| upsert.0 == partition)));
        let start = || kept(&(sql.clone() + more), directory.path()).cores(cores).start().unwrap();
        let expected = newest(history().into_iter().filter(|upsert| upsert.0 <= partition));
        let crashing = start();
        until(|| status(&crashing, "t").behind == Some(0));
        crashing.abort();
        drop((crashing.wait(), crashing));
        let pipeline = start();
        until(|| status(&pipeline, "t").behind == Some(0) && SHARED.latest("moved-crashes-out", 1) == expected);
        pipeline.stop().unwrap();
    }

    assert_eq!(SHARED.latest("moved-crashes-out", 1), newest(history()));
}

#[test]
fn the_newest_record_counts_on_several_workers() {
    let sql = copy("moved-workers", &[BOUNDED]);
    write("moved-workers", &history());
    Group::new(2, connectors(), None).start(&sql).finish();
    assert_eq!(SHARED.latest("moved-workers-out", 1), newest(history()));
}

#[test]
fn a_job_of_plan_version_2_keeps_its_rows_and_gains_the_order() {
    let directory = tempfile::tempdir().unwrap();
    let topic = "moved-upgrade";
    SHARED.topic(topic, 2);

    let job = || kept(&(table("t", topic, &[]) + TOTALS), directory.path()).cores(2);
    let rounds: [(_, &[Upsert], _); 3] = [
        (job().setting("plan.version", "2"), &[(0, 1, 1, Some(1)), (0, 1, 2, Some(10))], "2 11"),
        (job(), &[(1, 3, 1, Some(3))], "2 13"),
        (job(), &[(0, 2, 1, Some(2)), (0, 2, 3, Some(100))], "3 113"),
    ];

    for (job, upserts, expected) in rounds {
        write(topic, upserts);
        run_until(job, expected);
    }
}

/// Runs `job` until its view has the row `expected`.
fn run_until(job: PipelineBuilder, expected: &str) {
    let pipeline = job.start().unwrap();
    until(|| view(&pipeline) == [expected] && status(&pipeline, "t").behind == Some(0));
    pipeline.stop().unwrap();
}

#[track_caller]
fn assert_refused(job: PipelineBuilder, cause: &str, consent: u64) {
    let error = job.start().map(|pipeline| pipeline.abort()).unwrap_err().0.remove(0);
    assert!(error.code == Code::RecordsGone && error.message.contains(cause), "{error}");
    assert!(error.hint.unwrap().contains(&format!("'scan.accept-loss' = '{consent}'")));
}

#[test]
fn an_upgrade_is_refused_if_an_unread_record_is_outdated() {
    let directory = tempfile::tempdir().unwrap();
    let topic = "moved-behind";
    SHARED.topic(topic, 2);

    let job = |options| kept(&(table("t", topic, options) + TOTALS), directory.path()).cores(2);
    write(topic, &[(1, 5, 1, Some(5))]);
    run_until(job(&[]).setting("plan.version", "2"), "1 5");

    // The outdated record is not the first unread one.
    write(topic, &[(0, 9, 2, Some(10)), (0, 4, 1, Some(4))]);
    assert_refused(job(&[]), "moved-behind/0 (4 ms) would replace a record", 1);
    run_until(job(&["'scan.accept-loss' = '1'"]), "2 14");
}

#[test]
fn an_added_topic_is_compared_with_what_was_read_before_an_upgrade() {
    let directory = tempfile::tempdir().unwrap();
    let job = |topics| kept(&(table("t", topics, &[]) + TOTALS), directory.path());
    for topic in &["unstamped", "unstamped-fine", "unstamped-old"] {
        SHARED.topic(topic, 1);
    }

    write("unstamped", &[(0, 10, 1, Some(1)), (0, 10, 2, Some(2))]);
    run_until(job("unstamped").setting("plan.version", "2"), "2 3");
    write("unstamped", &[(0, 20, 2, Some(20))]);
    run_until(job("unstamped"), "2 21");
    write("unstamped-fine", &[(0, 5, 2, Some(5)), (0, 5, 3, Some(300))]);
    run_until(job("unstamped;unstamped-fine"), "3 321");
    write("unstamped-old", &[(0, 5, 1, Some(5))]);
    assert_refused(job("unstamped;unstamped-fine;unstamped-old"), "unstamped-old/0 (5 ms) would replace a record", 1);
}

#[test]
fn an_added_topic_is_refused_only_if_it_would_bring_back_a_deleted_key() {
    let directory = tempfile::tempdir().unwrap();
    let job = |topics: &[&str], options| {
        let topics = Vec::from_iter(topics.iter().map(|topic| format!("added-{topic}"))).join(";");
        kept(&(table("t", &topics, options) + TOTALS), directory.path()).cores(2)
    };

    for topic in &["main", "fine", "first", "last"] {
        SHARED.topic(&format!("added-{topic}"), 2);
    }

    // More deletes than are compared at a time. Key 1 comes back.
    let deletes = (2..250).map(|k| (0, 10, k, None));
    write("added-main", &Vec::from_iter([(0, 9, 1, None), (0, 20, 1, Some(1))].into_iter().chain(deletes)));
    run_until(job(&["main"], &[]), "1 1");
    write("added-fine", &[(0, 5, 1000, Some(10)), (0, 5, 1, Some(5)), (1, 30, 2, Some(100)), (1, 5, 3, None)]);
    run_until(job(&["main", "fine"], &[]), "3 111");
    write("added-first", &[(1, 5, 4, Some(1000))]);
    write("added-last", &[(0, 5, 249, Some(1000))]);
    assert_refused(job(&["main", "fine", "first"], &[]), "added-first/1 (5 ms) would bring back", 1);
    assert_refused(job(&["main", "fine", "last"], &[]), "added-last/0 (5 ms) would bring back", 1);

    // The job still has these deletes. The consent doesn't cover the next edit.
    let consent = ["'scan.accept-loss' = '1'"];
    run_until(job(&["main", "fine", "first"], &consent), "3 111");
    assert_refused(job(&["main", "fine", "first", "last"], &consent), "added-last/0", 2);
}

/// Runs a job that deletes key 1 of `topic`, and returns its successor, which also reads `topic-added`.
fn edit_after_a_delete(directory: &std::path::Path, topic: &str, options: &[&str]) -> PipelineBuilder {
    SHARED.topic(topic, 1);
    write(topic, &[(0, 10, 1, None), (0, 10, 2, Some(2))]);
    run_until(kept(&(table("t", topic, options) + TOTALS), directory), "1 2");
    kept(&(table("t", &format!("{topic};{topic}-added"), options) + TOTALS), directory)
}

#[test]
fn an_added_topic_is_compared_once_its_open_transaction_has_ended() {
    let directory = tempfile::tempdir().unwrap();
    let added = "behind-transaction-added";
    let job = edit_after_a_delete(directory.path(), "behind-transaction", &[]);
    SHARED.topic(added, 1);

    let producer = SHARED.begin_transaction(added, 0, [0]);
    write(added, &[(0, 5, 1, Some(1))]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // A check that didn't wait would be over by then.
            std::thread::sleep(std::time::Duration::from_secs(3));
            producer.abort_transaction(TEST_TIMEOUT).unwrap();
        });
        assert_refused(job, "(5 ms) would bring back", 1);
    });
}

#[test]
fn an_edit_is_refused_while_its_added_topic_is_missing() {
    let directory = tempfile::tempdir().unwrap();
    let job = edit_after_a_delete(directory.path(), "lone", &["'scan.missing-topic-timeout' = '100 ms'"]);
    let error = job.start().map(|pipeline| pipeline.abort()).unwrap_err().0.remove(0);
    assert!(error.code == Code::UnknownTopic && error.message.contains("'lone-added'"), "{error}");
}

#[test]
fn an_edit_is_refused_if_the_topic_with_the_deletes_is_missing() {
    let directory = tempfile::tempdir().unwrap();
    let job = edit_after_a_delete(directory.path(), "deletes-gone", &["'scan.missing-topic-timeout' = '2 s'"]);
    SHARED.topic("deletes-gone-added", 1);
    done(SHARED.admin.delete_topics(&["deletes-gone"], &AdminOptions::new())).unwrap();

    until(|| {
        SHARED
            .producer()
            .client()
            .fetch_metadata(None, TEST_TIMEOUT)
            .unwrap()
            .topics()
            .iter()
            .all(|one| one.name() != "deletes-gone")
    });

    assert_refused(job, "deletes-gone/0 no longer exists, so its keys cannot be compared", 1);
}

#[test]
fn different_values_with_the_same_timestamp_stop_the_job() {
    let topic = "moved-ties";
    let tables = table("t", "moved-ties", &[BOUNDED]);
    SHARED.topic(topic, 2);
    write(topic, &[(0, 5, 1, Some(1)), (1, 5, 1, Some(1))]);
    assert_eq!(select(&tables, "SELECT n FROM t", 1), ["1"]);

    write(topic, &[(0, 5, 2, Some(1)), (1, 5, 2, Some(2))]);
    let error = run(job(&(tables.clone() + TOTALS))).unwrap_err();
    assert!(error.message.contains("more than one partition") && error.message.contains("same timestamp"), "{error}");
    assert_eq!(select(&format!("SET 'consistency' = 'lenient'; {tables}"), "SELECT k FROM t", 1), ["1", "2"]);
}

#[test]
fn a_temporal_join_gets_every_version_or_stops() {
    SHARED.topic("moved-versions", 2);
    SHARED.topic("moved-probes", 1);

    // Whichever partition comes first, one key's older version is late.
    write("moved-versions", &[(0, 10, 1, Some(10)), (0, 30, 2, Some(30)), (1, 10, 2, Some(10)), (1, 30, 1, Some(30))]);
    write("moved-probes", &[(0, 20, 1, Some(20)), (0, 20, 2, Some(20)), (0, 40, 1, Some(40))]);

    let tables = |time: &str| {
        let columns = format!("k BIGINT, n BIGINT, ts {time}, WATERMARK FOR ts AS ts - INTERVAL '1' SECOND");
        SHARED.table(&format!("t ({columns}, PRIMARY KEY (k) NOT ENFORCED)"), "moved-versions", &[BOUNDED])
            + &SHARED.table(&format!("p ({columns})"), "moved-probes", &[BOUNDED])
    };

    let query = "SELECT p.k, t.n FROM p JOIN t FOR SYSTEM_TIME AS OF p.ts ON p.k = t.k";
    assert_eq!(select(&tables("TIMESTAMP_LTZ(3) METADATA FROM 'timestamp'"), query, 2), ["1 10", "1 30", "2 10"]);
    let error = run(job(&format!("{} CREATE MATERIALIZED VIEW v AS {query};", tables("AS TO_TIMESTAMP_LTZ(n, 3)")))).unwrap_err();
    assert!(error.message.contains("a newer version before an older one"), "{error}");
}

#[test]
fn a_table_counts_as_read_only_up_to_its_last_search_for_topics() {
    SHARED.topic("moved-search", 1);
    let mut readings = [("'topic'", "1 h"), ("'topic-pattern'", "100 ms"), ("'topic-pattern'", "1 h")].map(|(key, interval)| {
        let option = format!("'scan.topic-partition-discovery.interval' = '{interval}'");
        let sql = table("t", "moved-search", &[&option]).replace("'topic'", key) + TOTALS;
        let source = Planner::new().connectors(connectors()).plan(&sql).unwrap().graph.sources().next().unwrap().1.clone();
        source.begin(&JobRun::default()).unwrap();
        (source.open(CoreInit { core: CoreId(0), cores: 1 }).unwrap(), source, BTreeSet::new())
    });

    let mut polls = 0;
    until(|| {
        write("moved-search", &[(0, 1, 1, Some(1))]);
        for (reader, _, times) in &mut readings {
            let mut events = Vec::new();
            reader.acknowledge(polls, 1);
            reader.poll(1000, &mut events).unwrap();
            for event in events {
                let SourceEvent::Rows(batch) = event else { continue };
                let stamps = batch.rows.columns().iter().filter_map(AsArray::as_binary_view_opt).flatten().flatten();
                times.extend(stamps.filter_map(RecordStamp::decode).map(|stamp| stamp.complete_s).filter(|time| *time > 0));
            }
        }

        polls += 1;
        readings[..2].iter().all(|(.., times)| times.len() > 1)
    });

    assert_eq!(readings[2].2, BTreeSet::new());
    for (_, source, _) in &readings {
        source.end();
    }
}

#[test]
fn the_newest_record_counts_in_a_topic_that_had_one_partition() {
    SHARED.topic("moved-single", 1);
    let pipeline = job(&(table("t", "moved-single", &[]) + TOTALS)).start().unwrap();
    write("moved-single", &[(0, 3, 1, Some(3))]);
    until(|| view(&pipeline) == ["1 3"]);
    done(SHARED.admin.create_partitions([&NewPartitions::new("moved-single", 2)], &AdminOptions::new())).unwrap();
    SHARED.await_empty("moved-single", 1..2);
    write("moved-single", &[(1, 2, 1, Some(2)), (1, 4, 2, Some(10))]);
    until(|| view(&pipeline).iter().any(|row| row.starts_with("2 ")));
    assert_eq!(view(&pipeline), ["2 13"]);
}
