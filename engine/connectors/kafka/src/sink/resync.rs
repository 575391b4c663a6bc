//! Resynchronizes a topic of upserts: once the whole result is sent, each key without a record since the start gets a tombstone.
//!
//! The run delivers exactly once, whatever the table says, as only an outbox can hold back a snapshot. Worker 0 writes the
//! tombstones after the others have sent their shares, and they send nothing more until it has: a key that comes back meanwhile
//! would be deleted. They tell each other by the offsets of [groups](Resync::group).

use std::path::Path;
use std::sync::{Arc, Mutex};

use rdkafka::Offset;
use rdkafka::producer::Producer;
use serde::{Deserialize, Serialize};

use super::Session;
use super::committer::Address;
use super::known_topic::identify;
use super::sender::Sender;
use super::stale_keys::{Entries, OTHER_SPELLING, State};
use super::witness::{Ends, Isolation, Witness};
use super::writer::KeySpeller;
use crate::client::{Client, REQUEST, RETRY};
use crate::error::{Code, Diagnostic, Result};
use crate::{internal, lock};

/// Exists while the outbox of an at-least-once sink may have output of a resynchronization.
pub const FILE: &str = "resynced-1";
const PIECE: &str = "kafka-resync-1:";
/// The offset of worker 0's group until it has written the tombstones.
const PENDING: u64 = 0;

/// A worker's first piece in a run that resynchronizes.
#[derive(Serialize, Deserialize)]
pub struct Beginning {
    /// The run's first checkpoint.
    version: u64,
    workers: usize,
    topic_id: String,
    /// Records below these offsets are from before.
    ends: Ends,
}

impl Beginning {
    pub fn is_piece(piece: &str) -> bool {
        piece.starts_with(PIECE)
    }

    /// The earliest among these pieces.
    pub fn of_pieces(pieces: &[String]) -> Result<Option<Self>> {
        let text = pieces.iter().find_map(|piece| piece.strip_prefix(PIECE));
        text.map(serde_json::from_str).transpose().map_err(internal)
    }
}

/// The piece of a [`Beginning`], until a writer adds it to a checkpoint.
#[derive(Default)]
pub struct Announcement(Mutex<Option<String>>);

impl Announcement {
    pub fn take(&self) -> Option<String> {
        lock(&self.0).take()
    }
}

/// One worker's part.
pub struct Resync {
    session: Arc<Session>,
    address: Address,
    /// The transactional id of worker 0.
    first_id: String,
    /// Worker 0 is known to have written the tombstones.
    pub is_done: bool,
}

impl Resync {
    pub fn new(session: &Arc<Session>, address: Address, first_id: String) -> Self {
        Self { session: session.clone(), address, first_id, is_done: false }
    }

    /// Call before writers are opened. `sender` has no open transaction.
    pub fn begin(&self, sender: &Sender, version: u64) -> Result<()> {
        if self.is_done {
            return Ok(());
        }

        let run = &self.session.run;
        let witness = Witness::new(&self.session, &self.address);
        let ends = witness.ends(Isolation::Uncommitted, witness.partitions()?.into_iter())?;
        let beginning = Beginning { version, workers: run.workers(), topic_id: self.topic_id()?, ends };

        if run.worker() == 0 {
            self.report(sender, PENDING)?;
        }
        *lock(&self.session.announcement.0) = Some(format!("{PIECE}{}", serde_json::to_string(&beginning).map_err(internal)?));
        Ok(())
    }

    fn topic_id(&self) -> Result<String> {
        let client = Client::without_group(&self.session.login, &self.session.run)?;
        Ok(identify(&client, &self.session, &self.address.topic)?.id)
    }

    /// Its offset is the checkpoint with which the worker has done its part.
    fn group(&self, worker: usize) -> Witness {
        let id = format!("{}-resync-{worker}", self.first_id);
        Witness::new(&self.session, &Address { topic: self.address.topic.clone(), id })
    }

