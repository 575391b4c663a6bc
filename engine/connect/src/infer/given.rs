//! User-supplied options that override inference.

use std::collections::BTreeMap;

/// Explicit table options, which take precedence over inferred ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Given {
    options: BTreeMap<String, String>,
    /// Scan whole files instead of a sample.
    pub looks_at_all: bool,
    pub(super) is_all_text: bool,
    pub(super) has_file_name: bool,
    /// Column names and their SQL types.
    pub(super) types: Vec<(String, String)>,
    pub(super) settings: BTreeMap<String, String>,
}

impl Given {
    /// Adds an option by its name in a table's `WITH`.
    #[must_use]
    pub fn with(mut self, key: &str, value: &str) -> Self {
        self.options.insert(key.to_owned(), value.to_owned());
        self
    }

    /// Sets whether to scan whole files.
    #[must_use]
    pub fn looking_at_all(mut self, yes: bool) -> Self {
        self.looks_at_all |= yes;
        self
    }

    /// Sets whether CSV columns are STRING, except those with a given type.
    #[must_use]
    pub fn with_all_text(self, is_all_text: bool) -> Self {
        Self { is_all_text, ..self }
    }

    /// Sets whether to add a column `filename` with the path of each row's file.
    #[must_use]
    pub fn with_file_name(self, has_file_name: bool) -> Self {
        Self { has_file_name, ..self }
    }

    /// Sets the SQL type of a column.
    #[must_use]
    pub fn with_type(mut self, column: &str, sql_type: &str) -> Self {
        self.types.push((column.to_owned(), sql_type.to_owned()));
        self
    }

    /// Sets the session's S3 settings, which don't become options of the table.
    #[must_use]
    #[doc(hidden)]
    pub fn with_settings(self, settings: &BTreeMap<String, String>) -> Self {
        Self { settings: settings.clone(), ..self }
    }

    /// An option's value.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.options.get(key).map(String::as_str)
    }

    /// All options.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.options.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }
}
