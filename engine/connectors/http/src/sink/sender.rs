//! Repeats a request until the receiver has accepted or refused it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use reqwest::{Client, StatusCode};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::refusals::{self, Refused};
use tiderace_connect::connect::{JobRun, Rejected};
use tokio::sync::Semaphore;

use super::halves::{halves, only_row};
use super::message::Message;
use super::settings::Settings;
use crate::client::Reply;
use crate::endpoint::{Outcome, Request};
use crate::options::DROP_CODES;

/// A conflict may mean that the receiver still works on an earlier try. One that outlasts so many retries, 16 s, is a refusal.
const CONFLICT_RETRIES_MAX: u64 = 8;
/// Likewise if a try has had no answer, so that the receiver is known to be slow: ten minutes.
const SLOW_CONFLICT_RETRIES_MAX: u64 = 120;
/// After so many retries, the requests behind one that may be at fault itself no longer wait.
const STUCK_RETRIES: u64 = 4;

pub(super) struct Sender {
    pub(super) settings: Arc<Settings>,
    pub(super) run: JobRun,
    client: Client,
    /// Shared by the queues of all cores.
    permits: Semaphore,
    /// Each stuck request holds a clone.
    stuck: Arc<()>,
}

impl Sender {
    pub(super) fn new(settings: &Arc<Settings>, run: &JobRun) -> Result<Self> {
        Ok(Self {
            settings: settings.clone(),
            run: run.without_sinks(),
            client: settings.endpoint.connect()?,
            permits: Semaphore::new(settings.concurrency),
            stuck: Arc::default(),
        })
    }

    /// Whether an unordered request keeps getting a status that may be about itself alone.
    pub(super) fn is_stuck(&self) -> bool {
        Arc::strong_count(&self.stuck) > 1
    }

    pub(super) fn request_of(&self, message: &Message) -> Result<Request> {
        let endpoint = &self.settings.endpoint;
        let request = endpoint.request(&endpoint.url, &message.values, &message.idempotency_key, Some(&message.media_type));
        let mut request = request.map_err(|why| edited(&why))?;
        request.body = message.body.clone();
        Ok(request)
    }

    pub(super) async fn send_lane(self: Arc<Self>, lane: Vec<Message>) -> Result<Refused> {
        let Settings { progress, dropped_rows, refusals, .. } = &*self.settings;
        let mut refused = Refused::new(refusals.policy);
        let mut unsent = VecDeque::from_iter(lane.into_iter().map(|message| (message, CONFLICT_RETRIES_MAX)));

        while let Some((message, conflict_retries)) = unsent.pop_front() {
            match self.send(&message, conflict_retries).await? {
                Outcome::Accepted(_) => {}
                Outcome::Ignored => _ = dropped_rows.fetch_add(message.rows, Ordering::Relaxed),
                Outcome::Refused(reply) => {
                    if let Some([first, second]) = self.may_split(&reply).then(|| halves(&message)).flatten() {
                        // The wait for the whole has also covered its halves of an earlier run.
                        let conflict_retries = if reply.status == StatusCode::CONFLICT { 0 } else { conflict_retries };
                        unsent.push_front((second, conflict_retries));
                        unsent.push_front((first, conflict_retries));
                        continue;
                    }
                    refused.add(self.refused_row(&message, &reply)?)?;
                }
            }
            progress.note_sent(message.rows);
        }

        Ok(refused)
    }

    /// Returns the message if it was accepted.
    pub(super) async fn try_once(self: Arc<Self>, message: Message) -> Option<Message> {
        let endpoint = &self.settings.endpoint;
        let request = self.request_of(&message).ok()?;
        let _permit = self.permits.acquire().await;
        self.wait_out_pause().await;
        matches!(endpoint.send(&self.client, &request).await, Ok(Outcome::Accepted(_))).then_some(message)
    }

    /// Repeats the request until it has an outcome.
    async fn send(&self, message: &Message, mut conflict_retries: u64) -> Result<Outcome> {
        let Settings { endpoint, progress, limits_conflicts, .. } = &*self.settings;
        let request = self.request_of(message)?;
        let _permit = self.permits.acquire().await;

        let mut stuck = None;
        let mut retries = 0;
        loop {
            self.wait_out_pause().await;
            let reply = endpoint.send_to_service(&self.client, &request).await;
            let status = reply.as_ref().ok().map(|reply| reply.status);

            let outcome = match reply {
                Ok(reply) if *limits_conflicts && conflict_retries == 0 && endpoint.is_conflict(&reply) => {
                    Ok(Outcome::Refused(reply))
                }
                reply => endpoint.outcome(reply),
            };
            let fault = match outcome {
                Ok(outcome) => return Ok(outcome),
                Err(fault) => fault,
            };

            conflict_retries = match status {
                Some(StatusCode::CONFLICT) => conflict_retries.saturating_sub(1),
                None | Some(StatusCode::GATEWAY_TIMEOUT) => SLOW_CONFLICT_RETRIES_MAX,
                Some(_) => conflict_retries,
            };
            let may_be_at_fault = matches!(status, Some(StatusCode::CONFLICT | StatusCode::INTERNAL_SERVER_ERROR));
            let is_stuck = may_be_at_fault && retries >= STUCK_RETRIES && message.lane.is_none();
            drop(std::mem::replace(&mut stuck, is_stuck.then(|| self.stuck.clone())));

            tokio::time::sleep(progress.pause_after(fault, retries)?).await;
            retries += 1;
        }
    }

    async fn wait_out_pause(&self) {
        while let Some(pause) = self.settings.endpoint.pause() {
            tokio::time::sleep(pause).await;
        }
    }

    /// A receiver may have kept the rows before an invalid one, and would get them again under other keys. So that takes the
    /// user's consent, while it has read nothing of a body that is too large.
    fn may_split(&self, reply: &Reply) -> bool {
        reply.status == StatusCode::PAYLOAD_TOO_LARGE || self.settings.refusals.policy.is_lenient() && is_about_rows(reply)
    }

    /// Fails unless the message is a row that the table lets go.
    fn refused_row(&self, message: &Message, reply: &Reply) -> Result<Rejected> {
        let Settings { endpoint, refusals, .. } = &*self.settings;
        let is_lenient = refusals.policy.is_lenient();
        let is_row = is_about_rows(reply) && (message.rows == 1 || !is_lenient);
        let way_on = if is_row { refusals::HINT.to_owned() } else { format!("'{DROP_CODES}' drops such requests instead") };

        let hint = format!("correct the server or the table's options, and resume; {way_on}");
        let error = endpoint.refusal("a request", reply, &hint);
        if !is_row || message.rows != 1 {
            return Err(error);
        }

        let raw = String::from_utf8_lossy(only_row(message, self.settings.batching.is_some())).into_owned();
        let origin = endpoint.origin.clone();
        let row = Rejected { code: error.code, message: error.message.clone(), origin, position: None, raw };
        if is_lenient {
            return Ok(row);
        }

        refusals.note_cause(&error.message, row);
        Err(error)
    }
}

/// Other statuses are about the address or the login, and would refuse any row.
fn is_about_rows(reply: &Reply) -> bool {
    [StatusCode::BAD_REQUEST, StatusCode::CONFLICT, StatusCode::PAYLOAD_TOO_LARGE, StatusCode::UNPROCESSABLE_ENTITY]
        .contains(&reply.status)
}

pub(super) fn edited(why: &str) -> Diagnostic {
    Diagnostic::new(Code::CheckpointMismatch, format!("the checkpoint has an unsent request that does not fit the sink: {why}"))
        .hint("resume once with the sink's previous placeholders, which sends it; then make the change")
}
