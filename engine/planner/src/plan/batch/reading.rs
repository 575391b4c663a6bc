//! How far a question is with its files, for whoever waits for the answer.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::connect::Rejected;
use crate::error::{Code, Diagnostic};

/// Counts of one question, and the way to end it.
#[derive(Debug, Default)]
pub struct Reading {
    is_stopped: AtomicBool,
    rows: AtomicU64,
    bytes: AtomicU64,
    bytes_total: AtomicU64,
    left_out: Mutex<BTreeMap<Code, u64>>,
    /// The file whose columns were found by its start, and are others further on.
    misjudged: Mutex<Option<String>>,
}

impl Reading {
    /// Ends the question soon: its answer is an error then.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    /// Whether it was ended.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// The error of a question that was ended.
    pub(super) fn stopped() -> Diagnostic {
        Diagnostic::new(Code::Internal, "the question was given up")
    }

    /// Rows that were read so far.
    pub fn rows(&self) -> u64 {
        self.rows.load(Ordering::Relaxed)
    }

    /// Bytes that were read so far, and those that there are as far as it is known.
    pub fn bytes(&self) -> (u64, u64) {
        (self.bytes.load(Ordering::Relaxed), self.bytes_total.load(Ordering::Relaxed))
    }

    /// How many records were left out, by cause: `'on_error' = 'skip'`.
    pub fn left_out(&self) -> BTreeMap<Code, u64> {
        self.left_out.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn add(&self, rows: u64, bytes: u64) {
        self.rows.fetch_add(rows, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn expect(&self, bytes: u64) {
        self.bytes_total.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn leave_out(&self, rejected: &[Rejected]) {
        let mut left_out = self.left_out.lock().unwrap_or_else(PoisonError::into_inner);
        rejected.iter().for_each(|bad| *left_out.entry(bad.code).or_default() += 1);
    }

    pub(super) fn misjudge(&self, path: &str) {
        *self.misjudged.lock().unwrap_or_else(PoisonError::into_inner) = Some(path.to_owned());
    }

    pub(super) fn take_misjudged(&self) -> Option<String> {
        self.misjudged.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}
