//! Sends messages until the server has confirmed each: concurrently, but those of one lane in order.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use futures::{StreamExt, TryStreamExt, stream};
use reqwest::{Client, StatusCode};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_connect::connect::JobRun;
use tiderace_connect::connect::outbox::Outbox;
use tokio::sync::Semaphore;

use super::halves::halves;
use super::message::Message;
use super::settings::Settings;
use crate::client::{Reply, block_on};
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
        let Settings { progress, dropped_rows, .. } = &*self.settings;
        let mut unsent = VecDeque::from(lane);
        while let Some(message) = unsent.pop_front() {
            match self.send(&message).await? {
                Outcome::Accepted(_) => {}
                Outcome::Ignored => _ = dropped_rows.fetch_add(message.rows, Ordering::Relaxed),
                Outcome::Refused(reply) => {
                    if let Some([first, second]) = self.may_split(&reply).then(|| halves(&message)).flatten() {
                        unsent.push_front(second);
                        unsent.push_front(first);
                        continue;
                    }
                    self.skip_refused(&message, &reply)?;
                }
            }
            progress.note_sent(message.rows);
        }
        Ok(())
    }

    /// Repeats the request until it has an outcome.
    async fn send(&self, message: &Message) -> Result<Outcome> {
        let Settings { endpoint, progress, .. } = &*self.settings;
        let mut request = self.request_of(message)?;
        request.body = message.body.clone();

        let _permit = self.permits.acquire().await;
        let mut retries = 0;
        loop {
            while let Some(pause) = endpoint.pause() {
                tokio::time::sleep(pause).await;
            }
            match endpoint.send(&self.client, &request).await {
                Ok(outcome) => return Ok(outcome),
                Err(fault) => tokio::time::sleep(progress.pause_after(fault, retries)?).await,
            }
            retries += 1;
        }
    }

    /// A receiver may have kept the rows before an invalid one, and would get them again under other keys. So that takes the
    /// user's consent, while it has read nothing of a body that is too large.
    fn may_split(&self, reply: &Reply) -> bool {
        reply.status == StatusCode::PAYLOAD_TOO_LARGE || self.settings.skips_refused && is_about_rows(reply)
    }

    /// Fails unless the message is a row that the table lets go.
    fn skip_refused(&self, message: &Message, reply: &Reply) -> Result<()> {
        let Settings { endpoint, skips_refused, refused_rows, .. } = &*self.settings;
        let is_row = is_about_rows(reply) && (message.rows == 1 || !skips_refused);
        let way_on = if is_row {
            "'on_error' = 'skip' on the sink drops the rows that it refuses instead".to_owned()
        } else {
            format!("'{DROP_CODES}' drops such requests instead")
        };

        let error =
            endpoint.refusal("a request", reply, &format!("correct the server or the table's options, and resume; {way_on}"));
        if !(is_row && *skips_refused) {
            return Err(error);
        }
        if refused_rows.fetch_add(1, Ordering::Relaxed) == 0 {
            tracing::warn!(code = %error.code, "{}; this row is skipped, and later ones are only counted", error.message);
        }
        Ok(())
    }
}

/// Other statuses are about the address or the login, and would refuse any row.
fn is_about_rows(reply: &Reply) -> bool {
    [StatusCode::BAD_REQUEST, StatusCode::PAYLOAD_TOO_LARGE, StatusCode::UNPROCESSABLE_ENTITY].contains(&reply.status)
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
