//! The options of `mysql-cdc`, by Flink CDC's names.

use std::sync::Arc;

use arrow::array::timezone::Tz;
use arrow::datatypes::{DataType, Field, SchemaRef};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::OptionType::{Bool, Choice, Duration, Integer, Text};
use tiderace_connect::connect::copy::{CopiedTable, ReplacedValues};
use tiderace_connect::connect::key_selection::KeySelection;
use tiderace_connect::connect::log_progress::{LogKind, LogProgress};
use tiderace_connect::connect::table_options::ALIGNMENT_DRIFT;
use tiderace_connect::connect::{OptionSpec, Options, TableSpec};
use tiderace_connect::connection::read_ahead::{self, Connections};
use tiderace_connect::format::columns::{FieldSet, sql_type};

use crate::client::{CA, CERTIFICATE, KEY_RETRIEVAL, PRIVATE_KEY, Server, TLS_MODE, TLS_MODES, USE_TLS};
use crate::gtid::GtidSet;
use crate::offset::log_position;

const MODE: &str = "scan.startup.mode";
const MODES: &[&str] = &["initial", "snapshot", "latest-offset", "earliest-offset", "specific-offset"];
const GTIDS: &str = "scan.startup.specific-offset.gtid-set";
const CHANGELOG: &str = "changelog-mode";
const CHANGELOGS: &[&str] = &["all", "upsert"];
const INCREMENTAL: &str = "scan.incremental.snapshot.enabled";
const CHUNK: &str = "scan.incremental.snapshot.chunk.size";
const ZONE: &str = "server-time-zone";
pub const ALLOW_CASCADES: &str = "scan.allow-cascading-keys";

pub const METADATA: &[(&str, &str)] = &[("database_name", "STRING"), ("table_name", "STRING"), ("op_ts", "TIMESTAMP_LTZ(3)")];

pub const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new("hostname", Text).required().doc("The server's name or address."),
    OptionSpec::new("port", Integer).default("3306").doc("The server's port."),
    OptionSpec::new("username", Text).required().doc("A user with `SELECT`, `REPLICATION SLAVE` and `REPLICATION CLIENT`."),
    OptionSpec::new("password", Text).doc("The user's password."),
    OptionSpec::new("database-name", Text).required().doc("The name of the database."),
    OptionSpec::new("table-name", Text).required().doc("The name of the table."),
    OptionSpec::new(MODE, Choice(MODES))
        .default("initial")
        .doc("What to read: a snapshot and then the changes, only a snapshot, or only the changes from some point."),
    OptionSpec::new(GTIDS, Text).doc("The transactions that `specific-offset` skips."),
    OptionSpec::new(CHANGELOG, Choice(CHANGELOGS))
        .doc("`upsert` keeps each row as state, and `all` needs none. The default is `all` with a snapshot, otherwise `upsert`."),
    OptionSpec::new(CHUNK, Integer)
        .default("8096")
        .doc("The most rows of one snapshot query. Unless it is set, a single connection's queries grow to 65536 rows."),
    read_ahead::OPTION,
    OptionSpec::new(INCREMENTAL, Choice(&["true"])).default("true").doc("Snapshots always resume from the last checkpoint."),
    OptionSpec::new(ALLOW_CASCADES, Bool)
        .default("false")
        .doc("Read a table although foreign keys may change its rows, which the server doesn't log."),
    OptionSpec::new(ZONE, Text).default("UTC").doc("The zone in which instants are read as local times, and the reverse."),
    OptionSpec::new("server-id", Text)
        .doc("The id that the job shows to the server, or a range whose first it takes. Random by default."),
    OptionSpec::new("connect.timeout", Duration).default("30 s").doc("How long the server may be silent beyond a heartbeat."),
    OptionSpec::new("heartbeat.interval", Duration).default("5 s").doc("How often an idle server shows that it is alive."),
    OptionSpec::new(TLS_MODE, Choice(TLS_MODES))
        .doc("As MySQL's `--ssl-mode`. The default is `preferred`, or with `ssl.ca` `verify_identity`."),
    OptionSpec::new(CA, Text).doc("The CAs of the server's certificate: a path, or PEM text. The system's by default."),
    OptionSpec::new(CERTIFICATE, Text).doc("The client's certificate: a path, or PEM text."),
    OptionSpec::new(PRIVATE_KEY, Text).doc("The client's private key: a path, or PEM text."),
    OptionSpec::new(USE_TLS, Bool).default("true").doc("`false` turns TLS off."),
    OptionSpec::new(KEY_RETRIEVAL, Bool)
        .default("false")
        .doc("Without TLS, encrypt the password with a key that the server sends."),
];

