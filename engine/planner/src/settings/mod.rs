//! The settings accepted by `SET` and the manifest's `config`. One table of keys serves both validation and the reference.

pub(crate) mod assignments;
pub(crate) mod compilation;
pub(crate) mod definition;
pub(crate) mod early_fire;
pub(crate) mod edition;
pub(crate) mod flink;
pub(crate) mod functions;
pub(crate) mod joins;
pub(crate) mod logical_rules;
pub(crate) mod resync;
pub(crate) mod roles;
pub(crate) mod s3;
pub(crate) mod shown;
pub(crate) mod text;
pub(crate) mod tuning;
pub(crate) mod version;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use self::compilation::Compilation;
use self::joins::JoinSettings;
use self::version::PlanVersion;
use crate::connect::{OptionSpec, OptionType, parse_bytes, parse_duration};
use crate::error::{Code, Diagnostic, Result, Span};
use crate::operators::RowPolicy;
use crate::state::Consistency;
use crate::time::Zone;

/// Every key, with its meaning.
pub const SETTINGS: &[OptionSpec] = &[
    OptionSpec::new("on_error", OptionType::Text).default("fail")
        .doc("How to handle rows that cannot be decoded or computed: fail, skip, or dead_letter(sink). A table's 'on_error' option takes precedence."),
    OptionSpec::new("consistency", OptionType::Choice(&["strict", "lenient"])).default("strict")
        .doc("How to handle the delete of a row that was never inserted. strict: fail the job; lenient: count and ignore it."),
    OptionSpec::new("engine.mode", OptionType::Choice(&["throughput", "latency"])).default("throughput")
        .doc("throughput: large batches and a tick of 100 ms. latency: small batches and a tick of 5 ms; on one worker, results are emitted as soon as the input is idle."),
    OptionSpec::new(tuning::PIN, OptionType::Choice(&["auto", "always"])).default("auto")
        .doc("When each core is pinned to a CPU and takes its memory from that CPU's NUMA node. auto: if the process may use exactly as many CPUs as it has cores; always: also if it may use more, for a job that has the machine to itself. --no-pin takes precedence."),
    OptionSpec::new(tuning::SPIN, OptionType::Duration)
        .doc("How long an idle core polls for work before it sleeps: 0 by default, 50 us in latency mode, at most 10 s. A core that spins for a whole tick never sleeps."),
    OptionSpec::new(tuning::RESET_TIME, OptionType::Integer)
        .doc("Lets a job follow the machine's clock again after a wrong clock has put its time ahead. TR-4015 gives the value, which accepts only that time."),
    OptionSpec::new("engine.tick", OptionType::Duration)
        .doc("Time between epochs: how often updates are emitted and windows can close. 1 ms to 10 s."),
    OptionSpec::new("engine.memory", OptionType::Bytes)
        .doc("Limit on in-memory state across all cores. A job that exceeds it fails unless state.directory is set."),
    OptionSpec::new("engine.aggregate-phases", OptionType::Choice(&["auto", "one", "two"])).default("auto")
        .doc("Whether GROUP BY pre-aggregates rows on each core before the exchange. auto: on several cores, when it is likely to help."),
    OptionSpec::new("engine.share-views", OptionType::Choice(&["auto", "always", "never"])).default("auto")
        .doc("Whether a view that aggregates or joins runs once for all its readers instead of being optimized for each one. auto: in jobs with a join, an OVER window or a Top-N."),
    OptionSpec::new(compilation::SETTING, OptionType::Choice(&["auto", "always", "never"])).default("auto")
        .doc("Whether numeric expressions run as machine code. Results and errors are the same either way. auto: hot expressions are compiled in the background, and the code runs while it measures faster; always: from the first batch, which waits for the compiler."),
    OptionSpec::new("explain.duration", OptionType::Duration).default("10 s")
        .doc("How long EXPLAIN ANALYZE runs if the input does not end first."),
    OptionSpec::new("join.cross.max-rows", OptionType::Integer).default("10000")
        .doc("Row limit for joins without an equality condition, which compare every pair of rows. The job fails when both sides exceed it."),
    OptionSpec::new("join.strategy", OptionType::Choice(&["auto", "delta", "pairwise"])).default("auto")
        .doc("How inner joins run. delta: by lookups in shared indexes of their inputs, wherever possible; pairwise: two inputs at a time, storing intermediate rows; auto: what is estimated to store less at the job's first start."),
    OptionSpec::new("join.state-ttl", OptionType::Duration)
        .doc("How long a regular join keeps a row, in the job's time. A STATE_TTL hint takes precedence. Default: table.exec.state.ttl; 0: until the row is deleted."),
    OptionSpec::new("join.state-ttl.retract", OptionType::Bool).default("true")
        .doc("Whether a join retracts the results of an expired row. false: keep them, as Flink does."),
    OptionSpec::new(version::SETTING, OptionType::Integer)
        .doc("Version of the planner's rules, 1 to 4. If unset, a job resumes with the version of its checkpoint, and a new job gets the newest."),
    OptionSpec::new(resync::SETTING, OptionType::Text)
        .doc("Any text. When it changes, the job reads again all sources that begin with a snapshot, and reconciles their targets."),
    OptionSpec::new("resync.*", OptionType::Text)
        .doc("The same for one table, as in `resync.orders`: a source is read again, and a sink gets the job's whole result again."),
    OptionSpec::new("source.project", OptionType::Bool).default("true")
        .doc("Whether sources skip unread columns, and the texts of rows that a filter drops. Set to false to measure the saving."),
    OptionSpec::new(functions::SETTING, OptionType::Choice(&["postgresql", "flink"])).default("postgresql")
        .doc("Whose result a function has where PostgreSQL and Flink differ, as for concat, log and CAST. It applies to the statements after it."),
    OptionSpec::new("state.directory", OptionType::Text)
        .doc("Directory for state that does not fit in memory. It is scratch space, emptied when the job starts and ends. In a cluster, a relative path is on the pod's volume."),
    OptionSpec::new("state.io_uring", OptionType::Bool).default("true")
        .doc("Whether to use io_uring for state.directory. If false or unavailable, threads do the I/O."),
    OptionSpec::new("checkpoint.directory", OptionType::Text)
        .doc("Directory, or s3://, gs:// or abfss:// URL, for checkpoints. After a crash or restart, the job resumes from the latest one. In a cluster, a relative path is on the pod's volume, and spec.storage makes `checkpoints` the default. If unset, the job starts from scratch each time."),
    OptionSpec::new("checkpoint.interval", OptionType::Duration).default("10 s")
        .doc("Time between checkpoints, which bounds the work repeated after a crash. 10 ms to 1 d. Exactly-once sinks publish their rows at checkpoints. With a Delta or Iceberg sink, the default is 60 s."),
    OptionSpec::new("state.require_bound", OptionType::Bool).default("false")
        .doc("Reject a plan in which any node has unbounded state."),
    OptionSpec::new("state.ttl.skip-downtime", OptionType::Bool)
        .doc("Whether the time during which the job was stopped is left out of times to live. If unset, it is left out only when the job starts from a savepoint."),
    OptionSpec::new(early_fire::ENABLED, OptionType::Bool).default("false")
        .doc("Whether window aggregations also emit open windows, as changing rows. It applies to the statements after it that have no EMIT clause, and needs a delay."),
    OptionSpec::new(early_fire::DELAY, OptionType::Duration)
        .doc("Time between the results of a statement whose windows fire early. 0: every tick."),
    OptionSpec::new("table.exec.sink.type-length-enforcer", OptionType::Choice(&["error", "trim_pad", "ignore"])).default("error")
        .doc("How to handle a value longer than its VARCHAR(n), CHAR(n), VARBINARY(n) or BINARY(n) column. error: treat the row as invalid, in sources and sinks; trim_pad: sinks truncate it, and pad CHAR and BINARY; ignore: keep it unchanged (Flink's default)."),
    OptionSpec::new("table.local-time-zone", OptionType::Text).default("UTC")
        .doc("Time zone in which TIMESTAMP_LTZ values are interpreted by HOUR, EXTRACT, DATE_FORMAT, FLOOR … TO, casts and windows. A name such as 'Europe/Berlin', or an offset such as '+02:00'."),
    OptionSpec::new("table.exec.source.cdc-events-duplicate", OptionType::Bool)
        .doc("Whether changelog topics may contain duplicate events, as after a Debezium crash. The job then keeps the last row of each PRIMARY KEY. If unset, it does so for Debezium topics whose rows it groups, joins or stores."),
    OptionSpec::new("table.exec.source.idle-timeout", OptionType::Duration).default("0")
        .doc("Default `scan.watermark.idle-timeout` for all tables. 0: never."),
    OptionSpec::new("table.exec.state.ttl", OptionType::Duration).default("0")
        .doc("How long GROUP BY, Top-N, deduplication and OVER keep an idle key, and a regular join keeps a row, in the job's time. STATE_TTL hints and join.state-ttl take precedence. 0: forever."),
    OptionSpec::new("table.exec.state.ttl.retract", OptionType::Bool).default("false")
        .doc("Whether the results of an expired key are retracted. false: keep them, as Flink does. If table.exec.state.ttl is set, this is also the default of join.state-ttl.retract."),
    OptionSpec::new("time.max_future", OptionType::Duration)
        .doc("Reject rows whose event time is further than this in the future, so that one wrong timestamp cannot close all windows."),
    OptionSpec::new("s3.*", OptionType::Text)
        .doc("Defaults for the `s3.*` options of all tables, such as `s3.endpoint`. Checkpoints and savepoints use the AWS_* environment variables instead."),
    OptionSpec::new("client.region", OptionType::Text).doc("Same as `s3.region`."),
    OptionSpec::new("gcs.*", OptionType::Text).doc("Defaults for the `gcs.*` options of all tables. Checkpoints and savepoints use the environment instead."),
    OptionSpec::new("adls.*", OptionType::Text).doc("Defaults for the `adls.*` options of all tables. Checkpoints and savepoints use the environment instead."),
];

