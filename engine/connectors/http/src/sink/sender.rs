//! Sends messages until the server has confirmed each: concurrently, but those of one lane in order.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use futures::{StreamExt, TryStreamExt, stream};
use reqwest::Client;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_connect::connect::JobRun;
use tiderace_connect::connect::outbox::Outbox;
use tokio::sync::Semaphore;

use super::message::Message;
use super::settings::Settings;
use crate::client::block_on;
use crate::delivery::open_outbox;
use crate::endpoint::{Outcome, Request};
use crate::options::DROP_CODES;

/// A queue is sent when it reaches one of these limits.
const QUEUE_MESSAGES_MAX: usize = 4096;
const QUEUE_BYTES_MAX: usize = 16 << 20;

pub(super) struct Sender {
    pub(super) settings: Arc<Settings>,
    pub(super) outbox: Option<Outbox>,
    /// Pieces of earlier runs that are sent while this one runs.
    kept: Mutex<Vec<String>>,
    run: JobRun,
    client: Client,
    /// Shared by the queues of all cores.
    permits: Semaphore,
}

impl Sender {
    pub(super) fn new(settings: &Arc<Settings>, run: &JobRun) -> Result<Self> {
        Ok(Self {
            settings: settings.clone(),
            outbox: run.checkpoints.as_ref().map(open_outbox).transpose()?,
            kept: Mutex::default(),
            run: run.without_sinks(),
            client: settings.endpoint.connect()?,
            permits: Semaphore::new(settings.concurrency),
        })
    }

    pub(super) fn publish(self: &Arc<Self>, outbox: &Outbox, version: u64, pieces: &[String]) -> Result<()> {
        if pieces.is_empty() {
            return Ok(());
        }

        if outbox.sent()? < version {
            let mut queue = Queue::new(self.clone());
            outbox.read(pieces, &mut |record| queue.push(decode(record)?))?;
            queue.flush()?;
        }

        outbox.note_sent(version, pieces)
    }

    /// Keeps the pieces of an earlier run for a later commit, unless they were sent. Returns whether it does.
    pub(super) fn keep_unsent(&self, version: u64, pieces: &[String]) -> Result<bool> {
        let Some(outbox) = &self.outbox else { return Ok(false) };
        if outbox.sent()? >= version {
            return Ok(false);
        }

        // A damaged file, or an edit that the requests don't fit, refuses the start before any row flows.
        outbox.read(pieces, &mut |record| self.request_of(&decode(record)?).map(drop))?;
        lock(&self.kept).extend_from_slice(pieces);
        Ok(true)
    }

    pub(super) fn remove_uncommitted(&self) -> Result<()> {
        self.outbox.as_ref().map_or(Ok(()), |outbox| outbox.clear_except(&lock(&self.kept)))
    }

    /// The request for a message, without its body.
    fn request_of(&self, message: &Message) -> Result<Request> {
        let endpoint = &self.settings.endpoint;
        let request = endpoint.request(&endpoint.url, &message.values, &message.idempotency_key, Some(&message.media_type));
        request.map_err(|why| edited(&why))
    }

    async fn send_lane(self: Arc<Self>, lane: Vec<Message>) -> Result<()> {
        for message in lane {
            self.send(message).await?;
        }
        Ok(())
    }

    async fn send(&self, message: Message) -> Result<()> {
        let Settings { endpoint, progress, dropped_rows, .. } = &*self.settings;
        let mut request = self.request_of(&message)?;
        request.body = message.body;

        let _permit = self.permits.acquire().await;
        let mut retries = 0;
        let outcome = loop {
            while let Some(pause) = endpoint.pause() {
                tokio::time::sleep(pause).await;
            }
            match endpoint.send(&self.client, &request).await {
                Ok(outcome) => break outcome,
                Err(fault) => tokio::time::sleep(progress.pause_after(fault, retries)?).await,
            }
            retries += 1;
        };

        match outcome {
            Outcome::Accepted(_) => {}
            Outcome::Ignored => _ = dropped_rows.fetch_add(message.rows, Ordering::Relaxed),
            Outcome::Refused(reply) => {
                let hint =
                    format!("correct the server or the table's options, and resume; '{DROP_CODES}' drops such requests instead");
                return Err(endpoint.refusal("a request", &reply, &hint));
            }
        }

        progress.note_sent(message.rows);
        Ok(())
    }
}

fn decode(record: &[u8]) -> Result<Message> {
    Message::decode(record).ok_or_else(|| edited("it has another format"))
}

fn edited(why: &str) -> Diagnostic {
    Diagnostic::new(Code::CheckpointMismatch, format!("the checkpoint has an unsent request that does not fit the sink: {why}"))
        .hint("resume once with the sink's previous placeholders, which sends it; then make the change")
}

/// Messages that are sent together.
pub(super) struct Queue {
    sender: Arc<Sender>,
    messages: Vec<Message>,
    bytes: usize,
}

impl Queue {
    pub(super) fn new(sender: Arc<Sender>) -> Self {
        Self { sender, messages: Vec::new(), bytes: 0 }
    }

    pub(super) fn push(&mut self, message: Message) -> Result<()> {
        self.bytes += message.body.len() + message.values.values().map(String::len).sum::<usize>();
        self.messages.push(message);
        if self.messages.len() >= QUEUE_MESSAGES_MAX || self.bytes >= QUEUE_BYTES_MAX { self.flush() } else { Ok(()) }
    }

    pub(super) fn flush(&mut self) -> Result<()> {
        if self.messages.is_empty() {
            return Ok(());
        }

        let mut lanes = Vec::<Vec<Message>>::new();
        let mut positions = HashMap::new();
        for message in self.messages.drain(..) {
            let at = message.lane.map_or(lanes.len(), |lane| *positions.entry(lane).or_insert(lanes.len()));
            match lanes.get_mut(at) {
                Some(lane) => lane.push(message),
                None => lanes.push(vec![message]),
            }
        }

        self.bytes = 0;
        let sender = self.sender.clone();
        let settings = &self.sender.settings;
        let sends = stream::iter(lanes).map(move |lane| sender.clone().send_lane(lane));
        block_on(&self.sender.run, sends.buffer_unordered(settings.concurrency).try_collect::<()>())??;
        settings.progress.note_available();
        Ok(())
    }
}
