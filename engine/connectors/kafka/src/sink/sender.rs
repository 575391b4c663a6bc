//! A producer for one topic. It waits while the broker is away.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, DeliveryResult, Producer, ProducerContext, ThreadedProducer};

use super::Session;
use super::letter::Letter;
use crate::client::{Context, REQUEST, not_created, unknown_topic};
use crate::error::{Code, Diagnostic, Result};
use crate::frame;
use crate::login::Login;

/// What may wait in the producer.
const QUEUE_BYTES: usize = 32 << 20;
const QUEUE_RECORDS: usize = 100_000;
/// A wait that lasts longer is told in the status.
pub const TOLD_AFTER: Duration = Duration::from_secs(2);

/// The longest request, and with it record: `max.request.size`.
pub fn request_bytes_max(login: &Login) -> usize {
    login.of_producers("message.max.bytes").unwrap_or(1 << 20) as usize
}

/// What became of the records of one writer, or of one transaction.
#[derive(Default)]
pub struct Receipts {
    sent: AtomicU64,
    pub delivered: AtomicU64,
    failure: OnceLock<KafkaError>,
}

impl ProducerContext for Context {
    type DeliveryOpaque = Arc<Receipts>;

    fn delivery(&self, result: &DeliveryResult<'_>, receipts: Arc<Receipts>) {
        if let Err((error, _)) = result {
            receipts.failure.get_or_init(|| error.clone());
        } else {
            receipts.delivered.fetch_add(1, Ordering::Release);
        }
    }
}

pub struct Sender {
    pub producer: ThreadedProducer<Context>,
    session: Arc<Session>,
    topic: String,
    /// As of the connection; only for records with a slot.
    partitions: i32,
}

impl Sender {
    pub fn connect(session: &Arc<Session>, topic: &str, transactional_id: Option<&str>) -> Result<Self> {
        let request_bytes = request_bytes_max(&session.login);
        let mut config = session.login.producer(&[
            ("enable.idempotence", "true"),
            ("partitioner", "murmur2_random"),
            ("message.max.bytes", &request_bytes.to_string()),
            ("queue.buffering.max.kbytes", &(QUEUE_BYTES.max(2 * request_bytes) >> 10).to_string()),
            ("queue.buffering.max.messages", &QUEUE_RECORDS.to_string()),
        ]);
        match transactional_id {
            // The client wants requests to time out before transactions do.
            Some(id) => config.set("transactional.id", id).remove("socket.timeout.ms"),
            None => config.set("message.timeout.ms", "0"),
        };
        let producer = config.create_with_context(Context::new(&session.login)).map_err(not_created)?;
        let mut sender = Self { producer, session: session.clone(), topic: topic.to_owned(), partitions: 0 };
        let metadata = sender.producer.client().fetch_metadata(Some(topic), REQUEST).map_err(|error| sender.failed(&error))?;
        let found = metadata.topics().first().ok_or_else(|| unknown_topic(topic, &session.login))?;
        if let Some(error) = found.error() {
            return Err(sender.failed(&KafkaError::MetadataFetch(error.into())));
        }
        sender.partitions = found.partitions().len().max(1) as i32;
        Ok(sender)
    }

    pub fn context(&self) -> &Context {
        self.producer.context()
    }

    fn failed(&self, error: &KafkaError) -> Diagnostic {
        use RDKafkaErrorCode as E;
        let refused =
            |code, hint| Diagnostic::new(code, format!("topic '{}' doesn't take a record: {error}", self.topic)).hint(hint);
        match error.rdkafka_error_code() {
            Some(E::UnknownTopic | E::UnknownTopicOrPartition) => unknown_topic(&self.topic, &self.session.login),
            Some(E::MessageSizeTooLarge | E::MessageBatchTooLarge) => refused(
                Code::RecordTooLong,
                "raise the topic's max.message.bytes, or set 'properties.batch.size' below it; then start the job again",
            ),
            Some(E::InvalidRecord | E::InvalidTimestamp) => {
                refused(Code::InvalidOption, "a compacted topic needs a key in each record, and a topic may limit timestamps")
            }
            _ => self.context().explain(error, &format!("topic '{}'", self.topic), Code::SinkUnavailable),
        }
    }

    /// Queues a record, as [`Letter::write`] made it; waits for room.
    pub fn send(&self, letter: &[u8], receipts: &Arc<Receipts>) -> Result<()> {
        let letter = Letter::read(letter)
            .ok_or_else(|| Diagnostic::new(Code::CheckpointMismatch, "the outbox has a layout that this version can't read"))?;
        let headers = || {
            frame::headers(letter.headers)
                .fold(OwnedHeaders::new(), |all, (name, value)| all.insert(Header { key: &name, value }))
        };
        self.until(receipts, || {
            let record = BaseRecord {
                topic: &self.topic,
                partition: letter.slot.map(|slot| slot % self.partitions),
                payload: letter.value,
                key: letter.key,
                timestamp: letter.time_ms,
                headers: (!letter.headers.is_empty()).then(headers),
                delivery_opaque: receipts.clone(),
            };
            match self.producer.send(record) {
                Ok(()) => Ok(true),
                Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), _)) => Ok(false),
                Err((error, _)) => {
                    // In a transaction this only follows from an earlier record's failure, whose report says more.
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
        self.until(receipts, || Ok(receipts.delivered.load(Ordering::Acquire) >= receipts.sent.load(Ordering::Relaxed)))
    }

    /// Fails if one of them was refused.
    pub fn check(&self, receipts: &Receipts) -> Result<()> {
        receipts.failure.get().map_or(Ok(()), |error| Err(self.failed(error)))
    }

    fn until(&self, receipts: &Receipts, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
        let (mut since, mut is_told) = (None, false);
        while !is_done()? {
            self.check(receipts)?;
            self.session.check_abort()?;
            is_told = since.get_or_insert_with(Instant::now).elapsed() >= TOLD_AFTER;
            if is_told {
                self.session.note_wait(Some(self.context().brokers()));
            }
            std::thread::sleep(Duration::from_millis(if is_told { 50 } else { 1 }));
        }
        if is_told {
            self.session.note_wait(None);
        }
        Ok(())
    }
}
