//! Finds the tables of the databases that a job copies. Unlike planning, this does I/O.

use std::collections::BTreeSet;
use std::fmt;

use super::record::JobRecord;
use super::{RestoreOptions, resync};
use crate::connect::{ListedTable, Position, ReadTable, Secrets, TableChange};
use crate::databases::statement::DatabaseCopy;
use crate::databases::tables::{Consequences, CopiedDatabases};
use crate::error::{Code, Diagnostic, Diagnostics, Result};
use crate::infer;
use crate::job::JobPlan;
use crate::job::planner::Planner;
use crate::runtime::restore::StoredCheckpoint;

/// Compares the tables that a job copies with those that its databases have now.
#[derive(Clone)]
pub struct TableCheck {
    copies: Vec<DatabaseCopy>,
    databases: CopiedDatabases,
    secrets: Secrets,
}

impl TableCheck {
    /// The first difference; the job must then start again. Does I/O, and fails if a database can't be asked.
    pub fn change(&self) -> Result<Option<String>> {
        self.change_assuming(TableChange::Unknown)
    }

    /// Like [`Self::change`], but any DDL on a table counts, as it may be why the job has failed.
    pub fn change_after_failure(&self) -> Result<Option<String>> {
        self.change_assuming(TableChange::Rewritten)
    }

    /// The tables and columns that the databases have now and the job leaves out, each as its target's name and a sentence. Does I/O.
    #[doc(hidden)]
    pub fn omissions(&self) -> Result<Vec<(String, String)>> {
        let mut omissions = Vec::new();
        for copy in &self.copies {
            if let Some(database) = self.databases.get(&copy.key()) {
                omissions.extend(copy.omissions(database, list(copy, &self.secrets)?));
            }
        }
        Ok(omissions)
    }

    /// Only a start asks for the history of tables.
    fn change_assuming(&self, history: TableChange) -> Result<Option<String>> {
        let ask = |tables: Vec<(&str, Vec<&str>)>| {
            Ok(tables.iter().map(|(_, columns)| if columns.is_empty() { TableChange::Unknown } else { history }).collect())
        };
        for copy in &self.copies {
            let Some(before) = self.databases.get(&copy.key()) else { continue };
            let mut found = Consequences::default();
            let change = match copy.follow(Some(before), list(copy, &self.secrets)?, &|_| false, &ask, &mut found) {
                Ok(now) => found.changes.into_iter().chain(now.warnings).find(|text| !before.warnings.contains(text)),
                Err(error) => Some(error.message),
            };
            if change.is_some() {
                return Ok(change);
            }
        }

        Ok(None)
    }
}

impl fmt::Debug for TableCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableCheck").finish_non_exhaustive()
    }
}

impl JobPlan {
    /// `None` unless the job has `CREATE DATABASE … AS DATABASE`. Such a plan has its real tables only if it is from
    /// [`Planner::plan_restore`], [`Planner::current_tables`] or a record.
    #[must_use]
    pub fn table_check(&self) -> Option<TableCheck> {
        let Planner { databases, secrets, .. } = self.planner();
        let copies = self.copies();
        (!copies.is_empty()).then(|| TableCheck { copies, databases: databases.clone(), secrets: secrets.clone() })
    }
}

impl Planner {
    /// Plans `CREATE DATABASE … AS DATABASE` for the tables that the sources have now. Does I/O if `sql` has such a statement.
    pub fn current_tables(mut self, sql: &str) -> Result<Self, Diagnostics> {
        let options = RestoreOptions { lists_tables: true, ..RestoreOptions::default() };
        (self.databases, _) = follow_tables(&self.plan(sql)?, None, &BTreeSet::new(), &options)?;
        Ok(self)
    }

    /// Plans it for the tables in a job's record.
    #[must_use]
    pub fn stored_tables(mut self, record: &str) -> Self {
        self.databases = JobRecord::decode(record).map(|record| record.databases).unwrap_or_default();
        self
    }
}

/// The tables for a start of `job` from a `checkpoint`, in which the `unpublished` sinks have output.
pub(super) fn follow_tables(
    job: &JobPlan,
    checkpoint: Option<&StoredCheckpoint>,
    unpublished: &BTreeSet<String>,
    options: &RestoreOptions,
) -> Result<(CopiedDatabases, Consequences)> {
    let record = checkpoint.and_then(StoredCheckpoint::record).map(JobRecord::decode).transpose()?;
    let record = record.as_ref();
    let secrets = &job.planner().secrets;
    let mut stored = record.map(|record| record.databases.clone()).unwrap_or_default();
    let mut found = Consequences::default();
    if !options.lists_tables {
        return Ok((stored, found));
    }

    let requests = job.resync_requests().iter().chain(&options.resync);
    let requests = Vec::from_iter(requests.filter(|request| record.is_none_or(|record| !record.resynced.contains(request))));
    let is_requested =
        |table: &str| requests.iter().any(|request| request.table.as_ref().is_none_or(|name| resync::is_name_of(name, table)));

    let mut databases = CopiedDatabases::new();
    for copy in &job.copies() {
        let mut before = stored.remove(&copy.key());
        if let Some(before) = &mut before {
            before.forget_dropped(copy, |sink| unpublished.contains(sink));
        }

        let ask = |tables: Vec<(&str, Vec<&str>)>| {
            history(copy, checkpoint, tables).map_err(|error| secrets.redact_diagnostic(error.at(copy.span)))
        };
        let now = list(copy, secrets).and_then(|listed| copy.follow(before.as_ref(), listed, &is_requested, &ask, &mut found));
        let now = match (now, before) {
            // The job waits for the server, and then notices any change.
            (Err(Diagnostic { code: Code::SourceUnavailable, .. }), Some(before)) => before,
            (now, _) => now?,
        };
        databases.insert(copy.key(), now);
    }

    Ok((databases, found))
}

fn list(copy: &DatabaseCopy, secrets: &Secrets) -> Result<Vec<ListedTable>> {
    infer::list_with_denied(&copy.source_options).map_err(|error| secrets.redact_diagnostic(error.at(copy.span)))
}

fn history(
    copy: &DatabaseCopy,
    checkpoint: Option<&StoredCheckpoint>,
    tables: Vec<(&str, Vec<&str>)>,
) -> Result<Vec<TableChange>> {
    let options = &copy.source_options;
    let connector = options.connectors().require(options.required("connector")?)?;
    let Some((history, checkpoint)) = connector.history().zip(checkpoint) else { return Ok(Vec::new()) };
    let positions = checkpoint.first_positions()?;
    let unread = Position::new();
    let read = |(name, columns)| ReadTable { name, columns, position: positions.get(&copy.source.of(name)).unwrap_or(&unread) };
    history(options, &Vec::from_iter(tables.into_iter().map(read)))
}
