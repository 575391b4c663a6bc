//! Begins the sinks of a run, and finds those whose target is down.

use std::path::Path;

use serde::{Deserialize, Serialize};
use tiderace_connect::table_files;

use crate::connect::outbox::Outbox;
use crate::connect::{JobRun, RunCheckpoints, SinkRef, is_loss_of_rows};
use crate::control::at_node;
use crate::error::{Code, Diagnostic, Result};

/// Holds a table's [`Earlier`].
const FILE: &str = "offline-1";
/// If more tables of a copy fail to begin, or more than half of them, the cause is their server's, and the job stops.
const FAILED_TABLES_MAX: usize = 8;

/// What earlier runs have recorded about a sink table.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Earlier {
    /// The sink's last answer. All workers must route its rows alike, also those that can't ask it.
    needs_one_writer: bool,
    /// Set if checkpoints were taken without the target: the newest one whose output it may have. Their numbers would
    /// otherwise hide that the volume is an old copy.
    unchecked_since: Option<u64>,
}

/// A sink table in a run with checkpoints.
#[derive(Clone)]
pub(in crate::checkpoint) struct SinkRun {
    pub name: String,
    pub sink: SinkRef,
    pub run: JobRun,
    pub checkpoints: RunCheckpoints,
    /// The run's number.
    pub number: u64,
}

impl SinkRun {
    pub(super) fn folder(&self) -> &Path {
        &self.checkpoints.folder
    }

    fn earlier(&self) -> Result<Option<Earlier>> {
        table_files::read_checked(self.folder(), FILE)
    }

    fn record(&self, earlier: Earlier) -> Result<()> {
        table_files::write_checked(self.folder(), FILE, &earlier)
    }

    pub(super) fn has_outbox(&self) -> bool {
        self.sink.capabilities().offline_outbox.is_some()
    }

    /// Completes "`other` is waiting for", if this table's target is down.
    pub(super) fn awaited_by(&self, other: &Self, error: &Diagnostic) -> String {
        match self.name == other.name {
            true => format!("its target: {}", error.message),
            false => format!("the target of sink `{}`: {}", self.name, error.message),
        }
    }

    /// What the sink answered when it last began.
    pub(super) fn needed_one_writer(&self) -> Result<bool> {
        Ok(self.earlier()?.is_some_and(|earlier| earlier.needs_one_writer))
    }

    /// Records that checkpoints follow without the target, which has no output after that of checkpoint `version`.
    pub(super) fn note_unchecked(&self, version: u64) -> Result<()> {
        let since = self.unchecked_since()?.unwrap_or(version);
        self.record(Earlier { needs_one_writer: self.needed_one_writer()?, unchecked_since: Some(since) })
    }

    /// See [`Earlier::unchecked_since`]. It no longer holds if another revision has published this one's output.
    fn unchecked_since(&self) -> Result<Option<u64>> {
        let Some(since) = self.earlier()?.and_then(|earlier| earlier.unchecked_since) else { return Ok(None) };
        let sent = Outbox::open(self.folder())?.sent()?;
        Ok(Some(since.min(self.checkpoints.version)).filter(|since| sent <= *since))
    }

    /// Begins the sink as of the last checkpoint that its target can know, and ends it again.
    pub(super) fn probe(&self) -> Result<()> {
        let version = self.unchecked_since()?.unwrap_or(self.checkpoints.version);
        let run = self.run.clone().with_checkpoints(RunCheckpoints { version, ..self.checkpoints.clone() });

        let begun = self.sink.planned().begin(&run).and_then(|()| self.begin_checkpoints());
        self.sink.planned().end();
        begun.map(drop)
    }

    fn begin(&self) -> Result<()> {
        if self.unchecked_since()?.is_some() {
            self.probe()?;
        }

        self.sink.planned().begin(&self.run).inspect_err(|error| {
            if matches!(error.code, Code::TableMismatch | Code::UnsupportedSchema) {
                self.run.refuse_columns(&error.message);
            }
        })
    }