/// Prefixes of Flink's other options, each with its hint.
const UNSUPPORTED: &[(&str, &str)] = &[
    ("scan.startup.", "name the transactions to skip in 'scan.startup.specific-offset.gtid-set'"),
    ("scan.newly-added-table.", "declare a table for each of the server's"),
    ("scan.incremental.", "remove the option: the snapshot is taken in the order of the primary key"),
    ("scan.snapshot.", "remove the option: rows are streamed"),
    ("chunk-", "remove the option: the snapshot is taken in the order of the primary key"),
    ("connect.max-retries", "remove the option: the job waits for a server that it has reached before"),
    ("connection.pool.", "remove the option: all tables of a server share their connections"),
    ("debezium.", "remove the option: Debezium is not used"),
    ("jdbc.properties.", "remove the option: no JDBC driver is used"),
];

/// The address may change: the checkpoint names transactions by their global ids.
pub const RUNTIME_OPTIONS: &[&str] = &[
    "hostname",
    "port",
    "username",
    "password",
    "server-id",
    "connect.timeout",
    "heartbeat.interval",
    "ssl.*",
    TLS_MODE,
    USE_TLS,
    KEY_RETRIEVAL,
    CHUNK,
    read_ahead::CONNECTIONS,
    INCREMENTAL,
    ALLOW_CASCADES,
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    Initial,
    Snapshot,
    Latest,
    Earliest,
    After(GtidSet),
}

impl Start {
    pub fn has_snapshot(&self) -> bool {
        matches!(self, Self::Initial | Self::Snapshot)
    }
}

/// Where a delivered column comes from.
#[derive(Clone, Copy, Debug)]
pub enum Origin {
    /// An index into [`Settings::columns`].
    Cell(usize),
    Database,
    Table,
    Time,
}

#[derive(Debug)]
pub struct Settings {
    /// The table's name in the job.
    pub name: String,
    pub server: Server,
    pub server_id: Option<u32>,
    pub database: String,
    pub table: String,
    pub schema: SchemaRef,
    pub origins: Vec<Origin>,
    /// The columns that the job reads.
    pub columns: Vec<String>,
    pub start: Start,
    pub chunk_rows: usize,
    pub has_default_chunks: bool,
    pub connections: Connections,
    pub zone: Option<Tz>,
    pub allows_cascades: bool,
    pub is_upsert: bool,
    pub is_aligned: bool,
    /// Set if it follows a table of a copied database.
    pub copied: Option<Arc<CopiedTable>>,
    /// Unlike `copied`, also set if it only takes a snapshot.
    is_keyless_copy: bool,
    /// The rows that a snapshot without the log may limit itself to.
    pub selected_keys: Option<Arc<KeySelection>>,
    pub replaced_values: Option<ReplacedValues>,
    pub progress: LogProgress,
}

pub fn is_upsert(options: &Options) -> bool {
    matches!(options.choice(CHANGELOG, CHANGELOGS), Ok(Some("upsert"))) || start(options).is_ok_and(|start| !start.has_snapshot())
}

/// Whether a table whose rows a foreign key changes must be refused.
pub fn refuses_cascades(options: &Options) -> Result<bool> {
    Ok(start(options)? != Start::Snapshot && !options.bool(ALLOW_CASCADES)?.unwrap_or(false) && !can_reload(options))
}

/// Whether the table is loaded again after changes that the log doesn't show, or that no key identifies.
pub fn can_reload(options: &Options) -> bool {
    options.copy().is_some_and(|copy| copy.can_reload)
}

impl Settings {
    pub fn read(table: &TableSpec<'_>) -> Result<Self> {
        let options = table.options;
        refuse_unsupported(options)?;

        let start = start(options)?;
        let is_upsert = is_upsert(options);
        if is_upsert && options.choice(CHANGELOG, CHANGELOGS)? == Some("all") {
            let why = "requires a snapshot: otherwise it would retract rows that the job has never read";
            return Err(options.invalid(CHANGELOG, why).hint(format!("remove it, or set '{MODE}' = 'initial'")));
        }

        FieldSet::new(&table.schema)?;
        let mut origins = Vec::new();
        let mut columns = Vec::new();
        for (at, field) in table.schema.fields().iter().enumerate() {
            let key = table.metadata.iter().find(|(column, _)| *column == at).map(|(_, key)| key.as_str());
            origins.push(origin(field, key, columns.len(), is_upsert)?);
            columns.extend(key.is_none().then(|| field.name().clone()));
        }

        let first_id = |text: &str| text.split('-').next()?.trim().parse().ok().filter(|id| *id > 0);
        let chunk = |text: &str| text.parse().ok().filter(|rows| (1..=1_000_000).contains(rows));
        Ok(Self {
            name: table.name.to_owned(),
            server: Server::read(options)?,
            server_id: options.parsed("server-id", "a number, or a range such as 5400-5408", first_id)?,
            database: name(options, "database-name")?,
            table: name(options, "table-name")?,
            schema: table.schema.clone(),
            origins,
            columns,
            copied: CopiedTable::of(table).filter(|_| start == Start::Initial),
            is_keyless_copy: options.copy().is_some() && table.primary_key.is_empty(),
            selected_keys: options.selected_keys().filter(|_| start == Start::Snapshot).cloned(),
            replaced_values: options.copy().and_then(|copy| copy.replaced_values),
            progress: LogProgress::new(LogKind::Mysql, log_position),
            start,
            chunk_rows: options.parsed(CHUNK, "between 1 and 1000000", chunk)?.unwrap_or(8096),
            has_default_chunks: !options.contains(CHUNK),
            connections: Connections::read(options)?,
            zone: options.parsed(ZONE, "a time zone such as Asia/Shanghai or +08:00", |text| text.parse().ok())?,
            allows_cascades: options.bool(ALLOW_CASCADES)?.unwrap_or(false),
            is_upsert,
            is_aligned: options.contains(ALIGNMENT_DRIFT),
        })
    }

