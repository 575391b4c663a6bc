//! Which table options may change while a job keeps its checkpoint.
//!
//! That must hold for every option that an error or a warning advises, unless the advice says that the job starts again.

use super::connectors::{is_among, matches_pattern};
use super::hashed_options::HASHED_OPTIONS;
use crate::connect::OptionType::{self, Bool, Bytes, Choice, Duration, Integer, Text};
use crate::connect::composite::nested_option;
use crate::connect::table_options::CHANGELOG_FILTER;
use crate::connect::{Connectors, PARTIAL_COMMITS};

use Role::{Adjustable, AdjustableValue, Runtime, State};

/// The runtime options that this crate defines for connectors to share. Connectors and formats declare their own.
const SHARED: &[&str] = &[
    "s3.*",
    "gcs.*",
    "adls.*",
    "client.region",
    "source.allow-shorter-files",
    PARTIAL_COMMITS,
    CHANGELOG_FILTER,
    "*.unavailable-value-placeholder",
];

/// How a setting or an option relates to a job's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Role {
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

impl Role {
    /// The role of the first pattern that matches.
    #[must_use]
    pub fn find(roles: &[(&str, Self)], key: &str) -> Self {
        roles.iter().find(|(pattern, _)| matches_pattern(pattern, key)).map_or(State, |(_, role)| *role)
    }

    /// `get` looks up another option of the same table.
    #[must_use]
    pub fn of_option(connectors: &Connectors, key: &str, get: impl Fn(&str) -> Option<String>) -> Self {
        let (connector, key) = nested_option(key, &get).unwrap_or_else(|| (get("connector").unwrap_or_default(), key));
        let of_format = key.strip_prefix("key.").or_else(|| key.strip_prefix("value.")).unwrap_or(key);
        let is_runtime = connectors.is_of_running(&connector, key) || is_among(SHARED, of_format);
        if is_runtime { Runtime } else { Self::find(HASHED_OPTIONS, of_format) }
    }

    /// The values that people commonly give such an option.
    #[must_use]
    pub fn common_values(self) -> Vec<String> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect::table_options::all_options;

    #[test]
    fn each_pattern_names_an_option() {
        let connectors = Connectors::default();
        let formats = crate::format::formats();
        let options: Vec<_> =
            connectors.specs().flat_map(|spec| formats.iter().flat_map(move |format| all_options(spec, Some(format)))).collect();
        let patterns = HASHED_OPTIONS.iter().map(|row| row.0).chain(SHARED.iter().copied());
        let unknown = patterns.filter(|pattern| !options.iter().any(|spec| matches_pattern(pattern, spec.key)));
        // These belong to connectors of other crates.
        assert_eq!(Vec::from_iter(unknown), ["debezium.publication.autocreate.mode", "*.subject"]);
    }
}
