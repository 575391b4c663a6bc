//! Which views are copied, and how their memory is divided.

use std::collections::BTreeSet;
use std::path::PathBuf;

const HISTORY_BYTES_MAX: usize = 64 << 20;

/// How views are served.
#[derive(Clone, Debug)]
pub struct Options {
    memory_bytes: usize,
    only: Option<BTreeSet<String>>,
    pub(crate) spill_folder: Option<PathBuf>,
    pub(crate) log_folder: Option<PathBuf>,
}

impl Options {
    /// Serves all views. Their rows and indexes may take a third of `memory_bytes`; the rest is for older versions, queries and
    /// subscriptions.
    #[must_use]
    pub fn new(memory_bytes: usize) -> Self {
        Self { memory_bytes, only: None, spill_folder: None, log_folder: None }
    }

    /// Copies only the views with exactly these names.
    #[must_use]
    pub fn only(self, names: impl IntoIterator<Item = String>) -> Self {
        Self { only: Some(names.into_iter().collect()), ..self }
    }

    /// Moves rows that don't fit the memory to a file without a name in this folder.
    #[must_use]
    pub fn spill_to(self, folder: PathBuf) -> Self {
        Self { spill_folder: Some(folder), ..self }
    }

    /// Keeps the history of views with committed subscribers in this folder, which must hold nothing else.
    #[must_use]
    pub fn keep_history_in(self, folder: Option<PathBuf>) -> Self {
        Self { log_folder: folder, ..self }
    }

    /// How much all runs may take before the rest of a run of this size goes to disk. Small runs are read and replaced most.
    pub(crate) fn resident_bytes(&self, run_bytes: usize) -> usize {
        self.memory_bytes / 16 * if run_bytes < self.memory_bytes / 64 { 6 } else { 5 }
    }

    pub(crate) fn copies(&self, view: &str) -> bool {
        self.only.as_ref().is_none_or(|names| names.contains(view))
    }

    /// The limit on the memory of the current rows and indexes, when fully merged. Blocks on disk still take some.
    pub(crate) fn merged_bytes(&self) -> usize {
        if self.spill_folder.is_some() { self.memory_bytes / 2 } else { self.rows_bytes() }
    }

    pub(crate) fn rows_bytes(&self) -> usize {
        self.memory_bytes / 3
    }

    /// The size at which they are fully merged. The gap to the limit keeps that from happening in every epoch.
    pub(crate) fn unmerged_bytes(&self) -> usize {
        self.merged_bytes() / 5 * 6
    }

    pub(crate) fn query_bytes(&self) -> usize {
        self.memory_bytes / 4
    }

    /// The limit on all versions and the history, above which readers lose old versions.
    pub(crate) fn store_bytes(&self) -> usize {
        self.memory_bytes - self.query_bytes()
    }

    pub(crate) fn history_bytes(&self) -> usize {
        HISTORY_BYTES_MAX.min(self.memory_bytes / 12)
    }
}
