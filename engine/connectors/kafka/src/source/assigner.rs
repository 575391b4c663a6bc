//! Discovers partitions, assigns them to cores, and checks that no unread record was lost. Runs on its own thread.
//!
//! A partition's core follows from its name alone, so workers need not agree on a listing. Each tracks only its own partitions.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rdkafka::Offset;
use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::error::KafkaError;

use super::offset::{self, DELETED, LAYOUT, PartitionOffset};
use super::scan::{Bound, Scan, Topics};
use crate::client::{Client, Offsets, RECORD_OVERHEAD_BYTES, REQUEST, TOPIC_TIMEOUT, at_start, list, unknown_topic};
use crate::connect::{ConnectorStatus, JobRun};
use crate::error::{Code, Diagnostic, Result};
use crate::ffi::{self, Topic};
use crate::login::Login;
use crate::options::Kind;
use crate::{internal, lock};

/// How often topic ids and the ends of partitions are looked up.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of partitions per source.
const PARTITIONS_MAX: usize = 100_000;
/// A core's queue takes half of the core's share of the table's memory, and its parked records a quarter, between these bounds.
const QUEUE_BYTES: (usize, usize) = (2 << 20, 32 << 20);
const PARKED_BYTES: (usize, usize) = (1 << 20, 8 << 20);

/// An assigned partition. Replaced by a new split after data loss.
pub struct Split {
    /// Where its reader begins.
    pub start: PartitionOffset,
    /// The partition was empty when assigned, so it doesn't hold the watermark back.
    pub was_empty: bool,
    /// The reader's next offset.
    pub offset: AtomicI64,
    /// The broker doesn't have that offset.
    pub is_out_of_range: AtomicBool,
    /// The partition's end offset at the last check.
    high: AtomicI64,
}

impl Split {
    fn new(start: PartitionOffset, low: i64, high: i64) -> Arc<Self> {
        Arc::new(Self {
            was_empty: low >= high,
            offset: start.offset.into(),
            is_out_of_range: false.into(),
            high: high.into(),
            start,
        })
    }

