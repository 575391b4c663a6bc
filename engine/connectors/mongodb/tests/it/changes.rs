//! Each change counts once, wherever the job starts and crashes.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use mongodb::bson::oid::ObjectId;
use mongodb::bson::{Bson, DateTime, Document, Uuid, doc};
use mongodb::sync::Collection;

use crate::job::{COLUMNS, await_rows, await_status, await_totals, builder, crash, query, rows, totals, until};
use crate::server::Server;

const DOCUMENTS: i32 = 400;

fn mixed_id(k: i32) -> Bson {
    match k % 8 {
        0 => k.into(),
        1 => (f64::from(k) + 0.5).into(),
        2 => format!("$key {k}").into(),
        3 => format!("$KEY {k}").into(),
        4 => ObjectId::parse_str(format!("{k:024}")).unwrap().into(),
        5 => doc! { "region": "north", "number": k }.into(),
        6 => DateTime::from_millis(k.into()).into(),
        _ => Uuid::from_bytes(i128::from(k).to_be_bytes()).into(),
    }
}

fn write(server: &Server, orders: &Collection<Document>, step: i32) {
    let k = step * 37 % (DOCUMENTS + 43);
    let key = doc! { "_id": mixed_id(k) };
    let add = doc! { "$inc": { "v": 1 } };
    match step % 5 {
        0 => drop(orders.delete_one(key).run().unwrap()),
        1 => drop(orders.update_one(key, add).run().unwrap()),
        2 | 3 => drop(orders.replace_one(key, doc! { "k": k, "v": step }).upsert(true).run().unwrap()),
        _ => {
            let mut session = server.client.start_session().run().unwrap();
            let some = doc! { "k": { "$mod": [31, k % 31] } };
            let transaction = session.start_transaction();
            transaction.and_run(|session| orders.update_many(some.clone(), add.clone()).session(session).run()).unwrap();
        }
    }
}

fn crash_under_writes(has_images: bool, collation: &Document) {
    let Some(server) = Server::start() else { return };
    server.run(
        "shop",
        doc! { "create": "orders", "collation": collation, "changeStreamPreAndPostImages": { "enabled": has_images } },
    );

    let orders = &server.collection("orders");
    let server = &server;
    orders.insert_many((0..DOCUMENTS).map(|k| doc! { "_id": mixed_id(k), "k": k, "v": 0 })).run().unwrap();

    let options = server.options("orders", has_images) + ", 'batch.size' = '13', 'poll.max.batch.size' = '9'";
    let on_cores = |cores| totals(&options, &server.home.path().join("state")).cores(cores);
    let job = std::thread::scope(|scope| {
        let (_writing, ended) = channel::<()>();
        scope.spawn(move || {
            for step in (0..1000).take_while(|_| ended.recv_timeout(Duration::from_millis(10)) == Err(RecvTimeoutError::Timeout))
            {
                write(server, orders, step);
            }
        });

        // The crashes hit the snapshot, or the changes that it catches up with. One loses its progress.
        for (round, commands) in ["find", "find", "find getMore", "find", "find", "find getMore", "find"].into_iter().enumerate()
        {
            orders.update_many(doc! {}, doc! { "$inc": { "v": 1000 } }).run().unwrap();
            server.fail(commands, doc! { "skip": 4 });
            let keeps_progress = round != 3;
            let interval = Duration::from_millis(if keeps_progress { 100 } else { 3_600_000 });
            let job = on_cores(1 + round % 3).checkpoint_interval(interval).start().unwrap();
            await_status(&job, "MaxTimeMSExpired");
            if keeps_progress {
                job.checkpoint().unwrap();
            }
            crash(job);
        }

        server.fail("getMore", doc! { "times": 2 });
        for marker in ["-2", "-3"] {
            let job = on_cores(2).start().unwrap();
            orders.insert_one(doc! { "k": marker.parse::<i32>().unwrap(), "v": 0 }).run().unwrap();
            until(|| rows(&job, "answer"), |rows| rows.iter().any(|row| row.starts_with(marker)));
            job.checkpoint().unwrap();
            crash(job);
        }

        on_cores(3).start().unwrap()
    });
    await_totals(&job, orders);
}

#[test]
fn upserts_survive_crashes_under_writes() {
    crash_under_writes(false, &doc! { "locale": "simple" });
}

#[test]
fn a_full_changelog_survives_crashes_under_writes() {
    crash_under_writes(true, &doc! { "locale": "simple" });
}

#[test]
fn the_snapshot_and_the_stream_order_ids_by_the_same_collation() {
    crash_under_writes(true, &doc! { "locale": "en", "strength": 2, "numericOrdering": true });
}

