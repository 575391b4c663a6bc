//! The connector's options.

use std::time::Duration;

use arrow::datatypes::SchemaRef;
use reqwest::Url;
use tiderace_base::error::Result;
use tiderace_connect::connect::OptionType::{self, Bool, Choice, Integer, Text};
use tiderace_connect::connect::jdbc::{check_refused, refused};
use tiderace_connect::connect::refusals::{Policy, Refusals};
use tiderace_connect::connect::{ACCEPT_LOSS, OptionSpec, Options, TableSpec};
use tiderace_http::client::{Tls, parse_url, url_text};
use tiderace_http::delivery::Progress;

use crate::{block, sql, types};

const URL: &str = "url";
pub(crate) const DATABASE: &str = "database-name";
pub(crate) const TABLE: &str = "table-name";
const USERNAME: &str = "username";
const PASSWORD: &str = "password";
const TIMEOUT: &str = "connection.timeout";
const TLS: [&str; 3] = ["ssl.ca", "ssl.certificate", "ssl.private-key"];
const BATCH_ROWS: &str = "sink.batch-size";
const FLUSH_INTERVAL: &str = "sink.flush-interval";
const RETRIES: &str = "sink.max-retries";
const FENCING: &str = "sink.fencing";
pub(crate) const ON_UNKNOWN: &str = "sink.on-unknown-commit";

const ON_UNKNOWN_CHOICES: &[&str] = &["fail", "send-again", "was-sent"];

pub(crate) const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new(URL, Text).required().doc("The HTTP interface: `http://host:8123` or `https://host:8443`."),
    OptionSpec::new(DATABASE, Text).default("default").doc("The database."),
    OptionSpec::new(TABLE, Text).required().doc("An existing table of the MergeTree family, or a `Null` table that feeds views."),
    OptionSpec::new(USERNAME, Text).default("default").doc("The user."),
    OptionSpec::new(PASSWORD, Text).doc("The user's password."),
    OptionSpec::new(TIMEOUT, OptionType::Duration).default("1 min").doc("The time limit of a request."),
    OptionSpec::new(TLS[0], Text).doc("CA certificates to trust besides the system's: a PEM file or PEM text."),
    OptionSpec::new(TLS[1], Text).doc("The client's certificate chain: a PEM file or PEM text."),
    OptionSpec::new(TLS[2], Text).doc("The client's private key: a PEM file or PEM text."),
    OptionSpec::new(BATCH_ROWS, Integer).default("1000000").doc("Maximum rows in an insert."),
    OptionSpec::new(FLUSH_INTERVAL, OptionType::Duration)
        .doc("The job's default `checkpoint.interval`. Without checkpoints, how long rows wait for more: by default 1 s."),
    OptionSpec::new(RETRIES, Integer).doc("Maximum retries while the server is unavailable. Unlimited by default."),
    OptionSpec::new(ON_UNKNOWN, Choice(ON_UNKNOWN_CHOICES))
        .default("fail")
        .doc("What to do with an unconfirmed insert that may have left the deduplication window (TR-3204)."),
    OptionSpec::new(ACCEPT_LOSS, Integer).doc("Continue after one loss of rows. TR-3274 gives the value."),
    OptionSpec::new(FENCING, Bool).default("true").doc("Refuse to go back to a state that is older than the table's updates."),
    refused("use-local", "Not supported: name one shard's server and its local table."),
    refused("sink.update-strategy", "Not supported: an update is always inserted as a newer version."),
    refused("sink.ignore-delete", "Not supported: the table would differ from the query's result."),
    refused("sink.parallelism", "Not supported: parallelism is set for the whole job."),
];

/// The address may change: the commit record identifies the database.
pub(crate) const RUNTIME_OPTIONS: &[&str] = &[URL, USERNAME, PASSWORD, TIMEOUT, "ssl.*", "sink.*"];

