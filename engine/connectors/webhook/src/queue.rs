//! Puts the requests of one run in order, and passes them to the logs and then to the reader.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tiderace_base::error::{Diagnostic, Result};
use tiderace_connect::connect::{ConnectorStatus, Rejected};
use tiderace_connect::format::Decoded;
use tokio::sync::watch;

use crate::keys::Keys;
use crate::options::LOG_SIZE;
use crate::record::{Receipt, RequestRecord};
use crate::{lock, now_us};

/// The wait for the first checkpoint is reported only if it takes longer than this.
const USUAL_START: Duration = Duration::from_secs(3);

/// Each limit may be exceeded by one request, so that no request is too large to ever fit.
pub(crate) struct Limits {
    pub memory_bytes: usize,
    /// `None` without a log: requests then count as durable at once.
    pub log: Option<LogLimits>,
}

pub(crate) struct LogLimits {
    pub bytes_max: u64,
    /// How many more bytes the log's volume takes.
    pub free_bytes: Box<dyn Fn() -> u64 + Send + Sync>,
}

/// What earlier runs have left.
pub(crate) struct Recovered {
    pub next: u64,
    pub time_us: i64,
    pub log_bytes: u64,
    pub keys: Keys,
}

impl Recovered {
    pub fn new(keys: Keys) -> Self {
        Self { next: 0, time_us: 0, log_bytes: 0, keys }
    }
}

pub(crate) struct Request {
    pub record: RequestRecord,
    pub decoded: Decoded,
}

impl Request {
    fn memory_bytes(&self) -> usize {
        let rejected = self.decoded.rejected.iter().map(|bad| size_of::<Rejected>() + bad.message.len() + bad.raw.len());
        self.record.charged_bytes() + self.decoded.rows.get_array_memory_size() + rejected.sum::<usize>()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Accepted {
    pub receipt: Receipt,
    pub is_duplicate: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    NotRunning,
    JobBehind,
    LogFull,
    VolumeFull,
    KeyReused,
}

/// Phases only advance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Starting,
    Open,
    Closed,
    Failed,
}

#[derive(Clone, Copy)]
struct Progress {
    phase: Phase,
    /// All requests before this one are on disk.
    durable: u64,
}

pub(crate) struct Queue {
    limits: Limits,
    created: Instant,
    state: Mutex<State>,
    /// Changed only while `state` is locked.
    progress: watch::Sender<Progress>,
    writable: Condvar,
    readable: Condvar,
}

struct State {
    next: u64,
    time_us: i64,
    keys: Keys,
    unwritten: Vec<RequestRecord>,
    /// The first request of each group that is being written.
    writing: BTreeSet<u64>,
    /// Each with the memory that it takes.
    unread: VecDeque<(Request, usize)>,
    memory_bytes: usize,
    log_bytes: u64,
    failure: Option<Diagnostic>,
}

impl Queue {
    pub fn new(limits: Limits, Recovered { next, time_us, log_bytes, keys }: Recovered) -> Self {
        let state = State {
            next,
            time_us,
            keys,
            unwritten: Vec::new(),
            writing: BTreeSet::new(),
            unread: VecDeque::new(),
            memory_bytes: 0,
            log_bytes,
            failure: None,
        };

        let progress = watch::Sender::new(Progress { phase: Phase::Starting, durable: next });
        Self {
            limits,
            created: Instant::now(),
            state: Mutex::new(state),
            progress,
            writable: Condvar::new(),
            readable: Condvar::new(),
        }
    }

    pub fn open(&self) {
        self.enter(Phase::Open);
    }

    /// Refuses new requests. Those that were accepted are still written, acknowledged and read.
    pub fn close(&self) {
        self.enter(Phase::Closed);
    }

    pub fn fail(&self, failure: Diagnostic) {
        lock(&self.state).failure.get_or_insert(failure);
        self.enter(Phase::Failed);
    }

    /// Waits until the run accepts requests, or has ended.
    pub async fn started(&self) {
        // This cannot fail, because `self` holds the sender.
        drop(self.progress.subscribe().wait_for(|now| now.phase > Phase::Starting).await);
    }

