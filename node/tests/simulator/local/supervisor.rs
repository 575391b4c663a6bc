//! Keeps a local job running: prepares it, starts its workers, and starts them again.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tiderace_base::error::{Code, Result};
use tiderace_runner::group::Pem;

use super::programs::{self, Epoch, Exit, Launch};
use crate::deployment::{CHECKPOINTS, Deployment};
use crate::machine::process;
use crate::machine::scheduler::{self, NEVER, ProcessId};
use crate::supervisor::{self, Hosts, RESTART_US_MAX, START_US_MAX, Supervisor, after_us};
use crate::trace::{self, Promise};

/// What is to run.
#[derive(Clone)]
pub enum Order {
    /// A job, on whatever checkpoint there is.
    Prepare(Deployment),
    /// A job that needs no preparation.
    Run(Arc<Launch>),
    Savepoint {
        from: PathBuf,
        to: PathBuf,
    },
}

/// The place of one process: first of the one that prepares, then of each worker.
enum Slot {
    Starting { at_us: u64 },
    Running { id: ProcessId, exit: Arc<Mutex<Option<Result<Exit>>>> },
    Finished,
    Stopped,
    Refused,
}

pub struct LocalJob {
    hosts: Hosts,
    order: Option<Order>,
    /// Set once the order is prepared.
    pub launch: Option<Arc<Launch>>,
    checkpoints_at_launch: u64,
    epoch: Epoch,
    slots: Vec<Slot>,
    /// Workers whose job has ended, and that stay in their group.
    lingering: Vec<ProcessId>,
    must_stop: Arc<AtomicBool>,
}

impl Supervisor for LocalJob {
    fn hosts(&mut self) -> &mut Hosts {
        &mut self.hosts
    }

    fn launch(&mut self, deployment: &Deployment) {
        self.start(Order::Prepare(deployment.clone()));
    }

    fn advance(&mut self) -> u64 {
        while (0..self.slots.len()).any(|index| self.advance_slot(index)) {}
        let starts = self.slots.iter().filter_map(|slot| if let Slot::Starting { at_us } = slot { Some(*at_us) } else { None });
        starts.filter(|at_us| *at_us > scheduler::now_us()).fold(NEVER, u64::min)
    }

    fn kill(&mut self, host: usize) {
        if self.slots.get(host).is_some_and(Slot::kill) {
            self.restart(host);
        }
    }

    fn kill_all(&mut self) {
        for id in self.lingering.drain(..) {
            process::kill(id, false);
        }
        for slot in self.slots.drain(..) {
            slot.kill();
        }
    }

    fn host_of(&self, process: ProcessId) -> Option<usize> {
        self.slots.iter().position(|slot| matches!(slot, Slot::Running { id, .. } if *id == process))
    }

    /// Until the launch has had a checkpoint, its workers depend on a prepared start, which is scratch.
    fn outlasts_one_host(&self) -> bool {
        let is_committed = self.launch.is_some() && CHECKPOINTS.load(Ordering::Relaxed) > self.checkpoints_at_launch;
        self.slots.len() > 1 && is_committed && !self.is_ending()
    }

    fn is_ending(&self) -> bool {
        !self.lingering.is_empty()
    }

    fn has_finished(&self) -> bool {
        let finished = self.slots.iter().filter(|slot| matches!(slot, Slot::Finished)).count();
        // The parent of a worker that has missed the end learns of it from the others.
        finished == self.slots.len()
            || finished > 0 && self.launch.as_ref().is_some_and(|launch| launch.deployment.has_failover())
    }

    fn was_refused(&self) -> bool {
        self.slots.iter().any(|slot| matches!(slot, Slot::Refused))
    }
}

impl LocalJob {
    pub fn new(hosts: Hosts) -> Self {
        let epoch = Epoch { number: 0, certificates: Pem::generate().unwrap() };
        Self {
            hosts,
            order: None,
            launch: None,
            checkpoints_at_launch: 0,
            epoch,
            slots: Vec::new(),
            lingering: Vec::new(),
            must_stop: Arc::default(),
        }
    }

    /// Kills what runs, and carries out the order.
    pub fn start(&mut self, order: Order) {
        self.kill_all();
        self.launch = None;
        self.slots = vec![Slot::Starting { at_us: 0 }];
        self.must_stop = Arc::default();
        if let Order::Run(launch) = self.order.insert(order).clone() {
            self.take(launch);
        }
    }

