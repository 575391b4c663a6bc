//! Types, ids and bad documents.

use mongodb::bson::oid::ObjectId;
use mongodb::bson::spec::BinarySubtype;
use mongodb::bson::{Binary, Bson, DateTime, Decimal128, Document, Timestamp, Uuid, bson, doc};

use crate::job::{COLUMNS, assert_fails, await_failure, await_rows, await_totals, crash, query, rows, totals, until};
use crate::server::Server;

const OID: &str = "0123456789abcdef01234567";

fn decimal(text: &str) -> Bson {
    text.parse::<Decimal128>().unwrap().into()
}

#[test]
fn types_are_the_same_in_the_snapshot_and_the_stream() {
    let Some(server) = Server::start() else { return };
    let date = DateTime::from_millis(1_700_000_000_123);
    let oid = ObjectId::parse_str(OID).unwrap();
    let cases: &[(&str, Bson, &str)] = &[
        ("BOOLEAN", true.into(), "true"),
        ("TINYINT", 7_i64.into(), "7"),
        ("INT", 7.0.into(), "7"),
        ("INT", "7".into(), "7"),
        ("INT", Bson::Null, "NULL"),
        ("BIGINT", i64::MIN.into(), "-9223372036854775808"),
        ("DOUBLE", 3.into(), "3.0"),
        ("FLOAT", f64::NEG_INFINITY.into(), "-inf"),
        ("DECIMAL(30, 2)", decimal("12345678901234567890.12"), "12345678901234567890.12"),
        ("DECIMAL(10, 2)", decimal("1.5E+3"), "1500.00"),
        ("STRING", "żółć".into(), "żółć"),
        ("STRING", oid.into(), OID),
        ("STRING", Uuid::from_bytes([17; 16]).into(), "11111111-1111-1111-1111-111111111111"),
        ("BYTES", Binary { subtype: BinarySubtype::Generic, bytes: vec![0, 255] }.into(), "00ff"),
        ("TIMESTAMP_LTZ(3)", date.into(), "2023-11-14T22:13:20.123Z"),
        ("TIMESTAMP(3)", Timestamp { time: 1_700_000_000, increment: 9 }.into(), "2023-11-14T22:13:20"),
        ("DATE", DateTime::from_millis(-1).into(), "1969-12-31"),
        ("TIME(3)", date.into(), "22:13:20.123"),
        ("BIGINT", date.into(), "1700000000123"),
        (
            "ARRAY<ROW<a INT, b STRING>>",
            bson!([{ "b": "x", "c": 0, "a": 1 }, null, {}]),
            "[{a: 1, b: x}, NULL, {a: NULL, b: NULL}]",
        ),
        ("MAP<STRING, INT>", bson!({ "a": 1, "b": null }), "{a: 1, b: NULL}"),
        ("JSON", bson!({ "a": [1.5, "\"", date] }), r#"{"a": [1.5, "\"", {"$date": "2023-11-14T22:13:20.123Z"}]}"#),
    ];

    let document: Document = cases.iter().enumerate().map(|(at, case)| (format!("c{at}"), case.1.clone())).collect();
    let columns: Vec<_> = cases.iter().enumerate().map(|(at, case)| format!("c{at} {}", case.0)).collect();
    let expected = cases.iter().map(|case| case.2).collect::<Vec<_>>().join("|");
    let orders = server.create("orders", true);
    orders.insert_one(&document).run().unwrap();

    let job = query(&columns.join(", "), &server.options("orders", true), "SELECT * FROM t").start().unwrap();
    until(|| rows(&job, "answer"), |rows| !rows.is_empty());
    assert_eq!(rows(&job, "answer"), [expected.as_str()]);

    orders.insert_one(&document).run().unwrap();
    await_rows(&job, &[&expected, &expected]);
    orders.delete_one(doc! {}).run().unwrap();
    await_rows(&job, &[&expected]);
}

#[test]
fn a_bad_document_has_no_row_until_it_is_repaired() {
    let Some(server) = Server::start() else { return };
    let columns = "_id INT PRIMARY KEY NOT ENFORCED, v INT NOT NULL, items ARRAY<ROW<a INT, b INT>>, tags MAP<STRING, DATE>";
    let bad = [
        doc! { "v": "many" },
        doc! { "v": i64::MAX },
        doc! { "v": 1.5 },
        doc! { "v": [1] },
        doc! { "other": 1 },
        doc! { "v": 1, "items": [{ "a": 1 }, { "a": 2, "b": {} }] },
        doc! { "v": 1, "tags": { "a": DateTime::MAX } },
    ];

    for (name, has_images) in [("upserts", false), ("images", true)] {
        let orders = server.create(name, has_images);
        let options = server.options(name, has_images);
        let put =
            |id: i32, document: &Document| drop(orders.replace_one(doc! { "_id": id }, document).upsert(true).run().unwrap());
        let good = |v: i32| doc! { "v": v, "items": [{ "b": v }] };
        let row = |id: i32, v: i32| format!("{id}|{v}|[{{a: NULL, b: {v}}}]|NULL");
        for (id, document) in (0..).zip(&bad) {
            put(id, document);
        }

        orders.insert_one(doc! { "_id": "text", "v": 1 }).run().unwrap();
        put(100, &good(0));
        assert_fails(query(columns, &options, "SELECT * FROM t"), "TR-31", "'v'");
        let job = query(columns, &format!("{options}, on_error = 'skip'"), "SELECT * FROM t").start().unwrap();
        await_rows(&job, &[row(100, 0)]);

        for (id, document) in (0..).zip(&bad) {
            put(id, &good(1));
            await_rows(&job, &[row(id, 1), row(100, 0)]);
            put(id, document);
        }
        orders.delete_many(doc! {}).run().unwrap();
        put(100, &good(2));
        await_rows(&job, &[row(100, 2)]);
    }
}

#[test]
fn ids_are_equal_in_sql_only_if_they_are_in_the_collection() {
    let Some(server) = Server::start() else { return };
    let orders = server.create("orders", false);
    let options = server.options("orders", false);
    let as_text = || totals(&options, &server.home.path().join("state")).start().unwrap();
    orders.insert_one(doc! { "_id": 1, "k": 1, "v": 0 }).run().unwrap();

    let job = as_text();
    for (v, id) in (1..).zip([1.into(), 1.0.into(), decimal("1.00"), 1_i64.into()]) {
        orders.replace_one(doc! { "_id": 1 }, doc! { "_id": id, "k": 1, "v": v }).run().unwrap();
        await_totals(&job, &orders);
    }

    job.checkpoint().unwrap();
    crash(job);
    orders.insert_one(doc! { "_id": "1", "k": 1, "v": 0 }).run().unwrap();
    await_failure(as_text(), "TR-3005", "declare `_id` as JSON");

    let job = query(&COLUMNS.replace("STRING", "JSON"), &options, "SELECT _id FROM t WHERE k = 1").start().unwrap();
    await_rows(&job, &["1", "\"1\""]);
    orders.delete_one(doc! { "_id": 1 }).run().unwrap();
    await_rows(&job, &["\"1\""]);
}

#[test]
fn an_event_may_exceed_the_size_of_a_document() {
    let Some(server) = Server::start() else { return };
    let orders = server.create("orders", true);
    orders.insert_many((1..=2).map(|v| doc! { "v": v, "body": "x".repeat(9_000_000) })).run().unwrap();

    let options = server.options("orders", true) + ", 'poll.max.batch.size' = '1'";
    for expected in [["1|9000000", "2|9000000"], ["2|9000000", "3|9000000"], ["3|9000000", "4|9000000"]] {
        let job = query("v INT, body STRING", &options, "SELECT v, char_length(body) FROM t");
        let job = job.checkpoints(server.home.path().join("state")).start().unwrap();
        await_rows(&job, &expected);
        job.checkpoint().unwrap();
        crash(job);
        orders.update_many(doc! {}, doc! { "$inc": { "v": 1 } }).run().unwrap();
    }
}

#[test]
fn metadata_describes_the_last_change_and_capped_collections_lose_rows() {
    let Some(server) = Server::start() else { return };
    server.run("shop", doc! { "create": "orders", "capped": true, "size": 4096, "max": 1 });
    let orders = server.collection("orders");
    orders.insert_one(doc! { "v": 1 }).run().unwrap();

    let columns = format!(
        "{COLUMNS}, database_name STRING METADATA VIRTUAL, collection_name STRING METADATA VIRTUAL,
         op_ts TIMESTAMP_LTZ(3) METADATA VIRTUAL, row_kind STRING METADATA VIRTUAL"
    );

    let select = "SELECT v, database_name, collection_name, extract(YEAR FROM op_ts) > 2020, row_kind FROM t";
    let job = query(&columns, &server.options("orders", false), select).start().unwrap();
    await_rows(&job, &["1|shop|orders|false|+I"]);
    orders.update_one(doc! {}, doc! { "$inc": { "v": 1 } }).run().unwrap();
    await_rows(&job, &["2|shop|orders|true|+U"]);
    orders.insert_one(doc! { "v": 3 }).run().unwrap();
    await_rows(&job, &["3|shop|orders|true|+I"]);
}
