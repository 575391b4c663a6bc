//! Changes a job of nodes step by step, as the operator does, or a user on plain machines.

use std::collections::VecDeque;
use std::path::Path;

use tiderace_crds::admin::snapshots::{SNAPSHOTS_PATH, SnapshotReply, SnapshotRequest, SnapshotState};
use tiderace_crds::admin::v1::{
    AbsentWorker, PrefetchRequest, RescaleRequest, RestoreMode, RestoreOrder, StatusReply, StopRequest,
};
use tiderace_crds::admin::{StopMode, WorkerState};
use tiderace_runtime::runtime::remote::is_remote;

use super::admin;
use super::cluster::Cluster;
use super::spec::NodeSpec;
use crate::deployment::{Deployment, HOSTS_MAX};
use crate::machine::scheduler::{self, NEVER, unsimulated};
use crate::supervisor::Supervisor;
use crate::trace::{self, Promise};

/// How long the operator waits for a prefetch or a stop before it goes on, µs.
const PATIENCE_US: u64 = 10_000_000;

/// The steps that are left.
#[derive(Default)]
pub struct Change {
    steps: VecDeque<Step>,
    /// When the first of them has begun.
    since_us: u64,
    /// What the job becomes.
    next: Option<NodeSpec>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// Starts spare pods, and has all fetch the vnodes that they gain.
    Prefetch,
    /// Stops the job at a checkpoint.
    Stop,
    /// Uploads a savepoint to this URI.
    Snapshot(String),
    /// Has the running processes begin the next epoch.
    Follow,
    /// Replaces all pods. For a restore, they get new volumes.
    Replace,
    /// Gives a plain machine the new job file, and stops its process, which systemd starts again.
    Restart(usize),
    /// Waits for that.
    AwaitExit(usize),
    /// Waits for the first checkpoint.
    AwaitCommit,
    /// Removes the nodes that have handed their state over.
    Release,
}

impl Change {
    pub(super) fn first_start() -> Self {
        Self { steps: [Step::AwaitCommit, Step::Release].into(), ..Self::default() }
    }
}

impl Cluster {
    /// How many steps the current change has yet to finish.
    pub fn steps_left(&self) -> usize {
        self.change.steps.len()
    }

    /// What the change is doing.
    pub fn step(&self) -> String {
        format!("{:?}", self.change.steps.front())
    }

    /// Replaces all pods, after a stop if `stops`.
    pub fn replace_pods(&mut self, deployment: &Deployment, absent: Vec<AbsentWorker>, stops: bool) {
        let mut next = self.next_spec(deployment, absent);
        if is_remote(&deployment.location) {
            // No pod is started only to hand over its state.
            next.order.previous_workers = 0;
            next.order.absent.retain(|worker| (worker.ordinal as usize) < deployment.layout.processes());
        }
        self.begin(stops.then_some(Step::Stop).into_iter().chain([Step::Replace]), next);
    }

    /// `deployment` may differ only in its number of workers.
    pub fn rescale_in_place(&mut self, deployment: &Deployment, absent: Vec<AbsentWorker>) {
        self.begin([Step::Prefetch, Step::Stop, Step::Follow], self.next_spec(deployment, absent));
    }

    /// Stops the job, saves it, and restores it on new volumes.
    pub fn move_by_savepoint(&mut self, deployment: &Deployment, uri: &Path) {
        let uri = uri.display().to_string();
        let mut next = self.next_spec(deployment, Vec::new());
        next.order.restore = Some(RestoreOrder::new(&uri, &uri, RestoreMode::Continue));
        next.order.previous_workers = 0;
        next.order.expects_state = false;
        self.begin([Step::Stop, Step::Snapshot(uri), Step::Replace], next);
    }

    /// Saves the job while it runs.
    pub fn take_snapshot(&mut self, uri: &Path) {
        self.change =
            Change { steps: [Step::Snapshot(uri.display().to_string())].into(), since_us: scheduler::now_us(), next: None };
    }

    /// Restarts these plain machines in turn, with another job file.
    pub fn restart_machines(&mut self, deployment: &Deployment, hosts: &[usize]) {
        let steps = hosts.iter().flat_map(|host| [Step::Restart(*host), Step::AwaitExit(*host)]);
        self.begin(steps, self.next_spec(deployment, Vec::new()));
    }

    fn next_spec(&self, deployment: &Deployment, absent: Vec<AbsentWorker>) -> NodeSpec {
        let epoch = self.template.epoch + 1;
        let mut order = self.template.order.clone();
        order.id = format!("order-{epoch}");
        order.previous_workers = self.template.workers() as u32;
        order.absent = absent;
        NodeSpec { deployment: deployment.clone(), epoch, order, rescale: None }
    }

    fn begin(&mut self, steps: impl IntoIterator<Item = Step>, next: NodeSpec) {
        assert_eq!(self.steps_left(), 0, "a change is still in progress");
        let steps = steps.into_iter().chain([Step::AwaitCommit, Step::Release]).collect();
        self.change = Change { steps, since_us: scheduler::now_us(), next: Some(next) };
    }

