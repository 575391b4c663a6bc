//! Tables that a lookup join reads: by key ([`LookupTable`]) or as a whole ([`Snapshot`]), and their `lookup.*` options.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;

use crate::connect::{OptionSpec, OptionType, Options, Rejected, SourceRef};
use crate::error::Result;

/// The maximum number of keys per request, unless [`LookupTable::keys_max`] gives another.
pub const KEYS_MAX: usize = 1024;
/// The maximum size of a response.
pub const ANSWER_BYTES_MAX: usize = 256 << 20;

/// A table that finds rows by some of their columns; see [`LookupSource::lookup`](crate::connect::LookupSource::lookup).
pub trait LookupTable: std::fmt::Debug + Send + Sync {
    /// Opens a connection. Called on an I/O thread, once per core and again after each retryable error.
    fn connect(&self) -> Result<Box<dyn LookupClient>>;

    /// Whether its rows may lack the columns that a join compares, so that each of these must be among the keys.
    fn needs_whole_key(&self) -> bool {
        false
    }

    /// The maximum number of keys for one [`LookupClient::find`]; at least 1.
    fn keys_max(&self) -> usize {
        KEYS_MAX
    }
}

/// A connection to a [`LookupTable`]. It may block, for a bounded time.
pub trait LookupClient: Send {
    /// All rows that have one of `keys`, in any order, in the source's schema. There are 1 to [`LookupTable::keys_max`] keys,
    /// all different and without NULL. After an error of [`Class::Retryable`](crate::error::Class::Retryable) the request is
    /// retried on a new connection.
    fn find(&mut self, keys: &RecordBatch) -> Result<RecordBatch>;

    /// The stored rows that the last [`find`](Self::find) could not decode, and left out. They follow `on_error`.
    fn take_rejected(&mut self) -> Vec<Rejected> {
        Vec::new()
    }
}

/// A lookup table, shared by the plan and all cores.
pub type LookupRef = Arc<dyn LookupTable>;

/// A point-in-time view of a bounded source.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// Differs when the rows may differ.
    pub version: u64,
    /// Reads the rows.
    pub source: SourceRef,
}

const CACHE: &str = "lookup.cache";
const RETRIES: &str = "lookup.max-retries";
const ROWS: &str = "lookup.partial-cache.max-rows";
const AFTER_WRITE: &str = "lookup.partial-cache.expire-after-write";
const AFTER_ACCESS: &str = "lookup.partial-cache.expire-after-access";
const MISSING: &str = "lookup.partial-cache.cache-missing-key";
const DISK_SIZE: &str = "lookup.partial-cache.disk-size";
const STRATEGY: &str = "lookup.full-cache.reload-strategy";
const RELOAD: &str = "lookup.full-cache.periodic-reload.interval";
const OLD_ROWS: &str = "lookup.cache.max-rows";
const OLD_AFTER_WRITE: &str = "lookup.cache.ttl";
/// The option that bounds the memory of a cache.
pub const CACHE_SIZE: &str = "lookup.cache.max-size";

const CACHES: &[&str] = &["NONE", "PARTIAL", "FULL"];
const STRATEGIES: &[&str] = &["PERIODIC"];

/// The options of every lookup table.
pub const LOOKUP_OPTIONS: &[OptionSpec] = &[
    OptionSpec::new(CACHE, OptionType::Choice(CACHES))
        .doc("What to cache: nothing, recent results, or the whole table. Default: `NONE` for a database, otherwise `FULL`."),
    OptionSpec::new(CACHE_SIZE, OptionType::Bytes).default("256 MiB").doc("Memory limit of the cache, across all cores."),
    OptionSpec::new(RETRIES, OptionType::Integer).default("10").doc("Maximum retries of a failed lookup before the job fails."),
    OptionSpec::new(ROWS, OptionType::Integer).doc("Maximum number of rows in each core's `PARTIAL` cache."),
    OptionSpec::new(AFTER_WRITE, OptionType::Duration).doc("Cached results expire this long after they were loaded."),
    OptionSpec::new(AFTER_ACCESS, OptionType::Duration).doc("Cached results expire this long after their last use."),
    OptionSpec::new(MISSING, OptionType::Bool).default("true").doc("Whether to cache that a key has no rows."),
    OptionSpec::new(DISK_SIZE, OptionType::Bytes)
        .doc("Disk space in `$TMPDIR` for the results that leave each core's memory. Default: none."),
    OptionSpec::new(STRATEGY, OptionType::Choice(STRATEGIES)).default("PERIODIC").doc("When to reload a `FULL` cache."),
    OptionSpec::new(RELOAD, OptionType::Duration).doc(
        "Reload interval of a `FULL` cache; files are reloaded only if they changed. Default: 1 s for files, otherwise never.",
    ),
    OptionSpec::new(OLD_ROWS, OptionType::Integer).doc("Flink's legacy name for `lookup.partial-cache.max-rows`."),
    OptionSpec::new(OLD_AFTER_WRITE, OptionType::Duration)
        .doc("Flink's legacy name for `lookup.partial-cache.expire-after-write`."),
];

