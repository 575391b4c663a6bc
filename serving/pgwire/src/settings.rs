//! The settings of a session. A value that would change results is either honored or refused.

use std::collections::BTreeMap;
use std::time::Duration;

use tiderace_base::error::Code;
use tiderace_base::time::Zone;
use tiderace_views::{AwaitedWrite, Read};

use crate::error::{Error, Result};
use crate::limits::{AFTER_BYTES_MAX, NAME_BYTES_MAX, SNAPSHOT_TIMEOUT, STATEMENT_TIMEOUT};
use crate::values::Style;

/// Clients choose their catalog queries by it.
pub(crate) const SERVER_VERSION: &str = concat!("15.0 (Tiderace ", env!("CARGO_PKG_VERSION"), ")");
pub(crate) const ISOLATION_LEVELS: &[&str] = &["read committed", "read uncommitted", "repeatable read", "serializable"];
pub(crate) const ISOLATION: &str = "transaction_isolation";
/// Sent to the client at login and whenever they change.
pub(crate) const REPORTED: [&str; 9] = [
    "application_name",
    "client_encoding",
    "DateStyle",
    "integer_datetimes",
    "IntervalStyle",
    "server_encoding",
    "server_version",
    "standard_conforming_strings",
    "TimeZone",
];

enum Values {
    Any,
    /// The default, which may also be spelled in these ways.
    Fixed(&'static [&'static str]),
    OneOf(&'static [&'static str]),
    /// Up to this limit, which 0 and larger values stand for.
    Timeout(Duration),
    Zone,
    SearchPath,
    WriteTokens,
}

const SWITCH: Values = Values::OneOf(&["on", "off", "true", "false"]);

/// Name, default and allowed values.
const DEFINITIONS: &[(&str, &str, Values)] = &[
    ("application_name", "", Values::Any),
    ("bytea_output", "hex", Values::Fixed(&[])),
    ("client_encoding", "UTF8", Values::Fixed(&["utf-8", "'utf-8'", "unicode", "sql_ascii"])),
    ("client_min_messages", "notice", Values::OneOf(&["debug", "log", "notice", "warning", "error"])),
    ("DateStyle", "ISO, MDY", Values::Fixed(&["iso", "iso,mdy"])),
    ("default_transaction_isolation", "read committed", Values::OneOf(ISOLATION_LEVELS)),
    ("default_transaction_read_only", "on", SWITCH),
    // In PostgreSQL each of these gives the shortest exact text.
    ("extra_float_digits", "1", Values::OneOf(&["1", "2", "3"])),
    // An idle transaction holds nothing beyond tiderace.snapshot_timeout.
    ("idle_in_transaction_session_timeout", "0", Values::Any),
    ("idle_session_timeout", "0", Values::Fixed(&[])),
    ("integer_datetimes", "on", Values::Fixed(&[])),
    ("IntervalStyle", "postgres", Values::OneOf(&["postgres", "iso_8601"])),
    // Nothing waits for a lock.
    ("lock_timeout", "0", Values::Any),
    ("max_identifier_length", "63", Values::Fixed(&[])),
    ("max_index_keys", "32", Values::Fixed(&[])),
    ("search_path", "public", Values::SearchPath),
    ("server_encoding", "UTF8", Values::Fixed(&[])),
    ("server_version", SERVER_VERSION, Values::Fixed(&[])),
    ("server_version_num", "150000", Values::Fixed(&[])),
    ("standard_conforming_strings", "on", Values::Fixed(&["true"])),
    ("statement_timeout", "30s", Values::Timeout(STATEMENT_TIMEOUT)),
    ("tiderace.after", "", Values::WriteTokens),
    ("tiderace.pg_matviews", "on", Values::OneOf(&["on", "off"])),
    ("tiderace.read", "latest", Values::OneOf(&["latest", "committed"])),
    ("tiderace.snapshot_timeout", "60s", Values::Timeout(SNAPSHOT_TIMEOUT)),
    ("TimeZone", "UTC", Values::Zone),
    (ISOLATION, "read committed", Values::OneOf(ISOLATION_LEVELS)),
    ("transaction_read_only", "on", SWITCH),
    ("is_superuser", "off", Values::Fixed(&[])),
    ("in_hot_standby", "off", Values::Fixed(&[])),
    ("lc_collate", "C", Values::Fixed(&[])),
    ("lc_ctype", "C", Values::Fixed(&[])),
    ("block_size", "8192", Values::Fixed(&[])),
    // These tune what doesn't exist here.
    ("check_function_bodies", "on", SWITCH),
    ("default_transaction_deferrable", "off", SWITCH),
    ("enable_seqscan", "on", SWITCH),
    ("escape_string_warning", "on", SWITCH),
    ("jit", "off", SWITCH),
    ("lc_messages", "C", Values::Any),
    ("max_parallel_workers_per_gather", "0", Values::Any),
    ("plan_cache_mode", "auto", Values::Any),
    ("random_page_cost", "4", Values::Any),
    ("row_security", "on", SWITCH),
    ("synchronize_seqscans", "on", SWITCH),
    ("synchronous_commit", "on", Values::Any),
    ("work_mem", "4MB", Values::Any),
];

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    session: BTreeMap<&'static str, String>,
    /// Overrides that end with the transaction.
    local: BTreeMap<&'static str, String>,
}

