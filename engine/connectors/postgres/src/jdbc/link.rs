//! A sink's connection, which is reopened when it breaks. The exactly-once sinks of a run share one, as they take turns.

use std::sync::{Arc, Mutex, Weak};

use tiderace_base::error::{Code, Result};
use tiderace_base::sync::lock;
use tiderace_connect::connect::{Generation, JobRun};
use tiderace_connect::connection::Retry;

use super::refusals::advised;
use super::sink::Settings;
use crate::connection::Connection;
use crate::fault::{PgResult, Stop};
use crate::server::Server;

/// Holds the connection while nobody uses it.
type Kept = Mutex<Option<Connection>>;
/// A run, its worker, and the server.
type Owner = (Generation, usize, Server);

/// Sinks are planned one by one, so this is where they find each other's connection.
static SHARED: Mutex<Vec<(Owner, Weak<Kept>)>> = Mutex::new(Vec::new());

pub struct Link {
    pub settings: Arc<Settings>,
    pub stop: Stop,
    kept: Arc<Kept>,
}

impl Link {
    pub fn new(settings: &Arc<Settings>, stop: Stop) -> Self {
        Self { settings: settings.clone(), stop, kept: Arc::default() }
    }

    /// Shares the connection with the run's other sinks that have the same address and login.
    pub fn shared(mut self, run: &JobRun) -> Self {
        let Some(generation) = run.generation() else { return self };
        let owner = (generation.clone(), run.worker(), self.settings.server.clone());
        let mut shared = lock(&SHARED);
        shared.retain(|(_, kept)| kept.strong_count() > 0);

        match shared.iter().find(|(other, _)| *other == owner).and_then(|(_, kept)| kept.upgrade()) {
            Some(kept) => self.kept = kept,
            None => shared.push((owner, Arc::downgrade(&self.kept))),
        }

        self
    }

    /// The kept connection, or a new one.
    pub fn take(&self) -> PgResult<Connection> {
        let kept = lock(&self.kept).take();
        let connection = kept.map_or_else(|| Connection::open(&self.settings.server, &self.stop), Ok)?;
        Ok(connection.reporting_to(&self.settings.waiting))
    }

    /// Keeps a connection that is outside a transaction.
    pub fn keep(&self, connection: Connection) {
        *lock(&self.kept) = Some(connection);
    }

    /// Retries a transaction until the server has confirmed it.
    pub fn persist<T>(&self, transaction: impl Fn(&mut Connection) -> PgResult<T>) -> Result<T> {
        let Settings { server, waiting, delivery, .. } = &*self.settings;
        let retry = Retry { server, waiting, retries_max: delivery.retries_max, is_cancelled: &*self.stop };
        let mut kept = lock(&self.kept).take().map(|connection| connection.reporting_to(waiting));
        let answer = retry.run_connected(&mut kept, || self.take(), transaction);
        if let Some(connection) = kept {
            self.keep(connection);
        }
        answer.map_err(|fault| advised(fault, |fault| fault.diagnose(server, Code::SinkUnavailable)))
    }
}
