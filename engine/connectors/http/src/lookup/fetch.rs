//! Sends the requests for a set of keys, a bounded number at a time.
//!
//! While some requests succeed, the others are retried here: a throttled or flaky server must not use up the join's retries. A round
//! without any success is an outage, which the join reports, counts and retries.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use reqwest::Client;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::lookup::ANSWER_BYTES_MAX;
use tiderace_connect::connect::{JobRun, Rejected};

use super::settings::Settings;
use crate::client::{Fault, RESPONSE_BYTES_MAX, block_on};
use crate::endpoint::{Outcome, Request};
use crate::options::{LOOKUP_BATCH, LOOKUP_CONCURRENCY, NO_ROW_CODES};

/// Longer pauses are logged.
const QUIET_PAUSE_MAX: Duration = Duration::from_secs(1);

pub(super) struct Call {
    pub(super) request: Request,
    /// The rows of the keys that it asks for.
    pub(super) keys: Vec<u32>,
}

pub(super) struct Answer {
    pub(super) keys: Vec<u32>,
    pub(super) body: Vec<u8>,
}

pub(super) struct Fetch {
    pub(super) settings: Arc<Settings>,
    pub(super) answers: Vec<Answer>,
    /// The keys that no request can carry.
    pub(super) rejected: Vec<Rejected>,
    /// The number of responses whose status says that there is no row.
    pub(super) misses: u64,
    pending: VecDeque<Call>,
    answer_bytes: usize,
    /// Rounds since the last success.
    failed_rounds: i32,
    next_round: Instant,
}

impl Fetch {
    pub(super) fn new(settings: &Arc<Settings>, calls: Vec<Call>, rejected: Vec<Rejected>) -> Self {
        let settings = settings.clone();
        let pending = calls.into();
        Self {
            settings,
            answers: Vec::new(),
            rejected,
            misses: 0,
            pending,
            answer_bytes: 0,
            failed_rounds: 0,
            next_round: Instant::now(),
        }
    }

    /// Runs until all calls are answered, or returns the reason of an outage.
    pub(super) fn run(mut self, client: &Client) -> Result<(Self, Option<String>)> {
        let client = client.clone();
        block_on(&JobRun::default(), async move {
            while !self.pending.is_empty() {
                if let Some(pause) = self.settings.endpoint.pause().max(self.next_round.checked_duration_since(Instant::now())) {
                    if pause > QUIET_PAUSE_MAX {
                        tracing::warn!(
                            table = self.settings.name,
                            "waiting {pause:.0?} to retry lookups at {}",
                            self.settings.endpoint.origin
                        );
                    }
                    tokio::time::sleep(pause).await;
                }

                let before = self.pending.len();
                let Some(why) = self.round(&client).await? else { continue };
                self.failed_rounds = if self.pending.len() < before { 0 } else { self.failed_rounds.saturating_add(1) };
                self.next_round = Instant::now() + self.settings.backoff.pause((self.failed_rounds - 1).max(0));
                if self.failed_rounds > 0 || !self.settings.may_retry {
                    return Ok((self, Some(why)));
                }
            }

            Ok((self, None))
        })?
    }

    /// Tries each call once, unless the server asks for a pause or seems to be down. Returns the last failure.
    async fn round(&mut self, client: &Client) -> Result<Option<String>> {
        let settings = self.settings.clone();
        let endpoint = &*settings.endpoint;
        let mut running = FuturesUnordered::new();
        let mut failed = Vec::new();
        let mut failures_in_a_row = 0;
        let mut reason = None;

        loop {
            while running.len() + failures_in_a_row < settings.concurrency
                && endpoint.pause().is_none()
                && let Some(call) = self.pending.pop_front()
            {
                running.push(async move { (endpoint.send(client, &call.request).await, call) });
            }

            match running.next().await {
                Some((Ok(outcome), call)) => {
                    failures_in_a_row = 0;
                    self.store(call, outcome)?;
                }
                Some((Err(Fault::Unavailable(why, _)), call)) => {
                    failed.push(call);
                    failures_in_a_row += 1;
                    reason = Some(why);
                }
                Some((Err(Fault::Failed(error)), _)) => return Err(error),
                None => break,
            }
        }

        self.pending.extend(failed);
        Ok(reason)
    }

    fn store(&mut self, call: Call, outcome: Outcome) -> Result<()> {
        let Settings { endpoint, name, batch_keys, .. } = &*self.settings;
        let body = match outcome {
            Outcome::Accepted(reply) => reply.body,
            Outcome::Ignored => {
                self.misses += 1;
                return Ok(());
            }
            Outcome::Refused(reply) => {
                let other = format!("; if this status means that the key has no row, add it to '{NO_ROW_CODES}'");
                let hint = format!("correct the request or the server{}", if batch_keys.is_some() { "" } else { &other });
                return Err(endpoint.refusal(&format!("a lookup in `{name}`"), &reply, &hint));
            }
        };

        let Some(body) = body.filter(|body| self.answer_bytes + body.len() <= ANSWER_BYTES_MAX) else {
            let message =
                format!("responses for `{name}` exceed {RESPONSE_BYTES_MAX} bytes each, or {ANSWER_BYTES_MAX} bytes together");
            let batches = batch_keys.map(|_| format!(" and '{LOOKUP_BATCH}'")).unwrap_or_default();
            let hint = format!("have the server return fewer rows or fields, or lower '{LOOKUP_CONCURRENCY}'{batches}");
            return Err(Diagnostic::new(Code::LookupTooLarge, message).hint(hint));
        };

        self.answer_bytes += body.len();
        self.answers.push(Answer { keys: call.keys, body });
        Ok(())
    }
}
