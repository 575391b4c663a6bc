//! Finds out whether a gap between offsets was left by compaction, or only by transaction markers and aborted records.
//!
//! A second consumer reads the gap again, without isolation and one entry at a time. If every offset is there, nothing was removed.
//! A new job's backlog has gaps from before its start. There it checks the records that it has read instead: compaction removes a
//! tombstone only after the older records of its key.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::Offset;
use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};

use super::offset::PartitionOffset;
use super::shared::SharedState;
use crate::client::{Client, list};
use crate::error::{Code, Result};
use crate::ffi::{Queue, QueueStep};

/// How long one step waits for the broker.
const WAIT: Duration = Duration::from_millis(10);
/// An audit that has got nothing for this long is reported as waiting.
const REPORT_AFTER: Duration = Duration::from_secs(2);

/// Offsets that must still exist, as a reader has skipped some.
pub struct Gap {
    pub offsets: Range<i64>,
    /// The first skipped offset, if `offsets` are those of records before it.
    pub skipped: Option<i64>,
    /// Why a record that is missing there matters.
    pub reason: String,
}

pub enum Finding {
    /// The time is up; with what it waits for.
    Pending(Option<String>),
    Complete,
    /// The first offset that doesn't exist, and its gap's reason.
    Missing(i64, String),
}

/// Audits one partition at a time.
pub struct Auditor {
    shared: Arc<SharedState>,
    /// Created with the first gap.
    client: Option<Arc<Client>>,
    reading: Option<Reading>,
}

/// An assigned partition.
struct Reading {
    queue: Queue,
    topic: String,
    partition: i32,
    heard: Instant,
}

impl Auditor {
    pub fn new(shared: Arc<SharedState>) -> Self {
        Self { shared, client: None, reading: None }
    }

    /// Abandons the current audit.
    pub fn reset(&mut self) {
        self.reading = None;
    }

    /// Removes the gaps that turn out to be complete. After `Pending`, call it again for the same partition.
    pub fn check(&mut self, of: &PartitionOffset, gaps: &mut VecDeque<Gap>, deadline: Instant) -> Result<Finding> {
        let client = match &self.client {
            Some(client) => client.clone(),
            None => self.client.insert(connect(&self.shared)?).clone(),
        };
        let waits_for = || format!("{} to read partition {} again", client.context().brokers(), of.name());
        let Some(first) = gaps.front() else { return Ok(Finding::Complete) };

        let reading = self.reading.take().map_or_else(|| Reading::start(&client, of, first.offsets.start), Ok);
        match reading.and_then(|mut reading| Ok((reading.compare(gaps, deadline)?, reading))) {
            Ok((Some(finding), _)) => Ok(finding),
            Ok((None, reading)) => {
                Ok(Finding::Pending((self.reading.insert(reading).heard.elapsed() >= REPORT_AFTER).then(waits_for)))
            }
            Err(error) => {
                // The source is on `Ring::Io`, so this is the reader's own thread and not a core's.
                std::thread::sleep(WAIT);
                Ok(Finding::Pending(Some(format!("{}: {error}", waits_for()))))
            }
        }
    }
}

/// Where a log that was truncated and has grown again differs from what the job has read, among `offsets`: after its last record
/// that is no newer than the leader epoch of the job's.
pub fn divergence(shared: &SharedState, of: &PartitionOffset, mut offsets: Range<i64>) -> Result<i64> {
    let Some(epoch) = of.epoch else { return Ok(offsets.end) };
    let client = connect(shared)?;
    let failed = |error| client.context().explain(&error, &format!("partition {}", of.name()), Code::SourceUnavailable);
    while !offsets.is_empty() {
        let middle = offsets.start + (offsets.end - offsets.start) / 2;
        match Reading::start(&client, of, middle).and_then(|reading| reading.first_record()).map_err(failed)? {
            Some((offset, found)) if found <= epoch => offsets.start = offsets.end.min(offset + 1),
            _ => offsets.end = middle,
        }
    }

    Ok(offsets.end)
}

