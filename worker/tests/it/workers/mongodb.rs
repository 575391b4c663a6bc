//! `mongodb-cdc` on three real processes, which are killed during the snapshot and after it.

#[path = "../../../../engine/connectors/mongodb/tests/it/server.rs"]
mod server;

use std::collections::BTreeMap;
use std::path::Path;

use mongodb::bson::doc;
use serde_json::Value;

use super::pods::Pods;
use super::{FAST_CHECKPOINTS, holds, lines, until};
use server::Server;

const CHECKPOINTS: &str = "tiderace_checkpoints_completed_total";

/// How often each row remains after all changes in a folder.
fn net_rows(folder: &Path) -> BTreeMap<(i64, i64), i64> {
    let mut rows = BTreeMap::new();
    for change in lines(folder).iter().map(|line| serde_json::from_str::<Value>(line).unwrap()) {
        for (row, weight) in [(&change["before"], -1), (&change["after"], 1)] {
            if let Some(row) = row["_id"].as_i64().zip(row["n"].as_i64()) {
                *rows.entry(row).or_insert(0) += weight;
            }
        }
    }

    rows.retain(|_, count| *count != 0);
    rows
}

#[test]
fn copies_equal_the_collection_after_kills() {
    let Some(server) = Server::start() else { return };
    let items = server.create("items", true);
    let mut pods = Pods::new(3);
    items.insert_many((0..300_i64).map(|id| doc! { "_id": id, "n": 0_i64 })).run().unwrap();

    let folders = ["upserts", "images"].map(|name| pods.root().join(name));
    let copy = |at: usize| {
        format!(
            "CREATE TABLE t{at} (_id BIGINT PRIMARY KEY NOT ENFORCED, n BIGINT)
               WITH ({}, 'batch.size' = '20');
             CREATE TABLE o{at} (_id BIGINT, n BIGINT) WITH (connector = 'filesystem', path = '{}', format = 'debezium-json');
             INSERT INTO o{at} SELECT * FROM t{at};",
            server.options("items", at == 1),
            folders[at].display()
        )
    };

    pods.set_job(&format!("{FAST_CHECKPOINTS} {} {}", copy(0), copy(1)));
    server.fail("find", doc! { "skip": 12 });
    pods.start_all();
    pods.await_status(0, |status| status.to_string().contains("which is unavailable"));

    let checkpoints = pods.metric(0, CHECKPOINTS);
    pods.await_metric(0, CHECKPOINTS, |count| count >= checkpoints + 3.0);
    assert!(folders.iter().all(|folder| lines(folder).is_empty()), "a part of the snapshot was published");

    for (round, victim) in [(1_i64, 0), (2, 2), (3, 0)] {
        items.update_many(doc! {}, doc! { "$inc": { "n": round } }).run().unwrap();
        pods.kill(victim);
        server.fail("find", "off");
        pods.start(victim);
        items.delete_many(doc! { "_id": { "$mod": [7, round] } }).run().unwrap();
        items.insert_many([-round, 300 + round].map(|id| doc! { "_id": id, "n": round })).run().unwrap();
        let documents = items.find(doc! {}).run().unwrap().map(Result::unwrap);
        let expected = documents.map(|item| ((item.get_i64("_id").unwrap(), item.get_i64("n").unwrap()), 1)).collect();
        until("both copies", || holds(folders.iter().all(|folder| net_rows(folder) == expected), pods.log(0)));
    }
}
