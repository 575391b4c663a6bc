//! The options and metadata of the two connectors. Names are Flink's; the guide lists the defaults that differ.

use crate::connect::OptionType::{Bool, Choice, Duration, Integer, Text};
use crate::connect::{ACCEPT_LOSS, ConnectorSpec, OptionSpec, Options, PARTIAL_COMMITS};
use crate::error::Result;
use crate::{sink, source};

pub const START_MODES: &[&str] = &["group-offsets", "earliest-offset", "latest-offset", "timestamp", "specific-offsets"];
pub const END_MODES: &[&str] = &["unbounded", "latest-offset", "group-offsets", "timestamp", "specific-offsets"];
pub const GUARANTEES: &[&str] = &["at-least-once", "exactly-once", "none"];
pub const ON_DATA_LOSS: &[&str] = &["fail", "continue"];
pub const READERS: &[&str] = &["auto", "native", "librdkafka"];
pub const ON_UNKNOWN_COMMIT: &[&str] = &["fail", "send-again", "was-sent"];
pub const REJECT_OR_SKIP: &[&str] = &["reject", "skip"];
pub const FENCING: &str = "sink.fencing";
pub const MISSING_TOPIC_TIMEOUT: &str = "scan.missing-topic-timeout";
pub const SCAN_ACCEPT_LOSS: &str = "scan.accept-loss";
pub const RESUME_OFFSETS: &str = "scan.resume-offsets";
pub const FIELDS_INCLUDE: &[&str] = &["ALL", "EXCEPT_KEY"];

/// A job resumes from its checkpoint when these change.
pub const RUNTIME_OPTIONS: &[&str] = &[
    "properties.*",
    "scan.on-data-loss",
    SCAN_ACCEPT_LOSS,
    RESUME_OFFSETS,
    MISSING_TOPIC_TIMEOUT,
    "scan.reader",
    "scan.topic-partition-discovery.interval",
    "sink.on-unknown-commit",
    "sink.on-too-large",
    "sink.on-invalid-timestamp",
    "sink.buffer-flush.*",
    ACCEPT_LOSS,
    FENCING,
    PARTIAL_COMMITS,
];
pub const RESULT_OPTIONS: &[&str] = &["properties.isolation.level"];

