//! Synchronisation primitives. `tests/interleavings` replaces this module by a scheduler's own.

pub(crate) use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
pub(crate) use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
pub(crate) use std::thread;
