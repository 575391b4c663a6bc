//! The connector's options.

use tiderace_connect::connect::OptionType::{Bool, Choice, Duration, Integer, Text};
use tiderace_connect::connect::{ACCEPT_LOSS, OptionSpec, OptionType, PARTIAL_COMMITS};

pub(crate) const URL: &str = "url";
pub(crate) const USERNAME: &str = "username";
pub(crate) const PASSWORD: &str = "password";
pub(crate) const DATA_TYPE: &str = "data-type";
pub(crate) const FORMAT: &str = "format";
pub(crate) const KEY_PREFIX: &str = "key-prefix";
pub(crate) const TTL: &str = "ttl";
pub(crate) const TIMEOUT: &str = "connection.timeout";
pub(crate) const CA: &str = "ssl.ca";
pub(crate) const CERTIFICATE: &str = "ssl.certificate";
pub(crate) const PRIVATE_KEY: &str = "ssl.private-key";
pub(crate) const SENTINEL_MASTER: &str = "sentinel.master";
pub(crate) const SENTINEL_USERNAME: &str = "sentinel.username";
pub(crate) const SENTINEL_PASSWORD: &str = "sentinel.password";
pub(crate) const ALLOW_LOSS: &str = "sink.allow-data-loss";
pub(crate) const REPLICAS: &str = "sink.min-replicas";
pub(crate) const RETRIES: &str = "sink.max-retries";
pub(crate) const FENCING: &str = "sink.fencing";

pub(crate) const DATA_TYPES: &[&str] = &["string", "hash"];
pub(crate) const FORMATS: &[&str] = &["json", "csv", "raw"];

const fn optional(key: &'static str, kind: OptionType, default: &'static str, doc: &'static str) -> OptionSpec {
    OptionSpec { key, kind, default: if default.is_empty() { None } else { Some(default) }, required: false, doc }
}

pub(crate) const OPTIONS: &[OptionSpec] = &[
    OptionSpec {
        required: true,
        ..optional(URL, Text, "", "`redis://host:port/database`, or `rediss://…` for TLS. Redis Cluster is not supported.")
    },
    optional(USERNAME, Text, "", "The ACL user to log in as, unless the URL has one."),
    optional(PASSWORD, Text, "", "The password, unless the URL has one."),
    optional(DATA_TYPE, Choice(DATA_TYPES), "string", "Whether a row is a string, or a hash with a field for each column."),
    optional(FORMAT, Choice(FORMATS), "", "How a string holds the columns outside the primary key. Required for strings."),
    optional(KEY_PREFIX, Text, "", "The text before the primary key in each Redis key, such as `user:`."),
    optional(TTL, Duration, "", "Keys expire this long after the sink last wrote them. By default they never expire."),
    optional(TIMEOUT, Duration, "30 s", "How long the server may be silent before the connection is opened again."),
    optional(CA, Text, "", "The CA certificates to trust instead of the system's: a PEM file or PEM text."),
    optional(CERTIFICATE, Text, "", "The client's certificate chain: a PEM file or PEM text."),
    optional(PRIVATE_KEY, Text, "", "The client's private key: a PEM file or PEM text."),
    optional(SENTINEL_MASTER, Text, "", "The name that Sentinel monitors. The URL then lists the Sentinels: `redis://a,b,c/0`."),
    optional(SENTINEL_USERNAME, Text, "", "The ACL user for the Sentinels."),
    optional(SENTINEL_PASSWORD, Text, "", "The password of the Sentinels."),
    optional(
        ALLOW_LOSS,
        Bool,
        "false",
        "Continue if Redis has lost rows or may evict them. Those keys are wrong until they change.",
    ),
    optional(ACCEPT_LOSS, Integer, "", "Continue after one loss of rows. TR-3274 gives the value."),
    optional(REPLICAS, Integer, "0", "Keep rows until this many replicas have acknowledged them."),
    optional(RETRIES, Integer, "", "Maximum retries while the server is unavailable. Unlimited by default."),
    optional(
        FENCING,
        Bool,
        "true",
        "Reject late writes of the job's other revisions, and refuse to go back to a state that is older than the keys' updates.",
    ),
    optional(
        PARTIAL_COMMITS,
        Bool,
        "false",
        "Publish each checkpoint even while a `postgres-cdc` source is in the middle of its snapshot or of a transaction.",
    ),
];

/// The address may change: the commit record identifies the database.
pub(crate) const RUNTIME_OPTIONS: &[&str] = &[URL, USERNAME, PASSWORD, TTL, TIMEOUT, "ssl.*", "sentinel.*", "sink.*"];
