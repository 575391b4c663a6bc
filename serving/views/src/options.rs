//! Which views are copied, and how their memory is divided.

use std::collections::BTreeSet;

const HISTORY_BYTES_MAX: usize = 64 << 20;

/// How views are served.
#[derive(Clone, Debug)]
pub struct Options {
    memory_bytes: usize,
    only: Option<BTreeSet<String>>,
}

impl Options {
    /// Serves all views. Their rows and indexes may take a third of `memory_bytes`; the rest is for older versions, queries and
    /// subscriptions.
    #[must_use]
    pub fn new(memory_bytes: usize) -> Self {
        Self { memory_bytes, only: None }
    }

    /// Copies only the views with exactly these names.
    #[must_use]
    pub fn only(self, names: impl IntoIterator<Item = String>) -> Self {
        Self { only: Some(names.into_iter().collect()), ..self }
    }

    pub(crate) fn copies(&self, view: &str) -> bool {
        self.only.as_ref().is_none_or(|names| names.contains(view))
    }

    /// The limit on the current rows and indexes, when fully merged.
    pub(crate) fn rows_bytes(&self) -> usize {
        self.memory_bytes / 3
    }

    /// The size at which they are fully merged. The gap to the limit keeps that from happening in every epoch.
    pub(crate) fn unmerged_bytes(&self) -> usize {
        self.memory_bytes / 5 * 2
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
