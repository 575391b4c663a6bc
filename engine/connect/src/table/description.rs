//! The schema of a table that exists in an external system.

use std::collections::BTreeMap;

use arrow::datatypes::SchemaRef;
use serde::{Deserialize, Serialize};

use super::options::Options;
use crate::connect::Position;
use crate::error::Result;

/// Reads the schema of the table that the options name. It does I/O, and fails instead of waiting for an unavailable system.
pub type Describe = fn(&Options) -> Result<TableDescription>;

/// Reads the schemas of all tables that the options cover, in the order of their names, over one connection. Without the options
/// that name a table they cover a whole database; with them, that table must exist. It does I/O, like [`Describe`].
pub type List = fn(&Options) -> Result<Vec<ListedTable>>;

/// Tells what has become of each of these tables of the database that the options name. It does I/O, like [`Describe`].
#[doc(hidden)]
pub type History = fn(&Options, &[ReadTable<'_>]) -> Result<Vec<TableHistory>>;

/// A table that a source has been reading.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct ReadTable<'a> {
    /// Its name in the database.
    pub name: &'a str,
    /// The columns that it has now.
    pub columns: Vec<&'a str>,
    /// The position of its source.
    pub position: &'a Position,
}

/// One result of a [`History`].
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct TableHistory {
    /// What has happened to the table.
    pub change: TableChange,
    /// The value that all earlier rows have in each column that it has [gained](TableChange::Extended), as the server prints it.
    /// The others are NULL.
    pub defaults: BTreeMap<String, String>,
}

impl From<TableChange> for TableHistory {
    fn from(change: TableChange) -> Self {
        Self { change, defaults: BTreeMap::new() }
    }
}

/// What has happened to a table since a position, apart from logged changes of rows. The greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[doc(hidden)]
pub enum TableChange {
    /// The position doesn't tell.
    Unknown,
    /// It is the same table.
    Kept,
    /// It has gained columns that are constant in all earlier rows, and its source has read none of their values.
    Extended,
    /// It has its rows, but their values may have changed.
    Rewritten,
    /// It has lost rows.
    Truncated,
    /// It was dropped or renamed, so a table with its name is another one.
    Dropped,
}

/// One result of a [`List`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ListedTable {
    /// The schema within the database; `None` where the system has none, or finds the table without it.
    pub namespace: Option<String>,
    /// The name, without quotes.
    pub name: String,
    /// What a declaration sets, on top of the options that were listed, to use exactly this table.
    pub options: Vec<(String, String)>,
    /// Its columns and key.
    pub description: TableDescription,
    /// The user may not read the table, so only its name is known.
    #[doc(hidden)]
    pub is_denied: bool,
}

impl ListedTable {
    /// A table without a namespace and options.
    #[must_use]
    pub fn new(name: String, description: TableDescription) -> Self {
        Self { namespace: None, name, options: Vec::new(), description, is_denied: false }
    }

    /// The name, after its namespace and a dot if it has one.
    #[must_use]
    pub fn full_name(&self) -> String {
        self.namespace.as_ref().map_or_else(|| self.name.clone(), |namespace| format!("{namespace}.{}", self.name))
    }

    /// All options of the table's declaration; `listed` are those that found it.
    #[must_use]
    pub fn options_with(&self, listed: &Options) -> Options {
        self.options.iter().fold(listed.clone(), |all, (key, value)| all.with(key, value))
    }
}

/// What `tiderace schema` needs to print the `CREATE TABLE` of an existing table.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TableDescription {
    /// The columns.
    pub schema: SchemaRef,
    /// The names of the key columns.
    pub primary_key: Vec<String>,
    /// The names of the columns for `PARTITIONED BY`.
    pub partitioned_by: Vec<String>,
    /// The names of the columns that `schema` lacks because their types are unsupported.
    pub unsupported: Vec<String>,
    /// What the user has to know before the table is used, each to follow its name.
    pub notes: Vec<String>,
}

impl TableDescription {
    /// A table without a key and partitions.
    #[must_use]
    pub fn new(schema: SchemaRef) -> Self {
        Self { schema, primary_key: Vec::new(), partitioned_by: Vec::new(), unsupported: Vec::new(), notes: Vec::new() }
    }
}
