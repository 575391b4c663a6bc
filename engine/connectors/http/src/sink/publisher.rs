//! Sends the outbox's requests of one checkpoint.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures::{StreamExt, stream};
use tiderace_base::error::Result;
use tiderace_base::sync::lock;
use tiderace_connect::connect::JobRun;
use tiderace_connect::connect::outbox::Outbox;

use super::backlog::Backlog;
use super::message::Message;
use super::queue::Queue;
use super::sender::{Sender, edited};
use super::settings::Settings;
use crate::client::block_on;
use crate::delivery::open_outbox;

pub(super) struct Publisher {
    pub(super) sender: Arc<Sender>,
    pub(super) outbox: Option<Outbox>,
    /// Pieces of earlier runs that are sent while this one runs.
    kept: Mutex<Vec<String>>,
    backlog: Mutex<Backlog>,
}

impl Publisher {
    pub(super) fn new(settings: &Arc<Settings>, run: &JobRun) -> Result<Self> {
        Ok(Self {
            sender: Arc::new(Sender::new(settings, run)?),
            outbox: run.checkpoints.as_ref().map(open_outbox).transpose()?,
            kept: Mutex::default(),
            backlog: Mutex::default(),
        })
    }

    pub(super) fn publish(&self, outbox: &Outbox, version: u64, pieces: &[String]) -> Result<()> {
        if pieces.is_empty() {
            return Ok(());
        }

        lock(&self.backlog).remove(pieces);
        if outbox.sent()? < version {
            let mut queue = Queue::default();
            let mut read = 0;
            outbox.read(pieces, &mut |record| {
                queue.push(decode(record)?);
                read += 1;
                if queue.is_full() { self.send(&mut queue, outbox, pieces, read) } else { Ok(()) }
            })?;
            self.send(&mut queue, outbox, pieces, read)?;
        }

        outbox.note_sent(version, pieces)
    }

    /// Sends a queue that ends with the first `read` records of a commit's pieces.
    fn send(&self, queue: &mut Queue, outbox: &Outbox, pieces: &[String], read: u64) -> Result<()> {
        let messages = queue.take();
        if messages.is_empty() {
            return Ok(());
        }
        for message in messages.into_iter().filter(|message| !lock(&self.backlog).take_accepted(message)) {
            queue.push(message);
        }

        let mut is_rest_tried = read == Outbox::records(pieces);
        let refused = queue.send(&self.sender, || {
            if !self.sender.is_stuck() {
                return Ok(());
            }
            if !std::mem::replace(&mut is_rest_tried, true) {
                self.try_early(outbox, pieces, read)?;
            }
            self.try_backlog()
        })?;

        self.sender.settings.refusals.store(&format!("{} {read}", pieces.concat()), &refused)
    }

    pub(super) fn note_waiting(&self, pieces: &[String]) {
        if !self.sender.settings.is_ordered() {
            lock(&self.backlog).add(pieces);
        }
    }

    fn try_backlog(&self) -> Result<()> {
        let Some(outbox) = &self.outbox else { return Ok(()) };
        let due = lock(&self.backlog).due();
        for piece in due {
            let began = Instant::now();
            let is_sent = self.try_early(outbox, std::slice::from_ref(&piece), 0)?;
            lock(&self.backlog).note_tried(piece, began, is_sent);
        }
        Ok(())
    }

    /// Tries each request once, except the first `skipped`. Returns whether all are accepted.
    fn try_early(&self, outbox: &Outbox, pieces: &[String], skipped: u64) -> Result<bool> {
        let mut skipped = 0..skipped;
        let mut queue = Queue::default();
        let mut is_sent = true;
        outbox.read(pieces, &mut |record| {
            if skipped.next().is_none() {
                queue.push(decode(record)?);
            }
            if queue.is_full() {
                is_sent &= self.try_each(queue.take())?;
            }
            Ok(())
        })?;
        Ok(self.try_each(queue.take())? && is_sent)
    }

    fn try_each(&self, mut messages: Vec<Message>) -> Result<bool> {
        if !self.sender.is_stuck() || lock(&self.backlog).is_full() {
            return Ok(false);
        }
        messages.retain(|message| message.lane.is_none() && !lock(&self.backlog).is_accepted(message));
        let count = messages.len();

        let sender = self.sender.clone();
        let tries = stream::iter(messages).map(move |message| sender.clone().try_once(message));
        let tried: Vec<_> = block_on(&self.sender.run, tries.buffer_unordered(self.sender.settings.concurrency).collect())?;

        let accepted = Vec::from_iter(tried.into_iter().flatten());
        for message in &accepted {
            lock(&self.backlog).note_accepted(message);
            self.sender.settings.progress.note_sent(message.rows);
        }
        Ok(accepted.len() == count)
    }

    /// Keeps the pieces of an earlier run for a later commit, unless they were sent. Returns whether it does.
    pub(super) fn keep_unsent(&self, version: u64, pieces: &[String]) -> Result<bool> {
        let Some(outbox) = &self.outbox else { return Ok(false) };
        if outbox.sent()? >= version {
            return Ok(false);
        }

        // A damaged file, or an edit that the requests don't fit, refuses the start before any row flows.
        outbox.read(pieces, &mut |record| self.sender.request_of(&decode(record)?).map(drop))?;
        lock(&self.kept).extend_from_slice(pieces);
        Ok(true)
    }

    pub(super) fn remove_uncommitted(&self) -> Result<()> {
        self.outbox.as_ref().map_or(Ok(()), |outbox| outbox.clear_except(&lock(&self.kept)))
    }
}

fn decode(record: &[u8]) -> Result<Message> {
    Message::decode(record).ok_or_else(|| edited("it has another format"))
}
