//! Outages, and changes that cannot be followed.

use std::process::Command;

use mongodb::bson::{Document, doc};

use crate::job::{COLUMNS, assert_fails, await_failure, await_status, await_totals, crash, query, totals, until};
use crate::server::Server;

#[test]
fn a_job_waits_for_a_restart_and_an_election() {
    let Some(server) = Server::start() else { return };
    let orders = server.create("orders", true);
    let options = server.options("orders", true) + ", 'connection.options' = 'replicaSet=tiderace'";
    let job = totals(&options, &server.home.path().join("state")).start().unwrap();
    await_totals(&job, &orders);
    server.script("kill");
    await_status(&job, "unavailable");
    job.checkpoint().unwrap();

    let impatient = options.replace("replicaSet=tiderace", "serverSelectionTimeoutMS=200");
    assert_fails(query(COLUMNS, &impatient, "SELECT * FROM t"), "TR-3006", "check 'hosts'");

    let await_primary = || until(|| server.collection("other").insert_one(doc! {}).run(), Result::is_ok);
    server.script("start");
    await_primary();
    await_totals(&job, &orders);
    server.run("admin", doc! { "replSetStepDown": 1, "force": true });
    await_primary();
    await_totals(&job, &orders);
    assert!(job.job().connectors().iter().all(|(.., status)| !format!("{status:?}").contains("unavailable")));
}

#[test]
fn the_oplog_outruns_a_stopped_job_but_not_an_idle_one() {
    let Some(server) = Server::with(2, "--syncdelay 1") else { return };
    let orders = server.create("orders", false);
    let job = |state: &str| totals(&server.options("orders", false), &server.home.path().join(state));
    let [stopped, idle] = ["stopped", "idle"].map(|state| job(state).start().unwrap());
    await_totals(&stopped, &orders);
    await_totals(&idle, &orders);
    stopped.checkpoint().unwrap();
    crash(stopped);

    let polls =
        || server.run("admin", doc! { "serverStatus": 1 }).get_document("opcounters").unwrap().get_i64("getmore").unwrap();
    let fill = || {
        let reply = server.run("shop", doc! { "insert": "other", "documents": [{ "text": "x".repeat(300_000) }] });
        let before = polls();
        until(polls, |polls| *polls >= before + 2);
        reply.get_timestamp("operationTime").unwrap()
    };

    let first = fill();
    let oplog = server.client.database("local").collection::<Document>("oplog.rs");
    let oldest = || oplog.find_one(doc! {}).run().unwrap().unwrap().get_timestamp("ts").unwrap();
    until(|| (fill(), oldest()), |(_, oldest)| *oldest > first);
    idle.checkpoint().unwrap();
    crash(idle);
    await_totals(&job("idle").start().unwrap(), &orders);
    assert_fails(job("stopped"), "TR-3272", "oplog");

    let early = server.options("orders", false) + ", 'scan.startup.mode' = 'timestamp', 'scan.startup.timestamp-millis' = '1000'";
    assert_fails(query(COLUMNS, &early, "SELECT v FROM t"), "TR-3272", "oplog");
}

#[test]
fn a_server_that_was_restored_stops_an_idle_job() {
    let Some(server) = Server::start() else { return };
    let orders = server.create("orders", false);
    let in_home = |command: &str| {
        assert!(Command::new("sh").args(["-c", command]).current_dir(server.home.path()).status().unwrap().success());
    };
    let start = || {
        server.script("start");
        until(|| server.collection("other").insert_one(doc! {}).run(), Result::is_ok);
    };
    server.script("stop");
    in_home("cp -a mongodb/data backup");
    start();

    let job = || totals(&server.options("orders", false), &server.home.path().join("state"));
    let running = job().start().unwrap();
    await_totals(&running, &orders);
    await_totals(&running, &orders);

    // The job's position moves on to a time without a change of its collection.
    server.collection("other").insert_one(doc! {}).run().unwrap();
    let polls =
        || server.run("admin", doc! { "serverStatus": 1 }).get_document("opcounters").unwrap().get_i64("getmore").unwrap();
    let before = polls();
    until(polls, |polls| *polls >= before + 3);
    running.checkpoint().unwrap();
    crash(running);

    server.script("kill");
    in_home("rm -r mongodb/data && mv backup mongodb/data");
    start();
    assert_fails(job(), "TR-3272", "restored from a backup");
}

#[test]
fn what_cannot_be_followed_stops_the_job() {
    let Some(server) = Server::start() else { return };
    let job = |name: &str| totals(&server.options(name, true), &server.home.path().join(name));
    let follow = |name: &str| {
        let collection = server.create(name, true);
        let running = job(name).start().unwrap();
        await_totals(&running, &collection);
        await_totals(&running, &collection);
        running.checkpoint().unwrap();
        running
    };

    for (name, database, command, text) in [
        ("a", "shop", doc! { "drop": "a" }, "dropped"),
        ("b", "admin", doc! { "renameCollection": "shop.b", "to": "shop.other" }, "renamed"),
        ("c", "admin", doc! { "renameCollection": "shop.other", "to": "shop.c", "dropTarget": true }, "replaced"),
        ("d", "shop", doc! { "dropDatabase": 1 }, "dropped"),
    ] {
        let running = follow(name);
        server.run(database, command);
        await_failure(running, "TR-3273", text);
        assert_fails(job(name), "TR-3273", text);
    }

    server.create("a", true);
    assert_fails(job("a"), "TR-3273", "replaced");

    let running = follow("e");
    server.run("shop", doc! { "collMod": "e", "changeStreamPreAndPostImages": { "enabled": false } });
    server.collection("e").delete_one(doc! {}).run().unwrap();
    await_failure(running, "TR-3272", "image");
    assert_fails(job("e"), "TR-3271", "collMod");
    assert_fails(job("missing"), "TR-3271", "does not exist");

    server.run("shop", doc! { "create": "f", "viewOn": "e" });
    assert_fails(job("f"), "TR-3271", "is a view");
    server.run("shop", doc! { "create": "g", "timeseries": { "timeField": "at" } });
    assert_fails(job("g"), "TR-3271", "is a timeseries");
}

#[test]
fn a_collection_that_was_created_again_is_read_again_on_request() {
    let Some(server) = Server::start() else { return };
    for (name, has_images) in [("full", true), ("upserts", false)] {
        let job = || totals(&server.options(name, has_images), &server.home.path().join(name));
        let old = server.create(name, has_images);
        let running = job().start().unwrap();
        old.insert_one(doc! { "k": 1, "v": 1 }).run().unwrap();
        await_totals(&running, &old);
        running.checkpoint().unwrap();
        old.drop().run().unwrap();
        await_failure(running, "TR-3273", "dropped");

        let new = server.create(name, has_images);
        new.insert_one(doc! { "k": 2, "v": 2 }).run().unwrap();
        assert_fails(job(), "TR-3273", "replaced");

        // The second start resumes with the new collection.
        for _ in 0..2 {
            let running = job().setting("resync.t", "1").start().unwrap();
            await_totals(&running, &new);
            await_totals(&running, &new);
            running.checkpoint().unwrap();
            crash(running);
        }
    }
}
