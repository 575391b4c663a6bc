//! Recent answers of a lookup table, bounded in rows, bytes and age. Eviction uses CLOCK: oldest first, unless recently used.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use tiderace_storage::Shard;

use super::disk_cache::DiskCache;
use crate::connect::lookup::{CacheLimits, Caching, LookupOptions};
use crate::error::{Code, Diagnostic, Result};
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
    disk: Option<DiskCache>,
}

/// An entry's size in rows and bytes.
fn size(key: &[u8], rows: &Rows) -> (usize, usize) {
    (rows.len().max(1), ANSWER_BYTES + key.len() + rows.byte_len() + rows.len() * ROW_BYTES)
}

impl Cache {
    fn new(limits: CacheLimits, disk: Option<DiskCache>) -> Self {
        Self { limits, disk, bytes_max: 0, answers: HashMap::new(), order: VecDeque::new(), rows: 0, bytes: 0 }
    }

    pub(super) fn get(&mut self, key: &[u8], now: Instant) -> Option<&Rows> {
        if let Some((rows, [written, used])) =
            self.disk.as_mut().filter(|_| !self.answers.contains_key(key)).and_then(|disk| disk.take(key))
        {
            self.trim();
            self.insert(key, Answer { rows, written, used, is_spared: false });
        }

        let answer = self.answers.get_mut(key)?;
        let is_over = |since: Instant, limit: Option<Duration>| limit.is_some_and(|limit| now - since >= limit);
        if is_over(answer.written, self.limits.after_write) || is_over(answer.used, self.limits.after_access) {
            return None;
        }

        answer.used = now;
        answer.is_spared = true;
        Some(&answer.rows)
    }

    /// Caches the answer to a key that [`Self::get`] missed.
    pub(super) fn put(&mut self, key: &[u8], rows: Rows, now: Instant) {
        let (count, bytes) = size(key, &rows);
        if (rows.is_empty() && !self.limits.keeps_missing) || count > self.limits.rows_max || bytes > self.bytes_max {
            return;
        }
        self.insert(key, Answer { rows, written: now, used: now, is_spared: false });
        self.trim();
    }

    fn insert(&mut self, key: &[u8], answer: Answer) {
        let (count, bytes) = size(key, &answer.rows);
        self.rows += count;
        self.bytes += bytes;
        let shared: Arc<[u8]> = key.into();
        match self.answers.insert(shared.clone(), answer) {
            Some(expired) => self.release(key, &expired),
            None => self.order.push_back(shared),
        }
    }

    fn trim(&mut self) {
        while (self.rows > self.limits.rows_max || self.bytes + self.trim_disk() > self.bytes_max)
            && let Some(oldest) = self.order.pop_front()
        {
            if self.answers.get_mut(&oldest).is_some_and(|answer| std::mem::take(&mut answer.is_spared)) {
                self.order.push_back(oldest);
            } else if let Some(answer) = self.answers.remove(&oldest) {
                if let Some(disk) = &mut self.disk {
                    disk.put(&oldest, &answer.rows, [answer.written, answer.used]);
                }
                self.release(&oldest, &answer);
            }
        }
    }

    /// Returns the memory that the answers on disk still take.
    fn trim_disk(&mut self) -> usize {
        let Some(disk) = &mut self.disk else { return 0 };
        disk.trim(self.bytes_max / 4 * 3);
        disk.memory_bytes()
    }

    fn release(&mut self, key: &[u8], answer: &Answer) {
        let (count, bytes) = size(key, &answer.rows);
        self.rows -= count;
        self.bytes -= bytes;
    }
}

/// The cache of one core's connections. It uses the memory left over by state, and shrinks as state grows.
pub(super) struct SharedCache {
    cache: Mutex<Cache>,
    bytes_max: usize,
    room_bytes: AtomicUsize,
}

impl SharedCache {
    pub(super) fn of(options: LookupOptions) -> Result<Option<Arc<Self>>> {
        let Caching::Partial(limits) = options.cache else { return Ok(None) };
        let disk = (options.disk_bytes_max > 0).then(|| DiskCache::new(options.disk_bytes_max)).transpose().map_err(|error| {
            Diagnostic::new(Code::WorkDirectory, format!("cannot create the file of a lookup cache: {error}"))
                .hint("set TMPDIR to a writable directory")
        })?;

        Ok(Some(Arc::new(Self {
            cache: Mutex::new(Cache::new(limits, disk)),
            bytes_max: options.bytes_max,
            room_bytes: AtomicUsize::new(0),
        })))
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
