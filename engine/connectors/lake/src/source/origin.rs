//! Resolves a source's options to versions, once for the life of the job.

use chrono::Utc;
use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic, Result};

use super::columns::{Identities, bind, identities};
use super::options::Start;
use super::scan::Scan;
use crate::table::{At, SnapshotRef, Table, Version};

/// What the first worker found at the first start. A version of `None` is the empty table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Origin {
    pub table_id: String,
    /// The commits after this version are read.
    pub base: Option<Version>,
    /// Whether the rows of `base` are read first.
    pub reads_base: bool,
    /// The end of the history, and of a bounded source.
    pub last: Option<Version>,
    pub columns: Identities,
}

impl Origin {
    pub fn pin(scan: &Scan) -> Result<Self> {
        let table = &*scan.table;
        let options = &scan.options;
        let (base, snapshot) = match options.start {
            Start::Snapshot(at) => load(table, at).map(|snapshot| (snapshot.version(), Some(snapshot)))?,
            Start::From(at) => (load(table, at)?.parent(), None),
            Start::After(at) => (load(table, at)?.version(), None),
            Start::Since(time_ms) => (last_before(table, time_ms)?, None),
            Start::Earliest => (None, None),
        };

        let reads_base = snapshot.is_some();
        let is_last = options.end.is_none() && (options.is_bounded() || options.start == Start::Snapshot(At::Latest));
        let last = snapshot.filter(|_| is_last).map_or_else(|| load(table, options.end.map_or(At::Latest, At::Version)), Ok)?;
        let schema = &last.layout().schema;
        let columns = identities(&scan.declared, schema);
        bind(scan, schema, &columns)?;
        Ok(Self { table_id: last.table_id().to_owned(), base, reads_base, last: last.version(), columns })
    }

    /// Loads a snapshot of the same table.
    pub fn load(&self, scan: &Scan, at: At) -> Result<SnapshotRef> {
        match scan.table.load(at)? {
            Some(snapshot) if snapshot.table_id() == self.table_id => Ok(snapshot),
            Some(_) => Err(scan.changed("was dropped and created again")),
            None => Err(scan.changed("no longer exists").hint("restore the table; the job then continues from its checkpoint")),
        }
    }
}

pub fn load(table: &dyn Table, at: At) -> Result<SnapshotRef> {
    table.load(at)?.ok_or_else(|| {
        Diagnostic::new(Code::PathNotFound, format!("{} does not exist", table.name()))
            .hint("check the options that name the table, or create it first")
    })
}

fn last_before(table: &dyn Table, time_ms: i64) -> Result<Option<Version>> {
    if time_ms > Utc::now().timestamp_millis() {
        return Err(Diagnostic::new(Code::InvalidOption, format!("the starting time of {} is in the future", table.name()))
            .hint("check its unit and time zone"));
    }

    match load(table, At::Time(time_ms.saturating_sub(1))) {
        // If earlier commits have expired, reading from the first one fails.
        Err(error) if error.code == Code::SnapshotGone => Ok(None),
        loaded => Ok(loaded?.version()),
    }
}
