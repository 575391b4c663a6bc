//! The records of a fenced sink, from its writers to the thread that [sends them](super::transactions). They count against the
//! queue's limit until readers can see them.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::Session;
use crate::client::ABORT_CHECK_INTERVAL;
use crate::error::{Diagnostic, Result};
use crate::{frame, lock};

/// A writer hands its records over when they reach this size.
const CHUNK_BYTES: usize = 256 << 10;

/// Consecutive records of one writer.
#[derive(Default)]
pub struct Chunk {
    bytes: Vec<u8>,
    records: u64,
}

impl Chunk {
    pub fn push(&mut self, output_record: &[u8]) {
        frame::push(&mut self.bytes, Some(output_record));
        self.records += 1;
    }

    pub fn is_full(&self) -> bool {
        self.bytes.len() >= CHUNK_BYTES
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.bytes.as_slice();
        std::iter::from_fn(move || frame::take(&mut rest)?)
    }
}

#[derive(Default)]
struct State {
    /// With the time of their arrival.
    waiting: VecDeque<(Chunk, Instant)>,
    /// Of all chunks that aren't confirmed.
    bytes: usize,
    /// Chunks are numbered from 1, and confirmed in order.
    accepted: u64,
    confirmed: u64,
    /// A writer waits until this chunk is confirmed.
    awaited: u64,
    failure: Option<Diagnostic>,
    is_closed: bool,
}

pub struct Queue {
    session: Arc<Session>,
    pub bytes_max: usize,
    state: Mutex<State>,
    changed: Condvar,
}

impl Queue {
    pub fn new(session: &Arc<Session>, bytes_max: usize) -> Self {
        Self { session: session.clone(), bytes_max, state: Mutex::default(), changed: Condvar::new() }
    }

    /// Takes a writer's records; blocks while the queue is full. Fails if sending has.
    pub fn put(&self, chunk: &mut Chunk) -> Result<()> {
        let mut state = self.wait_until(lock(&self.state), |state| chunk.records == 0 || state.bytes < self.bytes_max)?;
        if chunk.records > 0 {
            state.bytes += chunk.bytes.len();
            state.accepted += 1;
            // A copy has no spare capacity, and the writer keeps its buffer.
            let copy = Chunk { bytes: chunk.bytes.clone(), records: std::mem::take(&mut chunk.records) };
            state.waiting.push_back((copy, Instant::now()));
            chunk.bytes.clear();
            self.changed.notify_all();
        }

        Ok(())
    }

    /// Waits until all records that were put so far are confirmed.
    pub fn flush(&self) -> Result<()> {
        let mut state = lock(&self.state);
        let awaited = state.accepted;
        state.awaited = awaited;
        self.changed.notify_all();
        self.wait_until(state, |state| state.confirmed >= awaited).map(drop)
    }

    fn wait_until<'a>(&self, mut state: MutexGuard<'a, State>, is_so: impl Fn(&State) -> bool) -> Result<MutexGuard<'a, State>> {
        loop {
            state.failure.clone().map_or(Ok(()), Err)?;
            if is_so(&state) {
                return Ok(state);
            }
            self.session.check_abort()?;
            state = self.wait(state, ABORT_CHECK_INTERVAL);
        }
    }

    fn wait<'a>(&self, state: MutexGuard<'a, State>, time: Duration) -> MutexGuard<'a, State> {
        self.changed.wait_timeout(state, time).unwrap_or_else(PoisonError::into_inner).0
    }

    /// The chunks of the next transaction, about `bytes_max` at most. Waits up to `timeout` for one to arrive and `linger`, but
    /// returns early when a writer begins to wait. `None`: the queue is closed.
    pub fn take(&self, bytes_max: usize, linger: Duration, timeout: Duration) -> Option<Vec<Chunk>> {
        let mut state = lock(&self.state);
        let since = Instant::now();
        let was_pressed = self.presses(&state);
        loop {
            if state.is_closed {
                return None;
            }

            let is_pressed = self.presses(&state);
            let left = timeout.saturating_sub(since.elapsed());
            let lingers = state.waiting.front().map(|(_, arrived)| linger.saturating_sub(arrived.elapsed()));
            if lingers.is_some_and(|lingers| lingers.is_zero() || is_pressed) {
                break;
            }
            if left.is_zero() || is_pressed && !was_pressed {
                return Some(Vec::new());
            }

            state = self.wait(state, lingers.map_or(left, |lingers| lingers.min(left)));
        }

        let mut chunks = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some((chunk, _)) = state.waiting.pop_front()
        {
            bytes += chunk.bytes.len();
            chunks.push(chunk);
        }

        Some(chunks)
    }

    /// Whether a writer waits for a confirmation, or soon will.
    pub fn is_pressed(&self) -> bool {
        self.presses(&lock(&self.state))
    }

    fn presses(&self, state: &State) -> bool {
        state.awaited > state.confirmed || state.bytes >= self.bytes_max / 3
    }

    /// Puts chunks back that must be sent again.
    pub fn give_back(&self, chunks: Vec<Chunk>) {
        let mut state = lock(&self.state);
        let now = Instant::now();
        for chunk in chunks.into_iter().rev() {
            state.waiting.push_front((chunk, now));
        }
    }

    /// Frees the oldest chunks.
    pub fn confirm(&self, chunks: &[Chunk]) {
        self.session.unsent.fetch_sub(chunks.iter().map(|chunk| chunk.records).sum(), Relaxed);
        let mut state = lock(&self.state);
        state.bytes -= chunks.iter().map(|chunk| chunk.bytes.len()).sum::<usize>();
        state.confirmed += chunks.len() as u64;
        self.changed.notify_all();
    }

    pub fn fail(&self, failure: Diagnostic) {
        lock(&self.state).failure.get_or_insert(failure);
        self.changed.notify_all();
    }

    pub fn close(&self) {
        lock(&self.state).is_closed = true;
        self.changed.notify_all();
    }

    pub fn is_closed(&self) -> bool {
        lock(&self.state).is_closed
    }
}