    /// Asks all processes to stop, and starts none again.
    pub fn stop(&mut self) {
        self.must_stop.store(true, Ordering::Relaxed);
    }

    pub fn has_stopped(&self) -> bool {
        self.slots.iter().all(|slot| matches!(slot, Slot::Finished | Slot::Stopped))
    }

    /// Returns whether the slot has changed.
    fn advance_slot(&mut self, index: usize) -> bool {
        match &self.slots[index] {
            Slot::Starting { .. } if self.must_stop.load(Ordering::Relaxed) => self.slots[index] = Slot::Stopped,
            Slot::Starting { at_us } if *at_us <= scheduler::now_us() && self.hosts.lost != Some(index) => {
                self.slots[index] = self.spawn(index)
            }
            Slot::Running { id, exit } => {
                let id = *id;
                let Some(exit) = exit.lock().unwrap().take() else { return false };
                match exit {
                    Ok(Exit::Finished | Exit::Stopped) => self.lingering.push(id),
                    _ => process::kill(id, false),
                }
                self.judge(index, id, exit);
            }
            Slot::Starting { .. } | Slot::Finished | Slot::Stopped | Slot::Refused => return false,
        }

        true
    }

    fn spawn(&mut self, index: usize) -> Slot {
        let order = self.launch.clone().map(Order::Run).or(self.order.clone()).unwrap();
        let must_stop = self.must_stop.clone();
        let role = if matches!(order, Order::Run(_)) { format!("worker {index}") } else { "a command".to_owned() };
        let exit = Arc::<Mutex<_>>::default();
        let own_exit = exit.clone();
        let epoch = self.epoch.clone();

        let id = self.hosts.spawn(index, &role, move || {
            let result = match order {
                Order::Prepare(deployment) => deployment.prepare(),
                Order::Run(launch) => launch.run(index, &epoch, must_stop),
                Order::Savepoint { from, to } => programs::take_savepoint(&from, &to),
            };
            *own_exit.lock().unwrap() = Some(result);
        });
        Slot::Running { id, exit }
    }

    fn judge(&mut self, index: usize, id: ProcessId, exit: Result<Exit>) {
        if let Err(error) = &exit {
            trace::note(format_args!("process {id} fails with {}: {}", error.code, error.message));
        }

        match exit {
            Ok(Exit::Prepared(launch)) => self.take(launch),
            Ok(Exit::Finished) => self.slots[index] = Slot::Finished,
            Ok(Exit::Stopped) => self.slots[index] = Slot::Stopped,
            Err(error) if error.code == Code::CheckpointMismatch => self.slots[index] = Slot::Refused,
            // The stop before it may have been interrupted, with output unpublished.
            Err(_) if matches!(self.order, Some(Order::Savepoint { .. })) => self.slots[index] = Slot::Stopped,
            Err(error) if self.hosts.tolerates(error.code, process::has_seen_fault(id)) => self.restart(index),
            Err(error) => trace::fail(Promise::CleanFailure, format!("{}: {}", error.code, error.message)),
        }
    }

    fn take(&mut self, launch: Arc<Launch>) {
        self.epoch.number += 1;
        self.checkpoints_at_launch = CHECKPOINTS.load(Ordering::Relaxed);
        self.slots =
            (0..launch.deployment.layout.processes()).map(|_| Slot::Starting { at_us: after_us(START_US_MAX) }).collect();
        self.launch = Some(launch);
    }

    /// A worker rejoins its group. A single process is prepared anew.
    fn restart(&mut self, index: usize) {
        self.slots[index] = Slot::Starting { at_us: after_us(RESTART_US_MAX) };
        let is_alone = self.launch.as_ref().is_some_and(|launch| launch.deployment.layout.workers.is_none());
        if matches!(self.order, Some(Order::Prepare(..))) && is_alone {
            self.kill_all();
            self.launch = None;
            self.slots = vec![Slot::Starting { at_us: after_us(RESTART_US_MAX) }];
        }
    }
}

impl Slot {
    /// Returns whether it had a process.
    fn kill(&self) -> bool {
        let Self::Running { id, .. } = self else { return false };
        supervisor::kill(*id);
        true
    }
}
