//! The queue between a program and its job. Both blocking threads and tasks of any async runtime can wait on it.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError, TryLockError};
use std::task::{Context, Waker};
use std::time::Duration;

/// How often a core tries to take the lock before it does something else. Others hold it for less than a microsecond.
const LOCK_TRIES_MAX: usize = 64;

/// A queue that wakes waiting threads and tasks when it changes.
#[derive(Debug)]
pub(super) struct Queue<T> {
    waiting: Mutex<Waiting<T>>,
    news: Condvar,
}

/// The state guarded by the lock. After changing it, pass the guard to [`Queue::tell`].
#[derive(Debug)]
pub(super) struct Waiting<T> {
    items: VecDeque<(T, usize)>,
    bytes: usize,
    /// No more items will ever be added.
    pub(super) is_closed: bool,
    /// No more items will be added until the next start.
    pub(super) is_stopped: bool,
    /// The consumer is gone.
    pub(super) is_abandoned: bool,
    wakers: Vec<Waker>,
    /// Threads in [`Queue::wait`]. Notifying is a system call even if there are none.
    sleepers: usize,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        let waiting = Waiting {
            items: VecDeque::new(),
            bytes: 0,
            is_closed: false,
            is_stopped: false,
            is_abandoned: false,
            wakers: Vec::new(),
            sleepers: 0,
        };
        Self { waiting: Mutex::new(waiting), news: Condvar::new() }
    }
}

impl<T> Queue<T> {
    pub(super) fn look(&self) -> MutexGuard<'_, Waiting<T>> {
        // Each change is a single call, so a panic elsewhere leaves the state consistent.
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Like [`Self::look`], for a core, which must not block. `None` while another thread holds the lock.
    pub(super) fn try_look(&self) -> Option<MutexGuard<'_, Waiting<T>>> {
        for _ in 0..LOCK_TRIES_MAX {
            match self.waiting.try_lock() {
                Ok(waiting) => return Some(waiting),
                Err(TryLockError::Poisoned(poisoned)) => return Some(poisoned.into_inner()),
                Err(TryLockError::WouldBlock) => std::hint::spin_loop(),
            }
        }
        None
    }

    /// Waits for a notification, at most for `patience`.
    pub(super) fn wait<'a>(&'a self, mut waiting: MutexGuard<'a, Waiting<T>>, patience: Duration) -> MutexGuard<'a, Waiting<T>> {
        waiting.sleepers += 1;
        let mut waiting = self.news.wait_timeout(waiting, patience).unwrap_or_else(PoisonError::into_inner).0;
        waiting.sleepers -= 1;
        waiting
    }

    /// Wakes all waiters.
    pub(super) fn tell(&self, mut waiting: MutexGuard<'_, Waiting<T>>) {
        let wakers = std::mem::take(&mut waiting.wakers);
        let has_sleepers = waiting.sleepers > 0;
        drop(waiting);
        if has_sleepers {
            self.news.notify_all();
        }

        for waker in wakers {
            waker.wake();
        }
    }
}

impl<T> Waiting<T> {
    pub(super) fn put(&mut self, item: T, bytes: usize) {
        self.bytes += bytes;
        self.items.push_back((item, bytes));
    }

    pub(super) fn take(&mut self) -> Option<T> {
        let (item, bytes) = self.items.pop_front()?;
        self.bytes -= bytes;
        Some(item)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Whether another item is accepted. True while fewer than `bytes_max` bytes are queued, so that an item of any size can
    /// enter.
    pub(super) fn has_capacity(&self, bytes_max: usize) -> bool {
        self.bytes < bytes_max
    }

    /// Whether no more items will be added.
    pub(super) fn is_over(&self) -> bool {
        self.is_closed || self.is_stopped || self.is_abandoned
    }

    /// Registers a task's waker.
    pub(super) fn remember(&mut self, cx: &Context<'_>) {
        if !self.wakers.iter().any(|waker| waker.will_wake(cx.waker())) {
            self.wakers.push(cx.waker().clone());
        }
    }

    /// Marks the consumer as gone and discards the queued items.
    pub(super) fn abandon(&mut self) {
        self.is_abandoned = true;
        self.items.clear();
        self.bytes = 0;
    }
}
