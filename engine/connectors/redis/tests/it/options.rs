//! Tables that are refused before anything is read or written.

use crate::job::{assert_fails, look_up, run};
use crate::server::Server;

const COLUMNS: &str = "id INT PRIMARY KEY NOT ENFORCED, v INT";

#[test]
fn unusable_sinks_are_refused() {
    let server = Server::start();
    let insert = |columns: &str, options: &str| {
        run(&format!("CREATE TABLE r ({columns}) WITH ({}, {options}); INSERT INTO r (id) VALUES (1);", server.options()))
    };
    for (options, code, text) in [
        ("'data-type' = 'list'", "TR-3003", "increments are not supported"),
        ("'data-type' = 'string'", "TR-3004", "'format' is missing"),
        ("'data-type' = 'hash', format = 'json'", "TR-3003", "does not apply"),
        ("format = 'debezium-json'", "TR-3003", "one of json, csv, raw"),
        ("format = 'raw', ttl = '0 s'", "TR-3003", "between 1 ms"),
        ("format = 'raw', 'key-prefix' = '__tiderace:'", "TR-3003", "reserved"),
        ("format = 'raw', 'ssl.ca' = 'ca.pem'", "TR-3003", "rediss://"),
        ("format = 'raw', 'sentinel.password' = 'x'", "TR-3003", "no effect"),
        ("format = 'raw', 'lookup.cache' = 'PARTIAL'", "TR-3003", "no effect"),
        ("format = 'raw', 'value.format' = 'json'", "TR-3002", "unknown option"),
    ] {
        assert_fails(insert(COLUMNS, options), code, text);
    }

    for (columns, text) in [
        ("id INT, v INT", "requires a primary key"),
        ("id DOUBLE PRIMARY KEY NOT ENFORCED, v INT", "cannot be part of a Redis key"),
        ("id INT PRIMARY KEY NOT ENFORCED", "needs a column"),
        ("id INT PRIMARY KEY NOT ENFORCED, v INT, w INT", "exactly one column"),
        ("id INT PRIMARY KEY NOT ENFORCED, v ARRAY<INT>", "'format' = 'json'"),
    ] {
        assert_fails(insert(columns, "format = 'raw'"), "TR-3005", text);
    }

    assert_eq!(server.query::<i64>("DBSIZE"), 0);
}

#[test]
fn only_lookups_by_the_whole_key_can_read() {
    let server = Server::start();
    let table = |options: &str| format!("({COLUMNS}) WITH ({}, format = 'raw' {options})", server.options());
    for select in ["v", "r.id"] {
        assert_fails(look_up(&table(""), 1, select, "r.v = s.id"), "Unsupported", "whole primary key");
    }
    assert_fails(run(&format!("CREATE TABLE r {}; SELECT * FROM r;", table(""))), "Unsupported", "whole primary key");
    assert_fails(look_up(&table(", 'lookup.cache' = 'FULL'"), 1, "v", "r.id = s.id"), "TR-", "cannot load all rows");
}
