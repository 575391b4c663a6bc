//! Keeps a node running on each host that has one, as the kubelet or systemd does.

use std::fs;
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};

use tiderace_base::error::Code;
use tiderace_crds::admin::WorkerState;
use tiderace_crds::admin::v1::{StartOrder, StatePolicy, StatusReply};
use tiderace_node::{Exit, Hidden, StopHandle};

use super::certificates::{Certificates, Identity};
use super::changes::Change;
use super::spec::{self, NodeSpec};
use super::{admin, log};
use crate::deployment::{Deployment, HOSTS_MAX};
use crate::machine::process;
use crate::machine::scheduler::{self, NEVER, ProcessId, unsimulated};
use crate::supervisor::{self, Hosts, RESTART_US_MAX, START_US_MAX, Supervisor, after_us};
use crate::trace::{self, Promise};

pub struct Cluster {
    hosts: Hosts,
    identity: Identity,
    /// By host.
    pub addresses: [Ipv4Addr; HOSTS_MAX],
    pub(super) nodes: [Option<Node>; HOSTS_MAX],
    /// For nodes that are created now.
    pub(super) template: NodeSpec,
    pub(super) change: Change,
}

pub(super) struct Node {
    pub spec: NodeSpec,
    state: State,
}

enum State {
    Starting { at_us: u64 },
    Running(Running),
}

struct Running {
    id: ProcessId,
    since_us: u64,
    stop: StopHandle,
    is_terminating: bool,
    exit: Arc<OnceLock<Exit>>,
}

impl Supervisor for Cluster {
    fn hosts(&mut self) -> &mut Hosts {
        &mut self.hosts
    }

    fn launch(&mut self, _deployment: &Deployment) {
        for node in self.nodes.iter_mut().flatten() {
            node.state = State::Starting { at_us: after_us(START_US_MAX) };
        }
    }

    fn advance(&mut self) -> u64 {
        let step_due_us = self.advance_change();
        for host in 0..HOSTS_MAX {
            self.advance_node(host);
        }

        let start_us = |node: &Node| if let State::Starting { at_us } = node.state { Some(at_us) } else { None };
        self.nodes.iter().flatten().filter_map(start_us).filter(|at_us| *at_us > scheduler::now_us()).fold(step_due_us, u64::min)
    }

    fn kill(&mut self, host: usize) {
        self.end_process(host, after_us(RESTART_US_MAX));
    }

    fn kill_all(&mut self) {
        for host in 0..HOSTS_MAX {
            self.end_process(host, NEVER);
        }
    }

    /// It belongs to a new pod.
    fn note_new_volume(&mut self, host: usize) {
        if let Some(node) = &mut self.nodes[host] {
            node.spec = self.template.clone();
        }
    }

    fn host_of(&self, process: ProcessId) -> Option<usize> {
        (0..HOSTS_MAX).find(|host| self.running(*host).is_some_and(|running| running.id == process))
    }

    fn outlasts_one_host(&self) -> bool {
        true
    }

    fn is_ending(&self) -> bool {
        self.finished_workers() > 0
    }

    fn has_finished(&self) -> bool {
        self.have_all_finished() || self.is_ending() && self.template.deployment.has_failover()
    }
}

impl Cluster {
    /// The nodes of a new job. They start at the launch.
    pub fn new(hosts: Hosts, deployment: &Deployment) -> Self {
        let certificates = Certificates::generate();
        log::start();
        admin::start(certificates.operator);

        let mut order = StartOrder::new("first", StatePolicy::Keep);
        order.has_volume = true;
        let template = NodeSpec { deployment: deployment.clone(), epoch: 1, order, rescale: None };
        let node = || Node { spec: template.clone(), state: State::Starting { at_us: NEVER } };
        let nodes = std::array::from_fn(|host| (host < template.workers()).then(node));
        let addresses = std::array::from_fn(spec::address);
        Self { hosts, identity: certificates.node, addresses, nodes, template, change: Change::first_start() }
    }

    pub fn have_all_finished(&self) -> bool {
        self.finished_workers() == self.template.workers()
    }

    fn finished_workers(&self) -> usize {
        let has_finished = |status: StatusReply| status.state == WorkerState::Finished;
        (0..self.template.workers()).filter(|host| admin::status(*host).is_some_and(has_finished)).count()
    }

    /// The workers whose hosts are up.
    pub(super) fn present(&self, workers: usize) -> Vec<usize> {
        (0..workers).filter(|host| self.hosts.lost != Some(*host)).collect()
    }

    /// The worker that does the work of a lost one, as any other reports it.
    pub fn standby_of(&self, worker: usize) -> Option<u32> {
        (0..HOSTS_MAX).find_map(|host| admin::status(host)?.cluster?.workers.get(worker)?.hosted_by)
    }

