//! What a start without some of its workers means for the process that runs them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use tiderace_base::error::Result;
use tiderace_base::sync::lock;
use tiderace_runtime::runtime::remote::WorkingDirectory;

/// A worker with vnodes gets this many times the memory of one without in the same process.
const OWNER_WEIGHT: usize = 3;

/// The workers that were absent from the job's start. By default there are none.
#[derive(Debug, Default)]
pub struct Absent {
    /// Those that own no vnodes, and so need little memory.
    idle: Mutex<BTreeSet<usize>>,
    /// How many own no vnodes, whatever memory they turn out to need.
    count: usize,
    /// By worker, until a checkpoint makes them unnecessary.
    buckets: Mutex<BTreeMap<usize, PreparedBucket>>,
}

/// A download of an absent worker's checkpoints that has the files of the start, which the bucket lacks.
pub struct PreparedBucket {
    pub mirror: WorkingDirectory,
    /// Fetches them again if the start was prepared anew.
    pub refresh: Refresh,
}

type Refresh = Box<dyn Fn(&WorkingDirectory) -> Result<()> + Send + Sync>;

impl std::fmt::Debug for PreparedBucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.mirror.fmt(f)
    }
}

impl Absent {
    pub fn new(idle: &[usize], buckets: BTreeMap<usize, PreparedBucket>) -> Self {
        Self { idle: Mutex::new(idle.iter().copied().collect()), count: idle.len(), buckets: Mutex::new(buckets) }
    }

    /// The number of workers whose vnodes the others share.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn is_idle(&self, worker: usize) -> bool {
        lock(&self.idle).contains(&worker)
    }

    /// The part of `bytes` for one of the `workers` in a process.
    pub(super) fn share(&self, bytes: usize, worker: usize, workers: impl Iterator<Item = usize>) -> usize {
        let idle = lock(&self.idle);
        let weight = |worker: usize| if idle.contains(&worker) { 1 } else { OWNER_WEIGHT };
        (bytes as u128 * weight(worker) as u128 / workers.map(weight).sum::<usize>().max(1) as u128) as usize
    }

    /// Gives an idle worker a full share from now on, as for operators without a key. Returns false if it has one already.
    pub(super) fn raise_share(&self, worker: usize) -> bool {
        lock(&self.idle).remove(&worker)
    }

    pub(super) fn take_bucket(&self, worker: usize) -> Option<PreparedBucket> {
        lock(&self.buckets).remove(&worker)
    }

    pub(super) fn keep_bucket(&self, worker: usize, bucket: PreparedBucket) {
        lock(&self.buckets).insert(worker, bucket);
    }

    /// Their `refresh` refers to the owner of the group, which would otherwise never be freed.
    pub(super) fn drop_buckets(&self) {
        lock(&self.buckets).clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_without_vnodes_gets_less_memory_until_it_needs_more() {
        let absent = Absent::new(&[2], BTreeMap::new());
        let shares = || [1, 2].map(|worker| absent.share(1200, worker, [1, 2].into_iter()));
        assert_eq!((shares(), absent.share(1200, 2, [2].into_iter())), ([900, 300], 1200));
        assert_eq!([2, 2, 1].map(|worker| absent.raise_share(worker)), [true, false, false]);
        assert_eq!(shares(), [600, 600]);
    }
}