/// The settings of a job, parsed.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `on_error`.
    pub on_error: OnError,
    /// `consistency`.
    pub consistency: Consistency,
    /// The time between epochs.
    pub tick: Duration,
    /// The bound on state over all cores, bytes.
    pub memory_bytes: Option<usize>,
    /// `state.directory`.
    pub state_directory: Option<PathBuf>,
    /// `state.io_uring`.
    pub io_uring: bool,
    /// `checkpoint.directory`.
    pub checkpoint_directory: Option<PathBuf>,
    /// `checkpoint.interval`.
    pub checkpoint_interval: Duration,
    /// `engine.aggregate-phases`.
    pub phases: AggregatePhases,
    /// `join.*`.
    pub joins: JoinSettings,
    /// `engine.share-views`.
    pub view_sharing: ViewSharing,
    /// `explain.duration`.
    pub explain_duration: Duration,
    /// `source.project`.
    pub projects_sources: bool,
    /// `state.require_bound`.
    pub require_bound: bool,
    /// `table.exec.source.cdc-events-duplicate`.
    pub changes_repeat: bool,
    /// `table.exec.source.idle-timeout`, µs.
    pub idle_timeout_us: Option<i64>,
    /// `time.max_future`, µs.
    pub max_future_us: Option<i64>,
    /// `table.exec.sink.type-length-enforcer`.
    pub lengths: LengthPolicy,
    /// `table.local-time-zone`.
    pub zone: Zone,
}

