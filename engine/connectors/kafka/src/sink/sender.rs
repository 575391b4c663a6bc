//! A producer for one topic. It waits while the broker is unreachable.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::{Header, Message, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};

use super::Session;
use super::deliveries::{Delivered, Deliveries};
use super::intent::Spans;
use super::limits::Limits;
use super::output_record::OutputRecord;
use super::polled_producer::PolledProducer;
use crate::client::{ABORT_CHECK_INTERVAL, Context, RECORD_OVERHEAD_BYTES, REQUEST, RETRY, START_TIMEOUT, create, unknown_topic};
use crate::error::{Code, Diagnostic, Result};
use crate::login::Login;
use crate::{ffi, frame, internal};

/// The producer's queue size is the table's share of memory, between these bounds: half for bytes, half for the records'
/// overhead.
const QUEUE_BYTES: (usize, usize) = (4 << 20, 64 << 20);
/// librdkafka's default of `transaction.timeout.ms`.
const TRANSACTION_TIMEOUT_MS: u64 = 60_000;
pub const TOO_LARGE_HINT: &str = "raise the topic's max.message.bytes and 'properties.max.request.size', then restart the job; see `tiderace error TR-3102` for alternatives";
pub const TIMESTAMP_HINT: &str = "raise the topic's message.timestamp.after.max.ms or message.timestamp.before.max.ms and restart the job, or set 'sink.on-invalid-timestamp' = 'skip' to drop such records";
/// How long one call flushes. It waits for the records of all cores, so it must return to check those of its own.
const FLUSH_SLICE: Duration = Duration::from_millis(5);
/// How many answers of a bootstrap connection a producer reads while it waits for a connection to a known broker.
const BOOTSTRAP_ANSWERS_MAX: usize = 3;
/// Longer waits are reported in the status.
pub const REPORT_AFTER: Duration = Duration::from_secs(2);

pub fn transaction_timeout(login: &Login) -> Duration {
    Duration::from_millis(login.of_producers("transaction.timeout.ms").unwrap_or(TRANSACTION_TIMEOUT_MS))
}

/// A sink's share of memory for records on their way to the broker.
pub fn queue_bytes(session: &Session) -> usize {
    session.run.buffer_bytes.clamp(QUEUE_BYTES.0, QUEUE_BYTES.1)
}

