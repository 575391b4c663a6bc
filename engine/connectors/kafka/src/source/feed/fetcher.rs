//! Fetches a core's partitions from their leaders, on the reader's own thread.
//!
//! One response is decoded at a time. Each broker's next fetch is sent before that, and waits in the socket.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{FetchRequest, MetadataResponse};
use rdkafka::ClientConfig;
use uuid::Uuid;

use super::backoff::Backoff;
use super::broker::Broker;
use super::chunk::{Chunk, Scratch};
use super::cursor::{Cursor, Rules};
use super::lookup::Lookup;
use super::session::{Answer, Fetched, Session};
use super::{Feed, Read};
use crate::client::{REQUEST, is_throttled_login};
use crate::error::Result;
use crate::login::Login;
use crate::protocol::dialer::{Address, Dialer};
use crate::protocol::{Failure, connection};
use crate::source::fetched::Wanted;
use crate::source::intake::Intake;
use crate::source::offset::{self, PartitionOffset};
use crate::source::wakeup::Wakeup;

/// After this many failed connections before the first fetch, librdkafka is given a try.
const FIRST_FAILURES_MAX: u32 = 10;
/// The default of `connections.max.idle.ms`: some clouds drop a connection silently after four minutes.
const IDLE_MAX: Duration = Duration::from_secs(180);
/// The longest wait while a connection or a lookup is backing off.
const RETRY_STEP: Duration = Duration::from_millis(20);
/// A poll keeps each response of which it has taken a record, so it ends before it takes more than this many.
const POLL_RESPONSES_MAX: u64 = 4;

/// librdkafka's settings, with its defaults and its spelling of values.
struct Settings {
    request: FetchRequest,
    partition_bytes_max: i32,
    rules: Rules,
    /// How long a broker may hold a fetch.
    wait: Duration,
    /// How much longer it may be silent.
    timeout: Duration,
    backoff: Backoff,
    idle_max: Duration,
    lookup_interval: Duration,
}

impl Settings {
    fn read(config: &ClientConfig) -> Option<Self> {
        let config = config.create_native_config().ok()?;
        let number = |name| config.get(name).ok()?.parse::<i32>().ok();
        let time = |name| Some(Duration::from_millis(number(name)?.try_into().ok()?));
        let rules = Rules {
            reads_committed: config.get("isolation.level").ok()? == "read_committed",
            checks_crcs: config.get("check.crcs").ok()? == "true",
        };

        Some(Self {
            request: FetchRequest::default()
                .with_max_wait_ms(number("fetch.wait.max.ms")?)
                .with_min_bytes(number("fetch.min.bytes")?)
                .with_max_bytes(number("fetch.max.bytes")?)
                .with_isolation_level(rules.reads_committed.into()),
            partition_bytes_max: number("max.partition.fetch.bytes")?,
            rules,
            wait: time("fetch.wait.max.ms")?,
            timeout: time("socket.timeout.ms")?,
            backoff: Backoff::new(time("reconnect.backoff.ms")?, time("reconnect.backoff.max.ms")?),
            idle_max: time("connections.max.idle.ms").filter(|time| !time.is_zero()).unwrap_or(IDLE_MAX),
            lookup_interval: time("topic.metadata.refresh.interval.ms")?,
        })
    }
}

pub struct Fetcher {
    dialer: Arc<Dialer>,
    wakeup: Arc<Wakeup>,
    settings: Settings,
    wants_headers: bool,
    /// By [`offset::number`].
    cursors: BTreeMap<u64, Cursor>,
    topics: BTreeSet<String>,
    brokers: BTreeMap<i32, Broker>,
    lookup: Lookup,
    lookup_failure: Option<String>,
    /// The rest of the last response.
    chunks: VecDeque<(u64, Chunk)>,
    scratch: Scratch,
    responses: u64,
    /// The broker of the last response. The others come first, so that none starves.
    last_broker: i32,
    /// How many more connections may fail before it gives up; `None` if it never does.
    failures_left: Option<u32>,
}