    /// Gives a request its sequence number and arrival time. It may be acknowledged after [`Self::durable`].
    pub fn submit(&self, mut request: Request) -> Result<Accepted, Refusal> {
        let memory_bytes = request.memory_bytes();
        let now_us = now_us();
        let mut state = lock(&self.state);
        if self.progress().phase != Phase::Open {
            return Err(Refusal::NotRunning);
        }

        let key = request.record.receipt.key;
        if let Some(receipt) = key.and_then(|key| state.keys.get(key, now_us)) {
            return if receipt.key == key { Ok(Accepted { receipt, is_duplicate: true }) } else { Err(Refusal::KeyReused) };
        }

        self.check_room(&state)?;
        // Arrival times never decrease, so they can be an event time without a delay.
        let receipt = Receipt { sequence: state.next, time_us: now_us.max(state.time_us), ..request.record.receipt };
        request.record.receipt = receipt;
        state.next = receipt.sequence + 1;
        state.time_us = receipt.time_us;
        state.keys.insert(receipt);

        if self.limits.log.is_some() {
            state.log_bytes += request.record.charged_bytes() as u64;
            state.unwritten.push(request.record.clone());
            self.writable.notify_one();
        } else {
            self.publish(&state);
        }

        state.memory_bytes += memory_bytes;
        state.unread.push_back((request, memory_bytes));
        Ok(Accepted { receipt, is_duplicate: false })
    }

    /// Waits until a request and all before it are on disk; `false` if a write has failed.
    pub async fn durable(&self, sequence: u64) -> bool {
        let mut progress = self.progress.subscribe();
        let reached = progress.wait_for(|now| now.durable > sequence || now.phase == Phase::Failed).await;
        reached.is_ok_and(|now| now.durable > sequence)
    }

    /// Waits for requests to write, and takes all of them. `None` once the run has ended.
    pub fn take_group(&self) -> Option<Vec<RequestRecord>> {
        let waits = |state: &mut State| state.unwritten.is_empty() && self.progress().phase < Phase::Closed;
        let mut state = self.writable.wait_while(lock(&self.state), waits).unwrap_or_else(PoisonError::into_inner);
        let group = std::mem::take(&mut state.unwritten);
        state.writing.insert(group.first()?.receipt.sequence);
        Some(group)
    }

    /// Reports that a group from [`Self::take_group`] is on disk.
    pub fn written(&self, group: &[RequestRecord]) {
        let mut state = lock(&self.state);
        state.writing.remove(&group[0].receipt.sequence);
        self.publish(&state);
    }

    /// Takes the next request, if it is durable within `timeout`.
    pub fn read(&self, timeout: Duration) -> Result<Option<Request>> {
        let is_ready =
            |state: &State| state.unread.front().is_some_and(|(next, _)| next.record.receipt.sequence < self.progress().durable);
        let waits = |state: &mut State| state.failure.is_none() && !is_ready(state);
        let (mut state, _) =
            self.readable.wait_timeout_while(lock(&self.state), timeout, waits).unwrap_or_else(PoisonError::into_inner);
        state.failure.clone().map_or(Ok(()), Err)?;

        let next = if is_ready(&state) { state.unread.pop_front() } else { None };
        Ok(next.map(|(request, memory_bytes)| {
            state.memory_bytes -= memory_bytes;
            request
        }))
    }

    /// Whether every request of this run was read, and no more will be accepted.
    pub fn is_drained(&self) -> bool {
        let state = lock(&self.state);
        state.unread.is_empty() && self.progress().phase == Phase::Closed
    }

    pub fn with_keys<T>(&self, read: impl FnOnce(&Keys) -> T) -> T {
        read(&lock(&self.state).keys)
    }

    /// Reports that the logs no longer need this many bytes.
    pub fn released(&self, bytes: u64) {
        lock(&self.state).log_bytes -= bytes;
    }

    pub fn status(&self) -> ConnectorStatus {
        let state = lock(&self.state);
        let waits_for = match (self.progress().phase, self.check_room(&state)) {
            (Phase::Starting, _) if self.created.elapsed() > USUAL_START => {
                Some("the first checkpoint, before it accepts requests".to_owned())
            }
            (_, Err(Refusal::LogFull)) => Some(format!("a checkpoint, because its log has reached '{LOG_SIZE}'")),
            (_, Err(Refusal::VolumeFull)) => Some("a checkpoint, because its log has half of the volume's space".to_owned()),
            _ => None,
        };

        let behind = state.unread.iter().map(|(request, _)| request.record.receipt.rows as u64).sum();
        ConnectorStatus { behind: Some(behind), waits_for, counts: Vec::new() }
    }

    fn progress(&self) -> Progress {
        *self.progress.borrow()
    }

