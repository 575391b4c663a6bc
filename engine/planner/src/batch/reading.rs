//! Progress and cancellation of a batch query.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::connect::Rejected;
use crate::error::{Code, Diagnostic};

/// A query's progress counters and cancellation flag.
#[derive(Debug, Default)]
pub struct Reading {
    is_stopped: AtomicBool,
    rows: AtomicU64,
    bytes: AtomicU64,
    bytes_total: AtomicU64,
    left_out: Mutex<BTreeMap<Code, u64>>,
    /// A file whose later rows don't match the schema inferred from its start.
    misjudged: Mutex<Option<String>>,
    /// The FROM item that finds all columns of a file whose sample may lack some.
    full_scan: Mutex<Option<String>>,
}

impl Reading {
    /// Requests cancellation. The query then fails with an error.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    /// Whether the query was cancelled.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// The error of a cancelled query.
    pub(crate) fn stopped() -> Diagnostic {
        Diagnostic::new(Code::Internal, "the query was cancelled")
    }

    /// Rows that were read so far.
    pub fn rows(&self) -> u64 {
        self.rows.load(Ordering::Relaxed)
    }

    /// The bytes read so far, and the known total.
    pub fn bytes(&self) -> (u64, u64) {
        (self.bytes.load(Ordering::Relaxed), self.bytes_total.load(Ordering::Relaxed))
    }

    /// How many records were skipped, by cause: `'on_error' = 'skip'`.
    pub fn left_out(&self) -> BTreeMap<Code, u64> {
        self.left_out.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn add(&self, rows: u64, bytes: u64) {
        self.rows.fetch_add(rows, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn expect(&self, bytes: u64) {
        self.bytes_total.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn leave_out(&self, rejected: &[Rejected]) {
        let mut left_out = self.left_out.lock().unwrap_or_else(PoisonError::into_inner);
        for bad in rejected {
            *left_out.entry(bad.code).or_default() += 1;
        }
    }

    pub(crate) fn suggest_full_scan(&self, item: &str) {
        *self.full_scan.lock().unwrap_or_else(PoisonError::into_inner) = Some(item.to_owned());
    }

    /// Adds the notes of schema inference to a planning error, since they often name its cause.
    pub(crate) fn explained(&self, mut error: Diagnostic, notes: &[String]) -> Diagnostic {
        let item = self.full_scan.lock().unwrap_or_else(PoisonError::into_inner).take();
        let item = item.filter(|_| error.code == Code::UnknownColumn);
        let full_scan =
            item.map(|item| format!("the columns were inferred from a sample; to scan the whole file, use FROM {item}"));
        let lines: Vec<String> = notes.iter().cloned().chain(error.hint.take()).chain(full_scan).collect();
        if lines.is_empty() { error } else { error.hint(lines.join("\n")) }
    }

    pub(crate) fn misjudge(&self, path: &str) {
        *self.misjudged.lock().unwrap_or_else(PoisonError::into_inner) = Some(path.to_owned());
    }

    pub(crate) fn take_misjudged(&self) -> Option<String> {
        self.misjudged.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}
