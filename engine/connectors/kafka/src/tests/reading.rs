//! Source tests on realistic topics.

use std::collections::BTreeMap;

use rdkafka::Offset;
use rdkafka::admin::{AdminOptions, NewPartitions};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use twox_hash::XxHash3_64;

use super::broker::{ASK, SHARED, done};
use super::*;
use crate::client::list;
use crate::error::Code;

pub const TOTALS: &str = "CREATE MATERIALIZED VIEW v AS SELECT count(*) AS c, sum(n) AS s FROM t;";
pub const TIMED: &str = "t (n BIGINT, ts AS TO_TIMESTAMP_LTZ(n, 0), WATERMARK FOR ts AS ts)";
pub const WINDOWS: &str = "CREATE MATERIALIZED VIEW v AS SELECT count(*) AS c FROM TUMBLE(t, ts, INTERVAL '10' SECOND) GROUP BY window_start, window_end;";

#[test]
fn starts_and_ends_are_as_said() {
    let broker = &*SHARED;
    let producer = SHARED.producer();
    broker.topic("modes", 3);

    for n in 0..10 {
        producer
            .send(
                BaseRecord::<(), _>::to("modes")
                    .partition(n % 2)
                    .timestamp(1000 + i64::from(n))
                    .payload(&format!("{{\"n\":\n{n}}}")),
            )
            .unwrap();
    }

    producer.flush(TEST_TIMEOUT).unwrap();
    let read =
        |options: &[&str], cores| select(&broker.table("t (n BIGINT)", "modes", options), "SELECT n FROM t", cores).concat();
    let time = |of, ms| format!("'scan.{of}.mode' = 'timestamp', 'scan.{of}.timestamp-millis' = '{ms}'");

    let offsets = |of, at| {
        format!(
            "'scan.{of}.mode' = 'specific-offsets', 'scan.{of}.specific-offsets' = 'partition:0,offset:{at};partition:1,offset:4'"
        )
    };

    assert_eq!(read(&[BOUNDED], 7), "0123456789");
    assert_eq!(read(&[BOUNDED, "'scan.startup.mode' = 'latest-offset'"], 1), "");
    assert_eq!(read(&[&time("startup", 1003), &time("bounded", 1009)], 2), "345678");
    assert_eq!(read(&[&offsets("startup", 1), &offsets("bounded", 3)], 1), "24");

    let missing = broker.table("t (n BIGINT)", "missing", &[]) + TOTALS;
    assert_eq!(run(job(&missing)).unwrap_err().code, Code::UnknownTopic);
}

#[test]
fn aborted_records_are_not_read_and_the_group_is_told_the_true_end() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    broker.topic("tails", 1);

    let producer: BaseProducer = broker.config().set("transactional.id", "tails").create().unwrap();
    producer.init_transactions(TEST_TIMEOUT).unwrap();

    for n in 1..=4 {
        producer.begin_transaction().unwrap();
        producer.send(BaseRecord::<(), _>::to("tails").payload(&format!("{{\"n\":{n}}}"))).unwrap();
        producer.flush(TEST_TIMEOUT).unwrap();
        if n % 2 == 1 {
            producer.commit_transaction(TEST_TIMEOUT).unwrap()
        } else {
            producer.abort_transaction(TEST_TIMEOUT).unwrap()
        }
    }

    broker.read("tails", 1);
    let table = |more: &[&str]| broker.table("t (n BIGINT)", "tails", &[&["'properties.group.id' = 'tails'"], more].concat());
    assert_eq!(select(&table(&[BOUNDED]), "SELECT n FROM t", 1), ["1", "3"]);

    let pipeline = kept(&(table(&[]) + TOTALS), directory.path()).start().unwrap();
    let monitor: BaseConsumer = broker.config().set("group.id", "tails").create().unwrap();
    let committed = || monitor.committed_offsets(list([("tails", 0, Offset::Invalid)]).unwrap(), ASK);
    until(|| committed().is_ok_and(|found| found.elements()[0].offset() == Offset::Offset(8)));
    pipeline.stop().unwrap();
    broker.send_numbers("tails", 1, 5..6);
    assert_eq!(select(&table(&[BOUNDED]), "SELECT n FROM t", 1), ["5"], "from the group's offsets");
}

