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
use super::fetched::{Fetched, Record, Wanted};
use super::offset::{self, DELETED, Fingerprint, PartitionOffset};
use super::rows::{RowMaker, RowPlan, Run, is_update_before};
use super::scan::Bound;
use super::survey::Survey;
use crate::client::{TOPIC_ACL_HINT, list};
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
/// How long the old row of an update waits for the new one at the end of its partition. The new one may be in another.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(1);
/// An idle placeholder for a core without partitions, as a source without splits would hold the watermark.
const NO_PARTITION: SplitId = SplitId(u32::MAX);
/// A placeholder that holds the watermark for partitions that may have records, but that their own readers don't count yet.
const UNSURVEYED: SplitId = SplitId(u32::MAX - 1);

struct Partition {
    id: SplitId,
    split: Arc<Split>,
    records: Fetched,
    /// The offset after `records` and any trailing transaction markers.
    fetched: i64,
    /// The end offset at the broker, as last seen.
    high: i64,
    /// Records below this offset may be delivered: a survey has followed them.
    surveyed: i64,
    /// The survey that is awaited, and the offset up to which it covers records.
    awaited: Option<(u64, i64)>,
    /// Records below this offset are delivered in this poll.
    deliverable: i64,
    /// The last record that was delivered.
    last: Option<Fingerprint>,
    /// Whether it has ever had a record that wasn't aborted.
    has_records: bool,
    is_rewritten: bool,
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
            high: split.first_high,
            surveyed: 0,
            deliverable: 0,
            awaited: None,
            last: split.position().last,
            has_records: split.has_records,
            is_rewritten: false,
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

    fn holds_watermark(&self) -> bool {
        (self.has_records || self.fetched < self.high) && !self.is_over()
    }

    fn awaits_survey(&self) -> bool {
        self.records.first_offset().is_some_and(|first| first >= self.surveyed)
    }

    /// Moves the limit of `surveyed` so that it doesn't separate the two records of an update, as an epoch could end between them.
    fn end_of_whole_updates(&self) -> i64 {
        let is_surveyed = |record: &Record<'_>| record.head.offset < self.surveyed;
        let Some(old) = self.records.iter().take_while(is_surveyed).last().filter(is_update_before) else { return self.surveyed };
        let has_waited = self.is_at_end && self.last_received.is_some_and(|received| received.elapsed() >= UPDATE_TIMEOUT);
        match self.records.iter().find(|record| !is_surveyed(record)) {
            Some(new) => new.head.offset + 1,
            None if has_waited || self.is_out_of_range || self.split.start.ends_at(self.fetched) => self.surveyed,
            None => old.head.offset,
        }
    }

    fn has_deliverable(&self) -> bool {
        self.records.first_offset().is_some_and(|first| first < self.deliverable)
    }

    /// Handles a message; returns its error if the client can recover from it.
    fn take(&mut self, message: &Message<'_>, wanted: Wanted) -> Result<Option<RDKafkaErrorCode>> {
        use RDKafkaErrorCode as E;
        let (offset, end) = (message.offset(), self.split.start.end.unwrap_or(i64::MAX));
        match message.error() {
            _ if self.is_rewritten => {}
            None if offset < self.fetched => {
                let found = || Fingerprint::new(offset, message.timestamp().0, message.value());
                self.is_rewritten = self.last.is_some_and(|last| last.offset == offset && last != found());
            }
            None if offset >= end => self.fetched = self.fetched.max(end),
            None => {
                self.records.push(message, wanted);
                (self.fetched, self.is_at_end, self.has_records) = (offset + 1, false, true);
            }
            Some(E::PartitionEOF) => (self.fetched, self.is_at_end) = (self.fetched.max(offset.min(end)), true),
            Some(error) => return self.fail(error, offset),
        }
        Ok(None)
    }

    /// Handles a fetch error; returns it if the client can recover from it.
    fn fail(&mut self, error: RDKafkaErrorCode, offset: i64) -> Result<Option<RDKafkaErrorCode>> {
        use RDKafkaErrorCode as E;
        match error {
            E::AutoOffsetReset | E::OffsetOutOfRange | E::LogTruncation => self.is_out_of_range = true,
            // The client would skip these records.
            E::BadMessage | E::BadCompression | E::NotImplemented => {
                let message =
                    format!("cannot read the record batch at offset {offset} of partition {}: {error}", self.split.start.name());
                return Err(Diagnostic::new(Code::SourceUnavailable, message));
            }
            // A running job waits for a permission to come back, as it waits for a broker.
            E::TopicAuthorizationFailed if self.last_received.is_none() => {
                let message = format!("Kafka denied access to partition {}: {error}", self.split.start.name());
                return Err(Diagnostic::new(Code::BrokerRefuses, message).hint(TOPIC_ACL_HINT));
            }
            _ => return Ok(Some(error)),
        }
        Ok(None)
    }
}

