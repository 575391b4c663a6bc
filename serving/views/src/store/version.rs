//! All served views at the end of one epoch.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use tiderace_base::batch::DeltaBatch;
use tiderace_base::error::Result;
use tiderace_base::key::{Keys, hash};

use super::levels::Levels;
use super::order::Order;
use super::run::{Meter, Run};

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
    pub(crate) fn content(&self, view: usize) -> Option<Arc<Content>> {
        self.version.as_ref()?.views().get(view)?.clone()
    }
}

#[derive(Debug)]
pub(crate) struct Version {
    pub created: Instant,
    views: Mutex<Vec<Option<Arc<Content>>>>,
}

impl Version {
    pub fn new(views: Vec<Option<Arc<Content>>>) -> Self {
        Self { created: Instant::now(), views: Mutex::new(views) }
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

    pub fn bytes(&self) -> usize {
        self.orders.iter().map(Levels::bytes).sum()
    }

    pub fn add_batch(&mut self, batch: &DeltaBatch, orders: &[Order], meter: &Meter) -> Result<()> {
        let mut keys = Keys::default();
        for (at, order) in orders.iter().enumerate() {
            order.encode(&batch.rows, &mut keys)?;
            let entries: Vec<_> = (0..batch.num_rows()).map(|row| (keys.key(row), batch.weights.get(row))).collect();
            if at == 0 {
                entries.iter().for_each(|(row, weight)| self.count(*weight, hash(row).wrapping_mul(*weight as u64)));
            }
            self.orders[at].add(Arc::new(Run::from_unsorted(entries, meter)), meter);
        }
        Ok(())
    }

    pub fn add(&mut self, changes: &Self, meter: &Meter) {
        for (levels, added) in self.orders.iter_mut().zip(&changes.orders) {
            added.runs().iter().for_each(|run| levels.add(run.clone(), meter));
        }
        self.count(changes.rows, changes.digest);
    }

    pub fn compact(&mut self, meter: &Meter) {
        self.orders.iter_mut().for_each(|levels| levels.compact(meter));
    }

    fn count(&mut self, rows: i64, digest: u64) {
        (self.rows, self.digest) = (self.rows.wrapping_add(rows), self.digest.wrapping_add(digest));
    }
}
