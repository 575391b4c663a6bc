//! Sink tests: the content of records.

use rdkafka::Message;
use rdkafka::admin::{AdminOptions, AlterConfig, ResourceSpecifier};
use rdkafka::message::{Headers, OwnedMessage};

use super::broker::{SHARED, done, text};
use super::exactly_once::{EARLIEST, ONCE, catch_up};
use super::process::{Process, revision, revision_with};
use super::*;
use crate::error::Code;

#[test]
fn keys_headers_and_times_are_written_and_read_back() {
    let broker = &*SHARED;
    broker.topic("whole", 1);

    let head = "t (k_id INT, id STRING, ts TIMESTAMP(3) METADATA FROM 'timestamp', headers MAP<STRING, BYTES> METADATA, topic STRING METADATA VIRTUAL,
        kind STRING METADATA FROM 'timestamp-type' VIRTUAL, l ARRAY<ROW<`key` STRING, `value` STRING>> METADATA FROM 'header-list' VIRTUAL)";
    let formats = "'key.format' = 'json', 'key.fields' = 'k_id', 'key.fields-prefix' = 'k_', 'value.format' = 'csv', 'value.fields-include' = 'EXCEPT_KEY'";
    let table = broker.table(head, "whole", &[formats, BOUNDED, "'properties.compression.type' = 'zstd'"]);
    run(job(&format!("{table} INSERT INTO t SELECT 1, 'a\nb', TIMESTAMP '1970-01-01 00:00:05', MAP['h', CAST('v' AS BYTES)];")))
        .unwrap();

    let [record] = &broker.read("whole", 1)[..] else { panic!("one record") };
    let header = record.headers().unwrap().get(0);
    assert_eq!([record.key(), record.payload(), header.value].map(text), [r#"{"id":1}"#, "\"a\nb\"", "v"]);
    assert_eq!((header.key, record.timestamp().to_millis()), ("h", Some(5000)));

    let query = "SELECT k_id, id, ts, headers['h'] AS h, topic, kind, l FROM t";
    assert_eq!(select(&table, query, 1), ["1 a\nb 1970-01-01T00:00:05 76 whole CreateTime [{key: h, value: v}]"]);
}

#[test]
fn keys_go_where_java_puts_them_and_other_records_in_turn() {
    let broker = &*SHARED;
    broker.topic("keyed", 7);
    broker.topic("turns", 3);

    let rows = "SELECT s FROM (VALUES ('a'), ('bb'), ('ccc'), ('dddd'), ('eeeee'), ('f')) AS r (s);";
    let keyed = broker.table("k (s STRING)", "keyed", &["'format' = 'raw', 'key.format' = 'raw', 'key.fields' = 's'"]);
    let turns = broker.table("t (s STRING)", "turns", &["'format' = 'raw', 'sink.partitioner' = 'round-robin'"]);
    run(job(&format!("{keyed} {turns} INSERT INTO k {rows} INSERT INTO t {rows}"))).unwrap();
    assert_eq!(sorted(broker.read("turns", 3).iter().map(|record| record.partition().to_string())).concat(), "001122");

    let java =
        format!("tool ConsoleProducer --bootstrap-server 127.0.0.1:{} --topic keyed --property parse.key=true", broker.port);
    broker.script(&format!("{java} < <(printf '%s\\tx\\n' a bb ccc dddd eeeee f)"));

    let mut places =
        sorted(broker.read("keyed", 7).iter().map(|record| format!("{} {}", text(record.key()), record.partition())));
    assert_eq!(places.len(), 12);

    places.dedup();
    assert_eq!(places.len(), 6);

    let once = keyed.replace("WITH (", &format!("WITH ({ONCE}, "));
    let directory = tempfile::tempdir().unwrap();
    run(kept(&format!("{once} INSERT INTO k {rows}"), directory.path())).unwrap();

    let is_known = |record: &&OwnedMessage| places.contains(&format!("{} {}", text(record.key()), record.partition()));
    assert_eq!(broker.read("keyed", 7).iter().filter(is_known).count(), 18);
    let error = run(job(&format!("{turns} INSERT INTO t SELECT repeat('x', 1048576);"))).unwrap_err();
    assert_eq!(error.code, Code::RecordTooLong, "{error}");
}

#[test]
fn changes_are_written_as_upserts_and_as_debezium_does() {
    let broker = &*SHARED;
    for topic in &["counted", "counted-upserts", "counted-buffered", "counted-changes"] {
        broker.topic(topic, 1);
    }

    let buffer = "'sink.buffer-flush.max-rows' = '100', 'sink.buffer-flush.interval' = '1 h'";
    let changes = broker.table(
        "c (n BIGINT, c BIGINT)",
        "counted-changes",
        &[BOUNDED, "'format' = 'debezium-json', 'key.format' = 'csv', 'key.fields' = 'n'"],
    );

    let sql = broker.table("t (n BIGINT)", "counted", &[])
        + &changes
        + &broker.table("u (n BIGINT, c BIGINT, PRIMARY KEY (n) NOT ENFORCED)", "counted-upserts", &[])
        + &broker.table("b (n BIGINT, c BIGINT, PRIMARY KEY (n) NOT ENFORCED)", "counted-buffered", &[buffer])
        + "CREATE MATERIALIZED VIEW v AS SELECT n, count(*) AS c FROM t GROUP BY n HAVING count(*) < 3;
           INSERT INTO u SELECT * FROM v; INSERT INTO b SELECT * FROM v; INSERT INTO c SELECT * FROM v;";

    let pipeline = job(&sql).cores(2).start().unwrap();
    for (end, rows) in [(2, "0 1,1 1"), (2, "0 2,1 2"), (1, "1 2")] {
        broker.send_numbers("counted", 1, 0..end);
        until(|| view(&pipeline).join(",") == rows);
    }

    pipeline.stop().unwrap();
    assert_eq!(broker.latest("counted-upserts", 1), [r#"{"n":1,"c":2}"#]);
    assert_eq!(broker.values("counted-buffered", 1), ["NULL", r#"{"n":1,"c":2}"#]);
    assert_eq!(select(&changes, "SELECT * FROM c", 1), ["1 2"]);

    for record in broker.read("counted-changes", 1) {
        assert!(text(record.payload()).contains(&format!("\"n\":{}", text(record.key()))));
    }
}

#[test]
fn rows_that_the_topic_does_not_take_go_by_on_error() {
    let broker = &*SHARED;
    let folder = tempfile::tempdir().unwrap();
    let rows = "CREATE TABLE g (n BIGINT) WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '299');
        INSERT INTO o SELECT repeat('x', CASE WHEN n % 100 = 99 THEN 20000 ELSE 100 END), n FROM g;";
    broker.topic("narrow-bad", 1);

    let bad = broker.table("bad (origin STRING, code STRING, raw STRING)", "narrow-bad", &[ONCE, "'format' = 'csv'"]);
    let write = |topic: &str, of_job: &str, options: &[&str]| {
        broker.topic_with(topic, 1, &[("max.message.bytes", "3000")]);
        let sql = format!("SET 'on_error' = '{of_job}'; {bad} {} {rows}", broker.table("o (s STRING, n BIGINT)", topic, options));
        run(kept(&sql, &folder.path().join(topic)).cores(2)).map(|()| broker.values(topic, 1).len())
    };

    let error = write("narrow-fail", "fail", &[ONCE]).unwrap_err();
    assert!(error.code == Code::RecordTooLong && error.message.contains("max.message.bytes is 3000"), "{error}");
    assert_eq!(write("narrow-skip", "skip", &[]).unwrap(), 297);
    assert_eq!(write("narrow-packed", "fail", &["'properties.compression.type' = 'zstd'"]).unwrap(), 300);
    assert_eq!(write("narrow", "fail", &[ONCE, "'on_error' = 'dead_letter(bad)'"]).unwrap(), 297);

    let output_records: Vec<_> =
        broker.values("narrow-bad", 1).iter().map(|output_record| output_record.replace(['x', '"'], "")).collect();
    assert_eq!(output_records, [199, 299, 99].map(|n| format!("topic narrow,TR-3102,, {n}")));

    broker.topic_with("keyless", 1, &[("cleanup.policy", "compact")]);
    let keyless = broker.table("o (s STRING, n BIGINT)", "keyless", &[]) + rows;
    assert_eq!(run(job(&keyless)).unwrap_err().code, Code::MissingField);
}

#[test]
fn a_changelog_goes_to_a_compacted_topic_only_by_its_primary_key() {
    SHARED.topic_with("compacted-log", 1, &[("cleanup.policy", "compact")]);
    let write = |key: &str| {
        run(job(&format!(
            "CREATE TABLE o (a INT, b INT, n BIGINT, PRIMARY KEY (a, b) NOT ENFORCED) WITH ('connector' = 'kafka',
               'topic' = 'compacted-log', 'properties.bootstrap.servers' = '127.0.0.1:{}', 'value.format' = 'debezium-json',
               'key.format' = 'json', 'key.fields' = '{key}');
             INSERT INTO o SELECT a, b, count(*) FROM (VALUES (1, 1), (1, 2)) AS t (a, b) GROUP BY a, b;",
            SHARED.port
        )))
    };

    let refused = write("a").unwrap_err();
    assert!(refused.code == Code::InvalidOption && refused.message.contains("is compacted"), "{refused}");
    write("b;a").unwrap();
    assert_eq!(SHARED.read("compacted-log", 1).len(), 2);
}

#[test]
fn a_checkpoint_of_a_plan_without_the_dead_letters_of_sinks_opens() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    for topic in &["older", "older-out", "older-bad"] {
        broker.topic(topic, 1);
    }

    let sql = "SET 'on_error' = 'dead_letter(bad)';".to_owned()
        + &broker.table("t (n BIGINT)", "older", &[EARLIEST])
        + &broker.table("o (n BIGINT)", "older-out", &[])
        + &broker.table("bad (code STRING)", "older-bad", &[])
        + "INSERT INTO o SELECT n FROM t;";

    broker.send_numbers("older", 1, 0..5);
    let older = revision_with(&sql, directory.path(), 1, |nodes| {
        let first = nodes.iter().position(|node| node.inputs.iter().any(|input| nodes[input.from.0 as usize].name == "o"));
        nodes.truncate(first.unwrap());
    });
    until(|| status(&older, "t").behind == Some(0));
    older.stop().unwrap();
    broker.send_numbers("older", 1, 5..9);
    catch_up(&sql, directory.path(), 1);
    assert_eq!(broker.values("older-out", 1), numbers(0..9));
}

#[test]
fn a_value_that_its_schema_does_not_have_costs_only_its_row() {
    let broker = &*SHARED;
    let folder = tempfile::tempdir().unwrap();
    broker.topic("colours", 1);

    let file = folder.path().join("m.proto");
    std::fs::write(&file, r#"syntax = "proto3"; enum C { NONE = 0; RED = 1; } message M { int64 n = 1; C c = 2; }"#).unwrap();

    let format =
        format!("'format' = 'protobuf', 'protobuf.message-class-name' = 'M', 'protobuf.schema-file' = '{}'", file.display());
    let table = broker.table("t (n BIGINT, c STRING)", "colours", &[&format, BOUNDED]);
    let sql = format!("{table} INSERT INTO t VALUES (1, 'RED'), (2, 'PINK'), (3, 'RED'), (4, 'RED'), (5, 'TEAL');");
    run(job(&format!("SET 'on_error' = 'skip'; {sql}"))).unwrap();
    assert_eq!(select(&table, "SELECT n FROM t", 1), ["1", "3", "4"]);
    assert_eq!(run(job(&sql)).unwrap_err().code, Code::NotOfSchema);
}

#[test]
fn raw_numbers_are_big_endian() {
    let broker = &*SHARED;
    broker.topic("numbers", 1);

    let formats = "'key.format' = 'raw', 'key.fields' = 'k', 'value.format' = 'raw', 'value.fields-include' = 'EXCEPT_KEY'";
    let table = broker.table("t (k BIGINT, x FLOAT)", "numbers", &[formats, BOUNDED, "'on_error' = 'skip'"]);
    run(job(&format!("{table} INSERT INTO t VALUES (-258, 1.5), (NULL, 2.5);"))).unwrap();

    let first = broker.read("numbers", 1).remove(0);
    assert_eq!((first.key().unwrap(), first.payload().unwrap()), (&(-258_i64).to_be_bytes()[..], &1.5_f32.to_be_bytes()[..]));
    broker.send("numbers", [(0, "7", "four")]);
    assert_eq!(select(&table, "SELECT * FROM t", 1), ["-258 1.5", "NULL 2.5"]);
}

#[test]
fn behind_a_sink_that_stands_still_no_more_is_read_than_the_queues_hold() {
    let broker = &*SHARED;
    for topic in &["wide", "wide-out"] {
        broker.topic(topic, 4);
    }
    broker.send("wide", (0..1000).map(|n| (n % 4, "NULL", "x".repeat(100_000))));

    let mute = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let format = format!("'format' = 'avro-confluent', 'avro-confluent.url' = 'http://{}'", mute.local_addr().unwrap());
    let sql = broker.table("t (s STRING)", "wide", &["'format' = 'raw'"]) + &broker.table("o (s STRING)", "wide-out", &[&format]);
    let pipeline = job(&(sql + "INSERT INTO o SELECT s FROM t;"))
        .setting("engine.tick", "10 s")
        .cores(1)
        .memory_bytes(32 << 20)
        .start()
        .unwrap();

    let mut before = None;
    until(|| {
        std::thread::sleep(Duration::from_secs(1));
        let behind = status(&pipeline, "t").behind;
        behind < Some(950) && std::mem::replace(&mut before, behind) == behind
    });

    pipeline.abort();
    assert!(before > Some(700), "{before:?} of 100 kB each have yet to reach the core");
}

#[test]
fn settings_that_javas_client_accepts_work_and_a_flush_does_not_linger() {
    let broker = &*SHARED;
    broker.topic("settings", 1);

    let settings = [
        ("retries", 3),
        ("delivery.timeout.ms", 120_000),
        ("max.poll.records", 500),
        ("session.timeout.ms", 45_000),
        ("fetch.max.bytes", 500_000),
        ("receive.buffer.bytes", -1),
        ("metadata.max.age.ms", 0),
    ];

    let settings = settings.map(|(name, value)| format!("'properties.{name}' = '{value}'")).join(", ");
    let table = |own| broker.table("t (n BIGINT)", "settings", &[&settings, BOUNDED, own]);
    let lingering = table("'properties.linger.ms' = '900000'");
    let unbatched = table("'properties.batch.size' = '0'");
    for table in &[&lingering, &unbatched] {
        run(job(&format!("{table} INSERT INTO t VALUES (1);"))).unwrap();
    }
    assert_eq!(select(&lingering, "SELECT n FROM t", 1), ["1", "1"]);
}

#[test]
fn changes_of_a_primary_key_stay_in_the_partition_of_that_key() {
    let broker = &*SHARED;
    for topic in &["by-primary-key", "by-key-fields"] {
        broker.topic(topic, 8);
    }

    let partitions = |topic: &str, options: &[&str]| {
        let table = broker.table(
            "o (id INT, primary key (id) NOT ENFORCED)",
            topic,
            &[&["'format' = 'debezium-json'"], options].concat(),
        );
        run(job(&(table + "INSERT INTO o VALUES (1), (2), (3), (4), (5), (6), (7), (8);"))).unwrap();
        let records = broker.read(topic, 8);
        assert!(records.iter().all(|record| record.key().is_some() != options.is_empty()));

        sorted(
            records
                .iter()
                .map(|record| format!("{} {}", record.partition(), text(record.payload()).split("ts_ms").next().unwrap())),
        )
    };
    assert_eq!(partitions("by-primary-key", &[]), partitions("by-key-fields", &["'key.format' = 'json', 'key.fields' = 'id'"]));
}

#[test]
fn timestamps_outside_the_topics_limits_never_block_the_outbox() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    let after = "message.timestamp.after.max.ms";
    broker.topic("clocks", 1);
    broker.topic_with("clocks-out", 1, &[(after, "864000000")]);

    let sql = |more: &[&str]| {
        "SET 'on_error' = 'skip';".to_owned()
            + &broker.table("t (a ARRAY<BIGINT>)", "clocks", &[EARLIEST])
            + &broker.table(
                "o (n BIGINT, ts TIMESTAMP_LTZ(3) METADATA FROM 'timestamp')",
                "clocks-out",
                &[&[ONCE], more].concat(),
            )
            + "INSERT INTO o SELECT n, TO_TIMESTAMP_LTZ(n, 3) FROM t CROSS JOIN UNNEST(a) AS u (n);"
    };

    let in_days = |days: i64| chrono::Utc::now().timestamp_millis() + days * 86_400_000;
    broker.send("clocks", [(0, "NULL", format!("{{\"a\":[{}, {}, 0]}}", in_days(20), in_days(5)))]);
    drop(Process::at("manifest", &sql(&[]), directory.path(), 1));

    let lower = AlterConfig::new(ResourceSpecifier::Topic("clocks-out")).set(after, "3600000").set("retention.ms", "-1");
    done(broker.admin.alter_configs([&lower], &AdminOptions::new())).unwrap().remove(0).unwrap();
    until(|| {
        let described = done(broker.admin.describe_configs([&lower.specifier], &AdminOptions::new())).unwrap().remove(0).unwrap();
        described.get(after).unwrap().value.as_deref() == Some("3600000")
    });

    let error = ended(&revision(&sql(&[]), directory.path(), 1)).unwrap_err();
    assert!(error.code == Code::FieldRange && error.message.contains("3600000 ms in the future"), "{error}");

    let pipeline = revision(&sql(&["'sink.on-invalid-timestamp' = 'skip'"]), directory.path(), 1);
    until(|| pipeline.job().is_open());
    assert_eq!(status(&pipeline, "o").counts, [("invalid_timestamp", 1)], "`on_error` has taken the other one");

    let times = Vec::from_iter(broker.read("clocks-out", 1).iter().map(|record| record.timestamp().to_millis()));
    assert_eq!(times, [Some(1)]);
}
