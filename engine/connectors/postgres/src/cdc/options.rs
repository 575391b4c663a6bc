//! The options of `postgres-cdc`, by Flink CDC's names.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use arrow::datatypes::{DataType, SchemaRef};
use tiderace_base::error::{Code, Diagnostic, Result, Span};
use tiderace_connect::connect::OptionType::{self, Bool, Choice, Integer, Text};
use tiderace_connect::connect::copy::{CopiedTable, CopyOptions, ReplacedCount, ReplacedValues};
use tiderace_connect::connect::key_selection::KeySelection;
use tiderace_connect::connect::log_progress::{LogKind, LogProgress};
use tiderace_connect::connect::table_options::ALIGNMENT_DRIFT;
use tiderace_connect::connect::{OptionSpec, Options, TableSpec, UNCHANGED};
use tiderace_connect::connection::read_ahead::{self, Connections};

use super::offset::Table;
use crate::catalog::Attribute;
use crate::server::Server;
use crate::tls::{BINDINGS, MODES};
use crate::{check_refused, refused, values};

const STARTS: &[&str] = &["initial", "latest-offset", "committed-offset", "snapshot"];
const CHANGELOG_MODES: &[&str] = &["all", "upsert"];
const CREATION: &[&str] = &["filtered", "disabled"];
const CHUNK: &str = "scan.incremental.snapshot.chunk.size";
const HEARTBEAT: &str = "heartbeat.interval.ms";
const FAILOVER: &str = "debezium.slot.failover";
pub const TAKE_OVER: &str = "slot.take-over";
pub const ACCEPT_PUBLICATION: &str = "scan.accept-publication-change";
pub const ACCEPT_CHANGE: &str = "scan.accept-change";
pub const IGNORE_UNLOGGED: &str = "scan.ignore-unlogged-changes";
pub const IGNORE_REWRITTEN: &str = "scan.ignore-rewritten-columns";
pub const ONLY_OWN_ROWS: &str = "scan.only-own-rows";
const BINDING: &str = "debezium.database.channelBinding";

