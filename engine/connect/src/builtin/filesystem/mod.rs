//! Files in local folders or on S3: `'connector' = 'filesystem'`.

mod commit;
pub(crate) mod compression;
mod failure;
pub(crate) mod listing;
#[doc(hidden)]
pub mod parquet;
mod part;
pub(crate) mod partition;
mod sink;
mod source;

use std::sync::Arc;

use crate::connect::{ConnectorSpec, EditRules, OptionEffect, OptionSpec, OptionType, Options, Secrets, Source};
use crate::error::Result;
use crate::s3::{self, Access, Client, Config, Location};

/// The metadata key for a record's raw text, which the planner requests when rejected rows are kept.
#[doc(hidden)]
pub const FILE_RECORD: &str = "file.record";
/// The option that accepts files which have shrunk since the checkpoint.
const ALLOW_SHORTER: &str = "source.allow-shorter-files";

const OWN_OPTIONS: &[OptionSpec] = &[
    OptionSpec::new("path", OptionType::Text).required()
        .doc("For a source: a file, a folder or a glob (`*`, `?`, `[a-z]`, `{a,b}`, `**`). For a sink: a folder. Local, with an optional `file://`, or an `s3://`, `gs://` or `abfss://` URL."),
    OptionSpec::new("compression", OptionType::Choice(compression::WORDS)).default("auto")
        .doc("File compression. With `auto`, a source uses the extension (.gz, .gzip, .zst, .zstd) and a sink does not compress."),
    OptionSpec::new("source.recursive", OptionType::Bool).default("true").doc("Whether to read subfolders."),
    OptionSpec::new(ALLOW_SHORTER, OptionType::Bool).default("false")
        .doc("Resume although an unfinished file is shorter than at the checkpoint. Rows that were removed from it are not read."),
    OptionSpec::new("source.monitor-interval", OptionType::Duration)
        .doc("How often to scan for new files. Default: read only the files that exist at the start."),
    OptionSpec::new("partition.default-name", OptionType::Text).default(partition::DEFAULT_NAME)
        .doc("The value that represents NULL in partition folder names."),
    OptionSpec::new("sink.rolling-policy.file-size", OptionType::Bytes).default("128 MiB")
        .doc("Size at which a part file is closed and a new one is started."),
    OptionSpec::new("sink.rolling-policy.rollover-interval", OptionType::Duration).default("30 min")
        .doc("Age at which a part file is closed."),
    OptionSpec::new("sink.rolling-policy.check-interval", OptionType::Duration).default("1 min")
        .doc("How often the age of part files is checked."),
    OptionSpec::new("sink.open-partitions-max", OptionType::Integer).default("64")
        .doc("Maximum open partitions per core; the least recently used one is closed to make room."),
    OptionSpec::new(crate::connect::PARTIAL_COMMITS, OptionType::Bool).default("false")
        .doc("Publish a changelog at each checkpoint, even while a `postgres-cdc` source is in the middle of its snapshot or of a transaction."),
];
const OPTIONS: [OptionSpec; OWN_OPTIONS.len() + commit::OPTIONS.len() + s3::OPTIONS.len()] =
    OptionSpec::concat(&[OWN_OPTIONS, &commit::OPTIONS, s3::OPTIONS]);

pub(crate) const EDIT_RULES: EditRules =
    EditRules::new(&[(OptionEffect::Path, &["path"]), (OptionEffect::Values, &["partition.default-name"])]);

/// See [`crate::connect::connectors`].
pub const SPEC: ConnectorSpec = ConnectorSpec {
    name: "filesystem",
    doc: "Reads files of a folder or glob, once or as they appear; writes part files into a folder.",
    options: &OPTIONS,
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
        // With 'canal-json' or 'maxwell-json':
        ("database", "STRING"),
        ("table", "STRING"),
        ("sql-type", "MAP<STRING, INT>"),
        ("pk-names", "ARRAY<STRING>"),
        ("primary-key-columns", "ARRAY<STRING>"),
        ("event-timestamp", "TIMESTAMP_LTZ(3)"),
    ],
};

/// Skips this connector's options with these prefixes.
fn pass_over(options: &Options, prefixes: &[&str]) {
    for spec in SPEC.options.iter().filter(|spec| prefixes.iter().any(|prefix| spec.key.starts_with(prefix))) {
        options.pass_over(spec.key);
    }
}

/// Whether a source reads files on S3.
#[doc(hidden)]
pub fn is_on_s3(source: &dyn Source) -> bool {
    source.as_any().and_then(|any| any.downcast_ref()).is_some_and(source::FileSource::is_on_s3)
}

/// The client for a table's path; `None` if the path is local.
pub(crate) fn s3_client(options: &Options, access: Access) -> Result<Option<Arc<Client>>> {
    let path = options.required("path")?;
    let location = Location::parse(path).map_err(|reason| options.invalid("path", reason))?;

    // While a job is only checked, a secret path may be anywhere.
    for spec in s3::OPTIONS.iter().filter(|spec| path != Secrets::UNKNOWN && options.text(spec.key).is_some()) {
        let service = s3::service_of(spec.key);
        if location.as_ref().is_none_or(|location| location.service != service) {
            return Err(options.invalid(spec.key, format!("applies only to a path that starts with {}", service.prefix())));
        }
    }

    let config = Config::read(options)?;
    Ok(location.map(|location| Client::new(location, config, access)))
}

#[cfg(test)]
mod tests;
