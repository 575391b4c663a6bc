//! The sink: what stands in the records.

use rdkafka::Message;
use rdkafka::message::Headers;

use super::broker::{SHARED, text};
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
    let error = run(job(&format!("{turns} INSERT INTO t SELECT repeat('x', 1048576);"))).unwrap_err();
    assert_eq!(error.code, Code::RecordTooLong, "{error}");
}

#[test]
fn changes_are_written_as_upserts_and_as_debezium_does() {
    let broker = &*SHARED;
    ["counted", "counted-upserts", "counted-buffered", "counted-changes"].iter().for_each(|topic| broker.topic(topic, 1));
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
