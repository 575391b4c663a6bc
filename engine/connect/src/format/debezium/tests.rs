#![allow(clippy::unwrap_used, reason = "tests")]
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::{DataType, Field, Schema, TimeUnit};
use arrow::util::display::array_value_to_string;

use super::*;
use crate::connect::Rejected;
use crate::error::record::with_values;
use crate::format::lines::LineFramer;
use crate::format::{Decoded, Decoder};

const TIMESTAMP: DataType = DataType::Timestamp(TimeUnit::Microsecond, None);

fn table(columns: &[(&str, DataType, bool)]) -> SchemaRef {
    Arc::new(Schema::new(columns.iter().map(|(name, kind, null)| Field::new(*name, kind.clone(), *null)).collect::<Vec<_>>()))
}

/// `places` with a primary key.
fn places() -> SchemaRef {
    table(&[("id", DataType::Int64, false), ("city", DataType::Utf8View, true)])
}

fn decode(needed: &SchemaRef, declared: &SchemaRef, lines: &[&str]) -> Decoded {
    let mut decoder = LineFramer::new(
        DebeziumLines::new(needed, declared, DebeziumOptions::default(), Placeholder::default()).unwrap(),
        1 << 20,
    );
    decoder.begin("a.json");
    decoder.push(lines.join("\n").as_bytes());
    decoder.end();
    decoder.finish().unwrap()
}

/// The rows with their weights, as text; nothing may be refused.
fn rows(schema: &SchemaRef, lines: &[&str]) -> Vec<String> {
    let decoded = decode(schema, schema, lines);
    assert!(decoded.rejected.is_empty(), "{:?}", decoded.rejected);
    let cell = |column: usize, row| {
        let array = decoded.rows.column(column);
        if array.is_null(row) { "NULL".to_owned() } else { array_value_to_string(array, row).unwrap() }
    };
    let row = |row| (0..schema.fields().len()).map(|column| cell(column, row)).collect::<Vec<_>>().join(" ");
    (0..decoded.rows.num_rows()).map(|at| format!("{:+} {}", decoded.weights.get(at), row(at))).collect()
}

fn refused(schema: &SchemaRef, lines: &[&str]) -> Rejected {
    let mut decoded = decode(schema, schema, lines);
    assert_eq!(decoded.rejected.len(), 1, "{:?}", decoded.rejected);
    decoded.rejected.pop().unwrap()
}

