//! Starts that don't wait for a minority of the workers, whose vnodes the others share until they are back.
//!
//! ```text
//! a survivor hosts a worker ─▶ a change, or a minute ─▶ an order names it as absent ─▶ it is back ─▶ an order without it
//! ```

use jiff::{SignedDuration, Timestamp};
use tiderace_crds::admin::Notice;
use tiderace_crds::admin::v1::{AbsentWorker, PrefetchRequest, StatePolicy};
use tiderace_crds::v1alpha1::{Deployed, OperationKind, OrderStage, Step, StreamingJobStatus};

use super::replies::{Replies, hosts};
use super::verdict::Verdict;
use super::{Pass, Target, find, has_checkpoint, starts_workers, wants_restore};

/// How long a worker is missing before the others share its vnodes. Most pods are back sooner.
const SHARE_DELAY: SignedDuration = SignedDuration::from_secs(60);
/// How long it then runs before it gets vnodes again.
const RETURN_DELAY: SignedDuration = SignedDuration::from_secs(30);
/// How often the operator looks whether an outage still keeps it from moving vnodes.
const OUTAGE_POLL_INTERVAL: SignedDuration = SignedDuration::from_secs(15);
/// Only the first workers vote.
const VOTERS_MAX: u32 = 5;
/// The releases whose workers need each other in a rescale.
const RESCALE_NEEDS_ALL: [&str; 3] = ["0.1.", "0.2.", "0.3."];

/// The workers that the newest order doesn't wait for.
pub(crate) fn ordered_absent(status: &StreamingJobStatus) -> &[AbsentWorker] {
    let next = status.operation.as_ref().and_then(|operation| operation.order.as_ref());
    next.or(status.state.order.as_ref()).map_or(&[], |order| &order.absent)
}

pub(crate) fn is_among(absent: &[AbsentWorker], ordinal: u32) -> bool {
    absent.iter().any(|worker| worker.ordinal == ordinal)
}

/// The workers that the job runs without and that don't answer.
pub(crate) fn away(status: &StreamingJobStatus, replies: &Replies) -> Vec<u32> {
    let ordered = ordered_absent(status).iter().map(|worker| worker.ordinal);
    hosts(replies).into_keys().chain(ordered).filter(|ordinal| !replies.get(ordinal).is_some_and(Result::is_ok)).collect()
}

/// Whether so many `workers` have a majority without the `lost` ones.
fn has_majority(workers: u32, lost: &[u32]) -> bool {
    let is_majority = |members: u32| 2 * lost.iter().filter(|ordinal| **ordinal < members).count() < members as usize;
    is_majority(workers) && is_majority(workers.min(VOTERS_MAX))
}

