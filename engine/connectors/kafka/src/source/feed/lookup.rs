//! Asks any broker for the leaders of partitions, in the background.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{MetadataRequest, MetadataResponse};
use kafka_protocol::protocol::StrBytes;

use super::backoff::Backoff;
use super::task::Task;
use crate::protocol::Failure;
use crate::protocol::connection::Connection;
use crate::protocol::dialer::{Address, Dialer};
use crate::protocol::versions::METADATA_WITH_EPOCHS;
use crate::source::wakeup::Wakeup;

/// A connection serves further lookups for this long, since some services throttle logins. Then another broker is asked.
const KEEP_CONNECTION: Duration = Duration::from_secs(15);

pub struct Lookup {
    dialer: Arc<Dialer>,
    wakeup: Arc<Wakeup>,
    backoff: Backoff,
    task: Option<Task<(Connection, MetadataResponse)>>,
    connection: Option<Connection>,
    connected_at: Instant,
    /// A leader that is cut off from its cluster returns no error, so leaders are also looked up at this interval.
    interval: Duration,
    started_at: Instant,
    /// Counts new connections, so that each goes to another broker.
    turn: usize,
    /// Whether the leaders that are known may be out of date.
    pub is_needed: bool,
}

impl Lookup {
    pub fn new(dialer: &Arc<Dialer>, wakeup: &Arc<Wakeup>, backoff: Backoff, interval: Duration) -> Self {
        Self {
            dialer: dialer.clone(),
            wakeup: wakeup.clone(),
            backoff,
            task: None,
            connection: None,
            connected_at: Instant::now(),
            interval,
            started_at: Instant::now(),
            turn: 0,
            is_needed: false,
        }
    }

    /// Whether to call [`Self::start`] now.
    pub fn is_due(&mut self) -> bool {
        self.connection.take_if(|connection| self.connected_at.elapsed() > KEEP_CONNECTION || connection.is_expired());
        (self.is_needed || self.started_at.elapsed() >= self.interval) && self.task.is_none() && self.backoff.attempt()
    }

    /// `known`: the brokers that the last response has named.
    pub fn start<'a>(&mut self, topics: impl Iterator<Item = &'a String>, known: impl Iterator<Item = Address>) {
        let topic = |name: &String| MetadataRequestTopic::default().with_name(Some(StrBytes::from_string(name.clone()).into()));
        let request = MetadataRequest::default().with_topics(Some(topics.map(topic).collect()));
        let request = request.with_allow_auto_topic_creation(false);
        let addresses = Vec::from_iter(self.dialer.bootstrap_servers().chain(known));
        let address = addresses.get(self.turn % addresses.len().max(1)).cloned();
        self.started_at = Instant::now();

        if self.connection.is_none() {
            self.turn += 1;
            self.connected_at = self.started_at;
        }

        let dialer = self.dialer.clone();
        let connection = self.connection.take();
        self.task = Some(Task::start(&self.wakeup, move || {
            let address = address.ok_or_else(|| Failure::Unsupported("there is no bootstrap server".to_owned()))?;
            let mut connection = connection.map_or_else(|| dialer.connect(&address), Ok)?;
            let version = connection.versions.metadata;
            let mut response = connection.call(&request, version, dialer.lookup_timeout())?;
            if version < METADATA_WITH_EPOCHS {
                for one in response.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
                    one.leader_epoch = -1;
                }
            }
            Ok((connection, response))
        }));
    }

    /// The outcome of the last lookup, once.
    pub fn result(&mut self) -> Option<Result<MetadataResponse, Failure>> {
        let result = self.task.as_ref()?.result()?;
        self.task = None;
        self.is_needed = result.is_err();
        Some(result.map(|(connection, response)| {
            self.connection = Some(connection);
            response
        }))
    }
}
