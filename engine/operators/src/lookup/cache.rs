//! Recent answers of a lookup table, bounded in rows, bytes and age. Eviction uses CLOCK: oldest first, unless recently used.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use tiderace_storage::Shard;

use crate::connect::lookup::{CacheLimits, Caching, LookupOptions};
use crate::state::Rows;

/// Approximate overhead per answer and per row.
const ANSWER_BYTES: usize = 192;
const ROW_BYTES: usize = 8;

struct Answer {
    rows: Rows,
    written: Instant,
    used: Instant,
    is_spared: bool,
}

/// A cache of lookup results by key.
pub(super) struct Cache {
    limits: CacheLimits,
    bytes_max: usize,
    answers: HashMap<Arc<[u8]>, Answer>,
    /// Each key of `answers` once.
    order: VecDeque<Arc<[u8]>>,
    rows: usize,
    bytes: usize,
}

/// An entry's size in rows and bytes.
fn size(key: &[u8], rows: &Rows) -> (usize, usize) {
    (rows.len().max(1), ANSWER_BYTES + key.len() + rows.byte_len() + rows.len() * ROW_BYTES)
}

impl Cache {
    fn new(limits: CacheLimits, bytes_max: usize) -> Self {
        Self { limits, bytes_max, answers: HashMap::new(), order: VecDeque::new(), rows: 0, bytes: 0 }
    }

    pub(super) fn get(&mut self, key: &[u8], now: Instant) -> Option<&Rows> {
        let answer = self.answers.get_mut(key)?;
        let is_over = |since: Instant, limit: Option<Duration>| limit.is_some_and(|limit| now - since >= limit);
        if is_over(answer.written, self.limits.after_write) || is_over(answer.used, self.limits.after_access) {
            return None;
        }
        (answer.used, answer.is_spared) = (now, true);
        Some(&answer.rows)
    }

    /// Caches the answer to a key that [`Self::get`] missed.
    pub(super) fn put(&mut self, key: &[u8], rows: Rows, now: Instant) {
        let (count, bytes) = size(key, &rows);
        if (rows.is_empty() && !self.limits.keeps_missing) || count > self.limits.rows_max || bytes > self.bytes_max {
            return;
        }
        (self.rows, self.bytes) = (self.rows + count, self.bytes + bytes);
        let shared: Arc<[u8]> = key.into();
        match self.answers.insert(shared.clone(), Answer { rows, written: now, used: now, is_spared: false }) {
            Some(expired) => self.release(key, &expired),
            None => self.order.push_back(shared),
        }
        self.trim();
    }

    fn trim(&mut self) {
        while (self.rows > self.limits.rows_max || self.bytes > self.bytes_max)
            && let Some(oldest) = self.order.pop_front()
        {
            if self.answers.get_mut(&oldest).is_some_and(|answer| std::mem::take(&mut answer.is_spared)) {
                self.order.push_back(oldest);
            } else if let Some(answer) = self.answers.remove(&oldest) {
                self.release(&oldest, &answer);
            }
        }
    }

    fn release(&mut self, key: &[u8], answer: &Answer) {
        let (count, bytes) = size(key, &answer.rows);
        (self.rows, self.bytes) = (self.rows - count, self.bytes - bytes);
    }
}

/// The cache of one core's connections. It uses the memory left over by state, and shrinks as state grows.
pub(super) struct SharedCache {
    cache: Mutex<Cache>,
    bytes_max: usize,
    room_bytes: AtomicUsize,
}

impl SharedCache {
    pub(super) fn of(options: LookupOptions) -> Option<Arc<Self>> {
        let Caching::Partial(limits) = options.cache else { return None };
        Some(Arc::new(Self {
            cache: Mutex::new(Cache::new(limits, 0)),
            bytes_max: options.bytes_max,
            room_bytes: AtomicUsize::new(0),
        }))
    }

    /// Called by the core. Leaves half of the free memory for queues and new state.
    pub(super) fn fit_beside(&self, shard: &Shard) {
        self.room_bytes.store(shard.budget_bytes().saturating_sub(shard.used_bytes()) / 2, Ordering::Relaxed);
    }

    /// Called by the lookup threads.
    pub(super) fn lock(&self) -> MutexGuard<'_, Cache> {
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        cache.bytes_max = self.bytes_max.min(self.room_bytes.load(Ordering::Relaxed));
        cache.trim();
        cache
    }
}
