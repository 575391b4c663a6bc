#![allow(clippy::unwrap_used, reason = "tests")]
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::util::display::{ArrayFormatter, FormatOptions};

use super::*;
use crate::connect::RowKind;
use crate::error::Code;
use crate::format::{Decoded, Format, TableFormat, TextOptions};
use crate::types::{timestamp, timestamp_ltz};

fn schema(columns: &[(&str, DataType)]) -> SchemaRef {
    Arc::new(Schema::new(Vec::from_iter(columns.iter().map(|(name, kind)| Field::new(*name, kind.clone(), *name != "id")))))
}

fn places() -> SchemaRef {
    schema(&[("id", DataType::Int64), ("city", DataType::Utf8View), ("size", DataType::Int32)])
}

fn named(name: &str) -> Options {
    Options::default().with("format", name)
}

fn decode(options: &Options, schema: &SchemaRef, metadata: &[(&str, DataType)], lines: &[&str]) -> Decoded {
    let column = |(key, kind): &(&str, DataType)| (Arc::new(Field::new(*key, kind.clone(), true)), (*key).to_owned());
    let format = TableFormat::read(options).unwrap();
    let mut decoder =
        format.decoder(&TextOptions::default(), schema, schema, &Vec::from_iter(metadata.iter().map(column))).unwrap();
    decoder.begin("a.json");
    decoder.push(Vec::from_iter(lines.iter().map(|line| line.replace('\n', ""))).join("\n").as_bytes());
    decoder.end();
    decoder.finish().unwrap()
}

fn rows(decoded: &Decoded) -> Vec<String> {
    assert!(decoded.rejected.is_empty(), "{:?}", decoded.rejected);
    let style = FormatOptions::new().with_null("NULL");
    let columns = Vec::from_iter(decoded.rows.columns().iter().map(|column| ArrayFormatter::try_new(column, &style).unwrap()));
    let row = |at| Vec::from_iter(columns.iter().map(|column| column.value(at).to_string())).join(" ");
    (0..decoded.rows.num_rows()).map(|at| format!("{:+} {}", decoded.weights.get(at), row(at))).collect()
}

#[test]
fn each_row_of_an_update_has_its_own_old_values() {
    let lines = [
        r#"{"data":[{"id":"1","city":null,"size":"5"},{"id":"2","city":"Rome","size":"6"}],"old":null,"type":"INSERT"}"#,
        r#"{"data":null,"isDdl":true,"sql":"ALTER TABLE t DROP COLUMN partition_id","type":"ALTER"}"#,
        r#"{"data":null,"isDdl":false,"sql":"INSERT INTO t VALUES ('drop table t')","type":"QUERY"}"#,
        r#"{"data":[{"id":"1","city":"Oslo","size":"5"}, { "id" : "3", "city" : "Rome", "size" : null }],"pkNames":["id"],
            "old":[{"city":null}, { "size" : "6", "id" : "2" }],"type":"UPDATE"}"#,
        "null",
        r#"{"data":[{"id":"1","city":"Oslo","size":"5"}],"old":[{"id":"1"}],"pkNames":["id"],"type":"DELETE"}"#,
    ];

    let expected = ["+1 1 NULL 5", "+1 2 Rome 6", "-1 1 NULL 5", "+1 1 Oslo 5", "-1 2 Rome 6", "+1 3 Rome NULL", "-1 1 Oslo 5"];
    assert_eq!(rows(&decode(&named(CANAL), &places(), &[], &lines)), expected);
}

#[test]
fn a_bootstrap_inserts_rows() {
    let lines = [
        r#"{"type":"table-alter","old":{"table":"t"},"def":{},"sql":"alter table t add size int"}"#,
        r#"{"type":"bootstrap-start","data":{}}"#,
        r#"{"type":"bootstrap-insert","data":{"id":1,"city":null,"size":5}}"#,
        r#"{"type":"bootstrap-complete","data":{}}"#,
        r#"{"type":"update","data":{"id":1,"city":"Oslo","size":5},"old":{"city":null}}"#,
        r#"{"type":"delete","data":{"id":1,"city":"Oslo","size":5}}"#,
    ];

    assert_eq!(
        rows(&decode(&named(MAXWELL), &places(), &[], &lines)),
        ["+1 1 NULL 5", "-1 1 NULL 5", "+1 1 Oslo 5", "-1 1 Oslo 5"]
    );
}