impl Settings {
    pub fn new(zone: Zone) -> Self {
        Self { session: [("TimeZone", zone_name(zone))].into(), local: BTreeMap::new() }
    }

    /// The setting's own spelling of its name, and its value.
    pub fn find(&self, name: &str) -> Result<(&'static str, &str)> {
        let &(name, default, _) = definition(name)?;
        let session_name = if name == ISOLATION { "default_transaction_isolation" } else { name };
        Ok((name, self.local.get(name).or(self.session.get(session_name)).map_or(default, String::as_str)))
    }

    /// The value of a setting that is known to exist.
    pub fn get(&self, name: &str) -> &str {
        self.find(name).map_or("", |(_, value)| value)
    }

    pub fn all(&self) -> impl Iterator<Item = (&'static str, &str)> {
        DEFINITIONS.iter().map(|(name, ..)| (*name, self.get(name)))
    }

    pub fn set(&mut self, name: &str, value: &str, is_local: bool) -> Result<()> {
        let (name, default, values) = definition(name)?;
        let bytes_max = if matches!(values, Values::WriteTokens) { AFTER_BYTES_MAX } else { NAME_BYTES_MAX };
        if value.len() > bytes_max {
            return Err(Error::limit(format!("the value of {name} is longer than {bytes_max} bytes"), "shorten it"));
        }

        let value = values.check(default, value).map_err(|allowed| {
            Error::new(Code::InvalidArgument, format!("cannot set {name} to '{value}'")).hint(format!("use {allowed}"))
        })?;
        self.local.remove(name);

        let scope = if is_local || *name == ISOLATION { &mut self.local } else { &mut self.session };
        scope.insert(name, value);
        Ok(())
    }

    /// Returns to `initial`, but keeps the isolation level of the transaction.
    pub fn reset(&mut self, initial: &Self) {
        self.session.clone_from(&initial.session);
        self.local.retain(|name, _| *name == ISOLATION);
    }

    pub fn end_transaction(&mut self) {
        self.local.clear();
    }

    pub fn zone(&self) -> Zone {
        parse_zone(self.get("TimeZone")).unwrap_or_default()
    }

    pub fn style(&self) -> Style {
        Style { zone: self.zone(), has_iso_intervals: self.get("IntervalStyle") == "iso_8601" }
    }

    pub fn read(&self) -> Read {
        if self.get("tiderace.read") == "committed" { Read::Committed } else { Read::Latest }
    }

    /// The writes that reads wait for.
    pub fn writes(&self) -> Vec<AwaitedWrite> {
        AwaitedWrite::parse_list(self.get("tiderace.after")).unwrap_or_default()
    }

