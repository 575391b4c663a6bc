//! One core's partitions: takes their records from the core's queue and emits them as rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::time::{Duration, Instant};

use rdkafka::Offset;
use rdkafka::consumer::Consumer;
use rdkafka::error::RDKafkaErrorCode;
use serde_json::Value;
use tiderace_base::ids::SplitId;

use super::assigner::{SharedState, Split};
use super::fetched::{Fetched, Wanted};
use super::offset::{self, DELETED, PartitionOffset};
use super::rows::{RowMaker, RowPlan, Run};
use crate::client::list;
use crate::connect::{EventTime, SourceEvent, SourcePoll, SourceReader};
use crate::error::{Code, Diagnostic, Result};
use crate::ffi::{BATCH, Message, Queue};
use crate::{internal, lock};

/// A poll takes no more records when it has this many bytes.
const POLL_BYTES: usize = 1 << 20;
/// How long a poll waits for a record.
const WAIT: Duration = Duration::from_millis(20);
/// A partition that is not at its end and has delivered nothing for this long is lagging, and must not be treated as idle.
const BEHIND_AFTER: Duration = Duration::from_millis(250);
/// An idle placeholder for a core without partitions, as a source without splits would hold the watermark.
const NO_PARTITION: SplitId = SplitId(u32::MAX);

struct Partition {
    id: SplitId,
    split: Arc<Split>,
    records: Fetched,
    /// The offset after `records` and any trailing transaction markers.
    fetched: i64,
    is_assigned: bool,
    is_announced: bool,
    is_paused: bool,
    is_at_end: bool,
    is_out_of_range: bool,
    last_received: Option<Instant>,
}

impl Partition {
    fn new(id: SplitId, split: &Arc<Split>) -> Self {
        let fetched = split.offset.load(Relaxed);
        Self {
            id,
            split: split.clone(),
            records: Fetched::default(),
            fetched,
            is_assigned: false,
            is_announced: false,
            is_paused: false,
            is_at_end: false,
            is_out_of_range: false,
            last_received: None,
        }
    }

    fn offset(&self) -> i64 {
        self.records.first_offset().unwrap_or(self.fetched)
    }

    fn is_over(&self) -> bool {
        self.split.start.ends_at(self.offset()) || self.split.start.topic_id == DELETED
    }

    /// Handles a message; returns its error if the client can recover from it.
    fn take(&mut self, message: &Message<'_>, wanted: Wanted) -> Result<Option<RDKafkaErrorCode>> {
        use RDKafkaErrorCode as E;
        let (offset, end) = (message.offset(), self.split.start.end.unwrap_or(i64::MAX));
        match message.error() {
            None if offset < self.fetched => {}
            None if offset >= end => self.fetched = self.fetched.max(end),
            None => {
                self.records.push(message, wanted);
                (self.fetched, self.is_at_end) = (offset + 1, false);
            }
            Some(E::PartitionEOF) => (self.fetched, self.is_at_end) = (self.fetched.max(offset.min(end)), true),
            Some(E::AutoOffsetReset | E::OffsetOutOfRange | E::LogTruncation) => self.is_out_of_range = true,
            // The client would skip these records.
            Some(error @ (E::BadMessage | E::BadCompression | E::NotImplemented)) => {
                let message = format!(
                    "partition {} has records at offset {offset} that can't be unpacked: {error}",
                    self.split.start.name()
                );
                return Err(Diagnostic::new(Code::SourceUnavailable, message));
            }
            Some(error) => return Ok(Some(error)),
        }
        Ok(None)
    }
}

pub struct Reader {
    shared: Arc<SharedState>,
    core: usize,
    is_bounded: bool,
    maker: RowMaker,
    wanted: Wanted,
    queue: Option<Queue>,
    generation: u64,
    /// By [`offset::number`], like the two sets.
    partitions: BTreeMap<u64, Partition>,
    /// Partitions with new records or events.
    touched: BTreeSet<u64>,
    /// Partitions whose position must be reported.
    moved: BTreeSet<u64>,
    held: Vec<SplitId>,
    announced: usize,
    has_no_partition: bool,
    reported_times: Vec<(SplitId, EventTime)>,
    /// An empty buffer for the next partition that gets records, so that idle partitions don't keep one each.
    spare: Fetched,
    /// The last fetch error and its partition.
    trouble: Option<(u64, String)>,
    has_delivered: bool,
    bytes: u64,
}

