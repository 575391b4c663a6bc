//! A run without the sinks whose target is down, so that an outage doesn't hold up a failover.
//!
//! ```text
//! a sink can't begin ─▶ it is offline: its output is queued, or its rows wait ─▶ a probe reaches the target ─▶ the next run
//! ```
//! Nothing is published to an offline sink, so the next run fences, checks and publishes as after any crash. A run that is being
//! stopped has no successor, so it does that itself after its last checkpoint.

mod begin;
mod writers;

use std::fmt;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;

use crate::connect::offline::OpenWriter;
use crate::connect::outbox::Outbox;
use crate::connect::{ChangelogMode, CoreInit, SinkRef, SinkWriter};
use crate::control::{Control, at_node};
use crate::error::{Code, Diagnostic, Result};
use begin::Begun;
pub(super) use begin::{SinkRun, begin};
use writers::{IdleWriter, WaitingWriter};

/// The output of one checkpoint that may be unpublished, by table.
pub(super) struct Leftover {
    pub version: u64,
    pub pieces: Vec<Vec<String>>,
}

/// What the checkpoint that a run resumes from has left.
pub(super) struct Leftovers {
    /// What was being published when it was taken.
    pub sending: Option<Leftover>,
    pub own: Leftover,
    /// Whether sinks would have begun to commit `own`; otherwise some hold it back.
    pub is_consistent: bool,
}

/// A table that a run does without.
pub(crate) struct OfflineTable {
    run: SinkRun,
    /// Its index among the sink tables.
    at: usize,
    needs_one_writer: bool,
    /// Its target has the output up to this checkpoint.
    sent: u64,
    writers: Writers,
}

enum Writers {
    /// They take no rows, and so no checkpoint completes.
    Waiting,
    /// They fill the outbox.
    Queuing(OpenWriter),
    /// Another worker gets the rows.
    Idle,
}

impl OfflineTable {
    fn new(run: &SinkRun, at: usize) -> Result<Self> {
        let capabilities = run.sink.capabilities();
        let writers = match capabilities.offline_outbox.filter(|_| !run.run.is_resync()) {
            None => Writers::Waiting,
            Some(_) if capabilities.needs_one_publisher && run.run.worker() > 0 => Writers::Idle,
            Some(outbox) => outbox.offline_writers(&run.run)?.map_or(Writers::Waiting, Writers::Queuing),
        };

        let sent = if run.has_outbox() { Outbox::open(run.folder())?.sent()? } else { 0 };
        let needs_one_writer = run.needed_one_writer()?;
        Ok(Self { run: run.clone(), at, needs_one_writer, sent, writers })
    }

    /// Whether its target may lack these pieces of checkpoint `version`.
    pub(super) fn lacks(&self, version: u64, pieces: &[String]) -> bool {
        !pieces.is_empty() && version > self.sent
    }

    fn lacks_leftover(&self, leftover: &Leftover) -> bool {
        self.lacks(leftover.version, &leftover.pieces[self.at])
    }

    pub(crate) fn needs_one_writer(&self) -> bool {
        self.needs_one_writer
    }

    pub(crate) fn open(
        &self,
        init: CoreInit,
        schema: SchemaRef,
        mode: ChangelogMode,
        control: &Arc<Control>,
    ) -> Result<Box<dyn SinkWriter>> {
        match &self.writers {
            Writers::Waiting => Ok(Box::new(WaitingWriter(control.clone()))),
            Writers::Queuing(open) => open(init, schema, mode),
            Writers::Idle => Ok(Box::new(IdleWriter)),
        }
    }
}

/// The offline tables of a run; usually none.
#[derive(Default)]
pub(super) struct Offline(Vec<OfflineTable>);

impl fmt::Debug for Offline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|table| &table.run.name)).finish()
    }
}

impl Offline {
    /// Decides how the tables that have not `begun` take rows.
    pub fn new(tables: &[SinkRun], begun: &Begun, leftovers: &Leftovers, control: &Control) -> Result<Self> {
        let mut this = Self::default();
        for (at, (table, result)) in tables.iter().zip(&begun.tables).enumerate() {
            if let Err(awaited) = result {
                control.checkpoints.set_offline(&table.name, Some(awaited.clone()));
                this.0.push(OfflineTable::new(table, at)?);
            }
        }

        match this.newest_begun(leftovers).filter(|_| this.takes_rows()) {
            Some(version) => {
                for table in &this.0 {
                    table.run.note_unchecked(version)?;
                }
            }
            None => {
                for table in &mut this.0 {
                    table.writers = Writers::Waiting;
                }
            }
        }
        Ok(this)
    }

    /// The newest checkpoint whose commit may have begun for these tables. Later checkpoints can name only one such batch, and
    /// merge all later output; so `None` if there may be two, or if a batch may or may not have been held back.
    fn newest_begun(&self, Leftovers { sending, own, is_consistent }: &Leftovers) -> Option<u64> {
        let lacks = |leftover: &Leftover| self.0.iter().any(|table| table.lacks_leftover(leftover));
        if let Some(sending) = sending.as_ref().filter(|sending| lacks(sending)) {
            // Only a commit of records is noted, and the next begins after that.
            let is_unsent =
                |table: &OfflineTable| table.lacks_leftover(sending) && Outbox::records(&sending.pieces[table.at]) > 0;
            return self.0.iter().any(is_unsent).then_some(sending.version);
        }

        // Another table may still be sending the earlier batch.
        let mut earlier = sending.iter().flat_map(|sending| sending.pieces.iter().enumerate());
        let is_next = earlier.all(|(at, pieces)| pieces.is_empty() || self.table(at).is_some());
        (!lacks(own) || is_next && *is_consistent).then_some(own.version)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The table with this index among the sink tables, if it is offline.
    pub fn table(&self, at: usize) -> Option<&OfflineTable> {
        self.0.iter().find(|table| table.at == at)
    }

    /// The table of this sink, if it is offline.
    pub fn of_sink(&self, sink: &SinkRef) -> Option<&OfflineTable> {
        self.0.iter().find(|table| Arc::ptr_eq(&table.run.sink, sink))
    }

    /// Whether checkpoints go on.
    pub fn takes_rows(&self) -> bool {
        self.0.iter().all(|table| !matches!(table.writers, Writers::Waiting))
    }

    /// Tries the targets once, and returns whether all are back. Fails if one refuses the job.
    pub fn probe(&self, control: &Control) -> Result<bool> {
        for OfflineTable { run, .. } in &self.0 {
            match run.probe() {
                Ok(()) => {}
                Err(error) if error.code == Code::SinkUnavailable => {
                    for other in &self.0 {
                        control.checkpoints.set_offline(&other.run.name, Some(run.awaited_by(&other.run, &error)));
                    }
                    return Ok(false);
                }
                Err(error) => return Err(at_node(error, "sink", &run.name)),
            }
        }
        Ok(true)
    }

    /// Ends a run whose targets are back.
    pub fn interruption(&self) -> Diagnostic {
        let names = Vec::from_iter(self.0.iter().map(|table| format!("`{}`", table.run.name)));
        Diagnostic::new(Code::RunInterrupted, format!("the target of sink {} can be reached again", names.join(", ")))
    }

    /// Begins the sinks after all, so that they can commit. No writer may be open any more.
    pub fn begin_late(&self, control: &Control) -> Result<()> {
        let tables = Vec::from_iter(self.0.iter().map(|table| table.run.clone()));
        begin(&tables, false)?;
        for table in &tables {
            control.checkpoints.set_offline(&table.name, None);
        }
        Ok(())
    }
}
