//! The connection to one leader, and its fetch in flight.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::{FetchRequest, MetadataRequest};

use super::backoff::Backoff;
use super::session::{Fetched, Session};
use super::task::Task;
use crate::protocol::Failure;
use crate::protocol::connection::Connection;
use crate::protocol::dialer::{Address, Dialer};
use crate::protocol::versions::METADATA_WITH_IDS;
use crate::source::wakeup::Wakeup;

enum State {
    Closed,
    Connecting(Task<Connection>),
    Ready(Connection),
    Fetching(Connection),
    /// The response waits for the ids of its topics.
    Confirming(Connection, Fetched),
}

pub struct Broker {
    pub address: Address,
    state: State,
    session: Session,
    backoff: Backoff,
    /// A connection that wasn't used for this long is replaced.
    idle_max: Duration,
    throttled_until: Instant,
    /// Why the last connection has failed, until a fetch succeeds.
    pub failure: Option<String>,
}

impl Broker {
    pub fn new(address: Address, backoff: Backoff, idle_max: Duration) -> Self {
        Self {
            address,
            state: State::Closed,
            session: Session::default(),
            backoff,
            idle_max,
            throttled_until: Instant::now(),
            failure: None,
        }
    }

    /// The connection, while a response is expected.
    pub fn fetching(&self) -> Option<&Connection> {
        match &self.state {
            State::Fetching(connection) | State::Confirming(connection, _) => Some(connection),
            _ => None,
        }
    }

    pub fn may_fetch(&self) -> bool {
        self.fetching().is_none() && self.throttled_for().is_none()
    }

    /// Sends no fetch for the time that a response has asked for.
    pub fn throttle(&mut self, time_ms: i32) {
        self.throttled_until = Instant::now() + Duration::from_millis(time_ms.try_into().unwrap_or(0));
    }

    pub fn throttled_for(&self) -> Option<Duration> {
        self.throttled_until.checked_duration_since(Instant::now()).filter(|left| !left.is_zero())
    }

    /// Why it isn't fetched from.
    pub fn waits_for(&self) -> Option<String> {
        let throttling = || format!("broker {} throttles fetches, because a quota is exceeded", self.address);
        self.failure.clone().or_else(|| self.throttled_for().map(|_| throttling()))
    }

    /// Takes the next step towards a fetch: connects, or sends the request, which is made for the newest version of the broker.
    pub fn fetch(
        &mut self,
        dialer: &Arc<Dialer>,
        wakeup: &Arc<Wakeup>,
        request: impl FnOnce(&mut Session, i16) -> FetchRequest,
    ) -> Result<(), Failure> {
        let mut connection = match std::mem::replace(&mut self.state, State::Closed) {
            State::Ready(connection) if !connection.is_expired() && connection.silent_for() < self.idle_max => connection,
            State::Connecting(task) => match task.result() {
                Some(connection) => connection?,
                None => {
                    self.state = State::Connecting(task);
                    return Ok(());
                }
            },
            State::Closed | State::Ready(_) | State::Fetching(_) | State::Confirming(..) => {
                self.session.restart();
                if self.backoff.attempt() {
                    let dialer = dialer.clone();
                    let address = self.address.clone();
                    self.state = State::Connecting(Task::start(wakeup, move || dialer.connect(&address)));
                }
                return Ok(());
            }
        };

        let request = request(&mut self.session, connection.versions.fetch);
        connection.send(&request, self.session.version())?;
        self.state = State::Fetching(connection);
        Ok(())
    }

    /// The response, if it has arrived. Fails if the broker has been silent for `timeout`.
    pub fn receive(&mut self, timeout: Duration) -> Result<Option<Fetched>, Failure> {
        let (connection, fetched) = match std::mem::replace(&mut self.state, State::Closed) {
            State::Fetching(mut connection) => {
                let Some(response) = connection.receive::<FetchRequest>(self.session.version())? else {
                    return self.wait_in(State::Fetching(connection), timeout);
                };
                let fetched = self.session.answer(response);
                let version = connection.versions.metadata;
                if let Some(request) = self.session.confirmation(&fetched).filter(|_| version >= METADATA_WITH_IDS) {
                    connection.send(&request, version)?;
                    return self.wait_in(State::Confirming(connection, fetched), timeout);
                }
                (connection, fetched)
            }
            State::Confirming(mut connection, mut fetched) => {
                let Some(metadata) = connection.receive::<MetadataRequest>(connection.versions.metadata)? else {
                    return self.wait_in(State::Confirming(connection, fetched), timeout);
                };
                self.session.confirm(&mut fetched, &metadata);
                (connection, fetched)
            }
            other => return self.wait_in(other, timeout),
        };

        self.state = State::Ready(connection);
        self.failure = None;
        Ok(Some(fetched))
    }

    fn wait_in(&mut self, state: State, timeout: Duration) -> Result<Option<Fetched>, Failure> {
        self.state = state;
        if self.fetching().is_some_and(|connection| connection.silent_for() >= timeout) {
            self.state = State::Closed;
            return Err(Failure::Network(format!("no response within {timeout:?}")));
        }
        Ok(None)
    }
}
