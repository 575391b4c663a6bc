//! Everything that touches openraft.

pub(crate) mod codec;
pub(crate) mod contents;
mod driver;
pub(crate) mod journal;
pub(crate) mod machine;
pub(crate) mod message;
pub(crate) mod rpc;
mod store;

use std::fmt;

use bytes::Bytes;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::{EmptyNode, EntryPayload};

pub(crate) use contents::Progress;
pub(crate) use driver::{drain, run};
pub(crate) use store::Store;

/// The first workers vote; the others are learners.
pub const VOTERS_MAX: usize = 5;

/// Whether these of a job's workers include a majority of its voters.
pub fn is_quorum(workers: usize, ordinals: impl Iterator<Item = usize>) -> bool {
    let voters = workers.min(VOTERS_MAX);
    ordinals.filter(|ordinal| *ordinal < voters).count() > voters / 2
}

openraft::declare_raft_types!(pub(crate) Types: D = Encoded, R = (), Node = EmptyNode);

pub(crate) type Raft = openraft::Raft<Types, machine::Machine>;
pub(crate) type Entry = openraft::Entry<Leader, EntryPayload<Encoded, Membership>>;
pub(crate) type LogId = openraft::LogId<Leader>;
pub(crate) type Vote = openraft::Vote<Leader>;
pub(crate) type Snapshot = openraft::Snapshot<Leader, Membership, Bytes>;
type SnapshotMeta = openraft::SnapshotMeta<Leader, Membership>;
type StoredMembership = openraft::StoredMembership<Leader, Membership>;
type Leader = LeaderId<u64, u64>;
type Membership = openraft::Membership<u64, EmptyNode>;

/// An encoded proposal. openraft requires the serde traits, but doesn't call them.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(from = "Vec<u8>", into = "Vec<u8>")]
pub(crate) struct Encoded(pub Bytes);

impl From<Vec<u8>> for Encoded {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl From<Encoded> for Vec<u8> {
    fn from(encoded: Encoded) -> Self {
        encoded.0.into()
    }
}

impl fmt::Display for Encoded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a proposal of {} bytes", self.0.len())
    }
}

impl fmt::Debug for Encoded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The entry with which every worker's log begins. `Raft::initialize` writes one like it, but cannot name learners.
pub(crate) fn first_entry(workers: usize) -> Entry {
    let voters = (0..workers.min(VOTERS_MAX) as u64).collect();
    let membership = Membership::new_with_defaults(vec![voters], 0..workers as u64);
    Entry { log_id: LogId::new(LeaderId { term: 0, node_id: 0 }, 0), payload: EntryPayload::Membership(membership) }
}