/// The options of both connectors, then those given.
macro_rules! with_common {
    ($($own:expr,)*) => {
        &[
            OptionSpec::new("topic", Text).doc("The topic. A source accepts several, separated by `;`."),
            OptionSpec::new("topic-pattern", Text).doc("A regular expression that matches the whole names of the topics to read. Replaces `topic`."),
            OptionSpec::new("properties.bootstrap.servers", Text).required().doc("Comma-separated list of brokers, as `host:port`."),
            OptionSpec::new("properties.group.id", Text).doc("The consumer group to which a source commits its offsets after each checkpoint. Defaults to `tiderace-JOB-TABLE`."),
            OptionSpec::new("properties.*", Text).doc("Client settings by their Java names: TLS, SASL, fetch sizes, compression. Unknown settings are rejected."),
            OptionSpec::new("value.format", Text).doc("The format of values. Its options begin with `value.`."),
            OptionSpec::new("key.format", Text).doc("The format of keys. Its options begin with `key.`."),
            OptionSpec::new("key.fields-prefix", Text).doc("A prefix that key columns have in the table but not in the record."),
            OptionSpec::new("value.fields-include", Choice(FIELDS_INCLUDE)).default("ALL").doc("Whether the value also contains the key columns."),
            $($own,)*
            OptionSpec::new("scan.bounded.mode", Choice(END_MODES)).default("unbounded").doc("Where a source stops reading. Resolved at the first start."),
            OptionSpec::new("scan.bounded.specific-offsets", Text).doc("Exclusive end offsets, such as `partition:0,offset:42;partition:1,offset:300`."),
            OptionSpec::new("scan.bounded.timestamp-millis", Integer).doc("Stop before the first record with this timestamp or a later one."),
            OptionSpec::new("scan.topic-partition-discovery.interval", Duration).default("5 min").doc("How often a source looks for new topics that match `topic-pattern`. New partitions are found within seconds, and with a watermark so are new topics. 0 finds both only at startup."),
            OptionSpec::new("scan.on-data-loss", Choice(ON_DATA_LOSS)).default("fail").doc("What a source does when unread records were deleted, or tombstones may have been. `continue` counts them and resumes at the next available record."),
            OptionSpec::new(SCAN_ACCEPT_LOSS, Integer).doc("Lets a source go on after the losses that it finds at its next start, and no later ones. TR-3201 gives the value."),
            OptionSpec::new(RESUME_OFFSETS, Text).doc("Where a source goes on in a copy of its topic that has other offsets, such as `topic-id:ID,partition:0,offset:42;…`. TR-3201 gives the id."),
            OptionSpec::new(MISSING_TOPIC_TIMEOUT, Duration).default("1 min").doc("How long the brokers may call a topic that a source has read unknown, as they do after a restart, before it counts as deleted."),
            OptionSpec::new("scan.reader", Choice(READERS)).default("auto").doc("What fetches records. `native` takes less CPU than `librdkafka`, and needs Kafka 1.0. `auto` uses it where it can, and otherwise librdkafka."),
            OptionSpec::new("sink.delivery-guarantee", Choice(GUARANTEES)).default("at-least-once").doc("`exactly-once` sends each checkpoint's rows in a transaction, and requires checkpoints. `none` behaves like `at-least-once`."),
            OptionSpec::new("sink.transactional-id-prefix", Text).default("tiderace").doc("The prefix of a sink's transactional id and consumer group."),
            OptionSpec::new(FENCING, Bool).default("true").doc("Whether an at-least-once sink of upserts or a changelog writes in short transactions, so that the broker rejects late records of earlier runs. With either guarantee, whether the job refuses to go back to a state that is older than the topic's updates."),
            OptionSpec::new(PARTIAL_COMMITS, Bool).default("false").doc("With exactly-once delivery of upserts or a changelog, commit each checkpoint even while a `postgres-cdc` source is in the middle of its snapshot or of a transaction. Such a sink cannot be resynchronized."),
            OptionSpec::new(ACCEPT_LOSS, Text).doc("Lets a sink of updates go on although its topic was created again or has lost records. TR-3274 gives the value, which accepts only that loss."),
            OptionSpec::new("sink.on-too-large", Choice(REJECT_OR_SKIP)).default("reject").doc("How to handle a record that is too large: `reject` applies `on_error`; `skip` drops and counts it, even if it is already part of a checkpoint."),
            OptionSpec::new("sink.on-invalid-timestamp", Choice(REJECT_OR_SKIP)).default("reject").doc("How to handle a record whose timestamp is outside the topic's limits: `reject` applies `on_error`; `skip` drops and counts it, even if it is already part of a checkpoint."),
            OptionSpec::new("sink.on-unknown-commit", Choice(ON_UNKNOWN_COMMIT)).default("fail").doc("What to do when the broker no longer knows whether the last checkpoint's rows were sent (TR-3204)."),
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
    ("value.database", "STRING"),
    ("value.table", "STRING"),
    ("value.sql-type", "MAP<STRING, INT>"),
    ("value.pk-names", "ARRAY<STRING>"),
    ("value.primary-key-columns", "ARRAY<STRING>"),
    ("value.event-timestamp", "TIMESTAMP_LTZ(3)"),
];
/// The number of [`METADATA`] entries that belong to the record; the rest are those of formats.
const METADATA_OF_RECORD: usize = 8;

pub static KAFKA: ConnectorSpec = ConnectorSpec {
    name: "kafka",
    doc: "Kafka topics: each record is a row, or a change if the format is a changelog.",
    options: with_common![
        OptionSpec::new("format", Text).doc("Same as `value.format`, but its options have no `value.` prefix."),
        OptionSpec::new("key.fields", Text).doc("The key columns, separated by `;`."),
        OptionSpec::new("scan.startup.mode", Choice(START_MODES)).default("group-offsets")
            .doc("Where a source starts when there is no checkpoint. Partitions without a group offset follow `properties.auto.offset.reset`, by default `earliest`."),
        OptionSpec::new("scan.startup.specific-offsets", Text)
            .doc("Start offsets, such as `partition:0,offset:42;partition:1,offset:300`."),
        OptionSpec::new("scan.startup.timestamp-millis", Integer).doc("Start at the first record with this timestamp or a later one."),
        OptionSpec::new("sink.partitioner", Choice(&["default", "fixed", "round-robin"])).default("default")
            .doc("`default` hashes the key like the Java client. `fixed` uses one partition per core."),
        OptionSpec::new("sink.semantic", Choice(GUARANTEES)).doc("Older name for `sink.delivery-guarantee`."),
    ],
    takes_format: false,
    takes_partitions: false,
    source: Some(|table| source::plan(table, Kind::Plain)),
    sink: Some(|table| sink::plan(table, Kind::Plain)),
    metadata: METADATA,
};

pub static UPSERT_KAFKA: ConnectorSpec = ConnectorSpec {
    name: "upsert-kafka",
    doc: "Kafka topics as tables: a record replaces the row with its primary key, and a tombstone deletes it.",
    options: with_common![
        OptionSpec::new("sink.buffer-flush.max-rows", Integer)
            .default("0")
            .doc("How many keys each core buffers, to send only the latest record of each. 0 disables buffering."),
        OptionSpec::new("sink.buffer-flush.interval", Duration)
            .default("0")
            .doc("How long records are buffered. Each checkpoint also flushes the buffer."),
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
        ("scan.parallelism", "the source runs on every core of the job"),
        ("sink.parallelism", "the sink runs on every core of the job"),
        ("sink.transaction-naming-strategy", "a sink always uses one transactional id"),
    ];

    if kind == Kind::Upsert {
        refused.push(("scan.startup.mode", "'upsert-kafka' always starts at the first offset, as it needs every key"));
        refused.push(("key.fields", "the key of 'upsert-kafka' is the PRIMARY KEY"));
    }

    if let Some((key, because)) = refused.into_iter().find(|(key, _)| options.text(key).is_some()) {
        return Err(options.invalid(key, format!("is not supported: {because}")).hint("remove the option"));
    }

    let own = if kind == Kind::Upsert { UPSERT_KAFKA.options } else { KAFKA.options };
    for option in own.iter().filter(|option| option.key.starts_with(other_side)) {
        options.pass_over(option.key);
    }

    Ok(())
}

/// The names in `topic`.
pub fn topics(options: &Options) -> Result<Vec<String>> {
    let mut names: Vec<String> = options.required("topic")?.split(';').map(|name| name.trim().to_owned()).collect();
    let is_legal =
        |name: &String| (1..250).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
    if !names.iter().all(is_legal) {
        return Err(options.invalid("topic", "must be topic names (letters, digits, '.', '_' and '-') separated by ';'"));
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
