//! Keeps the watermark from passing records that wait at the broker.
//!
//! An empty or idle partition doesn't hold the watermark, and the client fetches partitions in any order. So a reader delivers a
//! record only after a *survey* that began later than the record was written. A survey lists the partitions and their end offsets,
//! open transactions included; every partition with unread records then holds the watermark.

use std::collections::HashMap;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rdkafka::Offset;
use rdkafka::consumer::Consumer;

use super::assigner::{SharedState, is_local};
use super::offset::number;
use crate::client::{Client, Offsets, REQUEST};
use crate::connect::JobRun;
use crate::error::{Code, Result};
use crate::login::Login;
use crate::{ffi, lock};

/// The shortest time between two surveys.
const INTERVAL: Duration = Duration::from_millis(50);
/// How long all cores hold the watermark when a partition gets its first records, so that the core that reads it can take over.
const HANDOVER: Duration = Duration::from_secs(1);
/// The same with several workers, where the reader's worker may have yet to discover the partition.
const WORKER_HANDOVER: Duration = Duration::from_secs(4);

/// The handover starts when every local reader has seen the survey, or after this time: a reader may be blocked until the
/// watermark moves.
const BLOCKED_READER_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Survey {
    /// Surveys are counted from 1.
    pub sequence: u64,
    /// End offsets by partition number.
    pub ends: HashMap<u64, i64>,
    /// Those of the previous survey: records below them were written before this one began.
    pub earlier_ends: HashMap<u64, i64>,
    /// Why it is unknown which partitions have records. Rows then flow, and the watermark waits.
    pub failure: Option<String>,
    pub holds_watermark: bool,
}

#[derive(Default)]
struct State {
    latest: Arc<Survey>,
    begun: u64,
    /// By core, the latest survey that its reader has acted on.
    seen: HashMap<usize, u64>,
    is_requested: bool,
    is_closed: bool,
}

/// Connects the readers with the surveyor's thread.
#[derive(Default)]
pub struct Surveys {
    state: Mutex<State>,
    requested: Condvar,
    finished: Condvar,
}

impl Surveys {
    /// Returns the sequence number of a survey that begins after this call.
    pub fn request(&self) -> u64 {
        let mut state = lock(&self.state);
        if !std::mem::replace(&mut state.is_requested, true) {
            self.requested.notify_one();
        }
        state.begun + 1
    }

    /// The latest survey. Waits up to `timeout` for one that is newer than `known`.
    pub fn latest(&self, core: usize, known: u64, timeout: Duration) -> Arc<Survey> {
        let mut state = lock(&self.state);
        state.seen.insert(core, known);
        let waited = self.finished.wait_timeout_while(state, timeout, |state| state.latest.sequence == known);
        waited.unwrap_or_else(PoisonError::into_inner).0.latest.clone()
    }

    /// Called when a core's reader has finished.
    pub fn leave(&self, core: usize) {
        lock(&self.state).seen.remove(&core);
    }

    pub fn close(&self) {
        lock(&self.state).is_closed = true;
        self.requested.notify_one();
    }

    /// Waits for a request; `None` when the run has ended.
    fn begin(&self) -> Option<u64> {
        let waited = self.requested.wait_while(lock(&self.state), |state| !state.is_requested && !state.is_closed);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        state.is_requested = false;
        state.begun += 1;
        (!state.is_closed).then_some(state.begun)
    }
}

pub struct Surveyor {
    shared: Arc<SharedState>,
    login: Arc<Login>,
    run: JobRun,
    discovers: bool,
    /// Created on first use. The readers' client would answer only after its pending fetch, and hides open transactions.
    client: Option<Arc<Client>>,
    /// By partition number, the offset at which it is empty; `i64::MAX` once it has had records.
    empty_at: HashMap<u64, i64>,
    /// The survey that last found a reason to hold the watermark, until all readers have seen it; and when it began.
    unseen: Option<(u64, Instant)>,
    hold_until: Option<Instant>,
    has_filled: bool,
}

