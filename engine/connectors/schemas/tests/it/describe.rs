//! The declarations of a registry's topics, which read its records.

use serde_json::{Value, json};
use tiderace_engine::connect::Options;
use tiderace_engine::infer::{FoundTable, declare};
use tiderace_engine::plan::Planner;

use crate::cases::{Case, cases, connectors};
use crate::records::{decode, decoder, registry};
use crate::registry::mock;

fn declared(url: &str, more: &[(&str, &str)]) -> Vec<FoundTable> {
    let options = more.iter().fold(Options::default(), |all, (key, value)| all.with(key, value)).with("registry.url", url);
    let tables = tiderace_schemas::list_topics(&options).unwrap();
    tables.iter().map(|table| declare(&table.name, table.description.clone(), &table.options_with(&Options::default()))).collect()
}

/// The columns and the format.
fn parts(table: &FoundTable) -> (String, String) {
    let sql = table.create_table("t").replace("\n  ", " ");
    let (columns, options) = sql["CREATE TABLE t ( ".len()..].split_once("\n) WITH").unwrap();
    (columns.to_owned(), options.split('\'').nth(3).unwrap().to_owned())
}

#[test]
fn the_declared_columns_read_the_records_of_the_latest_schema() {
    let mut count = 0;
    for case in cases().iter().filter(|case| !case.schemas.is_empty() && case.name != "poison") {
        let (url, _) = registry(case);
        let (columns, format) = parts(&declared(&url, &[("topic", "t"), ("registry.message-class-name", "shop.Order")])[0]);
        assert_eq!(format, case.format);

        let latest = (case.schemas.len() as u32 - 1).to_be_bytes();
        let all = case.records(|at| at as u32).into_iter().zip(case.expected());
        let good = all.filter(|(record, expected)| expected.is_array() && record.get(1..5) == Some(&latest));

        // In Protobuf the indexes of the message follow, and shop.Order is the second.
        let records = good.map(|(record, _)| record).filter(|record| format != "protobuf" || record[5..].starts_with(&[2, 2]));
        let records = Vec::from_iter(records);
        let decoded = decode(&mut *decoder(&Case::new(&format, &columns, &[("url", &url)]), ""), &records).0;
        assert!(decoded.rejected.is_empty(), "{}: {columns}: {:?}", case.name, decoded.rejected);
        count += records.len();
    }

    assert!(count > 5, "{count}");
}

#[test]
fn each_topic_gets_the_types_that_lose_nothing() {
    let record = |name: &str, fields: Value| json!({ "type": "record", "name": name, "fields": fields });
    let time = |kind: &str| json!({ "type": "long", "logicalType": kind });
    let id = json!({ "name": "id", "type": "long" });
    let avro = json!([id, { "name": "added", "type": "int", "default": 0 }, { "name": "at", "type": time("timestamp-millis") },
        { "name": "nanos", "type": ["null", time("timestamp-nanos")] }, { "name": "either", "type": ["int", "string"] },
        { "name": "next", "type": ["null", "R"] }, { "name": "m", "type": { "type": "map", "values": "bytes" } }]);
    let row = record(
        "Value",
        json!([id, { "name": "at", "type": { "type": "long", "connect.name": "io.debezium.time.MicroTimestamp" } }]),
    );
    let envelope = json!([{ "name": "before", "type": ["null", row] }, { "name": "after", "type": ["null", "Value"] }, { "name": "op", "type": "string" }]);
    let proto = "syntax = 'proto3'; import 'google/protobuf/timestamp.proto';
        message M { uint64 n = 1; map<int32, Part> parts = 2; repeated google.protobuf.Timestamp at = 3; }
        message Part { string from = 1; M whole = 2; }";

    let object = json!({ "type": "object", "required": ["a", "b"], "definitions": { "n": { "type": "number" } }, "properties": {
        "a": { "type": "integer" }, "b": { "oneOf": [{ "type": "null" }, { "$ref": "#/definitions/n" }] }, "c": { "$ref": "#" }, "d": {} } });
    let subjects = [
        ("avro-value", "AVRO", record("R", avro).to_string()),
        ("bad-value", "AVRO", "{".to_owned()),
        ("changes-key", "AVRO", record("Key", json!([id])).to_string()),
        ("changes-value", "AVRO", record("Envelope", envelope).to_string()),
        ("json-value", "JSON", object.to_string()),
        ("proto-value", "PROTOBUF", proto.to_owned()),
    ];

    let url = mock(move |path| match subjects.iter().find(|(name, ..)| path == format!("/subjects/{name}/versions/latest")) {
        Some((_, language, schema)) => Some(json!({ "schemaType": language, "schema": schema })),
        None => (path == "/subjects").then(|| subjects.iter().map(|(name, ..)| *name).collect()),
    });
    let mut tables = declared(&url, &[]);
    assert!(tables.remove(1).notes()[0].contains("cannot read its schema"));

    let expected = [
        (
            "id BIGINT NOT NULL, added INT, at TIMESTAMP_LTZ(3) NOT NULL, nanos BIGINT, either STRING, m MAP<STRING, BYTES> NOT NULL",
            "avro-confluent",
        ),
        ("id BIGINT NOT NULL, at TIMESTAMP NOT NULL, PRIMARY KEY (id) NOT ENFORCED", "debezium-avro-confluent"),
        ("a BIGINT NOT NULL, b DOUBLE, c ROW<a BIGINT, b DOUBLE, c STRING, d STRING>, d STRING", "json-schema"),
        (r#"n DECIMAL(20, 0), parts MAP<INT, ROW<"from" STRING>>, at ARRAY<TIMESTAMP_LTZ>"#, "protobuf"),
    ];

    assert_eq!(
        Vec::from_iter(tables.iter().map(parts)),
        expected.map(|(columns, format)| (columns.to_owned(), format.to_owned()))
    );
    assert!(tables[0].notes()[0].ends_with("types: next") && tables[3].notes()[1].ends_with("types: parts.whole"));
    assert!(tables[3].notes()[0].contains("the message M;"));

    for (columns, format) in expected {
        let options = format!("'properties.bootstrap.servers' = '127.0.0.1:1', 'format' = '{format}', '{format}.url' = '{url}'");
        let sql = format!("CREATE TABLE t ({columns}) WITH ('connector' = 'kafka', 'topic' = 't', {options}); SELECT * FROM t");
        Planner::new().connectors(connectors()).collect_results(true).plan(&sql).unwrap();
    }
}