pub const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new("hostname", Text).required().doc("The host name of the primary server."),
    OptionSpec::new("port", Integer).default("5432").doc("The server's port."),
    OptionSpec::new("username", Text).required().doc("A role that has REPLICATION and can read the tables."),
    OptionSpec::new("password", Text).doc("The role's password."),
    OptionSpec::new("database-name", Text).required().doc("The database to read."),
    OptionSpec::new("schema-name", Text).required().doc("A schema name or a regular expression."),
    OptionSpec::new("table-name", Text).required().doc("A table name or a regular expression, matched once at the job's first start."),
    OptionSpec::new("slot.name", Text)
        .doc("The replication slot; created if missing. Tables of one job can share a slot, so that the server decodes its log once. \
         Default: `tiderace_` and the database's name."),
    OptionSpec::new(TAKE_OVER, Bool).default("false")
        .doc("Let a new job use an existing slot that it did not create. A first start discards the slot's unread changes."),
    OptionSpec::new("changelog-mode", Choice(CHANGELOG_MODES)).default("all")
        .doc("`all` needs REPLICA IDENTITY FULL and no state; `upsert` needs a PRIMARY KEY and keeps each row as state."),
    OptionSpec::new("scan.startup.mode", Choice(STARTS)).default("initial")
        .doc("What to read: a snapshot and then the log, the log from now, the log from the slot's position, or only a snapshot."),
    OptionSpec::new(ACCEPT_PUBLICATION, Text)
        .doc("Continue after an ALTER PUBLICATION that kept all changes published. TR-3273 gives the value, which accepts only that one."),
    OptionSpec::new(ACCEPT_CHANGE, Text)
        .doc("Continue after one change of a table that the log does not show. TR-3273 gives the value; separate several by commas."),
    OptionSpec::new(IGNORE_UNLOGGED, Bool).default("false")
        .doc("Continue when rows enter or leave the table without being logged: partitions that are dropped, truncated, detached, \
         attached or unlogged, and child tables."),
    OptionSpec::new(ONLY_OWN_ROWS, Bool).default("false")
        .doc("Read a table without the rows of the tables that inherit from it, as `FROM ONLY` does."),
    OptionSpec::new(IGNORE_REWRITTEN, Bool).default("false")
        .doc("Continue without checking the rows when `ALTER TABLE` rewrites a column. Values that a `USING` clause changed stay wrong."),
    OptionSpec::new("scan.incremental.snapshot.enabled", Choice(&["true"])).default("true").doc("Snapshots always resume from the last checkpoint."),
    OptionSpec::new(CHUNK, Integer).default("8096").doc("Rows per snapshot query. Unless it is set, a single connection's quick queries grow."),
    read_ahead::OPTION,
    OptionSpec::new("decoding.plugin.name", Choice(&["pgoutput"])).default("pgoutput").doc("The logical decoding plugin."),
    OptionSpec::new("connect.timeout", OptionType::Duration).default("30 s").doc("Timeout for connecting and logging in."),
    OptionSpec::new(HEARTBEAT, Text).default("10 s")
        .doc("The interval of status updates to the server: a duration or milliseconds, at most a minute."),
    OptionSpec::new("debezium.publication.name", Text).doc("The publication to read. Defaults to the slot's name."),
    OptionSpec::new("debezium.publication.autocreate.mode", Choice(CREATION)).default("filtered")
        .doc("Whether to create the publication if it is missing."),
    OptionSpec::new(FAILOVER, Bool).default("true").doc("Create the slot so that standbys can synchronize it (PostgreSQL 17 and later)."),
    OptionSpec::new("debezium.database.sslmode", Choice(MODES)).default("prefer").doc("The TLS mode, as in libpq."),
    OptionSpec::new(BINDING, Choice(BINDINGS)).default("prefer").doc("Whether a SCRAM login is bound to the server's certificate, as in libpq."),
    OptionSpec::new("debezium.database.sslrootcert", Text)
        .doc("Trusted CA certificates, as PEM or a file path. Defaults to the system's."),
    OptionSpec::new("debezium.database.sslcert", Text).doc("The client certificate, as PEM or a file path."),
    OptionSpec::new("debezium.database.sslkey", Text).doc("The client certificate's private key, as PEM or a file path."),
    refused("debezium.*", "Not supported: the log is read without Debezium."),
    refused(
        "scan.incremental.*",
        "Not supported: the snapshot is taken in primary key order, and no change is read twice.",
    ),
    refused("chunk-*", "Not supported: each chunk begins where the last one ended."),
    refused("scan.snapshot.fetch.size", "Not supported: rows are streamed."),
    refused("scan.lsn-commit.checkpoints-num-delay", "Not supported: the slot always advances to the latest checkpoint."),
    refused("scan.newly-added-table.enabled", "Not supported: tables are matched once, at the job's first start."),
    refused("scan.include-partitioned-tables.enabled", "Not supported: a partitioned table is always read as one table."),
    refused("scan.read-changelog-as-append-only.enabled", "Not supported: updates and deletes are never turned into inserts."),
    refused("server-time-zone", "Not supported: sessions always use UTC."),
    refused("connect.max-retries", "Not supported: a running job retries until the server is back."),
    refused("connection.pool.size", "Not supported: each slot uses two connections, and a large table `scan.snapshot.connections` more."),
];

/// The address may change: the checkpoint identifies the cluster.
pub const RUNTIME_OPTIONS: &[&str] = &[
    "hostname",
    "port",
    "username",
    "password",
    "connect.timeout",
    "debezium.database.*",
    CHUNK,
    read_ahead::CONNECTIONS,
    HEARTBEAT,
    FAILOVER,
    TAKE_OVER,
    ACCEPT_PUBLICATION,
    ACCEPT_CHANGE,
    IGNORE_UNLOGGED,
    ONLY_OWN_ROWS,
    IGNORE_REWRITTEN,
];

/// A slot belongs to one database, but its name must be unique on the server.
fn default_slot(options: &Options) -> String {
    let database = options.secret_name("database-name").or(options.text("database-name")).unwrap_or_default();
    let letters = database.chars().map(|letter| if letter.is_ascii_alphanumeric() { letter.to_ascii_lowercase() } else { '_' });
    "tiderace_".chars().chain(letters).take(63).collect()
}

fn slot_of(options: &Options) -> String {
    options.text("slot.name").map_or_else(|| default_slot(options), str::to_owned)
}

/// The publication's name, and whether the job may create and extend it.
pub fn publication_of(options: &Options) -> Result<(String, bool)> {
    let name = options.text("debezium.publication.name").map_or_else(|| slot_of(options), str::to_owned);
    Ok((name, options.choice("debezium.publication.autocreate.mode", CREATION)? != Some("disabled")))
}

pub const METADATA: &[(&str, &str)] =
    &[("database_name", "STRING"), ("schema_name", "STRING"), ("table_name", "STRING"), ("op_ts", "TIMESTAMP_LTZ(3)")];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    Initial,
    Latest,
    Committed,
    Snapshot,
}

