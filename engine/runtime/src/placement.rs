//! Which cores of a job run in this process.

use std::ops::Range;

use crate::ids::CoreId;

/// A worker's place in its job. Cores are numbered across the job, worker by worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Placement {
    pub worker: usize,
    pub workers: usize,
    /// The number of cores of each worker.
    pub cores_each: usize,
}

impl Placement {
    /// The only worker of a job.
    pub fn alone(cores: usize) -> Self {
        Self { worker: 0, workers: 1, cores_each: cores }
    }

    /// The number of cores of the job.
    pub fn cores(&self) -> usize {
        self.workers * self.cores_each
    }

    /// The cores of this process.
    pub fn local(&self) -> Range<usize> {
        self.cores_of(self.worker)
    }

    /// The IDs of [`Self::local`].
    pub fn local_ids(&self) -> impl Iterator<Item = CoreId> + use<> {
        self.local().map(|core| CoreId(core as u16))
    }

    /// The index of a local core among those of this process.
    pub fn index(&self, core: CoreId) -> usize {
        usize::from(core.0) - self.local().start
    }

    pub fn cores_of(&self, worker: usize) -> Range<usize> {
        worker * self.cores_each..(worker + 1) * self.cores_each
    }

    pub fn worker_of(&self, core: usize) -> usize {
        core / self.cores_each
    }

    /// The other workers.
    pub fn peers(&self) -> impl Iterator<Item = usize> + use<> {
        let own = self.worker;
        (0..self.workers).filter(move |worker| *worker != own)
    }
}
