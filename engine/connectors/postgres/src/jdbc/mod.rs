//! The connector `jdbc` with a PostgreSQL URL: Flink's DDL, without Java.

mod block;
mod group;
mod ledger;
mod lookup;
mod ordered;
mod refusals;
mod sink;
mod source;
mod url;

use tiderace_base::error::Result;
use tiderace_connect::connect::OptionType::{Choice, Duration, Integer, Text};
use tiderace_connect::connect::{ConnectorSpec, OptionSpec, TableSpec};

use crate::server::Server;
use crate::{check_refused, optional, refused, required, values};

pub const SPEC: ConnectorSpec = ConnectorSpec {
    name: "jdbc",
    doc: "A table in PostgreSQL: written by inserts or upserts, looked up, or read once.",
    options: OPTIONS,
    takes_format: false,
    takes_partitions: false,
    source: Some(source::plan),
    sink: Some(sink::plan),
    metadata: &[],
};

const DRIVERS: &[&str] = &["org.postgresql.Driver"];
const GUARANTEES: &[&str] = &["exactly-once", "at-least-once"];

const OPTIONS: &[OptionSpec] = &[
    required(
        "url",
        "`jdbc:postgresql://host:port/database`, perhaps with `?sslmode=…&sslrootcert=…&sslcert=…&sslkey=…&currentSchema=…`.",
    ),
    required("table-name", "The table as SQL names it: `orders`, `shop.\"Orders\"`."),
    optional("username", Text, "", "The role, unless the URL has `user`."),
    optional("password", Text, "", "Its password."),
    optional("driver", Choice(DRIVERS), "org.postgresql.Driver", "The kind of server; no class is loaded."),
    optional("connection.max-retry-timeout", Duration, "30 s", "For connecting and logging in."),
    optional(
        "sink.delivery-guarantee",
        Choice(GUARANTEES),
        "",
        "Left out: exactly once if the job has checkpoints and no `sink.buffer-flush` option is set.",
    ),
    optional(
        "sink.commit-table",
        Text,
        "",
        "Where an exactly-once sink notes its last checkpoint; `tiderace_commits` beside the table when left out.",
    ),
    optional(
        refusals::DEAD_LETTER_TABLE,
        Text,
        "",
        "A table of the same database for rows that it refuses; created if it is missing.",
    ),
    optional("sink.buffer-flush.max-rows", Integer, "0", "At least once: writes as soon as so many rows wait; 0: at 4 MiB."),
    optional("sink.buffer-flush.interval", Duration, "1 s", "At least once: the longest that rows wait; 0: until a checkpoint."),
    optional("sink.max-retries", Integer, "", "How often a server that is away is tried again; without end when left out."),
    refused("sink.parallelism", "Refused: every core runs every stage."),
    refused("scan.partition.*", "Refused: one query reads the table, so that all rows are of one moment."),
    refused("scan.fetch-size", "Refused: rows are streamed."),
    refused("scan.auto-commit", "Refused: rows are streamed."),
];

/// The address may change: the commit table identifies the database.
pub const RUNTIME_OPTIONS: &[&str] =
    &["url", "username", "password", "driver", "connection.max-retry-timeout", "sink.max-retries", refusals::DEAD_LETTER_TABLE];

/// Settings shared by source and sink: the server, and the table's name there.
fn address(table: &TableSpec<'_>) -> Result<(Server, String)> {
    let server = url::server(table.options)?;
    check_refused(table.options, OPTIONS)?;
    table.options.choice("driver", DRIVERS)?;
    values::check(&table.physical)?;
    Ok((server, table.options.required("table-name")?.to_owned()))
}