    /// Whether the job could go on without the table. A first start stops instead, so that the user sees what is wrong.
    fn may_be_paused_for(&self, error: &Diagnostic) -> bool {
        let may_be_its_own = error.code == Code::DatabaseRefused || is_loss_of_rows(error);
        may_be_its_own && self.sink.capabilities().may_be_paused && self.checkpoints.version > 0
    }

    fn begin_checkpoints(&self) -> Result<bool> {
        let sink = self.sink.capabilities().two_phase_commit;
        sink.map_or(Ok(false), |sink| sink.begin_checkpoints(&self.checkpoints.job, self.number))
    }

    /// Records what a later run needs in order to do without the sink. Returns whether that ends an unchecked time.
    fn note_begun(&self) -> Result<bool> {
        let earlier = self.earlier()?;
        if earlier.is_some() || self.run.workers() > 1 && self.sink.capabilities().may_start_offline {
            self.record(Earlier { needs_one_writer: self.sink.planned().needs_one_writer(), unchecked_since: None })?;
        }
        Ok(earlier.is_some_and(|earlier| earlier.unchecked_since.is_some()))
    }
}

/// The result of [`begin`].
pub(in crate::checkpoint) struct Begun {
    /// For each table, whether it publishes with checkpoints; or, if it is offline, what it waits for.
    pub tables: Vec<Result<bool, String>>,
    /// A table's folder has changed in a way that other copies must have before anything is published.
    pub needs_persisting: bool,
}

/// Has the sinks fence earlier runs. If the run `may_go_offline`, it leaves out those that allow it and whose target is down.
pub(in crate::checkpoint) fn begin(tables: &[SinkRun], may_go_offline: bool) -> Result<Begun> {
    let steps: [fn(&SinkRun) -> Result<bool>; 2] = [|table| table.begin().map(|()| false), SinkRun::begin_checkpoints];
    let mut results = vec![Ok(false); tables.len()];
    let failed_max = FAILED_TABLES_MAX.min(tables.iter().filter(|table| table.sink.capabilities().may_be_paused).count() / 2);

    for step in steps {
        let mut failed = Vec::new();
        for (at, table) in tables.iter().enumerate() {
            if results[at].is_err() {
                continue;
            }

            let error = match step(table) {
                Ok(is_transactional) => {
                    results[at] = Ok(is_transactional);
                    continue;
                }
                Err(error) => error,
            };

            if failed.len() < failed_max && table.may_be_paused_for(&error) {
                failed.push((table, error));
                continue;
            }

            let is_down = error.code == Code::SinkUnavailable && !table.run.is_aborted();
            let offline = if may_go_offline && is_down { offline_with(tables, at)? } else { None };

            for other in offline.ok_or_else(|| at_node(error.clone(), "sink", &table.name))? {
                tables[other].sink.planned().end();
                results[other] = Err(table.awaited_by(&tables[other], &error));
            }
        }

        for (table, error) in &failed {
            table.run.refuse_table(&error.message);
        }
        if let Some((table, error)) = failed.pop() {
            return Err(at_node(error, "sink", &table.name));
        }
    }

    let mut needs_persisting = false;
    for (table, _) in tables.iter().zip(&results).filter(|(_, result)| result.is_ok()) {
        needs_persisting |= table.note_begun()?;
    }
    Ok(Begun { tables: results, needs_persisting })
}

/// The tables that go offline if the one `at` does; `None` if one of them can't. All with an outbox go together, as they may
/// share a transaction.
fn offline_with(tables: &[SinkRun], at: usize) -> Result<Option<Vec<usize>>> {
    let goes_too = |other: &usize| *other == at || tables[at].has_outbox() && tables[*other].has_outbox();
    let all = Vec::from_iter((0..tables.len()).filter(goes_too));

    for table in all.iter().map(|other| &tables[*other]) {
        if !table.sink.capabilities().may_start_offline || table.earlier()?.is_none() {
            return Ok(None);
        }
    }
    Ok(Some(all))
}