impl Reader {
    pub fn new(shared: Arc<SharedState>, rows: &Arc<RowPlan>, core: usize, is_bounded: bool) -> Result<Self> {
        let mut reader = Self {
            shared,
            core,
            is_bounded,
            maker: RowMaker::new(rows)?,
            wanted: rows.wanted,
            queue: None,
            generation: 0,
            partitions: BTreeMap::new(),
            touched: BTreeSet::new(),
            moved: BTreeSet::new(),
            held: Vec::new(),
            announced: 0,
            has_no_partition: false,
            reported_times: Vec::new(),
            spare: Fetched::default(),
            trouble: None,
            has_delivered: false,
            bytes: 0,
        };
        reader.sync_assignment()?;
        Ok(reader)
    }

    fn sync_assignment(&mut self) -> Result<()> {
        let generation = self.shared.generation.load(Relaxed);
        if std::mem::replace(&mut self.generation, generation) == generation {
            return Ok(());
        }
        let assignment = lock(&self.shared.assignment).clone();
        assignment.failure.map_or(Ok(()), Err)?;
        let Some(client) = assignment.client else { return Ok(()) };
        let is_new = self.queue.take_if(|queue| !Arc::ptr_eq(queue.client(), &client)).is_some();
        let queue = self.queue.get_or_insert_with(|| Queue::new(&client));
        let mut assigned = Vec::new();
        for (at, split) in assignment.splits.iter().enumerate() {
            let (position, number) = (&split.start, split.start.number());
            let old = self.partitions.get(&number);
            if number % self.shared.cores as u64 != self.core as u64 || old.is_some() && !is_new {
                continue;
            }
            let mut partition =
                Partition { is_announced: old.is_some_and(|old| old.is_announced), ..Partition::new(SplitId(at as u32), split) };
            partition.is_assigned = !partition.is_over();
            if partition.is_assigned {
                queue.attach(&position.topic, position.partition).map_err(internal)?;
                assigned.push((position.topic.as_str(), position.partition, Offset::Offset(partition.fetched)));
            }
            self.partitions.insert(number, partition);
            self.touched.insert(number);
            self.moved.insert(number);
        }
        if assigned.is_empty() {
            return Ok(());
        }
        list(assigned).and_then(|list| client.consumer.incremental_assign(&list)).map_err(internal)
    }

    /// Moves records from the queue to their partitions; returns whether the queue is drained.
    fn fetch(&mut self, rows_max: usize, mut may_wait: bool) -> Result<bool> {
        let Some(queue) = &self.queue else { return Ok(true) };
        if queue.client().has_stray() {
            return Err(Diagnostic::new(Code::SourceUnavailable, "the client has delivered a record to no core"));
        }
        let (mut rows, mut bytes) = (0, 0);
        while rows < rows_max && bytes < POLL_BYTES {
            let messages = if std::mem::take(&mut may_wait) {
                queue.take(1, WAIT)
            } else {
                // Use smaller batches for large records, based on the sizes so far.
                let fitting = ((POLL_BYTES - bytes) * rows / bytes.max(1)).max(1);
                queue.take(BATCH.min(rows_max - rows).min(fitting), Duration::ZERO)
            };
            if messages.is_empty() {
                return Ok(true);
            }
            rows += messages.len();
            let now = Instant::now();
            for run in messages.chunk_by(Message::is_of_same_partition) {
                let number = offset::number(run[0].topic(), run[0].partition());
                let Some(partition) = self.partitions.get_mut(&number) else { continue };
                if partition.records.is_empty() {
                    partition.records = std::mem::take(&mut self.spare);
                }
                self.trouble.take_if(|(of, _)| *of == number);
                for message in run {
                    if let Some(error) = partition.take(message, self.wanted)? {
                        self.trouble = Some((number, format!("partition {}: {error}", partition.split.start.name())));
                    } else if message.error().is_none() {
                        let length = message.key().map_or(0, <[u8]>::len) + message.value().map_or(0, <[u8]>::len);
                        bytes += length;
                        self.bytes += length as u64;
                    }
                }
                partition.last_received = Some(now);
                self.touched.insert(number);
            }
        }
        Ok(false)
    }

    /// Decodes the records of all partitions that aren't held; returns what a format waits for.
    fn deliver(&mut self, out: &mut Vec<SourceEvent>) -> Result<Option<String>> {
        for number in &self.touched {
            let Some(partition) = self.partitions.get_mut(number) else { continue };
            let counts = !partition.split.was_empty || !partition.records.is_empty();
            if counts && !partition.is_announced && !partition.is_over() {
                partition.is_announced = true;
                self.announced += 1;
                out.push(SourceEvent::SplitOpened(partition.id));
            }
        }
        let ready = self
            .touched
            .iter()
            .map(|number| &self.partitions[number])
            .filter(|one| !one.records.is_empty() && !self.is_held(one));
        let runs: Vec<Run<'_>> = ready.map(|one| Run { split: one.id, position: &one.split.start, records: &one.records }).collect();
        let numbers: Vec<u64> = runs.iter().map(|run| run.position.number()).collect();
        let made = self.maker.make(&runs, out)?;
        self.shared.tombstones.fetch_add(made.tombstones, Relaxed);
        self.has_delivered = made.taken.iter().any(|taken| *taken > 0);
        for (number, taken) in numbers.into_iter().zip(made.taken) {
            self.partitions.entry(number).and_modify(|partition| partition.records.skip(taken));
        }
        Ok(made.waits_for)
    }

