//! openraft's state machine: [`State`], in memory. After a restart it is rebuilt from the snapshot and the log.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, RaftSnapshotBuilder};
use tiderace_protocol::{Log, State};

use super::{LogId, Snapshot, SnapshotMeta, Store, StoredMembership, Types, codec};
use crate::log::ReplicatedLog;

/// The maximum size of an encoded [`State`].
pub(super) const SNAPSHOT_BYTES_MAX: usize = 256 << 20;

/// Cloning it is cheap, and freezes the state for a snapshot.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    state: Arc<State>,
    meta: SnapshotMeta,
    store: Store,
    log: Arc<ReplicatedLog>,
}

impl Machine {
    /// Starts from the store's snapshot, or else from the state of `log`, to which it publishes every change.
    pub fn new(store: Store, log: Arc<ReplicatedLog>) -> io::Result<Self> {
        let mut machine = Self { state: log.state(), meta: SnapshotMeta::default(), store, log };
        if let Some(snapshot) = machine.store.snapshot() {
            machine.restore(codec::decode(&snapshot.snapshot)?, snapshot.meta);
        }
        Ok(machine)
    }

    fn restore(&mut self, state: State, meta: SnapshotMeta) {
        self.state = Arc::new(state);
        self.meta = meta;
        self.log.publish(self.state.clone());
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.meta.last_log_id, self.meta.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.next().await.transpose()? {
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(proposal) => Arc::make_mut(&mut self.state).apply(codec::decode(&proposal.0)?),
                EntryPayload::Membership(members) => {
                    self.meta.last_membership = StoredMembership::new(Some(entry.log_id), members)
                }
            }

            self.meta.last_log_id = Some(entry.log_id);
            if let Some(responder) = responder {
                responder.send(());
            }
        }

        self.log.publish(self.state.clone());
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Bytes) -> io::Result<()> {
        let state = codec::decode(&snapshot)?;
        self.store.save_snapshot(Snapshot { meta: meta.clone(), snapshot }).await?;
        self.restore(state, meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.store.snapshot())
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let snapshot = Snapshot { meta: self.meta.clone(), snapshot: codec::encode(&*self.state) };
        let bytes = snapshot.snapshot.len();
        if bytes > SNAPSHOT_BYTES_MAX {
            return Err(io::Error::other(format!("the snapshot has {bytes} bytes, the limit is {SNAPSHOT_BYTES_MAX}")));
        }
        self.store.save_snapshot(snapshot.clone()).await?;
        Ok(snapshot)
    }
}
