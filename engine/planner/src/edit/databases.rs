//! Finds the tables of the databases that a job copies. Unlike planning, this does I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::record::JobRecord;
use super::{RestoreOptions, resync};
use crate::connect::copy::{self, CopiedTable, TableState};
use crate::connect::{ListedTable, Position, ReadTable, Secrets, TableChange, TableHistory};
use crate::databases::changes::{Consequences, Evidence};
use crate::databases::statement::DatabaseCopy;
use crate::databases::tables::CopiedDatabases;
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
    tables: Vec<Arc<CopiedTable>>,
    checkpoint_interval: Duration,
}

/// The state of a table of a copied database.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct TableStatus {
    /// The name of its source.
    pub name: String,
    /// `loading`, `following` or `paused`.
    pub state: &'static str,
    /// Why it is paused.
    pub reason: Option<String>,
    /// The values that its target can't hold, since its load began.
    pub replaced_values: u64,
}

impl TableStatus {
    fn new(name: &str, state: Option<&TableState>, reason: Option<&String>) -> Self {
        let unpaused = if state.is_some_and(TableState::is_loaded) { "following" } else { "loading" };
        Self {
            name: name.to_owned(),
            state: if reason.is_some() { "paused" } else { unpaused },
            reason: reason.cloned(),
            replaced_values: state.map_or(0, |state| state.replaced_values),
        }
    }
}

impl TableCheck {
    /// The first difference; the job must then start again. Does I/O, and fails if a database can't be asked.
    pub fn change(&self) -> Result<Option<String>> {
        Ok(self.change_assuming(TableChange::Unknown)?.or_else(|| self.requested_restart()))
    }

    /// Why a source of this process wants the job to start again. Never blocks.
    #[doc(hidden)]
    #[must_use]
    pub fn requested_restart(&self) -> Option<String> {
        copy::restart_reason(&self.tables, self.checkpoint_interval)
    }

    /// Empty unless this process reads the tables. Never blocks.
    #[doc(hidden)]
    #[must_use]
    pub fn statuses(&self) -> Vec<TableStatus> {
        let of_source = |table: &Arc<CopiedTable>| {
            let state = table.state()?;
            Some(TableStatus::new(&table.name, Some(&state), state.pause.as_ref().map(|pause| &pause.reason)))
        };
        let mut statuses = Vec::from_iter(self.tables.iter().filter_map(of_source));
        if !statuses.is_empty() {
            let paused = self.databases.values().flat_map(|database| &database.paused);
            statuses.extend(paused.map(|(name, reason)| TableStatus::new(name, None, Some(reason))));
        }
        statuses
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
            let changes = tables.iter().map(|(_, columns)| if columns.is_empty() { TableChange::Unknown } else { history });
            Ok(changes.map(TableHistory::from).collect())
        };
        let evidence = Evidence {
            is_requested: &|_| false,
            ask: &ask,
            states: &BTreeMap::new(),
            refusal_of: &|_| Ok(None),
            checkpoint_interval: self.checkpoint_interval,
        };
        for copy in &self.copies {
            let Some(before) = self.databases.get(&copy.key()) else { continue };
            let mut found = Consequences::default();
            let change = match copy.follow(Some(before), list(copy, &self.secrets)?, &evidence, &mut found) {
                Ok(now) => {
                    let ended = before.paused.keys().filter(|table| !now.paused.contains_key(*table));
                    let ended = ended.map(|table| format!("table `{table}` is no longer paused"));
                    found.changes.into_iter().chain(now.warnings).chain(ended).find(|text| !before.warnings.contains(text))
                }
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
        (!copies.is_empty()).then(|| TableCheck {
            copies,
            databases: databases.clone(),
            secrets: secrets.clone(),
            tables: self.copied_tables(),
            checkpoint_interval: self.settings.checkpoint_interval,
        })
    }

    /// See [`TableCheck::requested_restart`].
    #[doc(hidden)]
    #[must_use]
    pub fn requested_restart(&self) -> Option<String> {
        copy::restart_reason(&self.copied_tables(), self.settings.checkpoint_interval)
    }

    fn copied_tables(&self) -> Vec<Arc<CopiedTable>> {
        self.graph.sources().filter_map(|(_, source)| source.capabilities().copied_table.cloned()).collect()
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

    let positions =
        checkpoint.filter(|_| !stored.is_empty()).map(StoredCheckpoint::first_positions).transpose()?.unwrap_or_default();
    let states = BTreeMap::from_iter(positions.iter().filter_map(|(name, at)| Some((name.clone(), TableState::read(at)?))));
    let checkpoint_interval = job.settings.checkpoint_interval;

    let refusal_of = |sink: &str| checkpoint.map_or(Ok(None), |checkpoint| checkpoint.refusal_of(sink));

    let mut databases = CopiedDatabases::new();
    for copy in &job.copies() {
        let mut before = stored.remove(&copy.key());
        if let Some(before) = &mut before {
            before.forget_dropped(copy, |sink| unpublished.contains(sink));
        }

        let ask = |tables: Vec<(&str, Vec<&str>)>| {
            history(copy, &positions, tables).map_err(|error| secrets.redact_diagnostic(error.at(copy.span)))
        };
        let evidence =
            Evidence { is_requested: &is_requested, ask: &ask, states: &states, refusal_of: &refusal_of, checkpoint_interval };
        let now = list(copy, secrets).and_then(|listed| copy.follow(before.as_ref(), listed, &evidence, &mut found));
        let now = match (now, before) {
            // The job waits for the server, and then notices any change.
            (Err(Diagnostic { code: Code::SourceUnavailable, .. }), Some(before)) => before,
            (now, _) => now?,
        };

        let paused = Vec::from_iter(now.paused_names(copy).flatten());
        let void = requests.iter().filter(|request| paused.iter().any(|table| resync::names(request, table)));
        found.void_requests.extend(void.map(|request| (*request).clone()));
        databases.insert(copy.key(), now);
    }

    Ok((databases, found))
}

fn list(copy: &DatabaseCopy, secrets: &Secrets) -> Result<Vec<ListedTable>> {
    infer::list_with_denied(&copy.listing_options()).map_err(|error| secrets.redact_diagnostic(error.at(copy.span)))
}

fn history(
    copy: &DatabaseCopy,
    positions: &BTreeMap<String, Position>,
    tables: Vec<(&str, Vec<&str>)>,
) -> Result<Vec<TableHistory>> {
    let options = &copy.source_options;
    let connector = options.connectors().require(options.required("connector")?)?;
    let Some(history) = connector.history() else { return Ok(Vec::new()) };
    let unread = Position::new();
    let read = |(name, columns)| ReadTable { name, columns, position: positions.get(&copy.source.of(name)).unwrap_or(&unread) };
    history(options, &Vec::from_iter(tables.into_iter().map(read)))
}