    fn is_held(&self, partition: &Partition) -> bool {
        self.held.binary_search_by_key(&partition.id.0, |split| split.0).is_ok()
    }

    /// Records partition progress, finishes completed partitions, and pauses those that aren't being consumed.
    fn settle(&mut self, out: &mut Vec<SourceEvent>) -> Result<()> {
        let is_full = self.touched.iter().map(|number| self.partitions[number].records.bytes()).sum::<usize>()
            > self.shared.parked_bytes_max;
        for number in std::mem::take(&mut self.touched) {
            let (Some(partition), Some(queue)) = (self.partitions.get_mut(&number), &self.queue) else { continue };
            if partition.split.offset.swap(partition.offset(), Relaxed) != partition.offset() {
                self.moved.insert(number);
            }
            let is_parked = !partition.records.is_empty();
            if is_parked {
                self.touched.insert(number);
            } else {
                self.spare = std::mem::take(&mut partition.records);
                partition.split.is_out_of_range.store(partition.is_out_of_range, Release);
            }
            if partition.is_over() && std::mem::take(&mut partition.is_announced) {
                self.announced -= 1;
                out.push(SourceEvent::SplitFinished(partition.id));
            }
            let pauses = partition.is_over() || is_parked && (is_full || partition.is_paused);
            if partition.is_assigned && std::mem::replace(&mut partition.is_paused, pauses) != pauses {
                let (position, consumer) = (&partition.split.start, &queue.client().consumer);
                let one = list([(position.topic.as_str(), position.partition, Offset::Invalid)]);
                one.and_then(|one| if pauses { consumer.pause(&one) } else { consumer.resume(&one) }).map_err(internal)?;
            }
        }
        Ok(())
    }

    /// Whether all available records have been read.
    fn has_caught_up(&self) -> bool {
        let now = Instant::now();
        let is_current =
            |one: &Partition| one.is_at_end || one.last_received.is_some_and(|last_received| now - last_received < BEHIND_AFTER);
        lock(&self.shared.outage).is_none()
            && self.partitions.values().all(|one| is_current(one) || one.is_over() || self.is_held(one))
    }
}

impl SourceReader for Reader {
    fn poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        self.sync_assignment()?;
        let is_drained = self.fetch(rows_max, !self.has_delivered)?;
        let waits_for = self.deliver(out)?.or_else(|| self.trouble.clone().map(|(_, trouble)| trouble));
        self.settle(out)?;
        if self.is_bounded && self.partitions.values().all(Partition::is_over) {
            return Ok(SourcePoll::Finished);
        }
        match (std::mem::replace(&mut self.has_no_partition, self.announced == 0), self.has_no_partition) {
            (false, true) => {
                out.push(SourceEvent::SplitOpened(NO_PARTITION));
                self.reported_times.push((NO_PARTITION, EventTime::Idle));
            }
            (true, false) => out.push(SourceEvent::SplitFinished(NO_PARTITION)),
            _ => {}
        }
        let is_idle = is_drained && waits_for.is_none() && self.has_caught_up();
        lock(&self.shared.waits)[self.core] = waits_for;
        Ok(if is_idle { SourcePoll::Idle } else { SourcePoll::More })
    }

    fn hold(&mut self, splits: &[SplitId]) {
        splits.clone_into(&mut self.held);
        // Parked records may be free now, so the next poll doesn't wait.
        self.has_delivered = true;
    }

    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        for number in std::mem::take(&mut self.moved) {
            let partition = &self.partitions[&number];
            changed.push((number, serde_json::json!(PartitionOffset { offset: partition.offset(), ..partition.split.start.clone() })));
        }
    }

    fn event_time(&mut self, reported_times: &mut Vec<(SplitId, EventTime)>) {
        reported_times.append(&mut self.reported_times);
    }

    fn split_name(&self, split: SplitId) -> Option<String> {
        self.partitions.values().find(|one| one.id == split).map(|one| one.split.start.name())
    }

    fn bytes_read(&self) -> u64 {
        self.bytes
    }
}
