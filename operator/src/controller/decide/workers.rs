//! Jobs with several workers: readiness, failures, missing workers and draining, by ordinal.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use tiderace_crds::admin::v1::StatusReply;
use tiderace_crds::admin::{WORKERS_MAX, WorkerState};
use tiderace_crds::v1alpha1::{MemberStatus, Operation, OperationKind, Restarts, Step, WorkersStatus};

use super::resumed::shortened;
use super::verdict::Verdict;
use super::{Action, ClaimFacts, Event, Pass, PodFacts, Target, UNREACHABLE_SECONDS, is_true};
use crate::model::conditions::Wanted;
use crate::model::names;

/// The type of the condition that names missing workers.
pub(crate) const WORKER_MISSING: &str = "WorkerMissing";
/// Failures of different workers within this time belong to one incident, even if rows flowed in between: kubelets report late.
const INCIDENT: SignedDuration = SignedDuration::from_secs(10);
/// How long a start may take before absent workers are reported as missing.
const START_GRACE: SignedDuration = SignedDuration::from_secs(30);
/// The poll interval while all pods are ready but rows do not flow yet, which no watch reports; milliseconds.
const JOINING_POLL_MS: u64 = 2_000;
/// The most container restarts that one pass counts for a pod.
const RESTARTS_COUNTED_MAX: usize = 100;

/// The number of workers that a job was deployed with. A status of version 0.1 has none, and means one.
pub(crate) fn worker_count(status: &WorkersStatus) -> u32 {
    status.count.unwrap_or(1).clamp(1, WORKERS_MAX)
}

