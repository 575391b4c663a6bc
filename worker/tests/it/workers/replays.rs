//! Edits that read their history again: the keyed targets must equal those of the new SQL from the start.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::Stdio;

use super::database_loads::captured;
use super::database_tables::{await_rows, in_database};
use super::databases::{Server, in_lake};
use super::kafka::Broker;
use super::{holds, until};
use crate::commands::{assert_refused, command, stdout};
use crate::savepoints::{Running, Site};

const KEYS: u64 = 7;

/// Writes these IDs to the table `t` in one transaction.
fn send(site: &Site, table: &str, Range { start, end }: Range<u64>) {
    let numbers = format!(
        "CREATE TABLE s (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '0', 'fields.id.kind' = 'sequence',
           'fields.id.start' = '{start}', 'fields.id.end' = '{}');",
        end - 1
    );
    site.write_sql("send", &format!("{numbers} CREATE TABLE t (id BIGINT) WITH ({table}); INSERT INTO t SELECT id FROM s;"));
    stdout(site, &["run", "send.sql", "--cores", "1", "--checkpoint-dir", &format!("sent-{start}")]);
}

fn topic(broker: &Broker, prefix: &str, name: &str) -> String {
    format!(
        "'{prefix}connector' = 'kafka', '{prefix}topic' = '{name}', '{prefix}format' = 'json',
         '{prefix}properties.bootstrap.servers' = '127.0.0.1:{}'",
        broker.port
    )
}

fn delete_records(broker: &mut Broker, site: &Site, topic: &str) {
    let partitions = Vec::from_iter((0..6).map(|at| serde_json::json!({"topic": topic, "partition": at, "offset": -1})));
    std::fs::write(site.path("offsets.json"), serde_json::json!({"version": 1, "partitions": partitions}).to_string()).unwrap();
    let tool = format!("DeleteRecordsCommand --offset-json-file {}", site.path("offsets.json").display());
    assert!(broker.tool(&tool, Stdio::null()).wait().unwrap().success());
}

/// Writes a job over the table `events`: an aggregate and an expression for keyed targets, and a copy that only appends.
fn write_job(site: &Site, name: &str, events: &str, aggregate: &str, expression: &str) {
    let keyed = |name| {
        format!(
            "CREATE TABLE {name} (id BIGINT, v BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH (connector = 'delta', 'table-path' = '{name}');"
        )
    };
    let sql = format!(
        "{events} {} {}
         CREATE TABLE copies (id BIGINT) WITH (connector = 'filesystem', path = 'out/copies', format = 'csv');
         INSERT INTO copies SELECT id FROM events;
         INSERT INTO totals SELECT id % {KEYS}, {aggregate} FROM events GROUP BY id % {KEYS};
         INSERT INTO masked SELECT id, {expression} FROM events;",
        keyed("totals"),
        keyed("masked"),
    );
    site.write_sql(name, &sql);
}

fn write_jobs(site: &Site, events: &str) {
    write_job(site, "old", events, "count(*)", "id");
    write_job(site, "new", events, "sum(id)", "-id");
}

#[track_caller]
fn await_id(site: &Site, job: &mut Running, id: u64) {
    job.until("the last ID", || site.copies("out").contains(&id));
}

/// The targets of the new job, for the IDs that it has copied. These must be `ids`.
#[track_caller]
fn await_new_rows(site: &Site, job: &mut Running, ids: Range<u64>) {
    await_rows(job, &Vec::from_iter(ids.clone().map(|id| id.to_string())), || {
        site.copies("out").iter().map(u64::to_string).collect()
    });

    let mut sums = BTreeMap::<u64, u64>::new();
    for id in ids.clone() {
        *sums.entry(id % KEYS).or_default() += id;
    }
    await_rows(job, &Vec::from_iter(sums.iter().map(|(key, sum)| format!("{key}|{sum}"))), || in_lake(site, "totals", "id, v"));
    await_rows(job, &Vec::from_iter(ids.map(|id| format!("{id}|-{id}"))), || in_lake(site, "masked", "id, v"));
}

