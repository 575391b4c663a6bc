//! The connector `jdbc`.

mod commits;
mod exactly_once;
mod jobs;
#[path = "../../../../../tests/it/worker_connectors/proxy.rs"]
mod proxy;
#[path = "../../../../../tests/it/worker_connectors/refusal_suite.rs"]
mod refusal_suite;
mod refused;
#[path = "../../../../../tests/it/worker_connectors/sink_suite.rs"]
mod sink_suite;

use crate::server::Server;

/// With the user `writer`, and defaults that a sink must not depend on.
fn start() -> Option<Server> {
    let server = Server::start()?;
    server.sql(
        "ALTER DATABASE shop CHARACTER SET utf8mb4;
         CREATE USER writer IDENTIFIED BY 'secret'; GRANT SELECT, INSERT, UPDATE, DELETE, CREATE ON shop.* TO writer;
         SET PERSIST sql_mode = '', PERSIST time_zone = '+05:00', PERSIST autocommit = 0, PERSIST init_connect = 'SET NAMES latin1'",
    );
    Some(server)
}

/// Runs statements in the database `shop`.
#[track_caller]
fn shop(server: &Server, statements: &str) -> Vec<String> {
    server.sql(&format!("USE shop; SET autocommit = 1, time_zone = '+00:00'; {statements}"))
}
