//! A consumer with its event thread, and error classification.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, channel, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use rdkafka::config::{FromClientConfigAndContext, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::{ClientConfig, ClientContext, Offset, TopicPartitionList};

use crate::connect::JobRun;
use crate::error::{Code, Diagnostic, Result};
use crate::login::{Login, renewal};
use crate::{ffi, internal, lock};

/// How long one request may take, unless the table allows lookups more. Below the time that an aborted job waits for its threads.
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
/// The shortest pause between two checks whether a client has closed.
const CLOSE_PAUSE_MIN: Duration = Duration::from_millis(1);
/// With more clients that close in the background, the next waits for the oldest.
const CLOSING_MAX: usize = 16;
/// How long the event thread sleeps without an event. It bounds its life if it misses the end of its client.
const EVENTS_WAIT_MAX: Duration = Duration::from_secs(60);
/// How often a wait checks whether the run was aborted.
pub const ABORT_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// librdkafka's memory overhead per record.
pub const RECORD_OVERHEAD_BYTES: usize = 512;

pub const TOPIC_ACL_HINT: &str = "grant Read on the topic to a source, Write to a sink, and both to an exactly-once sink";

/// Receives a client's callbacks.
pub struct Context {
    login: Arc<Login>,
    created: SystemTime,
    /// The last error of a connection.
    last_error: Mutex<Option<(RDKafkaErrorCode, String)>>,
}

impl ClientContext for Context {
    fn log(&self, _level: RDKafkaLogLevel, facility: &str, message: &str) {
        tracing::debug!(facility, "{message}");
    }

    fn error(&self, error: KafkaError, reason: &str) {
        if let Some(code) = code_of(&error).filter(|code| *code != RDKafkaErrorCode::AllBrokersDown) {
            *lock(&self.last_error) = Some((code, reason.to_owned()));
        }
    }
}

impl ConsumerContext for Context {
    fn commit_callback(&self, result: KafkaResult<()>, _offsets: &TopicPartitionList) {
        if let Err(error) = result {
            tracing::warn!(%error, "cannot commit offsets to the consumer group; the job still resumes from its checkpoint");
        }
    }
}

fn code_of(error: &KafkaError) -> Option<RDKafkaErrorCode> {
    match error {
        KafkaError::Transaction(error) => Some(error.code()),
        other => other.rdkafka_error_code(),
    }
}

/// MSK refuses logins that come too quickly.
pub fn is_throttled_login(reason: &str) -> bool {
    reason.contains("Too many connects")
}

impl Context {
    fn new(login: &Arc<Login>) -> Self {
        Self { login: login.clone(), created: SystemTime::now(), last_error: Mutex::default() }
    }

    pub fn lookup_timeout(&self) -> Duration {
        self.login.lookup_timeout()
    }

    /// The brokers, with the last error of a connection.
    pub fn brokers(&self) -> String {
        let last_error =
            lock(&self.last_error).as_ref().map(|(_, reason)| format!(" (last error: {reason})")).unwrap_or_default();
        format!("Kafka at {}{last_error}", self.login.servers())
    }

    /// Whether TLS has failed, and its files were renewed. librdkafka reads them only once.
    fn has_old_certificates(&self) -> bool {
        let config = self.login.consumer(&[]);
        let files =
            ["ca", "certificate", "key", "keystore"].into_iter().filter_map(|name| config.get(&format!("ssl.{name}.location")));
        let mut times = files.filter_map(|file| std::fs::metadata(file).ok()?.modified().ok());
        matches!(*lock(&self.last_error), Some((RDKafkaErrorCode::SSL, _)))
            && times.any(|time| (self.created..=SystemTime::now()).contains(&time))
    }

