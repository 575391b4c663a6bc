//! Which settings may change while a job keeps its checkpoint.
//!
//! Every setting that an error or a warning advises belongs here, unless the advice says that the job starts again.

use std::collections::BTreeMap;

use super::LengthPolicy;
use crate::connect::table_options::ON_ERROR;
use crate::connect::{OptionRole as Role, OptionType, Options};

use OptionType::{Choice, Duration};
use Role::{Adjustable, AdjustableValue, Runtime, State};

/// The name of the SECRET that replaces a literal password in the SQL that checkpoints store.
pub(crate) const WITHHELD: &str = "withheld";
const LENGTH_ENFORCER: &str = "table.exec.sink.type-length-enforcer";

/// A `*` matches any text. Never move a released key into or out of [`Runtime`]: that changes the definitions of running jobs.
const SETTINGS: &[(&str, Role)] = &[
    ("engine.mode", Runtime),
    ("engine.pin", Runtime),
    ("engine.spin", Runtime),
    ("engine.tick", Runtime),
    ("engine.memory", Runtime),
    (super::compilation::SETTING, Runtime),
    ("join.cross.max-rows", Runtime),
    (super::resync::SETTING, Runtime),
    ("resync.*", Runtime),
    ("state.*", Runtime),
    ("checkpoint.*", Runtime),
    ("s3.*", Runtime),
    ("gcs.*", Runtime),
    ("adls.*", Runtime),
    ("client.region", Runtime),
    (ON_ERROR, Adjustable(Choice(&["fail", "skip"]))),
    // Where it adds or removes a stateful node, the restore refuses the plan.
    ("consistency", Adjustable(Choice(&["strict", "lenient"]))),
    (LENGTH_ENFORCER, Adjustable(Choice(&["error", "ignore"]))),
    ("explain.duration", Adjustable(Duration)),
    ("table.exec.source.idle-timeout", Adjustable(Duration)),
    ("time.max_future", Adjustable(Duration)),
];

/// `lengths` is the job's policy for values that are too long.
pub(crate) fn setting_role(key: &str, lengths: LengthPolicy) -> Role {
    let Some(key) = super::flink::own_key(key) else { return Runtime };
    match key.to_ascii_lowercase().as_str() {
        // Otherwise a retraction could be padded although its row was not.
        LENGTH_ENFORCER if lengths == LengthPolicy::TrimPad => State,
        key => Role::find(SETTINGS, key),
    }
}

/// Whether an option or a variable may hold a secret: by its name, or as a URL with a password.
pub(crate) fn is_secret(name: &str, value: &str) -> bool {
    const PARTS: &[&str] =
        &["passw", "pwd", "secret", "token", "credential", "jaas", "user-info", "oauthbearer.config", "key.pem"];

    const KEYS: &[&str] = &["access", "api", "private"];

    let name = name.to_lowercase();
    let value = value.to_lowercase();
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

    #[test]
    fn each_row_names_a_setting() {
        for row in SETTINGS {
            assert!(super::super::SETTINGS.iter().any(|spec| Role::find(&[*row], spec.key) != State), "{row:?}");
        }
    }
}