/// How to handle a value that is longer than its column's declared length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum LengthPolicy {
    /// It is a bad row.
    #[default]
    Error,
    /// Sinks truncate it, and pad fixed-length values.
    TrimPad,
    /// It stays as it is.
    Ignore,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            on_error: OnError::Fail,
            consistency: Consistency::Strict,
            tick: Duration::from_millis(100),
            memory_bytes: None,
            state_directory: None,
            io_uring: true,
            checkpoint_directory: None,
            checkpoint_interval: Duration::from_secs(10),
            phases: AggregatePhases::Auto,
            joins: JoinSettings::default(),
            view_sharing: ViewSharing::Auto,
            explain_duration: Duration::from_secs(10),
            projects_sources: true,
            require_bound: false,
            changes_repeat: false,
            idle_timeout_us: None,
            max_future_us: None,
            lengths: LengthPolicy::Error,
            zone: Zone::UTC,
        }
    }
}

/// Whether a GROUP BY is done in two phases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum AggregatePhases {
    /// Decided by the number of cores and the keys.
    #[default]
    Auto,
    /// Never.
    One,
    /// Wherever possible.
    Two,
}

/// `fail`, `skip` or `dead_letter(sink)`.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub enum OnError {
    /// The job fails.
    #[default]
    Fail,
    /// Counted and skipped.
    Skip,
    /// Counted and sent to a sink.
    DeadLetter(String),
}

