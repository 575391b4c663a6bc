//! How a table's rows are laid out in files.

use std::fmt::Debug;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::SchemaRef;
use tiderace_base::error::Result;

/// Field metadata: the ID that identifies the field in files that have IDs.
pub const FIELD_ID: &str = parquet::arrow::PARQUET_FIELD_ID_META_KEY;
/// Field metadata: its name in files, if that differs.
pub const PHYSICAL_NAME: &str = "tiderace.physical-name";
/// Field metadata: a JSON array of its other names in files without IDs.
pub const FORMER_NAMES: &str = "tiderace.former-names";
/// Field metadata: writers that have no value for the column must not write NULL.
pub const HAS_DEFAULT: &str = "tiderace.has-default";
/// Field metadata of a column that is added: the value of the table's rows there, as text. Only for Iceberg's version 3.
#[doc(hidden)]
pub const INITIAL_DEFAULT: &str = "tiderace.initial-default";
/// Field metadata: the most characters that a value of a top-level column may have.
pub const LENGTH_MAX: &str = "tiderace.length-max";

/// The columns and the partitioning of a snapshot.
#[derive(Clone, Debug)]
pub struct Layout {
    /// All columns, by their SQL names, with the types to write. Fields at any depth have the metadata above. Text is `Utf8`, an
    /// instant has the zone "UTC", and a type that cannot be read is `Null`.
    pub schema: SchemaRef,
    /// The columns that files leave out: Delta's partition columns.
    pub unstored_columns: Vec<usize>,
    /// The key that the table declares, if any: Iceberg's identifier fields.
    pub key: Vec<usize>,
    /// The partition fields as in SQL, such as `country` or `day(ts)`.
    pub partitioned_by: Vec<String>,
    /// Assigns rows to partitions.
    pub partitioner: Arc<dyn Partitioner>,
    /// The table's folder, as a [`Store`](crate::store::Store) location without a final slash.
    pub root: String,
    /// The folder for new data files, likewise.
    pub data_folder: String,
    /// Whether rows can be deleted by position. Otherwise their files are rewritten.
    pub has_position_deletes: bool,
}

/// Assigns rows to partitions.
pub trait Partitioner: Debug + Send + Sync {
    /// One array for each partition field, for rows in [`Layout::schema`]; none if the table has no partitions.
    fn values(&self, rows: &RecordBatch) -> Result<Vec<ArrayRef>>;
    /// The partition of one row of [`Self::values`].
    fn partition(&self, values: &[ArrayRef], row: usize) -> Result<Partition>;
}

/// One partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// The format's own encoding of the values, and of the partition spec. Equal partitions have equal keys.
    pub key: String,
    /// An escaped path below [`Layout::data_folder`], without a slash at either end; may be empty.
    pub folder: String,
}
