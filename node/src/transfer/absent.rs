//! A start without some of its workers. The host of each answers for it, from its copy of that worker's volume.

use std::path::Path;
use std::sync::Arc;

use tiderace_crds::admin::WORKERS_MAX;
use tiderace_crds::admin::v1::AbsentWorker;
use tiderace_engine::error::Result;
use tiderace_runner::group::WORKERS_MIN;

use super::wait::Fault;
use super::{Client, Hosts, Transfer, lock, routes};

pub(crate) fn hosts_of(absent: &[AbsentWorker]) -> Hosts {
    absent.iter().map(|worker| (worker.ordinal as usize, worker.hosted_by as usize)).collect()
}

/// Why no job can have these workers, if so.
pub(crate) fn fault_of_size(workers: u32, previous_workers: u32, absent: &[AbsentWorker]) -> Option<String> {
    if !(1..=WORKERS_MAX).contains(&workers) {
        return Some(format!("expected 1 to {WORKERS_MAX} workers, found {workers}"));
    }
    problem_with(absent, workers as usize, previous_workers as usize)
}

/// Why a job of this many `workers` can't run without the `absent` ones, if so.
pub(crate) fn problem_with(absent: &[AbsentWorker], workers: usize, previous_workers: usize) -> Option<String> {
    let hosts = hosts_of(absent);
    let pods = workers.max(previous_workers).min(WORKERS_MAX as usize);
    let is_wrong = |(worker, host): &(&usize, &usize)| **worker >= pods || **host >= workers || hosts.contains_key(host);
    if let Some((worker, host)) = hosts.iter().find(is_wrong) {
        return Some(format!("worker {host} cannot do the work of worker {worker} among {workers} workers"));
    }

    let count = hosts.range(..workers).count();
    let is_too_few = count > 0 && (workers < WORKERS_MIN || 2 * count >= workers);
    is_too_few.then(|| format!("{count} absent workers of {workers} leave no majority"))
}

impl Transfer {
    /// Calls the hosts of these workers from now on, in all that concerns the start.
    pub fn set_absent(&self, absent: Hosts) {
        self.absent.get_or_init(|| absent);
    }

    /// With the absent donors.
    pub fn absent(&self) -> Hosts {
        self.absent.get().cloned().unwrap_or_default()
    }

    /// Those that the job goes on with.
    pub fn absent_workers(&self) -> Hosts {
        self.absent().into_iter().filter(|(worker, _)| *worker < self.workers).collect()
    }

    /// A client for the pod that has a worker's part in the start.
    pub(super) fn start_client(&self, worker: usize) -> Result<Client> {
        self.peers.client_among(worker, &self.absent())
    }

    /// Answers for an absent worker from now on, whose files are in the working directory `work`.
    pub fn host(&self, worker: usize, work: &Path) -> Arc<Self> {
        let part = Self::of_worker(self.host.clone(), worker, self.workers, self.peers.clone(), &self.tls_directory, work);
        part.set_absent(self.absent());
        // The pins of worker 0 must outlast this copy of its volume.
        let pins = if worker == 0 { &self.pins } else { &part.pins }.clone();
        let part = Self { waits: self.waits.clone(), pins, hosted_by: Some(self.ordinal), ..part };
        lock(&self.hosted).entry(worker).or_insert(Arc::new(part)).clone()
    }

    /// The part of this worker, or of an `absent` one that it hosts.
    pub(super) fn part_of(self: &Arc<Self>, absent: Option<usize>) -> Result<Arc<Self>, Fault> {
        absent.map_or(Ok(self.clone()), |worker| lock(&self.hosted).get(&worker).cloned().ok_or_else(|| self.is_starting()))
    }

    /// Keeps a worker that was ordered to be absent out of the start, as its host has the files for it.
    pub fn wait_for_commit(&self) -> Result<()> {
        let absent = self.absent();
        let Some(host) = absent.get(&self.ordinal) else { return Ok(()) };

        let others = (0..self.workers).filter(|worker| !absent.contains_key(worker));
        let mut clients = others.map(|worker| self.peers.client(worker)).collect::<Result<Vec<_>>>()?;
        let ask = || match clients.iter_mut().any(|client| client.get(routes::COMMITTED).unwrap_or(false)) {
            true => Ok(()),
            false => Err(Fault::Wait(String::new())),
        };
        self.watched(|watcher| watcher.retry(&format!("the job's first checkpoint, as worker {host} starts in its place"), ask))
    }

    /// A pod has one status. Of the workers in it, the lowest that is busy says what it waits for.
    pub fn set_waiting(&self, what: Option<String>) {
        let mut waits = lock(&self.waits);
        match what {
            Some(what) => waits.insert(self.ordinal, what),
            None => waits.remove(&self.ordinal),
        };
        self.host.set_waiting(waits.values().next().cloned());
    }

    /// The other side of [`Self::wait_for_commit`].
    pub(super) fn is_committed(&self) -> bool {
        self.host.started_from().is_some_and(|started| started.is_committed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_must_be_present_and_do_the_work_of_the_rest() {
        for (pairs, workers, expected) in [
            (&[][..], 1, ""),
            (&[(0, 2)], 3, ""),
            (&[(0, 2), (4, 2)], 5, ""),
            (&[(0, 1)], 2, "no majority"),
            (&[(0, 2), (1, 2)], 4, "no majority"),
            (&[(4, 2)], 3, "cannot do the work"),
            (&[(3, 0)], 3, ""),
            (&[(3, 0)], 1, ""),
            (&[(1, 3)], 3, "cannot do the work"),
            (&[(0, 1), (1, 2)], 5, "cannot do the work"),
        ] {
            let absent = Vec::from_iter(pairs.iter().map(|(worker, host)| AbsentWorker::new(*worker, *host)));
            let problem = problem_with(&absent, workers, 4).unwrap_or_default();
            assert!(problem.contains(expected) && problem.is_empty() == expected.is_empty(), "{pairs:?}: {problem}");
        }
    }
}
