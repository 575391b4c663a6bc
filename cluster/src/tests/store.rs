//! The log store, on a simulated disk.

use std::sync::Arc;

use bytes::Bytes;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::storage::RaftLogStorage;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, StorageError};
use tiderace_storage::{Device, DeviceOp, Done, Fault, SimDevice};

use super::harness::block_on;
use crate::error::Failure;
use crate::log::ReplicatedLog;
use crate::raft::contents::{Contents, JournalRecord};
use crate::raft::journal::Journal;
use crate::raft::machine::Machine;
use crate::raft::{Encoded, Entry, LogId, Snapshot, Store, Types, Vote, first_entry};

struct Builder;

impl StoreBuilder<Types, Store, Machine> for Builder {
    async fn build(&self) -> Result<((), Store, Machine), StorageError<Types>> {
        let store = Store::open(SimDevice::new(1), 2, None).unwrap();
        let machine = Machine::new(store.clone(), Arc::new(ReplicatedLog::new(3, Failure::default()))).unwrap();
        Ok(((), store, machine))
    }
}

#[test]
fn passes_the_suite_of_openraft() {
    block_on(Suite::test_all(Builder)).unwrap();
}

pub fn id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId { term, node_id: 1 }, index)
}

pub fn entry(term: u64, index: u64, bytes: usize) -> Entry {
    Entry { log_id: id(term, index), payload: EntryPayload::Normal(Encoded(vec![(term + index) as u8; bytes].into())) }
}

pub fn snapshot(last: LogId) -> Snapshot {
    let meta = openraft::SnapshotMeta { last_log_id: Some(last), ..Default::default() };
    Snapshot { meta, snapshot: Bytes::from_static(b"state") }
}

/// Records of every kind. With large entries they span chunks and segments.
pub fn history(bytes: usize) -> Vec<JournalRecord> {
    let mut records = vec![
        JournalRecord::Entries(vec![first_entry(7)]),
        JournalRecord::Vote(Vote::new_committed(1, 1)),
        JournalRecord::Entries(vec![entry(1, 1, 10), entry(1, 2, 2 * bytes)]),
        JournalRecord::Entries(vec![entry(1, 3, bytes), entry(1, 4, 0), entry(1, 5, 1)]),
        JournalRecord::Vote(Vote::new(2, 1)),
        JournalRecord::Truncate(3),
        JournalRecord::Entries(vec![entry(2, 3, bytes)]),
        JournalRecord::Snapshot(snapshot(id(1, 2))),
    ];

    let mut base = after(&records);
    base.entries = base.entries.split_off(&3);
    base.purged = Some(id(1, 2));
    records.extend([JournalRecord::Base(base), JournalRecord::Entries(vec![entry(2, 4, 10)])]);
    records
}

fn after(records: &[JournalRecord]) -> Contents {
    let mut contents = Contents::default();
    for record in records {
        contents.apply(record.clone());
    }
    contents
}

fn is_same(one: &Contents, other: &Contents) -> bool {
    let snapshot = |contents: &Contents| contents.snapshot.clone().map(|snapshot| (snapshot.meta, snapshot.snapshot));
    (one.vote, one.purged, &one.entries, one.progress, snapshot(one))
        == (other.vote, other.purged, &other.entries, other.progress, snapshot(other))
}

#[test]
fn a_power_loss_at_any_operation_keeps_what_was_synced() {
    let records = history(400_000);
    for operation in 0.. {
        let (mut journal, _) = Journal::open(SimDevice::new(operation), 1).unwrap();
        let first = journal.device().submitted();
        journal.device().inject(first + operation, Fault::PowerOff);
        let synced = records.iter().take_while(|record| journal.append(record).and_then(|()| journal.sync()).is_ok()).count();
        let (mut reopened, found) = Journal::open(journal.device().crash(operation), 2).unwrap();
        let mut possible = (synced..=records.len().min(synced + 1)).map(|count| after(&records[..count]));
        assert!(possible.any(|expected| is_same(&expected, &found)), "operation {operation}, after {synced} records");

        // A torn record doesn't spoil the next one.
        reopened.append(&JournalRecord::Vote(Vote::new(9, 0))).and_then(|()| reopened.sync()).unwrap();
        let (_, mut again) = Journal::open(reopened.device().crash(operation), 3).unwrap();
        assert_eq!(again.vote, Some(Vote::new(9, 0)));
        again.vote = found.vote;
        again.progress.term = found.progress.term;
        assert!(is_same(&again, &found));
        if !journal.device().is_off() {
            assert!(operation > records.len() as u64 && found.progress.entries == 6);
            break;
        }
    }
}

#[test]
fn purged_entries_leave_the_disk() {
    let (mut journal, mut contents) = Journal::open(SimDevice::new(1), 1).unwrap();
    for index in 0..100 {
        journal.append(&JournalRecord::Entries(vec![entry(1, index, 200_000)])).unwrap();
        if index % 5 == 4 {
            contents.purged = Some(id(1, index));
            journal.append(&JournalRecord::Base(contents.clone())).unwrap();
            let Ok(Done::Files(files)) = journal.device().execute(DeviceOp::List) else { panic!("cannot list the files") };
            assert!(files.iter().map(|(_, bytes)| bytes).sum::<u64>() <= 2 << 20, "{files:?}");
        }
    }

    assert_eq!(Journal::open(journal.device().crash(1), 2).unwrap().1.last_id(), Some(id(1, 99)));
}

#[test]
fn a_failed_write_is_final() {
    let (mut journal, _) = Journal::open(SimDevice::new(1), 1).unwrap();
    let mut device = journal.device().crash(1);
    device.inject(device.submitted() + 20, Fault::Io);
    let mut store = Store::open(device, 2, None).unwrap();
    let results: Vec<bool> = (1..40).map(|term| block_on(store.save_vote(&Vote::new(term, 0))).is_ok()).collect();
    let saved = results.iter().take_while(|is_ok| **is_ok).count();
    assert!(saved > 0 && saved < results.len() && !results[saved..].contains(&true), "{results:?}");
    assert_eq!(store.durable_progress().term, saved as u64);
}
