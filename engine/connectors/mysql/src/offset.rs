//! A source's position, and its stored form.
//!
//! The delivered rows are those within a table's [`Progress`], as the transactions of the [`LogOffset`] have left them.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::Position;
use tiderace_connect::connect::log_progress::LogPosition;

use crate::cascades::Cause;
use crate::gtid::{Gtid, GtidSet};
use crate::statements::{Altered, PartitionLists};

const LOG: u64 = 0;
const TABLE: u64 = 1;

/// The same for all tables of a capture.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LogOffset {
    pub gtids: GtidSet,
    /// The XA transactions that were prepared without a change to these tables, and have not ended.
    pub prepared: BTreeSet<String>,
    /// The last transaction that was read, perhaps in part. Older checkpoints have none.
    #[serde(default)]
    pub last: Option<Commit>,
}

/// Identifies a transaction even on a server that was restored, and has given its GTID to another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Commit {
    pub gtid: Gtid,
    pub committed_us: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TableOffset {
    pub progress: Progress,
    /// The columns and collations by which the snapshot is ordered.
    pub order: Vec<String>,
    /// The types of the columns that the job reads, by their names in lower case.
    pub types: BTreeMap<String, String>,
    /// For a transaction that was read in part, the number of this table's old and new rows in that part.
    pub partial: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "PartitionLists::is_empty")]
    pub lists: PartitionLists,
    /// Older checkpoints have text that was decoded by the web's tables. An old row must equal the row that it retracts, so they
    /// keep to those until the next snapshot.
    #[serde(default)]
    pub has_server_charsets: bool,
    /// The columns that were added since the snapshot began, in lower case. The rows that lack them have NULL or a default.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub added: BTreeSet<String>,
    /// Those of all foreign keys that the table has had since then: the log may still have changes from before one was dropped.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub causes: BTreeSet<Cause>,
}

/// A primary key, as SQL literals.
pub type Key = Vec<String>;

/// How far the snapshot has come.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Progress {
    #[default]
    NotStarted,
    Through(Key),
    Complete,
}

impl LogOffset {
    pub fn read(position: &Position) -> Result<Option<Self>> {
        read(position, LOG)
    }

    pub fn entry(&self) -> (u64, Value) {
        (LOG, json!(self))
    }
}

impl TableOffset {
    pub fn read(position: &Position) -> Result<Option<Self>> {
        read(position, TABLE)
    }

    pub fn entry(&self) -> (u64, Value) {
        (TABLE, json!(self))
    }

    pub fn alter(&mut self, altered: Altered) {
        self.types.extend(altered.types);
        if let Some(lists) = altered.lists {
            self.lists = lists;
        }
    }

    pub fn is_complete(&self) -> bool {
        self.progress == Progress::Complete
    }
}

/// How far a table has all its rows; `None` during its snapshot.
pub fn log_position(position: &Position) -> Option<LogPosition> {
    let table = TableOffset::read(position).ok()??;
    let log = LogOffset::read(position).ok()??;
    table.is_complete().then_some(LogPosition::Gtids(log.gtids))
}

fn read<T: DeserializeOwned>(position: &Position, entry: u64) -> Result<Option<T>> {
    let damaged = |_| Diagnostic::new(Code::CheckpointDamaged, "cannot parse the position of a 'mysql-cdc' table");
    position.get(&entry).map(|stored| T::deserialize(stored).map_err(damaged)).transpose()
}
