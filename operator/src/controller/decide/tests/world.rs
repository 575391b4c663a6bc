//! A simulated cluster: how the API server, the StatefulSet controller, the kubelet and the worker react to decisions.

use tiderace_crds::admin::Problem;
use tiderace_crds::admin::v1::{CHECKPOINT_FORMAT, StartSource, StartedFrom, StateDiff, StateOutcome, StatePolicy};
use tiderace_crds::v1alpha1::{MemorySize, StreamingJobSpec};

use super::*;

/// A cluster with one job: what the API server, the StatefulSet controller, the kubelet and the worker would do.
pub(super) struct World {
    pub(super) job: Job,
    pub(super) status: StreamingJobStatus,
    pub(super) now: Timestamp,
    pub(super) gone: bool,
    pub(super) set: Option<SetFacts>,
    pub(super) pods: Vec<PodFacts>,
    pub(super) claims: Vec<ClaimFacts>,
    pub(super) check: Check,
    /// The result of plan checks.
    pub(super) plan_is_good: bool,
    pub(super) worker: Option<WorkerState>,
    pub(super) worker_answers: bool,
    pub(super) settings_current: bool,
    /// Deleted pods never terminate.
    pub(super) node_is_lost: bool,
    /// The storage accepts expansion requests but never fulfils them.
    pub(super) storage_is_full: bool,
    /// How many checkpoints the worker has completed, if it writes any.
    pub(super) checkpoints: Option<u64>,
    /// What new pods run into.
    pub(super) new_pods: PodFate,
    /// Whether the image follows orders. State then fits all revisions but those whose name ends in an odd digit.
    pub(super) follows_orders: bool,
    pub(super) version: u64,
    pub(super) uids: u64,
    pub(super) revision: String,
    /// Revisions whose ConfigMaps exist.
    pub(super) stored: BTreeSet<String>,
    pub(super) log: Vec<String>,
    pub(super) events: Vec<crate::controller::decide::Event>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PodFate {
    Run,
    CrashLoop,
    Unschedulable,
}

pub(super) fn start() -> Timestamp {
    "2026-11-21T12:00:00Z".parse().unwrap()
}

pub(super) fn spec(value: Value) -> StreamingJobSpec {
    let mut base = json!({"sql": {"inline": "SELECT 1"}});
    for (key, value) in value.as_object().unwrap() {
        base[key] = value.clone();
    }
    serde_json::from_value(base).unwrap()
}

impl World {
    pub(super) fn new(value: Value) -> Self {
        Self {
            job: Job {
                name: "orders".into(),
                namespace: "shop".into(),
                uid: "uid".into(),
                labels: Default::default(),
                generation: 1,
                deleted_at: None,
                is_orphaning: false,
                has_finalizer: false,
                restart_nonce: None,
                spec: spec(value),
            },
            status: StreamingJobStatus::default(),
            now: start(),
            gone: false,
            set: None,
            pods: Vec::new(),
            claims: Vec::new(),
            check: Check::None,
            plan_is_good: true,
            worker: None,
            worker_answers: true,
            settings_current: false,
            node_is_lost: false,
            storage_is_full: false,
            checkpoints: None,
            new_pods: PodFate::Run,
            follows_orders: false,
            version: 1,
            uids: 0,
            revision: "orders-a".into(),
            stored: BTreeSet::new(),
            log: Vec::new(),
            events: Vec::new(),
        }
    }

