//! A producer with a thread that serves its delivery reports.
//!
//! rdkafka's `ThreadedProducer` wakes up ten times a second while it is idle, and takes up to 100 ms to drop.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::config::FromClientConfigAndContext;
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::producer::{BaseProducer, Producer};

use crate::client::Context;
use crate::ffi::{self, EventAlarm};

/// How long the thread sleeps without an event.
const SLEEP_MAX: Duration = Duration::from_secs(1);

pub struct PolledProducer {
    producer: Arc<BaseProducer<Context>>,
    is_closed: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl FromClientConfigAndContext<Context> for PolledProducer {
    fn from_config_and_context(config: &ClientConfig, context: Context) -> KafkaResult<Self> {
        let producer = Arc::new(BaseProducer::from_config_and_context(config, context)?);
        let is_closed = Arc::new(AtomicBool::new(false));
        let own = producer.clone();
        let stops = is_closed.clone();
        let serve = move || {
            let _alarm = EventAlarm::for_this_thread(own.client());
            while !stops.load(Ordering::Acquire) {
                if ffi::has_events(own.client()) { own.poll(Duration::ZERO) } else { thread::park_timeout(SLEEP_MAX) }
            }
        };

        let thread = thread::Builder::new().name("kafka-reports".to_owned()).spawn(serve);
        let thread = thread.map_err(|error| KafkaError::ClientCreation(format!("cannot start a thread: {error}")))?;
        Ok(Self { producer, is_closed, thread: Some(thread) })
    }
}

impl Deref for PolledProducer {
    type Target = BaseProducer<Context>;

    fn deref(&self) -> &Self::Target {
        &self.producer
    }
}

impl Drop for PolledProducer {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::Release);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // A panic has been printed, and its records count as unsent.
            drop(thread.join());
        }
    }
}
