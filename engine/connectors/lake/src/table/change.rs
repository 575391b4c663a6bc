//! Changes to a table.

use std::collections::BTreeMap;

use arrow::datatypes::{DataType, Field, SchemaRef};
use roaring::RoaringTreemap;
use tiderace_base::error::{Code, Diagnostic, Result};

use super::{FileRef, NewFile, Version};

/// A table to create.
#[derive(Clone, Debug)]
pub struct Definition {
    /// With [stored types](super::Table::stored_type), and without field IDs.
    pub schema: SchemaRef,
    /// The primary key of a table that gets upserts; otherwise empty.
    pub key: Vec<usize>,
    /// The columns of `PARTITIONED BY`.
    pub partition_columns: Vec<usize>,
    /// Properties to set beside those from the format's options.
    pub properties: BTreeMap<String, String>,
}

/// A change to a top-level column, which is given by its index.
#[derive(Clone, Debug)]
pub enum SchemaChange {
    /// Appends a nullable column.
    Add(Field),
    /// Drops NOT NULL.
    Relax(usize),
    /// Changes the stored type.
    Widen(usize, DataType),
}

/// Records in a table which checkpoint a sink has committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marker {
    /// Identifies the job and the sink.
    pub key: String,
    /// The checkpoint.
    pub version: u64,
}

/// One atomic change of a table's files.
#[derive(Clone, Debug, Default)]
pub struct Commit {
    /// `None` for a compaction, which changes no rows.
    pub marker: Option<Marker>,
    /// New files, each with the positions that are deleted from the start.
    pub added: Vec<(NewFile, RoaringTreemap)>,
    /// Files that leave the table.
    pub removed: Vec<FileRef>,
    /// Files that stay, each with all its deleted positions, old and new.
    pub deleted: Vec<(FileRef, RoaringTreemap)>,
}

impl Commit {
    /// Fails unless it removes all `files` of a [retyped](super::Snapshot::retyped) snapshot.
    #[doc(hidden)]
    pub fn check_removes_all(&self, files: usize) -> Result<()> {
        if self.removed.len() == files {
            return Ok(());
        }
        let error = Diagnostic::new(Code::TableMismatch, "a column has got another type since the table's rows were replaced");
        Err(error.hint("replace them again with `tiderace resync`"))
    }
}

/// The result of a conditional change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Outcome {
    /// It is in the table.
    Committed,
    /// Another writer was first, or the answer was lost. Load the table to find out which.
    Unconfirmed,
}

/// A commit in a table's history. A file whose deletes have changed is in both lists.
#[derive(Clone, Debug)]
pub struct LogEntry {
    /// The snapshot that it made.
    pub version: Version,
    /// Files as they are after it. Compactions are left out of both lists.
    pub added: Vec<FileRef>,
    /// Files as they were before it.
    pub removed: Vec<FileRef>,
}