impl Fetcher {
    /// `may_give_up`: report brokers that can't be reached or logged in to as unsupported, until a fetch has succeeded.
    pub fn new(
        config: ClientConfig,
        login: &Arc<Login>,
        wakeup: &Arc<Wakeup>,
        wanted: Wanted,
        may_give_up: bool,
    ) -> Result<Self, Failure> {
        if config.get("client.rack").is_some_and(|rack| !rack.is_empty()) {
            return Err(Failure::Unsupported("'properties.client.rack' asks for fetches from followers".to_owned()));
        }

        let settings = Settings::read(&config).ok_or_else(|| Failure::Unsupported("a client setting is invalid".to_owned()))?;
        let dialer = Arc::new(Dialer::new(config, login)?);
        Ok(Self {
            lookup: Lookup::new(&dialer, wakeup, settings.backoff.clone(), settings.lookup_interval),
            dialer,
            wakeup: wakeup.clone(),
            settings,
            wants_headers: wanted.headers,
            cursors: BTreeMap::new(),
            topics: BTreeSet::new(),
            brokers: BTreeMap::new(),
            lookup_failure: None,
            chunks: VecDeque::new(),
            scratch: Scratch::default(),
            responses: 0,
            last_broker: 0,
            failures_left: may_give_up.then_some(FIRST_FAILURES_MAX),
        })
    }

    /// Takes a response, if there is one, and sends what is due; returns whether there was one. An error is the reason to give up.
    fn advance(&mut self) -> Result<bool, String> {
        match self.lookup.result() {
            Some(Ok(response)) => self.learn(response),
            Some(Err(failure)) => self.lookup_failure = Some(format!("cannot look up leaders: {}", self.tolerate(failure)?)),
            None => {}
        }

        let has_received = self.receive()?;
        self.send()?;
        if !self.topics.is_empty() && self.lookup.is_due() {
            self.lookup.start(self.topics.iter(), self.brokers.values().map(|broker| broker.address.clone()));
        }

        Ok(has_received)
    }

    /// The failure's text, as an error if it is the reason to give up.
    fn tolerate(&mut self, failure: Failure) -> Result<String, String> {
        match (failure, &mut self.failures_left) {
            (Failure::Login(reason), _) if is_throttled_login(&reason) => Ok(reason),
            (Failure::Unsupported(reason), _) | (Failure::Login(reason), Some(_)) | (Failure::Network(reason), Some(0)) => {
                Err(reason)
            }
            (Failure::Network(reason) | Failure::Login(reason), left) => {
                *left = left.map(|left| left - 1);
                Ok(reason)
            }
        }
    }

    fn lose(&mut self, id: i32, failure: Failure) -> Result<(), String> {
        let reason = self.tolerate(failure)?;
        self.lookup.is_needed = true;
        self.brokers.entry(id).and_modify(|broker| broker.failure = Some(format!("broker {}: {reason}", broker.address)));
        Ok(())
    }

    fn learn(&mut self, response: MetadataResponse) {
        self.lookup_failure = None;
        let mut old = std::mem::take(&mut self.brokers);
        for listed in response.brokers {
            let id = listed.node_id.0;
            let address = Address { host: listed.host.to_string(), port: listed.port as u16 };
            let same = old.remove(&id).filter(|broker| broker.address == address);
            self.brokers
                .insert(id, same.unwrap_or_else(|| Broker::new(address, self.settings.backoff.clone(), self.settings.idle_max)));
        }

        for topic in response.topics {
            let name = topic.name.as_ref().map_or("", |name| name.as_str());
            // The assigner decides about a topic that was deleted or recreated.
            if let Some(error) = ResponseError::try_from_code(topic.error_code) {
                for cursor in self.cursors.values_mut().filter(|cursor| cursor.topic == name) {
                    cursor.fail(error);
                }
                continue;
            }

            for partition in topic.partitions {
                let Some(cursor) = self.cursors.get_mut(&offset::number(name, partition.partition_index)) else { continue };
                if cursor.topic_id.is_nil() {
                    cursor.topic_id = topic.topic_id;
                }
                cursor.has_listed_id = !topic.topic_id.is_nil();
                if cursor.has_listed_id && cursor.topic_id != topic.topic_id {
                    cursor.fail(ResponseError::InconsistentTopicId);
                    continue;
                }
                cursor.set_leader(Some(partition.leader_id.0).filter(|id| self.brokers.contains_key(id)), partition.leader_epoch);
            }
        }
    }

