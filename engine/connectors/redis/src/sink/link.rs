//! The sink's connection, which is reopened when it breaks.

use std::sync::Arc;

use tiderace_base::error::{Code, Result};
use tiderace_connect::connect::JobRun;

use super::settings::Settings;
use crate::client::{Attempt, Connection, Fault, Waiter};

pub(super) struct Link {
    settings: Arc<Settings>,
    waiter: Waiter,
    pub(super) connection: Option<Connection>,
}

impl Link {
    pub(super) fn new(settings: &Arc<Settings>, run: &JobRun) -> Self {
        Self {
            settings: settings.clone(),
            waiter: Waiter { waiting: settings.waiting.clone(), run: run.clone() },
            connection: None,
        }
    }

    /// Tries once, for the start of a run, which can't be stopped yet.
    pub(super) fn once<T>(&mut self, mut work: impl FnMut(&mut Connection) -> Attempt<T>) -> Result<T> {
        self.attempt(&mut work).map_err(|fault| fault.diagnose(&self.settings.server, Code::SinkUnavailable))
    }

    /// Tries once, and only reports an outage.
    pub(super) fn if_available(&mut self, mut work: impl FnMut(&mut Connection) -> Attempt<()>) -> Result<()> {
        match self.attempt(&mut work) {
            Err(Fault::Unavailable(why)) => self.report(&why),
            done => done.map_err(|fault| fault.diagnose(&self.settings.server, Code::SinkUnavailable))?,
        }
        Ok(())
    }

    /// Retries until the server has confirmed the work.
    pub(super) fn persist<T>(&mut self, mut work: impl FnMut(&mut Connection) -> Attempt<T>) -> Result<T> {
        let mut retries = 0;
        loop {
            let done = self.attempt(&mut work);
            if let Err(Fault::Unavailable(why)) = &done {
                self.report(why);
                if retries < self.settings.retries_max && self.waiter.back_off(retries) {
                    retries += 1;
                    continue;
                }
            }
            return done.map_err(|fault| fault.diagnose(&self.settings.server, Code::SinkUnavailable));
        }
    }

    fn attempt<T>(&mut self, work: &mut impl FnMut(&mut Connection) -> Attempt<T>) -> Attempt<T> {
        let is_reused = self.connection.is_some();
        let mut connection = self.connection.take().map_or_else(|| self.settings.server.connect(&self.waiter, true), Ok)?;
        let answer = match work(&mut connection) {
            // Servers and proxies close idle connections, which is no outage.
            Err(Fault::Unavailable(_)) if is_reused && !self.waiter.run.is_aborted() => {
                drop(connection);
                return self.attempt(work);
            }
            done => done?,
        };

        self.connection = Some(connection);
        self.waiter.waiting.set(None);
        Ok(answer)
    }

    fn report(&self, why: &str) {
        if !self.waiter.run.is_aborted() {
            self.waiter.waiting.set(Some(format!("{}: {why}", self.settings.server)));
        }
    }
}