impl std::fmt::Display for OnError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Fail => f.write_str("fail"),
            Self::Skip => f.write_str("skip"),
            Self::DeadLetter(sink) => write!(f, "dead_letter({sink})"),
        }
    }
}

impl OnError {
    /// For a table: `skip` while its records are read, and the job's policy afterwards.
    pub(crate) const SKIP_UNREADABLE: &str = "skip_unreadable";

    /// A table's own policy, and whether it applies only to reading.
    pub(crate) fn of_table(options: &crate::connect::Options) -> Result<Option<(Self, bool)>> {
        options.parsed(crate::connect::table_options::ON_ERROR, "fail, skip or dead_letter(sink), or skip_unreadable", |text| {
            if text.eq_ignore_ascii_case(Self::SKIP_UNREADABLE) {
                Some((Self::Skip, true))
            } else {
                Some((Self::parse(text)?, false))
            }
        })
    }

    /// Parses an option value.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        if text.eq_ignore_ascii_case("fail") {
            return Some(Self::Fail);
        }
        if text.eq_ignore_ascii_case("skip") {
            return Some(Self::Skip);
        }

        let (head, rest) = text.split_once('(')?;
        let sink = rest.strip_suffix(')')?.trim().trim_matches(|c| c == '`' || c == '"');
        (head.trim().eq_ignore_ascii_case("dead_letter") && !sink.is_empty()).then(|| Self::DeadLetter(sink.to_owned()))
    }

    /// The corresponding runtime policy.
    #[must_use]
    pub fn policy(&self) -> RowPolicy {
        match self {
            Self::Fail => RowPolicy::Fail,
            Self::Skip => RowPolicy::Skip,
            Self::DeadLetter(_) => RowPolicy::DeadLetter,
        }
    }
}

impl Settings {
    /// From the manifest's `config`.
    pub fn from_config(config: &BTreeMap<String, String>) -> Result<Self, Vec<Diagnostic>> {
        let mut settings = Self::default();
        let errors: Vec<Diagnostic> = config.iter().filter_map(|(k, v)| settings.set(k, v, None).err()).collect();
        if errors.is_empty() { Ok(settings) } else { Err(errors) }
    }

