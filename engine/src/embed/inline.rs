//! The program's side of [inline mode](super::PipelineBuilder::inline).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::task::Context;
use std::thread;
use std::time::{Duration, Instant};

use super::life::Life;
use super::outlet::Outlet;
use super::tables::Tables;
use crate::error::{Code, Diagnostic, Result};
use crate::plan::JobPlan;
use crate::runtime::{InlineStep, RunOptions};

/// How often a caller tries again while the job waits for another thread: a lookup, a sink or a checkpoint.
const RETRY_INTERVAL: Duration = Duration::from_micros(100);

/// Runs a job on the threads that feed it.
#[derive(Debug)]
pub(super) struct Inline {
    life: Arc<Life>,
    outlets: Vec<Arc<Outlet>>,
    timeout: Duration,
    /// Shared by pushes, and held alone while views are read.
    gate: RwLock<()>,
}

/// Refuses a job that a single caller can't run.
pub(super) fn check(plan: &JobPlan, options: &RunOptions, tables: &Tables) -> Result<()> {
    let (what, hint) = if options.cores != 1 {
        (format!("have {} cores", options.cores), "remove cores(…), or start a pipeline for each thread")
    } else if options.pin {
        ("be pinned".to_owned(), "remove pin(true), and pin the thread that pushes")
    } else if options.state_directory.is_some() {
        ("have a 'state.directory'".to_owned(), "remove the setting, and raise memory_bytes(…)")
    } else if let Some((name, _)) = plan.graph.sources().find(|(name, _)| tables.feed(name).is_err()) {
        let hint = "create it WITH ('connector' = 'memory') and push its rows, or read it in a lookup join";
        (format!("read `{name}`, which the program doesn't feed"), hint)
    } else {
        return Ok(());
    };
    Err(Diagnostic::new(Code::InvalidConfig, format!("an inline pipeline cannot {what}")).hint(hint))
}

impl Inline {
    pub(super) fn new(tables: &Tables, timeout: Duration) -> Self {
        Self { life: tables.life.clone(), outlets: tables.outlets(), timeout, gate: RwLock::default() }
    }

    /// Hold this while adding input and running the job.
    pub(super) fn admit(&self) -> RwLockReadGuard<'_, ()> {
        self.gate.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the job until the results of all input are in the subscriptions and views.
    pub(super) fn run(&self) -> Result<()> {
        self.run_within(self.timeout)
    }

    pub(super) fn run_within(&self, timeout: Duration) -> Result<()> {
        let mut step = InlineStep::Reading;
        let mut since = None;
        loop {
            step = self.life.run_inline(step);
            match step {
                InlineStep::Ended if self.life.is_aborted() => {
                    return Err(self
                        .life
                        .failure()
                        .unwrap_or_else(|| Diagnostic::new(Code::InputClosed, "the pipeline was aborted")));
                }
                InlineStep::Done | InlineStep::Ended => return Ok(()),
                InlineStep::Reading | InlineStep::Processing(_) => {}
            }

            if since.get_or_insert_with(Instant::now).elapsed() >= timeout {
                let message = format!("the pipeline didn't process its input within {} ms", timeout.as_millis());
                return Err(Diagnostic::new(Code::SourceUnavailable, message)
                    .hint("it is waiting for a lookup, a sink or a checkpoint, and has kept the rows: call flush() instead of pushing them again"));
            }

            thread::sleep(RETRY_INTERVAL);
        }
    }

    /// Calls `read`, which asks views for their rows at a coming epoch. Pushes wait, as they would pass that epoch before the
    /// request arrives; empty epochs take their place.
    pub(super) fn read_views<T>(&self, read: impl FnOnce() -> Result<T>) -> Result<T> {
        let _alone = self.gate.write().unwrap_or_else(PoisonError::into_inner);
        let is_read = AtomicBool::new(false);
        thread::scope(|scope| {
            let end_epochs = || {
                while !is_read.load(Ordering::Relaxed) && self.run().is_ok() {
                    thread::sleep(RETRY_INTERVAL);
                }
            };
            thread::Builder::new().spawn_scoped(scope, end_epochs).map_err(Diagnostic::internal)?;
            let rows = read();
            is_read.store(true, Ordering::Relaxed);
            rows
        })
    }

    /// A subscription that must be read before more rows are accepted.
    pub(super) fn full_outlet(&self) -> Option<&Arc<Outlet>> {
        self.outlets.iter().find(|outlet| !outlet.is_settled() && outlet.is_full())
    }

    /// Wakes a task when a subscription is read.
    pub(super) fn remember(&self, cx: &Context<'_>) {
        for outlet in &self.outlets {
            outlet.queue.look().remember(cx);
        }
    }

    /// Waits a little for a full subscription. Fails after the timeout, since this thread may be the only one that reads it.
    pub(super) fn wait_for_reader(&self, since: Instant) -> Result<()> {
        let Some(outlet) = self.full_outlet() else { return Ok(()) };
        if since.elapsed() >= self.timeout {
            let message = format!("the rows were not accepted, because the subscription to `{}` is full", outlet.name);
            return Err(Diagnostic::new(Code::SinkUnavailable, message)
                .hint("read its changes between pushes, or drop it; then push the rows again"));
        }
        outlet.wait_while_full();
        Ok(())
    }
}
