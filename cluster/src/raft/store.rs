//! openraft's log store: the log in memory, and a thread that makes its changes durable.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogIdOptionExt, LogState, RaftLogReader};
use tiderace_storage::Device;
use tokio::sync::oneshot;

use super::contents::{Contents, JournalRecord, Progress, payload_bytes};
use super::journal::Journal;
use super::{Entry, LogId, Snapshot, Types, Vote};
use crate::lock;

/// Entries are sent to a follower in batches of this size, or alone if they are larger.
const BATCH_BYTES: usize = 1 << 20;
/// The maximum number of records that share one sync.
const GROUP_RECORDS_MAX: usize = 256;

type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

struct Write {
    record: JournalRecord,
    /// The log's progress with this record.
    progress: Progress,
    done: Done,
}

/// A handle to the log.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    inner: Arc<Mutex<Inner>>,
    durable: Arc<Mutex<Progress>>,
}

#[derive(Debug)]
struct Inner {
    contents: Contents,
    /// The queue is short: each worker has one proposal in flight, and the leader one batch for each follower.
    writer: Option<(mpsc::Sender<Write>, JoinHandle<()>)>,
}

impl Store {
    /// Opens or creates the log, and starts its thread. An empty log gets `first` as its first entry. Blocks.
    pub fn open(device: impl Device + Send + 'static, salt: u64, first: Option<Entry>) -> io::Result<Self> {
        let (mut journal, mut contents) = Journal::open(device, salt)?;
        if contents.progress.entries == 0 {
            contents.apply(JournalRecord::Entries(first.into_iter().collect()));
        }

        // What a killed process wrote may not have been synced, but Raft will take it as durable.
        journal.append(&JournalRecord::Base(contents.clone())).map_err(io::Error::other)?;
        let durable = Arc::new(Mutex::new(contents.progress));
        let (sender, receiver) = mpsc::channel();
        let thread = std::thread::Builder::new().name("raft-log".to_owned()).spawn({
            let durable = durable.clone();
            move || write_all(journal, &receiver, &durable)
        })?;
        Ok(Self { inner: Arc::new(Mutex::new(Inner { contents, writer: Some((sender, thread)) })), durable })
    }

    /// Refuses further changes, and waits until the thread has released the device.
    pub fn close(&self) {
        let writer = lock(&self.inner).writer.take();
        if let Some((sender, thread)) = writer {
            drop(sender);
            let _ = thread.join();
        }
    }

    /// The progress, including changes that aren't durable yet.
    pub fn progress(&self) -> Progress {
        lock(&self.inner).contents.progress
    }

    pub fn durable_progress(&self) -> Progress {
        *lock(&self.durable)
    }

    /// The size of the proposals that haven't been purged.
    pub fn entry_bytes(&self) -> usize {
        lock(&self.inner).contents.entries.values().map(payload_bytes).sum()
    }

    pub fn snapshot(&self) -> Option<Snapshot> {
        lock(&self.inner).contents.snapshot.clone()
    }

    /// Stores a snapshot, unless a later one was installed while it was built.
    pub async fn save_snapshot(&self, snapshot: Snapshot) -> io::Result<()> {
        self.write(|contents| {
            let newer = contents.snapshot.clone().filter(|known| known.meta.last_log_id > snapshot.meta.last_log_id);
            JournalRecord::Snapshot(newer.unwrap_or(snapshot))
        })
        .await
    }

    /// Applies a record in memory at once; `done` is called when it is durable.
    fn submit(&self, record: impl FnOnce(&Contents) -> JournalRecord, done: Done) -> io::Result<()> {
        let inner = &mut *lock(&self.inner);
        let (sender, _) = inner.writer.as_ref().ok_or_else(closed)?;
        let record = record(&inner.contents);
        inner.contents.apply(record.clone());
        sender.send(Write { record, progress: inner.contents.progress, done }).map_err(|_| closed())
    }

    async fn write(&self, record: impl FnOnce(&Contents) -> JournalRecord) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        self.submit(record, Box::new(move |result| drop(sender.send(result))))?;
        receiver.await.map_err(|_| closed())?
    }
}

fn closed() -> io::Error {
    io::Error::other("the log is closed")
}

fn write_all(mut journal: Journal<impl Device>, receiver: &mpsc::Receiver<Write>, durable: &Mutex<Progress>) {
    let mut result = Ok(());
    while let Ok(first) = receiver.recv() {
        let group: Vec<Write> = std::iter::once(first).chain(receiver.try_iter()).take(GROUP_RECORDS_MAX).collect();
        // An error is final: after a failed sync nobody knows what is on the disk.
        result = result.and_then(|()| group.iter().try_for_each(|write| journal.append(&write.record)));
        result = result.and_then(|()| journal.sync());
        for write in group {
            if result.is_ok() {
                lock(durable).raise(write.progress);
            }
            (write.done)(result.clone().map_err(io::Error::other));
        }
    }
}

impl RaftLogReader<Types> for Store {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(&mut self, range: R) -> io::Result<Vec<Entry>> {
        // `BTreeMap::range` would panic on a reversed range.
        let inner = lock(&self.inner);
        let from = inner.contents.entries.range((range.start_bound().cloned(), std::ops::Bound::Unbounded));
        Ok(from.take_while(|(index, _)| range.contains(index)).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(lock(&self.inner).contents.vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let inner = lock(&self.inner);
        let mut entries = Vec::new();
        let mut bytes = 0;

        // If `start` was purged meanwhile, this returns nothing, which openraft tolerates, rather than a batch with a gap.
        for entry in (start..end).map_while(|index| inner.contents.entries.get(&index)) {
            bytes += payload_bytes(entry);
            if bytes > BATCH_BYTES && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }

        Ok(entries)
    }
}

impl RaftLogStorage<Types> for Store {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let contents = &lock(&self.inner).contents;
        Ok(LogState { last_purged_log_id: contents.purged, last_log_id: contents.last_id() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.write(|_| JournalRecord::Vote(*vote)).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        self.submit(|_| JournalRecord::Entries(entries.into_iter().collect()), Box::new(|result| callback.io_completed(result)))
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.write(|_| JournalRecord::Truncate(last.next_index())).await
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        self.write(|contents| {
            let mut rest = contents.clone();
            rest.entries = rest.entries.split_off(&(last.index + 1));
            rest.purged = rest.purged.max(Some(last));
            JournalRecord::Base(rest)
        })
        .await
    }
}