/// A table's parsed `lookup.*` options.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct LookupOptions {
    /// What is cached.
    pub cache: Caching,
    /// The memory of the cache, over all cores.
    pub bytes_max: usize,
    /// The disk space of each core's partial cache.
    pub disk_bytes_max: u64,
    /// How many times a failed request is retried.
    pub retries_max: u64,
}

/// The caching mode of a lookup table.
#[derive(Clone, Copy, Debug)]
pub enum Caching {
    /// Nothing.
    None,
    /// Recent results.
    Partial(CacheLimits),
    /// All rows, read again at this interval.
    Full(Option<Duration>),
}

/// Eviction limits of a partial cache.
#[derive(Clone, Copy, Debug)]
pub struct CacheLimits {
    /// The maximum number of rows; a key without rows counts as one.
    pub rows_max: usize,
    /// The maximum age.
    pub after_write: Option<Duration>,
    /// The longest time without use.
    pub after_access: Option<Duration>,
    /// Whether keys without rows are kept.
    pub keeps_missing: bool,
}

impl LookupOptions {
    /// Reads the options that apply, depending on whether the table supports lookups by key.
    pub fn read(options: &Options, is_asked_by_key: bool) -> Result<Self> {
        let duration = |key| match options.duration(key)? {
            Some(duration) if duration < Duration::from_millis(1) => Err(options.invalid(key, "must be at least 1 ms")),
            duration => Ok(duration),
        };
        let has_old_names = options.iter().any(|(key, _)| [OLD_ROWS, OLD_AFTER_WRITE].contains(&key));
        let default = match (is_asked_by_key, has_old_names) {
            (false, _) => "FULL",
            (true, true) => "PARTIAL",
            (true, false) => "NONE",
        };

        let cache = match options.choice(CACHE, CACHES)?.unwrap_or(default) {
            "FULL" => {
                options.choice(STRATEGY, STRATEGIES)?;
                Caching::Full(duration(RELOAD)?)
            }
            _ if !is_asked_by_key => {
                return Err(options.invalid(CACHE, "must be FULL: the table does not support lookups by this key"));
            }
            "NONE" => Caching::None,
            _ => {
                let rows = options.integer(ROWS).transpose().or_else(|| options.integer(OLD_ROWS).transpose()).transpose()?;
                Caching::Partial(CacheLimits {
                    rows_max: rows.map_or(usize::MAX, |rows| rows as usize),
                    after_write: duration(AFTER_WRITE)
                        .transpose()
                        .or_else(|| duration(OLD_AFTER_WRITE).transpose())
                        .transpose()?,
                    after_access: duration(AFTER_ACCESS)?,
                    keeps_missing: options.bool(MISSING)?.unwrap_or(true),
                })
            }
        };
        Self::with_cache(options, cache)
    }

    /// Like `read`, when the query rather than the table chooses the caching mode.
    pub fn with_cache(options: &Options, cache: Caching) -> Result<Self> {
        let bytes = if matches!(cache, Caching::None) { None } else { options.bytes(CACHE_SIZE)? };
        // Rows and their keys are addressed with 32 bits.
        if bytes.is_some_and(|bytes| bytes > 2 << 30) {
            return Err(options.invalid(CACHE_SIZE, "must be at most 2 GiB"));
        }

        let disk_bytes_max = if matches!(cache, Caching::Partial(_)) { options.bytes(DISK_SIZE)?.unwrap_or(0) } else { 0 };
        Ok(Self {
            cache,
            disk_bytes_max,
            bytes_max: bytes.unwrap_or(256 << 20) as usize,
            retries_max: options.integer(RETRIES)?.unwrap_or(10),
        })
    }
}
