//! The options of `mongodb-cdc`, by Flink CDC's names.

use std::time::Duration;

use mongodb::Namespace;
use mongodb::bson::Timestamp;
use tiderace_base::error::Result;
use tiderace_connect::connect::OptionType::{Bool, Choice, Integer, Text};
use tiderace_connect::connect::{OptionSpec, Options, TableSpec};

use crate::client::{SCHEMES, Server};
use crate::decode::Layout;

const MODE: &str = "scan.startup.mode";
const MODES: &[&str] = &["initial", "latest-offset", "timestamp", "snapshot"];
const START_TIME: &str = "scan.startup.timestamp-millis";
const FULL_CHANGELOG: &str = "scan.full-changelog";
const INCREMENTAL: &str = "scan.incremental.snapshot.enabled";
const CHUNK: &str = "batch.size";
const POLL_SIZE: &str = "poll.max.batch.size";
const POLL_WAIT: &str = "poll.await.time.ms";
const HEARTBEAT: &str = "heartbeat.interval.ms";

pub const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new("scheme", Choice(SCHEMES)).default("mongodb").doc("`mongodb+srv` finds the servers in DNS and turns TLS on."),
    OptionSpec::new("hosts", Text).required().doc("Members of the replica set, as `host:port`, separated by commas."),
    OptionSpec::new("username", Text).doc("A user with the role `read` on the database."),
    OptionSpec::new("password", Text).doc("The user's password."),
    OptionSpec::new("database", Text).required().doc("The name of the database."),
    OptionSpec::new("collection", Text).required().doc("The name of the collection."),
    OptionSpec::new("connection.options", Text).doc("Options of a connection string, such as `replicaSet=rs0&tls=true`."),
    OptionSpec::new(MODE, Choice(MODES))
        .default("initial")
        .doc("What to read: a snapshot and then the changes, the changes from now, the changes from a time, or only a snapshot."),
    OptionSpec::new(START_TIME, Integer).doc("Where `timestamp` starts, in milliseconds since 1970; rounded down to a second."),
    OptionSpec::new(FULL_CHANGELOG, Bool)
        .default("false")
        .doc("Read the collection's pre- and post-images, which needs no state. Otherwise each row is kept as state."),
    OptionSpec::new(CHUNK, Integer).default("1024").doc("Documents per snapshot query."),
    OptionSpec::new(POLL_SIZE, Integer).default("1024").doc("Change events per request."),
    OptionSpec::new(POLL_WAIT, Integer)
        .default("100")
        .doc("How long a request waits for changes. A transaction can be delayed by this time."),
    OptionSpec::new(HEARTBEAT, Integer).default("0").doc("The least time between updates of an idle collection's position."),
    OptionSpec::new(INCREMENTAL, Choice(&["true"])).default("true").doc("Snapshots always resume from the last checkpoint."),
];

/// Prefixes of Flink's options that would have no effect, each with its hint.
const UNSUPPORTED: &[(&str, &str)] = &[
    ("copy.existing", "set 'scan.startup.mode' to 'initial' or 'latest-offset', and filter with WHERE"),
    ("initial.snapshotting.", "remove the option: one reader takes the snapshot, and WHERE filters it"),
    ("scan.incremental.", "remove the option: one reader takes the snapshot, in queries of 'batch.size' documents"),
    ("scan.cursor.no-timeout", "remove the option: the snapshot keeps no cursor open"),
    ("scan.newly-added-table.", "declare a table for each collection"),
    ("errors.", "use 'on_error'"),
];

/// The address may change: the checkpoint identifies the collection.
pub const RUNTIME_OPTIONS: &[&str] =
    &["scheme", "hosts", "username", "password", "connection.options", CHUNK, POLL_SIZE, POLL_WAIT, HEARTBEAT, INCREMENTAL];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    Initial,
    Latest,
    After(Timestamp),
    Snapshot,
}

#[derive(Debug)]
pub struct Settings {
    pub server: Server,
    pub namespace: Namespace,
    pub layout: Layout,
    pub start: Start,
    pub chunk_documents: u32,
    pub poll_events: u32,
    pub poll_wait: Duration,
    pub heartbeat: Duration,
}

pub fn is_upsert(options: &Options) -> bool {
    !matches!(options.bool(FULL_CHANGELOG), Ok(Some(true))) && !matches!(start(options), Ok(Start::Snapshot))
}

impl Settings {
    pub fn read(table: &TableSpec<'_>) -> Result<Self> {
        let options = table.options;
        refuse_unsupported(options)?;

        let start = start(options)?;
        let has_images = options.bool(FULL_CHANGELOG)? == Some(true) && start != Start::Snapshot;
        if has_images && start != Start::Initial {
            return Err(options
                .invalid(FULL_CHANGELOG, "requires a snapshot: otherwise it would retract rows that the job has never read")
                .hint(format!("remove it, or set '{MODE}' = 'initial'")));
        }

        let number = |key: &str, least: u32, most: u32| {
            let parse = |text: &str| text.parse::<u32>().ok().filter(|number| (least..=most).contains(number));
            options.parsed(key, &format!("between {least} and {most}"), parse)
        };

        Ok(Self {
            server: Server::read(options)?,
            namespace: Namespace::new(name(options, "database")?, name(options, "collection")?),
            layout: Layout::new(table, is_upsert(options), has_images)?,
            start,
            chunk_documents: number(CHUNK, 1, 1_000_000)?.unwrap_or(1024),
            poll_events: number(POLL_SIZE, 1, 1_000_000)?.unwrap_or(1024),
            poll_wait: Duration::from_millis(number(POLL_WAIT, 1, 60_000)?.unwrap_or(100).into()),
            heartbeat: Duration::from_millis(number(HEARTBEAT, 0, 3_600_000)?.unwrap_or(0).into()),
        })
    }
}

fn refuse_unsupported(options: &Options) -> Result<()> {
    options.choice(INCREMENTAL, &["true"]).map_err(|error| error.hint("snapshots are always incremental; remove the option"))?;
    for (key, _) in options.iter().filter(|(key, _)| *key != INCREMENTAL) {
        if let Some((_, hint)) = UNSUPPORTED.iter().find(|(prefix, _)| key.starts_with(prefix)) {
            return Err(options.invalid(key, "is not supported").hint(*hint));
        }
    }
    Ok(())
}

fn name<'a>(options: &'a Options, key: &str) -> Result<&'a str> {
    let name = options.required(key)?;
    if name.is_empty() || name.contains(['*', '|', '^', '$', '\\', '[', '\0']) {
        return Err(options
            .invalid(key, "must be one name: regular expressions are not supported")
            .hint("declare a table for each collection, and combine them with UNION ALL"));
    }
    Ok(name)
}

fn start(options: &Options) -> Result<Start> {
    let seconds =
        options.parsed(START_TIME, "milliseconds since 1970", |text| u32::try_from(text.parse::<u64>().ok()? / 1000).ok())?;
    match (options.choice(MODE, MODES)?, seconds) {
        // The operations of a second are numbered from 1.
        (Some("timestamp"), Some(time)) => Ok(Start::After(Timestamp { time, increment: 0 })),
        (Some("timestamp"), None) => Err(options.invalid(MODE, format!("is 'timestamp', which requires '{START_TIME}'"))),
        (_, Some(_)) => Err(options.invalid(START_TIME, format!("requires '{MODE}' = 'timestamp'"))),
        (Some("latest-offset"), None) => Ok(Start::Latest),
        (Some("snapshot"), None) => Ok(Start::Snapshot),
        (_, None) => Ok(Start::Initial),
    }
}
