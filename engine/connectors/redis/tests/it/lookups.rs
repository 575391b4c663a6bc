//! Lookups of what another program has written.

use crate::job::{INPUT, add, assert_fails, await_status, builder, look_up, rows, while_running};
use crate::server::Server;

const HASH: &str = "'data-type' = 'hash'";
const BY_ID: &str = "r.id = s.id";

fn people(server: &Server, options: &str) -> String {
    format!("(name STRING, id INT PRIMARY KEY NOT ENFORCED, age INT) WITH ({}, 'key-prefix' = 'p:', {options})", server.options())
}

#[test]
fn a_hash_may_lack_fields_or_have_more_and_its_key_fills_the_key_column() {
    let server = Server::start();
    server.run("HSET p:1 name Ann age 30 city Oslo; HSET p:2 name '' id 9; HSET p:3 city Rome; HSET p:4 age 1; PEXPIREAT p:4 1");
    let select = |columns| look_up(&people(&server, HASH), 5, columns, BY_ID).unwrap();
    assert_eq!(select("r.id, name, age"), ["1|Ann|30", "2||NULL", "3|NULL|NULL"]);
    assert_eq!(select("age"), ["30", "NULL", "NULL"]);
    assert_eq!(select("s.id"), ["1", "2", "3"]);
    assert_eq!(look_up(&people(&server, HASH), 40, "s.id", "r.id = s.id % 2 + 1 AND r.age = s.id").unwrap(), ["30"]);
}

#[test]
fn a_wrong_type_or_value_is_a_bad_row_and_not_a_miss() {
    let server = Server::start();
    let hash = (HASH, "HSET p:2 age 5");
    let json = ("format = 'json'", r#"SET p:2 {"age":5}"#);
    for ((options, good), bad, code) in [
        (hash, "SET p:1 private", "TR-3100"),
        (hash, "HSET p:1 name a age private", "TR-3105"),
        (hash, "HSET p:1 age 99999999999", "TR-3106"),
        (json, "RPUSH p:1 private", "TR-3100"),
        (json, "SET p:1 private", "TR-3100"),
        (json, "SET p:1 ''", "TR-3100"),
        (json, r#"SET p:1 [{"age":1},{"age":2}]"#, "TR-3100"),
        (("format = 'csv', 'csv.null-literal' = '-'", "SET p:2 -,5"), "SET p:1 a,private", "TR-3105"),
    ] {
        server.run(&format!("FLUSHALL; {good}; {bad}"));
        let select = |options: &str| look_up(&people(&server, options), 3, "r.id, name, age", BY_ID);
        assert!(!assert_fails(select(options), code, "prefix 'p:'").contains("private"));
        assert_eq!(select(&format!("{options}, on_error = 'skip'")).unwrap(), ["2|NULL|5"], "{bad}");
    }
}

#[test]
fn the_key_of_a_bad_value_reaches_the_dead_letters_of_the_job() {
    let server = Server::start();
    server.run("HSET p:1 age old; HSET p:2 age 5; SET p:3 text");

    let sql = format!(
        "SET 'on_error' = 'dead_letter(bad)'; {INPUT} CREATE TABLE r {};
         CREATE TABLE bad (origin STRING, `position` BIGINT, code STRING, message STRING, `raw` STRING PRIMARY KEY NOT ENFORCED)
           WITH ({}, {HASH}, 'key-prefix' = 'bad:');
         CREATE MATERIALIZED VIEW joined AS SELECT k, age FROM t LEFT JOIN r FOR SYSTEM_TIME AS OF t.pt ON r.id = t.k;",
        people(&server, HASH),
        server.options()
    );

    let job = builder(&sql).start().unwrap();
    for k in 1..=4 {
        add(&job, k, 0);
    }

    job.finish().unwrap();
    assert_eq!(rows(&job), ["1|NULL", "2|5", "3|NULL", "4|NULL"]);
    assert_eq!(server.keys("bad:*"), ["bad:p:1", "bad:p:3"]);
    assert_eq!(server.query::<String>("HGET bad:p:1 code"), "TR-3105");
}

#[test]
fn many_keys_are_pipelined() {
    let server = Server::start();
    server.run(&(1..=5000).fold("MSET".to_owned(), |command, id| command + &format!(" p:{} n,{id}", 2 * id)));
    let found = look_up(&people(&server, "format = 'csv'"), 10_000, "count(*) AS n, sum(r.id - 2 * age) AS wrong", BY_ID);
    assert_eq!(found.unwrap(), ["5000|0"]);
    let stats: String = server.query("INFO stats");
    let reads = stats.lines().find_map(|line| line.strip_prefix("total_reads_processed:")).unwrap();
    assert!(reads.parse::<u32>().unwrap() < 1000, "{reads}");
}

#[test]
fn lookups_survive_a_restart_and_full_memory_and_only_a_cache_keeps_old_values() {
    let server = Server::start();
    server.run("HSET p:1 age 1; HSET p:2 age 2");

    let jobs = ["NONE", "PARTIAL"].map(|cache| {
        let table = people(&server, &format!("{HASH}, 'lookup.cache' = '{cache}', 'lookup.max-retries' = '100'"));
        let join = "SELECT v, age FROM t LEFT JOIN r FOR SYSTEM_TIME AS OF t.pt ON r.id = t.k";
        let job = builder(&format!("{INPUT} CREATE TABLE r {table}; CREATE MATERIALIZED VIEW joined AS {join};"));
        let job = job.cores(1).start().unwrap();
        add(&job, 1, 1);
        job.flush().unwrap();
        job
    });

    server.run("HSET p:1 age 7");
    server.script("stop");

    for job in &jobs {
        for k in 1..=3 {
            add(job, k, 2);
        }
        await_status(job, "of 100 of a lookup");
    }

    server.script("start --maxmemory 1");
    for job in &jobs {
        while_running(job, || job.job().connectors().iter().all(|(.., status)| status.waits_for.is_none()));
    }

    let [fresh, cached] = jobs.map(|job| job.finish().map(|_| rows(&job)).unwrap());
    assert_eq!(fresh, ["1|1", "2|2", "2|7", "2|NULL"]);
    assert_eq!(cached, ["1|1", "2|1", "2|2", "2|NULL"]);
}

#[test]
fn the_replies_to_a_batch_are_limited() {
    let server = Server::with("--maxmemory 0 --appendonly no");
    for id in 1..=65 {
        server.run(&format!("SETRANGE p:{id} {} x", 4 << 20));
    }
    assert_fails(look_up(&people(&server, "format = 'csv'"), 65, "age", BY_ID), "LookupTooLarge", "more than 256 MiB");
}
