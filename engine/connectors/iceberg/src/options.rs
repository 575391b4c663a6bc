//! The connector's options, spelled as in Flink's Iceberg connector. Those of catalogs are in `catalog/`.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use iceberg::spec::{FormatVersion, MAIN_BRANCH};
use tiderace_base::error::Result;
use tiderace_connect::connect::OptionType::{self, Bool, Choice, Integer, Text};
use tiderace_connect::connect::{OptionSpec, Options};
use tiderace_lake::catalog::auth;
use tiderace_lake::sink::{self, SinkOptions};
use tiderace_lake::source::{self, SourceOptions, Start};
use tiderace_lake::store::{self, Access, Store};
use tiderace_lake::table::{At, WrittenDeletes};

use crate::catalog::{self, Snapshots, glue, rest};
use crate::metadata::properties;
use crate::partitioning;
use crate::recent::Recent;
use crate::state::Shared;
use crate::table::IcebergTable;

const STREAMING: &str = "streaming";
const INTERVAL: &str = "monitor-interval";
const STRATEGY: &str = "starting-strategy";
const SNAPSHOT: &str = "snapshot-id";
const AS_OF: &str = "as-of-timestamp";
const START: &str = "start-snapshot-id";
const START_TIME: &str = "start-snapshot-timestamp";
const END: &str = "end-snapshot-id";
const BRANCH: &str = "branch";
const TAG: &str = "tag";
const VERSION: &str = "format-version";
const FORMAT: &str = "write.format.default";
// The spellings of one option. The last ones are shared with other lake sinks.
const UPSERT: &[&str] = &["write.upsert.enabled", "upsert-enabled"];
const FILE_SIZE: &[&str] = &["write.target-file-size-bytes", "sink.rolling-policy.file-size"];
const CODEC: &[&str] = &["write.parquet.compression-codec", "parquet.compression"];
const REWRITE: &[&str] = &["flink-maintenance.rewrite.enabled", "auto-compaction"];

const SCAN: &str = "TABLE_SCAN_THEN_INCREMENTAL";
const FROM_LATEST: &str = "INCREMENTAL_FROM_LATEST_SNAPSHOT";
const AFTER_LATEST: &str = "INCREMENTAL_FROM_LATEST_SNAPSHOT_EXCLUSIVE";
const FROM_EARLIEST: &str = "INCREMENTAL_FROM_EARLIEST_SNAPSHOT";
const FROM_ID: &str = "INCREMENTAL_FROM_SNAPSHOT_ID";
const FROM_TIME: &str = "INCREMENTAL_FROM_SNAPSHOT_TIMESTAMP";
const STRATEGIES: &[&str] = &[SCAN, FROM_LATEST, AFTER_LATEST, FROM_EARLIEST, FROM_ID, FROM_TIME];
const VERSIONS: &[&str] = &["1", "2", "3"];

const OWN: &[OptionSpec] = &[
    OptionSpec::new(STREAMING, Bool).default("false").doc("Whether a source follows new commits."),
    OptionSpec::new(INTERVAL, OptionType::Duration).default("10 s").doc("How often a streaming source looks for new commits."),
    OptionSpec::new(STRATEGY, Choice(STRATEGIES)).default(SCAN).doc("Where a streaming source starts."),
    OptionSpec::new(SNAPSHOT, Text).doc("Without streaming, the snapshot to read. Default: the latest."),
    OptionSpec::new(AS_OF, Integer).doc("Without streaming, read the table as it was at this time, in ms since 1970."),
    OptionSpec::new(START, Text).doc("Read only the commits after this snapshot; `INCREMENTAL_FROM_SNAPSHOT_ID` includes it."),
    OptionSpec::new(START_TIME, Integer).doc("Read only the commits from this time on, in ms since 1970."),
    OptionSpec::new(END, Text).doc("Without streaming, the last commit to read."),
    OptionSpec::new(BRANCH, Text).default(MAIN_BRANCH).doc("The branch to read."),
    OptionSpec::new(TAG, Text).doc("Without streaming, the tag to read."),
    OptionSpec::new(VERSION, Choice(VERSIONS))
        .default("2")
        .doc("The format version of a new table: 2, or 3 for deletion vectors."),
    OptionSpec::new(partitioning::OPTION, Text).doc("Same as PARTITIONED BY with transforms, such as `day(ts), bucket(16, id)`."),
    OptionSpec::new(FORMAT, Choice(&["parquet"])).default("parquet").doc("The format of data files."),
    OptionSpec::new(UPSERT[0], Bool).doc("Whether a row replaces the one with its key. Default: true with a primary key."),
    OptionSpec::new(UPSERT[1], Bool).doc("Overrides `write.upsert.enabled`, for use in a hint."),
    OptionSpec::new(FILE_SIZE[0], Integer).doc("Same as `sink.rolling-policy.file-size`."),
    OptionSpec::new(CODEC[0], Text).doc("Same as `parquet.compression`."),
    OptionSpec::new(REWRITE[0], Bool).doc("Same as `auto-compaction`."),
];

