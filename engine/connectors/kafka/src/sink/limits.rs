//! Which records a topic accepts. Checked before records are written, as a record in the outbox can't go to `on_error` any more.

use std::collections::HashMap;
use std::sync::Arc;

use rdkafka::consumer::Consumer;
use serde::{Deserialize, Serialize};

use crate::client::Client;
use crate::connect::JobRun;
use crate::error::{Code, Result};
use crate::ffi;
use crate::login::Login;

/// Java's default of `max.request.size`.
const REQUEST_BYTES: u64 = 1 << 20;
/// librdkafka's default of `batch.size`.
const BATCH_BYTES: u64 = 1_000_000;
/// Java's default of `batch.size`, for topics whose limit is unknown: librdkafka doesn't split a batch that the broker rejects.
const CAUTIOUS_BATCH_BYTES: u64 = 16 << 10;
/// Azure Event Hubs closes the connection on a larger request, which would then be retried for ever.
const EVENT_HUBS_REQUEST_BYTES: u64 = 1_046_528;
/// The overhead of a single-record batch.
const BATCH_OVERHEAD_BYTES: usize = 128;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Limits {
    pub request_bytes: usize,
    pub batch_bytes: usize,
    /// The topic's `max.message.bytes`, where it limits records: it counts compressed bytes.
    topic_bytes: usize,
    pub needs_key: bool,
    /// How far a timestamp may be behind and ahead of the broker's clock.
    past_ms: i64,
    future_ms: i64,
}

impl Limits {
    /// Without permission to read the topic's settings, only the client's limits apply.
    pub fn fetch(login: &Arc<Login>, run: &JobRun, topic: &str) -> Result<Self> {
        let client = Client::without_group(login, run)?;
        let failed = |error| client.context().explain(&error, &format!("topic '{topic}'"), Code::SinkUnavailable);
        // Distinguishes an unreachable broker from one that withholds its settings.
        client.consumer.fetch_metadata(Some(topic), client.lookup_timeout()).map_err(failed)?;
        let settings = ffi::topic_settings(&client, topic, client.lookup_timeout()).map_err(failed)?;
        Ok(Self::new(login, &settings))
    }

    fn new(login: &Login, settings: &HashMap<String, String>) -> Self {
        let known = settings.get("max.message.bytes").and_then(|bytes| bytes.parse().ok());
        let (of_topic, batch_bytes) = known.map_or((usize::MAX, CAUTIOUS_BATCH_BYTES), |bytes| (bytes, BATCH_BYTES));
        let request_bytes = if login.servers().contains(".servicebus.") { EVENT_HUBS_REQUEST_BYTES } else { REQUEST_BYTES };
        let is_append_time = settings.get("message.timestamp.type").is_some_and(|kind| kind == "LogAppendTime");

        // Before Kafka 3.6 one setting covered both directions.
        let time_limit = |side: &str| {
            let read = |side| settings.get(&format!("message.timestamp.{side}.max.ms"))?.parse().ok().filter(|ms| *ms < i64::MAX);
            read(side).or_else(|| read("difference")).filter(|_| !is_append_time).unwrap_or(i64::MAX)
        };

        Self {
            request_bytes: login.of_producers("message.max.bytes").unwrap_or(request_bytes) as usize,
            batch_bytes: (login.of_producers("batch.size").unwrap_or(batch_bytes) as usize).min(of_topic / 8 * 7).max(1),
            past_ms: time_limit("before"),
            future_ms: time_limit("after"),
            topic_bytes: if login.compresses() { usize::MAX } else { of_topic },
            needs_key: settings.get("cleanup.policy").is_some_and(|policy| policy.contains("compact")),
        }
    }

    /// Why the topic would reject a record with this timestamp now.
    pub fn invalid_timestamp(&self, time_ms: Option<i64>) -> Option<String> {
        let time_ms = time_ms?;
        if time_ms < 0 {
            return Some("the record's timestamp is before 1970, which Kafka cannot store".to_owned());
        }

        let ahead_ms = time_ms - chrono::Utc::now().timestamp_millis();
        let (limit_ms, direction, side) =
            if ahead_ms > 0 { (self.future_ms, "future", "after") } else { (self.past_ms, "past", "before") };

        (ahead_ms.abs() > limit_ms).then(|| {
            format!("the record's timestamp is more than {limit_ms} ms in the {direction} (the topic's message.timestamp.{side}.max.ms)")
        })
    }

    /// Why a record is too large, in the encoding of [`super::output_record::OutputRecord::write`].
    pub fn excess(&self, output_record: &[u8]) -> Option<String> {
        let needed = output_record.len() + BATCH_OVERHEAD_BYTES;
        let limits = [(self.request_bytes, "'properties.max.request.size'"), (self.topic_bytes, "the topic's max.message.bytes")];
        let (most, name) = limits.into_iter().find(|(most, _)| needed > *most)?;
        Some(format!("the record is too large: it needs {needed} bytes, but {name} is {most}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(settings: &[(&str, &str)]) -> Limits {
        Limits::new(&Login::default(), &settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
    }

    #[test]
    fn batches_are_small_unless_the_topic_is_known_to_take_large_ones() {
        assert_eq!(limits(&[]).batch_bytes, 16_384);
        assert_eq!(limits(&[("max.message.bytes", "8000")]).batch_bytes, 7000);
        assert_eq!(limits(&[("max.message.bytes", "2000000")]).batch_bytes, 1_000_000);
    }

    #[test]
    fn old_brokers_limit_timestamps_both_ways_and_append_time_lifts_the_limits() {
        let rejected = |limits: Limits| [1, i64::MAX].map(|time_ms| limits.invalid_timestamp(Some(time_ms)).is_some());
        let difference = ("message.timestamp.difference.max.ms", "1000");
        assert_eq!(rejected(limits(&[])), [false, false]);
        assert_eq!(rejected(limits(&[difference])), [true, true]);
        assert_eq!(rejected(limits(&[("message.timestamp.before.max.ms", "1000")])), [true, false]);
        assert_eq!(rejected(limits(&[difference, ("message.timestamp.type", "LogAppendTime")])), [false, false]);
    }
}