    pub(super) fn observed(&self) -> Observed {
        let target = match crate::controller::validation::invalid(&self.job.spec) {
            Some(why) => Target::Refused(Reason::new("PlanInvalid", why)),
            None => Target::Revision(self.revision.clone()),
        };
        let pod = self.pods.iter().find(|p| p.is_running);
        let worker = match (pod, self.worker, self.worker_answers) {
            (Some(pod), Some(state), true) => Worker::Status(self.reply(pod.epoch, state)),
            (Some(_), _, _) => Worker::Unreachable("timeout".into()),
            (None, ..) => Worker::None,
        };

        Observed {
            target,
            image: "tiderace:1".into(),
            set: self.set.clone(),
            pods: self.pods.clone(),
            check: self.check.clone(),
            worker,
            replies: Replies::new(),
            unsent_rows: Default::default(),
            template_workers: None,
            definitions: Default::default(),
            fresh_start_nonce: None,
            checkpoints_completed: self.checkpoints,
            claims: self.claims.clone(),
            revisions: Some(self.stored.clone()),
            settings_current: self.settings_current,
            foreign: None,
            is_orphaned: false,
            failure: None,
            warnings: Vec::new(),
            namespace_is_terminating: false,
            serving: None,
            token: 1,
            is_same_computation: false,
            change: ChangeFacts::default(),
            autoscale: Default::default(),
        }
    }

    fn reply(&self, epoch: u64, state: WorkerState) -> StatusReply {
        let mut reply = status_reply(epoch, state);
        if let Some(order) = self.status.state.order.as_ref().filter(|_| self.follows_orders) {
            let mut from = StartedFrom::new(&order.id, StartSource::Checkpoint, "resumed");
            from.is_committed = self.checkpoints > Some(0);
            reply.checkpoint_format = from.is_committed.then_some(CHECKPOINT_FORMAT);
            reply.started_from = Some(from);
            reply.checkpoints_completed = self.checkpoints;
        }

        reply
    }

    pub(super) fn decide(&self) -> Decision {
        decide(&self.job, &self.status, &self.observed(), self.now)
    }

    /// One pass of the operator that dies after `acts` things were done; writing the status is the first.
    pub(super) fn pass(&mut self, acts: usize) -> Decision {
        let decision = self.decide();
        self.check_invariants(&decision);
        if acts == 0 {
            return decision;
        }

        self.status = decision.status.clone();
        self.events.extend(decision.events.clone());

        for action in decision.actions.iter().take(acts - 1) {
            self.log.push(format!("{action:?}"));
            self.act(action);
        }

        decision
    }

    pub(super) fn check_invariants(&self, decision: &Decision) {
        for action in &decision.actions {
            assert!(!action.touches_workers() || decision.status.operation.is_some(), "{action:?} without an operation");
        }

        let orders = decision.status.operation.iter().filter_map(|operation| operation.order.as_ref());
        for order in orders.chain(&decision.status.state.order) {
            assert!(!self.follows_orders || order.policy == StatePolicy::Keep, "nobody agreed to {order:?}");
        }
        assert!(decision.status.epoch >= self.status.epoch, "the epoch went back");

        for list in [&decision.status.conditions] {
            let is_true = |kind: &str| super::is_true(list, kind);
            assert!(!(is_true("Stalled") && is_true("Reconciling")), "both Stalled and Reconciling");
            assert!(!(is_true("Ready") && (is_true("Stalled") || is_true("Reconciling"))), "Ready and not");
            if !list.is_empty() {
                for kind in ["Ready", "Running", "PlanValid"] {
                    assert!(super::find(list, kind).is_some(), "no condition {kind}");
                }
                assert!(list.iter().all(|c| c.observed_generation == Some(self.job.generation)));
            }
        }
    }

