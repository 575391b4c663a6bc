//! The options and metadata of the two connectors. Names and defaults are Flink's.

use crate::connect::OptionType::{Choice, Duration, Integer, Text};
use crate::connect::{ConnectorSpec, OptionSpec, OptionType, Options};
use crate::error::Result;
use crate::{sink, source};

pub const START_MODES: &[&str] = &["group-offsets", "earliest-offset", "latest-offset", "timestamp", "specific-offsets"];
pub const END_MODES: &[&str] = &["unbounded", "latest-offset", "group-offsets", "timestamp", "specific-offsets"];
pub const GUARANTEES: &[&str] = &["at-least-once", "exactly-once", "none"];
pub const ON_DATA_LOSS: &[&str] = &["fail", "continue"];
pub const ON_UNKNOWN_COMMIT: &[&str] = &["fail", "send-again", "was-sent"];
pub const ON_TOO_LARGE: &[&str] = &["reject", "skip"];
pub const FIELDS_INCLUDE: &[&str] = &["ALL", "EXCEPT_KEY"];

/// A job resumes from its checkpoint when these change.
pub const RUNTIME_OPTIONS: &[&str] = &[
    "properties.*",
    "scan.on-data-loss",
    "scan.topic-partition-discovery.interval",
    "sink.on-unknown-commit",
    "sink.on-too-large",
    "sink.buffer-flush.*",
];
pub const RESULT_OPTIONS: &[&str] = &["properties.isolation.level"];

const fn option(key: &'static str, kind: OptionType, default: Option<&'static str>, doc: &'static str) -> OptionSpec {
    OptionSpec { key, kind, default, required: false, doc }
}

/// The options of both connectors, then those given.
macro_rules! with_common {
    ($($own:expr,)*) => {
        &[
            option("topic", Text, None, "The topic. A source may name several, with `;` between them."),
            option("topic-pattern", Text, None, "For a source, instead of `topic`: a regular expression for whole names."),
            OptionSpec { required: true, ..option("properties.bootstrap.servers", Text, None, "Brokers as `host:port`, with commas between them.") },
            option("properties.group.id", Text, None, "The group under which a source publishes its offsets after each checkpoint. Left out: `tiderace-JOB-TABLE`."),
            option("properties.*", Text, None, "Settings of the client by their Java names: TLS, SASL, fetch sizes, compression. One without an effect is refused."),
            option("value.format", Text, None, "The format of values. Its options begin with `value.`."),
            option("key.format", Text, None, "The format of keys. Its options begin with `key.`."),
            option("key.fields-prefix", Text, None, "What the key's columns have in front of their names in the table, and not in the record."),
            option("value.fields-include", Choice(FIELDS_INCLUDE), Some("ALL"), "Whether the key's columns stand in the value, too."),
            $($own,)*
            option("scan.bounded.mode", Choice(END_MODES), Some("unbounded"), "Where a source ends; looked up at the first start."),
            option("scan.bounded.specific-offsets", Text, None, "The first offsets that are not read: `partition:0,offset:42;partition:1,offset:300`."),
            option("scan.bounded.timestamp-millis", Integer, None, "A partition ends before its first record of this time or later."),
            option("scan.topic-partition-discovery.interval", Duration, Some("5 min"), "How often a source looks for new partitions and topics; 0: only at a start."),
            option("scan.on-data-loss", Choice(ON_DATA_LOSS), Some("fail"), "What a source does when unread records are gone. `continue` counts them and reads what there is."),
            option("sink.delivery-guarantee", Choice(GUARANTEES), Some("at-least-once"), "`exactly-once` sends each checkpoint's rows in a transaction, and needs checkpoints. `none` is at least once, too."),
            option("sink.transactional-id-prefix", Text, Some("tiderace"), "How the transactional id and the group of an exactly-once sink begin."),
            option("sink.on-too-large", Choice(ON_TOO_LARGE), Some("reject"), "What becomes of a record that is too large: `reject` goes by `on_error`; `skip` counts and drops it. Unlike `on_error` it may change while the job keeps its state."),
            option("sink.on-unknown-commit", Choice(ON_UNKNOWN_COMMIT), Some("fail"), "What holds when the broker has forgotten whether the last checkpoint's rows were sent (TR-3204)."),
        ]
    };
}

