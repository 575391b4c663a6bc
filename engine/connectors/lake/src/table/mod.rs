//! What a table format provides. All calls may block, and retry while a service is unavailable.

mod change;
mod file;
mod layout;
mod written_deletes;

use std::fmt::Debug;
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Field};
use roaring::RoaringTreemap;
use tiderace_base::error::Result;

pub use self::change::{Commit, Definition, LogEntry, Marker, Outcome, SchemaChange};
pub use self::file::{ColumnStats, DataFile, Deletes, EqualityDeletes, NewFile, Value};
#[doc(hidden)]
pub use self::layout::INITIAL_DEFAULT;
pub use self::layout::{FIELD_ID, FORMER_NAMES, HAS_DEFAULT, LENGTH_MAX, Layout, PHYSICAL_NAME, Partition, Partitioner};
#[doc(hidden)]
pub use self::written_deletes::WrittenDeletes;
use crate::store::Store;

/// A shared [`Table`].
pub type TableRef = Arc<dyn Table>;
/// A shared [`Snapshot`].
pub type SnapshotRef = Arc<dyn Snapshot>;
/// A shared [`DataFile`].
pub type FileRef = Arc<DataFile>;
/// A Delta version or an Iceberg snapshot ID. The latter have no order.
pub type Version = i64;

/// Selects a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum At {
    /// The newest.
    Latest,
    /// Exactly this one.
    Version(Version),
    /// The newest one committed at or before this time, in ms since 1970.
    Time(i64),
}

/// A table that may not exist yet. Creating this value does no I/O.
pub trait Table: Debug + Send + Sync {
    /// Such as "Delta table 's3://bucket/orders'", without secrets. Checkpoints store it.
    fn name(&self) -> String;
    /// Access to its files. Requests to a catalog also wait through it, so they show in its status.
    fn store(&self) -> &Store;
    /// The type in [`Layout::schema`] of a new column of this SQL type, or why the format has none. Does no I/O.
    fn stored_type(&self, declared: &DataType) -> Result<DataType, String>;
    /// `None` if the table doesn't exist. An expired snapshot or an unknown reader feature is an error. Repeated calls read only
    /// what is new.
    fn load(&self, at: At) -> Result<Option<SnapshotRef>>;
    /// Creates the table, unless another writer has done so first.
    fn create(&self, definition: &Definition) -> Result<()>;
}

/// One immutable state of a table.
pub trait Snapshot: Debug + Send + Sync {
    /// Changes when the table is dropped and created again.
    fn table_id(&self) -> &str;
    /// `None` for an Iceberg table without commits.
    fn version(&self) -> Option<Version>;
    /// The columns and the partitioning.
    fn layout(&self) -> &Arc<Layout>;
    /// A table property.
    fn property(&self, key: &str) -> Option<&str>;

    /// All data files, in any order. Metadata that an earlier snapshot has read is not read again.
    fn files(&self) -> Result<Vec<FileRef>>;
    /// Like [`Self::files`], but may leave out those that fail a test. It may also test a summary of many files.
    fn files_matching(&self, _may_match: &dyn Fn(&DataFile) -> bool) -> Result<Vec<FileRef>> {
        self.files()
    }
    /// The positions of a file's deleted rows. The file may be from a [`LogEntry`] or an earlier snapshot.
    fn deleted_rows(&self, file: &DataFile) -> Result<RoaringTreemap>;
    /// The columns that have one value in a file, by their index in the schema, each as an array of one row: partition values and
    /// initial defaults. They apply if the file lacks the column, or if it is in [`Layout::unstored_columns`].
    fn constants(&self, file: &DataFile) -> Result<Vec<(usize, ArrayRef)>>;
    /// The hidden BIGINT columns in which copies keep each row's ID and the version of its last change, if the table tracks them.
    fn lineage_columns(&self) -> Option<[Field; 2]> {
        None
    }
    /// The ID of a file's first row and the version of all its rows, for rows that have no value in [`Self::lineage_columns`].
    fn lineage(&self, _file: &DataFile) -> Option<[i64; 2]> {
        None
    }
    /// Up to `limit` commits that follow `after` (`None`: the empty table) and lead to this snapshot, oldest first. Fails if one
    /// has expired, or if `after` was rolled back.
    fn commits_after(&self, after: Option<Version>, limit: usize) -> Result<Vec<LogEntry>>;
    /// Tells a commit from one that has got its number after a restore; `None` if it has expired, or if numbers are never reused.
    fn commit_digest(&self, _version: Version) -> Result<Option<u64>> {
        Ok(None)
    }
    /// The version before this one; `None` for the first.
    fn parent(&self) -> Option<Version>;

    /// Refuses unknown writer features and constraints by name; with `deletes_rows`, also an append-only table.
    fn check_writable(&self, deletes_rows: bool) -> Result<()>;
    /// The checkpoint that the writer with this [`Marker::key`] has last committed.
    fn marker(&self, key: &str) -> Result<Option<u64>>;
    /// Whether [`SchemaChange::Widen`] can change one stored type to another.
    fn can_widen(&self, from: &DataType, to: &DataType) -> bool;
    /// Changes the schema, if this snapshot is still the newest.
    fn alter(&self, changes: &[SchemaChange]) -> Result<Outcome>;
    /// This snapshot with any other stored types for some columns, by their index. Nothing is written: the new types come with
    /// its [`Self::commit`], which must remove all files. All processes get the same layout. `None` if the format can't do that.
    #[doc(hidden)]
    fn retyped(&self, _columns: &[(usize, DataType)]) -> Result<Option<SnapshotRef>> {
        Ok(None)
    }
    /// Commits atomically, if this snapshot and its schema are still the newest. Never deletes a data file.
    fn commit(&self, commit: &Commit) -> Result<Outcome>;
    /// Keeps the metadata small; cheap when nothing is due. With `expires`, it also removes history, and the files that only it
    /// refers to, after the table's retention. Called between commits.
    fn maintain(&self, expires: bool) -> Result<()>;
}
