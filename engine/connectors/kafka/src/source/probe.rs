//! Finds out whether the offsets before a reader's start belong to any record that wasn't aborted.
//!
//! A partition that has had records holds the watermark while it is silent, and offsets alone don't tell.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use rdkafka::Offset;
use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};

use super::offset::number;
use super::shared::Split;
use crate::client::{Client, list};
use crate::ffi::{BATCH, Queue};

/// How long one call reads; the assigner has other work.
const SLICE: Duration = Duration::from_secs(1);
const WAIT: Duration = Duration::from_millis(20);

/// Reads partitions from their beginning up to their first record.
pub struct Probe {
    queue: Queue,
    undecided: HashMap<u64, Arc<Split>>,
}

impl Probe {
    /// `client` must not be the readers'.
    pub fn start(client: &Arc<Client>, splits: Vec<Arc<Split>>) -> KafkaResult<Self> {
        let mut queue = Queue::new(client);
        for split in &splits {
            queue.attach(&split.start.topic, split.start.partition)?;
        }
        let beginnings = splits.iter().map(|split| (split.start.topic.as_str(), split.start.partition, Offset::Beginning));
        client.consumer.incremental_assign(&list(beginnings)?)?;
        Ok(Self { queue, undecided: splits.into_iter().map(|split| (split.start.number(), split)).collect() })
    }

    /// Reads for a while; returns whether all partitions are decided.
    pub fn advance(&mut self) -> KafkaResult<bool> {
        let began = Instant::now();
        while !self.undecided.is_empty() && began.elapsed() < SLICE {
            for message in self.queue.take(BATCH, WAIT) {
                let number = number(message.topic(), message.partition());
                let Some(split) = self.undecided.get(&number) else { continue };
                let has_reached_start = message.offset() >= split.start.offset;
                match message.error() {
                    None => {}
                    Some(RDKafkaErrorCode::PartitionEOF) if has_reached_start => {}
                    // Retention has removed records meanwhile, and the client gives up.
                    Some(error @ RDKafkaErrorCode::AutoOffsetReset) => return Err(KafkaError::MessageConsumption(error)),
                    // An open transaction hides the rest, or the client retries.
                    Some(_) => continue,
                }

                split.has_only_aborted.store(has_reached_start, Relaxed);
                split.needs_probe.store(false, Relaxed);
                self.queue.client().consumer.pause(&list([(message.topic(), message.partition(), Offset::Invalid)])?)?;
                self.undecided.remove(&number);
            }
        }

        self.undecided.retain(|_, split| split.needs_probe.load(Relaxed));
        Ok(self.undecided.is_empty())
    }
}
