//! Jobs whose server goes away, refuses writes or loses data.

use crate::job::{add, assert_fails, await_status, builder, totals, while_running, with_checkpoints};
use crate::server::{Server, until};

#[test]
fn the_sink_reports_each_outage_and_then_catches_up() {
    let server = Server::start();
    let gone = Server::start();
    gone.script("kill");

    let job = with_checkpoints(&totals(&server.options()), server.home.path()).start().unwrap();
    let mut total = 0;
    let mut catch_up = || {
        total += 1;
        while_running(&job, || server.get("t:1") == total.to_string());
        while_running(&job, || job.job().connectors().iter().all(|(.., status)| status.waits_for.is_none()));
    };

    add(&job, 1, 1);
    catch_up();

    for (begin, status, end) in [
        ("CONFIG SET maxmemory 1", "OOM", "CONFIG SET maxmemory 0"),
        ("CONFIG SET min-replicas-to-write 1", "NOREPLICAS", "CONFIG SET min-replicas-to-write 0"),
        (&format!("REPLICAOF 127.0.0.1 {}", gone.port), "is a replica", "REPLICAOF NO ONE"),
    ] {
        server.run(begin);
        add(&job, 1, 1);
        await_status(&job, status);
        server.run(end);
        catch_up();
    }

    server.script("stop");
    add(&job, 1, 1);
    await_status(&job, &format!("Redis at 127.0.0.1:{}", server.port));
    server.script("start");
    catch_up();

    // An abort ends the wait for a silent server, and the outbox keeps the rows.
    server.run("CLIENT PAUSE 600000 WRITE");
    add(&job, 1, 1);
    while_running(&job, || server.query::<String>("INFO clients").contains("blocked_clients:1"));
    await_status(&job, "a response");
    job.abort();
    job.wait().unwrap();
    drop(job);

    let impatient = builder(&totals(&format!("{}, 'connection.timeout' = '100 ms'", server.options())));
    assert_fails(impatient.start().and_then(|job| Ok(job.wait()?)), "TR-3007", "is unavailable");

    server.run("CLIENT UNPAUSE");
    let job = with_checkpoints(&totals(&server.options()), server.home.path()).start().unwrap();
    while_running(&job, || server.get("t:1") == "6");
}

#[test]
fn retries_can_be_limited_and_a_closed_idle_connection_is_not_one() {
    let server = Server::start();
    let job = builder(&totals(&format!("{}, 'sink.max-retries' = '0'", server.options()))).start().unwrap();
    for total in ["1", "2"] {
        add(&job, 1, 1);
        while_running(&job, || server.get("t:1") == total);
        server.run("CLIENT KILL TYPE normal");
    }

    server.script("kill");
    add(&job, 1, 1);
    assert_fails(job.finish(), "TR-3007", "is unavailable");
}

#[test]
fn an_idle_job_notices_an_emptied_database_and_resumes_only_with_consent() {
    let server = Server::start();
    let start = |options: &str| with_checkpoints(&totals(&(server.options() + options)), server.home.path()).start();
    let job = start("").unwrap();
    for total in ["1", "2"] {
        add(&job, 1, 1);
        while_running(&job, || server.get("t:1") == total);
    }

    server.run("FLUSHALL");
    until("the failure", || job.is_finished());
    assert_fails(job.wait(), "TR-3274", "has lost rows");
    drop(job);

    let refusal = |options: &str| format!("{:?}", start(options).and_then(|job| Ok(job.wait()?)).unwrap_err());
    let accepting: String = refusal("").rsplit_once(", set").unwrap().1.split_inclusive('\'').take(4).collect();
    let accepting = format!(",{accepting}");
    let job = start(&accepting).unwrap();
    add(&job, 1, 1);
    while_running(&job, || server.get("t:1") == "3");
    job.stop().unwrap();
    drop(job);
    server.run("FLUSHALL");
    assert!(refusal(&accepting).contains("has lost rows"), "a second loss");

    for (options, total) in [(", 'sink.allow-data-loss' = 'true'", "4"), ("", "5")] {
        let job = start(options).unwrap();
        add(&job, 1, 1);
        while_running(&job, || server.get("t:1") == total);
        job.stop().unwrap();
    }
}

#[test]
fn a_job_without_checkpoints_notices_a_restart_from_an_old_snapshot() {
    let server = Server::with("--appendonly no");
    let job = builder(&totals(&server.options())).start().unwrap();
    for (total, then) in [("1", "SAVE"), ("2", "PING"), ("3", "PING")] {
        add(&job, 1, 1);
        while_running(&job, || server.get("t:1") == total);
        server.run(then);
    }
    server.script("restart --appendonly no");
    assert_fails(job.finish(), "TR-3274", "ends at checkpoint 1");
}

#[test]
fn a_server_that_may_evict_the_keys_is_refused() {
    let server = Server::start();
    let finish = |options: &str| builder(&totals(&(server.options() + options))).start().and_then(|job| Ok(job.finish()?));
    server.run("CONFIG SET maxmemory-policy volatile-lru");
    finish("").unwrap();
    assert_fails(finish(", ttl = '1 h'"), "TR-3270", "volatile-lru may evict");
    server.run("CONFIG SET maxmemory-policy allkeys-lru");
    assert_fails(finish(""), "TR-3270", "allkeys-lru may evict");
    finish(", 'sink.allow-data-loss' = 'true'").unwrap();
}