    /// Takes the steps that are possible now. Returns when it loses patience with the next, µs.
    pub(super) fn advance_change(&mut self) -> u64 {
        while let Some(step) = self.change.steps.front().cloned() {
            let deadline_us = self.change.since_us + PATIENCE_US;
            let is_late = scheduler::now_us() >= deadline_us;
            if !self.try_step(&step, is_late) {
                return if is_late { NEVER } else { deadline_us };
            }

            trace::note(format_args!("the change is done with {step:?}"));
            admin::end_requests();
            self.change.steps.pop_front();
            self.change.since_us = scheduler::now_us();
        }

        NEVER
    }

    /// Returns whether the step is done. It is repeated until then.
    fn try_step(&mut self, step: &Step, is_late: bool) -> bool {
        match step {
            Step::Prefetch => self.prefetch() || is_late,
            Step::Stop => self.stop(is_late),
            Step::Snapshot(uri) => self.snapshot(uri),
            Step::Follow => self.follow(),
            Step::Replace => self.replace(),
            Step::Restart(host) => self.restart(*host),
            Step::AwaitExit(host) => !self.is_terminating(*host),
            Step::AwaitCommit => self.all_report(self.template.workers(), |status| {
                let workers = status.cluster.as_ref().map(|cluster| cluster.workers.len());
                workers == Some(self.template.workers()) && status.started_from.as_ref().is_some_and(|from| from.is_committed)
            }),
            Step::Release => self.release(),
        }
    }

    fn next(&self) -> NodeSpec {
        self.change.next.clone().unwrap()
    }

    fn all_report(&self, nodes: usize, holds: impl Fn(&StatusReply) -> bool) -> bool {
        self.present(nodes).into_iter().all(|host| admin::status(host).is_some_and(|status| holds(&status)))
    }

    fn prefetch(&mut self) -> bool {
        let next = self.next();
        let request = PrefetchRequest::new(self.template.epoch, next.workers() as u32, next.order.absent.clone());
        for host in self.present(next.workers()) {
            if self.nodes[host].is_none() {
                self.create(host);
            }
            admin::post(host, "/v1/prefetch", &request);
        }

        self.all_report(next.workers(), |status| {
            status.prefetch.as_ref().is_some_and(|own| own.request == request && own.is_done)
        })
    }

    fn stop(&mut self, is_late: bool) -> bool {
        let workers = self.template.workers();
        for host in self.present(workers) {
            admin::post(host, "/v1/stop", &StopRequest::new(self.next().order.id, self.template.epoch, StopMode::Drain));
        }

        if self.all_report(workers, |status| status.state == WorkerState::Stopped) {
            trace::count("stops");
            return true;
        }

        // The operator then replaces the pods.
        let gives_up = is_late && matches!(self.change.steps[1], Step::Follow | Step::Replace);
        if gives_up {
            self.change.steps[1] = Step::Replace;
        }
        gives_up
    }

    fn snapshot(&self, uri: &str) -> bool {
        let mut request = SnapshotRequest::new(uri.rsplit('/').next().unwrap(), self.template.epoch);
        request.uri = Some(uri.to_owned());
        admin::post(0, SNAPSHOTS_PATH, &request);

        let Some(reply) = admin::calls()[0].reply.clone() else { return false };
        let reply: SnapshotReply = serde_json::from_value(reply).unwrap();
        if let Some(error) = reply.error {
            trace::fail(Promise::CleanFailure, format!("a snapshot has failed with {}: {}", error.code, error.message));
        }
        reply.state == SnapshotState::Complete
    }

    fn follow(&mut self) -> bool {
        self.template = self.next();
        let NodeSpec { epoch, order, .. } = &self.template;
        let request = RescaleRequest::new(*epoch, self.template.workers() as u32, order.clone());
        for node in self.nodes.iter_mut().flatten() {
            node.spec.rescale = Some(request.clone());
        }

        for host in self.present(self.pods()) {
            admin::post(host, "/v1/rescale", &request);
        }
        self.all_report(self.pods(), |status| status.epoch == request.epoch)
    }

    /// The workers of the template, and those that only hand their state over.
    fn pods(&self) -> usize {
        self.template.workers().max(self.template.order.previous_workers as usize)
    }

    fn replace(&mut self) -> bool {
        self.template = self.next();
        for host in 0..HOSTS_MAX {
            self.remove(host);
            if self.template.order.restore.is_some() {
                self.delete_volume(host);
            }
            if host < self.pods() {
                self.create(host);
            }
        }
        true
    }

    fn restart(&mut self, host: usize) -> bool {
        self.template = self.next();
        match &mut self.nodes[host] {
            Some(node) => node.spec = self.template.clone(),
            None => self.create(host),
        }

        if scheduler::random(|random| random.one_in(3)) {
            self.kill(host)
        } else {
            self.terminate(host)
        }
        true
    }

    /// The order of later pods keeps only what is still to be done.
    fn release(&mut self) -> bool {
        for host in self.template.workers()..HOSTS_MAX {
            self.remove(host);
            // A user may keep it.
            if scheduler::random(|random| random.one_in(2)) {
                self.delete_volume(host);
            }
        }

        let order = &mut self.template.order;
        order.restore = None;
        order.previous_workers = 0;
        order.absent.clear();
        order.expects_state = true;
        true
    }

    fn delete_volume(&self, host: usize) {
        let _absent = unsimulated(|| std::fs::remove_dir_all(self.template.deployment.folder_of(host)));
    }
}