impl Pass<'_> {
    /// Whether the operation goes on without this worker.
    pub(super) fn is_absent(&self, ordinal: u32) -> bool {
        let starts = self.status.operation.as_ref().is_some_and(|operation| starts_workers(operation.kind));
        starts && is_among(ordered_absent(&self.status), ordinal)
    }

    /// The workers that others host. While the job is between two epochs nobody is, so those that it goes on without count too.
    pub(super) fn missing_workers(&self) -> impl Iterator<Item = u32> {
        let runs = self.status.outcome.is_none() && self.status.deployed.as_ref().is_some_and(|deployed| !deployed.suspended);
        let workers = (0..self.count()).filter(move |ordinal| {
            self.hosts.contains_key(ordinal)
                || (runs && is_among(ordered_absent(self.before), *ordinal) && self.is_stuck(*ordinal))
        });
        workers.chain(self.lost_donors())
    }

    /// The former workers that a rescale has gone on without, while the state is still theirs or their pods are left.
    fn lost_donors(&self) -> impl Iterator<Item = u32> {
        let volumes = self.status.state.volumes.unwrap_or(0);
        let former = ordered_absent(self.before).iter().map(|worker| worker.ordinal).filter(|ordinal| *ordinal >= self.count());
        former.filter(move |ordinal| (*ordinal < volumes || self.has_pod(*ordinal)) && self.is_stuck(*ordinal))
    }

    fn has_pod(&self, ordinal: u32) -> bool {
        self.observed.pods.iter().any(|pod| self.ordinal(pod) == ordinal)
    }

    /// Takes those out of the job's order once nothing is left of them.
    pub(super) fn forget_lost_donors(&mut self) {
        let Some(order) = self.status.state.order.as_ref().filter(|order| order.stage >= OrderStage::Releasing) else { return };
        let mut absent = order.absent.clone();
        absent.retain(|worker| worker.ordinal < self.count() || self.has_pod(worker.ordinal));

        if let Some(order) = &mut self.status.state.order {
            order.absent = absent;
        }
    }

    /// The workers that a new epoch would wait for in vain.
    fn lost_workers(&self) -> Vec<u32> {
        let is_old = |since: Timestamp| self.now.duration_since(since) > SHARE_DELAY;
        let stopping = self.before.operation.as_ref().filter(|operation| operation.step == Step::Stopping);

        // Without a host, only time tells a lost pod from a slow one.
        let stays_away = |ordinal: u32| match stopping {
            Some(stopping) => is_old(stopping.step_at.0) && self.has_pod(ordinal),
            None => self
                .before
                .workers
                .members
                .get(ordinal as usize)
                .and_then(|one| one.missing_since.as_ref())
                .is_some_and(|at| is_old(at.0)),
        };

        let mut views = (0..self.count()).filter_map(|ordinal| self.reply_of_pod(ordinal)?.cluster.as_ref());
        let can_take_over = views.all(|view| view.takeover_obstacle.is_none());
        let missing = Vec::from_iter(self.missing_workers());
        let is_lost =
            |ordinal: &u32| self.is_stuck(*ordinal) && (missing.contains(ordinal) || (can_take_over && stays_away(*ordinal)));
        (0..self.count()).filter(is_lost).chain(self.lost_donors()).collect()
    }

    /// The workers that a start with this many `workers` would not wait for.
    pub(super) fn absent_from(&self, workers: u32) -> Vec<AbsentWorker> {
        self.possible_without(workers, &self.lost_workers()).unwrap_or_default()
    }

    /// `None` if the start needs the `lost` workers.
    fn possible_without(&self, workers: u32, lost: &[u32]) -> Option<Vec<AbsentWorker>> {
        let restores = wants_restore(self.job, &self.status) || self.is_restoring();
        self.with_hosts(workers, lost).filter(|_| !restores)
    }

    /// The same for the manifest.
    pub(super) fn absent_from_change(&self) -> Vec<AbsentWorker> {
        let Target::Revision(_) = &self.observed.target else { return Vec::new() };
        self.absent_from(self.job.spec.replicas)
    }

    /// Chooses who does the work of each `lost` worker in a start with this many `workers`. `None` unless the others can run the job.
    fn with_hosts(&self, workers: u32, lost: &[u32]) -> Option<Vec<AbsentWorker>> {
        let volumes = self.status.state.volumes?;
        let will_keep_copies =
            self.job.spec.storage.as_ref().is_some_and(|storage| storage.copies.is_some_and(|copies| copies > 1));
        let has_failover = self.has_shared_checkpoints() || (self.keeps_copies() && will_keep_copies);
        let adds_lost_worker = lost.iter().any(|ordinal| (volumes..workers).contains(ordinal));

        // Earlier images would ignore that part of the order, and wait.
        let is_understood = (0..self.count()).filter_map(|ordinal| self.reply_of_pod(ordinal)).all(|reply| reply.can_rescale);
        if !is_understood
            || (workers != volumes && !self.can_rescale_without_all())
            || !has_failover
            || !has_majority(volumes, lost)
            || !has_majority(workers, lost)
            || adds_lost_worker
            || !has_checkpoint(&self.status)
        {
            return None;
        }

        let staying = workers.min(volumes);
        let with_host = |ordinal: &u32| {
            let before = ordered_absent(self.before).iter().find(|worker| worker.ordinal == *ordinal);
            let known = self.hosts.get(ordinal).into_iter().chain(before.map(|worker| &worker.hosted_by));
            let following = (1..=volumes).map(|step| (ordinal + step) % volumes);
            let mut hosts = known.chain(self.standbys(*ordinal)).copied().chain(following);
            Some(AbsentWorker::new(*ordinal, hosts.find(|host| *host < staying && !lost.contains(host))?))
        };
        lost.iter().map(with_host).collect()
    }

    /// Whether both the deployed image and that of the manifest can.
    fn can_rescale_without_all(&self) -> bool {
        let deployed = self.status.deployed.iter().map(|deployed| &deployed.engine_version);
        let mut versions = deployed.chain(self.status.plan.iter().map(|plan| &plan.engine_version));
        let is_earlier = |version: &String| RESCALE_NEEDS_ALL.iter().any(|release| version.starts_with(release));
        versions.all(|version| !version.as_ref().is_none_or(is_earlier))
    }

    /// Changes whom an order without a checkpoint waits for, once its start has stood still for some time: another worker may be
    /// lost, or an absent one be back whose host can't do its work. Returns whether that has begun another epoch.
    pub(super) fn reconsider_absent(&mut self) -> bool {
        let since = match &self.status.operation {
            Some(operation) if !matches!(operation.step, Step::Stopping | Step::Starting) => return false,
            Some(operation) => operation.step_at.0,
            None => find(&self.before.conditions, "Running").map_or(self.now, |running| running.last_transition_time.0),
        };

        let (Some(order), Some(deployed)) = (self.replaced_order(), self.status.deployed.clone()) else { return false };
        if self.now.duration_since(since) <= SHARE_DELAY || self.is_serving() {
            return false;
        }

        let lost = self.lost_workers();
        let is_away = |ordinal: u32| is_among(&order.absent, ordinal) && self.reply(ordinal).is_none();
        let workers = (0..self.count()).filter(|ordinal| lost.contains(ordinal) || is_away(*ordinal));
        let lost = Vec::from_iter(workers.chain(self.lost_donors()));
        let is_changed =
            |absent: &Vec<AbsentWorker>| !absent.iter().map(|one| one.ordinal).eq(order.absent.iter().map(|one| one.ordinal));
        let absent = self.possible_without(order.workers, &lost);
        let Some(absent) = absent.filter(is_changed) else { return false };

        if let Some(next) = self.status.operation.as_mut().and_then(|operation| operation.order.as_mut()) {
            next.absent = absent;
            return false;
        }

        if let Some(order) = &mut self.status.state.order {
            order.absent.clone_from(&absent);
        }

        let epoch = self.status.epoch;
        match &mut self.status.operation {
            Some(operation) => operation.from_epoch = epoch,
            None => self.begin(OperationKind::Restart, Step::Stopping, "other workers are missing than at the start"),
        }

        self.target(&deployed.revision, &deployed.image, deployed.renderer_version, epoch + 1);
        self.step(Step::Stopping);
        self.requeue(0);
        true
    }

    /// The workers that should own no vnodes, if they aren't those of the deployed order.
    fn unbalanced(&mut self) -> Option<Vec<AbsentWorker>> {
        let ordered = self.order_at(OrderStage::Done)?.absent.clone();
        let mut lost = Vec::new();
        let mut due = None::<Timestamp>;
        for (ordinal, member) in (0..).zip(&self.status.workers.members) {
            let (since, delay) = match (is_among(&ordered, ordinal), self.hosts.contains_key(&ordinal)) {
                (true, true) => {
                    lost.push(ordinal);
                    continue;
                }
                (true, false) => (Timestamp::from_millisecond(self.reply(ordinal)?.running_since_ms?).ok()?, RETURN_DELAY),
                // One that answers is about to take its work back.
                (false, true) if self.reply(ordinal).is_none() => {
                    lost.push(ordinal);
                    (member.missing_since.as_ref()?.0, SHARE_DELAY)
                }
                (false, _) => continue,
            };
            due = due.max(since.checked_add(delay).ok());
        }

        let due = due?;
        if due > self.now {
            self.requeue_at(due);
            return None;
        }

        lost.extend(self.lost_donors());
        self.with_hosts(self.count(), &lost)
    }

    /// Moves vnodes from workers that stay away to the others, and back. Returns whether it has begun an operation.
    pub(super) fn rebalance(&mut self, deployed: &Deployed, verdict: &Verdict) -> bool {
        let is_unchanged = verdict.revision().is_none_or(|revision| revision == deployed.revision);
        let Some(absent) = self.unbalanced().filter(|absent| is_unchanged && self.is_serving() && self.can_follow(absent)) else {
            return false;
        };

        // The job rides out an outage, but a new start needs the server.
        if (0..self.count()).filter_map(|ordinal| self.reply(ordinal)).any(|reply| reply.has_waiting_connector) {
            self.requeue_at(self.now + OUTAGE_POLL_INTERVAL);
            return false;
        }

        let request = PrefetchRequest::new(self.status.epoch, self.count(), absent.clone());
        if self.prefetch_waits_for(&request).is_some() {
            self.prefetch(request);
            return false;
        }

        if !self.can_start(&deployed.revision, verdict) {
            return false;
        }

        let why = match &absent[..] {
            [] => "all workers are back, and get equal shares of the vnodes".to_owned(),
            absent => {
                let ordinals = Vec::from_iter(absent.iter().map(|worker| format!("worker {}", worker.ordinal)));
                format!("the other workers share the vnodes of {}", ordinals.join(" and "))
            }
        };
        self.order_again(deployed, absent, &why, verdict);
        true
    }

    /// Starts the job again if a worker has found other tables in a copied database. Returns whether it has begun an operation.
    pub(super) fn follow_tables(&mut self, deployed: &Deployed, verdict: &Verdict) -> bool {
        let is_unchanged = verdict.revision().is_none_or(|revision| revision == deployed.revision);
        let Some(why) = self.changed_tables().filter(|_| is_unchanged && self.order_at(OrderStage::Done).is_some()) else {
            return false;
        };
        let can_start = self.can_start(&deployed.revision, verdict);
        can_start.then(|| self.order_again(deployed, self.absent_from(self.count()), &why, verdict)).is_some()
    }

    /// The change that a worker of the current epoch reports, once its start has a checkpoint.
    pub(super) fn changed_tables(&self) -> Option<String> {
        let replies = (0..self.count()).filter_map(|ordinal| self.reply(ordinal));
        let committed = replies.filter(|reply| reply.started_from.as_ref().is_some_and(|from| from.is_committed));
        let notice = committed.flat_map(|reply| &reply.notices).find(|notice| notice.condition == Notice::TABLES_CHANGED)?;
        Some(notice.message.clone())
    }

    /// Gives the deployed revision a new order that keeps all state.
    fn order_again(&mut self, deployed: &Deployed, absent: Vec<AbsentWorker>, why: &str, verdict: &Verdict) {
        let in_place = self.can_follow(&absent);
        self.begin(OperationKind::Restart, Step::Draining, why);
        if let Some(operation) = &mut self.status.operation {
            operation.in_place = in_place;
        }
        self.target(&deployed.revision, &deployed.image, deployed.renderer_version, self.status.epoch + 1);
        self.attach_order(self.count(), StatePolicy::Keep, None, absent);

        if let Some(operation) = &mut self.status.operation
            && let Some(order) = &mut operation.order
        {
            order.is_rebalance = true;
        }
        self.advance(verdict);
    }

    /// Replaces the pod of an absent worker that is still of an earlier epoch, which it would never leave by itself.
    pub(super) fn replace_absent_pods(&mut self) {
        let observed = self.observed;
        let epoch = self.status.epoch;
        let is_deployed = observed.set.as_ref().is_some_and(|set| set.epoch == epoch) && observed.foreign.is_none();
        for pod in observed.pods.iter().filter(|pod| is_deployed && pod.epoch != epoch && !pod.is_deleting && !pod.uid.is_empty())
        {
            // On a lost node, its tolerations say how long it stays.
            let is_silent = pod.is_running && self.reply_of_pod(self.ordinal(pod)).is_none();
            if is_among(ordered_absent(&self.status), self.ordinal(pod)) && !is_silent {
                self.replaced_pods.push(pod.clone());
            }
        }
    }
}