#[test]
fn latest_is_looked_up_once_and_new_partitions_and_topics_are_read_from_their_start() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    broker.topic("grows-a", 2);
    broker.send_numbers("grows-a", 1, 1000..1001);

    let options = ["'scan.startup.mode' = 'latest-offset'", "'scan.topic-partition-discovery.interval' = '200 ms'"];
    let sql = broker.table("t (n BIGINT)", "grows-.", &options).replace("'topic'", "'topic-pattern'") + TOTALS;
    kept(&sql, directory.path()).cores(2).start().unwrap().stop().unwrap();
    broker.send_numbers("grows-a", 2, 0..4);

    let pipeline = kept(&sql, directory.path()).cores(2).start().unwrap();
    done(broker.admin.create_partitions([&NewPartitions::new("grows-a", 4)], &AdminOptions::new())).unwrap();
    broker.await_empty("grows-a", 2..4);
    broker.topic("grows-b", 1);
    broker.send_numbers("grows-a", 4, 4..8);
    broker.send_numbers("grows-b", 1, 8..10);
    until(|| view(&pipeline) == ["10 45"]);
}

#[test]
fn records_that_are_gone_stop_the_job_or_are_counted() {
    lose_records("gone", readers::NATIVE);
    lose_records("gone-c", readers::LIBRDKAFKA);
}

fn lose_records(topic: &str, reader: &str) {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    let options = AdminOptions::new();
    broker.topic(topic, 1);

    let table = |more: &[&str]| broker.table("t (n BIGINT)", topic, &[more, &[reader]].concat()) + TOTALS;
    let strict = table(&[]);
    let lenient = table(&["'scan.on-data-loss' = 'continue'"]);
    let fails =
        |error: Diagnostic, with: &str| assert!(error.code == Code::RecordsGone && error.message.contains(with), "{error}");

    let beyond = table(&["'scan.startup.mode' = 'specific-offsets', 'scan.startup.specific-offsets' = 'partition:0,offset:99'"]);
    fails(run(job(&beyond)).unwrap_err(), "it ends at 0");
    kept(&strict, directory.path()).start().unwrap().stop().unwrap();
    broker.send_numbers(topic, 1, 0..10);
    done(broker.admin.delete_records(&list([(topic, 0, Offset::Offset(7))]).unwrap(), &options)).unwrap();
    fails(run(kept(&strict, directory.path())).unwrap_err(), "7 records are lost");

    let continues = kept(&lenient, directory.path()).start().unwrap();
    until(|| view(&continues) == ["3 24"]);
    assert!(status(&continues, "t").counts.contains(&("gone", 7)));

    let stops = job(&strict).name("other").start().unwrap();
    done(broker.admin.delete_topics(&[topic], &options)).unwrap();
    broker.topic(topic, 1);
    broker.send_numbers(topic, 1, 100..102);
    fails(ended(&stops).unwrap_err(), &format!("{topic}/0"));
    until(|| view(&continues) == ["5 225"]);
    continues.stop().unwrap();
    done(broker.admin.delete_topics(&[topic], &options)).unwrap();
    broker.topic(topic, 1);
    broker.send_numbers(topic, 1, 0..50);
    fails(run(kept(&strict, directory.path())).unwrap_err(), "was recreated");
}