const ROW_MODES: &[&str] = &["copy-on-write", "merge-on-read"];
const OF_OTHER_ENGINES: &str = "A property of a new table, for its other writers.";

/// The table properties that a sink sets.
const PROPERTIES: &[OptionSpec] = &[
    OptionSpec::new(properties::SNAPSHOT_AGE_MAX, Integer)
        .doc("How long replaced snapshots are kept. Default: the table's, or 5 days."),
    OptionSpec::new(properties::SNAPSHOTS_MIN, Integer)
        .doc("How many snapshots are kept at any age. Default: the table's, or 1."),
    OptionSpec::new(properties::GC, Bool).doc("`false` forbids all engines to expire snapshots."),
    OptionSpec::new(properties::MERGE_MANIFESTS, Bool).doc("`false` stops commits from merging small manifests."),
    OptionSpec::new(properties::DELETE_OLD_METADATA, Bool)
        .doc("Whether old metadata files are deleted; on for new `hadoop` and `glue` tables."),
    OptionSpec::new(properties::OLD_METADATA_MAX, Integer)
        .doc("How many old metadata files are kept. Default: the table's, or 100."),
    OptionSpec::new("write.metadata.metrics.default", Text)
        .doc("Which statistics files have, such as `counts` or `truncate(16)`."),
    OptionSpec::new("write.distribution-mode", Choice(&["none", "hash", "range"])).doc(OF_OTHER_ENGINES),
    OptionSpec::new("write.parallelism", Integer).doc(OF_OTHER_ENGINES),
    OptionSpec::new("write.delete.mode", Choice(ROW_MODES)).doc(OF_OTHER_ENGINES),
    OptionSpec::new("write.update.mode", Choice(ROW_MODES)).doc(OF_OTHER_ENGINES),
    OptionSpec::new("write.merge.mode", Choice(ROW_MODES)).doc(OF_OTHER_ENGINES),
];

const LISTS: &[&[OptionSpec]] = &[
    catalog::OPTIONS,
    rest::OPTIONS,
    auth::OPTIONS,
    glue::OPTIONS,
    OWN,
    PROPERTIES,
    source::OPTIONS,
    sink::OPTIONS,
    store::OPTIONS,
];
pub(crate) const OPTIONS: [OptionSpec; count(LISTS)] = OptionSpec::concat(LISTS);

const fn count(lists: &[&[OptionSpec]]) -> usize {
    if let [first, rest @ ..] = lists { first.len() + count(rest) } else { 0 }
}

/// The options that may change while a job keeps its state.
pub(crate) static RUNTIME_OPTIONS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let listed = [rest::OPTIONS, auth::OPTIONS, PROPERTIES, store::OPTIONS].into_iter().flatten().map(|spec| spec.key);
    listed
        .chain(sink::OF_RUNNING.iter().chain(source::OF_RUNNING).copied())
        .chain([catalog::NAME, catalog::LOCATION, glue::ENDPOINT, INTERVAL, FILE_SIZE[0], CODEC[0], REWRITE[0]])
        .collect()
});

/// One declaration may serve as source and sink, so both read all options.
pub(crate) struct Settings {
    pub table: IcebergTable,
    pub source: SourceOptions,
    pub sink: SinkOptions,
}

impl Settings {
    pub fn read(options: &Options, sql_name: &str, access: Access) -> Result<Self> {
        let store = Store::new(options, access)?;
        let writes = matches!(access, Access::Write);
        let shared = Shared {
            catalog: catalog::open(options, sql_name, &store, access)?,
            store,
            reference: read_reference(options, writes)?,
            is_time_travel: !writes && [SNAPSHOT, AS_OF, TAG].iter().any(|key| options.contains(key)),
            snapshots: if writes { Snapshots::Refs } else { Snapshots::All },
            declared: read_properties(options)?,
            location: catalog::folder(options, catalog::LOCATION)?,
            partitioning: options.parsed(partitioning::OPTION, partitioning::EXPECTED, partitioning::parse)?.unwrap_or_default(),
            version: match options.choice(VERSION, VERSIONS)? {
                Some("1") if writes => {
                    return Err(options.invalid(VERSION, "must be 2 or 3 for a sink: version 1 can only be read"));
                }
                Some("3") => FormatVersion::V3,
                _ => FormatVersion::V2,
            },
            written_deletes: WrittenDeletes::default(),
            lists: Recent::default(),
            delete_files: Recent::default(),
            last_expiry: Mutex::default(),
        };

        let mut sink = read_sink(options)?;
        sink.folder = Some(shared.catalog.table_name()).filter(|name| store::is_local(name)).map(Into::into);
        Ok(Self { table: IcebergTable(Arc::new(shared)), source: read_source(options)?, sink })
    }
}

fn read_reference(options: &Options, writes: bool) -> Result<String> {
    let Some(key) = one_of(options, &[BRANCH, TAG])? else { return Ok(MAIN_BRANCH.to_owned()) };
    one_of(options, &[key, SNAPSHOT])?;
    match options.required(key)? {
        name if writes && name != MAIN_BRANCH => Err(options.invalid(key, "is not supported for sinks, which write to 'main'")),
        name => Ok(name.to_owned()),
    }
}

