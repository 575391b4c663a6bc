//! The thread of a core: it passes the gate stage by stage, then runs the core.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tiderace_protocol::{Command, Ending};

use crate::checkpoint::WarmState;
use crate::cluster::Participant;
use crate::control::{Control, at_node, panicked, panicked_over_rows};
use crate::cores::affinity::{Cpu, prefer_node};
use crate::cores::gate::Gate;
use crate::cores::inline::InlineCore;
use crate::cores::{Core, CorePlan, LoadedCore};
use crate::error::{Code, Diagnostic, Result};
use crate::exchange::Links;
use crate::ids::CoreId;

/// Stack size of a core's thread; large because expression trees are evaluated recursively. Only touched pages take memory.
const STACK_BYTES: usize = 64 << 20;
/// The longest sleep at the gate.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// What a core's thread shares with the job.
pub(crate) struct CoreThread {
    pub control: Arc<Control>,
    pub gate: Arc<Gate>,
    pub participant: Arc<Participant>,
    /// The number of core threads that haven't ended.
    pub running: Arc<AtomicUsize>,
    /// Set if callers run the core.
    pub inline: Option<Arc<InlineCore>>,
    /// The CPU to pin it to.
    pub cpu: Option<Cpu>,
    /// Where its state stays between runs, and the volume with its checkpoints.
    pub warm: Option<(Arc<WarmState>, PathBuf)>,
}

/// Calls `work`. Its error or panic fails the job.
pub(super) fn guarded<T>(core: &mut Core, work: impl FnOnce(&mut Core) -> Result<T>) -> Option<T> {
    let (failure, record) = match catch_unwind(AssertUnwindSafe(|| work(core))) {
        Ok(Ok(done)) => return Some(done),
        Ok(Err(failure)) => (failure, core.refused()),
        Err(panic) => {
            let (kind, node) = core.current();
            let (failure, text) = panicked_over_rows(&*panic);
            (at_node(failure, kind, node), text)
        }
    };

    core.state.warm = None;
    core.control.fail_by(failure, record);
    None
}

impl CoreThread {
    pub fn spawn(self, job: &str, links: Links) -> Result<JoinHandle<()>> {
        let id = links.core();
        let running = self.running.clone();
        running.fetch_add(1, Ordering::Relaxed);

        let thread = thread::Builder::new().name(format!("{job}-core{id}")).stack_size(STACK_BYTES).spawn(move || {
            self.control.wake(id).attach();
            self.run(links);
            if let Some(inline) = &self.inline {
                inline.end();
            }
            if self.running.fetch_sub(1, Ordering::Release) == 1 {
                self.control.wake_at_end();
            }
        });

        thread.map_err(|error| {
            running.fetch_sub(1, Ordering::Relaxed);
            Diagnostic::new(Code::Internal, format!("cannot start a thread for core {id}: {error}"))
        })
    }

    fn run(&self, links: Links) {
        let id = links.core();
        let control = &self.control;
        let gate = &self.gate;

        // A page stays on the node where it was first touched, so this comes before loading. I/O threads inherit the node.
        if let Some(node) = self.cpu.and_then(|cpu| cpu.node) {
            prefer_node(node);
        }

        let roll_back = || {
            if let Some((warm, volume)) = &self.warm {
                warm.roll_back(self.participant.worker, id, volume);
            }
        };

        if let Err(panic) = catch_unwind(AssertUnwindSafe(roll_back)) {
            return control.fail(panicked(&*panic));
        }
        let Some(Some(plan)) = self.wait(id, || gate.plan.get()) else { return };

        let opened = catch_unwind(AssertUnwindSafe(|| self.open(plan, links)));
        let mut core = match opened.unwrap_or_else(|panic| Err(panicked(&*panic))) {
            Ok(Some(core)) => core,
            Ok(None) => return,
            Err(failure) => return control.fail(failure),
        };

        // No row flows before every node is open on every core of every worker.
        let Some(schedule) = self.wait(id, || gate.schedule.get()) else { return };
        let ended = match &self.inline {
            Some(inline) => inline.host(core, *schedule).and_then(|mut core| guarded(&mut core, Core::finish)),
            None => guarded(&mut core, |core| core.run(*schedule)),
        };
        if ended.is_some() {
            self.report_end(plan);
        }
    }

    /// Loads the core's state and opens its nodes; `None` if the job is aborted meanwhile.
    fn open(&self, plan: &CorePlan, links: Links) -> Result<Option<Core>> {
        let id = links.core();
        let control = &self.control;
        let gate = &self.gate;
        let loaded = LoadedCore::load(plan, id, self.warm.as_ref().map(|(warm, _)| warm.take(self.participant.worker, id)))?;
        gate.loaded.fetch_add(1, Ordering::AcqRel);
        control.wake_all();

        let Some(()) = self.wait(id, || gate.may_open.load(Ordering::Acquire).then_some(())) else { return Ok(None) };
        let mut core = Core::open(plan, loaded, links)?;

        // Pin only after starting the I/O threads, which would otherwise inherit the affinity and compete for this CPU.
        if let Some(cpu) = self.cpu
            && core_affinity::set_for_current(core_affinity::CoreId { id: cpu.id })
        {
            core.pinned(cpu.id);
        }

        let digests = || match core.input_digests() {
            Ok(Poll::Pending) => None,
            Ok(Poll::Ready(digests)) => Some(Ok(digests)),
            Err(failure) => Some(Err(failure)),
        };

        let digests = if plan.placement.workers > 1 { self.wait(id, digests) } else { Some(Ok(Vec::new())) };
        let Some(digests) = digests.transpose()? else { return Ok(None) };

        gate.has_opened(digests);
        control.has_opened();
        control.wake_all();
        Ok(Some(core))
    }

    /// Without checkpoints, the last core to end tells the other workers.
    fn report_end(&self, plan: &CorePlan) {
        let is_last = self.gate.drained.fetch_add(1, Ordering::AcqRel) + 1 == plan.placement.cores_each;
        if is_last && plan.checkpoints.is_none() && !self.control.is_aborted() {
            self.participant.propose(Command::Drained(if self.control.is_stopped() {
                Ending::Stopped
            } else {
                Ending::Finished
            }));
        }
    }

    /// Sleeps until `get` has a value; `None` if the job is aborted.
    fn wait<T>(&self, id: CoreId, get: impl Fn() -> Option<T>) -> Option<T> {
        while !self.control.is_aborted() {
            if let Some(value) = get() {
                return Some(value);
            }
            self.control.wake(id).sleep(SLEEP_MAX, || get().is_some() || self.control.is_aborted());
        }
        None
    }
}
