//! Which settings and table options may change while a job keeps its checkpoint.
//!
//! Every option that an error or a warning advises belongs here, unless the advice says that the job starts again.

use std::collections::BTreeMap;

use super::LengthPolicy;
use crate::connect::composite::nested_option;
use crate::connect::table_options::{ALIGNMENT_DRIFT, ALIGNMENT_GROUP, IDLE_TIMEOUT, ON_ERROR};
use crate::connect::{Connectors, OptionType, Options};

use OptionType::{Bool, Bytes, Choice, Duration, Integer, Text};
use Role::{Adjustable, AdjustableValue, Runtime, State};

/// How a setting or an option relates to a job's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It determines what the state means, so a job with another value cannot use the checkpoint.
    State,
    /// It says only how the job runs. No definition has ever included it.
    Runtime,
    /// It applies from now on, and leaves the state valid. Released versions hashed it, so it is part of the definition, but not of
    /// the identity. The type gives the values that such a version may have hashed.
    Adjustable(OptionType),
    /// Its value is adjustable, but adding or removing it changes the state.
    AdjustableValue(OptionType),
}

/// The name of the SECRET that replaces a literal password in the SQL that checkpoints store.
pub(crate) const WITHHELD: &str = "withheld";
const LENGTH_ENFORCER: &str = "table.exec.sink.type-length-enforcer";
const POLICY: OptionType = Choice(&["fail", "skip"]);

/// A `*` matches any text. Never move a released key into or out of [`Runtime`]: that changes the definitions of running jobs.
const SETTINGS: &[(&str, Role)] = &[
    ("engine.mode", Runtime),
    ("engine.pin", Runtime),
    ("engine.spin", Runtime),
    ("engine.tick", Runtime),
    ("engine.memory", Runtime),
    (super::compilation::SETTING, Runtime),
    ("join.cross.max-rows", Runtime),
    ("state.*", Runtime),
    ("checkpoint.*", Runtime),
    ("s3.*", Runtime),
    ("client.region", Runtime),
    (ON_ERROR, Adjustable(POLICY)),
    // Where it adds or removes a stateful node, the restore refuses the plan.
    ("consistency", Adjustable(Choice(&["strict", "lenient"]))),
    (LENGTH_ENFORCER, Adjustable(Choice(&["error", "ignore"]))),
    ("explain.duration", Adjustable(Duration)),
    ("table.exec.source.idle-timeout", Adjustable(Duration)),
    ("time.max_future", Adjustable(Duration)),
];

/// Connectors and formats declare their [`Runtime`] options themselves. Options that decide which lines of a file are records, such
/// as `csv.header`, are not adjustable: a position counts records.
const OPTIONS: &[(&str, Role)] = &[
    (ON_ERROR, Adjustable(POLICY)),
    (IDLE_TIMEOUT, Adjustable(Duration)),
    (ALIGNMENT_DRIFT, Adjustable(Duration)),
    (ALIGNMENT_GROUP, Adjustable(Text)),
    ("source.monitor-interval", AdjustableValue(Duration)),
    ("source.allow-shorter-files", Runtime),
    ("s3.*", Runtime),
    ("client.region", Runtime),
    ("sink.rolling-policy.file-size", Adjustable(Bytes)),
    ("sink.rolling-policy.*-interval", Adjustable(Duration)),
    ("sink.open-partitions-max", Adjustable(Integer)),
    (crate::connect::PARTIAL_COMMITS, Runtime),
    ("debezium.publication.autocreate.mode", Adjustable(Text)),
    ("max-record-size", Adjustable(Bytes)),
    ("encoding", Adjustable(Text)),
    ("raw.charset", Adjustable(Text)),
    ("csv.field-delimiter", Adjustable(Choice(&[",", ";", "|", "\\t"]))),
    ("csv.null-literal", Adjustable(Text)),
    ("csv.allow-trailing-comma", Adjustable(Bool)),
    ("csv.fail-on-missing-columns", Adjustable(Bool)),
    ("csv.ignore-trailing-unmappable", Adjustable(Bool)),
    ("*json.fail-on-missing-field", Adjustable(Bool)),
    ("*json.fail-on-unknown-field", Adjustable(Bool)),
    ("*json.timestamp-format.standard", Adjustable(Choice(&["SQL", "ISO-8601"]))),
    ("*.unavailable-value-placeholder", Runtime),
    ("*.subject", Adjustable(Text)),
];

impl Role {
    /// `lengths` is the job's policy for values that are too long.
    pub(crate) fn of_setting(key: &str, lengths: LengthPolicy) -> Self {
        let Some(key) = super::flink::own_key(key) else { return Runtime };
        match key.to_ascii_lowercase().as_str() {
            // Otherwise a retraction could be padded although its row was not.
            LENGTH_ENFORCER if lengths == LengthPolicy::TrimPad => State,
            key => find(SETTINGS, key),
        }
    }

    /// `get` looks up another option of the same table.
    pub(crate) fn of_option(connectors: &Connectors, key: &str, get: impl Fn(&str) -> Option<String>) -> Self {
        let (connector, key) = nested_option(key, &get).unwrap_or_else(|| (get("connector").unwrap_or_default(), key));
        if connectors.is_of_running(&connector, key) {
            return Runtime;
        }
        find(OPTIONS, key.strip_prefix("key.").or_else(|| key.strip_prefix("value.")).unwrap_or(key))
    }

