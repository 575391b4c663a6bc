//! Sends and answers Raft requests.

use std::sync::Arc;

use bytes::Bytes;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{EmptyNode, LogIdOptionExt, RaftNetworkFactory, RaftNetworkV2};

use super::message::{Reply, Request};
use super::{Encoded, Raft, Snapshot, Types, Vote};
use crate::client::Client;
use crate::context::Context;
use crate::server::RAFT_PATH;

/// Handles a peer's request; `None` if Raft has stopped.
pub(crate) async fn answer(raft: &Raft, request: Request) -> Option<Reply> {
    Some(match request {
        Request::Append(request) => Reply::Append(raft.append_entries(request).await.ok()?),
        Request::Vote(request) => Reply::Vote(raft.vote(request).await.ok()?),
        Request::PreVote(request) => Reply::Vote(raft.pre_vote(request).await.ok()?),
        Request::Snapshot(vote, snapshot) => Reply::Snapshot(raft.install_full_snapshot(vote, snapshot).await.ok()?.vote),
        Request::Propose(proposal) => Reply::Propose(raft.client_write(Encoded(proposal)).await.is_ok()),
    })
}

pub(super) struct Connector(pub Arc<Context>);

impl RaftNetworkFactory<Types> for Connector {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> Connection {
        Connection::new(self.0.clone(), target as usize)
    }
}

/// A connection to one peer. openraft uses separate ones for heartbeats, entries and snapshots, so large messages delay no
/// heartbeat.
pub(super) struct Connection {
    client: Client,
}

impl Connection {
    pub fn new(context: Arc<Context>, target: usize) -> Self {
        Self { client: Client::new(context, target) }
    }

    /// Ignores openraft's deadline, which is the heartbeat interval whatever the size of the request.
    pub async fn call(&self, request: &Request) -> Result<Reply, Unreachable<Types>> {
        let body = self.client.post(RAFT_PATH, request.encode()).await.map_err(Unreachable::from_string)?;
        serde_json::from_slice(&body).map_err(|_| unexpected())
    }

    async fn ask_vote(&self, request: Request) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let Reply::Vote(response) = self.call(&request).await? else { return Err(unexpected().into()) };
        Ok(response)
    }
}

fn unexpected() -> Unreachable<Types> {
    Unreachable::from_string("unexpected reply")
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let (peer, vote) = (self.client.peer(), request.vote);
        let (start, commit) = (request.prev_log_id.next_index(), request.leader_commit.next_index());
        let end = start + request.entries.len() as u64;
        let acknowledged = peer.acknowledged(vote);
        let Reply::Append(response) = self.call(&Request::Append(request)).await? else { return Err(unexpected().into()) };
        match response {
            AppendEntriesResponse::Success => peer.acknowledge(vote, end, commit.min(end)),
            // openraft asserts that this never happens. The peer stops once a greeting tells it what it has lost.
            AppendEntriesResponse::Conflict if start <= acknowledged => {
                return Err(Unreachable::from_string("the worker has lost entries that it had acknowledged").into());
            }
            _ => {}
        }
        Ok(response)
    }

    async fn vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_vote(Request::Vote(request)).await
    }

    async fn pre_vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_vote(Request::PreVote(request)).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let end = snapshot.meta.last_log_id.next_index();
        let request = Request::Snapshot(vote, snapshot);
        let reply = tokio::select! {
            reply = self.call(&request) => reply?,
            closed = cancel => return Err(closed.into()),
        };
        let Reply::Snapshot(theirs) = reply else { return Err(unexpected().into()) };
        if theirs == vote {
            self.client.peer().acknowledge(vote, end, end);
        }
        Ok(SnapshotResponse::new(theirs))
    }
}
