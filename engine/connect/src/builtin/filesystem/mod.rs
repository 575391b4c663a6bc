//! Files in folders: `'connector' = 'filesystem'`.

mod commit;
pub(crate) mod compression;
mod failure;
pub(crate) mod listing;
pub(crate) mod parquet;
mod part;
pub(crate) mod partition;
mod sink;
mod source;

use crate::connect::{ConnectorSpec, OptionSpec, OptionType, Options};

/// The metadata key for a record's raw text, which the planner requests when rejected rows are kept.
#[doc(hidden)]
pub const FILE_RECORD: &str = "file.record";
/// The option that accepts files which have shrunk since the checkpoint.
const ALLOW_SHORTER: &str = "source.allow-shorter-files";

/// See [`crate::connect::connectors`].
pub const SPEC: ConnectorSpec = ConnectorSpec {
    name: "filesystem",
    doc: "Reads files of a folder or glob, once or as they appear; writes part files into a folder.",
    options: &[
        OptionSpec {
            key: "path",
            kind: OptionType::Text,
            default: None,
            required: true,
            doc: "For a source: a file, a folder or a glob (`*`, `?`, `[a-z]`, `{a,b}`, `**`). For a sink: a folder. `file://` is optional.",
        },
        OptionSpec {
            key: "compression",
            kind: OptionType::Choice(compression::WORDS),
            default: Some("auto"),
            required: false,
            doc: "File compression. With `auto`, a source uses the extension (.gz, .gzip, .zst, .zstd) and a sink does not compress.",
        },
        OptionSpec {
            key: "source.recursive",
            kind: OptionType::Bool,
            default: Some("true"),
            required: false,
            doc: "Whether to read subfolders.",
        },
        OptionSpec {
            key: ALLOW_SHORTER,
            kind: OptionType::Bool,
            default: Some("false"),
            required: false,
            doc: "Resume although an unfinished file is shorter than at the checkpoint. Rows that were removed from it are not read.",
        },
        OptionSpec {
            key: "source.monitor-interval",
            kind: OptionType::Duration,
            default: None,
            required: false,
            doc: "How often to scan for new files. Default: read only the files that exist at the start.",
        },
        OptionSpec {
            key: "partition.default-name",
            kind: OptionType::Text,
            default: Some(partition::DEFAULT_NAME),
            required: false,
            doc: "The value that represents NULL in partition folder names.",
        },
        OptionSpec {
            key: "sink.rolling-policy.file-size",
            kind: OptionType::Bytes,
            default: Some("128 MiB"),
            required: false,
            doc: "Size at which a part file is closed and a new one is started.",
        },
        OptionSpec {
            key: "sink.rolling-policy.rollover-interval",
            kind: OptionType::Duration,
            default: Some("30 min"),
            required: false,
            doc: "Age at which a part file is closed.",
        },
        OptionSpec {
            key: "sink.rolling-policy.check-interval",
            kind: OptionType::Duration,
            default: Some("1 min"),
            required: false,
            doc: "How often the age of part files is checked.",
        },
        OptionSpec {
            key: "sink.open-partitions-max",
            kind: OptionType::Integer,
            default: Some("64"),
            required: false,
            doc: "Maximum open partitions per core; the least recently used one is closed to make room.",
        },
        OptionSpec {
            key: crate::connect::PARTIAL_COMMITS,
            kind: OptionType::Bool,
            default: Some("false"),
            required: false,
            doc: "Publish a changelog at each checkpoint, even while a `postgres-cdc` source is in the middle of its snapshot or of a transaction.",
        },
        commit::OPTIONS[0],
        commit::OPTIONS[1],
        commit::OPTIONS[2],
        commit::OPTIONS[3],
        commit::OPTIONS[4],
        commit::OPTIONS[5],
        commit::OPTIONS[6],
    ],
    takes_format: true,
    takes_partitions: true,
    source: Some(source::FileSource::plan),
    sink: Some(sink::FileSink::plan),
    metadata: &[
        ("file.path", "STRING"),
        ("file.name", "STRING"),
        ("file.size", "BIGINT"),
        ("file.modification-time", "TIMESTAMP_LTZ(3)"),
        ("file.line", "BIGINT"),
        // With 'format' = 'debezium-json':
        ("schema", "STRING"),
        ("ingestion-timestamp", "TIMESTAMP_LTZ(3)"),
        ("source.timestamp", "TIMESTAMP_LTZ(3)"),
        ("source.database", "STRING"),
        ("source.schema", "STRING"),
        ("source.table", "STRING"),
        ("source.properties", "MAP<STRING, STRING>"),
    ],
};

/// Skips this connector's options with these prefixes.
fn pass_over(options: &Options, prefixes: &[&str]) {
    for spec in SPEC.options.iter().filter(|spec| prefixes.iter().any(|prefix| spec.key.starts_with(prefix))) {
        options.pass_over(spec.key);
    }
}

#[cfg(test)]
mod tests;
