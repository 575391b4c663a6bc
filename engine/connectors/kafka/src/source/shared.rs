//! What the assigner, the surveyor and the readers of one table share on a worker.

use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::thread::JoinHandle;

use super::compaction::Tombstones;
use super::frontier::Frontier;
use super::group::Group;
use super::offset::PartitionOffset;
use super::scan::Scan;
use super::standby::{Stage, Standby};
use super::survey::Surveys;
use crate::client::Client;
use crate::connect::{ConnectorStatus, JobRun};
use crate::error::{Code, Diagnostic, Result};
use crate::lock;
use crate::login::Login;
use crate::options::SCAN_ACCEPT_LOSS;

/// A core's parked records take a quarter of its share of the table's memory, between these bounds.
const PARKED_BYTES: (usize, usize) = (1 << 20, 8 << 20);

/// An assigned partition. Replaced by a new split after data loss.
pub struct Split {
    /// Where its reader begins.
    pub start: PartitionOffset,
    /// Records precede the start, so the partition holds the watermark even when all of it has been read.
    pub has_records: bool,
    /// That is only inferred from offsets, and no record has been seen yet.
    pub needs_probe: AtomicBool,
    /// A probe has found that all records before the start were aborted.
    pub has_only_aborted: AtomicBool,
    pub tombstones: Tombstones,
    /// The partition's end offset when it was assigned.
    pub first_high: i64,
    /// The reader's next offset.
    pub offset: AtomicI64,
    /// The leader epoch of the reader's last record; negative if unknown.
    pub epoch: AtomicI32,
    /// `scan.accept-loss` covers the records that existed at the start of this run.
    pub is_excused: AtomicBool,
    /// The broker doesn't have that offset.
    pub is_out_of_range: AtomicBool,
    /// The broker has a different record in place of the last one that was read. Implies `is_out_of_range`.
    pub is_rewritten: AtomicBool,
    /// The partition's end offset at the last check.
    pub high: AtomicI64,
}

impl Split {
    pub fn new(start: PartitionOffset, low: i64, high: i64) -> Arc<Self> {
        let has_records = low < high && low < start.offset && !start.is_empty;
        Arc::new(Self {
            has_records,
            needs_probe: (has_records && start.last.is_none()).into(),
            has_only_aborted: false.into(),
            tombstones: Tombstones::new(start.caught_up.filter(|_| !start.is_empty)),
            first_high: high,
            is_rewritten: false.into(),
            offset: start.offset.into(),
            epoch: start.epoch.unwrap_or(-1).into(),
            is_excused: false.into(),
            is_out_of_range: false.into(),
            high: high.into(),
            start,
        })
    }

    pub fn position(&self) -> PartitionOffset {
        let offset = self.offset.load(Relaxed);
        let last = self.start.last.filter(|_| offset == self.start.offset);
        PartitionOffset { offset, last, caught_up: self.tombstones.caught_up(), epoch: self.last_epoch(), ..self.start.clone() }
    }

    pub fn last_epoch(&self) -> Option<i32> {
        Some(self.epoch.load(Relaxed)).filter(|epoch| *epoch >= 0)
    }

    /// Whether the user has accepted the loss of the record at `offset`.
    pub fn excuses(&self, offset: i64) -> bool {
        self.is_excused.load(Relaxed) && offset < self.first_high
    }

    pub fn is_finished(&self) -> bool {
        self.start.ends_at(self.offset.load(Relaxed))
    }
}

/// The current assignment.
#[derive(Clone, Default)]
pub struct Assignment {
    /// `None` when the run has ended.
    pub client: Option<Arc<Client>>,
    /// A partition keeps its index, which is its split id.
    pub splits: Vec<Arc<Split>>,
    /// All topics of the table, also those that only other workers read.
    pub topics: Vec<String>,
    pub failure: Option<Diagnostic>,
}

pub struct SharedState {
    pub scan: Arc<Scan>,
    pub login: Arc<Login>,
    pub run: JobRun,
    pub cores: usize,
    /// A core's buffer limit for held and waiting partitions; beyond it they are paused.
    pub parked_bytes_max: usize,
    pub assignment: Mutex<Assignment>,
    /// Incremented when `assignment` changes.
    pub generation: AtomicU64,
    /// Incremented after each of the assigner's checks, which may have updated the splits.
    pub checks: AtomicU64,
    /// Why the brokers can't be reached.
    pub outage: Mutex<Option<String>>,
    /// What the reader of each core waits for.
    pub waits: Mutex<Vec<Option<String>>>,
    pub tombstones: AtomicU64,
    pub surveys: Surveys,
    pub frontier: Frontier,
    pub group: Group,
    /// Set if the table continues a history.
    pub standby: Option<Standby>,
    /// A survey has found records in a partition that isn't assigned.
    pub wants_discovery: AtomicBool,
    pub is_closed: AtomicBool,
    /// The assigner's.
    pub thread: Mutex<Option<JoinHandle<()>>>,
    gone: AtomicU64,
    lookup_client: Mutex<Weak<Client>>,
}

