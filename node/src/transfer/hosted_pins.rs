//! Pins that a start has made without worker 0. Its host keeps that part of them, and worker 0 takes it back when it returns.

use std::sync::Arc;
use std::thread::Builder;

use tiderace_engine::error::Result;

use super::files::FileSet;
use super::pins::{PinRecord, part_of};
use super::wait::Watcher;
use super::{Transfer, lock, routes};

type Hosted = Vec<(String, PinRecord)>;

impl Transfer {
    /// Called by worker 0 if it was absent from the start, so that the next start need not wait for its pins.
    pub fn take_back_pins_soon(self: &Arc<Self>) {
        let this = self.clone();
        let take_back = move || {
            let is_cancelled = || this.host.threads.is_over();
            if let Err(error) = this.take_back_pins(Watcher { report: &|_| {}, is_cancelled: &is_cancelled })
                && !is_cancelled()
            {
                tracing::warn!("cannot fetch the pins that were made without this worker: {}", error.message);
            }
        };

        if let Err(error) = self.host.threads.spawn(Builder::new().name("pins".to_owned()), take_back) {
            tracing::warn!(%error, "cannot start a thread; the next start fetches the pins that were made without this worker");
        }
    }

    /// Asks all workers that took part in the start.
    pub(super) fn take_back_pins(&self, watcher: Watcher<'_>) -> Result<()> {
        let absent = self.absent();
        let take = |worker: usize, watcher: Watcher<'_>| match worker {
            _ if absent.contains_key(&worker) => Ok(()),
            // A donor that the checkpoint doesn't need may have no pod.
            _ if worker >= self.workers && self.peers.client(worker)?.get::<Hosted>(routes::PINS).is_err() => Ok(()),
            _ => self.take_back_pins_from(worker, watcher),
        };
        watcher.for_each(1..self.peers.count(), take).map(drop)
    }

    pub(super) fn take_back_pins_from(&self, host: usize, watcher: Watcher<'_>) -> Result<()> {
        let mut client = self.peers.client(host)?;
        let what = part_of(host);
        let mut list = || watcher.retry(&format!("worker {host} to list its pins"), || client.get::<Hosted>(routes::PINS));
        if list()?.is_empty() {
            return Ok(());
        }

        // Another thread may be taking the same ones.
        let _taking = lock(&self.taking_pins);
        for (name, record) in list()? {
            let root = routes::pin(&name);
            let record = PinRecord { is_hosted: false, ..record };
            let listing: FileSet = watcher.retry(&what, || client.get(&root))?;
            self.pins.receive(&name, &record, |folder| client.download(&root, &listing, folder, &what, watcher))?;
            watcher.retry(&what, || client.delete(&root))?;
        }

        Ok(())
    }

    /// The other side of [`Self::take_back_pins_from`].
    pub(super) fn hosted_pins(&self) -> Result<Hosted> {
        Ok(self.pins.records()?.into_iter().filter(|(_, record)| record.is_hosted).collect())
    }
}
