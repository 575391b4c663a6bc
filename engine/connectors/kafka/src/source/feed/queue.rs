//! Records from librdkafka, through one queue for all of a core's partitions.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::Offset;
use rdkafka::consumer::Consumer;
use rdkafka::error::RDKafkaErrorCode;

use super::topic_check::{TopicCheck, TopicIds};
use super::{Feed, Read};
use crate::client::{Client, RECORD_OVERHEAD_BYTES, list};
use crate::error::{Code, Diagnostic, Result};
use crate::ffi::{BATCH, Message, Queue};
use crate::source::fetched::{FetchedRecord, Head, Wanted};
use crate::source::intake::{Inlet, Intake};
use crate::source::offset::{self, PartitionOffset};
use crate::source::shared::SharedState;
use crate::source::wakeup::Wakeup;
use crate::{frame, internal};

/// No wakeup ends a wait for the queue, so it is short.
const WAIT_MAX: Duration = Duration::from_millis(20);

pub struct QueueFeed {
    queue: Queue,
    wanted: Wanted,
    headers: Vec<u8>,
    check: TopicCheck,
    /// The memory of the messages that one check covers.
    held_bytes_max: usize,
    /// Whether the held messages have passed it.
    is_confirmed: bool,
    /// Whether they were all that the queue had.
    was_drained: bool,
}

impl QueueFeed {
    pub fn new(shared: &SharedState, client: &Arc<Client>, wakeup: &Arc<Wakeup>, wanted: Wanted) -> Result<Self> {
        Ok(Self {
            queue: Queue::new(client),
            wanted,
            headers: Vec::new(),
            check: TopicCheck::new(shared.lookup_client()?, wakeup),
            held_bytes_max: shared.parked_bytes_max,
            is_confirmed: false,
            was_drained: true,
        })
    }

    /// Takes the messages for the next check.
    fn fill(&mut self, mut wait: Duration) {
        let mut bytes = 0;
        self.is_confirmed = false;
        self.was_drained = false;

        while bytes < self.held_bytes_max && !self.was_drained {
            // Use smaller batches for large records, based on the sizes so far. The first has one, so that a wait ends with it.
            let fitting = (self.held_bytes_max - bytes) * self.queue.held().len() / bytes.max(1);
            let messages = self.queue.hold(fitting.clamp(1, BATCH), std::mem::take(&mut wait));
            bytes += messages.iter().map(size_of_message).sum::<usize>();
            self.was_drained = messages.is_empty();
        }
    }

    /// The ids of the topics whose positions the held messages would move.
    fn expected_ids(&self, intake: &Intake<'_>) -> TopicIds {
        let moves = |one: &Message<'_>| matches!(one.error(), None | Some(RDKafkaErrorCode::PartitionEOF));
        let runs = self.queue.held().chunk_by(Message::is_of_same_partition).filter(|run| run.iter().any(moves));
        let partitions = runs.filter_map(|run| intake.partitions.get(&number_of(&run[0]))).filter(|one| !one.is_over());
        let starts = partitions.map(|one| &one.split.start).filter(|start| !start.topic_id.is_empty());
        starts.map(|start| (start.topic.clone(), start.topic_id.clone())).collect()
    }
}

impl Feed for QueueFeed {
    fn assign(&mut self, partitions: &[(&PartitionOffset, i64)]) -> Result<()> {
        partitions.iter().try_for_each(|(one, _)| self.queue.attach(&one.topic, one.partition)).map_err(internal)?;
        let offsets = list(partitions.iter().map(|(one, first)| (one.topic.as_str(), one.partition, Offset::Offset(*first))));
        offsets.and_then(|offsets| self.queue.client().consumer.incremental_assign(&offsets)).map_err(internal)
    }

    fn set_paused(&mut self, partition: &PartitionOffset, is_paused: bool) -> Result<()> {
        let consumer = &self.queue.client().consumer;
        let one = list([(partition.topic.as_str(), partition.partition, Offset::Invalid)]);
        one.and_then(|one| if is_paused { consumer.pause(&one) } else { consumer.resume(&one) }).map_err(internal)
    }

    fn read(&mut self, intake: &mut Intake<'_>, wait: Duration) -> Result<Read> {
        if self.queue.client().has_stray() {
            let message = "the Kafka client delivered a record outside the queues of the cores";
            return Err(Diagnostic::new(Code::SourceUnavailable, message));
        }

        let deadline = Instant::now() + wait.min(WAIT_MAX);
        let remaining = || deadline.saturating_duration_since(Instant::now());
        if self.queue.held().is_empty() {
            self.fill(remaining());
        }

        self.is_confirmed = self.is_confirmed || self.check.confirms(&self.expected_ids(intake), remaining());
        if !self.is_confirmed {
            return Ok(Read::Drained);
        }

        let mut delivered = 0;
        for run in self.queue.held().chunk_by(Message::is_of_same_partition) {
            if !intake.taken.has_room() {
                break;
            }

            let deliver_run = |inlet: &mut Inlet<'_>| -> Result<usize> {
                for (at, message) in run.iter().enumerate() {
                    if !deliver(message, self.wanted, &mut self.headers, inlet)? {
                        return Ok(at + 1);
                    }
                }
                Ok(run.len())
            };
            delivered += intake.partition(number_of(&run[0]), deliver_run).transpose()?.unwrap_or(run.len());
        }

        self.queue.release(delivered);
        Ok(if self.queue.held().is_empty() && self.was_drained { Read::Drained } else { Read::Full })
    }

    fn waits_for(&self) -> Option<String> {
        self.check.waits_for()
    }
}

fn size_of_message(message: &Message<'_>) -> usize {
    let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let mut size = RECORD_OVERHEAD_BYTES + length(message.key()) + length(message.value());
    if message.error().is_none() {
        let _reported_on_delivery = message.headers(|name, value| size += name.len() + length(value));
    }
    size
}

fn number_of(message: &Message<'_>) -> u64 {
    offset::number(message.topic(), message.partition())
}

/// Returns false if a record has filled the poll.
fn deliver(message: &Message<'_>, wanted: Wanted, headers: &mut Vec<u8>, inlet: &mut Inlet<'_>) -> Result<bool> {
    let offset = message.offset();
    match message.error() {
        Some(RDKafkaErrorCode::PartitionEOF) => inlet.end(offset),
        Some(error) => inlet.error(error, offset)?,
        None => match with_record(message, wanted, headers, |record| inlet.record(record, None)) {
            Ok(has_room) => return Ok(has_room),
            Err(error) => inlet.error(error, offset)?,
        },
    }

    Ok(true)
}

/// Calls `take` with the record of a message that is no error. `headers` is a buffer.
pub fn with_record<T>(
    message: &Message<'_>,
    wanted: Wanted,
    headers: &mut Vec<u8>,
    take: impl FnOnce(&FetchedRecord<'_>) -> T,
) -> Result<T, RDKafkaErrorCode> {
    headers.clear();
    if wanted.headers {
        message.headers(|name, value| {
            frame::push(headers, Some(name));
            frame::push(headers, value);
        })?;
    }

    let (time_ms, is_append_time) = message.timestamp();
    let head = &Head { offset: message.offset(), time_ms, is_append_time, leader_epoch: message.leader_epoch() };
    Ok(take(&FetchedRecord { head, key: message.key(), value: message.value(), headers }))
}
