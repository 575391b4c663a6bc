//! All served views at the end of one epoch.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use arrow::array::RecordBatch;
use tiderace_base::error::Result;
use tiderace_base::key::{Keys, hash};

use super::block::Entry;
use super::levels::Levels;
use super::order::Order;
use super::run::Run;
use super::space::Space;

/// Which version a reader sees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Read {
    /// The last epoch that all views have finished. A crash can undo it.
    #[default]
    Latest,
    /// The last complete checkpoint.
    Committed,
}

/// A pinned version. The default has no views.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub(crate) version: Option<Arc<Version>>,
    /// The epoch, or for a committed read the checkpoint.
    pub(crate) time: u64,
}

impl Snapshot {
    pub(crate) fn epoch(&self) -> u64 {
        self.version.as_ref().map_or(0, |version| version.epoch)
    }

    pub(crate) fn content(&self, view: usize) -> Option<Arc<Content>> {
        self.version.as_ref()?.views().get(view)?.clone()
    }
}

#[derive(Debug)]
pub(crate) struct Version {
    pub created: Instant,
    epoch: u64,
    views: Mutex<Vec<Option<Arc<Content>>>>,
}

impl Version {
    pub fn new(views: Vec<Option<Arc<Content>>>, epoch: u64) -> Self {
        Self { created: Instant::now(), epoch, views: Mutex::new(views) }
    }

    /// The writer may remove a view's content to free memory, but never changes it.
    pub fn views(&self) -> MutexGuard<'_, Vec<Option<Arc<Content>>>> {
        self.views.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The rows of a view, or changes to them.
#[derive(Clone, Debug)]
pub(crate) struct Content {
    /// The same rows in each of the view's orders.
    pub orders: Vec<Levels>,
    pub rows: i64,
    /// The weighted sum of the rows' hashes, which doesn't depend on how they arrived.
    pub digest: u64,
}

impl Content {
    pub fn empty(orders: usize) -> Self {
        Self { orders: vec![Levels::default(); orders], rows: 0, digest: 0 }
    }

    pub fn size(&self, of_run: fn(&Run) -> usize) -> usize {
        self.orders.iter().flat_map(|levels| &levels.runs).map(|run| of_run(run)).sum()
    }

    pub fn memory_bytes(&self) -> usize {
        self.size(Run::memory_bytes)
    }

    /// Adds the rows to its last `orders`. They are counted with the first.
    pub fn add_rows(
        &mut self,
        rows: &RecordBatch,
        weight: impl Fn(usize) -> i64,
        orders: &[Order],
        space: &Arc<Space>,
    ) -> Result<()> {
        let mut keys = Keys::default();
        for (at, order) in (self.orders.len() - orders.len()..).zip(orders) {
            order.encode(rows, &mut keys)?;
            let entries: Vec<_> = (0..rows.num_rows()).map(|row| (keys.key(row), weight(row))).collect();
            if at == 0 {
                for entry in &entries {
                    self.count_entry(*entry);
                }
            }
            self.orders[at].add(Run::from_unsorted(entries, space), space)?;
        }

        Ok(())
    }

    pub fn add(&mut self, changes: &Self, space: &Arc<Space>) -> Result<()> {
        for (levels, added) in self.orders.iter_mut().zip(&changes.orders) {
            for run in &added.runs {
                levels.add(run.clone(), space)?;
            }
        }
        self.count(changes.rows, changes.digest);
        Ok(())
    }

    /// Like [`Self::add`], but it goes on sharing all of its runs.
    pub fn add_unmerged(&mut self, changes: &Self) {
        for (levels, added) in self.orders.iter_mut().zip(&changes.orders) {
            levels.runs.extend_from_slice(&added.runs);
        }
        self.count(changes.rows, changes.digest);
    }

    pub fn compact(&mut self, space: &Arc<Space>) -> Result<()> {
        self.orders.iter_mut().try_for_each(|levels| levels.compact(space))
    }

    pub fn count_entry(&mut self, (row, weight): Entry<'_>) {
        self.count(weight, hash(row).wrapping_mul(weight as u64));
    }

    fn count(&mut self, rows: i64, digest: u64) {
        self.rows = self.rows.wrapping_add(rows);
        self.digest = self.digest.wrapping_add(digest);
    }
}
