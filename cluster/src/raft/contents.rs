//! What the Raft log holds, and the records that change it.

use std::collections::BTreeMap;

use bytes::Bytes;
use openraft::{EntryPayload, LogIdOptionExt};

use super::codec::{self, EntryHead, Id, Malformed, Reader, SnapshotHead, VoteHead, Writer};
use super::{Entry, LogId, Snapshot, Vote};

/// How far a log has ever come. Neither number shrinks, even on truncation, unless the volume is restored from an older copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Progress {
    pub term: u64,
    pub entries: u64,
}

impl Progress {
    pub fn raise(&mut self, other: Self) {
        *self = Self { term: self.term.max(other.term), entries: self.entries.max(other.entries) };
    }

    pub fn is_behind(self, other: Self) -> bool {
        self.term < other.term || self.entries < other.entries
    }
}

/// The whole log, in memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contents {
    pub vote: Option<Vote>,
    pub purged: Option<LogId>,
    pub snapshot: Option<Snapshot>,
    pub entries: BTreeMap<u64, Entry>,
    pub progress: Progress,
}

/// A record of the write-ahead log.
#[derive(Clone, Debug)]
pub(crate) enum JournalRecord {
    Vote(Vote),
    Entries(Vec<Entry>),
    /// Removes the entries from this index on.
    Truncate(u64),
    Snapshot(Snapshot),
    /// Replaces everything, so that earlier records can be deleted.
    Base(Contents),
}

#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
enum Head {
    Vote(VoteHead),
    Entries(Vec<EntryHead>),
    Truncate(u64),
    Snapshot(SnapshotHead),
    Base { vote: Option<VoteHead>, purged: Option<Id>, snapshot: Option<SnapshotHead>, entries: Vec<EntryHead>, longest: u64 },
}

/// The size of an entry's proposal.
pub(super) fn payload_bytes(entry: &Entry) -> usize {
    if let EntryPayload::Normal(proposal) = &entry.payload { proposal.0.len() } else { 0 }
}

impl Contents {
    pub fn last_id(&self) -> Option<LogId> {
        self.entries.last_key_value().map(|(_, entry)| entry.log_id).or(self.purged)
    }

    pub fn snapshot_id(&self) -> Option<LogId> {
        self.snapshot.as_ref().and_then(|snapshot| snapshot.meta.last_log_id)
    }

    pub fn apply(&mut self, record: JournalRecord) {
        match record {
            JournalRecord::Vote(vote) => self.vote = Some(vote),
            JournalRecord::Entries(entries) => self.entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry))),
            JournalRecord::Truncate(from) => drop(self.entries.split_off(&from)),
            JournalRecord::Snapshot(snapshot) => self.snapshot = Some(snapshot),
            JournalRecord::Base(contents) => *self = contents,
        }

        let last = [self.last_id(), self.snapshot_id()].into_iter().flatten().map(|id| id.index.saturating_add(1)).max();
        self.progress.raise(Progress { term: self.vote.map_or(0, |vote| vote.leader_id.term), entries: last.unwrap_or(0) });
    }

    /// Whether the entries follow the purged ones without a gap.
    pub fn is_contiguous(&self) -> bool {
        self.entries.keys().zip(self.purged.next_index()..).all(|(index, expected)| *index == expected)
    }
}

impl JournalRecord {
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::default();
        let head = match self {
            Self::Vote(vote) => Head::Vote((*vote).into()),
            Self::Entries(entries) => Head::Entries(writer.entries(entries)),
            Self::Truncate(from) => Head::Truncate(*from),
            Self::Snapshot(snapshot) => Head::Snapshot(writer.snapshot(snapshot)),
            Self::Base(contents) => Head::Base {
                vote: contents.vote.map(VoteHead::from),
                purged: contents.purged.map(Id::from),
                snapshot: contents.snapshot.as_ref().map(|snapshot| writer.snapshot(snapshot)),
                entries: writer.entries(contents.entries.values()),
                longest: contents.progress.entries,
            },
        };
        writer.finish(&codec::encode(&head))
    }

    pub fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        let (head, mut reader) = Reader::new(bytes)?;
        let record = match codec::decode(&head)? {
            Head::Vote(vote) => Self::Vote(vote.into()),
            Head::Entries(entries) => Self::Entries(reader.entries(entries)?),
            Head::Truncate(from) => Self::Truncate(from),
            Head::Snapshot(snapshot) => Self::Snapshot(reader.snapshot(snapshot)?),
            Head::Base { vote, purged, snapshot, entries, longest } => Self::Base(Contents {
                vote: vote.map(Vote::from),
                purged: purged.map(LogId::from),
                snapshot: snapshot.map(|snapshot| reader.snapshot(snapshot)).transpose()?,
                entries: reader.entries(entries)?.into_iter().map(|entry| (entry.log_id.index, entry)).collect(),
                progress: Progress { term: 0, entries: longest },
            }),
        };

        reader.finish()?;
        Ok(record)
    }
}
