//! Synchronisation primitives. `tests/interleavings` replaces this module by a scheduler's own.

pub(crate) use std::sync::{Arc, Condvar, Mutex, MutexGuard};
pub(crate) use std::thread;