    fn check_room(&self, state: &State) -> Result<(), Refusal> {
        match &self.limits.log {
            Some(log) if state.log_bytes >= log.bytes_max => return Err(Refusal::LogFull),
            // The other half of the space is for the checkpoint that frees the log.
            Some(log) if state.log_bytes > (log.free_bytes)() => return Err(Refusal::VolumeFull),
            _ => {}
        }
        if state.memory_bytes > self.limits.memory_bytes { Err(Refusal::JobBehind) } else { Ok(()) }
    }

    fn enter(&self, phase: Phase) {
        let _state = lock(&self.state);
        self.progress.send_modify(|now| now.phase = now.phase.max(phase));
        self.writable.notify_all();
        self.readable.notify_all();
    }

    fn publish(&self, state: &State) {
        let unwritten = state.unwritten.first().map_or(state.next, |record| record.receipt.sequence);
        self.progress.send_modify(|now| now.durable = state.writing.first().copied().unwrap_or(unwritten));
        self.readable.notify_one();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use arrow::array::RecordBatch;
    use arrow::datatypes::Schema;
    use tiderace_base::batch::Weights;

    use super::*;
    use crate::keys::KeyLimits;

    fn queue(memory_bytes: usize, free_bytes: u64) -> Queue {
        let keys = Keys::new(KeyLimits { retention_us: i64::MAX, count_max: 1 });
        let log = LogLimits { bytes_max: u64::MAX, free_bytes: Box::new(move || free_bytes) };
        let queue = Queue::new(Limits { memory_bytes, log: Some(log) }, Recovered::new(keys));
        assert_eq!(submit(&queue), Err(Refusal::NotRunning));
        queue.open();
        queue
    }

    fn submit(queue: &Queue) -> Result<u64, Refusal> {
        let rows = RecordBatch::new_empty(Schema::empty().into());
        let decoded = Decoded { rows, weights: Weights::Ones(0), lines: Vec::new(), rejected: Vec::new() };
        queue.submit(Request { record: RequestRecord::default(), decoded }).map(|accepted| accepted.receipt.sequence)
    }

    fn answer(queue: &Queue, sequence: u64) -> Poll<bool> {
        pin!(queue.durable(sequence)).poll(&mut Context::from_waker(Waker::noop()))
    }

    fn read(queue: &Queue) -> Vec<u64> {
        std::iter::from_fn(|| queue.read(Duration::ZERO).unwrap()).map(|request| request.record.receipt.sequence).collect()
    }

    #[test]
    fn a_request_is_acknowledged_and_read_only_when_all_before_it_are_written() {
        let queue = queue(usize::MAX, u64::MAX);
        let groups = [(); 3].map(|()| submit(&queue).map(|_| queue.take_group().unwrap()).unwrap());
        queue.written(&groups[1]);
        assert_eq!((answer(&queue, 1), read(&queue)), (Poll::Pending, vec![]));

        queue.written(&groups[0]);
        assert_eq!((answer(&queue, 1), read(&queue)), (Poll::Ready(true), vec![0, 1]));

        queue.fail(Diagnostic::internal("fdatasync failed"));
        assert_eq!((answer(&queue, 2), submit(&queue)), (Poll::Ready(false), Err(Refusal::NotRunning)));
        assert!(queue.read(Duration::ZERO).is_err());
    }

    #[test]
    fn a_log_that_outgrows_the_free_space_takes_no_request_until_a_checkpoint() {
        let bytes = RequestRecord::default().charged_bytes() as u64;
        let queue = queue(usize::MAX, bytes);
        assert_eq!([(); 3].map(|()| submit(&queue)), [Ok(0), Ok(1), Err(Refusal::VolumeFull)]);
        assert!(queue.status().waits_for.unwrap().contains("volume"));
        queue.released(2 * bytes);
        assert_eq!(submit(&queue), Ok(2));
    }

    #[test]
    fn unread_requests_hold_back_new_ones_and_a_stop() {
        let queue = queue(1, u64::MAX);
        assert_eq!([submit(&queue), submit(&queue)], [Ok(0), Err(Refusal::JobBehind)]);
        queue.written(&queue.take_group().unwrap());
        assert_eq!((read(&queue), submit(&queue)), (vec![0], Ok(1)));
        queue.close();
        queue.written(&queue.take_group().unwrap());
        assert_eq!((queue.is_drained(), read(&queue), queue.is_drained()), (false, vec![1], true));
    }
}
