//! The connection to one leader, and its fetch in flight.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::{FetchRequest, FetchResponse};
use uuid::Uuid;

use super::backoff::Backoff;
use super::task::Task;
use crate::protocol::Failure;
use crate::protocol::connection::Connection;
use crate::protocol::dialer::{Address, Dialer, FETCH_VERSION};
use crate::source::wakeup::Wakeup;

/// The number and the offset of each partition in a fetch, by topic id and index.
pub type Requested = HashMap<(Uuid, i32), (u64, i64)>;

enum State {
    Closed,
    Connecting(Task<Connection>),
    Ready(Connection),
    Fetching(Connection, Requested),
}

pub struct Broker {
    pub address: Address,
    state: State,
    backoff: Backoff,
    /// A connection that wasn't used for this long is replaced.
    idle_max: Duration,
    throttled_until: Instant,
    /// Why the last connection has failed, until a fetch succeeds.
    pub failure: Option<String>,
}

impl Broker {
    pub fn new(address: Address, backoff: Backoff, idle_max: Duration) -> Self {
        Self { address, state: State::Closed, backoff, idle_max, throttled_until: Instant::now(), failure: None }
    }

    /// The connection, while a response is expected.
    pub fn fetching(&self) -> Option<&Connection> {
        match &self.state {
            State::Fetching(connection, _) => Some(connection),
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

    /// Takes the next step towards a fetch: connects, or sends the request.
    pub fn fetch(
        &mut self,
        dialer: &Arc<Dialer>,
        wakeup: &Arc<Wakeup>,
        request: impl FnOnce() -> (FetchRequest, Requested),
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
            State::Closed | State::Ready(_) | State::Fetching(..) => {
                if self.backoff.attempt() {
                    let (dialer, address) = (dialer.clone(), self.address.clone());
                    self.state = State::Connecting(Task::start(wakeup, move || dialer.connect(&address)));
                }
                return Ok(());
            }
        };
        let (request, requested) = request();
        connection.send(&request, FETCH_VERSION)?;
        self.state = State::Fetching(connection, requested);
        Ok(())
    }

    /// The response, if it has arrived. Fails if the broker has been silent for `timeout`.
    pub fn receive(&mut self, timeout: Duration) -> Result<Option<(FetchResponse, Requested)>, Failure> {
        let State::Fetching(connection, _) = &mut self.state else { return Ok(None) };
        let response = match connection.receive::<FetchRequest>(FETCH_VERSION).transpose() {
            None if connection.silent_for() < timeout => return Ok(None),
            None => Err(Failure::Network(format!("no response within {timeout:?}"))),
            Some(response) => response,
        };
        let State::Fetching(connection, requested) = std::mem::replace(&mut self.state, State::Closed) else { return Ok(None) };
        let response = response?;
        (self.state, self.failure) = (State::Ready(connection), None);
        Ok(Some((response, requested)))
    }
}