    /// An error about `what`: TR-3202 if the user has to act, else with the code `transient`.
    pub fn explain(&self, error: &KafkaError, what: &str, transient: Code) -> Diagnostic {
        use RDKafkaErrorCode as E;

        let is_locked_out = match &*lock(&self.last_error) {
            // librdkafka has one code for all of these. A missing token and MSK's throttling pass by themselves.
            Some((E::Authentication, reason)) => !reason.contains("token") && !is_throttled_login(reason),
            Some((E::SSL, reason)) => reason.contains("certificate"),
            _ => false,
        };

        let hint = match code_of(error) {
            Some(E::TopicAuthorizationFailed) => TOPIC_ACL_HINT,
            Some(E::GroupAuthorizationFailed) => "grant Read on the consumer group",
            Some(E::TransactionalIdAuthorizationFailed) => "grant Write on the transactional id",
            Some(E::ClusterAuthorizationFailed) => "grant IdempotentWrite on the cluster",
            Some(E::InvalidTransactionTimeout) => {
                "set 'properties.transaction.timeout.ms' below the broker's transaction.max.timeout.ms"
            }
            Some(E::UnsupportedFeature | E::UnsupportedVersion) => {
                "if the service does not support transactions, set 'sink.delivery-guarantee' = 'at-least-once'"
            }
            _ if self.has_old_certificates() => {
                let message = format!(
                    "{} cannot be reached with the TLS files that the job has loaded, and they have changed",
                    self.brokers()
                );
                return Diagnostic::new(Code::Certificates, message).hint("a new start loads them again").of_outage();
            }
            _ if is_locked_out => "check 'properties.sasl.*' and 'properties.ssl.*'",
            _ => {
                return Diagnostic::new(transient, format!("{}: request for {what} failed: {error}", self.brokers())).of_outage();
            }
        };
        Diagnostic::new(Code::BrokerRefuses, format!("{} rejected the request for {what}: {error}", self.brokers())).hint(hint)
    }
}

/// Creates a consumer or a producer, and supplies it with tokens if the login uses them.
pub fn create<C: FromClientConfigAndContext<Context> + Send + Sync + 'static>(
    config: &ClientConfig,
    login: &Arc<Login>,
    inner: fn(&C) -> &rdkafka::client::Client<Context>,
) -> Result<Arc<C>> {
    share(config.create_with_context(Context::new(login)).map_err(not_created)?, login, inner)
}

fn share<C: Send + Sync + 'static>(
    client: C,
    login: &Arc<Login>,
    inner: fn(&C) -> &rdkafka::client::Client<Context>,
) -> Result<Arc<C>> {
    let client = Arc::new(client);
    renewal::start(login.clone(), Arc::downgrade(&client), inner)?;
    Ok(client)
}

/// The error for a failed client creation. The error's own text may contain the value of a setting.
fn not_created(error: KafkaError) -> Diagnostic {
    let because = match error {
        KafkaError::ClientConfig(_, _, name, _) => format!("invalid value for {name}"),
        other => other.to_string(),
    };
    Diagnostic::new(Code::InvalidOption, format!("cannot create a Kafka client from the 'properties.*' options: {because}"))
}

pub fn unknown_topic(topic: &str, login: &Login) -> Diagnostic {
    Diagnostic::new(Code::UnknownTopic, format!("Kafka at {} has no topic '{topic}'", login.servers()))
        .hint("check the name, or create the topic")
}

/// Tries `attempt` until it succeeds, fails permanently, the startup timeout expires, or the run is aborted.
pub fn at_start<T>(run: &JobRun, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let since = Instant::now();
    loop {
        match attempt() {
            Err(error) if since.elapsed() < start_timeout(error.code) && !run.is_aborted() => std::thread::sleep(RETRY),
            done => return done,
        }
    }
}

fn start_timeout(code: Code) -> Duration {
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
    closed: Closed,
}

/// Clients that close in the background, as that may have to wait for a broker. Dropping this waits for them.
#[derive(Default)]
pub struct Closing(Mutex<Vec<Closed>>);

/// Waits for the thread, which closes the consumer when nobody else holds it.
struct Closed {
    wake: SyncSender<()>,
    done: Mutex<Receiver<()>>,
    run: JobRun,
}

impl Closed {
    fn is_closed_within(&self, time: Duration) -> bool {
        // The thread is woken each time, as the renewal of a token may hold the consumer for a moment.
        wake(&self.wake);
        lock(&self.done).recv_timeout(time) != Err(RecvTimeoutError::Timeout)
    }
}

impl Drop for Closed {
    fn drop(&mut self) {
        let since = Instant::now();
        let timeout = || if self.run.is_aborted() { ABORTED_CLOSE_TIMEOUT } else { CLOSE_TIMEOUT };
        while !self.is_closed_within(ABORT_CHECK_INTERVAL) && since.elapsed() < timeout() {}
    }
}

impl Closing {
    pub fn add(&self, client: Arc<Client>) {
        let Some(Client { consumer, closed, .. }) = Arc::into_inner(client) else { return };
        drop(consumer);
        let mut all = lock(&self.0);
        all.push(closed);
        all.retain(|closed| !closed.is_closed_within(Duration::ZERO));
        let oldest = (all.len() > CLOSING_MAX).then(|| all.remove(0));
        drop((all, oldest));
    }
}

fn wake(thread: &SyncSender<()>) {
    // It only fails if the thread has ended or is already being woken.
    let _ = thread.try_send(());
}

