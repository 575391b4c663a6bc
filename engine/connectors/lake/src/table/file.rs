//! Descriptions of data files.

use std::any::Any;
use std::cmp::Ordering;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A Parquet file of a table, with the deletes that apply to it.
#[derive(Clone, Debug)]
pub struct DataFile {
    /// Its [`Store`](crate::store::Store) location, which identifies it. For a file of ours, it equals [`NewFile::location`].
    pub location: String,
    /// Its size.
    pub bytes: u64,
    /// Its rows, including deleted ones. Delta doesn't require the number.
    pub rows: Option<u64>,
    /// See [`Partition::key`](super::Partition::key).
    pub partition: String,
    /// For some of the top-level columns.
    pub stats: Vec<ColumnStats>,
    /// Its deletes by position.
    pub deletes: Option<Deletes>,
    /// The deletes by value that other writers have committed since.
    pub equality_deletes: Vec<Arc<EqualityDeletes>>,
    /// The format's own record of the file.
    pub entry: Arc<dyn Any + Send + Sync>,
}

/// A summary of [`Snapshot::deleted_rows`](super::Snapshot::deleted_rows).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletes {
    /// Changes whenever the positions do.
    pub id: String,
    /// Their number; an upper bound if a delete file is shared by several data files.
    pub rows: u64,
}

/// A Parquet file whose rows delete all rows that equal them in some columns.
#[derive(Debug, PartialEq, Eq)]
pub struct EqualityDeletes {
    /// Where it is.
    pub location: String,
    /// Its size.
    pub bytes: u64,
    /// The compared columns.
    pub field_ids: Vec<i32>,
}

/// A durable data file that is not committed yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewFile {
    /// Below [`Layout::data_folder`](super::Layout::data_folder).
    pub location: String,
    /// Its size.
    pub bytes: u64,
    /// Its rows.
    pub rows: u64,
    /// See [`Partition::key`](super::Partition::key).
    pub partition: String,
    /// For the stored top-level columns that are not nested.
    pub stats: Vec<ColumnStats>,
}

/// What is known about one column of a file. The bounds hold for all values except NULL and NaN, but need not occur.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ColumnStats {
    /// See [`FIELD_ID`](super::FIELD_ID). If present, it identifies the column.
    pub field_id: Option<i32>,
    /// The column's name in files.
    pub name: String,
    /// How many values are NULL.
    pub nulls: Option<u64>,
    /// How many values are NaN.
    pub nans: Option<u64>,
    /// The lower bound.
    pub min: Option<Value>,
    /// The upper bound.
    pub max: Option<Value>,
}

/// A bound, in the unit of its column's stored type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Value {
    /// A boolean.
    Bool(bool),
    /// An integer, a date, a time or a timestamp.
    Int(i64),
    /// The bits of an `f64`, since JSON has no infinity.
    Float(u64),
    /// A decimal without its scale.
    Decimal(i128),
    /// A string.
    Text(String),
    /// A binary string.
    Bytes(Vec<u8>),
}

impl Value {
    /// Orders values of one type.
    #[must_use]
    pub fn compare(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Bool(left), Self::Bool(right)) => left.cmp(right),
            (Self::Int(left), Self::Int(right)) => left.cmp(right),
            (Self::Float(left), Self::Float(right)) => f64::from_bits(*left).total_cmp(&f64::from_bits(*right)),
            (Self::Decimal(left), Self::Decimal(right)) => left.cmp(right),
            (Self::Text(left), Self::Text(right)) => left.cmp(right),
            (Self::Bytes(left), Self::Bytes(right)) => left.cmp(right),
            _ => Ordering::Equal,
        }
    }
}