fn read_properties(options: &Options) -> Result<BTreeMap<String, String>> {
    let mut declared = BTreeMap::new();
    for OptionSpec { key, kind, .. } in PROPERTIES {
        let max = if *key == properties::SNAPSHOT_AGE_MAX { i64::MAX } else { i32::MAX.into() };
        let value = match kind {
            Bool => options.bool(key)?.map(|value| value.to_string()),
            Choice(values) => options.choice(key, values)?.map(str::to_owned),
            Text => options.text(key).map(str::to_owned),
            _ => positive(options, key, max)?.map(|value| value.to_string()),
        };
        declared.extend(value.map(|value| ((*key).to_owned(), value)));
    }

    Ok(declared)
}

fn read_sink(options: &Options) -> Result<SinkOptions> {
    for spellings in [FILE_SIZE, CODEC, REWRITE] {
        one_of(options, spellings)?;
    }
    options.choice(FORMAT, &["parquet"])?;

    let mut sink = SinkOptions::read(options)?;
    sink.has_retention = options.contains(properties::SNAPSHOT_AGE_MAX);
    sink.upserts = options.bool(UPSERT[1])?.or(options.bool(UPSERT[0])?);
    sink.compaction = options.bool(REWRITE[0])?.or(sink.compaction);
    sink.target_file_bytes = positive(options, FILE_SIZE[0], i64::MAX)?.map_or(sink.target_file_bytes, i64::unsigned_abs);

    let with_codec = options.parsed(CODEC[0], "uncompressed, snappy, gzip, zstd or lz4", |name| sink.clone().with_codec(name))?;
    Ok(with_codec.unwrap_or(sink))
}

fn read_source(options: &Options) -> Result<SourceOptions> {
    let is_streaming = options.bool(STREAMING)?.unwrap_or(false);
    let of_other_mode: &[_] = if is_streaming { &[SNAPSHOT, AS_OF, END, TAG] } else { &[INTERVAL, STRATEGY] };
    if let Some(key) = of_other_mode.iter().find(|key| options.text(key).is_some()) {
        return Err(options.invalid(key, format!("requires '{STREAMING}' = '{}'", !is_streaming)));
    }

    let interval = options.duration(INTERVAL)?.unwrap_or(Duration::from_secs(10));
    if interval.is_zero() {
        return Err(options.invalid(INTERVAL, "must be greater than 0"));
    }

    one_of(options, &[SNAPSHOT, AS_OF, END])?;
    let mut source = SourceOptions::read(options)?;
    source.monitor_interval = is_streaming.then_some(interval);
    source.end = number(options, END)?;
    source.start = read_start(options)?;
    Ok(source)
}

fn read_start(options: &Options) -> Result<Start> {
    let key = one_of(options, &[SNAPSHOT, AS_OF, START, START_TIME])?;
    let given = key.zip(key.map_or(Ok(None), |key| number(options, key))?);
    Ok(match (options.choice(STRATEGY, STRATEGIES)?, given) {
        (None, None) if options.text(END).is_some() => Start::Earliest,
        (None, Some((SNAPSHOT, id))) => Start::Snapshot(At::Version(id)),
        (None, Some((AS_OF, time_ms))) => Start::Snapshot(At::Time(time_ms)),
        (None, Some((START, id))) => Start::After(At::Version(id)),
        (Some(FROM_ID), Some((START, id))) => Start::From(At::Version(id)),
        (None | Some(FROM_TIME), Some((START_TIME, time_ms))) => Start::Since(time_ms),
        (_, Some((key, _))) => return Err(options.invalid(key, format!("contradicts '{STRATEGY}'"))),
        (Some(FROM_ID), None) => return Err(options.invalid(STRATEGY, format!("requires '{START}'"))),
        (Some(FROM_TIME), None) => return Err(options.invalid(STRATEGY, format!("requires '{START_TIME}'"))),
        (Some(FROM_LATEST), None) => Start::From(At::Latest),
        (Some(AFTER_LATEST), None) => Start::After(At::Latest),
        (Some(FROM_EARLIEST), None) => Start::Earliest,
        (_, None) => Start::Snapshot(At::Latest),
    })
}

/// The key that is given, of several that exclude each other.
fn one_of(options: &Options, keys: &[&'static str]) -> Result<Option<&'static str>> {
    let mut given = keys.iter().copied().filter(|key| options.text(key).is_some());
    match (given.next(), given.next()) {
        (Some(first), Some(second)) => Err(options.invalid(second, format!("cannot be combined with '{first}'"))),
        (only, _) => Ok(only),
    }
}

fn number(options: &Options, key: &str) -> Result<Option<i64>> {
    options.parsed(key, "an integer", |text| text.parse().ok())
}

fn positive(options: &Options, key: &str, max: i64) -> Result<Option<i64>> {
    options.parsed(key, "a positive integer", |text| text.parse().ok().filter(|number| (1..=max).contains(number)))
}