/// Dropping a consumer closes it too, but always waits 100 ms, which a job that moves would spend without output.
fn close(consumer: &BaseConsumer<Context>) {
    // One without a group has nothing to close.
    if consumer.close_queue().is_err() {
        return;
    }

    let began = Instant::now();
    while !consumer.closed() {
        if consumer.poll(Duration::ZERO).is_none() && !ffi::has_events(consumer.client()) {
            std::thread::sleep((began.elapsed() / 4).clamp(CLOSE_PAUSE_MIN, RETRY));
        }
    }
}

impl Client {
    pub fn new(login: &Arc<Login>, run: &JobRun, mut config: ClientConfig, group: &str) -> Result<Arc<Self>> {
        config.set("group.id", group).set("enable.auto.commit", "false").set("enable.auto.offset.store", "false");
        Self::start(login, run, &config)
    }

    /// A client for queries only. Its end offsets include open transactions.
    pub fn without_group(login: &Arc<Login>, run: &JobRun) -> Result<Arc<Self>> {
        Self::start(login, run, login.consumer(&[]).set("isolation.level", "read_uncommitted"))
    }

    fn start(login: &Arc<Login>, run: &JobRun, config: &ClientConfig) -> Result<Arc<Self>> {
        let mut consumer: BaseConsumer<Context> = config.create_with_context(Context::new(login)).map_err(not_created)?;
        let (waker, woken) = sync_channel(1);
        let on_event = waker.clone();
        consumer.set_nonempty_callback(move || wake(&on_event));

        let consumer = share(consumer, login, |consumer| consumer.client())?;
        let has_stray = Arc::new(AtomicBool::new(false));
        let (closing, closed) = channel();
        let own = consumer.clone();
        let stray = has_stray.clone();

        // Callbacks only run during a poll.
        let serve = move || {
            while Arc::strong_count(&own) > 1 {
                match own.poll(Duration::ZERO) {
                    Some(Ok(_)) => stray.store(true, Ordering::Relaxed),
                    // A poll also returns nothing after an event that it has handled.
                    None if !ffi::has_events(own.client()) => _ = woken.recv_timeout(EVENTS_WAIT_MAX),
                    Some(Err(_)) | None => {}
                }
            }
            close(&own);
            drop((own, closing));
        };
        std::thread::Builder::new().name("kafka-events".to_owned()).spawn(serve).map_err(internal)?;
        Ok(Arc::new(Self { consumer, has_stray, closed: Closed { wake: waker, done: Mutex::new(closed), run: run.clone() } }))
    }

    pub fn native(&self) -> *mut rdkafka::types::RDKafka {
        self.consumer.client().native_ptr()
    }

    pub fn context(&self) -> &Context {
        self.consumer.context()
    }

    pub fn lookup_timeout(&self) -> Duration {
        self.context().lookup_timeout()
    }

    /// Whether a record has bypassed the per-core queues.
    pub fn has_stray(&self) -> bool {
        self.has_stray.load(Ordering::Relaxed)
    }

    /// The first offsets (`Beginning`), the ends (`End`), or the first from a time on (`Offset`). Partitions without
    /// one are left out.
    pub fn offsets(&self, partitions: &[(String, i32)], which: Offset) -> KafkaResult<Offsets> {
        if partitions.is_empty() {
            return Ok(Offsets::new());
        }

        let asked = list(partitions.iter().map(|(topic, partition)| (topic.as_str(), *partition, which)))?;
        let found = self.consumer.offsets_for_times(asked, self.lookup_timeout())?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_broker_that_is_away_is_an_outage() {
        let is_outage = |code| {
            Context::new(&Arc::default()).explain(&KafkaError::Global(code), "topic 't'", Code::SinkUnavailable).is_outage()
        };
        assert_eq!(
            [RDKafkaErrorCode::OperationTimedOut, RDKafkaErrorCode::TopicAuthorizationFailed].map(is_outage),
            [true, false]
        );
    }

    #[test]
    fn a_throttled_login_is_retried_and_a_denied_one_is_not() {
        let code = |reason: &str| {
            let context = Context::new(&Arc::default());
            context.error(KafkaError::Global(RDKafkaErrorCode::Authentication), reason);
            context.explain(&KafkaError::Global(RDKafkaErrorCode::OperationTimedOut), "topic 't'", Code::SinkUnavailable).code
        };
        assert_eq!(code("SASL authentication error: [id]: Too many connects"), Code::SinkUnavailable);
        assert_eq!(code("SASL authentication error: [id]: Access denied"), Code::BrokerRefuses);
    }
}