impl Start {
    pub fn has_snapshot(self) -> bool {
        matches!(self, Self::Initial | Self::Snapshot)
    }
}

/// Where the value of a delivered column comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// An index into [`Settings::read`].
    Cell(usize),
    Database,
    Schema,
    Table,
    Committed,
    /// See [`UNCHANGED`].
    Unchanged,
}

#[derive(Debug)]
pub struct Settings {
    /// The table's name in the job, and where its `slot.name` is.
    pub name: String,
    pub span: Option<Span>,
    pub server: Server,
    pub schema_name: String,
    pub table_name: String,
    pub slot: String,
    pub has_default_slot: bool,
    pub publication: String,
    pub creates_publication: bool,
    pub takes_over: bool,
    pub has_failover: bool,
    pub accepted_publication: Option<String>,
    pub accepted_changes: Vec<String>,
    pub ignores_unlogged: bool,
    pub omits_children: bool,
    pub ignores_rewritten: bool,
    /// Whether watermark alignment may pause it.
    pub is_aligned: bool,
    pub start: Start,
    pub chunk_rows: u64,
    pub has_default_chunks: bool,
    pub connections: Connections,
    pub heartbeat: Duration,
    /// The delivered columns.
    pub schema: SchemaRef,
    pub origins: Vec<Origin>,
    /// The names and types of all physical columns; which of them the plan needs; which are the key, if changes are upserts.
    pub declared: Vec<String>,
    pub declared_types: Vec<DataType>,
    pub read: Vec<usize>,
    pub upsert_key: Option<Vec<usize>>,
    /// Set if it follows a table of a copied database.
    pub copied: Option<Arc<CopiedTable>>,
    /// Unlike `copied`, also set if it only takes a snapshot.
    is_keyless_copy: bool,
    /// The rows that a snapshot without the log may limit itself to.
    pub selected_keys: Option<Arc<KeySelection>>,
    pub replaced_values: Option<ReplacedValues>,
    pub progress: LogProgress,
    /// Since the last delivery.
    pub replaced: Mutex<ReplacedCount>,
}

pub fn is_upsert(options: &Options) -> bool {
    matches!(options.choice("changelog-mode", CHANGELOG_MODES), Ok(Some("upsert")))
}

impl Settings {
    pub fn read(table: &TableSpec<'_>) -> Result<Self> {
        let options = table.options;
        check_refused(options, OPTIONS)?;
        values::check(&table.physical)?;
        options.choice("changelog-mode", CHANGELOG_MODES)?;
        options
            .choice("decoding.plugin.name", &["pgoutput"])
            .map_err(|e| e.hint("pgoutput is part of PostgreSQL and needs no extension"))?;
        options
            .choice("scan.incremental.snapshot.enabled", &["true"])
            .map_err(|e| e.hint("snapshots are always incremental; remove the option"))?;

        let slot = slot_of(options);
        if !(1..64).contains(&slot.len()) || !slot.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_')) {
            return Err(options.invalid("slot.name", "must consist of 1 to 63 lowercase letters, digits and underscores"));
        }

        let heartbeat = options.parsed(HEARTBEAT, "between 1 ms and 1 min", |text| {
            let time = text.parse().ok().map(Duration::from_millis).or_else(|| tiderace_connect::connect::parse_duration(text));
            time.filter(|time| (1..=60_000).contains(&time.as_millis()))
        })?;
        let declared: Vec<String> = table.physical.fields().iter().map(|field| field.name().clone()).collect();
        let physical = |at: usize| declared.iter().position(|name| name == table.schema.field(at).name());

        let mut read = Vec::new();
        let mut origins = Vec::new();
        for (at, field) in table.schema.fields().iter().enumerate() {
            let invalid = |why: &str| Diagnostic::new(Code::UnsupportedSchema, format!("column '{}' {why}", field.name()));
            origins.push(match table.metadata.iter().find(|(of, _)| *of == at).map(|(_, key)| key.as_str()) {
                Some("database_name") => Origin::Database,
                Some("schema_name") => Origin::Schema,
                Some("table_name") => Origin::Table,
                Some(UNCHANGED) => Origin::Unchanged,
                Some(_) if !matches!(field.data_type(), DataType::Timestamp(..)) => {
                    return Err(invalid("must be a TIMESTAMP_LTZ"));
                }
                Some(_) if is_upsert(options) => Origin::Committed,
                Some(_) => {
                    let error = invalid("cannot be retracted, because the log has no commit time for old rows");
                    return Err(error.hint("set 'changelog-mode' = 'upsert', which stores each row with its commit time"));
                }
                None => {
                    read.push(physical(at).ok_or_else(|| invalid("is not declared"))?);
                    Origin::Cell(read.len() - 1)
                }
            });
        }

