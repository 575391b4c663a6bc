//! The job's status, as seen by its inputs and subscriptions.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::connect::Secrets;
use crate::error::Diagnostic;
use crate::runtime::{InlineStep, Pulse};

/// Whether the job is running, draining or has ended.
#[derive(Debug, Default)]
pub(super) struct Life {
    /// Set when the job has been started.
    pulse: OnceLock<Pulse>,
    secrets: Secrets,
    /// The job accepts no more input and is flushing its output.
    is_draining: AtomicBool,
    pub(super) is_inline: bool,
}

impl Life {
    pub(super) fn new(secrets: Secrets, is_inline: bool) -> Self {
        Self { secrets, is_inline, ..Self::default() }
    }

    pub(super) fn begin(&self, pulse: Pulse) {
        self.pulse.get_or_init(|| pulse);
    }

    pub(super) fn run_inline(&self, step: InlineStep) -> InlineStep {
        self.pulse.get().map_or(step, |pulse| pulse.run_inline(step))
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.pulse.get().is_some_and(Pulse::is_aborted)
    }

    pub(super) fn is_finished(&self) -> bool {
        self.pulse.get().is_some_and(Pulse::is_finished)
    }

    /// The job's error, with secrets redacted.
    pub(super) fn failure(&self) -> Option<Diagnostic> {
        self.pulse.get().and_then(Pulse::failure).map(|failure| self.secrets.redact_diagnostic(failure))
    }

    pub(super) fn drain(&self) {
        self.is_draining.store(true, Ordering::Release);
    }

    pub(super) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Acquire)
    }
}
