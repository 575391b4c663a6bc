//! Publishes a table's changes: those of each checkpoint from the outbox, or without checkpoints as the writers deliver them.

use std::sync::Arc;

use tiderace_base::error::Result;
use tiderace_connect::connect::outbox::Outbox;
use tiderace_connect::connect::{JobRun, RunCheckpoints, SinkCapabilities};

use super::durability::{await_replicas, check_eviction};
use super::ledger::{Batch, Ledger};
use super::link::Link;
use super::markers::read_commit;
use super::settings::Settings;

pub(super) struct Publisher {
    settings: Arc<Settings>,
    pub(super) run: JobRun,
    link: Link,
    ledger: Ledger,
    pub(super) outbox: Option<Outbox>,
}

impl Publisher {
    pub(super) fn start(settings: &Arc<Settings>, run: &JobRun) -> Result<Self> {
        let mut outbox = None;
        let mut sent = 0;
        if let Some(checkpoints) = &run.checkpoints {
            sent = outbox.insert(Outbox::open(&checkpoints.folder)?).sent()?.min(checkpoints.version);
        }

        let mut link = Link::new(settings, run);
        let mut ledger = Ledger::new(settings, run, sent);
        link.once(|connection| {
            if !check_eviction(connection, settings)? {
                tracing::warn!(sink = settings.name, "cannot tell whether {} evicts keys; allow the user INFO", settings.server);
            }
            ledger.claim(connection, run)
        })?;

        Ok(Self { settings: settings.clone(), run: run.clone(), link, ledger, outbox })
    }

    /// Notices a loss while there is nothing to write. An outage is reported, but not retried.
    pub(super) fn verify(&mut self) -> Result<()> {
        self.link.if_available(|connection| {
            check_eviction(connection, &self.settings)?;
            self.ledger.verify(connection)
        })
    }

    pub(super) fn publish_records(&mut self, records: &[Vec<u8>]) -> Result<()> {
        let number = self.ledger.confirmed + 1;
        let batch = Batch {
            number,
            stamp: None,
            replaces_rows: false,
            records: &|visit| records.iter().try_for_each(|record| visit(record)),
        };
        publish(&mut self.link, &mut self.ledger, &self.settings, &batch)?;
        self.settings.note_sent(records.len() as u64);
        Ok(())
    }

    pub(super) fn publish_checkpoint(&mut self, version: u64, pieces: &[String]) -> Result<()> {
        let Some(outbox) = self.outbox.as_ref().filter(|_| !pieces.is_empty()) else { return self.verify() };
        let stamp = self.run.write_history().filter(|_| self.run.has_updates()).map(|history| history.published(version));
        let batch = Batch {
            number: version,
            stamp,
            replaces_rows: SinkCapabilities::is_replacement(pieces),
            records: &|visit| outbox.read(pieces, visit),
        };
        publish(&mut self.link, &mut self.ledger, &self.settings, &batch)?;
        self.settings.note_sent(Outbox::records(pieces));
        outbox.note_sent(version, pieces)
    }

    /// Publishes what another revision has left for the same keys.
    pub(super) fn publish_earlier(&mut self, earlier: &RunCheckpoints, pieces: &[String]) -> Result<()> {
        if Outbox::records_in(&earlier.folder, pieces) == 0 {
            return Ok(());
        }

        let outbox = Outbox::open(&earlier.folder)?;
        let key = self.settings.commit_key(&earlier.job);
        let sent = outbox.sent()?;
        let commit = self.link.persist(|connection| read_commit(connection, &key))?;

        // Otherwise the rows are for another target, or follow rows that were lost. They stay, and the runtime reports them.
        let Some(commit) = commit.filter(|commit| commit.complete >= sent) else { return Ok(()) };
        let is_stamped = self.run.has_updates() && self.settings.is_fenced && commit.complete < earlier.version;
        let history = self.run.write_history().filter(|_| is_stamped);
        let stamp = history.map(|history| history.left_by(&earlier.job, &self.settings.layout.target())).transpose()?;
        let batch = Batch { number: earlier.version, stamp, replaces_rows: false, records: &|visit| outbox.read(pieces, visit) };
        publish(&mut self.link, &mut self.ledger.of_revision(&earlier.job, commit), &self.settings, &batch)?;
        outbox.note_sent(earlier.version, pieces)
    }

    /// Removes the commit record if no later run can use it.
    pub(super) fn end(&mut self) {
        let is_anonymous = self.outbox.is_none() && self.run.generation().is_none();
        if let Some(mut connection) = self.link.connection.take().filter(|_| is_anonymous) {
            let _best_effort = connection.call(&["DEL", &self.ledger.keys.commit]);
        }
    }
}

fn publish(link: &mut Link, ledger: &mut Ledger, settings: &Settings, batch: &Batch<'_>) -> Result<()> {
    link.persist(|connection| {
        check_eviction(connection, settings)?;
        ledger.apply(connection, batch)?;
        await_replicas(connection, settings)
    })?;
    ledger.confirmed = ledger.confirmed.max(batch.number);
    Ok(())
}
