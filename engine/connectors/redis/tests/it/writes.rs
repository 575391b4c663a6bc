//! What jobs leave in Redis.

use std::collections::BTreeMap;

use crate::job::{INPUT, add, assert_fails, builder, look_up, run, totals, while_running, with_checkpoints};
use crate::server::Server;

#[test]
fn a_row_replaces_the_whole_value_and_a_delete_removes_the_key() {
    let server = Server::start();
    server.run("RPUSH h:1 x; HSET j:1 x y; SET r:1 x EX 9999; SET other x");

    let table = |name: &str, options: &str| {
        format!(
            "CREATE TABLE {name} (k INT PRIMARY KEY NOT ENFORCED, v BIGINT) WITH ({}, 'key-prefix' = '{name}:', {options});
             INSERT INTO {name} SELECT k, NULLIF(sum(v), 3) FROM t GROUP BY k HAVING sum(v) <> 0;",
            server.options()
        )
    };

    let tables = [
        table("h", "'data-type' = 'hash', ttl = '1 d'"),
        table("j", "format = 'json', ttl = '1 d'"),
        table("r", "format = 'raw'"),
    ];

    let job = builder(&format!("{INPUT} {}", tables.concat())).start().unwrap();
    add(&job, 1, 5);
    while_running(&job, || server.query::<String>("TYPE h:1") == "hash" && server.query::<String>("TYPE j:1") == "string");

    let values = || [server.hash("h:1"), server.get("j:1"), server.get("r:1")];
    while_running(&job, || values() == ["k=1 v=5", r#"{"v":5}"#, "5"]);
    assert_eq!(server.query::<i64>("TTL r:1"), -1);

    server.run("PERSIST h:1; PERSIST j:1");
    add(&job, 1, -2);
    while_running(&job, || values() == ["k=1", r#"{"v":null}"#, ""]);
    assert!(["TTL h:1", "TTL j:1"].iter().all(|command| (43_200..=86_400).contains(&server.query::<i64>(command))));

    add(&job, 1, -3);
    job.finish().unwrap();
    assert_eq!(server.keys("*"), ["other"]);
}

#[test]
fn lookups_read_what_the_sink_writes() {
    let server = Server::start();
    for options in ["'data-type' = 'hash'", "format = 'json'", "format = 'csv', 'csv.null-literal' = '-'"] {
        let table = format!(
            "(id INT, region STRING, b BYTES, t STRING, d DECIMAL(9, 2), f DOUBLE, ok BOOLEAN, ts TIMESTAMP(6), dt DATE,
              PRIMARY KEY (region, id) NOT ENFORCED) WITH ({}, {options})",
            server.options()
        );

        run(&format!(
            "CREATE TABLE r {table}; INSERT INTO r VALUES
               (1, 'a:b', X'00FF0D0A', 'é,\"\r\n', 1.50, 0.1, true, TIMESTAMP '2024-02-29 01:02:03.000004', DATE '1969-12-31'),
               (2, 'a:b', NULL, NULL, NULL, NULL, NULL, NULL, NULL);"
        ))
        .unwrap();

        assert_eq!(server.keys("*"), [r"a\:b:1", r"a\:b:2"]);
        for region in ["CASE WHEN s.id > 0 THEN 'a:b' END", "'a:b'"] {
            assert_eq!(
                look_up(&table, 3, "r.*", &format!("r.id = s.id AND r.region = {region}")).unwrap(),
                [
                    "1|a:b|00ff0d0a|é,\"\r\n|1.50|0.1|true|2024-02-29T01:02:03.000004|1969-12-31",
                    "2|a:b|NULL|NULL|NULL|NULL|NULL|NULL|NULL"
                ],
                "{options}"
            );
        }
    }
}

#[test]
fn rows_that_cannot_be_stored_follow_on_error() {
    let server = Server::start();
    for (row, text) in [("'__tiderace:x', 'v'", "reserved"), ("CAST(NULL AS STRING), 'v'", "TR-2000")] {
        let insert = |policy: &str| {
            run(&format!(
                "SET 'on_error' = '{policy}'; CREATE TABLE r (k STRING PRIMARY KEY NOT ENFORCED, v STRING) WITH ({}, format = 'raw');
                 INSERT INTO r VALUES ({row}), ('good', '');",
                server.options()
            ))
        };

        server.run("FLUSHALL");
        insert("skip").unwrap();
        assert_eq!(server.keys("*"), ["good"]);
        assert_fails(insert("fail"), "TR-", text);
    }
}

#[test]
fn crashes_and_rescales_leave_the_batch_answer() {
    let server = Server::start();
    let input = server.home.path().join("in");
    let mut sums = BTreeMap::<String, i64>::new();
    std::fs::create_dir(&input).unwrap();

    let files = format!("'filesystem', path = '{}', format = 'csv', 'source.monitor-interval' = '20 ms'", input.display());
    let sql = totals(&server.options()).replace("'memory'", &files);
    for (round, cores) in (1..).zip([2, 2, 3, 1, 2]) {
        let changes = (0..3000).map(|k| (k, (k * round + round) % 3 - 1)).chain([(-round, 1)]);
        for (k, v) in changes.clone() {
            *sums.entry(format!("t:{k}")).or_default() += v;
        }
        std::fs::write(input.join(format!("{round}.csv")), changes.map(|(k, v)| format!("{k},{v}\n")).collect::<String>())
            .unwrap();
        let job = with_checkpoints(&sql, server.home.path()).cores(cores).start().unwrap();
        while_running(&job, || !server.get(&format!("t:-{round}")).is_empty());
        job.abort();
        job.wait().unwrap();
    }

    sums.retain(|_, sum| *sum != 0);
    let job = with_checkpoints(&sql, server.home.path()).start().unwrap();
    while_running(&job, || {
        let keys = server.keys("t:*");
        let values: Vec<Option<i64>> = server.query(&format!("MGET {}", keys.join(" ")));
        keys.iter().eq(sums.keys()) && values.iter().flatten().eq(sums.values())
    });

    job.stop().unwrap();
}

#[test]
fn the_example_counts_orders_by_country() {
    let server = Server::start();
    let example = include_str!("../../../../../examples/orders-with-redis.sql");
    let commands = example.lines().filter_map(|line| line.strip_prefix("--   redis-cli "));
    for command in commands {
        server.run(command);
    }
    builder(example).variable("redis", server.url()).start().unwrap().wait().unwrap();

    let totals: Vec<_> = server.keys("country:*").iter().map(|key| server.hash(key)).collect();
    assert_eq!(totals, ["country=NO orders=250", "country=PT orders=250", "country=unknown orders=500"]);
}
