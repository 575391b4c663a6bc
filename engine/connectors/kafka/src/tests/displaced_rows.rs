//! A changelog that is read as upserts has two rows of one key for a moment, as under a deferred constraint.

use rdkafka::producer::{BaseRecord, Producer};
use serde_json::{Value, json};

use super::broker::SHARED;
use super::*;

const SEATS: &str = "t (id INT, price INT, owner STRING, primary key (id) NOT ENFORCED)";
const DEBEZIUM: &str = "'format' = 'debezium-json'";
/// It doesn't read `owner`, in which alone the rows differ.
const TOTALS: &str = "SELECT count(*), sum(id * price) FROM t";

fn seat(id: i32, owner: &str) -> Value {
    json!({ "id": id, "price": 10, "owner": owner })
}

fn insert(row: Value) -> Value {
    json!({ "op": "c", "after": row })
}

fn delete(row: Value) -> Value {
    json!({ "op": "d", "before": row })
}

fn update(old: Value, new: Value) -> Value {
    json!({ "op": "u", "before": old, "after": new })
}

fn of(transaction: i32, mut changes: Vec<Value>) -> Vec<Value> {
    for change in &mut changes {
        change["source"] = json!({ "txId": transaction });
    }
    changes
}

/// A transaction that inserts a row and deletes it again.
fn brief(transaction: i32, row: Value) -> Vec<Value> {
    of(transaction, vec![insert(row.clone()), delete(row)])
}

fn send(topic: &str, records: &[Value]) {
    SHARED.send(topic, records.iter().map(|record| (0, "k", record.to_string())));
}

/// `SET id = id + 1` for two seats.
fn shift() -> Vec<Value> {
    vec![delete(seat(1, "a")), insert(seat(2, "a")), delete(seat(2, "b")), insert(seat(3, "b"))]
}

#[test]
fn a_delete_leaves_the_row_that_has_replaced_its_own() {
    let only_key = |id: i32| json!({ "id": id, "price": null, "owner": null });
    let cases = [
        (shift(), "2 50"),
        // The producer repeats its last changes.
        ([shift(), shift()[2..].to_vec()].concat(), "2 50"),
        ([shift(), shift()].concat(), "2 50"),
        (vec![update(seat(1, "a"), seat(2, "a")), update(seat(2, "b"), seat(1, "b"))], "2 30"),
        (vec![insert(seat(1, "c")), delete(seat(1, "a"))], "2 30"),
        (vec![insert(seat(1, "c")), delete(seat(1, "a")), delete(seat(1, "c"))], "1 20"),
        // These deletes do concern the current row.
        (vec![insert(seat(1, "a")), delete(seat(1, "a"))], "1 20"),
        (vec![insert(seat(1, "c")), delete(only_key(1))], "1 20"),
        (vec![insert(only_key(3)), update(Value::Null, seat(3, "c")), delete(only_key(3))], "2 30"),
        (vec![insert(only_key(3)), json!({ "op": "r", "after": seat(3, "c") }), delete(only_key(3))], "2 30"),
    ];

    for (at, (changes, expected)) in cases.into_iter().enumerate() {
        let topic = format!("displaced-{at}");
        SHARED.topic(&topic, 1);
        send(&topic, &[&[insert(seat(1, "a")), insert(seat(2, "b"))], &changes[..]].concat());
        assert_eq!(select(&SHARED.table(SEATS, &topic, &[DEBEZIUM, BOUNDED]), TOTALS, 1 + at % 2), [expected], "{changes:?}");
    }
}

#[test]
fn transactions_tell_an_equal_row_from_a_repeated_insert() {
    let shift = || of(2, vec![delete(seat(1, "a")), insert(seat(2, "a")), delete(seat(2, "a")), insert(seat(3, "a"))]);
    let brief = |transaction: i32| brief(transaction, seat(3, "a"));
    let cases = [
        (shift(), "2 50"),
        ([shift(), shift()].concat(), "2 50"),
        ([brief(2), brief(3)[..1].to_vec(), brief(2), brief(3)].concat(), "2 30"),
        ([shift(), of(2, vec![delete(seat(2, "a"))])].concat(), "1 30"),
        (of(1, vec![insert(seat(2, "a")), delete(seat(2, "a"))]), "1 10"),
        // The table was truncated, which Debezium leaves out.
        ([of(2, vec![insert(seat(2, "a"))]), of(3, vec![delete(seat(2, "a"))])].concat(), "1 10"),
    ];

    for (at, (changes, expected)) in cases.into_iter().enumerate() {
        let topic = format!("displaced-equal-{at}");
        SHARED.topic(&topic, 1);
        send(&topic, &[of(1, vec![insert(seat(1, "a")), insert(seat(2, "a"))]), changes.clone()].concat());
        assert_eq!(select(&SHARED.table(SEATS, &topic, &[DEBEZIUM, BOUNDED]), TOTALS, 1), [expected], "{changes:?}");
    }
}

