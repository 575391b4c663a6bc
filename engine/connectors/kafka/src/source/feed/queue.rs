//! Records from librdkafka, through one queue for all of a core's partitions.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::Offset;
use rdkafka::consumer::Consumer;
use rdkafka::error::RDKafkaErrorCode;

use super::{Feed, Read};
use crate::client::{Client, list};
use crate::error::{Code, Diagnostic, Result};
use crate::ffi::{BATCH, Message, Queue};
use crate::source::fetched::POLL_BYTES;
use crate::source::fetched::{Head, Record, Wanted};
use crate::source::intake::{Inlet, Intake, Taken};
use crate::source::offset::{self, PartitionOffset};
use crate::{frame, internal};

/// No wakeup ends a wait for the queue, so it is short.
const WAIT_MAX: Duration = Duration::from_millis(20);

pub struct QueueFeed {
    queue: Queue,
    wanted: Wanted,
    headers: Vec<u8>,
}

impl QueueFeed {
    pub fn new(client: &Arc<Client>, wanted: Wanted) -> Self {
        Self { queue: Queue::new(client), wanted, headers: Vec::new() }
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

    fn read(&mut self, intake: &mut Intake<'_>, mut wait: Duration) -> Result<Read> {
        if self.queue.client().has_stray() {
            let message = "the Kafka client delivered a record outside the queues of the cores";
            return Err(Diagnostic::new(Code::SourceUnavailable, message));
        }
        while intake.taken.has_room() {
            // Use smaller batches for large records, based on the sizes so far. The first has one, so that a wait ends with it.
            let Taken { items, items_max, bytes } = intake.taken;
            let fitting = ((POLL_BYTES - bytes) * items / bytes.max(1)).max(1);
            let messages = self.queue.take(BATCH.min(items_max - items).min(fitting), std::mem::take(&mut wait).min(WAIT_MAX));
            if messages.is_empty() {
                return Ok(Read::Drained);
            }
            for run in messages.chunk_by(Message::is_of_same_partition) {
                let number = offset::number(run[0].topic(), run[0].partition());
                let deliver_all =
                    |inlet: &mut Inlet<'_>| run.iter().try_for_each(|one| deliver(one, self.wanted, &mut self.headers, inlet));
                intake.partition(number, deliver_all).transpose()?;
            }
        }
        Ok(Read::Full)
    }
}

fn deliver(message: &Message<'_>, wanted: Wanted, headers: &mut Vec<u8>, inlet: &mut Inlet<'_>) -> Result<()> {
    let offset = message.offset();
    match message.error() {
        Some(RDKafkaErrorCode::PartitionEOF) => inlet.end(offset),
        Some(error) => inlet.error(error, offset)?,
        None => {
            headers.clear();
            if wanted.headers {
                message.headers(|name, value| {
                    frame::push(headers, Some(name));
                    frame::push(headers, value);
                });
            }
            let (time_ms, is_append_time) = message.timestamp();
            let leader_epoch = if wanted.leader_epoch { message.leader_epoch() } else { -1 };
            let head = &Head { offset, time_ms, is_append_time, leader_epoch };
            inlet.record(&Record { head, key: message.key(), value: message.value(), headers });
        }
    }
    Ok(())
}