/// A record with its schema, which has these fields: name, type, logical type name, and extra attributes.
fn with_schema(fields: &[(&str, &str, &str, &str)], after: &str) -> String {
    let fields: Vec<String> = fields
        .iter()
        .map(|(field, kind, name, more)| {
            format!(r#"{{"type":"{kind}","optional":true,"name":"{name}","field":"{field}"{more}}}"#)
        })
        .collect();

    let image = |name: &str| format!(r#"{{"type":"struct","fields":[{}],"optional":true,"field":"{name}"}}"#, fields.join(","));
    format!(
        r#"{{"schema":{{"type":"struct","fields":[{},{}]}},"payload":{{"before":null,"after":{after},"op":"c"}}}}"#,
        image("before"),
        image("after")
    )
}

#[test]
fn what_follows_a_deletion_is_no_record() {
    let lines = [
        r#"{"before":null,"after":{"id":1,"city":"Oslo"},"op":"r"}"#,
        "null",
        "",
        r#"{"schema":null,"payload":null}"#,
        r#"{"ts_ms":5}"#,
    ];
    assert_eq!(rows(&places(), &lines), ["+1 1 Oslo"]);
}

#[test]
fn an_old_row_with_nothing_but_its_key_is_refused() {
    let new = r#"{"before":null,"after":{"id":1,"city":"Oslo"},"op":"c"}"#;
    for old in [r#"{"id":1}"#, r#"{"id":1,"city":null}"#, r#"{"id":1,"city":""}"#] {
        for (op, after) in [("d", "null"), ("u", r#"{"id":1,"city":"Bergen"}"#)] {
            let source = r#"{"connector":"postgresql","schema":"public","table":"places"}"#;
            let change = format!(r#"{{"before":{old},"after":{after},"source":{source},"op":"{op}"}}"#);
            for schema in [places(), table(&[("id", DataType::Int64, true), ("city", DataType::Utf8View, true)])] {
                let bad = refused(&schema, &[new, &change]);
                assert_eq!((bad.code, bad.position, bad.raw.as_str()), (Code::PartialRow, Some(2), change.as_str()));
                assert!(bad.message.contains("ALTER TABLE public.places REPLICA IDENTITY FULL"), "{}", bad.message);
            }
        }
    }

    let none = refused(&places(), &[r#"{"before":null,"after":{"id":1,"city":"Oslo"},"op":"u"}"#]);
    assert!(none.message.contains("REPLICA IDENTITY FULL"), "{}", none.message);
}

/// Order lines with a two-column key, declared or not.
fn order_lines(has_key: bool) -> SchemaRef {
    let number = |name, is_key: bool| (name, DataType::Int64, !(is_key && has_key));
    table(&[number("order", true), number("line", true), number("quantity", false), ("note", DataType::Utf8View, true)])
}

#[test]
fn an_old_row_is_compared_with_what_it_was_when_it_was_new() {
    let new = |line, quantity| {
        let row = format!(r#"{{"order":7,"line":{line},"quantity":{quantity},"note":null}}"#);
        format!(r#"{{"before":null,"after":{row},"op":"c"}}"#)
    };

    let gone = |line, quantity| {
        let row = format!(r#"{{"order":7,"line":{line},"quantity":{quantity},"note":null}}"#);
        format!(r#"{{"before":{row},"after":null,"op":"d"}}"#)
    };
    for has_key in [false, true] {
        let schema = order_lines(has_key);
        for quantity in ["null", "0"] {
            let bad = refused(&schema, &[&new(1, "2"), &new(2, "5"), &gone(2, quantity)]);
            assert!(bad.message.contains("without 'quantity': run ALTER TABLE"), "{}", bad.message);
            assert_eq!(bad.message.contains("declare the table's PRIMARY KEY"), !has_key, "{}", bad.message);
        }
        // Complete rows, even with zero values.
        let lines = [new(1, "2"), new(2, "0"), gone(2, "0"), gone(1, "2")];
        let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
        assert_eq!(rows(&schema, &lines), ["+1 7 1 2 NULL", "+1 7 2 0 NULL", "-1 7 2 0 NULL", "-1 7 1 2 NULL"]);
    }

    // A row that is not known, beside others that all have a value.
    assert!(refused(&order_lines(false), &[&new(1, "2"), &gone(3, "null")]).message.contains("'quantity'"));

    // The query doesn't need what is lost.
    let needed = Arc::new(order_lines(false).project(&[0]).unwrap());
    assert_eq!(decode(&needed, &order_lines(false), &[&new(1, "2"), &gone(1, "null")]).rows.num_rows(), 2);
}

#[test]
fn records_are_found_however_they_were_saved() {
    let record = |id| format!(r#"{{"before":null,"after":{{"id":{id},"city":"Oslo"}},"op":"c"}}"#);
    let one = record(1);
    let two = record(2);
    let spread = |text: &str| text.replace(',', ",\n  ");
    for file in [
        format!("[{one},\n{two}]"),
        format!("{}\n{}\nnull\n", spread(&one), spread(&two)),
        format!("{{\"id\":1}}\t{one}\n{{\"id\":2}}\t{two}\n{{\"id\":3}}\tnull\n"),
    ] {
        let lines = DebeziumLines::new(&places(), &places(), DebeziumOptions::default(), Placeholder::default()).unwrap();
        let mut decoder = crate::format::json::JsonDecoder::new(lines, 1 << 20);
        decoder.begin("a.json");
        decoder.push(file.as_bytes());
        decoder.end();
        let decoded = decoder.finish().unwrap();
        assert_eq!((decoded.rows.num_rows(), decoded.rejected.len()), (2, 0), "{file}: {:?}", decoded.rejected);
    }
}

/// Each tab might follow a key.
#[test]
fn a_line_of_brackets_and_tabs_is_one_bad_record() {
    assert_eq!(refused(&places(), &[&"}\t".repeat(500_000)]).code, Code::BadRecord);
}

#[test]
fn a_long_value_that_did_not_change_is_that_of_the_old_row() {
    let change = r#"{"before":{"id":1,"city":"Llanfair"},"after":{"id":2,"city":"__debezium_unavailable_value"},"op":"u"}"#;
    assert_eq!(rows(&places(), &[change]), ["-1 1 Llanfair", "+1 2 Llanfair"]);
}

#[test]
fn a_text_that_mentions_the_placeholder_is_a_value() {
    let change = r#"{"before":{"id":1,"city":"Oslo"},"after":{"id":1,"city":"__debezium_unavailable_value is odd"},"op":"u"}"#;
    assert_eq!(rows(&places(), &[change]), ["-1 1 Oslo", "+1 1 __debezium_unavailable_value is odd"]);
}

#[test]
fn whole_old_rows_are_taken_back_also_when_they_hold_nothing_beside_their_key() {
    let lines = [
        r#"{"before":{"id":1,"city":"Oslo"},"after":{"id":1,"city":null},"op":"u"}"#,
        r#"{"before":{"id":1,"city":null},"after":null,"op":"d"}"#,
    ];
    assert_eq!(rows(&places(), &lines), ["-1 1 Oslo", "+1 1 NULL", "-1 1 NULL"]);

    // A balance of 0 is a real value.
    let accounts = table(&[("id", DataType::Int64, false), ("balance", DataType::Int64, true)]);
    assert_eq!(rows(&accounts, &[r#"{"before":{"id":1,"balance":0},"after":null,"op":"d"}"#]), ["-1 1 0"]);

    // MySQL sends whole rows.
    let mysql = r#"{"before":{"id":1,"city":null},"after":null,"source":{"connector":"mysql"},"op":"d"}"#;
    assert_eq!(rows(&places(), &[mysql]), ["-1 1 NULL"]);
}

#[test]
fn only_values_that_a_query_needs_have_to_be_there() {
    let key = Arc::new(places().project(&[0]).unwrap());
    let decoded = decode(&key, &places(), &[r#"{"before":{"id":1},"after":null,"op":"d"}"#]);
    assert_eq!((decoded.rows.num_rows(), decoded.rejected.len()), (1, 0));

    // A column that the database's table doesn't have is NULL, before as after.
    let more = table(&[("id", DataType::Int64, false), ("city", DataType::Utf8View, true), ("more", DataType::Utf8View, true)]);
    let lines = [
        r#"{"before":null,"after":{"id":1,"city":"Oslo"},"op":"c"}"#,
        r#"{"before":{"id":1,"city":"Oslo"},"after":null,"op":"d"}"#,
    ];
    assert_eq!(rows(&more, &lines), ["+1 1 Oslo NULL", "-1 1 Oslo NULL"]);
}

#[test]
fn a_long_value_that_was_not_sent_is_never_taken_for_one() {
    let list = DataType::List(Arc::new(Field::new("item", DataType::Utf8View, true)));
    let numbers = DataType::List(Arc::new(Field::new("item", DataType::Int32, true)));
    for (kind, value) in [
        (DataType::Utf8View, r#""__debezium_unavailable_value""#),
        (DataType::Binary, r#""X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==""#),
        (DataType::Utf8View, r#""{\"__debezium_unavailable_value\":\"__debezium_unavailable_value\"}""#),
        (DataType::Utf8View, r#""5f5f646562657a69756d5f756e617661696c61626c655f76616c7565""#),
        (list.clone(), r#"["b68a35a7-17ad-35b3-af2a-ae46edb4545a"]"#),
        (list, r#"["__debezium_unavailable_value"]"#),
        (numbers, "[95,95,100,101,98,101,122,105,117,109,95,117,110,97,118,97,105,108,97,98,108,101,95,118,97,108,117,101]"),
    ] {
        let schema = table(&[("id", DataType::Int64, false), ("city", DataType::Utf8View, true), ("text", kind, true)]);
        let change = format!(
            r#"{{"before":{{"id":1,"city":"Oslo","text":null}},"after":{{"id":1,"city":"Bern","text":{value}}},"op":"u"}}"#
        );
        let bad = refused(&schema, &[&change]);
        assert!(bad.code == Code::PartialRow && bad.message.contains("'text' was not sent"), "{}", bad.message);

        // The second half of a change of the key.
        let insert = format!(r#"{{"before":null,"after":{{"id":2,"city":"Bern","text":{value}}},"op":"c"}}"#);
        assert_eq!(refused(&schema, &[&insert]).code, Code::PartialRow);

        // The query doesn't read the column.
        let needed = Arc::new(schema.project(&[0, 1]).unwrap());
        assert_eq!(decode(&needed, &schema, &[&change]).rows.num_rows(), 2);
    }
}

#[test]
fn values_are_read_as_their_schema_says() {
    let connect = "org.apache.kafka.connect.data";
    for (kind, theirs, name, more, value, wanted) in [
        (
            DataType::Decimal128(10, 2),
            "bytes",
            format!("{connect}.Decimal"),
            r#","parameters":{"scale":"2"}"#,
            r#""BNI=""#,
            "12.34",
        ),
        (
            DataType::Decimal128(10, 2),
            "bytes",
            format!("{connect}.Decimal"),
            r#","parameters":{"scale":"2"}"#,
            r#""1234""#,
            "-26588.24",
        ),
        (DataType::Float64, "bytes", format!("{connect}.Decimal"), r#","parameters":{"scale":"2"}"#, r#""1234""#, "-26588.24"),
        (DataType::Utf8View, "bytes", format!("{connect}.Decimal"), r#","parameters":{"scale":"2"}"#, r#""BNI=""#, "12.34"),
        (DataType::Decimal128(10, 2), "string", String::new(), "", r#""1234""#, "1234.00"),
        (DataType::Decimal128(10, 2), "double", String::new(), "", "12.5", "12.50"),
        (
            DataType::Decimal128(10, 2),
            "struct",
            "io.debezium.data.VariableScaleDecimal".into(),
            "",
            r#"{"scale":3,"value":"BNI="}"#,
            "1.23",
        ),
        (DataType::Date32, "int32", "io.debezium.time.Date".into(), "", "19844", "2024-05-01"),
        (DataType::Date32, "int32", format!("{connect}.Date"), "", "-1", "1969-12-31"),
        (DataType::Date32, "string", "io.debezium.time.IsoDate".into(), "", r#""2024-05-01Z""#, "2024-05-01"),
        (DataType::Int32, "int32", "io.debezium.time.Date".into(), "", "19844", "19844"),
        (
            DataType::Time64(TimeUnit::Microsecond),
            "int64",
            "io.debezium.time.MicroTime".into(),
            "",
            "36000000001",
            "10:00:00.000001",
        ),
        (DataType::Time64(TimeUnit::Microsecond), "int32", "io.debezium.time.Time".into(), "", "36000001", "10:00:00.001"),
        (TIMESTAMP, "int64", "io.debezium.time.Timestamp".into(), "", "1714557600123", "2024-05-01T10:00:00.123"),
        (TIMESTAMP, "int64", format!("{connect}.Timestamp"), "", "253402214400000", "9999-12-31T00:00:00"),
        (TIMESTAMP, "int64", "io.debezium.time.MicroTimestamp".into(), "", "1714557600123456", "2024-05-01T10:00:00.123456"),
        (TIMESTAMP, "int64", "io.debezium.time.NanoTimestamp".into(), "", "1714557600123456789", "2024-05-01T10:00:00.123456"),
        (TIMESTAMP, "string", "io.debezium.time.IsoTimestamp".into(), "", r#""2024-05-01T10:00:00Z""#, "2024-05-01T10:00:00"),
        (
            DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
            "string",
            "io.debezium.time.ZonedTimestamp".into(),
            "",
            r#""2024-05-01T10:00:00.5Z""#,
            "2024-05-01T10:00:00.500Z",
        ),
        (DataType::Int64, "int64", "io.debezium.time.MicroDuration".into(), "", "5000000", "5000000"),
        (DataType::Utf8View, "string", "io.debezium.data.Uuid".into(), "", r#""0190-x""#, "0190-x"),
    ] {
        let schema = table(&[("v", kind.clone(), true)]);
        let line = with_schema(&[("v", theirs, &name, more)], &format!(r#"{{"v":{value}}}"#));
        // Twice: the second time the schema is known.
        assert_eq!(rows(&schema, &[&line, &line]), vec![format!("+1 {wanted}"); 2], "{kind} {name}");
    }
}

#[test]
fn numbers_inside_of_lists_are_read_by_the_schema_of_their_items() {
    let schema = table(&[("v", DataType::List(Arc::new(Field::new("item", DataType::Decimal128(10, 2), true))), true)]);
    let items = r#","items":{"type":"bytes","name":"org.apache.kafka.connect.data.Decimal","parameters":{"scale":"2"}}"#;
    assert_eq!(
        rows(&schema, &[&with_schema(&[("v", "array", "", items)], r#"{"v":["BNI=","1234",null]}"#)]),
        ["+1 [12.34, -26588.24, ]"]
    );
}

#[test]
fn without_a_schema_nothing_is_guessed_and_the_setting_is_named() {
    let instant = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
    for (kind, value, setting) in [
        (DataType::Decimal128(10, 2), r#""BNI=""#, "decimal.handling.mode=string"),
        (DataType::Decimal128(10, 2), r#""1234""#, "decimal.handling.mode=string"),
        (DataType::Float64, r#""1234""#, "decimal.handling.mode=string"),
        (DataType::Int64, r#""BNI=""#, "decimal.handling.mode=string"),
        (TIMESTAMP, "1714557600123456", "time.precision.mode=isostring"),
        (instant, "1714557600123", "value.converter.schemas.enable=true"),
        (DataType::Time64(TimeUnit::Microsecond), "36000000", "time.precision.mode"),
    ] {
        let line = format!(r#"{{"before":null,"after":{{"v":{value}}},"op":"c"}}"#);
        let bad = refused(&table(&[("v", kind.clone(), true)]), &[&line]);
        assert!(bad.code == Code::UntoldEncoding && bad.message.contains(setting), "{kind} {value}: {}", bad.message);
        assert!(with_values(&bad.message).contains(value.trim_matches('"')), "{}", bad.message);
    }

    // Unambiguous values are accepted.
    for (kind, value, wanted) in [
        (DataType::Decimal128(10, 2), r#""1234.00""#, "1234.00"),
        (DataType::Decimal128(10, 2), r#""-5""#, "-5.00"),
        (DataType::Decimal128(10, 2), "12.5", "12.50"),
        (DataType::Decimal128(10, 2), r#"{"scale":2,"value":"BNI="}"#, "12.34"),
        (DataType::Int64, r#""1234""#, "1234"),
        (DataType::Date32, "19844", "2024-05-01"),
        (DataType::Date32, r#""2024-05-01Z""#, "2024-05-01"),
    ] {
        let line = format!(r#"{{"before":null,"after":{{"v":{value}}},"op":"c"}}"#);
        assert_eq!(rows(&table(&[("v", kind, true)]), &[&line]), [format!("+1 {wanted}")]);
    }
}

#[test]
fn rows_of_mongodb_stand_as_text() {
    let lines = [
        r#"{"before":null,"after":"{\"id\": {\"$numberLong\": \"1004\"}, \"city\": \"Oslo\"}","op":"c","source":{"connector":"mongodb"}}"#,
    ];
    assert_eq!(rows(&places(), &lines), ["+1 1004 Oslo"]);
}

#[test]
fn of_a_record_with_a_long_schema_the_row_is_kept() {
    let schema = table(&[("id", DataType::Int64, false), ("city", DataType::Int64, true)]);
    let doc = format!(r#","doc":"{}""#, "x".repeat(Rejected::RAW_BYTES_MAX));
    let good = with_schema(&[("city", "int64", "", &doc)], r#"{"id":1,"city":5}"#);
    let bad = with_schema(&[("city", "int64", "", &doc)], r#"{"id":2,"city":"Oslo"}"#);
    assert_eq!(refused(&schema, &[&good, &bad]).raw, r#"{"before":null,"after":{"id":2,"city":"Oslo"},"op":"c"}"#);
}

#[test]
fn rows_of_changes_keep_their_lines() {
    let lines = [
        r#"{"before":null,"after":{"id":1,"city":"a"},"op":"c"}"#,
        "null",
        r#"{"before":{"id":1,"city":"a"},"after":{"id":1,"city":"b"},"op":"u"}"#,
    ];
    let decoded = decode(&places(), &places(), &lines);
    assert_eq!(decoded.lines, [1, 3, 3]);
    assert_eq!(decoded.rows.column(0).as_primitive::<arrow::datatypes::Int64Type>().values().to_vec(), [1, 1, 1]);
}

#[test]
fn an_old_row_needs_only_its_key_if_the_job_keeps_the_rows() {
    let key = Field::new("id", DataType::Int64, false).with_metadata([(UPSERT_KEY.to_owned(), String::new())].into());
    let schema = Arc::new(Schema::new(vec![key, Field::new("city", DataType::Utf8View, true)]));
    let lines = [
        r#"{"op":"c","after":{"id":1,"city":"Oslo"}}"#,
        r#"{"op":"u","before":null,"after":{"id":1,"city":"Bern"}}"#,
        r#"{"op":"d","before":{"id":1,"city":null}}"#,
    ];
    assert_eq!(rows(&schema, &lines), ["+1 1 Oslo", "+1 1 Bern", "-1 1 NULL"]);
    assert_eq!(decode(&places(), &places(), &lines).rejected.len(), 2);
}
