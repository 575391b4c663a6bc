//! Imports that a process has fetched and loaded before their rescale, while rows still flowed.
//!
//! They are only a cache: a start fetches the blocks of the checkpoint that it has chosen, and skips those that it finds here.

use std::path::{Path, PathBuf};
use std::sync::Mutex;

use tiderace_base::sync::lock;
use tiderace_storage::ImportWriter;

use super::{Preloaded, Share};

#[derive(Debug, Default)]
pub(crate) struct Prefetched {
    /// By share, without a version.
    copies: Mutex<Vec<(Share, EarlyCopy)>>,
    /// By the folder of a complete import, until its core starts.
    loaded: Mutex<Vec<(PathBuf, Preloaded)>>,
}

/// An import that follows the newest checkpoint of a running core.
#[derive(Debug)]
pub(crate) struct EarlyCopy {
    pub writer: ImportWriter,
    /// `None` without the memory for it.
    pub loaded: Option<Preloaded>,
}

impl Prefetched {
    pub fn keep(&self, share: &Share, copy: EarlyCopy) {
        lock(&self.copies).push((share.of_newest(), copy));
    }

    /// The copy of the same records, from whichever version.
    pub fn take(&self, share: &Share) -> Option<EarlyCopy> {
        let share = share.of_newest();
        lock(&self.copies).extract_if(.., |(of, _)| *of == share).next().map(|(_, copy)| copy)
    }

    pub fn keep_loaded(&self, folder: &Path, loaded: Preloaded) {
        lock(&self.loaded).push((folder.to_owned(), loaded));
    }

    pub fn take_loaded(&self, folder: &Path) -> Option<Preloaded> {
        lock(&self.loaded).extract_if(.., |(of, _)| of == folder).last().map(|(_, loaded)| loaded)
    }

    pub fn used_bytes(&self) -> usize {
        lock(&self.copies).iter().filter_map(|(_, copy)| copy.loaded.as_ref()).map(Preloaded::used_bytes).sum()
    }

    pub fn clear_copies(&self) {
        lock(&self.copies).clear();
    }

    pub fn clear(&self) {
        self.clear_copies();
        lock(&self.loaded).clear();
    }
}