    fn is_finished(&self) -> bool {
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
    pub failure: Option<Diagnostic>,
}

/// State shared by the assigner and the readers.
#[derive(Default)]
pub struct SharedState {
    pub cores: usize,
    /// A core's buffer limit for held and waiting partitions; beyond it they are paused.
    pub parked_bytes_max: usize,
    pub assignment: Mutex<Assignment>,
    /// Incremented when `assignment` changes.
    pub generation: AtomicU64,
    /// Why the brokers can't be reached.
    pub outage: Mutex<Option<String>>,
    /// What the reader of each core waits for.
    pub waits: Mutex<Vec<Option<String>>>,
    pub tombstones: AtomicU64,
    gone: AtomicU64,
    is_closed: AtomicBool,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl SharedState {
    fn change(&self, change: impl FnOnce(&mut Assignment)) {
        change(&mut lock(&self.assignment));
        self.generation.fetch_add(1, Relaxed);
    }

    /// Writes the group's offsets, without waiting: they are for people and lag monitors.
    pub fn publish(&self, partitions: &[PartitionOffset]) {
        let client = lock(&self.assignment).client.clone();
        let Some(client) = client.filter(|_| !partitions.is_empty() && lock(&self.outage).is_none()) else { return };
        let offsets = list(partitions.iter().map(|position| (position.topic.as_str(), position.partition, Offset::Offset(position.offset))));
        if let Err(error) = offsets.and_then(|offsets| client.consumer.commit(&offsets, CommitMode::Async)) {
            tracing::warn!(%error, "the group's offsets can't be written; the checkpoint has them");
        }
    }

    pub fn status(&self) -> ConnectorStatus {
        let unread =
            |split: &Arc<Split>| (split.start.end.unwrap_or(split.high.load(Relaxed)) - split.offset.load(Relaxed)).max(0) as u64;
        let behind = lock(&self.assignment).splits.iter().map(unread).sum();
        let outage = lock(&self.outage).clone();
        ConnectorStatus {
            behind: Some(behind),
            waits_for: outage.or_else(|| lock(&self.waits).iter().flatten().next().cloned()),
            counts: vec![("tombstone", self.tombstones.load(Relaxed)), ("gone", self.gone.load(Relaxed))],
        }
    }

    pub fn partition_names(&self) -> Vec<String> {
        lock(&self.assignment).splits.iter().map(|split| split.start.name()).collect()
    }

    pub fn close(&self) {
        self.is_closed.store(true, Relaxed);
        let thread = lock(&self.thread).take();
        if let Some(thread) = thread {
            thread.thread().unpark();
            drop(thread.join());
        }
    }
}

pub struct Assigner {
    scan: Arc<Scan>,
    login: Arc<Login>,
    run: JobRun,
    client: Arc<Client>,
    shared: Arc<SharedState>,
    splits: Vec<Arc<Split>>,
    /// Since when the broker hasn't listed a split, by its index.
    unlisted: HashMap<usize, Instant>,
}

/// The occasion for a check.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Refresh {
    FirstStart,
    Restore,
    Discovery,
    Check,
}

/// The topics and partitions that the brokers report.
struct Listing {
    topics: HashMap<String, Topic>,
    /// Those of this worker's cores.
    partitions: Vec<(String, i32)>,
    lows: Offsets,
    highs: Offsets,
}

fn group(scan: &Scan, run: &JobRun) -> String {
    scan.group.clone().unwrap_or_else(|| format!("tiderace-{}-{}", run.name, scan.table))
}

fn connect(scan: &Scan, login: &Arc<Login>, run: &JobRun) -> Result<Arc<Client>> {
    // The limits apply to each core's queue, however many partitions feed it: half for bytes, half for the records' overhead.
    let half = (run.buffer_bytes / run.local_cores().len().max(1) / 2).clamp(QUEUE_BYTES.0, QUEUE_BYTES.1) / 2;
    let config = login.consumer(&[
        ("queued.max.messages.kbytes", &(half >> 10).to_string()),
        ("queued.min.messages", &(half / RECORD_OVERHEAD_BYTES).to_string()),
        ("fetch.max.bytes", "2097152"),
        ("fetch.queue.backoff.ms", "5"),
        ("fetch.wait.max.ms", "100"),
        ("enable.partition.eof", "true"),
        ("auto.offset.reset", "error"),
        ("isolation.level", "read_committed"),
    ]);
    Client::new(login, run, config, &group(scan, run))
}

impl Assigner {
    /// Assigns the existing partitions and starts the thread.
    pub fn start(scan: &Arc<Scan>, login: Arc<Login>, run: &JobRun) -> Result<Arc<SharedState>> {
        let restored = run.checkpoints.as_ref().filter(|checkpoints| checkpoints.version > 0);
        let partitions = restored.map_or(Ok(Vec::new()), |checkpoints| offset::all(&checkpoints.positions))?;
        let cores = run.cores.max(1);
        let parked_bytes_max = (run.buffer_bytes / run.local_cores().len().max(1) / 4).clamp(PARKED_BYTES.0, PARKED_BYTES.1);
        let shared =
            Arc::new(SharedState { cores, parked_bytes_max, waits: Mutex::new(vec![None; cores]), ..SharedState::default() });
        let mut assigner = Self {
            client: connect(scan, &login, run)?,
            scan: scan.clone(),
            login,
            run: run.clone(),
            shared: shared.clone(),
            splits: partitions.into_iter().map(|position| Split::new(position, 0, 0)).collect(),
            unlisted: HashMap::new(),
        };
        at_start(run, || assigner.refresh(if restored.is_some() { Refresh::Restore } else { Refresh::FirstStart }))?;
        let thread = std::thread::Builder::new().name("kafka-dealer".to_owned()).spawn(move || assigner.watch());
        *lock(&shared.thread) = Some(thread.map_err(internal)?);
        Ok(shared)
    }

    fn watch(mut self) {
        let mut discovered = Instant::now();
        loop {
            std::thread::park_timeout(self.scan.discovery.map_or(REFRESH_INTERVAL, |interval| interval.min(REFRESH_INTERVAL)));
            if self.shared.is_closed.load(Relaxed) || self.run.is_aborted() {
                return self.shared.change(|assignment| assignment.client = None);
            }
            let discovers = self.scan.discovery.is_some_and(|interval| discovered.elapsed() >= interval);
            match self.refresh(if discovers { Refresh::Discovery } else { Refresh::Check }) {
                Ok(()) => {
                    *lock(&self.shared.outage) = None;
                    discovered = if discovers { Instant::now() } else { discovered };
                }
                Err(Diagnostic { code: Code::SourceUnavailable | Code::BrokerRefuses, message, .. }) => {
                    *lock(&self.shared.outage) = Some(message)
                }
                Err(failure) => self.shared.change(|assignment| assignment.failure = Some(failure)),
            }
        }
    }

    fn failed(&self, error: &KafkaError, what: &str) -> Diagnostic {
        self.client.context().explain(error, what, Code::SourceUnavailable)
    }

