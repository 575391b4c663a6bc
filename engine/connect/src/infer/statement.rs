//! Renders an inferred table as SQL.

use std::fmt::Write as _;

use super::Column;
use super::name::{literal, of_path, quoted};

/// A table inferred from its files.
#[derive(Clone, Debug)]
pub struct FoundTable {
    pub(super) path: String,
    /// `None` if a connector described it.
    pub(super) format: Option<&'static str>,
    /// All columns, partition columns last.
    pub(super) columns: Vec<Column>,
    pub(super) primary_key: Vec<String>,
    pub(super) partitioned_by: Vec<String>,
    pub(super) options: Vec<(String, String)>,
    /// Further options, each with the name of its secret.
    pub(super) secrets: Vec<(String, String)>,
    pub(super) unsupported: Vec<String>,
    pub(super) notes: Vec<String>,
    pub(super) files: usize,
    pub(super) files_seen: usize,
    pub(super) is_partial: bool,
    pub(super) ignores_keys: bool,
}

impl FoundTable {
    /// A suggested table name.
    #[must_use]
    pub fn name(&self) -> String {
        of_path(&self.path)
    }

    /// Whether JSON records or whole files outside the sample may have more columns.
    #[must_use]
    pub fn may_lack_columns(&self) -> bool {
        self.is_partial && (self.format == Some("json") || self.files_seen < self.files)
    }

    /// Whether the sample has keys that no column reads: an empty one, or the name of a partition column.
    #[must_use]
    pub fn ignores_keys(&self) -> bool {
        self.ignores_keys
    }

    /// Its columns' names.
    pub fn column_names(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|column| column.name.as_str())
    }

    /// `CREATE TABLE name (…) WITH (…)`. Columns in a local format are STRING: see [`Self::query`].
    #[must_use]
    pub fn create_table(&self, name: &str) -> String {
        self.create_qualified(&quoted(name))
    }

    /// Like [`Self::create_table`], for a name that is SQL already.
    #[must_use]
    #[doc(hidden)]
    pub fn create_qualified(&self, name: &str) -> String {
        let list = |names: &[String]| Vec::from_iter(names.iter().map(|name| quoted(name))).join(", ");
        let columns = self.columns.iter().map(|column| format!("  {} {}", quoted(&column.name), column.kind));
        let key = (!self.primary_key.is_empty()).then(|| format!("  PRIMARY KEY ({}) NOT ENFORCED", list(&self.primary_key)));
        let mut out = format!("CREATE TABLE {name} (\n{}\n)", Vec::from_iter(columns.chain(key)).join(",\n"));
        if !self.partitioned_by.is_empty() {
            let _infallible = write!(out, " PARTITIONED BY ({})", list(&self.partitioned_by));
        }

        let of_files = self.format.map(|format| [("connector", "filesystem"), ("path", self.path.as_str()), ("format", format)]);
        let all = of_files.into_iter().flatten().chain(self.options.iter().map(|(key, value)| (key.as_str(), value.as_str())));
        let secrets = self.secrets.iter().map(|(key, name)| format!("  {} = SECRET {}", literal(key), literal(name)));
        let options = Vec::from_iter(all.map(|(key, value)| format!("  {} = {}", literal(key), literal(value))).chain(secrets));
        if !options.is_empty() {
            let _infallible = write!(out, " WITH (\n{}\n)", options.join(",\n"));
        }

        out
    }

    /// The query over the table `name` that converts dates and numbers in a local format; `None`: there are none.
    #[must_use]
    pub fn query(&self, name: &str) -> Option<String> {
        self.columns.iter().find(|column| column.kind.conversion(&column.name).is_some())?;
        let columns = self.columns.iter().map(|column| match column.kind.conversion(&column.name) {
            Some(expression) => format!("  {expression} AS {}", quoted(&column.name)),
            None => format!("  {}", quoted(&column.name)),
        });
        Some(format!("SELECT\n{}\nFROM {}", columns.collect::<Vec<_>>().join(",\n"), quoted(name)))
    }

    /// A starter script: the table, and a view over it where columns have to be converted.
    #[must_use]
    pub fn script(&self, name: &str) -> String {
        let in_file = format!("{name}_file");
        match self.query(&in_file) {
            Some(query) => format!("{};\n\nCREATE VIEW {} AS\n{query};\n", self.create_table(&in_file), quoted(name)),
            None => format!("{};\n", self.create_table(name)),
        }
    }

    /// Notes for the user.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        let mut notes = self.notes.clone();
        if let Some((_, charset)) = self.options.iter().find(|(key, _)| key == "encoding") {
            notes.push(format!("'{}' is not UTF-8, and is read as {charset}", self.path));
        }

        if !self.unsupported.is_empty() {
            notes.push(format!("'{}': skipped columns with unsupported types: {}", self.path, self.unsupported.join(", ")));
        }

        if self.files_seen < self.files && self.files_seen > 1 {
            notes.push(format!("'{}': columns were inferred from {} of {} files", self.path, self.files_seen, self.files));
        }

        notes
    }
}