    pub(super) fn act(&mut self, action: &Action) {
        self.version += 1;
        match action {
            Action::AddFinalizer => self.job.has_finalizer = true,
            Action::RemoveFinalizer => {
                self.job.has_finalizer = false;
                self.gone = self.job.deleted_at.is_some();
            }
            Action::ApplySettings => self.settings_current = true,
            Action::StartCheck => self.check = Check::Running(None),
            Action::ForgetChecks => self.check = Check::None,
            Action::StoreRevision => drop(self.stored.insert(self.revision.clone())),
            Action::ApplySet { revision, epoch, replicas, seen, .. } => {
                if *revision != self.revision && !self.stored.contains(revision) {
                    return; // the revision is no longer stored
                }
                if self.set.as_ref().map(|set| set.resource_version.clone()) != *seen {
                    return; // refused by the API server
                }

                let claim_size = match &self.set {
                    Some(set) => set.claim_size.clone(),
                    None => self.job.spec.storage.as_ref().map(|s| s.size.to_string()),
                };
                let uid = self.set.as_ref().map_or_else(|| format!("set-{}", self.version), |set| set.uid.clone());
                self.set = Some(SetFacts {
                    uid,
                    resource_version: self.version.to_string(),
                    replicas: *replicas,
                    epoch: *epoch,
                    revision: revision.clone(),
                    claim_size,
                    is_deleting: false,
                    is_changed: false,
                    is_held: false,
                    restarted_at: None,
                });
            }
            Action::HoldSet { seen } => {
                if let Some(set) = self.set.as_mut().filter(|set| set.resource_version == *seen) {
                    set.is_held = true;
                    set.resource_version = self.version.to_string();
                }
            }
            Action::ScaleDown { seen } => {
                if let Some(set) = self.set.as_mut().filter(|set| set.resource_version == *seen) {
                    set.replicas = 0;
                    set.resource_version = self.version.to_string();
                }
            }
            Action::DeletePods => {
                for pod in &mut self.pods {
                    pod.is_deleting = true;
                    pod.is_ready = false;
                }
            }
            Action::StopWorker { epoch, .. } => {
                if self.pods.iter().any(|p| p.is_running && p.epoch == *epoch) && self.worker_answers {
                    self.worker = Some(WorkerState::Stopped);
                }
            }
            Action::GrowClaim { name } => {
                let wanted = self.job.spec.storage.as_ref().unwrap().size.bytes();
                for claim in self.claims.iter_mut().filter(|c| c.name == *name) {
                    claim.requested_bytes = wanted;
                    if !self.storage_is_full {
                        claim.capacity_bytes = claim.capacity_bytes.max(Some(wanted));
                    }
                }
            }
            Action::OrphanSet { uid } => {
                if self.set.as_ref().is_some_and(|set| set.uid == *uid) {
                    self.set = None;
                }
            }
            Action::DeleteClaims => self.claims.retain(|claim| !claim.is_made_here),
            Action::DeleteJob => self.delete(),
        }
    }

    pub(super) fn delete(&mut self) {
        if self.job.deleted_at.is_none() {
            self.job.deleted_at = Some(self.now);
            self.job.generation += 1;
            self.gone = !self.job.has_finalizer;
        }
    }

