//! The setting `engine.compile-expressions`.

use std::collections::BTreeMap;

pub(crate) const SETTING: &str = "engine.compile-expressions";

/// When expressions run as machine code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Compilation {
    /// Once they are hot, and while that measures faster.
    #[default]
    Auto,
    /// From the first batch.
    Always,
    Never,
}

impl Compilation {
    pub(crate) fn parse(value: &str) -> Option<Self> {
        match value.to_ascii_lowercase().as_str() {
            "auto" => Some(Self::Auto),
            "always" => Some(Self::Always),
            "never" => Some(Self::Never),
            _ => None,
        }
    }

    /// The value that a manifest's `config` asks for.
    pub(crate) fn configured(config: &BTreeMap<String, String>) -> Self {
        config.iter().fold(Self::default(), |before, (key, value)| before.after(key, value))
    }

    /// The value after any checked setting.
    pub(crate) fn after(self, key: &str, value: &str) -> Self {
        Self::parse(value).filter(|_| key.eq_ignore_ascii_case(SETTING)).unwrap_or(self)
    }
}