    fn refresh(&mut self, refresh: Refresh) -> Result<()> {
        let assigns_new = refresh == Refresh::FirstStart || refresh != Refresh::Check && self.scan.end.is_none();
        let listing = self.list(assigns_new)?;
        if let (Refresh::FirstStart, Topics::Named(names)) = (refresh, &self.scan.topics)
            && let Some(name) = names.iter().find(|name| !listing.topics.contains_key(*name))
        {
            return Err(unknown_topic(name, &self.login));
        }
        let (before, mut has_jumped) = (self.splits.len(), false);
        for at in 0..before {
            has_jumped |= self.check(at, &listing, refresh)?;
        }
        if has_jumped {
            // The old client has stopped fetching those partitions, or has fetched from the wrong topic.
            self.client = connect(&self.scan, &self.login, &self.run)?;
        }
        if assigns_new {
            let new = self.new_splits(&listing, refresh)?;
            self.splits.extend(new);
        }
        if refresh != Refresh::Check || has_jumped {
            self.shared
                .change(|assignment| (assignment.client, assignment.splits) = (Some(self.client.clone()), self.splits.clone()));
        }
        Ok(())
    }

    fn list(&self, wants_new: bool) -> Result<Listing> {
        let mut names: BTreeSet<String> = self.splits.iter().map(|split| split.start.topic.clone()).collect();
        match &self.scan.topics {
            Topics::Named(named) => names.extend(named.iter().cloned()),
            Topics::Pattern(pattern) if wants_new => {
                let all =
                    self.client.consumer.fetch_metadata(None, REQUEST).map_err(|e| self.failed(&e, "the list of topics"))?;
                let matching =
                    all.topics().iter().filter(|topic| pattern.is_match(topic.name()) && !topic.name().starts_with("__"));
                names.extend(matching.map(|topic| topic.name().to_owned()));
            }
            Topics::Pattern(_) => {}
        }
        let names = Vec::from_iter(names);
        let failed = |error| {
            self.failed(
                &error,
                &self.scan.topics.only().map_or_else(|| "the table's topics".to_owned(), |name| format!("topic '{name}'")),
            )
        };
        let topics = ffi::describe(&self.client, &names, REQUEST).map_err(failed)?;
        if topics.iter().map(|topic| topic.partitions as usize).sum::<usize>() > PARTITIONS_MAX {
            return Err(Diagnostic::new(Code::InvalidOption, format!("the topics have more than {PARTITIONS_MAX} partitions")));
        }
        let all = topics.iter().flat_map(|topic| (0..topic.partitions).map(|at| (topic.name.clone(), at)));
        let partitions: Vec<_> = all.filter(|(topic, partition)| self.is_local(topic, *partition)).collect();
        Ok(Listing {
            lows: self.client.offsets(&partitions, Offset::Beginning).map_err(failed)?,
            highs: self.client.offsets(&partitions, Offset::End).map_err(failed)?,
            topics: topics.into_iter().map(|topic| (topic.name.clone(), topic)).collect(),
            partitions,
        })
    }

    /// Whether a core of this worker reads the partition.
    fn is_local(&self, topic: &str, partition: i32) -> bool {
        let core = offset::number(topic, partition) % self.shared.cores as u64;
        self.run.workers() == 1 || self.run.local_cores().contains(&(core as usize))
    }

    /// Whether the split has to resume at another offset.
    fn check(&mut self, at: usize, listing: &Listing, refresh: Refresh) -> Result<bool> {
        let split = self.splits[at].clone();
        if split.is_finished() {
            return Ok(false);
        }
        let is_out_of_range = split.is_out_of_range.load(std::sync::atomic::Ordering::Acquire);
        let (position, key) = (PartitionOffset { offset: split.offset.load(Relaxed), ..split.start.clone() }, split.start.key());
        let (Some(topic), Some(&low), Some(&high)) =
            (listing.topics.get(&position.topic), listing.lows.get(&key), listing.highs.get(&key))
        else {
            let is_noted = position.topic_id == DELETED;
            if is_noted || self.unlisted.entry(at).or_insert_with(Instant::now).elapsed() < TOPIC_TIMEOUT {
                return Ok(false);
            }
            self.lose(&position, "the partition is not there any more", split.high.load(Relaxed) - position.offset)?;
            self.splits[at] =
                Split::new(PartitionOffset { topic_id: DELETED.to_owned(), end: position.end.map(|_| 0), offset: 0, ..position }, 0, 0);
            return Ok(true);
        };
        self.unlisted.remove(&at);
        let is_anew =
            position.topic_id == DELETED || !position.topic_id.is_empty() && !topic.id.is_empty() && position.topic_id != topic.id;
        // While the job runs, records below the first offset may have been fetched in time.
        let offset = if is_anew {
            self.lose(&position, "the topic was created anew, or this is another cluster", split.high.load(Relaxed) - position.offset)?;
            low
        } else if is_out_of_range || refresh == Refresh::Restore && position.offset < low {
            self.within(&position, low, high)?
        } else {
            split.high.store(high, Relaxed);
            if refresh == Refresh::Restore {
                self.splits[at] = Split::new(position, low, high);
            }
            return Ok(false);
        };
        let end = position.end.map(|end| end.min(high));
        self.splits[at] = Split::new(PartitionOffset { topic_id: topic.id.clone(), offset, end, ..position }, low, high);
        Ok(true)
    }

