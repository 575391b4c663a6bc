//! The sink's connection, which is reopened when it breaks.

use std::sync::Arc;

use tiderace_base::error::{Code, Result};
use tiderace_connect::connect::JobRun;
use tiderace_connect::connection::{Monitor, Retry};

use super::settings::Settings;
use crate::client::{Attempt, Connection, Fault};

pub(super) struct Link {
    settings: Arc<Settings>,
    monitor: Arc<Monitor>,
    pub(super) connection: Option<Connection>,
}

impl Link {
    pub(super) fn new(settings: &Arc<Settings>, run: &JobRun) -> Self {
        Self { settings: settings.clone(), monitor: Arc::new(Monitor::of(run, settings.waiting.clone())), connection: None }
    }

    /// Tries once, for the start of a run, which can't be stopped yet.
    pub(super) fn once<T>(&mut self, work: impl FnMut(&mut Connection) -> Attempt<T>) -> Result<T> {
        self.retry(0, work).map_err(|fault| fault.diagnose(&self.settings.server, Code::SinkUnavailable))
    }

    /// Tries once, and only reports an outage.
    pub(super) fn if_available(&mut self, work: impl FnMut(&mut Connection) -> Attempt<()>) -> Result<()> {
        match self.retry(0, work) {
            Err(Fault::Unavailable(_)) if self.monitor.is_cancelled() => {}
            Err(Fault::Unavailable(why)) => self.monitor.waiting.set(Some(format!("{}: {why}", self.settings.server))),
            done => done.map_err(|fault| fault.diagnose(&self.settings.server, Code::SinkUnavailable))?,
        }
        Ok(())
    }

    /// Retries until the server has confirmed the work.
    pub(super) fn persist<T>(&mut self, work: impl FnMut(&mut Connection) -> Attempt<T>) -> Result<T> {
        self.retry(self.settings.retries_max, work).map_err(|fault| fault.diagnose(&self.settings.server, Code::SinkUnavailable))
    }

    fn retry<T>(&mut self, retries_max: u64, work: impl FnMut(&mut Connection) -> Attempt<T>) -> Attempt<T> {
        let Self { settings, monitor, connection } = self;
        let server = &settings.server;
        let retry = Retry { server, waiting: &monitor.waiting, retries_max, is_cancelled: &|| monitor.is_cancelled() };
        retry.run_connected(connection, || server.connect(monitor, true), work)
    }
}
