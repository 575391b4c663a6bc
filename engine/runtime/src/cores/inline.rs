//! Inline mode: the thread that has input runs the job's only core, until the results are in the sinks.
//!
//! The core is behind a lock. Its own thread does what no caller is there for: ticks, the rest of a checkpoint, and the end.

use std::fmt;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use tiderace_base::sync::lock;

use super::thread::guarded;
use super::{Core, PUBLISH_US_MAX, Stage, micros};
use crate::control::Control;
use crate::error::Result;
use crate::ids::Epoch;
use crate::time::TickSchedule;

/// How long the core's thread leaves a due tick to callers, so that the core stays in their CPU's cache.
const GRACE: Duration = Duration::from_millis(3);
/// How long that thread waits before it looks again at a caller who wants the lock, or at a node that can't wake it.
const PAUSE: Duration = Duration::from_micros(100);

/// How far a caller has got with its input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InlineStep {
    /// The sources have yet to take all of it.
    Reading,
    /// It is in this epoch or an earlier one, which some node has yet to complete.
    Processing(Epoch),
    /// All nodes have completed that epoch.
    Done,
    /// The job has ended or failed.
    Ended,
}

#[derive(Default)]
struct Slot {
    /// `None` before rows flow and after the end.
    core: Option<Core>,
    has_ended: bool,
    /// When a thread last left the core, µs.
    left_us: i64,
}

/// A core that several threads take turns to run.
#[derive(Default)]
pub(crate) struct InlineCore {
    slot: Mutex<Slot>,
    /// Callers that wait for the lock. It isn't fair, so the core's thread lets them go first.
    waiting: AtomicUsize,
    /// When the core must run next, by its own clock, µs.
    due_us: AtomicI64,
}

impl fmt::Debug for InlineCore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InlineCore").finish_non_exhaustive()
    }
}

impl InlineCore {
    fn lock_as_caller(&self) -> MutexGuard<'_, Slot> {
        self.slot.try_lock().unwrap_or_else(|_| {
            self.waiting.fetch_add(1, Ordering::Relaxed);
            let slot = lock(&self.slot);
            self.waiting.fetch_sub(1, Ordering::Relaxed);
            slot
        })
    }

    /// Calls `work` with the core and the time; `None` if the job isn't running, or fails now.
    fn enter<T>(&self, slot: &mut Slot, work: impl FnOnce(&mut Core, i64) -> Result<T>) -> Option<T> {
        let core = slot.core.as_mut().filter(|core| !core.control.is_aborted())?;
        let now_us = core.env.now_us();
        core.idle_us += now_us - slot.left_us;
        let done = guarded(core, |core| work(core, now_us));
        slot.left_us = core.env.now_us();
        core.progress.longest_turn = core.progress.longest_turn.max(micros(slot.left_us - now_us));
        self.due_us.store(core.due_us(now_us), Ordering::Relaxed);
        done
    }

    /// Runs the core on this thread, until the input is processed or a node has to wait for another thread.
    pub fn run(&self, control: &Control, step: InlineStep) -> InlineStep {
        let mut slot = self.lock_as_caller();
        let next = self.enter(&mut slot, |core, now_us| core.run_for_caller(step, now_us));
        next.unwrap_or_else(|| if slot.has_ended || control.is_aborted() { InlineStep::Ended } else { step })
    }

    /// Publishes the progress that callers have made.
    pub fn publish(&self) {
        self.enter(&mut self.lock_as_caller(), |core, now_us| {
            core.publish(now_us);
            Ok(())
        });
    }

    /// The work of the core's own thread. Returns the core when the job has ended or was aborted.
    pub(super) fn host(&self, mut core: Core, schedule: TickSchedule) -> Option<Core> {
        core.control.wake(core.id).stay_wakeable();
        core.start(schedule);
        *lock(&self.slot) = Slot { left_us: core.started_us, core: Some(core), has_ended: false };

        loop {
            if self.waiting.load(Ordering::Relaxed) > 0 {
                thread::sleep(PAUSE);
            }

            let mut slot = lock(&self.slot);
            let turn = self.enter(&mut slot, |core, now_us| {
                let worked = core.turn(now_us)?;
                Ok((worked || !core.has_ended()).then(|| (worked, core.is_loading())))
            });
            let Some((worked, is_loading)) = turn.flatten() else { return slot.core.take() };
            let now_us = slot.left_us;
            drop(slot);

            match (worked, is_loading) {
                (true, _) => {}
                (false, true) => thread::park_timeout(PAUSE),
                (false, false) => self.sleep(now_us),
            }
        }
    }

    /// Sleeps until this thread is woken, or something is due that no caller has done.
    fn sleep(&self, since_us: i64) {
        let since = Instant::now();
        loop {
            let due = micros(self.due_us.load(Ordering::Relaxed).saturating_sub(since_us)) + GRACE;
            let Some(left) = due.checked_sub(since.elapsed()) else { return };
            thread::park_timeout(left);
            if since.elapsed() < due {
                return;
            }
        }
    }

    /// The core's thread ends, whether or not it has run.
    pub(super) fn end(&self) {
        lock(&self.slot).has_ended = true;
    }
}

impl Core {
    /// The parts of a turn in the order of a row's way, so that one pass usually takes it and its mark to the sinks.
    fn run_for_caller(&mut self, mut step: InlineStep, now_us: i64) -> Result<InlineStep> {
        let is_quiet = loop {
            if self.control.is_aborted() {
                return Ok(InlineStep::Ended);
            }

            self.begin_turn(now_us);
            let mut worked = false;
            if step == InlineStep::Reading {
                worked = self.poll_sources(now_us)?;
                let is_read = self
                    .nodes
                    .iter()
                    .all(|node| if let Stage::Source(source) = &node.stage { source.is_drained() } else { true });
                if is_read && let Some(epoch) = self.end_epoch_now() {
                    step = InlineStep::Processing(epoch);
                }
            }

            worked |= self.cut_marks(now_us)?;
            worked |= self.run_nodes()?;
            if let InlineStep::Processing(epoch) = step
                && self.running_epoch().is_none_or(|running| running > epoch)
            {
                step = InlineStep::Done;
            }

            let mut nodes = self.nodes.iter().zip(&self.inboxes);
            if step == InlineStep::Done && nodes.all(|(node, inbox)| node.firing.is_none() && inbox.is_empty()) {
                break true;
            }
            if !worked && !self.turn(now_us)? {
                break false;
            }
        };

        // Freeing memory can wait for the next call or tick.
        self.state.turn()?;
        if self.advance_checkpoint()? || !is_quiet || self.nodes.iter().all(|node| node.done) {
            self.control.wake_core(self.id);
        }

        if now_us - self.published_us >= PUBLISH_US_MAX {
            self.publish(now_us);
        }

        Ok(step)
    }
}