    pub fn is_repeatable(&self) -> bool {
        matches!(self.get(ISOLATION), "repeatable read" | "serializable")
    }

    pub fn statement_timeout(&self) -> Duration {
        parse_duration(self.get("statement_timeout")).unwrap_or(STATEMENT_TIMEOUT)
    }

    pub fn snapshot_timeout(&self) -> Duration {
        parse_duration(self.get("tiderace.snapshot_timeout")).unwrap_or(SNAPSHOT_TIMEOUT)
    }
}

impl Values {
    /// The value to store, or a description of the allowed ones.
    fn check(&self, default: &str, value: &str) -> std::result::Result<String, String> {
        let is_value = |word: &&str| word.eq_ignore_ascii_case(value);
        match self {
            Self::Any => Ok(value.to_owned()),
            Self::Fixed(spellings) if is_value(&default) || spellings.iter().any(is_value) => Ok(default.to_owned()),
            Self::Fixed(_) => Err(format!("'{default}'")),
            Self::OneOf(words) if words.iter().any(is_value) => Ok(value.to_ascii_lowercase()),
            Self::OneOf(words) => Err(format!("one of: {}", words.join(", "))),
            Self::Timeout(limit) => match parse_duration(value).ok_or("a duration such as '500ms' or '5s'")? {
                duration if duration.is_zero() || duration > *limit => Ok(default.to_owned()),
                duration if duration.subsec_millis() == 0 => Ok(format!("{}s", duration.as_secs())),
                duration => Ok(format!("{}ms", duration.as_millis())),
            },
            Self::WriteTokens if AwaitedWrite::parse_list(value).is_some() => Ok(value.to_owned()),
            Self::WriteTokens => Err("the header Tiderace-Token of a webhook's response, an LSN such as '0/16B3748', \
                 MySQL's @@gtid_executed, or several with commas"
                .to_owned()),
            Self::Zone => Ok(zone_name(parse_zone(value).ok_or("a name such as 'UTC' or 'Europe/Berlin'")?)),
            Self::SearchPath if value.split([',', ' ', '"']).any(|schema| schema == "public") => Ok(default.to_owned()),
            // Such a client writes the schema of each view.
            Self::SearchPath if matches!(value, "" | "pg_catalog") => Ok(value.to_owned()),
            Self::SearchPath => Err("'public', the schema of all views".to_owned()),
        }
    }
}

fn definition(name: &str) -> Result<&'static (&'static str, &'static str, Values)> {
    DEFINITIONS.iter().find(|(known, ..)| known.eq_ignore_ascii_case(name)).ok_or_else(|| {
        Error::new(Code::UnsupportedSetting, format!("unknown setting '{name}'"))
            .hint("SHOW ALL lists the settings of a session; a client cannot change those of the job")
    })
}

/// PostgreSQL counts an offset such as `GMT-02:00` westwards, as POSIX does, but a plain number of hours eastwards.
fn parse_zone(text: &str) -> Option<Zone> {
    match text.parse::<i8>() {
        Ok(hours) => Zone::parse(&format!("{hours:+03}:00")),
        Err(_) => Zone::parse(text).map(|zone| if let Zone::Fixed(seconds) = zone { Zone::Fixed(-seconds) } else { zone }),
    }
}

fn zone_name(zone: Zone) -> String {
    match zone {
        Zone::Fixed(0) => "UTC".to_owned(),
        Zone::Fixed(seconds) => {
            format!("GMT{}{:02}:{:02}", if seconds > 0 { '-' } else { '+' }, seconds.abs() / 3600, seconds.abs() / 60 % 60)
        }
        Zone::Named(_) => zone.to_string(),
    }
}

/// A number without a unit means milliseconds.
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let unit_ms = match unit.trim() {
        "" | "ms" => 1,
        "s" => 1000,
        "min" => 60_000,
        "h" => 3_600_000,
        _ => return None,
    };
    Some(Duration::from_millis(unit_ms) * number.parse::<u32>().ok()?)
}
