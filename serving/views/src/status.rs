//! Descriptions of served views.

use std::time::Duration;

use arrow::datatypes::SchemaRef;
use tiderace_base::error::Diagnostic;
use tiderace_base::key::hash;

/// A materialized view of the job.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ViewInfo {
    /// Its name, as it was created.
    pub name: String,
    /// Its columns.
    pub schema: SchemaRef,
    /// The columns that identify a row; empty if none are known.
    pub key: Vec<usize>,
    /// The name and columns of each index.
    pub indexes: Vec<(String, Vec<usize>)>,
}

impl ViewInfo {
    /// Equal for views of one name whose rows are encoded alike.
    pub(crate) fn identity(&self) -> u64 {
        hash(format!("{} {:?}", self.signature(), self.key).as_bytes())
    }

    pub(crate) fn signature(&self) -> String {
        let columns = Vec::from_iter(self.schema.fields().iter().map(|field| format!("{} {}", field.name(), field.data_type())));
        format!("{} ({})", self.name, columns.join(", "))
    }
}

/// Whether a view can be read.
#[derive(Clone, Debug, PartialEq)]
pub enum ViewState {
    /// The first version is not complete yet.
    Loading,
    /// It can be read.
    Served,
    /// It was left out when the run started.
    NotCopied,
    /// It is not served for the rest of the run, for this reason.
    Stopped(Diagnostic),
}

impl ViewState {
    /// The state in a word or two.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Loading => "loading",
            Self::Served => "served",
            Self::NotCopied => "not copied",
            Self::Stopped(_) => "stopped",
        }
    }
}

/// A view in the latest version.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ViewStatus {
    /// Its name.
    pub name: String,
    /// Whether it can be read.
    pub state: ViewState,
    /// Its rows.
    pub rows: u64,
    /// The size of its rows and indexes.
    pub bytes: u64,
    /// How much of that is on disk.
    pub disk_bytes: u64,
    /// The epoch of the version.
    pub epoch: u64,
    /// The time since the version was published.
    pub age: Option<Duration>,
    /// The checkpoint that committed reads see.
    pub checkpoint: Option<u64>,
    /// Rows that queries have read in this run, before filtering.
    pub rows_read: u64,
    /// Reads in this run that used the key or an index.
    pub lookups: u64,
}
