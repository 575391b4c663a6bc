//! Keeps the [stamp](WriteStamp) of each worker's last write to a topic as the offset of a group.
//!
//! The group is named by the job's checkpoints and not by its UID, since a savepoint takes that name along, also to a rewound job.

use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use super::Session;
use super::committer::Address;
use super::fence::WORKERS_MAX;
use super::sender::Sender;
use super::witness::{Isolation, Witness};
use crate::connect::{WriteHistory, WriteStamp};
use crate::error::Result;
use crate::table_files;

const LAYOUT: &str = "tiderace-written-1";
/// Exists once a run has kept stamps. Holds the time of the last such run's first stamp, in ms, and the topic.
const FILE: &str = "stamped-1";
/// How much later than its checkpoint a job's own record may be: the longest transaction that brokers allow by default, and some
/// difference between clocks.
const LATENESS_MAX_MS: i64 = 20 * 60 * 1000;

/// One worker's group.
pub struct Stamps {
    session: Arc<Session>,
    prefix: String,
    topic: String,
    own: Witness,
    /// The greatest stamp that the group is known to have had.
    known: Option<WriteStamp>,
    /// Whether this run has written [`FILE`].
    has_file: bool,
}

impl Stamps {
    /// `None` if the job has no checkpoints.
    pub fn new(session: &Arc<Session>, prefix: &str, topic: &str) -> Option<Self> {
        let own = Witness::new(session, &address(prefix, session.run.write_history()?.job(), topic, session.run.worker()));
        Some(Self {
            session: session.clone(),
            prefix: prefix.to_owned(),
            topic: topic.to_owned(),
            own,
            known: None,
            has_file: false,
        })
    }

    /// Fails with TR-3203 if the topic has records that the volume doesn't account for.
    pub fn check(&mut self) -> Result<()> {
        let run = &self.session.run;
        let Some(history) = run.write_history() else { return Ok(()) };
        let surplus = if run.worker() == 0 { run.workers()..WORKERS_MAX as usize } else { 0..0 };
        let name = format!("topic '{}'", self.topic);
        let mut is_stamped = false;

        // Also a first start reads its group, to find out whether it may.
        for job in history.jobs() {
            for worker in [run.worker()].into_iter().chain(surplus.clone()) {
                let is_own = job == history.job() && worker == run.worker();
                let other = Witness::new(&self.session, &address(&self.prefix, job, &self.topic, worker));
                let (_, metadata) = if is_own { &self.own } else { &other }.group_offset(Isolation::Uncommitted)?;
                // Each worker stores an offset at its start, so the job never had one beyond the first without.
                let Some(stamp) = metadata.strip_prefix(LAYOUT).map(WriteStamp::parse) else { break };
                stamp.map_or(Ok(()), |stamp| history.check(job, stamp, &name))?;
                is_stamped = true;
                if is_own {
                    self.known = self.known.max(stamp);
                }
            }
        }

        // Offsets expire. Only worker 0 is certain to have had a group.
        if run.has_updates() && run.worker() == 0 && !is_stamped && history.is_set_back() && self.own.has_records()? {
            history.check_unstamped(&name)?;
        }

        if !is_stamped && self.has_later_records(history)? {
            return Err(WriteHistory::later_rows(&name));
        }

        Ok(())
    }

    /// Where [`FILE`] is; `None` if this worker keeps none.
    fn folder(&self) -> Option<&Path> {
        let run = &self.session.run;
        run.checkpoints.as_ref().filter(|_| run.has_updates() && run.worker() == 0).map(|checkpoints| &*checkpoints.folder)
    }

    /// Whether the job has had stamps, and the topic was written to after all that the volume knows of.
    fn has_later_records(&self, history: &WriteHistory) -> Result<bool> {
        let stored = self.folder().map_or(Ok(None), |folder| table_files::read(folder, FILE))?.unwrap_or_default();
        let started_ms =
            stored.split_once(' ').filter(|(_, topic)| *topic == self.topic).and_then(|(ms, _)| ms.parse::<i64>().ok());
        let Some((started_ms, active_us)) = started_ms.zip(history.last_active_us()) else { return Ok(false) };
        self.own.has_records_since(started_ms.max(active_us / 1000).saturating_add(LATENESS_MAX_MS))
    }

    /// Stores the worker's latest stamp in the producer's transaction.
    pub fn store(&mut self, sender: &Sender) -> Result<()> {
        self.raise(sender, self.session.run.write_history().and_then(|history| history.latest()))
    }

    /// Stores the stamp of an exactly-once transaction; one without records only renews the group's.
    pub fn store_published(&mut self, sender: &Sender, stamp: Option<WriteStamp>) -> Result<()> {
        // Another table of the job, or its commit of another revision's output, may have raised it.
        let (_, metadata) = self.own.group_offset(Isolation::Uncommitted)?;
        self.raise(sender, stamp.max(metadata.strip_prefix(LAYOUT).and_then(WriteStamp::parse)))
    }

    fn raise(&mut self, sender: &Sender, stamp: Option<WriteStamp>) -> Result<()> {
        if let Some(folder) = self.folder().filter(|_| !self.has_file) {
            let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
            table_files::write(folder, FILE, &format!("{now_ms} {}", self.topic))?;
            self.has_file = true;
        }
        self.known = self.known.max(stamp);
        let stamp = self.known.map(|stamp| stamp.to_string()).unwrap_or_default();
        self.own.set_group_offset(sender, 0, format!("{LAYOUT} {stamp}"))
    }

    /// Whether a write was stamped since the last [`Self::store`].
    pub fn is_outdated(&self) -> bool {
        self.session.run.write_history().and_then(|history| history.latest()) > self.known
    }
}

fn address(prefix: &str, job: &str, topic: &str, worker: usize) -> Address {
    Address { topic: topic.to_owned(), id: format!("{prefix}-{job}-{topic}-written-{worker}") }
}
