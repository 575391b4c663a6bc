//! The connector `jdbc`, which the crates of PostgreSQL and MySQL share: its options, and which crate a table is for.
//!
//! PostgreSQL's connector has the name if it is registered, and passes MySQL's tables on.

use std::time::Duration as Time;

use crate::connect::OptionType::{Bool, Choice, Duration, Integer, Text};
use crate::connect::{
    ACCEPT_LOSS, Connector, ConnectorSpec, Connectors, EditRules, JobRun, OptionEffect, OptionSpec, OptionType, Options,
    PARTIAL_COMMITS, Secrets, SinkRef, SourceRef, TableSpec, parse_duration,
};
use crate::error::{Code, Diagnostic, Result};

/// How MySQL's URLs begin.
pub const MYSQL: &str = "jdbc:mysql://";
/// The option that turns off the records which only some sinks need.
pub const FENCING: &str = "sink.fencing";
/// The option that names a table for rejected rows.
pub const DEAD_LETTER_TABLE: &str = "sink.dead-letter-table";
/// The option that lets a sink create and alter its table.
pub const SCHEMA_EVOLUTION: &str = "sink.schema-evolution";
/// The Java classes of PostgreSQL, and then those of MySQL.
pub const DRIVERS: &[&str] = &["org.postgresql.Driver", "com.mysql.cj.jdbc.Driver", "com.mysql.jdbc.Driver"];
const GUARANTEE: &str = "sink.delivery-guarantee";
const GUARANTEES: &[&str] = &["exactly-once", "at-least-once"];

/// The options for all databases.
pub const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new("url", Text).required()
        .doc("`jdbc:postgresql://host:port/database`, optionally with more hosts and `?sslmode=…&sslrootcert=…&sslcert=…&sslkey=…&currentSchema=…`; or `jdbc:mysql://host:port/database`, optionally with `?sslMode=…&ssl-ca=…`."),
    OptionSpec::new("table-name", Text).required().doc("The table name, as written in SQL: `orders`, `shop.\"Orders\"`."),
    OptionSpec::new("username", Text).doc("The user to log in as, unless the URL sets `user`."),
    OptionSpec::new("password", Text).doc("The user's password."),
    OptionSpec::new("driver", Choice(DRIVERS)).doc("Accepted for compatibility with Flink; no Java class is loaded."),
    OptionSpec::new("connection.max-retry-timeout", Duration).default("30 s").doc("Timeout for connecting and logging in."),
    OptionSpec::new(GUARANTEE, Choice(GUARANTEES))
        .doc("Defaults to exactly once if the job has checkpoints and no `sink.buffer-flush` option is set."),
    OptionSpec::new("sink.commit-table", Text)
        .doc("The table in which an exactly-once sink records its last checkpoint. Defaults to `tiderace_commits` in the target's schema."),
    OptionSpec::new(PARTIAL_COMMITS, Bool).default("false")
        .doc("With exactly-once delivery, commit each checkpoint even while a database's source is in the middle of its snapshot or of a transaction."),
    OptionSpec::new(FENCING, Bool).default("true")
        .doc("With at-least-once delivery and a primary key, reject late writes of earlier runs. With either guarantee, refuse to go back to a state that is older than the table's updates. With at-least-once delivery, notice lost commits."),
    OptionSpec::new(ACCEPT_LOSS, Text)
        .doc("Lets a sink go on although its table was created again, or has lost at-least-once commits. TR-3274 gives the value, which accepts only that loss."),
    OptionSpec::new(SCHEMA_EVOLUTION, Bool).default("false")
        .doc("Create the table if it is missing, add the columns that it lacks, and widen their types."),
    OptionSpec::new(DEAD_LETTER_TABLE, Text)
        .doc("A table in the same PostgreSQL database that receives rejected rows; created if missing."),
    OptionSpec::new("sink.buffer-flush.max-rows", Integer).default("0")
        .doc("With at-least-once delivery, flush when this many rows are buffered. With 0, flush at 4 MiB."),
    OptionSpec::new("sink.buffer-flush.interval", Duration).default("1 s")
        .doc("With at-least-once delivery, the maximum time between flushes. With 0, flush at checkpoints."),
    OptionSpec::new("sink.max-retries", Integer).doc("Maximum retries while the server is unavailable. Unlimited by default."),
    refused("sink.parallelism", "Not supported: parallelism is set for the whole job."),
    refused("scan.partition.*", "Not supported: one query reads the table, so that all rows come from one snapshot."),
    refused("scan.fetch-size", "Not supported: rows are streamed."),
    refused("scan.auto-commit", "Not supported: rows are streamed."),
];

/// The address may change: the commit table identifies the database.
const RUNTIME_OPTIONS: &[&str] = &[
    "url",
    "username",
    "password",
    "driver",
    "connection.max-retry-timeout",
    "sink.max-retries",
    ACCEPT_LOSS,
    PARTIAL_COMMITS,
    FENCING,
    DEAD_LETTER_TABLE,
    SCHEMA_EVOLUTION,
];

/// The spec of a crate that plans tables with these functions.
#[must_use]
pub const fn spec(source: fn(&TableSpec<'_>) -> Result<SourceRef>, sink: fn(&TableSpec<'_>) -> Result<SinkRef>) -> ConnectorSpec {
    ConnectorSpec {
        name: "jdbc",
        doc: "Writes, looks up or scans a PostgreSQL or MySQL table.",
        options: OPTIONS,
        takes_format: false,
        takes_partitions: false,
        source: Some(source),
        sink: Some(sink),
        metadata: &[],
    }
}