    /// Sets the offset of this worker's group.
    pub fn report(&self, sender: &Sender, version: u64) -> Result<()> {
        if self.session.run.workers() == 1 {
            return Ok(());
        }
        sender.call(Producer::begin_transaction)?;
        self.group(self.session.run.worker()).set_group_offset(sender, version, String::new())?;
        sender.call(|producer| producer.commit_transaction(REQUEST))
    }

    fn wait_for(&self, worker: usize, is_ready: impl Fn(Option<u64>) -> bool) -> Result<()> {
        let group = self.group(worker);
        while !is_ready(reported(&group)?) {
            self.session.note_wait(Some(format!("worker {worker}, to resynchronize topic '{}'", self.address.topic)));
            self.session.check_abort()?;
            std::thread::sleep(RETRY);
        }
        Ok(())
    }

    /// For the other workers, before they send what follows their shares.
    pub fn wait_for_tombstones(&mut self) -> Result<()> {
        if !self.is_done && self.session.run.worker() > 0 {
            self.wait_for(0, |version| version != Some(PENDING))?;
            self.is_done = true;
        }
        Ok(())
    }

    /// For worker 0. Returns false if it has written the tombstones before, so that the others may be sending again.
    pub fn wait_for_shares(&self, beginning: &Beginning) -> Result<bool> {
        let workers = self.session.run.workers();
        let is_sent = |version| version >= Some(beginning.version);
        if workers > 1 && is_sent(reported(&self.group(0))?) {
            return Ok(false);
        }
        (1..workers.min(beginning.workers)).try_for_each(|worker| self.wait_for(worker, is_sent)).map(|()| true)
    }

    /// Reads the partitions up to `ends`, below which no transaction is open, and returns the keys that need tombstones.
    /// The sink spreads its keys over `partitions`.
    pub fn stale_keys(&self, beginning: &Beginning, ends: &Ends, partitions: i32, folder: &Path) -> Result<Entries> {
        let topic = &self.address.topic;
        let witness = Witness::new(&self.session, &self.address);
        if self.topic_id()? != beginning.topic_id {
            let message = format!("topic '{topic}' was deleted and created again during its resynchronization");
            return Err(Diagnostic::new(Code::CommitMismatch, message).hint("ask again with `tiderace resync`"));
        }

        let mut starts = witness.starts(Isolation::Committed, ends.keys().copied())?;
        starts.retain(|at, start| ends.get(at).is_some_and(|end| *start < *end));

        let is_old = |at: i32, offset: i64| beginning.ends.get(&at).is_some_and(|end| offset < *end);
        let mut entries = Entries::new(folder)?;
        let mut written = Ok(());
        let mut unread = starts.len();
        if !starts.iter().any(|(at, start)| is_old(*at, *start)) {
            return Ok(entries);
        }

        self.session.note_wait(Some(format!("the keys of topic '{topic}', to resynchronize it")));
        witness.read(Isolation::Committed, &starts, |at, next| {
            let Some(record) = next else {
                unread -= 1;
                return true;
            };

            if let Some(key) = record.key().filter(|_| written.is_ok()) {
                let state = match record.value() {
                    None => State::Deleted,
                    Some(_) if is_old(at, record.offset()) => State::Stale,
                    Some(_) => State::Live,
                };
                written = entries.push(key, at, state);
            }

            written.is_err()
        })?;

        written?;
        if unread > 0 {
            return Err(Diagnostic::new(Code::SinkUnavailable, format!("records of topic '{topic}' expired while it was read")));
        }

        let mut stale = entries.stale(topic, partitions)?;
        if let Some(mut speller) = KeySpeller::new(&self.session)? {
            let mut has_other_spellings = false;
            stale.read(|key, _, _| {
                if let Some(own) = speller.own_spelling(key, &self.session)?.filter(|own| *own != key) {
                    entries.push(own, OTHER_SPELLING, State::Stale)?;
                    has_other_spellings = true;
                }
                Ok(true)
            })?;

            if has_other_spellings {
                entries.stale(topic, partitions)?;
            }
        }

        Ok(stale)
    }
}

fn reported(group: &Witness) -> Result<Option<u64>> {
    Ok(if let (Offset::Offset(version), _) = group.group_offset(Isolation::Committed)? { Some(version as u64) } else { None })
}
