//! Carries messages about copies over the admin port, for a start: it has no Raft node yet, and donors never have one.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use tiderace_cluster::CopyStore as _;
use tiderace_engine::error::Result;
use tiderace_runner::copies::{Copies, Recovery, Transport};

use super::wait::{Fault, Watcher};
use super::{Client, Transfer, lock, routes};
use crate::volume::folders;

/// A checkpoint that a volume has, in its own folders or in a copy. The newer one is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CopiedCheckpoint {
    rank: i64,
    pub version: u64,
    pub time_us: i64,
}

struct AdminPorts {
    transfer: Arc<Transfer>,
    /// Each with its worker.
    idle: Arc<Mutex<Vec<(usize, Client)>>>,
    answered: Arc<Mutex<BTreeSet<usize>>>,
}

impl std::fmt::Debug for AdminPorts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("AdminPorts")
    }
}

impl Transport for AdminPorts {
    fn send(&self, worker: usize, message: Vec<u8>) -> Receiver<Result<Vec<u8>, String>> {
        let transfer = self.transfer.clone();
        let idle = self.idle.clone();
        let (sender, receiver) = channel();
        let answered = self.answered.clone();
        let post = move || {
            let reused = lock(&idle).extract_if(.., |(of, _)| *of == worker).next();
            let mut client = reused.map_or_else(|| transfer.peers.client(worker), |(_, client)| Ok(client))?;
            let answer = client.post_bytes(routes::COPIES, message).inspect_err(|_| _ = lock(&answered).remove(&worker))?;
            lock(&idle).push((worker, client));
            lock(&answered).insert(worker);
            Ok(answer)
        };

        // Without a thread the sender is dropped, which counts as a failed request.
        let _detached = std::thread::Builder::new()
            .name("copies".to_owned())
            .spawn(move || sender.send(post().map_err(|fault: Fault| fault.into_error().message)));
        receiver
    }

    fn workers(&self) -> usize {
        self.transfer.peers.count()
    }

    /// No request waits for a worker that is expected to be absent, unless it has answered the last.
    fn is_silent(&self, worker: usize) -> bool {
        self.transfer.absent().contains_key(&worker) && !lock(&self.answered).contains(&worker)
    }
}

impl Transfer {
    /// Answers the other workers about `copies` from now on. `base` has this worker's own checkpoint folders.
    pub fn set_copies(&self, copies: Arc<Copies>, base: PathBuf) {
        self.copies.get_or_init(|| (copies, base));
    }

    /// See [`Copies::recover`].
    pub fn recover(self: &Arc<Self>, copies: &Copies, recovery: Recovery<'_>) -> Result<()> {
        self.through_admin_ports(copies, |ports, is_cancelled| copies.recover(ports, recovery, is_cancelled))
    }

    /// See [`Copies::recover_absent`].
    pub fn recover_absent(self: &Arc<Self>, copies: &Copies, worker: usize, recovery: Recovery<'_>) -> Result<bool> {
        self.through_admin_ports(copies, |ports, is_cancelled| copies.recover_absent(worker, ports, recovery, is_cancelled))
    }

    /// The newest checkpoint on any volume, which is the one that the job would resume from.
    pub fn copied_checkpoint(&self) -> Result<Option<CopiedCheckpoint>> {
        let ask = |worker: usize, watcher: Watcher<'_>| {
            let mut client = self.peers.client(worker)?;
            let what = format!("worker {worker} to name its newest checkpoint");
            watcher.retry(&what, || client.get::<Option<CopiedCheckpoint>>(routes::COPIED_CHECKPOINT))
        };
        Ok(self.watched(|watcher| watcher.for_each(0..self.peers.count(), ask))?.into_iter().flatten().max())
    }

    /// The other side of [`Self::copied_checkpoint`].
    pub(super) fn own_copied_checkpoint(&self) -> Result<Option<CopiedCheckpoint>, Fault> {
        let (copies, base) = self.copies.get().ok_or_else(|| self.is_starting())?;
        let newest = |owner: usize| {
            let folder = folders::newest(&copies.path_of(owner, base))?;
            let stored = folder.checkpoint.ok()?;
            Some(CopiedCheckpoint { rank: folder.rank, version: stored.version(), time_us: stored.checkpoint().time_us })
        };
        Ok((0..self.peers.count()).filter_map(newest).max())
    }

    fn through_admin_ports<T>(
        self: &Arc<Self>,
        copies: &Copies,
        work: impl FnOnce(&AdminPorts, &dyn Fn() -> bool) -> Result<T>,
    ) -> Result<T> {
        let ports = AdminPorts { transfer: self.clone(), idle: Arc::default(), answered: Arc::default() };
        self.watched(|watcher| {
            work(&ports, &|| {
                if let Some(what) = &copies.waiting_for() {
                    (watcher.report)(what);
                }
                (watcher.is_cancelled)()
            })
        })
    }

    pub(super) fn answer_about_copies(&self, message: &[u8]) -> Result<Vec<u8>, Fault> {
        let (copies, _) = self.copies.get().ok_or_else(|| self.is_starting())?;
        Ok(copies.answer(message))
    }
}
