//! Starts the job of `tiderace run` again from its final checkpoint, when that must be planned anew.

use std::cell::{Cell, OnceCell, RefCell};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::plan::JobPlan;
use tiderace_runner::{Restore, TableWatch};

use crate::args::RunArgs;
use crate::exit::Exit;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What outlasts the starts of one command.
#[derive(Default)]
pub(crate) struct Restarts {
    signals: OnceCell<Option<Receiver<u8>>>,
    checked: Cell<Option<Instant>>,
    is_due: Cell<bool>,
    tables: RefCell<Option<TableWatch>>,
}

impl Restarts {
    /// The next start says how.
    pub const TABLES_CHANGED: &str = "tables have changed";

    /// Calls `start` until no restart is due after it.
    pub fn repeat(arguments: &RunArgs, start: impl Fn(&RunArgs, &Self) -> Exit) -> Exit {
        let restarts = Self::default();
        let mut arguments = arguments.clone();
        loop {
            let exit = start(&arguments, &restarts);
            if !restarts.withdraw() {
                return exit;
            }
            arguments.restore.restore_from = None;
            arguments.restore.rewind = false;
            arguments.restore.fork = false;
        }
    }

    /// From the first call on, signals no longer end the process.
    pub fn signals(&self) -> Option<&Receiver<u8>> {
        self.signals.get_or_init(crate::signals::listen).as_ref()
    }

    /// Call it before each start.
    pub fn watch(&self, plan: &JobPlan) -> Result<()> {
        TableWatch::start(plan).map(|watch| drop(self.tables.replace(watch)))
    }

    /// Call it often while the job runs. An answer tells the user why the job must now be drained.
    pub fn poll(&self, restore: Option<&Restore>) -> Option<String> {
        let is_time = self.checked.get().is_none_or(|time| time.elapsed() >= CHECK_INTERVAL);
        if is_time {
            self.checked.set(Some(Instant::now()));
        }
        let request = (is_time && restore?.has_new_requests()).then_some("requested by `tiderace resync`");
        self.begin(request.or_else(|| self.tables.borrow().as_ref()?.change().and(Some(Self::TABLES_CHANGED))))
    }

    /// Call it when the job has failed. An answer tells the user why another start may succeed.
    pub fn after_failure(&self, plan: &JobPlan, failure: &Diagnostic) -> Option<String> {
        let why = match failure.code {
            Code::TableRefused => format!("a target has refused a table ({})", failure.code),
            _ => Self::TABLES_CHANGED.to_owned(),
        };
        self.begin(TableWatch::check(plan, failure).and(Some(&why)))
    }

    /// Makes a restart due if there is a reason, and returns what to tell the user.
    pub fn begin(&self, why: Option<&str>) -> Option<String> {
        why.map(|why| format!("restarting: {why}")).inspect(|_| self.is_due.set(true))
    }

    pub fn is_due(&self) -> bool {
        self.is_due.get()
    }

    /// Returns whether a restart was due.
    pub fn withdraw(&self) -> bool {
        self.is_due.take()
    }
}
