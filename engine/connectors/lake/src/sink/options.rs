//! The options that all lake sinks have.

use std::path::PathBuf;

use parquet::basic::Compression;
use tiderace_base::error::Result;
use tiderace_connect::connect::{ACCEPT_LOSS, OptionSpec, OptionType, Options, PARTIAL_COMMITS};
use tiderace_connect::format::ParquetOptions;

pub(super) const SCHEMA_EVOLUTION: &str = "sink.schema-evolution";
const FILE_SIZE: &str = "sink.rolling-policy.file-size";
const COMPACTION: &str = "auto-compaction";
const FENCING: &str = "sink.fencing";
const CODEC: &str = "parquet.compression";

/// What [`SinkOptions::read`] reads.
pub const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new(SCHEMA_EVOLUTION, OptionType::Bool)
        .default("false")
        .doc("Whether a sink adds columns, drops NOT NULL and widens types at its start, to make the table fit its columns."),
    OptionSpec::new(FILE_SIZE, OptionType::Bytes).default("128 MiB").doc("Approximate size at which a data file is closed."),
    OptionSpec::new(COMPACTION, OptionType::Bool)
        .doc("Whether a sink merges small files. On by default for tables that Tiderace has created."),
    OptionSpec::new(CODEC, OptionType::Choice(&["uncompressed", "snappy", "gzip", "zstd", "lz4"]))
        .default("snappy")
        .doc("Compression codec of the data files."),
    OptionSpec::new(PARTIAL_COMMITS, OptionType::Bool)
        .default("false")
        .doc("Whether a sink with a primary key also commits in the middle of a source's snapshot or transaction."),
    OptionSpec::new(FENCING, OptionType::Bool)
        .default("true")
        .doc("Whether a sink that updates rows refuses a rewind or rollback to a state from before its last update."),
    OptionSpec::new(ACCEPT_LOSS, OptionType::Integer)
        .doc("Lets a sink go on although the table has lost commits. TR-3274 gives the value, which accepts only that loss."),
];

/// The keys of [`OPTIONS`] that may change while a job keeps its state.
pub const OF_RUNNING: &[&str] = &[SCHEMA_EVOLUTION, FILE_SIZE, COMPACTION, CODEC, PARTIAL_COMMITS, FENCING, ACCEPT_LOSS];

/// How a sink writes. Formats override the public fields from options of their own.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SinkOptions {
    /// The size at which a data file is closed.
    pub target_file_bytes: u64,
    /// Whether it merges small files. `None`: if Tiderace has created the table.
    pub compaction: Option<bool>,
    /// Whether a row replaces the one with its key. `None`: if there is a primary key.
    pub upserts: Option<bool>,
    /// The codec of data files.
    pub compression: Compression,
    /// The table's folder, if the options name a local one.
    pub folder: Option<PathBuf>,
    /// Whether the options say how long history is kept. A sink that compacts then also removes it from others' tables.
    pub has_retention: bool,
    /// Partition fields with transforms, as in [`Layout::partitioned_by`](crate::table::Layout::partitioned_by).
    pub partitioned_by: Option<Vec<String>>,
    pub(super) is_fenced: bool,
    pub(super) accepted_loss: Option<u64>,
    pub(super) evolves_schema: bool,
    pub(super) allows_partial_commits: bool,
}

impl SinkOptions {
    /// Reads [`OPTIONS`].
    pub fn read(options: &Options) -> Result<Self> {
        let target_file_bytes = options.bytes(FILE_SIZE)?.unwrap_or(128 << 20);
        if target_file_bytes == 0 {
            return Err(options.invalid(FILE_SIZE, "must be greater than 0"));
        }

        Ok(Self {
            target_file_bytes,
            compaction: options.bool(COMPACTION)?,
            upserts: None,
            compression: ParquetOptions::read(options)?.codec,
            folder: None,
            has_retention: false,
            partitioned_by: None,
            is_fenced: options.bool(FENCING)?.unwrap_or(true),
            accepted_loss: options.integer(ACCEPT_LOSS)?,
            evolves_schema: options.bool(SCHEMA_EVOLUTION)?.unwrap_or(false),
            allows_partial_commits: options.bool(PARTIAL_COMMITS)?.unwrap_or(false),
        })
    }

    /// Sets the codec by a value of `parquet.compression`; `None` if it is unknown.
    #[must_use]
    pub fn with_codec(self, name: &str) -> Option<Self> {
        let options = Options::new([(CODEC.to_owned(), name.to_owned(), None)]);
        Some(Self { compression: ParquetOptions::read(&options).ok()?.codec, ..self })
    }
}
