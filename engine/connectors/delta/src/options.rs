//! The connector's options, spelled as in Flink's Delta connector.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use arrow::compute::kernels::cast_utils::string_to_datetime;
use tiderace_base::error::Result;
use tiderace_connect::connect::OptionType::{Bool, Choice, Integer, Text};
use tiderace_connect::connect::{OptionSpec, Options};
use tiderace_lake::sink::{self, SinkOptions};
use tiderace_lake::source::{self, SourceOptions, Start};
use tiderace_lake::store::{self, Access, Store};
use tiderace_lake::table::{At, TableRef};

use crate::log::Log;
use crate::metadata::properties::{self, Properties};
use crate::table::DeltaTable;
use crate::unity::{self, UnityTable};

const PATH: &str = "table-path";
const MODE: &str = "mode";
const VERSION: &str = "versionAsOf";
const TIMESTAMP: &str = "timestampAsOf";
const STARTING_VERSION: &str = "startingVersion";
const STARTING_TIMESTAMP: &str = "startingTimestamp";
const CHECK_INTERVAL: &str = "updateCheckIntervalMillis";

const MODES: &[&str] = &["batch", "streaming"];

const OWN: &[OptionSpec] = &[
    OptionSpec::new(PATH, Text)
        .doc("The table's folder: a local path, or an `s3://`, `gs://` or `abfss://` URL. Required without a catalog."),
    OptionSpec::new(MODE, Choice(MODES))
        .default("batch")
        .doc("Whether a source reads one version, or also follows later commits."),
    OptionSpec::new(VERSION, Integer).doc("In batch mode, the version to read. Default: the latest."),
    OptionSpec::new(TIMESTAMP, Text).doc("In batch mode, read the table as it was at this time; UTC unless it has an offset."),
    OptionSpec::new(STARTING_VERSION, Text)
        .doc("In streaming mode, read only the commits from this version on; `latest`: only new ones."),
    OptionSpec::new(STARTING_TIMESTAMP, Text).doc("In streaming mode, read only the commits from this time on."),
    OptionSpec::new(CHECK_INTERVAL, Integer).default("5000").doc("In streaming mode, how often to look for new commits."),
];

/// Only the properties that the sink obeys.
const PROPERTIES: &[OptionSpec] = &[
    OptionSpec::new(properties::APPEND_ONLY, Bool).default("false").doc("Forbid all writers to update or delete rows."),
    OptionSpec::new(properties::CHECKPOINT_INTERVAL, Integer)
        .doc("Commits between log checkpoints. Default: 10 to 100, by their size."),
    OptionSpec::new(properties::COLUMN_MAPPING, Choice(&["none", "name", "id"]))
        .default("none")
        .doc("Allows any column name, and renaming."),
    OptionSpec::new(properties::FILE_RETENTION, Text).default("interval 1 week").doc("How long replaced data files are kept."),
    OptionSpec::new(properties::CHANGE_DATA_FEED, Bool)
        .default("false")
        .doc("Lets other engines read the table's changes. Not with upserts."),
    OptionSpec::new(properties::DELETION_VECTORS, Bool)
        .doc("Mark deleted rows instead of rewriting files. Default: with a primary key."),
    OptionSpec::new(properties::LOG_CLEANUP, Bool).default("true").doc("Whether log files are deleted after their retention."),
    OptionSpec::new(properties::TYPE_WIDENING, Bool).default("false").doc("Lets schema evolution widen integers and decimals."),
    OptionSpec::new(properties::LOG_RETENTION, Text).default("interval 30 days").doc("How long the table's history is kept."),
];

const COUNT: usize = OWN.len()
    + unity::OPTIONS.len()
    + unity::CONNECTION.len()
    + PROPERTIES.len()
    + source::OPTIONS.len()
    + sink::OPTIONS.len()
    + store::OPTIONS.len();
pub(crate) const OPTIONS: [OptionSpec; COUNT] =
    OptionSpec::concat(&[OWN, unity::OPTIONS, unity::CONNECTION, PROPERTIES, source::OPTIONS, sink::OPTIONS, store::OPTIONS]);

/// The options that may change while a job keeps its state.
pub(crate) static RUNTIME_OPTIONS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let listed = PROPERTIES.iter().chain(store::OPTIONS).chain(unity::CONNECTION).map(|spec| spec.key);
    listed.chain(sink::OF_RUNNING.iter().chain(source::OF_RUNNING).copied()).chain([CHECK_INTERVAL]).collect()
});