impl Pass<'_> {
    pub(super) fn count(&self) -> u32 {
        worker_count(&self.status.workers)
    }

    pub(super) fn has_several(&self) -> bool {
        self.count() > 1
    }

    pub(super) fn ordinal(&self, pod: &PodFacts) -> u32 {
        names::ordinal(&self.job.name, &pod.name).unwrap_or(0)
    }

    pub(super) fn claim(&self, ordinal: u32) -> Option<&ClaimFacts> {
        let name = names::claim(&self.job.name, ordinal);
        self.observed.claims.iter().find(|claim| claim.name == name)
    }

    /// The reply of a worker of the newest epoch.
    pub(super) fn reply(&self, ordinal: u32) -> Option<&StatusReply> {
        self.observed.replies.get(&ordinal)?.as_ref().ok().filter(|reply| reply.epoch == self.status.epoch)
    }

    /// Records the manifest's `replicas` if its revision, which includes that number, is deployed.
    pub(super) fn note_count(&mut self) {
        let Target::Revision(revision) = &self.observed.target else { return };
        if self.status.deployed.as_ref().is_some_and(|deployed| deployed.revision == *revision) {
            self.status.workers.count = Some(self.job.spec.replicas);
        }
    }

    pub(super) fn has_shared_checkpoints(&self) -> bool {
        self.status.state.shared || self.reported.is_some_and(|reported| reported.has_shared_checkpoints)
    }

    /// Whether a survivor does the work of this pod's worker.
    pub(super) fn is_hosted(&self, pod: &PodFacts) -> bool {
        self.hosts.contains_key(&self.ordinal(pod))
    }

    /// Whether a new epoch would wait for a worker's pod, as it cannot be stopped or finds no place to run. One that only fails is not
    /// stuck: a change may be the cure.
    pub(super) fn is_stuck(&self, ordinal: u32) -> bool {
        let Some(pod) = self.observed.pods.iter().find(|pod| self.ordinal(pod) == ordinal) else { return true };
        let has_no_place = match &pod.problem {
            Some(problem) => matches!(problem.reason, "PodUnschedulable" | "VolumeNotBound" | "VolumeNotMounted"),
            None => !pod.is_running && pod.restarts == 0 && pod.last_end.is_none(),
        };
        pod.is_deleting || has_no_place || (pod.is_running && self.reply_of_pod(ordinal).is_none())
    }

    fn are_pods_ready(&self) -> bool {
        let is_ready = |ordinal| self.pods().any(|pod| pod.is_ready && self.ordinal(pod) == ordinal);
        (0..self.count()).all(|ordinal| is_ready(self.hosts.get(&ordinal).copied().unwrap_or(ordinal)))
    }

    /// Whether the job works. A single worker's pod is ready when rows flow; one of several when it is in the Raft group.
    pub(super) fn is_serving(&self) -> bool {
        let is_running = |ordinal| self.reply(ordinal).is_some_and(|reply| reply.state == WorkerState::Running);
        self.are_pods_ready()
            && (!self.has_several() || (0..self.count()).all(|ordinal| is_running(ordinal) || self.hosts.contains_key(&ordinal)))
    }

    /// Counts container restarts and replaced pods. Workers that fail together count once.
    pub(super) fn count_incidents(&mut self) {
        let count = self.count() as usize;
        self.status.workers.members.resize_with(count, MemberStatus::default);

        let last = self.status.restarts.as_ref().and_then(|restarts| restarts.last_time.as_ref());
        if is_true(&self.before.conditions, "Running") && last.is_none_or(|last| self.now.duration_since(last.0) > INCIDENT) {
            for member in &mut self.status.workers.members {
                member.recent_failures = 0;
            }
        }

        let pods: Vec<PodFacts> = self.pods().filter(|pod| !pod.uid.is_empty()).cloned().collect();
        for pod in &pods {
            let ordinal = self.ordinal(pod);
            let at = ordinal as usize;
            let mut member = self.status.workers.members[at].clone();
            if member.claim_uid.is_none() || self.keeps_copies() {
                member.claim_uid = self.claim(ordinal).map(|claim| claim.uid.clone());
            }

            if member.pod_uid.as_ref() != Some(&pod.uid) {
                let is_lost = member.pod_uid.is_some() && member.replace_at.is_none() && self.status.operation.is_none();
                member.pod_uid = Some(pod.uid.clone());
                member.pod_restarts = 0;
                member.replace_at = None;
                if is_lost && self.is_new_incident(at) {
                    self.record_replacement(format!("the pod {} was deleted and replaced", pod.name));
                }
            }

            // A container in back-off has failed, although the kubelet counts that only when it restarts it.
            let failures = pod.restarts.saturating_add(pod.is_backing_off.into());
            for _ in (member.pod_restarts..failures).take(RESTARTS_COUNTED_MAX) {
                let cause = format!("pod {}: {}", pod.name, pod.termination_message());
                if self.is_hosted(pod) {
                    // The job works without it, so its failures must not end the job.
                    self.record_replacement(cause);
                } else if self.is_new_incident(at) {
                    self.record_failure(&cause);
                }
            }

            member.pod_restarts = member.pod_restarts.max(failures);
            if pod.is_backing_off && member.replace_at.is_none() {
                let waiting = self.status.restarts.as_ref().and_then(|restarts| restarts.backoff_until.clone());
                member.replace_at = Some(waiting.filter(|until| until.0 > self.now).unwrap_or_else(|| self.delay_start()));
            } else if pod.is_running {
                member.replace_at = None;
            }

            member.recent_failures = self.status.workers.members[at].recent_failures;
            self.status.workers.members[at] = member;
        }
    }

    /// Notes a worker's failure; returns whether it has now failed more often than any other.
    fn is_new_incident(&mut self, at: usize) -> bool {
        let members = &mut self.status.workers.members;
        let most = members.iter().map(|member| member.recent_failures).max().unwrap_or(0);
        members[at].recent_failures = members[at].recent_failures.saturating_add(1);
        members[at].recent_failures > most
    }

    /// Records a pod that was removed externally (a drain, a delete, an eviction). The restart policy does not count it.
    pub(super) fn record_replacement(&mut self, message: String) {
        let restarts = self.status.restarts.get_or_insert_with(Restarts::default);
        restarts.count += 1;
        restarts.last_reason = Some(message.clone());
        restarts.last_time = Some(Time(self.now));
        self.events.push(Event { is_warning: true, reason: "WorkerLost", message });
    }

    /// Replaces pods in back-off when the restart policy allows it. The other workers keep their pods and wait.
    pub(super) fn replace_failed_pods(&mut self) {
        let pods: Vec<PodFacts> = self.pods().filter(|pod| pod.is_backing_off).cloned().collect();
        for pod in pods {
            let member = self.status.workers.members.get(self.ordinal(&pod) as usize);
            match member.and_then(|member| member.replace_at.clone()) {
                Some(at) if at.0 > self.now => self.requeue_at(at.0),
                Some(_) => self.replaced_pods.push(pod),
                None => {}
            }
        }

        if self.are_pods_ready() && !self.is_serving() {
            self.requeue(JOINING_POLL_MS);
        }
    }

    /// A claim that was replaced during this epoch. Its worker may have forgotten its Raft vote, so it cannot rejoin the group.
    /// With checkpoints in an object store or with copies it can: it comes back as a new member.
    pub(super) fn replaced_claim(&self) -> Option<&ClaimFacts> {
        if self.has_shared_checkpoints() || self.keeps_copies() {
            return None;
        }
        (0..).zip(&self.status.workers.members).find_map(|(ordinal, member)| {
            self.claim(ordinal).filter(|claim| member.claim_uid.as_ref().is_some_and(|uid| *uid != claim.uid))
        })
    }

    /// Begins a new epoch, and so a new Raft group, if a claim was replaced; returns whether it did.
    pub(super) fn regroup(&mut self, verdict: &Verdict) -> bool {
        let (Some(claim), Some(deployed)) = (self.replaced_claim(), self.status.deployed.clone()) else { return false };
        let why = format!("the volume claim {} was replaced", claim.name);
        if !self.can_start(&deployed.revision, verdict) {
            return false;
        }

        self.begin(OperationKind::Restart, Step::Stopping, &why);
        self.target(&deployed.revision, &deployed.image, deployed.renderer_version, self.status.epoch + 1);
        self.advance(verdict);
        true
    }

    /// Whether all workers have stopped; orders them to if not.
    pub(super) fn have_all_drained(&mut self, operation: &Operation, waited: SignedDuration) -> bool {
        let mut is_over = true;
        let mut needs_order = false;
        let running = self.observed.pods.iter().filter(|p| p.epoch == operation.from_epoch && p.is_running && !p.is_deleting);
        for pod in running.filter(|pod| self.ordinal(pod) < self.count() && !self.is_absent(self.ordinal(pod))) {
            match self.observed.replies.get(&self.ordinal(pod)) {
                Some(Ok(reply)) if reply.epoch == operation.from_epoch => match reply.state {
                    WorkerState::Stopped | WorkerState::Finished | WorkerState::Failed => {}
                    // It may be draining for a worker that got SIGTERM, and would then join again.
                    WorkerState::Draining if reply.operation_id.is_some() => is_over = false,
                    WorkerState::Starting | WorkerState::Running | WorkerState::Draining => {
                        is_over = false;
                        needs_order = true;
                    }
                },
                _ => is_over &= waited > SignedDuration::from_secs(UNREACHABLE_SECONDS),
            }
        }

        if needs_order {
            let operation_id = operation.id.clone();
            let epoch = operation.from_epoch;
            let mode = self.stop_mode(operation);
            self.actions.push(Action::StopWorker { operation_id, epoch, mode });
        }

        is_over
    }

    /// Why a worker is missing, and since when its peers have missed it.
    fn absence(&self, ordinal: u32) -> Option<(&'static str, Option<Timestamp>)> {
        let views: Vec<_> =
            (0..self.count()).filter(|other| *other != ordinal).filter_map(|other| self.reply(other)?.cluster.as_ref()).collect();
        let missed: Vec<i64> =
            views.iter().filter_map(|view| view.workers.iter().find(|peer| peer.ordinal == ordinal)?.missing_since_ms).collect();

        // A worker that is cut off misses all others, so only a majority is believed.
        let is_missed = missed.len() * 2 > views.len();
        let why = match self.pods().find(|pod| self.ordinal(pod) == ordinal && !pod.uid.is_empty()) {
            None => "its pod is terminating or does not exist",
            Some(pod) if !pod.is_running => "its container is not running",
            Some(_) if is_missed => "the other workers cannot reach it",
            Some(_) if self.reply(ordinal).is_none() => "it does not respond to the operator",
            Some(_) if self.hosts.contains_key(&ordinal) => "it has not taken its work back yet",
            Some(_) => return None,
        };
        Some((why, missed.iter().max().filter(|_| is_missed).and_then(|ms| Timestamp::from_millisecond(*ms).ok())))
    }

    /// The reply of a worker that is still fetching or preparing its state. It joins the Raft group only afterwards.
    fn loading(&self, ordinal: u32) -> Option<&StatusReply> {
        let is_loading = |reply: &&StatusReply| reply.state == WorkerState::Starting && reply.cluster.is_none();
        self.reply(ordinal).filter(|reply| is_loading(reply) && !self.hosts.contains_key(&ordinal))
    }

    /// Whether a worker is only slow to start. Its peers miss it meanwhile.
    fn is_on_its_way(&self, ordinal: u32) -> bool {
        let is_start = self.status.operation.as_ref().is_some_and(|operation| operation.step == Step::Starting);
        let is_new = |pod: &PodFacts| !pod.is_running && pod.problem.is_none() && pod.restarts == 0 && pod.last_end.is_none();
        let has_new_pod = self.pods().any(|pod| self.ordinal(pod) == ordinal && !pod.uid.is_empty() && is_new(pod));
        let answers = self.reply(ordinal).is_some_and(|reply| reply.state == WorkerState::Starting);
        self.loading(ordinal).is_some() || (is_start && !self.hosts.contains_key(&ordinal) && (has_new_pod || answers))
    }

    /// Why the survivors do not do the work of a missing worker, as the end of a sentence.
    fn takeover_text(&self) -> String {
        let why = (0..self.count()).find_map(|ordinal| self.reply(ordinal)?.cluster.as_ref()?.takeover_obstacle.as_deref());
        why.filter(|_| !self.is_serving()).map(|why| format!("; no worker takes over: {}", shortened(why))).unwrap_or_default()
    }

    /// Updates `status.workers`, and returns the condition that names missing workers.
    pub(super) fn report_workers(&mut self) -> Option<Wanted> {
        let count = if self.status.deployed.is_some() { self.count() } else { self.job.spec.replicas };
        self.status.workers.ready = Some(format!("{}/{count}", self.status.ready_replicas));
        self.status.workers.moving_vnodes = self.reported.and_then(|reported| reported.moving_vnodes);

        let is_settled = self.status.operation.as_ref().is_none_or(|operation| {
            operation.kind == OperationKind::ResizeVolumes
                || (operation.step == Step::Starting && self.in_step_for(operation) > START_GRACE)
        });
        let is_deployed = self.status.outcome.is_none() && self.status.deployed.as_ref().is_some_and(|d| !d.suspended);
        let is_expected = is_deployed && is_settled && (!self.is_serving() || !self.hosts.is_empty());

        let mut missing = Vec::new();
        for (ordinal, at) in (0..).zip(0..self.status.workers.members.len()) {
            let absence = self.absence(ordinal).filter(|_| is_expected && !self.is_on_its_way(ordinal));
            let hint = self.replacement_hint(ordinal);
            let member = &mut self.status.workers.members[at];
            let Some((why, since)) = absence else {
                member.missing_since = None;
                continue;
            };

            let since = member.missing_since.get_or_insert(Time(since.map_or(self.now, |since| since.min(self.now))));
            let pod = names::pod(&self.job.name, ordinal);
            let host = self.hosts.get(&ordinal).map(|host| format!(", and worker {host} does its work")).unwrap_or_default();
            missing.push(format!("worker {ordinal} (pod {pod}) has been missing since {:.0}: {why}{host}{hint}", since.0));
        }

        (!missing.is_empty()).then(|| Wanted {
            kind: WORKER_MISSING,
            status: "True",
            reason: if self.is_serving() { "HostedBySurvivor" } else { "WaitingForWorker" },
            message: missing.join("; ") + &self.takeover_text(),
        })
    }

    /// What several workers are waiting for while rows do not flow.
    pub(super) fn waiting_text(&self) -> String {
        let is_absent = |ordinal: &u32| self.absence(*ordinal).is_some() && self.loading(*ordinal).is_none();
        let missing: Vec<String> = (0..self.count()).filter(is_absent).map(|n| names::pod(&self.job.name, n)).collect();
        if !missing.is_empty() {
            return format!("waiting for {}{}", missing.join(", "), self.takeover_text());
        }

        if let Some(ordinal) = (0..self.count()).find(|ordinal| self.loading(*ordinal).is_some()) {
            let what = self.loading(ordinal).and_then(|reply| reply.standing_still.as_deref()).unwrap_or("loading its state");
            return format!("{} is {}", names::pod(&self.job.name, ordinal), shortened(what));
        }

        let reported_text = (0..self.count()).find_map(|ordinal| self.reply(ordinal)?.cluster.as_ref()?.waiting_for.as_deref());
        format!("waiting for {}", reported_text.unwrap_or("all workers to resume"))
    }
}