pub struct Reader {
    shared: Arc<SharedState>,
    core: usize,
    is_bounded: bool,
    splits_updates: bool,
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
    /// The latest survey; `None` if records needn't wait for one.
    survey: Option<Arc<Survey>>,
    is_holding_watermark: bool,
    /// The size of the records that wait for a survey.
    unsurveyed_bytes: usize,
    reported_times: Vec<(SplitId, EventTime)>,
    /// An empty buffer for the next partition that gets records, so that idle partitions don't keep one each.
    spare: Fetched,
    /// The last fetch error and its partition.
    fetch_error: Option<(u64, String)>,
    has_delivered: bool,
    was_drained: bool,
    bytes: u64,
}

impl Reader {
    pub fn new(shared: Arc<SharedState>, rows: &Arc<RowPlan>, core: usize, end: Option<&Bound>) -> Result<Self> {
        let maker = RowMaker::new(rows)?;
        let mut reader = Self {
            shared,
            core,
            is_bounded: end.is_some(),
            splits_updates: rows.splits_updates,
            wanted: maker.wanted(),
            maker,
            // With any other end, all records to be read existed at the start.
            survey: matches!(end, None | Some(Bound::Offsets(_))).then(Arc::default),
            is_holding_watermark: false,
            unsurveyed_bytes: 0,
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
            fetch_error: None,
            has_delivered: false,
            was_drained: false,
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
            let mut partition = Partition::new(SplitId(at as u32), split);
            partition.is_announced = old.is_some_and(|old| old.is_announced);
            partition.has_records |= old.is_some_and(|old| old.has_records);
            partition.is_assigned = !partition.is_over();
            if partition.is_assigned {
                queue.attach(&position.topic, position.partition).map_err(internal)?;
                let first = partition.last.map_or(partition.fetched, |last| last.offset);
                assigned.push((position.topic.as_str(), position.partition, Offset::Offset(first)));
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

    /// Applies a survey: releases the records that it covers, and wakes partitions that have records at the broker.
    fn apply(&mut self, survey: Arc<Survey>, out: &mut Vec<SourceEvent>) {
        if self.survey.replace(survey.clone()).is_some_and(|known| known.sequence == survey.sequence) {
            return;
        }
        for (number, partition) in &mut self.partitions {
            let covered = partition.awaited.take_if(|(sequence, _)| *sequence <= survey.sequence).map_or(0, |(_, offset)| offset);
            partition.surveyed = partition.surveyed.max(covered).max(survey.earlier_ends.get(number).copied().unwrap_or(0));
            let Some(high) = survey.ends.get(number).copied().filter(|high| *high != partition.high) else { continue };
            partition.high = high;
            self.touched.insert(*number);
            let delivers_now = !partition.records.is_empty() && !partition.awaits_survey();
            if partition.is_announced && partition.offset() < high && !delivers_now {
                out.push(self.maker.empty(partition.id));
            }
        }
    }

    /// Requests a survey if records or the watermark wait for one.
    fn request_survey(&mut self) {
        let mut sequence = self.is_holding_watermark.then(|| self.shared.surveys.request());
        self.unsurveyed_bytes = 0;
        for number in &self.touched {
            let Some(partition) = self.partitions.get_mut(number).filter(|one| one.awaits_survey()) else { continue };
            let sequence = *sequence.get_or_insert_with(|| self.shared.surveys.request());
            if partition.awaited.is_none_or(|(awaited, _)| awaited == sequence) {
                partition.awaited = Some((sequence, partition.fetched));
            }
            self.unsurveyed_bytes += partition.records.bytes();
        }
    }

    /// Moves records from the queue to their partitions; returns whether the queue is drained.
    fn fetch(&mut self, rows_max: usize, mut may_wait: bool) -> Result<bool> {
        let Some(queue) = &self.queue else { return Ok(true) };
        if queue.client().has_stray() {
            return Err(Diagnostic::new(
                Code::SourceUnavailable,
                "the Kafka client delivered a record outside the queues of the cores",
            ));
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
                self.fetch_error.take_if(|(of, _)| *of == number);
                for message in run {
                    if let Some(error) = partition.take(message, self.wanted)? {
                        self.fetch_error = Some((number, format!("partition {}: {error}", partition.split.start.name())));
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
        let is_blind = self.survey.as_ref().is_none_or(|survey| survey.failure.is_some());
        for number in &self.touched {
            let Some(partition) = self.partitions.get_mut(number) else { continue };
            if is_blind {
                partition.surveyed = partition.fetched;
            }
            partition.deliverable = if self.splits_updates { partition.end_of_whole_updates() } else { partition.surveyed };
            if partition.holds_watermark() && !std::mem::replace(&mut partition.is_announced, true) {
                self.announced += 1;
                out.push(SourceEvent::SplitOpened(partition.id));
            }
        }
        let holds = self.survey.as_ref().is_some_and(|survey| survey.holds_watermark);
        if std::mem::replace(&mut self.is_holding_watermark, holds) != holds {
            out.push(if holds { SourceEvent::SplitOpened(UNSURVEYED) } else { SourceEvent::SplitFinished(UNSURVEYED) });
        }
        let ready =
            self.touched.iter().map(|number| &self.partitions[number]).filter(|one| one.has_deliverable() && !self.is_held(one));
        let runs: Vec<Run<'_>> = ready
            .map(|one| Run { split: one.id, position: &one.split.start, records: &one.records, end: one.deliverable })
            .collect();
        let numbers: Vec<u64> = runs.iter().map(|run| run.position.number()).collect();
        let progress = self.maker.make(&runs, out)?;
        self.shared.tombstones.fetch_add(progress.tombstones, Relaxed);
        self.has_delivered = progress.taken.iter().any(|taken| *taken > 0);
        for (number, taken) in numbers.into_iter().zip(progress.taken) {
            self.partitions
                .entry(number)
                .and_modify(|partition| partition.last = partition.records.skip(taken).or(partition.last));
        }
        Ok(progress.waits_for)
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
                partition.split.is_rewritten.store(partition.is_rewritten, Relaxed);
                partition.split.is_out_of_range.store(partition.is_out_of_range || partition.is_rewritten, Release);
            }
            if !partition.holds_watermark() && std::mem::take(&mut partition.is_announced) {
                self.announced -= 1;
                out.push(SourceEvent::SplitFinished(partition.id));
            }
            let pauses = partition.is_over() || partition.has_deliverable() && (is_full || partition.is_paused);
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
        let is_full = self.unsurveyed_bytes > self.shared.parked_bytes_max / 2;
        let awaits_survey = self.unsurveyed_bytes > 0;
        let timeout = if is_full || awaits_survey && self.was_drained { WAIT } else { Duration::ZERO };
        let survey = self.survey.as_ref().map(|known| self.shared.surveys.latest(self.core, known.sequence, timeout));
        // After taking the survey, so that every partition that it found assigned is known here.
        self.sync_assignment()?;
        let failure = survey.as_ref().and_then(|survey| survey.failure.clone());
        if let Some(survey) = survey {
            self.apply(survey, out);
        }
        let is_drained = !is_full && self.fetch(rows_max, !self.has_delivered && !awaits_survey && out.is_empty())?;
        self.was_drained = is_drained;
        let waits_for = self.deliver(out)?.or_else(|| self.fetch_error.clone().map(|(_, fetch_error)| fetch_error)).or(failure);
        self.settle(out)?;
        self.request_survey();
        if self.is_bounded && self.partitions.values().all(Partition::is_over) {
            self.shared.surveys.leave(self.core);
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

    fn ignore_event_time(&mut self) {
        self.survey = None;
    }

    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        for number in std::mem::take(&mut self.moved) {
            let partition = &self.partitions[&number];
            let (offset, is_empty, last) = (partition.offset(), !partition.has_records, partition.last);
            changed
                .push((number, serde_json::json!(PartitionOffset { offset, is_empty, last, ..partition.split.start.clone() })));
        }
    }

    fn event_time(&mut self, reported_times: &mut Vec<(SplitId, EventTime)>) {
        reported_times.append(&mut self.reported_times);
    }

    fn split_name(&self, split: SplitId) -> Option<String> {
        if split == UNSURVEYED {
            return Some("partitions whose end offsets are unknown".to_owned());
        }
        self.partitions.values().find(|one| one.id == split).map(|one| one.split.start.name())
    }

    fn bytes_read(&self) -> u64 {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denied_fetch_fails_the_start_but_only_delays_a_running_job() {
        let stored = serde_json::json!({ "layout": 1, "topic": "t", "topic_id": "", "partition": 0, "offset": 0 });
        let start = serde_json::from_value(stored).expect("it has every required field");
        let mut partition = Partition::new(SplitId(0), &Split::new(start, 0, 0));
        let denied = RDKafkaErrorCode::TopicAuthorizationFailed;
        assert_eq!(partition.fail(denied, 0).map_err(|error| error.code), Err(Code::BrokerRefuses));
        partition.last_received = Some(Instant::now());
        assert_eq!(partition.fail(denied, 0).map_err(|error| error.code), Ok(Some(denied)));
    }
}