        let (publication, creates_publication) = publication_of(options)?;
        let start = match options.choice("scan.startup.mode", STARTS)? {
            Some("latest-offset") => Start::Latest,
            Some("committed-offset") => Start::Committed,
            Some("snapshot") => Start::Snapshot,
            _ => Start::Initial,
        };

        Ok(Self {
            name: table.name.to_owned(),
            span: options.span("slot.name"),
            has_default_slot: !options.contains("slot.name"),
            server: Server::of_capture(options)?,
            takes_over: options.bool(TAKE_OVER)?.unwrap_or(false),
            has_failover: options.bool(FAILOVER)?.unwrap_or(true),
            accepted_publication: options.text(ACCEPT_PUBLICATION).map(str::to_owned),
            accepted_changes: options
                .text(ACCEPT_CHANGE)
                .iter()
                .flat_map(|ids| ids.split(','))
                .map(|id| id.trim().to_owned())
                .collect(),
            omits_children: options.bool(ONLY_OWN_ROWS)?.unwrap_or(false),
            ignores_unlogged: options.bool(IGNORE_UNLOGGED)?.unwrap_or(false),
            ignores_rewritten: options.bool(IGNORE_REWRITTEN)?.unwrap_or(false),
            is_aligned: options.iter().any(|(key, _)| key == ALIGNMENT_DRIFT),
            declared_types: table.physical.fields().iter().map(|field| field.data_type().clone()).collect(),
            schema_name: options.required("schema-name")?.to_owned(),
            table_name: options.required("table-name")?.to_owned(),
            publication,
            creates_publication,
            start,
            copied: CopiedTable::of(table).filter(|_| start == Start::Initial),
            is_keyless_copy: options.copy().is_some() && table.primary_key.is_empty(),
            selected_keys: options.selected_keys().filter(|_| start == Start::Snapshot).cloned(),
            replaced_values: options.copy().and_then(|copy| copy.replaced_values),
            progress: LogProgress::new(LogKind::Postgres, super::offset::log_position),
            replaced: Mutex::default(),
            chunk_rows: options
                .parsed(CHUNK, "1 or more", |text| text.parse::<u32>().ok().filter(|rows| *rows > 0))?
                .map_or(8096, u64::from),
            has_default_chunks: !options.contains(CHUNK),
            connections: Connections::read(options)?,
            heartbeat: heartbeat.unwrap_or(Duration::from_secs(10)),
            schema: table.schema.clone(),
            upsert_key: is_upsert(options).then(|| table.primary_key.iter().filter_map(|at| physical(*at)).collect()),
            slot,
            origins,
            declared,
            read,
        })
    }

    pub fn copy(&self) -> Option<&CopyOptions> {
        self.copied.as_ref().map(|table| &*table.options)
    }

    /// Whether a change that the job can't follow pauses the table, instead of stopping the job.
    pub fn pauses(&self) -> bool {
        self.copy().is_some_and(CopyOptions::pauses)
    }

    /// Whether the job is planned again when the table gets other columns.
    pub fn follows_changes(&self) -> bool {
        self.copy().is_some_and(|copy| copy.follows_changes)
    }

    /// Whether its upserts reach the sink without the job's state.
    pub fn is_stateless_copy(&self) -> bool {
        self.copy().is_some_and(|copy| copy.is_stateless)
    }

    /// Whether it emits only inserts, and asks for another load after any other change.
    pub fn is_keyless_copy(&self) -> bool {
        self.is_keyless_copy
    }

    /// The job's type for one of [`Self::cells`]; `None` if that is only read as a part of the key.
    pub fn declared_type(&self, cell: usize) -> Option<&DataType> {
        self.read.get(cell).map(|at| &self.declared_types[*at])
    }

    /// The database's names of the columns that the plan needs.
    pub fn read_names(&self, table: &Table) -> Vec<String> {
        self.read.iter().map(|at| table.columns[*at].name.clone()).collect()
    }

    /// The cells read from each row: the columns that the plan needs, then the database's key.
    pub fn cells<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = &'a Attribute> {
        self.read.iter().map(|at| &table.columns[*at]).chain(&table.key)
    }
}