    /// Applies one setting.
    pub fn set(&mut self, key: &str, value: &str, span: Option<Span>) -> Result<()> {
        let Some((key, value)) = flink::translate(key, value).map_err(|error| error.at(span))? else { return Ok(()) };
        let value = value.as_str();

        // Only checked here: tables get the values through their options.
        if crate::connect::s3::add_setting(&mut BTreeMap::new(), key, value).map_err(|error| error.at(span))? {
            return Ok(());
        }
        if resync::ResyncRequest::of_setting(key, value).is_some() {
            return Ok(());
        }

        let code = if span.is_some() { Code::UnsupportedSetting } else { Code::UnknownConfig };
        let Some(spec) = SETTINGS.iter().find(|s| s.key.eq_ignore_ascii_case(key) && !key.ends_with('*')) else {
            let keys: Vec<&str> = SETTINGS.iter().map(|s| s.key).collect();
            return Err(Diagnostic::new(code, format!("unknown setting '{key}'"))
                .at(span)
                .hint(format!("available: {}", keys.join(", "))));
        };

        let wrong = |expected: &str| {
            Diagnostic::new(Code::InvalidConfig, format!("setting '{}' must be {expected}, not '{value}'", spec.key)).at(span)
        };
        match spec.key {
            "on_error" => self.on_error = OnError::parse(value).ok_or_else(|| wrong("fail, skip or dead_letter(sink)"))?,
            "consistency" => {
                self.consistency = match value.to_ascii_lowercase().as_str() {
                    "strict" => Consistency::Strict,
                    "lenient" => Consistency::Lenient,
                    _ => return Err(wrong("strict or lenient")),
                }
            }
            "engine.aggregate-phases" | "engine.memory" | "engine.mode" | "engine.share-views" | "engine.tick" => {
                self.set_engine(spec.key, value).map_err(wrong)?;
            }
            tuning::PIN if ["auto", "always"].contains(&value.to_ascii_lowercase().as_str()) => {}
            tuning::PIN => return Err(wrong("auto or always")),
            tuning::SPIN => _ = tuning::parse_spin(value).ok_or_else(|| wrong("a duration from 0 to 10 s, such as '50 us'"))?,
            tuning::RESET_TIME => _ = value.trim().parse::<i64>().map_err(|_| wrong("the number that TR-4015 gives"))?,
            // Only checked here: the planner of a job reads the value itself.
            version::SETTING => {
                PlanVersion::parse(value).ok_or_else(|| wrong(&format!("a number from 1 to {}", PlanVersion::NEWEST)))?;
            }
            early_fire::ENABLED => _ = value.to_ascii_lowercase().parse::<bool>().map_err(|_| wrong("true or false"))?,
            early_fire::DELAY => _ = early_fire::parse_delay_us(value).ok_or_else(|| wrong("a duration such as '10 s'"))?,
            functions::SETTING => _ = functions::Semantics::parse(value).ok_or_else(|| wrong("postgresql or flink"))?,
            compilation::SETTING => _ = Compilation::parse(value).ok_or_else(|| wrong("auto, always or never"))?,
            "explain.duration" => {
                self.explain_duration = parse_duration(value).ok_or_else(|| wrong("a duration such as '10 s'"))?
            }
            "join.cross.max-rows"
            | "join.state-ttl"
            | "join.state-ttl.retract"
            | "join.strategy"
            | "state.ttl.skip-downtime"
            | "table.exec.state.ttl"
            | "table.exec.state.ttl.retract" => self.joins.set(spec.key, value).map_err(wrong)?,
            "table.exec.source.cdc-events-duplicate" => {
                self.changes_repeat = value.to_ascii_lowercase().parse().map_err(|_| wrong("true or false"))?;
            }
            "table.exec.source.idle-timeout" => {
                // As in Flink, a bare number is milliseconds.
                let time = value.parse().ok().map(Duration::from_millis).or_else(|| parse_duration(value));
                let time = time.ok_or_else(|| wrong("a duration such as '1 min'"))?;
                self.idle_timeout_us = (!time.is_zero()).then(|| i64::try_from(time.as_micros()).unwrap_or(i64::MAX));
            }
            "table.exec.sink.type-length-enforcer" => {
                self.lengths = match value.to_ascii_lowercase().as_str() {
                    "error" => LengthPolicy::Error,
                    "trim_pad" => LengthPolicy::TrimPad,
                    "ignore" => LengthPolicy::Ignore,
                    _ => return Err(wrong("error, trim_pad or ignore")),
                }
            }
            "table.local-time-zone" => {
                self.zone = Zone::parse(value).ok_or_else(|| wrong("a time zone such as 'Europe/Berlin' or '+02:00'"))?;
            }
            "state.directory" | "checkpoint.directory" => self.set_directory(spec.key, value).map_err(wrong)?,
            "checkpoint.interval" => {
                let interval = parse_duration(value).ok_or_else(|| wrong("a duration such as '10 s'"))?;
                if interval < Duration::from_millis(10) || interval > Duration::from_secs(86_400) {
                    return Err(wrong("from 10 ms to 1 d"));
                }
                self.checkpoint_interval = interval;
            }
            "source.project" | "state.require_bound" | "state.io_uring" => {
                let on = match value.to_ascii_lowercase().as_str() {
                    "true" => true,
                    "false" => false,
                    _ => return Err(wrong("true or false")),
                };
                match spec.key {
                    "source.project" => self.projects_sources = on,
                    "state.io_uring" => self.io_uring = on,
                    _ => self.require_bound = on,
                }
            }
            _ => {
                let ahead = parse_duration(value).ok_or_else(|| wrong("a duration such as '1 day'"))?;
                self.max_future_us = Some(i64::try_from(ahead.as_micros()).map_err(|_| wrong("a shorter duration"))?);
            }
        }

        Ok(())
    }