#[test]
fn a_bad_record_costs_only_itself_and_is_named() {
    let broker = &*SHARED;
    broker.topic("poison", 1);
    broker.topic("poison-dead", 1);

    broker.send(
        "poison",
        [
            (0, "1", r#"{"n":1}"#),
            (0, "2", "{"),
            (0, "x", r#"{"n":3}"#),
            (0, "4", "NULL"),
            (0, "5", ""),
            (0, "NULL", r#"{"n":6}"#),
        ],
    );

    let formats = "'key.format' = 'csv', 'key.fields' = 'k', 'value.format' = 'json', 'value.fields-include' = 'EXCEPT_KEY'";
    let table = broker.table("t (k INT, n BIGINT, o BIGINT METADATA FROM 'offset')", "poison", &[BOUNDED, formats]);
    let error = run(job(&format!("{table} {TOTALS}"))).unwrap_err();
    assert!(error.code == Code::BadRecord && error.message.contains("partition poison/0, offset 1"), "{error}");
    assert!(error.message.contains("; key …"), "{error}");

    let dead = broker.table("d (`position` BIGINT, code STRING)", "poison-dead", &["'format' = 'csv'"]);
    assert_eq!(
        select(&format!("SET 'on_error' = 'dead_letter(d)'; {table} {dead}"), "SELECT * FROM t", 1),
        ["1 1 0", "NULL 6 5"]
    );
    assert_eq!(broker.values("poison-dead", 1), ["1,TR-3100", "2,TR-3105", "4,TR-3100"]);
}

#[test]
fn debezium_is_read_with_schemas_tombstones_and_metadata() {
    let broker = &*SHARED;
    broker.topic("debezium", 1);

    let change = |op: &str, before: &str, after: &str| {
        format!(
            r#"{{"schema":{{"type":"struct","fields":[]}},"payload":{{"before":{before},"after":{after},"op":"{op}","source":{{"table":"people","lsn":7}}}}}}"#
        )
    };

    let a = r#"{"id":1,"s":"a"}"#;
    let b = r#"{"id":2,"s":"b"}"#;
    let c = r#"{"id":1,"s":"c"}"#;
    let values = [change("r", "null", a), change("c", "null", b), change("d", b, "null"), "NULL".to_owned(), change("u", a, c)];
    broker.send("debezium", values.map(|value| (0, "key", value)));

    let head = "t (id INT, s STRING, tab STRING METADATA FROM 'value.source.table', p MAP<STRING, STRING> METADATA FROM 'value.source.properties')";
    let table =
        broker.table(head, "debezium", &["'value.format' = 'debezium-json', 'value.debezium-json.schema-include' = 'true'"]);
    let pipeline =
        job(&format!("{table} CREATE MATERIALIZED VIEW v AS SELECT id, s, tab, p['lsn'] AS lsn FROM t;")).start().unwrap();
    until(|| view(&pipeline) == ["1 c people 7"]);
    assert!(status(&pipeline, "t").counts.contains(&("tombstone", 1)));
}

#[test]
fn upserts_of_a_compacted_topic_give_the_last_row_of_each_key() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    let cores = 3;
    let mut drawn = 0_u64;
    let mut below = |bound: u64| {
        drawn += 1;
        XxHash3_64::oneshot(&drawn.to_le_bytes()) % bound
    };
    broker.topic_with("upserts", 3, &[("cleanup.policy", "compact"), ("segment.ms", "1"), ("min.cleanable.dirty.ratio", "0")]);

    let table =
        |more: &[&str]| broker.table("t (n BIGINT NOT NULL, k INT, m AS n + 1, PRIMARY KEY (k) NOT ENFORCED)", "upserts", more);
    let query = "SELECT m FROM t WHERE n % 4 <> 0";
    let mut last = BTreeMap::new();
    let expected =
        |last: &BTreeMap<u64, Option<u64>>| sorted(last.values().flatten().filter(|n| **n % 4 != 0).map(|n| (n + 1).to_string()));
    for round in 0..3 {
        let changes: Vec<_> = (0..200).map(|_| (below(100), Some(below(12)).filter(|n| *n < 9))).collect();
        let value = |n: Option<u64>| n.map_or("NULL".to_owned(), |n| format!("{{\"n\":{n}}}"));
        broker.send("upserts", changes.iter().map(|(k, n)| (*k as i32 % 3, format!("{{\"k\":{k}}}"), value(*n))));
        last.extend(changes);

        let pipeline = kept(&format!("{} CREATE MATERIALIZED VIEW v AS {query};", table(&[])), directory.path())
            .cores(cores)
            .start()
            .unwrap();
        until(|| status(&pipeline, "t").behind == Some(0));

        if round == 1 {
            pipeline.abort();
        } else {
            pipeline.stop().unwrap();
            assert_eq!(view(&pipeline), expected(&last));
        }
    }

    until(|| broker.read("upserts", 3).len() < 600);
    assert_eq!(select(&table(&[BOUNDED]), query, 2), expected(&last));
}

#[test]
fn a_silent_partition_holds_the_watermark_and_is_named_and_an_empty_one_does_not() {
    let broker = &*SHARED;
    broker.topic("silent", 3);
    broker.send_numbers("silent", 1, 0..35);
    broker.send("silent", [(1, "NULL", r#"{"n":15}"#)]);

    let sql = broker.table(TIMED, "silent", &[]) + WINDOWS;
    let pipeline = job(&sql).cores(4).start().unwrap();
    until(|| !view(&pipeline).is_empty());
    until(|| pipeline.job().silent_sources().iter().any(|silent| silent.split.as_deref() == Some("silent/1")));
    assert_eq!(view(&pipeline), ["10"]);

    drop(pipeline);
    let pipeline = job(&format!("SET 'table.exec.source.idle-timeout' = '1 s'; {sql}")).start().unwrap();
    until(|| {
        broker.send_numbers("silent", 1, 35..36);
        view(&pipeline) == ["10", "10", "11"]
    });
}

#[test]
fn a_partition_that_is_paused_for_being_ahead_loses_nothing() {
    let broker = &*SHARED;
    for (topic, reader) in [("ahead", readers::NATIVE), ("ahead-c", readers::LIBRDKAFKA)] {
        broker.topic(topic, 2);
        broker.send_numbers(topic, 1, 0..1);
        broker.send(topic, (0..3000).map(|n| (1, "k".repeat(10_000), format!("{{\"n\":{}}}", 1000 + n))));
        let sql = broker.table(TIMED, topic, &["'scan.watermark.alignment.max-drift' = '1 min'", reader]) + TOTALS;
        let pipeline = job(&sql).start().unwrap();
        until(|| pipeline.progress().node("t").unwrap().bytes_read > 8_300_000);
        pipeline.flush().unwrap();
        assert!(status(&pipeline, "t").behind > Some(500));
        broker.send_numbers(topic, 1, 5000..5001);
        until(|| view(&pipeline) == [format!("3002 {}", (1000..4000).sum::<i64>() + 5000)]);
    }
}

#[test]
fn advice_on_a_bad_record_is_about_topics() {
    let broker = &*SHARED;
    broker.topic("framed", 1);
    broker.send("framed", [(0, "NULL", "\0\0\0\0\x01{}")]);

    let error = run(job(&(broker.table("t (n BIGINT)", "framed", &[BOUNDED]) + TOTALS))).unwrap_err();
    assert!(error.message.contains("schema registry") && !error.message.contains("file"), "{error}");

    for (at, value) in [&b"Z\xFCrich,1"[..], b"a title", b"Total,"].into_iter().enumerate() {
        let topic = format!("advice{at}");
        let producer = broker.producer();
        broker.topic(&topic, 1);
        producer.send(BaseRecord::<(), _>::to(&topic).payload(value)).unwrap();
        producer.flush(TEST_TIMEOUT).unwrap();
        for format in ["'format' = 'json'", "'format' = 'csv'"] {
            let error = run(job(&(broker.table("t (n BIGINT, m BIGINT)", &topic, &[BOUNDED, format]) + TOTALS))).unwrap_err();
            assert!(error.message.contains("offset 0") && !error.message.contains("file"), "{error}");
        }
    }
}

#[test]
fn changes_that_come_twice_count_once_if_the_table_has_a_key() {
    let broker = &*SHARED;
    broker.topic("twice", 1);

    let changes = [
        r#"{"op":"c","after":{"id":1,"n":1}}"#,
        r#"{"op":"c","after":{"id":2,"n":20}}"#,
        r#"{"op":"c","after":{"id":3,"n":300}}"#,
        r#"{"op":"u","before":{"id":1,"n":1},"after":{"id":1,"n":4}}"#,
        r#"{"op":"d","before":{"id":2,"n":20}}"#,
    ];
    broker.send("twice", changes.iter().chain(&changes[2..]).map(|value| (0, "NULL", value)));

    let table = |head| broker.table(head, "twice", &[BOUNDED, "'format' = 'debezium-json'"]);
    assert_eq!(
        select(&table("t (id INT, n BIGINT, primary key (id) NOT ENFORCED)"), "SELECT count(*) AS c, sum(n) AS s FROM t", 2),
        ["2 304"]
    );

    let keyless = "SET 'table.exec.source.cdc-events-duplicate' = 'true';".to_owned() + &table("t (id INT, n BIGINT)");
    assert_eq!(run(job(&(keyless + TOTALS))).unwrap_err().code, Code::UnsupportedSchema);
}

#[test]
fn a_batch_that_is_corrupt_on_the_brokers_disk_stops_the_job() {
    use std::os::unix::fs::FileExt;

    let broker = &*SHARED;
    broker.topic("corrupt", 1);
    broker.send_numbers("corrupt", 1, 1234..1235);

    let path = broker.home.join("kafka/data/corrupt-0/00000000000000000000.log");
    let at = std::fs::read(&path).unwrap().windows(5).position(|bytes| bytes == b"1234}").unwrap();
    std::fs::File::options().write(true).open(path).unwrap().write_all_at(b"9", at as u64).unwrap();

    let error = run(job(&(broker.table("t (n BIGINT)", "corrupt", &[BOUNDED]) + TOTALS))).unwrap_err();
    assert!(error.message.contains("record batch at offset 0 of partition corrupt/0"), "{error}");
}

#[test]
fn a_poll_never_ends_inside_an_update() {
    let broker = &*SHARED;
    broker.topic("updates", 1);
    let ops = ["-U", "+U"].repeat(20).into_iter().chain(["-U"]);
    broker.send("updates", ops.map(|op| (0, "NULL", format!(r#"{{"data":{{"n":1}},"op":"{op}"}}"#))));

    let mut reading = super::offsets::Reading::with_format("updates", "changelog-json", None);
    reading.reader.ignore_event_time();

    let sizes = Vec::from_iter(reading.until_rows(41).unwrap().into_iter().filter_map(|event| match event {
        crate::connect::SourceEvent::Rows(batch) => Some(batch.rows.num_rows()),
        _ => None,
    }));
    assert!(sizes.len() > 2 && sizes[..sizes.len() - 1].iter().all(|rows| rows % 2 == 0), "{sizes:?}");
}

#[test]
fn rows_that_are_decoded_in_place_keep_their_keys_and_offsets_and_move_the_watermark_if_filtered() {
    let broker = &*SHARED;
    broker.topic("in_place", 2);

    let value = |n: i32| match n % 100 {
        17 => "NULL".to_owned(),
        42 => format!(r#"{{"n":{n},"s":"\x"}}"#),
        _ => format!(r#"{{"n":{n},"s":"text \\ number {n}"}}"#),
    };
    broker.send("in_place", (0..1000).map(|n| (n % 2, format!("k{n}"), value(n))));

    let head = TIMED.replace("n BIGINT", "k STRING, n BIGINT, s STRING, o BIGINT METADATA FROM 'offset' VIRTUAL");
    let formats = "'key.format' = 'raw', 'key.fields' = 'k', 'value.format' = 'json', 'value.fields-include' = 'EXCEPT_KEY'";

    // Only rejected rows can close the window.
    let query = "CREATE VIEW early AS SELECT * FROM t WHERE n < 500 AND o >= 5;
        CREATE MATERIALIZED VIEW v AS SELECT k, o, max(s) AS s FROM TUMBLE(early, ts, INTERVAL '15' MINUTE)
        GROUP BY window_start, window_end, k, o;";
    let pipeline = job(&(broker.table(&head, "in_place", &[formats, "'on_error' = 'skip'"]) + query)).cores(1).start().unwrap();
    assert!(pipeline.explain().contains("s in filtered rows"), "{}", pipeline.explain());

    let good = (10..500).filter(|n| !matches!(n % 100, 17 | 42));
    let expected = sorted(good.map(|n| format!(r"k{n} {} text \ number {n}", n / 2)));
    until(|| view(&pipeline).len() >= expected.len() && pipeline.progress().node("t").unwrap().rows_in == 990);
    assert_eq!(view(&pipeline), expected);

    pipeline.stop().unwrap();
    assert_eq!(pipeline.progress().node("t").unwrap().rejected, [(Code::BadRecord, 10)]);
}
