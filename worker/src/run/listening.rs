//! `run --listen` in one process.

use std::sync::mpsc::{Receiver, RecvTimeoutError};

use tiderace_console::SAMPLE_INTERVAL;
use tiderace_engine::connect::Secrets;
use tiderace_engine::error::{Diagnostic, Result};
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::{Job, ViewFeed};
use tiderace_node::serving::{self, Sampler, Server};

use crate::args::LogFormat;
use crate::listen::{ANNOUNCE_AFTER, FINISHED_NOTE, Listen};
use crate::output::console::Console;
use crate::output::events::Events;

/// The open ports of a job.
pub(super) struct Listening<'a> {
    name: &'a str,
    plan: &'a JobPlan,
    secrets: &'a Secrets,
    listen: Listen,
    server: Server,
    sampler: Sampler,
    is_announced: bool,
}

impl<'a> Listening<'a> {
    pub fn open(mut listen: Listen, name: &'a str, plan: &'a JobPlan, secrets: &'a Secrets) -> Result<(Self, ViewFeed)> {
        let server = listen.open(name, 1)?;
        let feed = server.start_run(plan, &listen.resources)?;
        Ok((Self { name, plan, secrets, listen, server, sampler: Sampler::default(), is_announced: false }, feed))
    }

    /// Updates the console. Returns the addresses when it is time to print them.
    pub fn poll(&mut self, job: &Job, format: LogFormat) -> Option<String> {
        let is_open = job.is_open();
        if self.sampler.is_due(job) {
            self.server.record(serving::redacted(serving::sample(0, Some(job), None), |text| self.secrets.redact(text)));
        }

        if !self.is_announced && (is_open || job.progress().elapsed >= ANNOUNCE_AFTER) {
            self.announce(is_open, format)
        } else {
            None
        }
    }

    fn announce(&mut self, is_running: bool, format: LogFormat) -> Option<String> {
        (!std::mem::replace(&mut self.is_announced, true))
            .then(|| self.listen.announcement(self.name, self.plan, is_running, format))
    }

    /// See [`Server::restart_reason`].
    pub fn restart_reason(&self, job: &Job) -> Option<&'static str> {
        self.server.restart_reason(job)
    }

    pub fn show_failure(&self, error: &Diagnostic) {
        self.server.show_last_failure(&self.secrets.redact_diagnostic(error.clone()));
    }

    /// Serves a job that has finished, until a signal arrives.
    pub fn linger(mut self, console: &Console, job: &Job, signals: &Receiver<u8>, events: &Events) {
        let format = console.style.format;
        console.note(&self.poll(job, format).or_else(|| self.announce(true, format)).unwrap_or_default());
        console.info(FINISHED_NOTE);

        while signals.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            self.poll(job, format);
            for text in &events.take() {
                console.info(text);
            }
        }
    }
}