/// A file that is there only while the side job runs or is joined in.
fn is_replaying(site: &Site) -> bool {
    crate::savepoints::files_in(&site.path("state")).iter().any(|path| path.to_string_lossy().contains("/replay/"))
}

#[test]
fn a_topic_is_replayed_from_where_the_job_began_with_a_kill_in_each_step() {
    let mut broker = Broker::start();
    broker.create_topics(["one", "three"]);

    for (name, workers) in [("one", [1, 1]), ("three", [2, 3])] {
        let site = Site::new();
        let topic = topic(&broker, "", name);
        let transactional = format!("{topic}, 'sink.delivery-guarantee' = 'exactly-once', 'sink.partitioner' = 'round-robin'");
        let start = |job: &str, workers: u16, flags: &str| {
            site.start(&format!("run {job}.sql --checkpoint-dir state --cores 1 --workers {workers}{flags}"))
        };

        // The job never sees the first IDs.
        send(&site, &transactional, 1..100);
        write_jobs(&site, &format!("CREATE TABLE events (id BIGINT) WITH ({topic}, 'scan.startup.mode' = 'latest-offset');"));
        let mut job = start("old", workers[0], "");
        job.until("a position", || command(&site, &["inspect", "state", "state"]).rows.contains("offset"));
        send(&site, &transactional, 100..600);
        await_rows(&mut job, &["500"], || vec![site.copies("out").len().to_string()]);

        let preview = command(&site, &["diff", "state", "new.sql", "--rows", "--replay"]);
        let lines = ["copies: not edited", "masked: 0 added, 0 removed, 500 changed", "totals: 0 added, 0 removed, 7 changed"];
        assert!(preview.exit == 0 && lines.iter().all(|line| preview.rows.contains(line)), "{}{}", preview.rows, preview.notes);
        job.stop();

        send(&site, &transactional, 600..700);
        start("new", workers[1], "").fails_with(&["TR-4002", "--replay"]);

        let job = start("new", workers[1], " --replay");
        until("the side job", || holds(is_replaying(&site) || site.copies("out").len() > 500, job.notes()));
        drop(job);
        let job = start("new", workers[1], " --replay");
        until("the start", || holds(job.notes().contains("resuming"), job.notes()));
        drop(job);

        let mut job = start("new", workers[1], " --replay");
        send(&site, &transactional, 700..800);
        await_new_rows(&site, &mut job, 100..800);
        let verified = stdout(&site, &["verify", "new.sql", "masked", "--checkpoint-dir", "state"]);
        assert!(verified.contains(r#""status":"equal""#) && verified.contains(r#""rows":700"#), "{verified}");

        delete_records(&mut broker, &site, name);
        assert_refused(&command(&site, &["diff", "state", "old.sql", "--replay"]), "TR-4016");
        job.stop();
        start("old", workers[1], " --replay").fails_with(&["TR-4016"]);

        let mut job = start("new", workers[1], "");
        send(&site, &transactional, 800..900);
        await_new_rows(&site, &mut job, 100..900);
        job.stop();
    }
}

#[test]
fn a_lake_table_is_replayed_up_to_the_checkpoint() {
    let site = Site::new();
    let table = "connector = 'delta', 'table-path' = 'events'";
    write_jobs(
        &site,
        &format!("CREATE TABLE events (id BIGINT) WITH ({table}, mode = 'streaming', 'updateCheckIntervalMillis' = '50');"),
    );

    send(&site, table, 1..100);
    let mut job = site.start("run old.sql --checkpoint-dir state --cores 2");
    await_id(&site, &mut job, 99);
    send(&site, table, 100..200);
    await_id(&site, &mut job, 199);
    job.stop();

    send(&site, table, 200..300);
    await_new_rows(&site, &mut site.start("run new.sql --checkpoint-dir state --cores 1 --replay"), 1..300);
}

#[test]
fn an_archive_has_the_history_that_its_topic_has_lost() {
    let mut broker = Broker::start();
    broker.create_topics(["events"]);
    let site = Site::new();
    let plain = topic(&broker, "", "events");
    let spread = format!("{plain}, 'sink.partitioner' = 'round-robin'");
    let archive = |least: u64| {
        let sql = format!(
            "CREATE TABLE t (id BIGINT, part INT METADATA FROM 'partition', off BIGINT METADATA FROM 'offset')
               WITH ({plain}, 'scan.startup.mode' = 'earliest-offset', 'scan.bounded.mode' = 'latest-offset');
             CREATE TABLE a (id BIGINT, part INT, off BIGINT) WITH (connector = 'filesystem', path = 'archive', format = 'parquet');
             INSERT INTO a SELECT * FROM t WHERE id >= {least};"
        );
        site.write_sql("archive", &sql);
        stdout(&site, &["run", "archive.sql", "--cores", "1"]);
    };
    write_jobs(
        &site,
        &format!(
            "CREATE TABLE events (id BIGINT, part INT, off BIGINT) WITH (connector = 'hybrid', 'source-identifiers' = 'old,live',
               'switch.offset-columns' = 'part,off', 'old.connector' = 'filesystem', 'old.path' = 'archive', 'old.format' = 'parquet', {});",
            topic(&broker, "live.", "events")
        ),
    );

    send(&site, &spread, 1..100);
    archive(1);
    send(&site, &spread, 100..200);
    let mut job = site.start("run old.sql --checkpoint-dir state --cores 2");
    await_rows(&mut job, &["199"], || vec![site.copies("out").len().to_string()]);
    job.stop();

    archive(100);
    delete_records(&mut broker, &site, "events");
    // The archive is ahead of the checkpoint.
    send(&site, &spread, 200..300);
    archive(200);
    await_new_rows(&site, &mut site.start("run new.sql --checkpoint-dir state --cores 2 --replay"), 1..300);
}

#[test]
fn an_edit_over_captured_changes_reaches_old_rows_unless_the_target_is_shared() {
    let server = Server::postgres();
    let Server::Postgres(postgres) = &server else { unreachable!() };
    let site = Site::new();
    server.sql("CREATE TABLE t (id INT PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 1001), (2, 1002)");
    server.sql_in("copy", "CREATE TABLE users (id INT PRIMARY KEY, v INT)");
    let write = |name: &str, query: &str| {
        let source = captured(&server, &format!(", 'slot.name' = '{name}'"));
        let sql = format!(
            "{source} CREATE TABLE users (id INT PRIMARY KEY NOT ENFORCED, v INT) WITH (connector = 'jdbc', 'table-name' = 'users',
               url = 'jdbc:postgresql://127.0.0.1:{}/copy', username = 'cdc', password = 'secret');
             INSERT INTO users SELECT {query} FROM t;",
            postgres.port
        );
        site.write_sql(name, &sql);
    };
    let start = |name: &str| site.start(&format!("run {name}.sql --checkpoint-dir {name} --cores 2"));
    let rows = || in_database(&server, "users", "*");

    write("job", "id, v");
    let mut job = start("job");
    await_rows(&mut job, &["1|1001", "2|1002"], rows);
    job.stop();

    server.sql("DELETE FROM t WHERE id = 2; INSERT INTO t VALUES (3, 1003)");
    write("job", "id, v % 10");
    let mut job = start("job");
    await_rows(&mut job, &["1|1", "3|3"], rows);
    job.stop();

    write("other", "id + 10, v");
    let mut other = start("other");
    await_rows(&mut other, &["1|1", "3|3", "11|1001", "13|1003"], rows);
    other.stop();

    write("job", "id, -v");
    server.sql("INSERT INTO t VALUES (4, 1004)");
    let mut job = start("job");
    await_rows(&mut job, &["1|1", "3|3", "4|-1004", "11|1001", "13|1003"], rows);
    assert!(job.notes().contains("another job has written to the target"), "{}", job.notes());
}