/// One declaration may serve as source and sink, so both read all options.
pub(crate) struct Settings {
    pub table: TableRef,
    pub source: SourceOptions,
    pub sink: SinkOptions,
}

impl Settings {
    pub fn read(options: &Options, access: Access) -> Result<Self> {
        let store = Store::new(options, access)?;
        let declared = read_properties(options)?;
        let mut sink = SinkOptions::read(options)?;
        sink.has_retention = declared.contains_key(properties::FILE_RETENTION);

        let table: TableRef = if options.choice(unity::TYPE, &["unity"])?.is_some() {
            if options.contains(PATH) {
                return Err(options.invalid(PATH, "cannot be combined with 'catalog-type': the catalog has the table's folder"));
            }
            UnityTable::new(options, public(options, unity::TABLE)?, store, access, declared)?
        } else {
            let log = Log::new(store, public(options, PATH)?).map_err(|reason| options.invalid(PATH, reason))?;
            sink.folder = store::is_local(&log.root).then(|| log.root.clone().into());
            Arc::new(DeltaTable::new(log, declared))
        };
        Ok(Self { table, source: read_source(options)?, sink })
    }
}

fn public<'a>(options: &'a Options, key: &str) -> Result<&'a str> {
    if options.secret_name(key).is_some() {
        return Err(options.invalid(key, "cannot be a SECRET, because messages and checkpoints name the table by it"));
    }
    options.required(key)
}

fn read_properties(options: &Options) -> Result<Properties> {
    let mut set = Properties::new();
    for OptionSpec { key, kind, .. } in PROPERTIES {
        let value = match kind {
            Bool => options.bool(key)?.map(|value| value.to_string()),
            Integer => positive(options, key)?.map(|value| value.to_string()),
            Choice(choices) => options.choice(key, choices)?.map(str::to_owned),
            _ => options
                .parsed(key, "a time such as 'interval 7 days'", properties::parse_interval_ms)?
                .map(properties::format_interval),
        };
        set.extend(value.map(|value| ((*key).to_owned(), value)));
    }

    Ok(set)
}

fn read_source(options: &Options) -> Result<SourceOptions> {
    let mut source = SourceOptions::read(options)?;
    let is_streaming = options.choice(MODE, MODES)? == Some("streaming");
    let (other_mode, its_keys): (_, &[_]) = if is_streaming {
        ("batch", &[VERSION, TIMESTAMP])
    } else {
        ("streaming", &[STARTING_VERSION, STARTING_TIMESTAMP, CHECK_INTERVAL])
    };

    if let Some(key) = its_keys.iter().find(|key| options.text(key).is_some()) {
        return Err(options.invalid(key, format!("requires '{MODE}' = '{other_mode}'")));
    }

    let interval = Duration::from_millis(positive(options, CHECK_INTERVAL)?.unwrap_or(5000));
    source.monitor_interval = is_streaming.then_some(interval);
    source.start = read_start(options)?;
    Ok(source)
}

fn read_start(options: &Options) -> Result<Start> {
    let version = |text: &str| text.parse().ok().filter(|version| *version >= 0).map(At::Version);
    let from = |text: &str| {
        if text.eq_ignore_ascii_case("latest") { Some(Start::After(At::Latest)) } else { version(text).map(Start::From) }
    };
    let parse_ms = |text: &str| Some(string_to_datetime(&chrono::Utc, text).ok()?.timestamp_millis());
    let time_ms = |key| options.parsed(key, "a time such as '2026-01-31 12:00:00'", parse_ms);
    let starts = [
        (VERSION, options.parsed(VERSION, "a version number", version)?.map(Start::Snapshot)),
        (TIMESTAMP, time_ms(TIMESTAMP)?.map(At::Time).map(Start::Snapshot)),
        (STARTING_VERSION, options.parsed(STARTING_VERSION, "a version number or 'latest'", from)?),
        (STARTING_TIMESTAMP, time_ms(STARTING_TIMESTAMP)?.map(Start::Since)),
    ];

    let mut given = starts.into_iter().filter_map(|(key, start)| Some((key, start?)));
    match (given.next(), given.next()) {
        (Some((first, _)), Some((second, _))) => Err(options.invalid(second, format!("cannot be combined with '{first}'"))),
        (only, _) => Ok(only.map_or(Start::Snapshot(At::Latest), |(_, start)| start)),
    }
}

fn positive(options: &Options, key: &str) -> Result<Option<u64>> {
    options.parsed(key, "a positive integer", |text| text.parse().ok().filter(|number| (1..=i32::MAX as u64).contains(number)))
}