    /// Whether a worker runs in its own node.
    pub fn is_at_home(&self, worker: usize) -> bool {
        admin::status(worker).is_some_and(|status| status.state == WorkerState::Running) && self.standby_of(worker).is_none()
    }

    /// Whether all workers that answer are running, and one says that it waits for a server.
    pub fn runs_without_a_server(&self) -> bool {
        let statuses = Vec::from_iter((0..HOSTS_MAX).filter_map(admin::status));
        statuses.iter().all(|status| status.state == WorkerState::Running)
            && statuses.iter().any(|status| status.has_waiting_connector)
    }

    /// How many vnodes a worker has, as any other reports it after the first checkpoint of its start.
    pub fn vnodes_of(&self, worker: usize) -> Option<u32> {
        let statuses = (0..HOSTS_MAX).filter(|host| *host != worker).filter_map(admin::status);
        let mut committed = statuses.filter(|status| status.started_from.as_ref().is_some_and(|from| from.is_committed));
        committed.find_map(|status| Some(status.cluster.filter(|cluster| cluster.phase == "Run")?.workers.get(worker)?.vnodes))
    }

    /// Replaces a host's node by one of the template.
    pub(super) fn create(&mut self, host: usize) {
        self.remove(host);
        self.nodes[host] = Some(Node { spec: self.template.clone(), state: State::Starting { at_us: after_us(RESTART_US_MAX) } });
    }

    pub(super) fn remove(&mut self, host: usize) {
        self.end_process(host, NEVER);
        self.nodes[host] = None;
    }

    /// Like SIGTERM. The node is started again once it has exited.
    pub fn terminate(&mut self, host: usize) {
        if let Some(Node { state: State::Running(running), .. }) = &mut self.nodes[host] {
            trace::note(format_args!("terminate process {}", running.id));
            running.is_terminating = true;
            running.stop.request();
        }
    }

    pub fn is_terminating(&self, host: usize) -> bool {
        self.running(host).is_some_and(|running| running.is_terminating)
    }

    fn running(&self, host: usize) -> Option<&Running> {
        if let Some(Node { state: State::Running(running), .. }) = &self.nodes[host] { Some(running) } else { None }
    }

    fn end_process(&mut self, host: usize, restart_us: u64) {
        let Some(node) = &mut self.nodes[host] else { return };
        if let State::Running(running) = std::mem::replace(&mut node.state, State::Starting { at_us: restart_us }) {
            if running.exit.get().is_some() { process::kill(running.id, false) } else { supervisor::kill(running.id) }
        }
        admin::forget(host);
    }

    fn advance_node(&mut self, host: usize) {
        let Some(node) = &self.nodes[host] else { return };
        match &node.state {
            State::Starting { at_us } if *at_us <= scheduler::now_us() && self.hosts.lost != Some(host) => {
                let state = State::Running(self.spawn(host, &node.spec));
                self.nodes[host].as_mut().unwrap().state = state;
            }
            State::Running(running) if running.exit.get().is_some() => {
                self.judge(host, running);
                self.kill(host);
            }
            State::Starting { .. } | State::Running(_) => {}
        }
    }

    fn spawn(&self, host: usize, spec: &NodeSpec) -> Running {
        let config = spec.mount(host, &self.addresses, &self.identity);
        let (stop, requests) = tiderace_node::stop_channel();
        let exit = Arc::<OnceLock<Exit>>::default();

        let own_exit = exit.clone();
        let id = self.hosts.spawn(host, &format!("node {host}"), move || {
            // The end of the process ends the runtime's threads.
            let runtime = std::mem::ManuallyDrop::new(tiderace_node::runtime().unwrap());
            own_exit.set(runtime.block_on(tiderace_node::run(config, Hidden::default(), requests))).unwrap();
        });
        admin::follow(host, id, self.addresses[host]);
        Running { id, since_us: scheduler::now_us(), stop, is_terminating: false, exit }
    }

    fn judge(&self, host: usize, running: &Running) {
        let cause = unsimulated(|| fs::read_to_string(spec::termination_log(host))).unwrap();
        trace::note(format_args!("process {} exits: {}", running.id, cause.trim_end()));

        // A node also fails with the error that another one has sent it.
        let has_seen_fault = process::last_fault_us().is_some_and(|at_us| at_us >= running.since_us);
        let is_expected = match Code::ALL.iter().find(|code| cause.starts_with(&code.to_string())) {
            Some(code) => self.hosts.tolerates(*code, has_seen_fault),
            None => running.is_terminating,
        };
        if !is_expected {
            trace::fail(Promise::CleanFailure, format!("node {host} has exited: {}", cause.trim_end()));
        }
    }
}
