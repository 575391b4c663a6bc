//! The encoding of log records and Raft messages.
//!
//! ```text
//! length of the head (4 bytes, little endian) │ head (rkyv) │ tail: the proposals and snapshots that the head announces
//! ```
//! Proposals and snapshots are rkyv too. They are encoded once, and Raft moves them as opaque bytes. openraft's types have no
//! rkyv support, so the head uses the copies below. All decoding is checked.

use std::collections::BTreeSet;

use bytes::{Buf, Bytes};
use openraft::impls::leader_id_adv::LeaderId;
use openraft::{EntryPayload, Membership, SnapshotMeta, StoredMembership};
use rkyv::api::high::{HighDeserializer, HighSerializer, HighValidator};
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor;
use rkyv::ser::allocator::ArenaHandle;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};

use super::{Encoded, Entry, LogId, Snapshot, Vote};

/// Why bytes cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Malformed(pub &'static str);

impl From<Malformed> for std::io::Error {
    fn from(error: Malformed) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

pub(crate) fn encode<T>(value: &T) -> Bytes
where
    T: for<'a> Serialize<HighSerializer<AlignedVec, ArenaHandle<'a>, rancor::Error>>,
{
    Bytes::from_owner(rkyv::to_bytes::<rancor::Error>(value).expect("plain data of less than 2 GiB always serializes"))
}

pub(crate) fn decode<T>(bytes: &[u8]) -> Result<T, Malformed>
where
    T: Archive,
    T::Archived: for<'a> CheckBytes<HighValidator<'a, rancor::Error>> + Deserialize<T, HighDeserializer<rancor::Error>>,
{
    let mut aligned = AlignedVec::<16>::with_capacity(bytes.len());
    aligned.extend_from_slice(bytes);
    // rkyv's message could quote the bytes.
    rkyv::from_bytes::<T, rancor::Error>(&aligned).map_err(|_| Malformed("its contents are invalid"))
}

/// Collects the tail while a head is built.
#[derive(Default)]
pub(super) struct Writer {
    tail: Vec<Bytes>,
}

impl Writer {
    fn blob(&mut self, bytes: &Bytes) -> u64 {
        self.tail.push(bytes.clone());
        bytes.len() as u64
    }

    pub fn entries<'a>(&mut self, entries: impl IntoIterator<Item = &'a Entry>) -> Vec<EntryHead> {
        let head = |entry: &Entry| EntryHead {
            id: entry.log_id.into(),
            payload: match &entry.payload {
                EntryPayload::Blank => PayloadHead::Blank,
                EntryPayload::Normal(proposal) => PayloadHead::Proposal { bytes: self.blob(&proposal.0) },
                EntryPayload::Membership(membership) => PayloadHead::Members(membership.into()),
            },
        };
        entries.into_iter().map(head).collect()
    }

    pub fn snapshot(&mut self, snapshot: &Snapshot) -> SnapshotHead {
        let membership = &snapshot.meta.last_membership;
        SnapshotHead {
            last: snapshot.meta.last_log_id.map(Id::from),
            members_id: membership.log_id().map(Id::from),
            members: membership.membership().into(),
            bytes: self.blob(&snapshot.snapshot),
        }
    }

    pub fn proposal(&mut self, proposal: &Bytes) -> u64 {
        self.blob(proposal)
    }

    /// Joins an encoded head and the tail.
    pub fn finish(self, head: &[u8]) -> Bytes {
        let mut bytes = Vec::with_capacity(4 + head.len() + self.tail.iter().map(Bytes::len).sum::<usize>());
        bytes.extend_from_slice(&(head.len() as u32).to_le_bytes());
        bytes.extend_from_slice(head);
        for blob in &self.tail {
            bytes.extend_from_slice(blob);
        }
        bytes.into()
    }
}

/// Hands out the tail while a head is converted.
pub(super) struct Reader {
    tail: Bytes,
}

impl Reader {
    /// Splits off the encoded head.
    pub fn new(mut bytes: Bytes) -> Result<(Bytes, Self), Malformed> {
        let length = bytes.try_get_u32_le().map_err(|_| Malformed("it is truncated"))?;
        let mut reader = Self { tail: bytes };
        Ok((reader.blob(length.into())?, reader))
    }

    pub fn blob(&mut self, bytes: u64) -> Result<Bytes, Malformed> {
        if bytes > self.tail.len() as u64 {
            return Err(Malformed("it is truncated"));
        }
        Ok(self.tail.split_to(bytes as usize))
    }

    pub fn entries(&mut self, heads: Vec<EntryHead>) -> Result<Vec<Entry>, Malformed> {
        let entry = |head: EntryHead| {
            let payload = match head.payload {
                PayloadHead::Blank => EntryPayload::Blank,
                PayloadHead::Proposal { bytes } => EntryPayload::Normal(Encoded(self.blob(bytes)?)),
                PayloadHead::Members(members) => EntryPayload::Membership(members.into()),
            };
            Ok(Entry { log_id: head.id.into(), payload })
        };
        heads.into_iter().map(entry).collect()
    }

    pub fn snapshot(&mut self, head: SnapshotHead) -> Result<Snapshot, Malformed> {
        let last_membership = StoredMembership::new(head.members_id.map(LogId::from), head.members.into());
        let meta = SnapshotMeta { last_log_id: head.last.map(LogId::from), last_membership };
        Ok(Snapshot { meta, snapshot: self.blob(head.bytes)? })
    }

    pub fn finish(self) -> Result<(), Malformed> {
        if self.tail.is_empty() { Ok(()) } else { Err(Malformed("it has trailing bytes")) }
    }
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct Id {
    term: u64,
    node: u64,
    index: u64,
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct VoteHead {
    term: u64,
    node: u64,
    committed: bool,
}

#[derive(Archive, Serialize, Deserialize)]
struct Members {
    voters: Vec<Vec<u64>>,
    nodes: Vec<u64>,
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct EntryHead {
    id: Id,
    payload: PayloadHead,
}

#[derive(Archive, Serialize, Deserialize)]
enum PayloadHead {
    Blank,
    Proposal { bytes: u64 },
    Members(Members),
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct SnapshotHead {
    last: Option<Id>,
    members_id: Option<Id>,
    members: Members,
    bytes: u64,
}

impl From<LogId> for Id {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index }
    }
}

impl From<Id> for LogId {
    fn from(id: Id) -> Self {
        Self::new(LeaderId { term: id.term, node_id: id.node }, id.index)
    }
}

impl From<Vote> for VoteHead {
    fn from(vote: Vote) -> Self {
        Self { term: vote.leader_id.term, node: vote.leader_id.node_id, committed: vote.committed }
    }
}

impl From<VoteHead> for Vote {
    fn from(vote: VoteHead) -> Self {
        Self { leader_id: LeaderId { term: vote.term, node_id: vote.node }, committed: vote.committed }
    }
}

impl From<&super::Membership> for Members {
    fn from(membership: &super::Membership) -> Self {
        Self {
            voters: membership.get_joint_config().iter().map(|voters| voters.iter().copied().collect()).collect(),
            nodes: membership.nodes().map(|(id, _)| *id).collect(),
        }
    }
}

impl From<Members> for super::Membership {
    fn from(members: Members) -> Self {
        Membership::new_with_defaults(members.voters.into_iter().map(BTreeSet::from_iter).collect(), members.nodes)
    }
}