    fn receive(&mut self) -> Result<bool, String> {
        let Settings { wait, timeout, .. } = self.settings;
        let in_turn = self.brokers.range(self.last_broker.saturating_add(1)..).chain(self.brokers.range(..=self.last_broker));
        for id in Vec::from_iter(in_turn.filter(|(_, broker)| broker.fetching().is_some()).map(|(id, _)| *id)) {
            let Some(broker) = self.brokers.get_mut(&id) else { continue };
            match broker.receive(wait + timeout) {
                Ok(Some(fetched)) => {
                    if fetched.answers.iter().any(|answer| answer.data.preferred_read_replica.0 >= 0) {
                        return Err("the brokers ask for fetches from followers".to_owned());
                    }
                    self.accept(id, fetched);
                    return Ok(true);
                }
                // Its partitions may have moved long before the request times out.
                Ok(None) => self.lookup.is_needed |= broker.fetching().is_some_and(|one| one.silent_for() > wait + REQUEST),
                Err(failure) => self.lose(id, failure)?,
            }
        }

        Ok(false)
    }

    fn accept(&mut self, broker: i32, fetched: Fetched) {
        self.last_broker = broker;
        self.failures_left = None;
        self.responses += 1;
        self.brokers.entry(broker).and_modify(|broker| broker.throttle(fetched.throttle_ms));

        if let Some(error) = fetched.error {
            for cursor in self.cursors.values_mut().filter(|cursor| cursor.leader() == Some(broker)) {
                cursor.fail(error);
            }
        }

        for Answer { number, offset, data } in fetched.answers {
            let is_current = |cursor: &&mut Cursor| cursor.leader() == Some(broker) && cursor.offset() == offset;
            let Some(cursor) = self.cursors.get_mut(&number).filter(is_current).filter(|one| one.is_active()) else {
                continue;
            };
            let chunk = cursor.accept(data, self.settings.rules);
            if chunk.batches.is_some() {
                cursor.served = self.responses;
            }
            self.chunks.extend((!chunk.is_empty()).then_some((number, chunk)));
        }
    }

    fn send(&mut self) -> Result<(), String> {
        let mut by_leader = BTreeMap::<i32, Vec<(u64, &Cursor)>>::new();
        for (number, cursor) in self.cursors.iter().filter(|(_, cursor)| cursor.is_active()) {
            match cursor.leader().and_then(|id| self.brokers.get_key_value(&id)) {
                Some((id, broker)) if broker.fetching().is_none() => by_leader.entry(*id).or_default().push((*number, cursor)),
                Some(_) => {}
                None => self.lookup.is_needed = true,
            }
        }

        let mut failures = Vec::new();
        for (id, cursors) in by_leader {
            let Some(broker) = self.brokers.get_mut(&id).filter(|broker| broker.may_fetch()) else { continue };
            let sent =
                broker.fetch(&self.dialer, &self.wakeup, |session, newest| request(session, newest, cursors, &self.settings));
            failures.extend(sent.err().map(|failure| (id, failure)));
        }

        failures.into_iter().try_for_each(|(id, failure)| self.lose(id, failure))
    }

    /// The time until a step is due that neither a socket nor a task announces.
    fn next_step(&self) -> Duration {
        let of_cursor = |cursor: &Cursor| match cursor.leader().and_then(|id| self.brokers.get(&id)) {
            Some(broker) if broker.fetching().is_some() => Duration::MAX,
            Some(broker) => broker.throttled_for().unwrap_or(RETRY_STEP),
            None => RETRY_STEP,
        };
        self.cursors.values().filter(|cursor| cursor.is_active()).map(of_cursor).min().unwrap_or(Duration::MAX)
    }
}

/// A broker fills its response in the order of the request, so the partitions that have waited longest come first. Within a
/// session it takes turns by itself.
fn request(session: &mut Session, newest: i16, mut cursors: Vec<(u64, &Cursor)>, settings: &Settings) -> FetchRequest {
    cursors.sort_by_key(|(_, cursor)| cursor.served);
    session.request(settings.request.clone(), &cursors, settings.partition_bytes_max, newest)
}

impl Feed for Fetcher {
    fn assign(&mut self, partitions: &[(&PartitionOffset, i64)]) -> Result<()> {
        for (position, first) in partitions {
            self.topics.insert(position.topic.clone());
            let id = u128::from_str_radix(&position.topic_id, 16).map_or(Uuid::nil(), Uuid::from_u128);
            self.cursors.insert(position.number(), Cursor::new(position.topic.clone(), id, position.partition, *first));
        }
        Ok(())
    }