/// What a producer is for, with its transactional id.
#[derive(Clone, Copy)]
pub enum Purpose<'a> {
    AtLeastOnce,
    Transactions(&'a str),
    /// At least once, in short transactions. Its caller collects the records, and keeps half of the memory for that.
    Fenced(&'a str),
    /// Delays sending its records for as long as possible.
    Sweep(&'a str),
}

/// Delivery results of one writer or one transaction.
#[derive(Default)]
pub struct Receipts {
    sent: AtomicU64,
    pub delivered: AtomicU64,
    failure: OnceLock<KafkaError>,
    /// The lowest and highest offset, by partition.
    spans: Vec<(AtomicI64, AtomicI64)>,
    /// `None` unless the sink looks for lost records.
    deliveries: Option<Arc<Deliveries>>,
}

impl Receipts {
    /// The records' offsets after a flush; `None` if the broker didn't report them all.
    pub fn spans(&self) -> Option<Spans> {
        let all = self.spans.iter().map(|(first, last)| (first.load(Ordering::Relaxed), last.load(Ordering::Relaxed)));
        (0..).zip(all).filter(|(_, (first, last))| first <= last).map(|(at, span)| (span.0 >= 0).then_some((at, span))).collect()
    }
}

impl ProducerContext for Context {
    type DeliveryOpaque = Arc<Receipts>;

    fn delivery(&self, result: &DeliveryResult<'_>, receipts: Arc<Receipts>) {
        match result {
            Ok(record) => {
                if let Some((first, last)) = receipts.spans.get(record.partition() as usize) {
                    first.fetch_min(record.offset(), Ordering::Relaxed);
                    last.fetch_max(record.offset(), Ordering::Relaxed);
                }
                if let Some(deliveries) = receipts.deliveries.as_ref().filter(|_| record.offset() >= 0) {
                    let delivered = Delivered::new(record.offset(), record.key(), record.payload());
                    deliveries.add(record.partition(), Instant::now(), delivered);
                }
                receipts.delivered.fetch_add(1, Ordering::Release);
            }
            Err((error, _)) => {
                receipts.failure.get_or_init(|| error.clone());
            }
        }
    }
}

pub struct Sender {
    pub producer: Arc<PolledProducer>,
    session: Arc<Session>,
    topic: String,
    /// How many partitions it writes to. Only appended records without a slot may go to others.
    pub partitions: i32,
    /// How long [`Self::call`] retries.
    pub call_timeout: Duration,
    transactional_id: String,
}

impl Sender {
    pub fn connect(session: &Arc<Session>, topic: &str, limits: Limits, purpose: Purpose<'_>) -> Result<Self> {
        let share = if matches!(purpose, Purpose::Fenced(_)) { queue_bytes(session) / 2 } else { queue_bytes(session) };
        let request_bytes = limits.request_bytes;
        let half = share / 2;
        let mut config = session.login.producer(&[
            ("enable.idempotence", "true"),
            ("partitioner", "murmur2_random"),
            ("linger.ms", &session.default_linger_ms().to_string()),
            ("message.max.bytes", &request_bytes.to_string()),
            ("queue.buffering.max.kbytes", &(half.max(2 * request_bytes) >> 10).to_string()),
            ("queue.buffering.max.messages", &(half / RECORD_OVERHEAD_BYTES).to_string()),
        ]);
        config.set("batch.size", limits.batch_bytes.to_string());

        match purpose {
            // The client wants requests to time out before transactions do.
            Purpose::Transactions(id) | Purpose::Sweep(id) => config.set("transactional.id", id).remove("socket.timeout.ms"),
            Purpose::Fenced(id) => config.set("transactional.id", id).remove("socket.timeout.ms").remove("linger.ms"),
            Purpose::AtLeastOnce => config.set("message.timeout.ms", "0"),
        };

        if let Purpose::Sweep(_) = purpose {
            let linger_ms = (transaction_timeout(&session.login).as_millis() - 1).min(TRANSACTION_TIMEOUT_MS.into());
            config.set("linger.ms", linger_ms.to_string()).set("queue.buffering.max.messages", "0").remove("batch.size");
        }

        let producer = create::<PolledProducer>(&config, &session.login, |producer| producer.client())?;
        let mut sender = Self {
            producer,
            session: session.clone(),
            topic: topic.to_owned(),
            partitions: 0,
            call_timeout: START_TIMEOUT,
            transactional_id: config.get("transactional.id").unwrap_or_default().to_owned(),
        };
        sender.count_partitions()?;
        Ok(sender)
    }

    pub fn count_partitions(&mut self) -> Result<()> {
        let metadata = self
            .producer
            .client()
            .fetch_metadata(Some(&self.topic), self.context().lookup_timeout())
            .map_err(|error| self.failed(&error))?;

        let found = metadata.topics().first().ok_or_else(|| unknown_topic(&self.topic, &self.session.login))?;
        if let Some(error) = found.error() {
            return Err(self.failed(&KafkaError::MetadataFetch(error.into())));
        }

        self.partitions = (found.partitions().len().max(1) as i32).min(self.key_partitions().unwrap_or(i32::MAX));
        Ok(())
    }

    /// Fences the earlier producers with its transactional id.
    pub fn init_transactions(&self) -> Result<()> {
        // The client drops its bootstrap connection once it knows the brokers. If it has no other when it looks for the
        // coordinator, it sleeps for half a second; a request for metadata only waits until there is one.
        for _ in 0..BOOTSTRAP_ANSWERS_MAX {
            let metadata = self.producer.client().fetch_metadata(Some(&self.topic), self.context().lookup_timeout());
            if !metadata.is_ok_and(|metadata| metadata.orig_broker_id() < 0) {
                break;
            }
        }

        self.call(|producer| producer.init_transactions(REQUEST))
    }

    fn key_partitions(&self) -> Option<i32> {
        self.session.key_partitions.get().filter(|(topic, _)| *topic == self.topic).map(|(_, partitions)| *partitions)
    }

    /// For records outside of transactions.
    pub fn receipts(&self) -> Arc<Receipts> {
        Arc::new(Receipts { deliveries: self.key_partitions().map(|_| self.session.deliveries.clone()), ..Receipts::default() })
    }

    /// Begins a transaction.
    pub fn begin(&self) -> Result<Arc<Receipts>> {
        self.call(Producer::begin_transaction)?;
        let spans = (0..self.partitions).map(|_| (i64::MAX.into(), i64::MIN.into())).collect();
        Ok(Arc::new(Receipts { spans, deliveries: self.key_partitions().map(|_| Arc::default()), ..Receipts::default() }))
    }

    /// Commits the transaction of these receipts.
    pub fn commit(&self, receipts: &Receipts) -> Result<()> {
        self.call(|producer| producer.commit_transaction(REQUEST))?;
        let deliveries = receipts.deliveries.iter().flat_map(|deliveries| deliveries.take());
        for (partition, time, record) in deliveries {
            self.session.deliveries.add(partition, time, record);
        }
        Ok(())
    }

    pub fn context(&self) -> &Context {
        self.producer.context()
    }

    fn failed(&self, error: &KafkaError) -> Diagnostic {
        use RDKafkaErrorCode as E;

        let refused = |code, hint| Diagnostic::new(code, format!("topic '{}' rejected a record: {error}", self.topic)).hint(hint);
        match error.rdkafka_error_code() {
            Some(E::UnknownTopic | E::UnknownTopicOrPartition) => unknown_topic(&self.topic, &self.session.login),
            Some(E::MessageSizeTooLarge | E::MessageBatchTooLarge) => refused(Code::RecordTooLong, TOO_LARGE_HINT),
            Some(E::InvalidTimestamp) => refused(Code::InvalidOption, TIMESTAMP_HINT),
            Some(E::InvalidRecord) => refused(
                Code::InvalidOption,
                "a compacted topic requires a key in every record: set the topic's cleanup.policy to 'delete' and resume, or in a new job set 'key.fields'",
            ),
            _ => self.context().explain(error, &format!("topic '{}'", self.topic), Code::SinkUnavailable),
        }
    }

    /// Queues a record; blocks while the queue is full.
    pub fn send(&self, output_record: OutputRecord<'_>, receipts: &Arc<Receipts>) -> Result<()> {
        let of_key = || self.key_partitions().and(output_record.key).map(|key| ffi::partition_of_key(key, self.partitions));
        self.send_to(output_record.slot.map(|slot| slot % self.partitions).or_else(of_key), output_record, receipts)
    }

    /// Like [`Self::send`], but to any partition of the topic.
    pub fn send_to(&self, partition: Option<i32>, output_record: OutputRecord<'_>, receipts: &Arc<Receipts>) -> Result<()> {
        let headers = || {
            frame::headers(output_record.headers)
                .fold(OwnedHeaders::new(), |all, (name, value)| all.insert(Header { key: &name, value }))
        };
        self.until(receipts, || {
            let record = BaseRecord {
                topic: &self.topic,
                partition,
                payload: output_record.value,
                key: output_record.key,
                // librdkafka would replace 0 with the current time.
                timestamp: output_record.time_ms.map(|time_ms| time_ms.max(1)),
                headers: (!output_record.headers.is_empty()).then(headers),
                delivery_opaque: receipts.clone(),
            };

            match self.producer.send(record) {
                Ok(()) => Ok(true),
                Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), _)) => Ok(false),
                Err((error, _)) => {
                    // In a transaction this only follows from an earlier record's failure, whose report is more informative.
                    self.flush(receipts)?;
                    Err(self.failed(&error))
                }
            }
        })?;

        receipts.sent.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Waits until the broker has all records of these receipts.
    pub fn flush(&self, receipts: &Receipts) -> Result<()> {
        let is_done = || receipts.delivered.load(Ordering::Acquire) >= receipts.sent.load(Ordering::Relaxed);
        self.until(receipts, || {
            if !is_done() {
                ffi::flush(self.producer.client(), FLUSH_SLICE);
            }
            Ok(is_done())
        })
    }

    /// Fails if any record was rejected.
    pub fn check(&self, receipts: &Receipts) -> Result<()> {
        receipts.failure.get().map_or(Ok(()), |error| Err(self.failed(error)))
    }

    /// Calls the transactional API, retrying on retriable errors. Uses a separate thread, as `send_offsets_to_transaction`
    /// ignores its timeout while the broker is down; an abandoned call is fenced by the next producer.
    pub fn call(&self, call: impl Fn(&BaseProducer<Context>) -> KafkaResult<()> + Send + 'static) -> Result<()> {
        let since = Instant::now();
        let producer = self.producer.clone();
        let run = self.session.run.clone();
        let (answer, answers) = channel();
        let timeout = self.call_timeout;
        let calls = move || loop {
            match call(&producer) {
                Err(KafkaError::Transaction(error)) if error.is_retriable() && since.elapsed() < timeout && !run.is_aborted() => {
                    std::thread::sleep(RETRY)
                }
                done => break drop(answer.send(done)),
            }
        };
        std::thread::Builder::new().name("kafka-commit".to_owned()).spawn(calls).map_err(internal)?;

        let done = loop {
            match answers.recv_timeout(ABORT_CHECK_INTERVAL) {
                Ok(done) => break done,
                Err(_) if since.elapsed() >= timeout => {
                    break Err(KafkaError::Global(RDKafkaErrorCode::OperationTimedOut));
                }
                Err(_) if since.elapsed() >= REPORT_AFTER => self.session.note_wait(Some(self.context().brokers())),
                Err(_) => {}
            }
            self.session.check_abort()?;
        };

        done.map_err(|error| {
            self.context().explain(&error, &format!("transactional id '{}'", self.transactional_id), Code::SinkUnavailable)
        })
    }

    fn until(&self, receipts: &Receipts, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
        let mut since = None;
        let mut is_reported = false;
        while !is_done()? {
            self.check(receipts)?;
            self.session.check_abort()?;
            is_reported = since.get_or_insert_with(Instant::now).elapsed() >= REPORT_AFTER;
            if is_reported {
                self.session.note_wait(Some(self.context().brokers()));
            }
            std::thread::sleep(Duration::from_millis(if is_reported { 50 } else { 1 }));
        }

        if is_reported {
            self.session.note_wait(None);
        }

        Ok(())
    }
}