    /// The values of the columns that a copy has gained, for the rows that lack them. Each has its index in [`Self::columns`].
    pub fn defaults(&self) -> impl Iterator<Item = (usize, &str)> {
        let defaults = self.copied.iter().flat_map(|copied| &copied.options.defaults);
        defaults.filter_map(|(name, value)| Some((self.columns.iter().position(|column| column == name)?, value.as_str())))
    }

    /// Whether it emits only inserts, and asks for another load after any other change.
    pub fn is_keyless_copy(&self) -> bool {
        self.is_keyless_copy
    }

    /// Whether it asks for another load when a foreign key may have changed its rows.
    pub fn watches_cascades(&self) -> bool {
        !self.allows_cascades && self.copied.as_ref().is_some_and(|table| table.options.can_reload)
    }

    /// The table's name in messages.
    pub fn full_name(&self) -> String {
        format!("{}.{}", self.database, self.table)
    }
}

fn origin(field: &Field, metadata: Option<&str>, cell: usize, is_upsert: bool) -> Result<Origin> {
    let refuse = |why: &str, hint: &str| {
        Err(Diagnostic::new(Code::UnsupportedSchema, format!("column '{}': {why}", field.name())).hint(hint.to_owned()))
    };
    match (metadata, field.data_type()) {
        (None, other) if other.is_nested() => {
            refuse(&format!("MySQL has no type for {}", sql_type(field)), "declare it as STRING, which can hold JSON and SET")
        }
        (None, _) => Ok(Origin::Cell(cell)),
        (Some("op_ts"), _) if !is_upsert => {
            refuse("an old row in the log lacks the time at which it was written", "set 'changelog-mode' = 'upsert'")
        }
        (Some("op_ts"), DataType::Timestamp(..)) => Ok(Origin::Time),
        (Some("database_name"), text) if text.is_string() => Ok(Origin::Database),
        (Some("table_name"), text) if text.is_string() => Ok(Origin::Table),
        (Some(key), _) => refuse(
            &format!("there is no metadata '{key}' of type {}", sql_type(field)),
            "use database_name STRING, table_name STRING or op_ts TIMESTAMP_LTZ(3)",
        ),
    }
}

fn refuse_unsupported(options: &Options) -> Result<()> {
    options.choice(INCREMENTAL, &["true"]).map_err(|error| error.hint("snapshots are always incremental; remove the option"))?;
    for (key, _) in options.iter().filter(|(key, _)| OPTIONS.iter().all(|option| !option.covers(key))) {
        if let Some((_, hint)) = UNSUPPORTED.iter().find(|(prefix, _)| key.starts_with(prefix)) {
            return Err(options.invalid(key, "is not supported").hint(*hint));
        }
    }
    Ok(())
}

fn name(options: &Options, key: &str) -> Result<String> {
    let name = options.required(key)?;
    if name.is_empty() || name.contains(['*', '+', '?', '|', '^', '\\', '[', '(', '\0']) {
        return Err(options
            .invalid(key, "must be one name: regular expressions are not supported")
            .hint("declare a table for each of the server's, and combine them with UNION ALL"));
    }
    Ok(name.to_owned())
}

fn start(options: &Options) -> Result<Start> {
    match (options.choice(MODE, MODES)?, options.parsed(GTIDS, "a set of GTIDs, as in gtid_executed", GtidSet::parse)?) {
        (Some("specific-offset"), Some(gtids)) => Ok(Start::After(gtids)),
        (Some("specific-offset"), None) => Err(options.invalid(MODE, format!("is 'specific-offset', which requires '{GTIDS}'"))),
        (_, Some(_)) => Err(options.invalid(GTIDS, format!("requires '{MODE}' = 'specific-offset'"))),
        (Some("snapshot"), None) => Ok(Start::Snapshot),
        (Some("latest-offset"), None) => Ok(Start::Latest),
        (Some("earliest-offset"), None) => Ok(Start::Earliest),
        (_, None) => Ok(Start::Initial),
    }
}