    /// Simulates one second of Kubernetes and the worker.
    pub(super) fn live(&mut self) {
        self.now += SignedDuration::from_secs(1);
        if matches!(self.check, Check::Running(None)) {
            let errors = if self.plan_is_good {
                vec![]
            } else {
                vec![Problem {
                    code: "TR-1002".into(),
                    message: "no column nope".into(),
                    hint: None,
                    line: Some(2),
                    column: Some(8),
                }]
            };

            let mut reply = PlanCheckReply::new(self.plan_is_good, "0.1.0");
            reply.plan_hash = self.plan_is_good.then(|| "sha256:1".into());
            reply.errors = errors;

            if self.follows_orders {
                let outcome = if self.revision.ends_with(['1', '3']) { StateOutcome::Dropped } else { StateOutcome::Kept };
                reply.checkpoint_format = Some(CHECKPOINT_FORMAT);
                reply.state = self.status.state.revision.as_ref().map(|_| StateDiff::new(outcome, Vec::new()));
            }
            self.check = Check::Done(reply);
        }

        let replicas = self.set.as_ref().map_or(0, |set| set.replicas);
        if !self.node_is_lost {
            self.pods.retain(|p| !p.is_deleting);
        }

        if replicas == 0 && self.set.is_some() {
            for pod in &mut self.pods {
                pod.is_deleting = true;
                pod.is_ready = false;
            }
            return;
        }

        if self.pods.is_empty() && replicas > 0 {
            let set = self.set.clone().unwrap();
            self.uids += 1;
            self.worker = Some(WorkerState::Running);
            self.pods.push(PodFacts {
                name: "orders-0".into(),
                uid: format!("pod-{}", self.uids),
                epoch: set.epoch,
                created_at: Some(self.now),
                ..PodFacts::default()
            });

            if let Some(size) = set.claim_size
                && self.claims.is_empty()
            {
                let bytes = MemorySize::parse(&size).unwrap().bytes();
                self.claims.push(ClaimFacts {
                    name: "work-orders-0".into(),
                    requested_bytes: bytes,
                    capacity_bytes: Some(bytes),
                    is_made_here: true,
                    ..ClaimFacts::default()
                });
            }
        } else {
            let fate = if self.set.as_ref().is_some_and(|set| set.is_held) { PodFate::Unschedulable } else { self.new_pods };
            for pod in self.pods.iter_mut().filter(|p| !p.is_deleting) {
                match fate {
                    PodFate::Run => {
                        pod.is_running = true;
                        pod.is_ready = true;
                        pod.is_backing_off = false;
                        pod.problem = None;
                    }
                    PodFate::CrashLoop => {
                        pod.is_ready = false;
                        pod.is_running = false;
                        pod.last_end = Some("exit 3: TR-2002: division by zero".into());
                        if pod.restarts == 0 { pod.restarts = 1 } else { pod.is_backing_off = true }
                    }
                    PodFate::Unschedulable if pod.is_running => {}
                    PodFate::Unschedulable => pod.problem = Some(Reason::new("PodUnschedulable", "Insufficient cpu")),
                }
            }
        }

        let epochs: BTreeSet<u64> = self.pods.iter().map(|p| p.epoch).collect();
        assert!(epochs.len() <= 1, "two epochs alive: {epochs:?}\n{}", self.log.join("\n"));
    }

    pub(super) fn settle(&mut self) {
        self.settle_for(200);
    }

    pub(super) fn settle_for(&mut self, seconds: usize) {
        for _ in 0..seconds {
            if self.gone {
                return;
            }
            self.pass(usize::MAX);
            self.live();
        }
    }

    pub(super) fn change(&mut self, value: Value) {
        let mut base = serde_json::to_value(&self.job.spec).unwrap();
        for (key, value) in value.as_object().unwrap() {
            base[key] = value.clone();
        }
        self.job.spec = serde_json::from_value(base).unwrap();
        self.job.generation += 1;
    }

    pub(super) fn revise(&mut self, revision: &str) {
        self.revision = revision.into();
        self.job.generation += 1;
        self.check = Check::None;
    }

    pub(super) fn condition(&self, kind: &str) -> (String, String) {
        super::find(&self.status.conditions, kind).map_or_else(Default::default, |c| (c.status.clone(), c.reason.clone()))
    }

    #[track_caller]
    pub(super) fn expect(&self, phase: Phase, ready: &str, reason: &str) {
        assert_eq!(
            (self.status.phase, self.condition("Ready")),
            (Some(phase), (ready.to_owned(), reason.to_owned())),
            "{:#?}\n{}",
            self.status,
            self.log.join("\n")
        );
        assert_eq!(self.status.observed_generation, Some(self.job.generation));
    }

    pub(super) fn event_count(&self, reason: &str) -> usize {
        self.events.iter().filter(|h| h.reason == reason).count()
    }
}

pub(super) fn status_reply(epoch: u64, state: WorkerState) -> StatusReply {
    serde_json::from_value(json!({
        "job": "orders", "epoch": epoch, "state": state, "planHash": "sha256:1", "cores": 1, "rowsIn": 10, "rowsOut": 5, "rowsDropped": 1,
        "stateBytes": 0, "stateBudgetBytes": 0, "startedMs": 0, "lagMs": 2500,
    }))
    .unwrap()
}

pub(super) fn running(value: Value) -> World {
    let mut world = World::new(value);
    world.settle_for(20);
    world.expect(Phase::Running, "True", "Running");
    world
}