/// The checked options, and the status that the sink's threads share.
pub(crate) struct Settings {
    pub(crate) name: String,
    /// With the types that are sent.
    pub(crate) schema: SchemaRef,
    pub(crate) key: Vec<String>,
    pub(crate) url: Url,
    pub(crate) database: String,
    pub(crate) table: String,
    pub(crate) username: String,
    pub(crate) password: String,
    pub(crate) timeout: Duration,
    pub(crate) tls: Tls,
    pub(crate) rows_max: usize,
    pub(crate) flush_interval: Option<Duration>,
    /// Whether to repeat an insert that the table may no longer recognize; `None`: fail.
    pub(crate) resends_unknown: Option<bool>,
    pub(crate) accepted_loss: Option<u64>,
    pub(crate) is_fenced: bool,
    pub(crate) refusals: Refusals,
    pub(crate) progress: Progress,
}

impl Settings {
    pub(crate) fn read(table: &TableSpec<'_>) -> Result<Self> {
        let options = table.options;
        check_refused(options, OPTIONS)?;
        options.required(TABLE)?;

        let url = read_url(options)?;
        let name = |key| options.parsed(key, "a name", |text| (!text.is_empty()).then(|| text.to_owned()));
        let rows = |text: &str| text.parse().ok().filter(|rows| (1..=block::ROWS_MAX).contains(rows));
        let duration = |key| match options.duration(key)? {
            Some(duration) if duration.as_millis() == 0 => Err(options.invalid(key, "must be at least 1 ms")),
            duration => Ok(duration),
        };

        Ok(Self {
            name: table.name.to_owned(),
            schema: types::sent_schema(table)?,
            key: table.primary_key.iter().map(|at| table.schema.field(*at).name().clone()).collect(),
            database: name(DATABASE)?.unwrap_or_else(|| "default".to_owned()),
            table: name(TABLE)?.unwrap_or_default(),
            username: options.text(USERNAME).unwrap_or("default").to_owned(),
            password: options.text(PASSWORD).unwrap_or_default().to_owned(),
            timeout: duration(TIMEOUT)?.unwrap_or(Duration::from_secs(60)),
            tls: Tls::read(options, TLS, url.scheme() == "https")?,
            rows_max: options.parsed(BATCH_ROWS, &format!("between 1 and {}", block::ROWS_MAX), rows)?.unwrap_or(block::ROWS_MAX),
            flush_interval: duration(FLUSH_INTERVAL)?,
            resends_unknown: options
                .choice(ON_UNKNOWN, ON_UNKNOWN_CHOICES)?
                .filter(|it| *it != "fail")
                .map(|it| it == "send-again"),
            accepted_loss: options.integer(ACCEPT_LOSS)?,
            is_fenced: options.bool(FENCING)?.unwrap_or(true),
            refusals: Refusals::new(Policy::of(options)),
            progress: Progress::new(format!("ClickHouse at {}", url.authority()), options.integer(RETRIES)?),
            url,
        })
    }

    /// The quoted name of a table in the sink's database.
    pub(crate) fn qualified(&self, table: &str) -> String {
        format!("{}.{}", sql::name(&self.database), sql::name(table))
    }

    /// Checkpoints store the text, so it must not change.
    pub(crate) fn target(&self) -> String {
        format!("ClickHouse table {}", self.qualified(&self.table))
    }
}

/// Flink's connectors use other schemes for the HTTP port.
fn read_url(options: &Options) -> Result<Url> {
    let text = url_text(options, URL)?;
    let address = ["clickhouse://", "jdbc:clickhouse://", "jdbc:ch://"].iter().find_map(|scheme| text.strip_prefix(scheme));
    let url = parse_url(options, URL, &address.map_or_else(|| text.to_owned(), |address| format!("http://{address}")))?;
    if url.authority().contains(['@', ','])
        || url.query().is_some()
        || address.is_some() && (url.path() != "/" || url.port().is_none())
    {
        let hint = format!("write http://host:8123, and use the options '{DATABASE}', '{USERNAME}' and '{PASSWORD}'");
        return Err(options.invalid(URL, "must name only one server and its HTTP port").hint(hint));
    }

    Ok(url)
}
