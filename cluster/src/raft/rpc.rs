//! Sends and answers Raft requests.

use std::sync::Arc;

use bytes::Bytes;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{EmptyNode, LogIdOptionExt, RaftNetworkFactory, RaftNetworkV2};
use tokio::task::JoinHandle;

use super::message::{Reply, Request};
use super::{Encoded, Raft, Snapshot, Types, Vote};
use crate::client::Client;
use crate::context::Context;
use crate::server::RAFT_PATH;

/// Handles a peer's request; `None` if Raft has stopped.
pub(crate) async fn answer(raft: &Raft, request: Request) -> Option<Reply> {
    Some(match request {
        Request::Append(request) => Reply::Append(raft.append_entries(request).await.ok()?.map_err(Into::into)),
        Request::Vote(request) => Reply::Vote(raft.vote(request).await.ok()?),
        Request::PreVote(request) => Reply::Vote(raft.pre_vote(request).await.ok()?),
        Request::Snapshot(vote, snapshot) => Reply::Snapshot(raft.install_full_snapshot(vote, snapshot).await.ok()?.vote),
        Request::Propose(proposal) => Reply::Propose(raft.client_write(Encoded(proposal)).await.is_ok()),
    })
}

/// Ignores openraft's deadline, which is the heartbeat interval whatever the size of the request.
pub(super) async fn call(client: &Client, request: &Request) -> Result<Reply, Unreachable<Types>> {
    let body = client.post(RAFT_PATH, request.encode()).await.map_err(Unreachable::from_string)?;
    serde_json::from_slice(&body).map_err(|_| unexpected())
}

fn unexpected() -> Unreachable<Types> {
    Unreachable::from_string("unexpected reply")
}

type Appended = Result<AppendResult<Types>, Unreachable<Types>>;

async fn append(client: Client, request: AppendEntriesRequest<Types>) -> Appended {
    let peer = client.peer();
    let vote = request.vote;
    let start = request.prev_log_id.next_index();
    let commit = request.leader_commit.next_index();
    let acknowledged = peer.acknowledged(vote);
    let Reply::Append(response) = call(&client, &Request::Append(request)).await? else { return Err(unexpected()) };

    let response = response.map_err(AppendError::from);
    match &response {
        Ok(last) => peer.acknowledge(vote, last.next_index(), commit.min(last.next_index())),
        // openraft asserts that this never happens. The peer stops once a greeting tells it what it has lost.
        Err(AppendError::Conflict { .. }) if start <= acknowledged => {
            return Err(Unreachable::from_string("the worker has lost entries that it had acknowledged"));
        }
        Err(_) => {}
    }

    Ok(response)
}

pub(super) struct Connector(pub Arc<Context>);

impl RaftNetworkFactory<Types> for Connector {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> Connection {
        Connection { client: Client::new(self.0.clone(), target as usize), is_for_heartbeats: false, heartbeat: None }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &EmptyNode) -> Connection {
        Connection { is_for_heartbeats: true, ..self.new_client(target, node).await }
    }
}

/// A connection to one peer, for one term. Heartbeats, entries and snapshots each have their own, so large messages delay no
/// heartbeat.
pub(super) struct Connection {
    client: Client,
    is_for_heartbeats: bool,
    /// The heartbeat in flight.
    heartbeat: Option<JoinHandle<Appended>>,
}

impl Connection {
    /// openraft gives up a heartbeat after one interval, and refuses writes once none was answered for a second. With slower
    /// followers it would stay the leader and never commit, so a late answer counts for the next heartbeat. That only extends
    /// the leader's lease, on which no read relies.
    async fn send_heartbeat(&mut self, request: AppendEntriesRequest<Types>) -> Appended {
        let answer = self.heartbeat.get_or_insert_with(|| tokio::spawn(append(self.client.clone(), request))).await;
        self.heartbeat = None;
        answer.map_err(Unreachable::from_string)?
    }

    async fn ask_vote(&self, request: Request) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let Reply::Vote(response) = call(&self.client.to_control(), &request).await? else { return Err(unexpected().into()) };
        Ok(response)
    }
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        Ok(if self.is_for_heartbeats { self.send_heartbeat(request).await } else { append(self.client.clone(), request).await }?)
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
            reply = call(&self.client, &request) => reply?,
            closed = cancel => return Err(closed.into()),
        };
        let Reply::Snapshot(theirs) = reply else { return Err(unexpected().into()) };

        if theirs == vote {
            self.client.peer().acknowledge(vote, end, end);
        }

        Ok(SnapshotResponse::new(theirs))
    }
}