const METADATA: &[(&str, &str)] = &[
    ("topic", "STRING"),
    ("partition", "INT"),
    ("offset", "BIGINT"),
    ("leader-epoch", "INT"),
    ("timestamp", "TIMESTAMP_LTZ(3)"),
    ("timestamp-type", "STRING"),
    ("headers", "MAP<STRING, BYTES>"),
    ("header-list", "ARRAY<ROW<key STRING, value BYTES>>"),
    ("value.schema", "STRING"),
    ("value.ingestion-timestamp", "TIMESTAMP_LTZ(3)"),
    ("value.source.timestamp", "TIMESTAMP_LTZ(3)"),
    ("value.source.database", "STRING"),
    ("value.source.schema", "STRING"),
    ("value.source.table", "STRING"),
    ("value.source.properties", "MAP<STRING, STRING>"),
];
/// The number of [`METADATA`] entries that belong to the record; the rest are Debezium's.
const METADATA_OF_RECORD: usize = 8;

pub static KAFKA: ConnectorSpec = ConnectorSpec {
    name: "kafka",
    doc: "Kafka topics: each record is a row, or a change in a format of changes.",
    options: with_common![
        option("format", Text, None, "The same as `value.format`, with options that have no prefix."),
        option("key.fields", Text, None, "The columns of the key, with `;` between them."),
        option(
            "scan.startup.mode",
            Choice(START_MODES),
            Some("group-offsets"),
            "Where a source begins without a checkpoint. A partition without a group offset goes by `properties.auto.offset.reset`, `earliest` unless set."
        ),
        option(
            "scan.startup.specific-offsets",
            Text,
            None,
            "The first offsets that are read: `partition:0,offset:42;partition:1,offset:300`."
        ),
        option("scan.startup.timestamp-millis", Integer, None, "A partition begins with its first record of this time or later."),
        option(
            "sink.partitioner",
            Choice(&["default", "fixed", "round-robin"]),
            Some("default"),
            "`default`: by the key, as Java's client does. `fixed`: one partition for each core."
        ),
        option("sink.semantic", Choice(GUARANTEES), None, "An older name of `sink.delivery-guarantee`."),
    ],
    takes_format: false,
    takes_partitions: false,
    source: Some(|table| source::plan(table, Kind::Plain)),
    sink: Some(|table| sink::plan(table, Kind::Plain)),
    metadata: METADATA,
};

pub static UPSERT_KAFKA: ConnectorSpec = ConnectorSpec {
    name: "upsert-kafka",
    doc: "Kafka topics as tables: a record is the new row of its PRIMARY KEY, one without a value deletes it.",
    options: with_common![
        option(
            "sink.buffer-flush.max-rows",
            Integer,
            Some("0"),
            "How many keys a core holds back to send only the last record of each; 0: none."
        ),
        option("sink.buffer-flush.interval", Duration, Some("0"), "How long it holds them back. A checkpoint sends them, too."),
    ],
    takes_format: false,
    takes_partitions: false,
    source: Some(|table| source::plan(table, Kind::Upsert)),
    sink: Some(|table| sink::plan(table, Kind::Upsert)),
    metadata: METADATA.split_at(METADATA_OF_RECORD).0,
};

/// Which of the two connectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Plain,
    Upsert,
}

/// Refuses Flink's options that would have no effect, and skips those that begin with `other_side`.
pub fn check(options: &Options, kind: Kind, other_side: &str) -> Result<()> {
    let mut refused = vec![
        ("scan.parallelism", "every core of the job reads"),
        ("sink.parallelism", "every core of the job writes"),
        ("sink.transaction-naming-strategy", "a sink has one transactional id for good"),
    ];
    if kind == Kind::Upsert {
        refused.push(("scan.startup.mode", "'upsert-kafka' needs every key, so it begins at the first offset"));
        refused.push(("key.fields", "the key of 'upsert-kafka' is the PRIMARY KEY"));
    }
    if let Some((key, because)) = refused.into_iter().find(|(key, _)| options.text(key).is_some()) {
        return Err(options.invalid(key, format!("would have no effect: {because}")).hint("leave it out"));
    }
    let own = if kind == Kind::Upsert { UPSERT_KAFKA.options } else { KAFKA.options };
    own.iter().filter(|option| option.key.starts_with(other_side)).for_each(|option| options.pass_over(option.key));
    Ok(())
}

/// The names in `topic`.
pub fn topics(options: &Options) -> Result<Vec<String>> {
    let mut names: Vec<String> = options.required("topic")?.split(';').map(|name| name.trim().to_owned()).collect();
    let is_legal =
        |name: &String| (1..250).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
    if !names.iter().all(is_legal) {
        return Err(options.invalid("topic", "must be names of letters, digits, '.', '_' and '-', with ';' between them"));
    }
    names.sort();
    names.dedup();
    Ok(names)
}

/// A duration; as in Flink, a bare number is milliseconds.
pub fn duration(options: &Options, key: &str) -> Result<Option<std::time::Duration>> {
    options.parsed(key, "a duration such as '10 s'", |text| {
        text.parse().ok().map(std::time::Duration::from_millis).or_else(|| crate::connect::parse_duration(text))
    })
}