#[test]
fn a_displaced_row_returns_if_the_new_one_leaves_within_its_transaction() {
    let cheap = |id: i32| json!({ "id": id, "price": 1, "owner": "c" });
    let pass = || of(2, vec![insert(cheap(2)), delete(cheap(2)), insert(cheap(5))]);
    let cases = [
        (pass(), "3 35"),
        ([pass(), pass()].concat(), "3 35"),
        ([pass()[..1].to_vec(), pass()].concat(), "3 35"),
        ([pass(), pass()[1..].to_vec()].concat(), "3 35"),
        // A repeat begins with a row that is long gone.
        ([brief(2, cheap(3)), brief(3, seat(3, "a"))[..1].to_vec(), brief(2, cheap(3)), brief(3, seat(3, "a"))].concat(), "2 30"),
        ([pass(), of(3, vec![delete(seat(2, "b"))])].concat(), "2 15"),
        (of(2, vec![insert(cheap(2)), delete(seat(2, "b")), delete(cheap(2))]), "1 10"),
        (of(2, vec![insert(cheap(2)), delete(cheap(2)), delete(seat(2, "b"))]), "1 10"),
        (of(2, vec![insert(cheap(2)), update(cheap(2), seat(2, "c")), delete(seat(2, "c"))]), "2 30"),
        ([of(2, shift()), of(2, shift())].concat(), "2 50"),
        // The table was truncated, which Debezium leaves out.
        ([of(2, vec![insert(cheap(2))]), of(3, vec![delete(cheap(2))])].concat(), "1 10"),
    ];

    for (at, (changes, expected)) in cases.into_iter().enumerate() {
        let topic = format!("displaced-returns-{at}");
        SHARED.topic(&topic, 1);
        send(&topic, &[of(1, vec![insert(seat(1, "a")), insert(seat(2, "b"))]), changes.clone()].concat());
        assert_eq!(select(&SHARED.table(SEATS, &topic, &[DEBEZIUM, BOUNDED]), TOTALS, 1), [expected], "{changes:?}");
    }
}

#[test]
fn a_displaced_row_is_remembered_through_a_rescale() {
    let directory = tempfile::tempdir().unwrap();
    let topic = "displaced-rescale";
    SHARED.topic(topic, 1);

    let sql = SHARED.table(SEATS, topic, &[DEBEZIUM]) + &format!("CREATE MATERIALIZED VIEW v AS {TOTALS};");
    let rounds = [
        (of(1, vec![insert(seat(1, "a")), insert(seat(2, "b"))]), "2 30"),
        (of(2, shift()[..2].to_vec()), "1 20"),
        (of(2, shift()[2..].to_vec()), "2 50"),
        (of(7, (2..=3).map(|id| insert(json!({ "id": id, "price": 1 }))).collect()), "2 5"),
        (of(7, (2..=3).map(|id| delete(json!({ "id": id, "price": 1 }))).collect()), "2 50"),
    ];

    for (cores, (changes, expected)) in [1, 2, 3, 1, 3].into_iter().zip(rounds) {
        send(topic, &changes);
        let pipeline = kept(&sql, directory.path()).cores(cores).start().unwrap();
        until(|| status(&pipeline, "t").behind == Some(0) && view(&pipeline) == [expected]);
        pipeline.stop().unwrap();
    }
}

#[test]
fn swapped_keys_keep_their_rows_in_the_other_formats() {
    let canal = |kind: &str, rows: Value, old: Value| json!({ "type": kind, "data": rows, "old": old });
    SHARED.topic("displaced-canal", 1);
    send(
        "displaced-canal",
        &[
            canal("INSERT", json!([seat(1, "a"), seat(2, "b")]), Value::Null),
            canal("UPDATE", json!([seat(2, "a"), seat(1, "b")]), json!([{ "id": 1 }, { "id": 2 }])),
        ],
    );

    let table = SHARED.table(SEATS, "displaced-canal", &["'format' = 'canal-json'", BOUNDED]);
    assert_eq!(select(&table, "SELECT id, owner FROM t", 1), ["1 b", "2 a"]);
}

#[test]
fn a_key_may_move_to_another_partition_within_a_millisecond() {
    let topic = "displaced-moves";
    SHARED.topic(topic, 2);
    let producer = SHARED.producer();
    for id in 1..=20 {
        let from = id % 2;
        // Half of the keys are also created in that millisecond.
        let created_ms = if id > 10 { 9 } else { 1 };
        let records =
            [(from, created_ms, insert(seat(id, "a"))), (from, 9, delete(seat(id, "a"))), (1 - from, 9, insert(seat(id, "b")))];
        for (partition, time_ms, record) in records {
            let value = record.to_string();
            producer.send(BaseRecord::to(topic).partition(partition).timestamp(time_ms).key("k").payload(&value)).unwrap();
        }
    }
    producer.flush(TEST_TIMEOUT).unwrap();

    let table = SHARED.table(SEATS, topic, &[DEBEZIUM, BOUNDED]);
    for cores in [1, 2] {
        assert_eq!(select(&table, "SELECT owner, count(*) FROM t GROUP BY owner", cores), ["b 20"]);
    }
}