fn connect(shared: &SharedState) -> Result<Arc<Client>> {
    let mut config = shared.login.consumer(&[("fetch.max.bytes", "1048576"), ("fetch.queue.backoff.ms", "5")]);
    for (name, value) in [
        ("isolation.level", "read_uncommitted"),
        ("consume.callback.max.messages", "1"),
        ("enable.partition.eof", "true"),
        ("auto.offset.reset", "error"),
        ("queued.min.messages", "1"),
        // The next audit waits for this one's last fetch.
        ("fetch.wait.max.ms", "5"),
    ] {
        config.set(name, value);
    }

    Client::new(&shared.login, &shared.run, config, &shared.group.name)
}

impl Reading {
    fn start(client: &Arc<Client>, of: &PartitionOffset, offset: i64) -> KafkaResult<Self> {
        let mut queue = Queue::new(client);
        queue.attach(&of.topic, of.partition)?;
        client.consumer.incremental_assign(&list([(of.topic.as_str(), of.partition, Offset::Offset(offset))])?)?;
        Ok(Self { queue, topic: of.topic.clone(), partition: of.partition, heard: Instant::now() })
    }

    /// The offset and leader epoch of the first record; `None` if there is none.
    fn first_record(&self) -> KafkaResult<Option<(i64, i32)>> {
        while self.heard.elapsed() < self.queue.client().lookup_timeout() {
            match self.queue.take(1, WAIT).first().map(|message| (message.error(), message)) {
                Some((None, message)) => return Ok(Some((message.offset(), message.leader_epoch()))),
                Some((Some(RDKafkaErrorCode::PartitionEOF), _)) => return Ok(None),
                _ => {}
            }
        }
        Err(KafkaError::MessageConsumption(RDKafkaErrorCode::OperationTimedOut))
    }

    /// `None` if the time is up.
    fn compare(&mut self, gaps: &mut VecDeque<Gap>, deadline: Instant) -> KafkaResult<Option<Finding>> {
        while let Some(gap) = gaps.front_mut() {
            if Instant::now() >= deadline {
                return Ok(None);
            }
            let Some(offset) = self.next_offset(gap.offsets.start)? else { continue };
            if offset > gap.offsets.start {
                return Ok(Some(Finding::Missing(gap.offsets.start, gap.reason.clone())));
            }
            gap.offsets.start = gap.offsets.start.max(offset + 1);
            gaps.pop_front_if(|gap| gap.offsets.is_empty());
        }

        Ok(Some(Finding::Complete))
    }

    /// The next offset that exists, if one has arrived. Of transaction markers only the one at `wanted` counts, as the client
    /// doesn't discard those of an earlier audit.
    fn next_offset(&mut self, wanted: i64) -> KafkaResult<Option<i64>> {
        use RDKafkaErrorCode as E;

        let offset = match self.queue.step(&self.topic, self.partition, WAIT)? {
            QueueStep::Message(offset, None) => offset,
            // A new leader's end may lag for a moment.
            QueueStep::Message(end, Some(E::PartitionEOF)) if end > wanted => end,
            QueueStep::Message(_, Some(E::AutoOffsetReset | E::OffsetOutOfRange)) => i64::MAX,
            QueueStep::Nothing | QueueStep::Message(..) => return Ok(None),
            QueueStep::Hidden => {
                let positions = self.queue.client().consumer.position()?;
                match positions.find_partition(&self.topic, self.partition).map(|found| found.offset()) {
                    Some(Offset::Offset(after)) if after == wanted + 1 => wanted,
                    _ => return Ok(None),
                }
            }
        };

        self.heard = Instant::now();
        Ok(Some(offset))
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        let assigned = list([(self.topic.as_str(), self.partition, Offset::Invalid)]);
        if let Err(error) = assigned.and_then(|assigned| self.queue.client().consumer.incremental_unassign(&assigned)) {
            tracing::debug!(%error, "cannot end the audit of a partition");
        }
    }
}
