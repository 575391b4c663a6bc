//! Which records a topic accepts. Checked before records are written, as a record in the outbox can't go to `on_error` any more.

use std::sync::Arc;

use rdkafka::consumer::Consumer;

use crate::client::{Client, REQUEST};
use crate::connect::JobRun;
use crate::error::{Code, Result};
use crate::ffi;
use crate::login::Login;

/// Java's default of `max.request.size`.
const REQUEST_BYTES: u64 = 1 << 20;
/// librdkafka's default of `batch.size`.
const BATCH_BYTES: u64 = 1_000_000;
/// The overhead of a single-record batch.
const BATCH_OVERHEAD_BYTES: usize = 128;

#[derive(Clone, Copy)]
pub struct Limits {
    pub request_bytes: usize,
    pub batch_bytes: usize,
    /// The topic's `max.message.bytes`, where it limits records: it counts compressed bytes.
    topic_bytes: usize,
    pub needs_key: bool,
}

impl Limits {
    /// Without permission to read the topic's settings, only the client's limits apply.
    pub fn fetch(login: &Arc<Login>, run: &JobRun, topic: &str) -> Result<Self> {
        let client = Client::without_group(login, run)?;
        let failed = |error| client.context().explain(&error, &format!("topic '{topic}'"), Code::SinkUnavailable);
        // Distinguishes an unreachable broker from one that withholds its settings.
        client.consumer.fetch_metadata(Some(topic), REQUEST).map_err(failed)?;
        let settings = ffi::topic_settings(&client, topic, REQUEST).map_err(failed)?;
        let of_topic = settings.get("max.message.bytes").and_then(|bytes| bytes.parse().ok()).unwrap_or(usize::MAX);
        Ok(Self {
            request_bytes: login.of_producers("message.max.bytes").unwrap_or(REQUEST_BYTES) as usize,
            batch_bytes: (login.of_producers("batch.size").unwrap_or(BATCH_BYTES) as usize).min(of_topic / 8 * 7).max(1),
            topic_bytes: if login.compresses() { usize::MAX } else { of_topic },
            needs_key: settings.get("cleanup.policy").is_some_and(|policy| policy.contains("compact")),
        })
    }

    /// Why a record is too large, in the encoding of [`super::output_record::OutputRecord::write`].
    pub fn excess(&self, output_record: &[u8]) -> Option<String> {
        let needed = output_record.len() + BATCH_OVERHEAD_BYTES;
        let limits = [(self.request_bytes, "'properties.max.request.size'"), (self.topic_bytes, "the topic's max.message.bytes")];
        let (most, name) = limits.into_iter().find(|(most, _)| needed > *most)?;
        Some(format!("a record needs {needed} bytes, and {name} is {most}"))
    }
}