impl SharedState {
    pub fn new(scan: &Arc<Scan>, login: &Arc<Login>, run: &JobRun, standby: Option<Standby>) -> Self {
        let cores = run.cores.max(1);
        let surveys = Surveys::new(cores, if run.workers() > 1 { run.local_cores() } else { 0..cores });
        if !scan.reads_new_records() {
            surveys.disable();
        }

        Self {
            scan: scan.clone(),
            login: login.clone(),
            run: run.clone(),
            cores,
            parked_bytes_max: (run.buffer_bytes / run.local_cores().len().max(1) / 4).clamp(PARKED_BYTES.0, PARKED_BYTES.1),
            assignment: Mutex::default(),
            generation: 0.into(),
            checks: 0.into(),
            outage: Mutex::default(),
            waits: Mutex::new(vec![None; cores]),
            tombstones: 0.into(),
            surveys,
            frontier: Frontier::new(cores),
            group: Group::new(scan, run),
            standby,
            wants_discovery: false.into(),
            is_closed: false.into(),
            thread: Mutex::default(),
            gone: 0.into(),
            lookup_client: Mutex::default(),
        }
    }

    pub fn stage(&self) -> Stage {
        self.standby.as_ref().map_or(Stage::Reading, Standby::stage)
    }

    /// See [`Surveys::may_be_idle`]. A table holds the watermark while it reads its history.
    pub fn may_be_idle(&self) -> bool {
        self.stage() != Stage::Waiting && self.surveys.may_be_idle()
    }

    /// A client for lookups. The readers' client would answer only after its pending fetch, and hides open transactions.
    pub fn lookup_client(&self) -> Result<Arc<Client>> {
        let mut shared = lock(&self.lookup_client);
        let client = shared.upgrade().map_or_else(|| Client::without_group(&self.login, &self.run), Ok)?;
        *shared = Arc::downgrade(&client);
        Ok(client)
    }

    pub fn change(&self, change: impl FnOnce(&mut Assignment)) {
        change(&mut lock(&self.assignment));
        self.generation.fetch_add(1, Relaxed);
    }

    /// The option that accepts a loss at `position`.
    pub fn consent(&self, position: &PartitionOffset) -> String {
        format!("'{SCAN_ACCEPT_LOSS}' = '{}'", position.accepted_loss.max(self.scan.accepted_loss) + 1)
    }

    /// Fails, unless the user has accepted this loss or all.
    pub fn lose(&self, position: &PartitionOffset, what: &str, records: i64, is_excused: bool) -> Result<()> {
        let message = format!("cannot read partition {} from offset {}: {what}", position.name(), position.offset);
        if !self.scan.continues_after_loss && !is_excused {
            let consent = self.consent(position);
            let hint = format!(
                "check the broker address and the topic's retention; to continue without the lost records, set {consent}"
            );
            return Err(Diagnostic::new(Code::RecordsGone, message).hint(hint));
        }

        tracing::warn!(table = self.scan.table, code = %Code::RecordsGone, "{message}");
        self.gone.fetch_add(records.max(0) as u64, Relaxed);
        Ok(())
    }

    /// Commits offsets to the group, for lag monitors and later revisions of the job.
    pub fn publish(&self, partitions: &[PartitionOffset]) -> Result<()> {
        let client = lock(&self.assignment).client.clone();
        let client = client.filter(|_| !partitions.is_empty() && lock(&self.outage).is_none());
        client.map_or(Ok(()), |client| self.group.publish(&client, partitions))
    }

    pub fn request_discovery(&self) {
        self.wants_discovery.store(true, Relaxed);
        if let Some(thread) = &*lock(&self.thread) {
            thread.thread().unpark();
        }
    }

    pub fn status(&self) -> ConnectorStatus {
        let unread =
            |split: &Arc<Split>| (split.start.end.unwrap_or(split.high.load(Relaxed)) - split.offset.load(Relaxed)).max(0) as u64;
        let behind = lock(&self.assignment).splits.iter().map(unread).sum();
        let outage = lock(&self.outage).clone();
        let of_reader = lock(&self.waits).iter().flatten().next().cloned();

        ConnectorStatus {
            behind: Some(behind),
            waits_for: outage.or(of_reader).or_else(|| self.surveys.waits_for()),
            counts: vec![("tombstone", self.tombstones.load(Relaxed)), ("gone", self.gone.load(Relaxed))],
        }
    }

    pub fn partition_names(&self) -> Vec<String> {
        lock(&self.assignment).splits.iter().map(|split| split.start.name()).collect()
    }

    pub fn close(&self) {
        self.is_closed.store(true, Relaxed);
        self.surveys.close();
        let thread = lock(&self.thread).take();
        if let Some(thread) = thread {
            thread.thread().unpark();
            drop(thread.join());
        }
    }
}

pub fn no_leader(topic: &str, partition: i32) -> Diagnostic {
    Diagnostic::new(Code::SourceUnavailable, format!("partition {topic}/{partition} has no leader"))
        .hint("start a broker that has a replica of the partition")
        .of_outage()
}
