//! A consumer with its event thread, and error classification.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rdkafka::client::OAuthToken;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::{ClientConfig, ClientContext, Offset, TopicPartitionList};

use crate::connect::JobRun;
use crate::error::{Code, Diagnostic, Result};
use crate::login::Login;
use crate::{internal, lock};

/// How long one request may take. Below the time that an aborted job waits for its threads.
pub const REQUEST: Duration = Duration::from_secs(4);
/// How long a starting job waits for a broker. A running job waits indefinitely.
pub const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a topic may be unknown before it counts as missing: a new topic takes time to reach all brokers.
pub const TOPIC_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before another attempt.
pub const RETRY: Duration = Duration::from_millis(200);
/// How long a client gets to commit its last offsets and close; after that it is left to its thread.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The same after an abort, when there is nothing to commit and the next run is waiting.
const ABORTED_CLOSE_TIMEOUT: Duration = Duration::from_millis(200);
/// How often a wait checks whether the run was aborted.
pub const ABORT_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// librdkafka's memory overhead per record.
pub const RECORD_OVERHEAD_BYTES: usize = 512;

/// Receives a client's callbacks.
pub struct Context {
    login: Arc<Login>,
    /// The last error of a connection.
    trouble: Mutex<Option<(RDKafkaErrorCode, String)>>,
}

impl ClientContext for Context {
    const ENABLE_REFRESH_OAUTH_TOKEN: bool = true;

    fn log(&self, _level: RDKafkaLogLevel, facility: &str, message: &str) {
        tracing::debug!(facility, "{message}");
    }

    fn error(&self, error: KafkaError, reason: &str) {
        if let Some(code) = code_of(&error).filter(|code| *code != RDKafkaErrorCode::AllBrokersDown) {
            *lock(&self.trouble) = Some((code, reason.to_owned()));
        }
    }

    fn generate_oauth_token(&self, _config: Option<&str>) -> Result<OAuthToken, Box<dyn std::error::Error>> {
        Ok(self.login.tokens.as_ref().ok_or("the table names no source of tokens")?.fetch()?)
    }
}

impl ConsumerContext for Context {
    fn commit_callback(&self, result: KafkaResult<()>, _offsets: &TopicPartitionList) {
        if let Err(error) = result {
            tracing::warn!(%error, "the group's offsets can't be written; the checkpoint has them");
        }
    }
}

fn code_of(error: &KafkaError) -> Option<RDKafkaErrorCode> {
    match error {
        KafkaError::Transaction(error) => Some(error.code()),
        other => other.rdkafka_error_code(),
    }
}

impl Context {
    pub fn new(login: &Arc<Login>) -> Self {
        Self { login: login.clone(), trouble: Mutex::default() }
    }

    /// The brokers, with the last error of a connection.
    pub fn brokers(&self) -> String {
        let trouble = lock(&self.trouble).as_ref().map(|(_, reason)| format!(" ({reason})")).unwrap_or_default();
        format!("Kafka at {}{trouble}", self.login.servers())
    }

    /// An error about `what`: TR-3202 if the user has to act, else with the code `passing`.
    pub fn explain(&self, error: &KafkaError, what: &str, passing: Code) -> Diagnostic {
        use RDKafkaErrorCode as E;
        let is_locked_out = match &*lock(&self.trouble) {
            Some((E::Authentication, reason)) => !reason.contains("token"),
            Some((E::SSL, reason)) => reason.contains("certificate"),
            _ => false,
        };
        let hint = match code_of(error) {
            Some(E::TopicAuthorizationFailed) => "a source needs Read on its topics, a sink Write, an exactly-once sink both",
            Some(E::GroupAuthorizationFailed) => "the job needs Read on the group",
            Some(E::TransactionalIdAuthorizationFailed) => "the job needs Write on the transactional id",
            Some(E::ClusterAuthorizationFailed) => "the job needs IdempotentWrite on the cluster",
            Some(E::InvalidTransactionTimeout) => {
                "set 'properties.transaction.timeout.ms' below the broker's transaction.max.timeout.ms"
            }
            Some(E::UnsupportedFeature | E::UnsupportedVersion) => {
                "a service without transactions needs 'sink.delivery-guarantee' = 'at-least-once'"
            }
            _ if is_locked_out => "look at 'properties.sasl.*' and 'properties.ssl.*'",
            _ => return Diagnostic::new(passing, format!("{}, {what}: {error}", self.brokers())),
        };
        Diagnostic::new(Code::BrokerRefuses, format!("{} refuses {what}: {error}", self.brokers())).hint(hint)
    }
}

/// The error for a failed client creation. The error's own text may contain the value of a setting.
pub fn not_created(error: KafkaError) -> Diagnostic {
    let because = match error {
        KafkaError::ClientConfig(_, _, name, _) => format!("{name} is not valid"),
        other => other.to_string(),
    };
    Diagnostic::new(Code::InvalidOption, format!("the options 'properties.*' make no Kafka client: {because}"))
}

