//! The bodies of Raft requests and replies.

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult, VoteRequest, VoteResponse};
use tiderace_protocol::Proposal;

use super::codec::{self, EntryHead, Id, Malformed, Reader, SnapshotHead, VoteHead, Writer};
use super::machine::SNAPSHOT_BYTES_MAX;
use super::{LogId, Snapshot, Types, Vote};
use crate::ENTRY_BYTES_MAX;

/// The maximum size of a request: a snapshot and its head.
pub(crate) const REQUEST_BYTES_MAX: usize = SNAPSHOT_BYTES_MAX + (1 << 20);

#[derive(Debug)]
pub(crate) enum Request {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<Types>),
    PreVote(VoteRequest<Types>),
    Snapshot(Vote, Snapshot),
    /// An encoded proposal, for the leader.
    Propose(Bytes),
}

#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
enum Head {
    Append { vote: VoteHead, previous: Option<Id>, commit: Option<Id>, entries: Vec<EntryHead> },
    Vote { vote: VoteHead, last: Option<Id>, is_pre_vote: bool },
    Snapshot { vote: VoteHead, snapshot: SnapshotHead },
    Propose { bytes: u64 },
}

/// Replies are small, so they use openraft's serde support, as JSON.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub(crate) enum Reply {
    Append(StreamAppendResult<Types>),
    Vote(VoteResponse<Types>),
    Snapshot(Vote),
    /// Whether the proposal is committed.
    Propose(bool),
}

impl Request {
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::default();
        let head = match self {
            Self::Append(request) => Head::Append {
                vote: request.vote.into(),
                previous: request.prev_log_id.map(Id::from),
                commit: request.leader_commit.map(Id::from),
                entries: writer.entries(&request.entries),
            },
            Self::Vote(request) | Self::PreVote(request) => Head::Vote {
                vote: request.vote.into(),
                last: request.last_log_id.map(Id::from),
                is_pre_vote: matches!(self, Self::PreVote(_)),
            },
            Self::Snapshot(vote, snapshot) => Head::Snapshot { vote: (*vote).into(), snapshot: writer.snapshot(snapshot) },
            Self::Propose(proposal) => Head::Propose { bytes: writer.proposal(proposal) },
        };
        writer.finish(&codec::encode(&head))
    }

    pub fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        let (head, mut reader) = Reader::new(bytes)?;
        let request = match codec::decode(&head)? {
            Head::Append { vote, previous, commit, entries } => {
                let prev_log_id = previous.map(LogId::from);
                let entries = reader.entries(entries)?;
                let first = prev_log_id.map_or(0, |id| u128::from(id.index) + 1);
                if !entries.iter().zip(first..).all(|(entry, index)| u128::from(entry.log_id.index) == index) {
                    return Err(Malformed("its entries are not consecutive"));
                }

                Self::Append(AppendEntriesRequest {
                    vote: vote.into(),
                    prev_log_id,
                    entries,
                    leader_commit: commit.map(LogId::from),
                })
            }
            Head::Vote { vote, last, is_pre_vote } => {
                let request = VoteRequest::new(vote.into(), last.map(LogId::from));
                if is_pre_vote { Self::PreVote(request) } else { Self::Vote(request) }
            }
            Head::Snapshot { vote, snapshot } => Self::Snapshot(vote.into(), reader.snapshot(snapshot)?),
            Head::Propose { bytes } if bytes > ENTRY_BYTES_MAX as u64 => return Err(Malformed("its proposal is too large")),
            Head::Propose { bytes } => {
                let proposal = reader.blob(bytes)?;
                // Once committed, an invalid proposal would stop every worker, also after a restart.
                codec::decode::<Proposal>(&proposal)?;
                Self::Propose(proposal)
            }
        };

        reader.finish()?;
        Ok(request)
    }
}
