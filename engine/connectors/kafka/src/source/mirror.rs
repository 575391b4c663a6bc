//! Tells a copy of a topic, with the same records at the same offsets, from another topic of its name.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use rdkafka::Offset;
use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};

use super::offset::{Fingerprint, PartitionOffset, number};
use crate::client::{Client, REQUEST, RETRY, list};
use crate::ffi::{BATCH, Queue};

/// Whether each of these partitions has the last record that the job has read of it. `client` must not be the readers'.
pub fn has_last_records(client: &Arc<Client>, partitions: &[(&PartitionOffset, Fingerprint)]) -> KafkaResult<bool> {
    let starts = partitions.iter().map(|(position, last)| (position.topic.as_str(), position.partition, last.offset));
    let queue = Queue::reading(client, starts)?;

    let mut undecided: HashMap<u64, Fingerprint> = partitions.iter().map(|(position, last)| (position.number(), *last)).collect();
    let mut progressed = Instant::now();
    while !undecided.is_empty() {
        for message in queue.take(BATCH, RETRY) {
            let number = number(message.topic(), message.partition());
            let Some(last) = undecided.get(&number) else { continue };
            match message.error() {
                None if Fingerprint::new(message.offset(), message.timestamp().0, message.value()) == *last => {}
                None | Some(RDKafkaErrorCode::PartitionEOF | RDKafkaErrorCode::AutoOffsetReset) => return Ok(false),
                // The client retries.
                Some(_) => continue,
            }

            client.consumer.pause(&list([(message.topic(), message.partition(), Offset::Invalid)])?)?;
            undecided.remove(&number);
            progressed = Instant::now();
        }

        if progressed.elapsed() > REQUEST {
            return Err(KafkaError::MessageConsumption(RDKafkaErrorCode::OperationTimedOut));
        }
    }

    Ok(true)
}