#[test]
fn a_resumed_snapshot_keeps_its_moment_and_scans_each_key_about_once() {
    let Some(server) = Server::start() else { return };
    let orders = server.create("orders", false);
    let ids = (0..DOCUMENTS).map(mixed_id).chain([Bson::MinKey, Bson::Null, f64::NAN.into(), true.into(), Bson::MaxKey]);
    orders.insert_many(ids.map(|id| doc! { "_id": id, "v": 1 })).run().unwrap();
    server.run("shop", doc! { "profile": 2 });

    let options = server.options("orders", false) + ", 'batch.size' = '1', 'scan.startup.mode' = 'snapshot'";
    let start =
        || query("v INT", &options, "SELECT sum(v) FROM t").checkpoints(server.home.path().join("state")).start().unwrap();
    server.fail("find", doc! { "skip": 200 });

    let job = start();
    await_status(&job, "MaxTimeMSExpired");
    job.checkpoint().unwrap();
    crash(job);
    orders.update_many(doc! {}, doc! { "$set": { "v": 0 } }).run().unwrap();
    server.fail("find", "off");

    let job = start();
    job.wait().unwrap();
    assert_eq!(rows(&job, "answer"), [(DOCUMENTS + 5).to_string()]);

    let scans = |keys: i32| {
        let filter = doc! { "appName": "tiderace", "keysExamined": { "$gte": keys } };
        server.collection("system.profile").count_documents(filter).run().unwrap()
    };
    assert!(scans(1) > 100 && scans(10) <= 1, "{} of {} queries scanned many keys", scans(10), scans(1));
}

#[test]
fn latest_offset_and_timestamp_skip_earlier_changes() {
    let Some(server) = Server::start() else { return };
    let orders = server.create("orders", false);
    orders.insert_many((1..=3).map(|k| doc! { "_id": k, "k": k, "v": 0 })).run().unwrap();

    let start = |mode: &str, state: &str| {
        let options = format!("{}, 'scan.startup.mode' = {mode}", server.options("orders", false));
        totals(&options, &server.home.path().join(state)).start().unwrap()
    };
    let job = start("'latest-offset'", "latest");
    job.checkpoint().unwrap();
    crash(job);
    let second = (DateTime::now().timestamp_millis() / 1000 + 1) * 1000;

    // The server's clock is coarse.
    let tick = || server.run("shop", doc! { "insert": "other", "documents": [{}] }).get_timestamp("operationTime").unwrap();
    until(tick, |now| i64::from(now.time) * 1000 >= second);
    orders.update_one(doc! { "_id": 1 }, doc! { "$set": { "v": 7 } }).run().unwrap();
    orders.delete_one(doc! { "_id": 2 }).run().unwrap();
    orders.insert_one(doc! { "_id": 4, "k": 4, "v": 8 }).run().unwrap();
    await_rows(&start("'latest-offset'", "latest"), &["1|1|7", "4|1|8"]);
    await_rows(&start(&format!("'timestamp', 'scan.startup.timestamp-millis' = '{second}'"), "time"), &["1|1|7", "4|1|8"]);
}

#[test]
fn a_part_of_a_transaction_is_never_visible() {
    let Some(server) = Server::start() else { return };
    let orders = server.create("orders", true);
    orders.insert_many((0..50).map(|k| doc! { "k": k, "v": 1 })).run().unwrap();

    let options = server.options("orders", true) + ", 'poll.max.batch.size' = '3'";
    let start =
        || query(COLUMNS, &options, "SELECT sum(v) FROM t").checkpoints(server.home.path().join("state")).start().unwrap();
    let job = start();
    await_rows(&job, &["50"]);
    job.checkpoint().unwrap();
    crash(job);

    let mut session = server.client.start_session().run().unwrap();
    let transaction = session.start_transaction();
    transaction.and_run(|session| orders.update_many(doc! {}, doc! { "$inc": { "v": 1 } }).session(session).run()).unwrap();
    server.fail("getMore", doc! { "skip": 5 });

    let job = start();
    await_status(&job, "MaxTimeMSExpired");
    job.checkpoint().unwrap();
    assert_eq!(rows(&job, "answer"), ["50"]);

    server.fail("getMore", "off");
    await_rows(&job, &["100"]);
}

#[test]
fn the_example_runs() {
    let Some(server) = Server::start() else { return };
    let orders = server.create("orders", false);
    let order = |status| doc! { "customer": { "name": "Ann", "country": "NO" }, "total": 12.5, "status": status };
    orders.insert_many([order("paid"), order("open")]).run().unwrap();

    let job = builder(include_str!("../../../../../examples/orders-from-mongodb.sql"));
    let job = job.variable("mongodb", format!("127.0.0.1:{}", server.port)).start().unwrap();
    until(|| rows(&job, "revenue"), |rows| rows == &["NO|12.50"]);
    orders.update_many(doc! {}, doc! { "$set": { "status": "paid", "customer.country": "PT" } }).run().unwrap();
    until(|| rows(&job, "revenue"), |rows| rows == &["PT|25.00"]);
}