#[test]
fn values_are_read_as_their_producer_writes_them() {
    let kinds = |time| schema(&[("on", DataType::Boolean), ("day", DataType::Date32), ("at", time), ("raw", DataType::Binary)]);
    let canal = [
        r#"{"data":[{"on":"1","day":"2024-02-29","at":"2024-02-29 10:00:00.5","raw":"AAAA"},
            {"on":"0","day":"0000-00-00","at":"0000-00-00 00:00:00","raw":"\u0000ÿ "}],"mysqlType":{"raw":"blob"},"type":"INSERT"}"#,
        r#"{"data":[{"on":true,"raw":"AAAA"}],"type":"INSERT"}"#,
    ];

    assert_eq!(
        rows(&decode(&named(CANAL), &kinds(timestamp()), &[], &canal)),
        ["+1 true 2024-02-29 2024-02-29T10:00:00.500 41414141", "+1 false NULL NULL 00ff20", "+1 true NULL NULL 000000"]
    );

    // Canal prints a TIMESTAMP in the zone of its own process.
    assert_eq!(decode(&named(CANAL), &kinds(timestamp_ltz()), &[], &canal).rejected[0].code, Code::FieldType);
    let maxwell = [r#"{"data":{"on":0,"day":"0000-00-00","at":"2024-02-29 10:00:00","raw":"AP8="},"type":"insert"}"#];
    assert_eq!(
        rows(&decode(&named(MAXWELL), &kinds(timestamp_ltz()), &[], &maxwell)),
        ["+1 false NULL 2024-02-29T10:00:00Z 00ff"]
    );

    let zero = [r#"{"data":{"id":"0000-00-00"},"type":"insert"}"#];
    assert_eq!(decode(&named(MAXWELL), &schema(&[("id", DataType::Date32)]), &[], &zero).rejected[0].code, Code::MissingField);
}

#[test]
fn what_would_leave_wrong_rows_is_refused() {
    for (format, why, line) in [
        (CANAL, "truncated", r#"{"data":null,"isDdl":true,"type":"TRUNCATE"}"#),
        (CANAL, "truncated", r#"{"data":null,"isDdl":true,"type":"ERASE"}"#),
        (CANAL, "truncated", r#"{"isDdl":false,"sql":"/* client */\n-- x\ndrop database`shop`","type":"QUERY"}"#),
        (CANAL, "truncated", r#"{"isDdl":true,"sql":"ALTER TABLE t\nDROP PARTITION p1","type":"ALTER"}"#),
        (MAXWELL, "truncated", r#"{"type":"table-drop"}"#),
        (MAXWELL, "binlog_row_image", r#"{"type":"update","data":{"id":1}}"#),
        (CANAL, "binlog_row_image", r#"{"data":[{"id":"1"},{"id":"2"}],"old":[{"size":"1"}],"type":"UPDATE"}"#),
        (CANAL, "binlog_row_image", r#"{"data":[{"size":"2"}],"old":[{"size":"1"}],"pkNames":["id"],"type":"UPDATE"}"#),
        (CANAL, "binlog_row_image", r#"{"data":[{"id":"1"}],"pkNames":["id"],"type":"DELETE"}"#),
        (CANAL, "cannot parse", r#"{"data":[{"id":"1"},{"id":"x"}],"type":"INSERT"}"#),
        (CANAL, "unknown type", r#"{"data":{"id":1},"type":"insert"}"#),
        (CANAL, "arrays", r#"{"data":{"id":1},"type":"INSERT"}"#),
        (CANAL, "'data'", r#"{"data":null,"type":"INSERT"}"#),
        (MAXWELL, "object", r#"{"data":{"id":1},"old":7,"type":"update"}"#),
        (MAXWELL, "no 'type'", r#"{"id":1}"#),
    ] {
        let decoded = decode(&named(format), &places(), &[], &[line]);
        assert_eq!((decoded.rows.num_rows(), decoded.rejected.len()), (0, 1), "{line}");
        assert!(decoded.rejected[0].message.contains(why), "{line}: {:?}", decoded.rejected);
    }
}

#[test]
fn maxwell_must_send_its_nulls() {
    let whole = [r#"{"type":"insert","ts":1,"data":{"Size":5,"id":1,"city":null}}"#];
    assert_eq!(rows(&decode(&named(MAXWELL), &places(), &[], &whole)), ["+1 1 NULL 5"]);
    let sparse = [r#"{"type":"insert","ts":1,"data":{"id":1,"size":5}}"#];
    assert!(
        decode(&named(MAXWELL), &places(), &[], &sparse).rejected[0].message.contains("'city': run Maxwell with output_nulls")
    );
    let lenient = named(MAXWELL).with("maxwell-json.fail-on-missing-field", "false");
    assert_eq!(rows(&decode(&lenient, &places(), &[], &sparse)), ["+1 1 NULL 5"]);
}

#[test]
fn other_tables_are_skipped_before_their_rows_are_read() {
    let options = named(CANAL).with("canal-json.database.include", "shop").with("canal-json.table.include", r"a|t_\d+");
    let read = |line| decode(&options, &places(), &[], &[line]);
    assert_eq!(rows(&read(r#"{"database":"shop","table":"t_1","data":[{"id":"1"}],"type":"INSERT"}"#)), ["+1 1 NULL NULL"]);
    assert!(rows(&read(r#"{"database":"shop","table":"ab","data":[{"id":"x"}],"type":"INSERT"}"#)).is_empty());
    assert!(rows(&read(r#"{"database":"shop2","table":"t_1","type":"TRUNCATE"}"#)).is_empty());
    assert_eq!(read(r#"{"database":"shop","table":"","sql":"DROP DATABASE shop","type":"QUERY"}"#).rejected.len(), 1);
    assert_eq!(read(r#"{"data":[{"id":"1"}],"type":"INSERT"}"#).rejected.len(), 1);
    assert!(TableFormat::read(&named(CANAL).with("canal-json.table.include", "a)|(b")).is_err());
    assert_eq!(Format::read(&named(CANAL)).unwrap_err().code, Code::UnknownFormat);
}

#[test]
fn each_row_has_the_metadata_of_its_record() {
    let ids = schema(&[("id", DataType::Int64)]);
    let names = DataType::new_list(DataType::Utf8View, true);
    let types = Field::new_map(
        "",
        "entries",
        Field::new("key", DataType::Utf8View, false),
        Field::new("value", DataType::Int32, true),
        false,
        true,
    );

    let metadata = [
        ("table", DataType::Utf8View),
        ("pk-names", names.clone()),
        ("sql-type", types.data_type().clone()),
        ("event-timestamp", timestamp_ltz()),
        ("ingestion-timestamp", timestamp_ltz()),
    ];

    let line = r#"{"data":[{"id":"1"},{"id":"2"}],"table":"t","pkNames":["id"],"sqlType":{"id":-5},"es":1000,"ts":2000,"type":"INSERT"}"#;
    let of_record = "t [id] {id: -5} 1970-01-01T00:00:01Z 1970-01-01T00:00:02Z";
    assert_eq!(
        rows(&decode(&named(CANAL), &ids, &metadata, &[line, r#"{"data":[{"id":"3"}],"type":"INSERT"}"#])),
        [format!("+1 1 {of_record}"), format!("+1 2 {of_record}"), "+1 3 NULL NULL NULL NULL NULL".to_owned()]
    );

    let metadata = [("database", DataType::Utf8View), ("primary-key-columns", names), ("ingestion-timestamp", timestamp_ltz())];
    let line = r#"{"database":"d","type":"insert","ts":60,"primary_key_columns":["id"],"data":{"id":1}}"#;
    assert_eq!(rows(&decode(&named(MAXWELL), &ids, &metadata, &[line])), ["+1 1 d [id] 1970-01-01T00:01:00Z"]);
}

#[test]
fn written_changes_are_read_back() {
    let lines = [
        r#"{"data":{"id":1,"size":5},"type":"insert"}"#,
        r#"{"data":{"id":1,"city":"Oslo","size":5},"old":{"city":null},"type":"update"}"#,
        r#"{"data":{"id":1,"size":6},"old":{"city":"Oslo","size":5},"type":"update"}"#,
        r#"{"data":{"id":1,"size":6},"type":"delete"}"#,
    ];

    let changes = decode(&named(MAXWELL), &places(), &[], &lines);
    let (before, after) = (RowKind::UpdateBefore, RowKind::UpdateAfter);
    for name in [CANAL, MAXWELL] {
        let options = named(name).with(&format!("{name}.encode.ignore-null-fields"), "true");
        let mut out = Vec::new();
        let mut encoder = TableFormat::read(&options).unwrap().encoder(&places()).unwrap();
        encoder.encode(&changes.rows, Some(&[RowKind::Insert, before, after, before, after, RowKind::Delete]), &mut out).unwrap();
        let written = Vec::from_iter(std::str::from_utf8(&out).unwrap().lines());
        assert_eq!(rows(&decode(&options, &places(), &[], &written)), rows(&changes));
        assert_eq!(written == lines, name == MAXWELL);
    }
}
