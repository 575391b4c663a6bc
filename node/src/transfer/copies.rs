//! Carries messages about copies over the admin port, for a start: it has no Raft node yet, and donors never have one.

use std::collections::BTreeSet;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tiderace_cluster::CopyStore as _;
use tiderace_engine::error::Result;
use tiderace_runner::copies::{Copies, Transport};

use super::wait::Fault;
use super::{Client, Transfer, lock, routes};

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
            let answer = client.post_bytes(routes::COPIES, message)?;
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

    /// No request waits for a worker that is expected to be absent, unless it has answered one.
    fn is_silent(&self, worker: usize) -> bool {
        self.transfer.absent().contains_key(&worker) && !lock(&self.answered).contains(&worker)
    }
}

impl Transfer {
    /// Answers the other workers about `copies` from now on.
    pub fn set_copies(&self, copies: Arc<Copies>) {
        self.copies.get_or_init(|| copies);
    }

    /// See [`Copies::recover`].
    pub fn recover(self: &Arc<Self>, copies: &Copies, patience: Duration, is_optional: bool) -> Result<()> {
        self.through_admin_ports(copies, |ports, is_cancelled| copies.recover(ports, patience, is_optional, is_cancelled))
    }

    /// See [`Copies::recover_absent`].
    pub fn recover_absent(self: &Arc<Self>, copies: &Copies, worker: usize) -> Result<()> {
        self.through_admin_ports(copies, |ports, is_cancelled| copies.recover_absent(worker, ports, is_cancelled))
    }

    fn through_admin_ports(
        self: &Arc<Self>,
        copies: &Copies,
        work: impl FnOnce(&AdminPorts, &dyn Fn() -> bool) -> Result<()>,
    ) -> Result<()> {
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
        Ok(self.copies.get().ok_or_else(|| self.is_starting())?.answer(message))
    }
}