pub fn unknown_topic(topic: &str, login: &Login) -> Diagnostic {
    Diagnostic::new(Code::UnknownTopic, format!("Kafka at {} has no topic '{topic}'", login.servers())).hint("create it first")
}

/// Tries `attempt` until it succeeds, fails permanently, the startup timeout expires, or the run is aborted.
pub fn at_start<T>(run: &JobRun, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let since = Instant::now();
    loop {
        match attempt() {
            Err(error) if since.elapsed() < patience(error.code) && !run.is_aborted() => std::thread::sleep(RETRY),
            done => return done,
        }
    }
}

fn patience(code: Code) -> Duration {
    match code {
        Code::SourceUnavailable | Code::SinkUnavailable => START_TIMEOUT,
        Code::UnknownTopic => TOPIC_TIMEOUT,
        _ => Duration::ZERO,
    }
}

/// Offsets by topic and partition.
pub type Offsets = HashMap<(String, i32), i64>;

/// A consumer that joins no group.
pub struct Client {
    pub consumer: Arc<BaseConsumer<Context>>,
    has_stray: Arc<AtomicBool>,
    /// Dropped after `consumer`.
    _closed: Closed,
}

/// Waits for the thread, which closes the consumer when nobody else holds it.
struct Closed {
    done: Mutex<Receiver<()>>,
    run: JobRun,
}

impl Drop for Closed {
    fn drop(&mut self) {
        let (since, done) = (Instant::now(), lock(&self.done));
        let timeout = || if self.run.is_aborted() { ABORTED_CLOSE_TIMEOUT } else { CLOSE_TIMEOUT };
        while since.elapsed() < timeout() && done.recv_timeout(ABORT_CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {}
    }
}

impl Client {
    pub fn new(login: &Arc<Login>, run: &JobRun, mut config: ClientConfig, group: &str) -> Result<Arc<Self>> {
        config.set("group.id", group).set("enable.auto.commit", "false").set("enable.auto.offset.store", "false");
        Self::start(login, run, &config)
    }

    /// A client for queries only.
    pub fn without_group(login: &Arc<Login>, run: &JobRun) -> Result<Arc<Self>> {
        Self::start(login, run, &login.consumer(&[]))
    }

    fn start(login: &Arc<Login>, run: &JobRun, config: &ClientConfig) -> Result<Arc<Self>> {
        let consumer: Arc<BaseConsumer<Context>> =
            Arc::new(config.create_with_context(Context::new(login)).map_err(not_created)?);
        let (has_stray, (closing, closed)) = (Arc::new(AtomicBool::new(false)), channel());
        let (own, stray) = (consumer.clone(), has_stray.clone());
        // Token callbacks only run during a poll, and the first request already needs a token.
        let serve = move || {
            while Arc::strong_count(&own) > 1 {
                match own.poll(Duration::ZERO) {
                    Some(Ok(_)) => stray.store(true, Ordering::Relaxed),
                    Some(Err(_)) => {}
                    // A blocking poll spins through its last millisecond.
                    None => std::thread::sleep(Duration::from_millis(10)),
                }
            }
            drop((own, closing));
        };
        std::thread::Builder::new().name("kafka-events".to_owned()).spawn(serve).map_err(internal)?;
        Ok(Arc::new(Self { consumer, has_stray, _closed: Closed { done: Mutex::new(closed), run: run.clone() } }))
    }

    pub fn native(&self) -> *mut rdkafka::types::RDKafka {
        self.consumer.client().native_ptr()
    }

    pub fn context(&self) -> &Context {
        self.consumer.context()
    }

    /// Whether a record has bypassed the per-core queues.
    pub fn has_stray(&self) -> bool {
        self.has_stray.load(Ordering::Relaxed)
    }

    /// The first offsets (`Beginning`), the ends (`End`), the group's (`Stored`), or the first from a time on (`Offset`). Partitions without
    /// one are left out.
    pub fn offsets(&self, partitions: &[(String, i32)], which: Offset) -> KafkaResult<Offsets> {
        if partitions.is_empty() {
            return Ok(Offsets::new());
        }
        let asked = list(partitions.iter().map(|(topic, partition)| (topic.as_str(), *partition, which)))?;
        let found = match which {
            Offset::Stored => self.consumer.committed_offsets(asked, REQUEST)?,
            _ => self.consumer.offsets_for_times(asked, REQUEST)?,
        };
        let mut offsets = Offsets::new();
        for one in found.elements() {
            one.error()?;
            match (one.offset(), which) {
                (Offset::Offset(offset), _) => offsets.extend([((one.topic().to_owned(), one.partition()), offset)]),
                (_, Offset::Beginning | Offset::End) => {
                    return Err(KafkaError::OffsetFetch(RDKafkaErrorCode::LeaderNotAvailable));
                }
                _ => {}
            }
        }
        Ok(offsets)
    }
}

pub fn list<'a>(offsets: impl IntoIterator<Item = (&'a str, i32, Offset)>) -> KafkaResult<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    for (topic, partition, offset) in offsets {
        list.add_partition(topic, partition).set_offset(offset)?;
    }
    Ok(list)
}