    fn set_paused(&mut self, partition: &PartitionOffset, is_paused: bool) -> Result<()> {
        self.cursors.entry(partition.number()).and_modify(|cursor| cursor.is_paused = is_paused);
        Ok(())
    }

    fn read(&mut self, intake: &mut Intake<'_>, wait: Duration) -> Result<Read> {
        let mut deadline = Instant::now() + wait;
        let earlier_responses = self.responses;
        while intake.taken.has_room() {
            if let Some((number, chunk)) = self.chunks.front_mut() {
                let read = intake.partition(*number, |inlet| chunk.deliver(inlet, self.wants_headers, &mut self.scratch));
                match read.transpose()? {
                    Some(Read::Drained) | None => drop(self.chunks.pop_front()),
                    Some(read) => return Ok(read),
                }
                continue;
            }

            if intake.taken.items > 0 && self.responses - earlier_responses >= POLL_RESPONSES_MAX {
                break;
            }

            let has_received = match self.advance() {
                Ok(has_received) => has_received,
                Err(reason) => return Ok(Read::Unsupported(reason)),
            };
            let left = deadline.saturating_duration_since(Instant::now());

            // Ending with an empty response saves waking once more for the deadline.
            let is_over = left.is_zero() || has_received && left < wait / 2;
            if self.chunks.is_empty() && (is_over || intake.taken.items > 0) {
                return Ok(Read::Drained);
            }

            let connections = self.brokers.values().filter_map(Broker::fetching);
            if !has_received
                && connection::wait(connections, Some(self.wakeup.as_fd()), left.min(self.next_step()))
                && self.wakeup.take()
            {
                deadline = Instant::now();
            }
        }

        Ok(Read::Full)
    }

    fn waits_for(&self) -> Option<String> {
        self.cursors.values().filter(|cursor| cursor.is_active()).find_map(|cursor| {
            let reason = match cursor.leader().and_then(|id| self.brokers.get(&id)) {
                Some(broker) => broker.waits_for(),
                None => self.lookup_failure.clone().or_else(|| cursor.failure.map(|error| error.to_string())),
            };
            reason.map(|reason| format!("partition {}/{}: {reason}", cursor.topic, cursor.partition))
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use kafka_protocol::messages::metadata_response::{MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic};
    use kafka_protocol::protocol::StrBytes;

    use super::*;

    /// It was assigned `t/0` with this id, and has learned that broker 0 leads it under the id 0xab. It never connects.
    fn after_a_lookup(topic_id: &str) -> Fetcher {
        let wakeup = Arc::new(Wakeup::new().unwrap());
        let mut fetcher = Fetcher::new(ClientConfig::new(), &Arc::default(), &wakeup, Wanted::default(), false).unwrap();
        let stored = serde_json::json!({ "layout": 1, "topic": "t", "topic_id": topic_id, "partition": 0, "offset": 0 });
        fetcher.assign(&[(&serde_json::from_value(stored).unwrap(), 0)]).unwrap();

        let topic = MetadataResponseTopic::default()
            .with_name(Some(StrBytes::from_static_str("t").into()))
            .with_topic_id(Uuid::from_u128(0xab))
            .with_partitions(vec![MetadataResponsePartition::default()]);
        let broker = MetadataResponseBroker::default().with_host(StrBytes::from_static_str("b")).with_port(1);
        fetcher.learn(MetadataResponse::default().with_brokers(vec![broker]).with_topics(vec![topic]));
        fetcher
    }

    #[test]
    fn a_topic_that_was_recreated_before_the_first_lookup_is_not_fetched() {
        let leader = |topic_id: &str| after_a_lookup(topic_id).cursors.values().next().unwrap().leader();
        assert_eq!(leader(&format!("{:032x}", 0xab)), Some(0));
        assert_eq!(leader(&format!("{:032x}", 0xcd)), None);
        assert_eq!(leader(""), Some(0));
    }

    #[test]
    fn a_throttling_broker_is_what_the_source_waits_for() {
        let mut fetcher = after_a_lookup("");
        let mut waits_after = |time_ms| {
            fetcher.accept(0, Fetched { throttle_ms: time_ms, ..Fetched::default() });
            (fetcher.waits_for(), fetcher.brokers[&0].may_fetch())
        };
        let reason = "partition t/0: broker b:1 throttles fetches, because a quota is exceeded";
        assert_eq!(waits_after(i32::MAX), (Some(reason.to_owned()), false));
        assert_eq!(waits_after(0), (None, true));
    }
}