impl Surveyor {
    pub fn new(shared: Arc<SharedState>, login: Arc<Login>, run: JobRun, discovers: bool) -> Self {
        Self {
            shared,
            login,
            run,
            discovers,
            client: None,
            empty_at: HashMap::new(),
            unseen: None,
            hold_until: None,
            has_filled: false,
        }
    }

    pub fn serve(mut self) {
        let mut earlier_ends = HashMap::new();
        while let Some(sequence) = self.shared.surveys.begin() {
            let (began, was_connected) = (Instant::now(), self.client.is_some());
            let (ends, failure) = self.survey().unwrap_or_else(|error| (earlier_ends.clone(), Some(error.message)));
            if std::mem::take(&mut self.has_filled) && self.shared.cores > 1 || failure.is_some() {
                self.unseen = Some((sequence, began));
            }
            let holds_watermark = self.holds_watermark();
            let earlier_ends = std::mem::replace(&mut earlier_ends, ends.clone());
            lock(&self.shared.surveys.state).latest = Arc::new(Survey { sequence, ends, earlier_ends, failure, holds_watermark });
            self.shared.surveys.finished.notify_all();
            // Slow brokers and large topics are asked less often.
            std::thread::sleep(if was_connected { began.elapsed().clamp(INTERVAL, HANDOVER / 2) } else { INTERVAL });
        }
    }

    fn holds_watermark(&mut self) -> bool {
        let now = Instant::now();
        if let Some((sequence, since)) = self.unseen {
            self.hold_until = Some(now + if self.run.workers() > 1 { WORKER_HANDOVER } else { HANDOVER });
            let is_seen = lock(&self.shared.surveys.state).seen.values().all(|seen| *seen >= sequence);
            self.unseen.take_if(|_| is_seen || now - since >= BLOCKED_READER_TIMEOUT);
        }
        self.hold_until.is_some_and(|until| now < until)
    }

    /// The end offsets, and a description of a partition that has records but no reader yet.
    fn survey(&mut self) -> Result<(HashMap<u64, i64>, Option<String>)> {
        let client = match &self.client {
            Some(client) => client.clone(),
            None => self.client.insert(Client::without_group(&self.login, &self.run)?).clone(),
        };
        let failed = |error| client.context().explain(&error, "the end offsets of the table's topics", Code::SourceUnavailable);
        let topics = lock(&self.shared.assignment).topics.clone();
        let mut partitions = Vec::new();
        for topic in ffi::describe(&client, &topics, REQUEST).map_err(failed)? {
            if !self.empty_at.contains_key(&number(&topic.name, topic.partitions - 1)) {
                // The client needs the leaders of new partitions.
                client.consumer.fetch_metadata(Some(&topic.name), REQUEST).map_err(failed)?;
            }
            partitions.extend((0..topic.partitions).map(|at| (topic.name.clone(), at)));
        }
        let is_first = self.empty_at.is_empty();
        let lows = if is_first { client.offsets(&partitions, Offset::Beginning).map_err(failed)? } else { Offsets::new() };
        let highs = client.offsets(&partitions, Offset::End).map_err(failed)?;
        let splits = lock(&self.shared.assignment).splits.clone();
        let splits: HashMap<_, _> = splits.iter().map(|split| (split.start.number(), split)).collect();
        let (mut ends, mut unassigned) = (HashMap::new(), None);
        for (key, end) in highs {
            let (number, low) = (number(&key.0, key.1), lows.get(&key).copied().unwrap_or(0));
            let empty_at = self.empty_at.entry(number).or_insert_with(|| match splits.get(&number).filter(|_| is_first) {
                Some(split) if split.has_records || split.start.offset < split.first_high => i64::MAX,
                Some(split) => split.start.offset,
                None => low,
            });
            if end > *empty_at {
                (*empty_at, self.has_filled) = (i64::MAX, true);
            }
            if self.discovers && end > 0 && !splits.contains_key(&number) && is_local(&self.run, number) {
                unassigned = Some(format!("the assignment of new partition {}/{}", key.0, key.1));
            }
            ends.insert(number, end);
        }

        if unassigned.is_some() {
            self.shared.wake_assigner();
        }
        Ok((ends, unassigned))
    }
}
