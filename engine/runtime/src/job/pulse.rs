//! Job status for holders that must not keep the job alive: its own threads, and callers waiting for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;

use crate::control::Control;
use crate::cores::inline::{InlineCore, InlineStep};
use crate::error::Diagnostic;

/// A status handle that doesn't keep the job alive.
#[derive(Clone, Debug)]
pub struct Pulse {
    pub(crate) control: Arc<Control>,
    pub(crate) inline: Option<Arc<InlineCore>>,
    pub(crate) running: Arc<AtomicUsize>,
}

impl Pulse {
    /// Runs an inline job on this thread, from `step` on and as far as it gets without waiting.
    pub fn run_inline(&self, step: InlineStep) -> InlineStep {
        self.inline.as_ref().map_or(InlineStep::Ended, |inline| inline.run(&self.control, step))
    }

    /// Whether all threads of the job must exit immediately.
    pub fn is_aborted(&self) -> bool {
        self.control.is_aborted()
    }

    /// Whether all cores have ended. Writer threads may still have pending output.
    pub fn is_finished(&self) -> bool {
        self.running.load(Ordering::Acquire) == 0
    }

    /// The first failure.
    pub fn failure(&self) -> Option<Diagnostic> {
        self.control.failure()
    }

    /// Calls `waker` when the last core ends; at once if it has.
    pub fn call_at_end(&self, waker: Waker) {
        self.control.call_at_end(waker);
        if self.is_finished() {
            self.control.wake_at_end();
        }
    }
}
