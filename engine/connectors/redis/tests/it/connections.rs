//! Logins, TLS, Sentinel and Cluster.

use std::process::Command;

use tiderace_engine::Pipeline;
use tiderace_engine::error::Diagnostics;

use crate::job::{add, assert_fails, await_status, builder, look_up, run, totals, while_running, with_checkpoints};
use crate::server::{Server, free_port};

fn table(url: &str, options: &str) -> String {
    format!(
        "(id INT PRIMARY KEY NOT ENFORCED, v INT) WITH (connector = 'redis', url = '{url}', 'data-type' = 'hash', 'key-prefix' = 'user:' {options})"
    )
}

fn write(table: &str) -> Result<Pipeline, Diagnostics> {
    run(&format!("CREATE TABLE r {table}; INSERT INTO r VALUES (1, 2);"))
}

#[track_caller]
fn assert_works(table: &str) {
    write(table).unwrap();
    assert_eq!(look_up(table, 2, "v", "r.id = s.id").unwrap(), ["2"]);
}

#[test]
fn logins_need_only_the_documented_permissions() {
    let server = Server::start();
    let guide = include_str!("../../../../../docs/guide/redis.md");
    server.run(&guide.lines().find(|line| line.starts_with("ACL SETUSER")).unwrap().replace("PASSWORD", "hunter@/2"));
    let url = |login: &str| format!("redis://{login}127.0.0.1:{}/3", server.port);
    assert_works(&table(&url(""), ", password = ''"));
    assert_eq!(["DBSIZE", "SELECT 3; DBSIZE"].map(|commands| server.query::<i64>(commands)), [0, 1]);
    let user = table(&url("tiderace:hunter%40%2F2@"), ", ttl = '1 d'");
    assert_works(&user);
    server.run("ACL SETUSER tiderace -info");
    assert_works(&user);
    server.run("FLUSHALL; ACL SETUSER tiderace -pexpire");
    assert_fails(write(&user), "TR-3270", "NOPERM");
    assert_eq!(server.query::<i64>("SELECT 3; EXISTS user:1"), 0);

    server.run("CONFIG SET requirepass hunter3");
    assert_works(&table(&url(""), ", password = 'hunter3'"));
    assert_fails(write(&table(&url(""), "")), "TR-3270", "requires a login");
    for (url, code) in [(url(":hunter4@"), "TR-3270"), (url("hunter4@"), "TR-3003"), (url(":hunter3@") + "99", "TR-3270")] {
        assert!(!assert_fails(write(&table(&url, "")), code, "").contains("hunter"));
    }
}

#[test]
fn plans_and_checkpoints_hold_no_password() {
    let server = Server::start();
    server.run("CONFIG SET requirepass hunter2");

    let url = format!("redis://:hunter2@127.0.0.1:{}", server.port);
    for options in
        [format!("url = '{url}'"), format!("url = '{}', password = 'hunter2'", server.url()), "url = SECRET 'url'".into()]
    {
        let job = with_checkpoints(&totals(&format!("connector = 'redis', {options}")), server.home.path());
        let job = job.secret("url", &url).start().unwrap();
        add(&job, 1, 1);
        job.checkpoint().unwrap();
        job.stop().unwrap();
        assert!(!format!("{} {:?}", job.explain(), job.plan().graph.sinks()).contains("hunter"));
        let found = Command::new("grep").args(["-r", "hunter", "state"]).current_dir(&server.home).output().unwrap();
        assert_eq!(found.status.code(), Some(1), "{found:?}");
    }
}

#[test]
fn tls_checks_the_server_and_presents_a_client_certificate() {
    let server = Server::start();
    let port = free_port();
    let [own, client] = [(); 2].map(|()| rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap());
    let home = server.home.path().display();

    for (name, pem) in
        [("own.crt", own.cert.pem()), ("own.key", own.signing_key.serialize_pem()), ("client.crt", client.cert.pem())]
    {
        std::fs::write(server.home.path().join(name), pem).unwrap();
    }

    server.script(&format!(
        "restart --tls-port {port} --tls-cert-file {home}/own.crt --tls-key-file {home}/own.key --tls-ca-cert-file {home}/client.crt"
    ));

    let url = format!("rediss://127.0.0.1:{port}");
    let ca = format!(", 'ssl.ca' = '{home}/own.crt'");
    let key = client.signing_key.serialize_pem();
    assert_works(&table(&url, &format!("{ca}, 'ssl.certificate' = '{home}/client.crt', 'ssl.private-key' = '{key}'")));
    assert!(write(&table(&url, &ca)).is_err());

    server.run("CONFIG SET tls-auth-clients no");
    assert_works(&table(&url, &ca));
    assert_fails(write(&table(&url, "")), "TR-3270", "UnknownIssuer");
    assert_fails(write(&table(&url.replace("127.0.0.1", "localhost"), &ca)), "TR-3270", "not valid for name");
    assert_fails(write(&table(&url, &ca.replace("own", "none"))), "TR-3270", "cannot read the file of 'ssl.ca'");
    assert_fails(write(&table(&url.replace("rediss", "redis"), "")), "TR-", "rediss://");
}

#[test]
fn a_cluster_is_refused_by_name() {
    let server = Server::with(&format!("--cluster-enabled yes --cluster-port {}", free_port()));
    let one = table(&server.url(), "");
    let several = table(&format!("{},127.0.0.1:{}", server.url(), server.port), "");
    assert_fails(write(&one), "TR-3270", "Redis Cluster is not supported");
    assert_fails(look_up(&one, 1, "v", "r.id = s.id"), "TR-3270", "Redis Cluster is not supported");
    assert_fails(write(&several), "TR-3003", "Redis Cluster is not supported");
}

/// The test promotes the replica itself, because Sentinel's own elections depend on timers.
#[test]
fn a_failover_is_followed_and_unreplicated_rows_are_sent_again() {
    let [old, new] = [(); 2].map(|()| Server::with("--repl-diskless-sync-delay 0 --appendonly no"));
    let [gone, sentinel] = [(); 2].map(|()| Server::with("--sentinel"));
    gone.script("kill");

    let url = format!("{},127.0.0.1:{}", gone.url(), sentinel.port);
    let master = ", 'sentinel.master' = 'main'";
    assert_fails(write(&table(&sentinel.url(), "")), "TR-3270", "it is a Sentinel");
    assert_fails(write(&table(&sentinel.url(), master)), "TR-3007", "does not monitor");

    sentinel.run(&format!("SENTINEL MONITOR main 127.0.0.1 {} 2", old.port));
    assert_works(&table(&url, master));

    new.run(&format!("REPLICAOF 127.0.0.1 {}", old.port));
    let job =
        builder(&totals(&format!("connector = 'redis', url = '{url}' {master}, 'sink.min-replicas' = '1'"))).start().unwrap();
    add(&job, 1, 1);
    while_running(&job, || {
        old.get("t:1") == "1" && job.job().connectors().iter().all(|(.., status)| status.behind.unwrap_or(0) == 0)
    });
    sentinel.run("SENTINEL REMOVE main");
    new.run("REPLICAOF NO ONE");
    add(&job, 2, 2);

    while_running(&job, || old.get("t:2") == "2");
    await_status(&job, "Redis 'main'");
    old.run(&format!("REPLICAOF 127.0.0.1 {}", new.port));
    sentinel.run(&format!("SENTINEL MONITOR main 127.0.0.1 {} 2", new.port));
    job.finish().unwrap();
    assert_eq!([new.get("t:1"), new.get("t:2")], ["1", "2"]);
}