/// The connector of a [`spec`].
#[must_use]
pub fn connector(spec: &'static ConnectorSpec) -> Connector {
    let rules = EditRules::new(&[(OptionEffect::Location, &["table-name"]), (OptionEffect::None, &["scan.fetch-size"])]);
    Connector::new(spec).of_running(RUNTIME_OPTIONS).with_edit_rules(rules)
}

/// Adds MySQL's connector, before or after PostgreSQL's.
#[must_use]
pub fn with_mysql(mut connectors: Connectors, mysql: Connector) -> Connectors {
    connectors.jdbc_for_mysql = Some(mysql.into());
    if connectors.connector(mysql.spec().name).is_some() { connectors } else { connectors.with_connector(mysql) }
}

/// MySQL's connector, if the table is MySQL's. While the URL is a secret of unknown value, the driver decides.
pub fn for_mysql(options: &Options) -> Result<Option<&Connector>> {
    let url = options.required("url")?;
    let has_driver = || options.text("driver").is_some_and(|name| DRIVERS[1..].iter().any(|of| of.eq_ignore_ascii_case(name)));
    if !(url.trim().starts_with("jdbc:mysql:") || url == Secrets::UNKNOWN && has_driver()) {
        return Ok(None);
    }

    options.connectors().jdbc_for_mysql.as_deref().map(Some).ok_or_else(|| {
        let error = Diagnostic::new(Code::UnknownConnector, "connector 'jdbc' for MySQL is not included in this build");
        error.at(options.span("url")).hint(Connectors::how_to_get("mysql-cdc").unwrap_or_default())
    })
}

/// Checks the options that sources and sinks have in common, and returns the table's name in the database.
pub fn table_name<'a>(options: &'a Options, drivers: &'static [&'static str]) -> Result<&'a str> {
    check_refused(options, OPTIONS)?;
    options.choice("driver", drivers)?;
    options.required("table-name")
}

/// Lets a source's table have a sink's options.
pub fn pass_over_sink_options(options: &Options) {
    for option in OPTIONS.iter().filter(|option| option.key.starts_with("sink.")) {
        options.pass_over(option.key);
    }
}

/// When and how a sink writes.
#[derive(Debug)]
#[non_exhaustive]
pub struct Delivery {
    /// `None`: exactly once if the job has checkpoints.
    pub is_exactly_once: Option<bool>,
    /// See [`PARTIAL_COMMITS`].
    pub allows_partial_commits: bool,
    /// See [`FENCING`].
    pub keeps_records: bool,
    /// See [`ACCEPT_LOSS`].
    pub accepted_loss: Option<String>,
    /// An at-least-once sink writes when it has this many rows.
    pub flush_rows: u64,
    /// An at-least-once sink writes at least this often.
    pub flush_interval: Time,
    /// How often a transaction is repeated while the server is unavailable.
    pub retries_max: u64,
}

impl Delivery {
    /// Reads a sink's options.
    pub fn read(options: &Options) -> Result<Self> {
        let flush_rows = options.integer("sink.buffer-flush.max-rows")?;
        let flush_interval = options.parsed("sink.buffer-flush.interval", "a duration such as '1 s'", |text| {
            text.parse().ok().map(Time::from_millis).or_else(|| parse_duration(text))
        })?;
        let mut is_exactly_once = options.choice(GUARANTEE, GUARANTEES)?.map(|word| word == "exactly-once");
        if (flush_rows.is_some() || flush_interval.is_some()) && is_exactly_once.replace(false) == Some(true) {
            let error = options.invalid(GUARANTEE, "cannot be exactly-once together with 'sink.buffer-flush' options");
            return Err(error.hint("remove those options; exactly-once sinks write at each checkpoint"));
        }

        Ok(Self {
            is_exactly_once,
            allows_partial_commits: options.bool(PARTIAL_COMMITS)?.unwrap_or(false),
            keeps_records: options.bool(FENCING)?.unwrap_or(true),
            accepted_loss: options.text(ACCEPT_LOSS).map(str::to_owned),
            flush_rows: flush_rows.filter(|rows| *rows > 0).unwrap_or(u64::MAX),
            flush_interval: flush_interval.map_or(Time::from_secs(1), |time| if time.is_zero() { Time::MAX } else { time }),
            retries_max: options.integer("sink.max-retries")?.unwrap_or(u64::MAX),
        })
    }

    /// Fails if the run can't give the guarantee.
    pub fn check(&self, run: &JobRun) -> Result<()> {
        if self.is_exactly_once == Some(true) && run.checkpoints.is_none() {
            let error = Diagnostic::new(Code::InvalidOption, format!("'{GUARANTEE}' = 'exactly-once' needs checkpoints"));
            return Err(error.hint("set 'checkpoint.directory'"));
        }
        Ok(())
    }
}

/// An option of Flink that would have no effect; `doc` is "Not supported: " and the reason.
#[must_use]
pub const fn refused(key: &'static str, doc: &'static str) -> OptionSpec {
    OptionSpec::new(key, OptionType::Text).doc(doc)
}

/// Fails if the first of `specs` that covers a given option is a [`refused`] one.
pub fn check_refused(options: &Options, specs: &[OptionSpec]) -> Result<()> {
    for (key, _) in options.iter() {
        if let Some(why) = specs.iter().find(|spec| spec.covers(key)).and_then(|spec| spec.doc.strip_prefix("Not supported: ")) {
            return Err(options
                .invalid(key, format!("is not supported: {}", why.trim_end_matches('.')))
                .hint("remove the option"));
        }
    }
    Ok(())
}
