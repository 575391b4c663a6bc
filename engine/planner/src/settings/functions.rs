//! The setting `sql.functions`.

use std::collections::BTreeMap;

pub(crate) const SETTING: &str = "sql.functions";

/// Whose result a function has where PostgreSQL and Flink differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Semantics {
    #[default]
    Postgresql,
    Flink,
}

impl Semantics {
    pub(crate) fn parse(value: &str) -> Option<Self> {
        match value.to_ascii_lowercase().as_str() {
            "postgresql" => Some(Self::Postgresql),
            "flink" => Some(Self::Flink),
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