    /// The error says what the value must be.
    fn set_engine(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        match key {
            "engine.mode" => {
                self.tick = match value.to_ascii_lowercase().as_str() {
                    "throughput" => Duration::from_millis(100),
                    "latency" => Duration::from_millis(5),
                    _ => return Err("throughput or latency"),
                }
            }
            "engine.tick" => {
                let tick = parse_duration(value).ok_or("a duration such as '100 ms'")?;
                if tick < Duration::from_millis(1) || tick > Duration::from_secs(10) {
                    return Err("from 1 ms to 10 s");
                }
                self.tick = tick;
            }
            "engine.memory" => {
                let bytes = parse_bytes(value).filter(|b| *b >= 1 << 20).ok_or("a size of at least 1 MiB")?;
                self.memory_bytes = Some(bytes as usize);
            }
            "engine.share-views" => {
                self.view_sharing = match value.to_ascii_lowercase().as_str() {
                    "auto" => ViewSharing::Auto,
                    "always" => ViewSharing::Always,
                    "never" => ViewSharing::Never,
                    _ => return Err("auto, always or never"),
                }
            }
            _ => {
                self.phases = match value.to_ascii_lowercase().as_str() {
                    "auto" => AggregatePhases::Auto,
                    "one" => AggregatePhases::One,
                    "two" => AggregatePhases::Two,
                    _ => return Err("auto, one or two"),
                }
            }
        }

        Ok(())
    }

    /// The error says what the value must be.
    fn set_directory(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        let is_state = key == "state.directory";
        if is_state && is_url(value) {
            return Err("the path of a local directory");
        }
        if is_url(value) && crate::connect::s3::Service::of_canonical_url(value).is_none() {
            return Err("the path of a local directory, or an s3://, gs:// or abfss:// URL");
        }
        if value.trim().is_empty() || value.contains('\0') {
            return Err("the path of a directory");
        }

        let directory = if is_state { &mut self.state_directory } else { &mut self.checkpoint_directory };
        *directory = Some(PathBuf::from(value));
        Ok(())
    }
}

/// The setting `engine.share-views`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum ViewSharing {
    /// In jobs with a join, an OVER window or a Top-N. Other jobs may have checkpoints from a plan without sharing.
    #[default]
    Auto,
    /// In all jobs.
    Always,
    /// In none.
    Never,
}

fn is_url(value: &str) -> bool {
    let is_scheme = |text: &str| {
        text.starts_with(|c: char| c.is_ascii_alphabetic())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
    };
    value.trim_start().split_once(":/").is_some_and(|(scheme, _)| is_scheme(scheme))
}
#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn each_listed_key_is_taken_and_no_other() {
        // Any text is a request to resynchronize.
        let checked = SETTINGS.iter().filter(|spec| !spec.key.starts_with(resync::SETTING));
        for (spec, value) in checked.zip([
            "skip",
            "lenient",
            "latency",
            "always",
            "50 us",
            "1",
            "20 ms",
            "64 MiB",
            "two",
            "always",
            "never",
            "1 s",
            "100",
            "delta",
            "1 h",
            "false",
            "1",
            "false",
            "flink",
            "/tmp/state",
            "false",
            "/tmp/checkpoints",
            "5 s",
            "true",
            "true",
            "true",
            "10s",
            "trim_pad",
            "Asia/Tokyo",
            "true",
            "30 s",
            "36 h",
            "true",
            "1 d",
        ]) {
            Settings::default().set(spec.key, value, None).unwrap();
            let error = Settings::default().set(spec.key, "nonsense(\0", None).unwrap_err();
            assert_eq!(error.code, Code::InvalidConfig, "{}", spec.key);
        }

        assert_eq!(Settings::default().set("engine.tik", "1", None).unwrap_err().code, Code::UnknownConfig);
    }

    #[test]
    fn dead_letter_names_its_sink() {
        assert_eq!(OnError::parse("dead_letter(bad_rows)"), Some(OnError::DeadLetter("bad_rows".into())));
        assert_eq!(OnError::parse("dead_letter()"), None);
    }
}
