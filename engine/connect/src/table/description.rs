//! The schema of a table that exists in an external system.

use arrow::datatypes::SchemaRef;

use super::options::Options;
use crate::error::Result;

/// Reads the schema of the table that the options name. It does I/O, and fails instead of waiting for an unavailable system.
pub type Describe = fn(&Options) -> Result<TableDescription>;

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
}

impl TableDescription {
    /// A table without a key and partitions.
    #[must_use]
    pub fn new(schema: SchemaRef) -> Self {
        Self { schema, primary_key: Vec::new(), partitioned_by: Vec::new(), unsupported: Vec::new() }
    }
}