    /// The values that people commonly give such an option.
    pub(crate) fn common_values(self) -> Vec<String> {
        const NUMBERS: [u32; 28] =
            [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 12, 15, 16, 20, 24, 30, 32, 45, 50, 60, 64, 100, 128, 200, 256, 500, 512, 1024];
        let amounts = |units: &[&str]| {
            let each = NUMBERS.iter().flat_map(|number| units.iter().map(move |unit| (number, unit)));
            each.flat_map(|(number, unit)| [format!("{number} {unit}"), format!("{number}{unit}")]).collect()
        };
        let (Adjustable(kind) | AdjustableValue(kind)) = self else { return Vec::new() };
        match kind {
            Bool => vec!["true".to_owned(), "false".to_owned()],
            Choice(words) => words.iter().map(|word| (*word).to_owned()).collect(),
            Integer => NUMBERS.iter().map(u32::to_string).collect(),
            Duration => amounts(&["ms", "s", "m", "min", "h", "d", "day"]),
            Bytes => amounts(&["", "B", "KiB", "MiB", "kb", "mb", "KB", "MB", "m"]),
            Text | OptionType::Number => Vec::new(),
        }
    }
}

fn find(roles: &[(&'static str, Role)], key: &str) -> Role {
    roles.iter().find(|(pattern, _)| matches_pattern(pattern, key)).map_or(State, |(_, role)| *role)
}

/// A `*` matches any text.
pub(crate) fn matches_pattern(pattern: &str, key: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == key,
        Some((before, after)) => key.strip_prefix(before).is_some_and(|rest| rest.ends_with(after)),
    }
}

/// Whether an option or a variable may hold a secret: by its name, or as a URL with a password.
pub(crate) fn is_secret(name: &str, value: &str) -> bool {
    const PARTS: &[&str] =
        &["passw", "pwd", "secret", "token", "credential", "jaas", "user-info", "oauthbearer.config", "key.pem"];
    const KEYS: &[&str] = &["access", "api", "private"];
    let (name, value) = (name.to_lowercase(), value.to_lowercase());
    let is_key = |kind: &&str| name.replace(['.', '-', '_'], "").contains(&format!("{kind}key"));
    let authority = value.split_once("://").and_then(|(_, rest)| rest.split_once('@')).map(|(user, _)| user);
    (PARTS.iter().any(|part| name.contains(part)) || KEYS.iter().any(is_key)) && !name.ends_with("credentials-source")
        || is_http_header(&name)
        || value.contains("password=")
        || authority.is_some_and(|user| user.contains(':'))
}

/// Whether an option is a header for a REST catalog, also of a nested source. Any header may carry a token.
pub(crate) fn is_http_header(key: &str) -> bool {
    key.starts_with("header.") || key.contains(".header.")
}

/// The options of a table that say what its state means, without secrets.
pub(crate) fn state_options(options: &Options) -> BTreeMap<String, String> {
    let get = |wanted: &str| options.iter().find(|(key, _)| *key == wanted).map(|(_, value)| value.into_owned());
    let shown = options.iter().filter(|(key, value)| !is_secret(key, value) && options.secret_name(key) != Some(WITHHELD));
    let of_state = shown.filter_map(|(key, value)| match Role::of_option(options.connectors(), key, get) {
        State => Some((key.to_owned(), value.into_owned())),
        AdjustableValue(_) => Some((key.to_owned(), "set".to_owned())),
        Runtime | Adjustable(_) => None,
    });
    of_state.collect()
}

/// The options that name a table's server. Connectors let them change under a checkpoint.
pub(crate) fn address(options: &Options) -> BTreeMap<String, String> {
    const ENDINGS: [&str; 8] = ["servers", "url", "uri", "host", "hostname", "port", "endpoint", "nodes"];
    let is_address = |key: &str| ENDINGS.iter().any(|ending| key.ends_with(ending));
    let shown = options.iter().filter(|(key, value)| !is_secret(key, value) && options.secret_name(key).is_none());
    shown.filter(|(key, _)| is_address(key)).map(|(key, value)| (key.to_owned(), value.into_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect::OptionSpec;
    use crate::connect::table_options::all_options;

    #[test]
    fn each_row_names_a_setting_or_an_option() {
        let connectors = Connectors::default();
        let formats = tiderace_connect::format::formats();
        let options: Vec<OptionSpec> =
            connectors.specs().flat_map(|spec| formats.iter().flat_map(move |format| all_options(spec, Some(format)))).collect();
        let unknown = |rows: &[(&'static str, Role)], specs: &[OptionSpec]| -> Vec<&'static str> {
            rows.iter().filter(|row| specs.iter().all(|spec| find(&[**row], spec.key) == State)).map(|row| row.0).collect()
        };
        assert_eq!(unknown(SETTINGS, super::super::SETTINGS), [""; 0]);
        // These belong to connectors of other crates.
        assert_eq!(unknown(OPTIONS, &options), ["debezium.publication.autocreate.mode", "*.subject"]);
    }
}