    /// Where to resume in place of an offset that the broker doesn't have.
    fn within(&self, position: &PartitionOffset, low: i64, high: i64) -> Result<i64> {
        let gone = low - position.offset;
        let what = if gone > 0 {
            format!("it begins at {low}: {gone} records are gone")
        } else {
            format!("its log was cut, or never got there: it ends at {high}")
        };
        self.lose(position, &what, gone).map(|()| position.offset.min(high).max(low))
    }

    fn lose(&self, position: &PartitionOffset, what: &str, records: i64) -> Result<()> {
        let message = format!("partition {} is to be read from offset {}, but {what}", position.name(), position.offset);
        if !self.scan.goes_on_after_loss {
            let hint = "check the brokers' address and the topic's retention; if the records can't be brought back, 'scan.on-data-loss' = 'continue' counts them and goes on";
            return Err(Diagnostic::new(Code::RecordsGone, message).hint(hint));
        }
        tracing::warn!(table = self.scan.table, code = %Code::RecordsGone, "{message}");
        self.shared.gone.fetch_add(records.max(0) as u64, Relaxed);
        Ok(())
    }

    fn new_splits(&self, listing: &Listing, refresh: Refresh) -> Result<Vec<Arc<Split>>> {
        let known: HashSet<_> = self.splits.iter().map(|split| split.start.key()).collect();
        let start = if refresh == Refresh::FirstStart { &self.scan.start } else { &Bound::Earliest };
        let starts = self.offsets(start, listing)?;
        let ends = self.scan.end.as_ref().map(|end| self.offsets(end, listing)).transpose()?;
        let mut splits = Vec::new();
        for key in listing.partitions.iter().filter(|key| !known.contains(*key)) {
            let ((topic, partition), low, high) = (key.clone(), listing.lows[key], listing.highs[key]);
            // A group's offset that has expired is no loss if the table says what to do without one.
            let is_void = |offset: i64| *start == Bound::Group && self.scan.reset.is_some() && offset < low;
            let offset = match (starts.get(key).filter(|offset| !is_void(**offset)), self.scan.reset) {
                (Some(offset), _) => *offset,
                (None, Some("latest")) => high,
                (None, Some("none")) => {
                    let message = format!(
                        "partition {topic}/{partition} has no offset to start at, and 'properties.auto.offset.reset' is 'none'"
                    );
                    return Err(Diagnostic::new(Code::InvalidOption, message));
                }
                (None, _) => low,
            };
            let end = ends.as_ref().map(|ends| ends.get(key).copied().unwrap_or(low));
            let mut position = PartitionOffset { layout: LAYOUT, topic_id: listing.topics[&topic].id.clone(), topic, partition, offset, end };
            if offset < low {
                position.offset = self.within(&position, low, high)?;
            }
            splits.push(Split::new(position, low, high));
        }
        match (refresh, self.scan.kind, splits.len()) {
            (Refresh::FirstStart, ..) | (.., 0) => {}
            (_, Kind::Plain, partitions) => tracing::info!(table = self.scan.table, partitions, "new partitions are read"),
            (_, Kind::Upsert, partitions) => {
                tracing::warn!(
                    table = self.scan.table,
                    partitions,
                    "new partitions are read: a key that has moved has no order between its old and its new records"
                );
            }
        }
        Ok(splits)
    }

    /// Resolves a start or end bound to current offsets.
    fn offsets(&self, bound: &Bound, listing: &Listing) -> Result<Offsets> {
        let ask = |which, what: &str| self.client.offsets(&listing.partitions, which).map_err(|error| self.failed(&error, what));
        let of_group = || ask(Offset::Stored, &format!("group '{}'", group(&self.scan, &self.run)));
        Ok(match bound {
            Bound::Earliest => listing.lows.clone(),
            Bound::Latest => listing.highs.clone(),
            Bound::Group => of_group()?,
            Bound::Time(ms) => listing.highs.clone().into_iter().chain(ask(Offset::Offset(*ms), "offsets by time")?).collect(),
            Bound::Offsets(given) => {
                let topic = self.scan.topics.only().unwrap_or_default();
                let count = listing.topics.get(topic).map_or(0, |topic| topic.partitions);
                if let Some(partition) = given.keys().find(|partition| **partition >= count) {
                    return Err(Diagnostic::new(
                        Code::InvalidOption,
                        format!("the specific offsets name partition {partition}, which '{topic}' has not"),
                    ));
                }
                // As in Flink, the other partitions use the group's offsets.
                let others = if given.len() < count as usize { of_group()? } else { Offsets::new() };
                others
                    .into_iter()
                    .chain(given.iter().map(|(partition, offset)| ((topic.to_owned(), *partition), *offset)))
                    .collect()
            }
        })
    }
}
