//! Starts the job of `tiderace run` again from its final checkpoint, when that must be planned anew.

use std::cell::{Cell, OnceCell};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use tiderace_runner::Restore;

use crate::cli::args::RunArgs;
use crate::cli::exit::Exit;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What outlasts the starts of one command.
#[derive(Default)]
pub(crate) struct Restarts {
    signals: OnceCell<Option<Receiver<u8>>>,
    checked: Cell<Option<Instant>>,
    is_due: Cell<bool>,
}

impl Restarts {
    /// Calls `start` until no restart is due after it.
    pub fn repeat(arguments: &RunArgs, start: impl Fn(&RunArgs, &Self) -> Exit) -> Exit {
        let (restarts, mut arguments) = (Self::default(), arguments.clone());
        loop {
            let exit = start(&arguments, &restarts);
            if !restarts.withdraw() {
                return exit;
            }
            (arguments.restore.restore_from, arguments.restore.rewind, arguments.restore.fork) = (None, false, false);
        }
    }

    /// From the first call on, signals no longer end the process.
    pub fn signals(&self) -> Option<&Receiver<u8>> {
        self.signals.get_or_init(super::listen).as_ref()
    }

    /// Call it often while the job runs. An answer tells the user why the job must now be drained.
    pub fn poll(&self, restore: Option<&Restore>) -> Option<String> {
        if self.checked.get().is_some_and(|time| time.elapsed() < CHECK_INTERVAL) {
            return None;
        }
        self.checked.set(Some(Instant::now()));
        self.is_due.set(restore?.has_new_requests());
        self.is_due().then(|| "restarting: requested by `tiderace resync`".to_owned())
    }

    pub fn is_due(&self) -> bool {
        self.is_due.get()
    }

    /// Returns whether a restart was due.
    pub fn withdraw(&self) -> bool {
        self.is_due.take()
    }
}
