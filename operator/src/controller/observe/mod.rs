//! Reads all that `decide` needs to know of one job. It writes nothing.

pub mod drift;
mod lost_nodes;
mod object_facts;
mod placement;
pub(crate) mod pod_changes;
pub mod pod_facts;
pub(crate) mod readers;
mod references;
mod workers;

use std::collections::BTreeMap;

use futures::future::join;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ConfigMap, Event, PersistentVolumeClaim, Pod, Secret};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::ResourceExt;
use kube::api::{Api, DynamicObject, ListParams, ObjectList};
use serde_json::Value;
use tiderace_crds::admin::WORKERS_MAX;
use tiderace_crds::admin::v1::StartOrder;
use tiderace_crds::v1alpha1::{DesiredState, OutcomeKind, StreamingJobSpec, StreamingJobStatus};

use crate::cluster::ownership::{foreign, foreign_metadata, is_orphan};
use crate::controller::autoscale;
use crate::controller::cache::StatementsVersion;
use crate::controller::context::Context;
use crate::controller::decide::{
    ChangeFacts, Check, ClaimFacts, Job, Observed, PodFacts, Reason, Replies, SetFacts, Target, away, combine, keeps_copies,
    pod_count, wants_restore, worker_count,
};
use crate::controller::execute::ExecuteError;
use crate::controller::execute::apply::label_of;
use crate::controller::observe::drift::{Relabel, relabel, relabel_set};
use crate::controller::observe::object_facts::{claim_facts, epoch_of, set_facts};
use crate::controller::observe::workers::Queried;
use crate::controller::plan_check::needs_check;
use crate::controller::render::job_labels::JobLabels;
use crate::controller::render::{START_ORDER_VERSION, TemplateInput, beyond_restricted, order_of, workers_of};
use crate::controller::revisions::{is_at_size, revision};
use crate::controller::rollout::Resolved;
use crate::controller::serving::{self, ServingChanges};
use crate::controller::validation::invalid;
use crate::model::names;
use crate::model::names::{JOB_LABEL, REVISION_ANNOTATION};
use crate::workers::certificates;
use crate::workers::certificates::Contents;
use crate::workers::client;

/// How long a pod may wait without a reason before its events are fetched, in seconds.
pub(crate) const EVENTS_AFTER_SECONDS: i64 = 5;
/// How many events of one object are read.
const EVENTS_MAX: u32 = 50;

/// The contents of the CA's Secret and of the worker's.
type Secrets = (Option<Contents>, Option<Contents>);

/// The observed state, plus the data needed to execute the decision.
#[derive(Clone)]
pub struct Observation {
    /// For `decide`.
    pub observed: Observed,
    /// The statements of the manifest; `None` if unavailable.
    pub statements: Option<String>,
    /// The ConfigMap that they came from, if they did.
    pub statements_version: Option<StatementsVersion>,
    /// Worker 0, whether or not it responded.
    pub worker: Option<client::Target>,
    /// The contents of the CA's Secret and of the worker's.
    pub secrets: Secrets,
    /// The StatefulSet's `managedFields`.
    pub set_fields: Vec<ManagedFieldsEntry>,
    /// Whether an earlier job of the same name left objects to adopt.
    pub has_orphans: bool,
    /// The revision of the manifest; none without statements.
    pub revision: Option<String>,
    /// The labels in the StatefulSet's claim template, which is immutable.
    pub claim_labels: Option<Value>,
    /// Objects that lack the job's current labels.
    pub(crate) relabels: Vec<Relabel>,
    /// All running workers.
    pub(crate) targets: Vec<client::Target>,
    /// What `spec.serving` needs written.
    pub(crate) serving: ServingChanges,
    /// The ConfigMaps that the pods need. One that has followed a rescale mounts an earlier revision.
    pub(crate) mounted: Vec<String>,
}

impl std::fmt::Debug for Observation {
    /// Omits the Secrets: private keys must not reach logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Observation").field("observed", &self.observed).field("revision", &self.revision).finish_non_exhaustive()
    }
}

/// The running image, if the manifest changes only `replicas`: an autoscaler must not decide when a job is upgraded.
fn image_of_rescale<'a>(job: &Job, status: &'a StreamingJobStatus, statements: Option<&str>) -> Option<&'a String> {
    let deployed = status.deployed.as_ref().filter(|deployed| deployed.renderer_version >= START_ORDER_VERSION)?;
    let workers = worker_count(&status.workers);
    (workers != job.spec.replicas && is_at_size(job, statements?, &deployed.revision, workers)).then_some(&deployed.image)
}

/// What each step of an observation starts from.
#[derive(Clone, Copy)]
struct Subject<'a> {
    job: &'a Job,
    status: &'a StreamingJobStatus,
    statements: Option<&'a str>,
    /// The job's worker pods.
    own: &'a [&'a Pod],
    labels: JobLabels<'a>,
    now: Timestamp,
}

impl Subject<'_> {
    fn is_wanted(self) -> bool {
        self.job.spec.state == DesiredState::Running && self.job.deleted_at.is_none()
    }

    fn is_restart_wanted(self) -> bool {
        self.job.restart_nonce.is_some() && self.job.restart_nonce != self.status.restart_nonce
    }

    fn is_deployed(self, revision: &str) -> bool {
        self.status.deployed.as_ref().is_some_and(|deployed| deployed.revision == revision)
    }

    /// Whether `count` workers run the target, and nothing is to change.
    fn is_steady(self, target: &Target, pods: &[PodFacts], count: u32) -> bool {
        self.status.operation.is_none()
            && !wants_restore(self.job, self.status)
            && pods.iter().filter(|pod| pod.is_ready).count() >= count as usize
            && matches!(target, Target::Revision(revision) if self.is_deployed(revision))
    }
}

/// What the steps of an observation add to.
#[derive(Default)]
struct Findings {
    relabels: Vec<Relabel>,
    /// Objects that have the job's names, but another owner.
    foreign: Option<Reason>,
    warnings: Vec<Reason>,
}

impl Findings {
    fn add_foreign(&mut self, problem: Option<Reason>) {
        self.foreign = both(self.foreign.take(), problem);
    }

    fn add_serving(&mut self, workers: &[&Pod], serving: &mut ServingChanges) {
        self.warnings.append(&mut serving.warnings);
        let servers = workers.iter().copied().chain(&serving.readers);
        self.relabels.extend(servers.filter_map(|pod| references::refresh_roles(pod, serving.digest.as_ref()?)));
        self.add_foreign(serving.foreign.take());
    }
}

/// What the job's StatefulSet tells.
struct ObservedSet {
    facts: Option<SetFacts>,
    is_orphaned: bool,
    fields: Vec<ManagedFieldsEntry>,
    claim_labels: Option<Value>,
    template_workers: Option<u32>,
    template_order: Option<StartOrder>,
    /// Whether its pods have more rights than the restricted profile allows.
    runs_with_more: bool,
    /// The number of workers.
    count: u32,
    /// With the pods that only hand over their state.
    all: u32,
}

impl Context {
    /// Reads the job's state from the cluster. `refusal` is what is known to be wrong with its manifest.
    pub(crate) async fn observe_job(
        &self,
        resolved: Resolved,
        refusal: Option<Reason>,
        status: &StreamingJobStatus,
        fresh_start_nonce: Option<String>,
    ) -> Result<Observation, kube::Error> {
        let job = &resolved.job;
        let now = self.now();
        self.follow_secrets(job);

        let (set, pods) = self.set_and_pods(job).await;
        let set = set?;
        let pods = pods?;

        let (statements, statements_version, mut target) = match resolved.statements {
            Ok((text, version)) => {
                let target = refusal.map_or_else(|| self.target(job, status, &text), Target::Refused);
                (Some(text), version, target)
            }
            Err(problem) => (None, None, Target::Missing(problem)),
        };

        // Other pods may carry the labels: copies for debugging, pods of another job whose labels somebody changed.
        let own: Vec<&Pod> = pods.items.iter().filter(|pod| names::is_worker_pod(&job.name, &pod.name_any())).collect();
        let labels = JobLabels::new(&job.labels, self.current_image(job, status));
        let subject = Subject { job, status, statements: statements.as_deref(), own: &own, labels, now };
        let mut found = Findings::default();
        let set = self.observe_set(subject, set, &mut found).await?;
        let mut facts = self.observe_pods(subject, &target, &set, &mut found).await?;

        let is_steady = subject.is_steady(&target, &facts, set.count);
        let is_changing = subject.is_wanted() && !is_steady && matches!(target, Target::Revision(_));
        if is_changing && let Some(problem) = self.missing(job).await? {
            target = Target::Missing(problem);
        }

        let rescale_image = image_of_rescale(job, status, statements.as_deref());
        let kept_image = status.deployed.as_ref().filter(|_| resolved.keeps_image).map(|kept| &kept.image).or(rescale_image);
        let image = job.spec.image.as_ref().or(kept_image).unwrap_or(&self.options.default_image).clone();
        found.warnings = self.cache.passes.warnings(&job.uid);
        self.check_privileges(subject, &image, set.runs_with_more, &mut target, &mut found);

        self.find_stale_secrets(subject, &target, &mut facts, &mut found).await?;
        self.read_events(job, set.all, set.facts.as_ref(), status, &mut facts, now).await?;

        let (secrets, has_orphans) = self.observe_secrets(subject, &set, &mut found).await?;
        let mut serving = self.observe_serving(job, status, &target, secrets.0.as_ref()).await?;
        found.add_serving(&own, &mut serving);

        let (queried, other_pods) = self.ask_workers(subject, &set, secrets.0.as_ref(), &mut facts).await;
        let reported = combine(&queried.replies, set.count);
        let unsent_rows = self.unsent_rows(job, &facts, reported.as_ref()).await;
        let check = self.check_target(subject, &target, &image).await?;
        let revisions = if is_steady && !subject.is_restart_wanted() { None } else { Some(self.stored_revisions(job).await?) };
        let claims = if job.spec.storage.is_some() { self.claims(job, set.all).await? } else { Vec::new() };
        let is_same_computation =
            !wants_restore(job, status) && self.is_same_computation(job, status, &target, subject.statements).await?;

        let settings_current = self.is_up_to_date(subject, &secrets, has_orphans, &claims, &mut found).await?;
        let revision = statements.as_deref().map(|statements| revision(job, status, statements));
        let definitions = self.definitions(job, status, revision.as_deref().zip(statements.as_deref())).await?;
        let mut observed = Observed {
            target,
            image,
            set: set.facts,
            pods: facts,
            check,
            worker: queried.summary(reported.as_ref()),
            replies: queried.replies,
            unsent_rows,
            template_workers: set.template_workers,
            definitions,
            is_same_computation,
            fresh_start_nonce,
            checkpoints_completed: reported.as_ref().and_then(|reported| reported.checkpoints_completed),
            claims,
            revisions,
            settings_current,
            foreign: found.foreign,
            is_orphaned: set.is_orphaned,
            failure: self.cache.passes.failure(&job.uid),
            warnings: found.warnings,
            namespace_is_terminating: self.cache.passes.namespace_is_terminating(&job.uid),
            change: ChangeFacts::default(),
            autoscale: autoscale::Facts::default(),
            serving: serving.status.take(),
            token: self.leadership.token(),
        };

        let is_shared = reported.as_ref().is_some_and(|reported| reported.has_shared_checkpoints);
        self.hold_back_restart(subject, is_shared, &mut observed).await?;
        self.find_lost_nodes(subject, &mut observed).await;
        self.find_free_node(subject, &mut observed).await;

        let change = self.observe_change(job, status, &observed, set.template_order).await?;
        let changed_include = self.changed_include(job, status, revision.as_deref().zip(statements.as_deref())).await?;
        let inputs = Some(resolved.facts);
        observed.change = ChangeFacts { is_rescale: rescale_image.is_some(), changed_include, other_pods, inputs, ..change };

        Ok(Observation {
            observed,
            has_orphans,
            revision,
            statements,
            statements_version,
            worker: queried.targets.get(&0).cloned(),
            secrets,
            set_fields: set.fields,
            claim_labels: set.claim_labels,
            relabels: found.relabels,
            targets: queried.targets.into_values().collect(),
            serving,
            mounted: own.iter().flat_map(|pod| pod_facts::mounted_config_maps(pod)).collect(),
        })
    }

    /// Registers the job's Secrets. Call it before reading them, so that no later change is missed.
    fn follow_secrets(&self, job: &Job) {
        let followed = references::followed_secrets(&job.spec).into_iter().map(|(name, _)| name.to_owned());
        let followed = followed.chain(job.spec.serving.iter().flat_map(serving::secret_names)).collect();
        self.cache.watches.follow_secrets(&(job.namespace.clone(), job.name.clone()), followed);
    }

    async fn set_and_pods(&self, job: &Job) -> (kube::Result<Option<DynamicObject>>, kube::Result<ObjectList<Pod>>) {
        let namespace = job.namespace.as_str();
        let pods = Api::<Pod>::namespaced(self.client.clone(), namespace);
        let selector = ListParams::default().labels(&names::selector_text(&job.name));
        join(self.api("apps/v1", "StatefulSet", namespace).get_opt(&job.name), pods.list(&selector)).await
    }

    async fn observe_set(
        &self,
        subject: Subject<'_>,
        set: Option<DynamicObject>,
        found: &mut Findings,
    ) -> Result<ObservedSet, kube::Error> {
        let Subject { job, status, statements, labels, .. } = subject;
        found.foreign = set.as_ref().and_then(|set| foreign(set, &job.uid));

        // A StatefulSet with another owner is never touched, not even when the job is deleted.
        let set = set.filter(|_| found.foreign.is_none());
        let is_orphaned = set.as_ref().is_some_and(|set| is_orphan(&set.metadata)) || self.has_orphaned_marker(job).await?;

        // The status may have been lost, or pruned by an outdated definition.
        let template = set.as_ref().map(|set| &set.data["spec"]["template"]);
        let template_workers = template.and_then(workers_of);
        let mut workers = status.workers.clone();
        workers.count = workers.count.or(template_workers);
        let count = worker_count(&workers);

        // A StatefulSet that is about to be rewritten gets the labels from that write.
        let is_replaced = |set: &DynamicObject| status.operation.as_ref().is_some_and(|o| o.to_epoch != epoch_of(&set.metadata));
        found.relabels.extend(set.iter().filter(|set| !is_replaced(set)).filter_map(|set| relabel_set(set, labels)));

        let is_changed = set.as_ref().is_some_and(|set| self.is_set_changed(job, status, statements, &set.metadata));
        Ok(ObservedSet {
            facts: set.as_ref().map(set_facts).map(|facts| SetFacts { is_changed, ..facts }),
            is_orphaned,
            fields: set.as_ref().and_then(|set| set.metadata.managed_fields.clone()).unwrap_or_default(),
            claim_labels: set.as_ref().and_then(|set| set.data.pointer("/spec/volumeClaimTemplates/0/metadata/labels").cloned()),
            template_workers,
            template_order: template.and_then(order_of),
            runs_with_more: template.is_some_and(|template| beyond_restricted(template).is_some()),
            count,
            all: count.max(pod_count(status)),
        })
    }

    async fn observe_pods(
        &self,
        subject: Subject<'_>,
        target: &Target,
        set: &ObservedSet,
        found: &mut Findings,
    ) -> Result<Vec<PodFacts>, kube::Error> {
        let Subject { job, status, own, labels, now, .. } = subject;
        let staying = own.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
        found.relabels.extend(staying.filter_map(|pod| relabel("v1", "Pod", &pod.metadata, labels)));

        let mut facts: Vec<PodFacts> = own.iter().map(|pod| pod_facts::worker(pod, now)).collect();
        if let Target::Revision(revision) = target {
            self.compare_pods(job, status, revision, own.iter().copied().zip(&mut facts).collect(), &mut found.relabels).await?;
        }

        for ordinal in absent(job, set.all, &facts).into_iter().filter(|_| set.facts.is_some()) {
            match self.unlabelled_pod(job, ordinal, now).await? {
                Some(Ok(stray)) => facts.push(stray),
                Some(Err(problem)) => found.add_foreign(Some(problem)),
                None => {}
            }
        }

        Ok(facts)
    }

    /// Refuses a target whose pods need more than the restricted profile, or warns if the job runs so already.
    fn check_privileges(
        &self,
        subject: Subject<'_>,
        image: &str,
        runs_with_more: bool,
        target: &mut Target,
        found: &mut Findings,
    ) {
        let (Target::Revision(revision), Some(text)) = (&*target, subject.statements) else { return };
        if !subject.is_wanted() || self.options.allow_privileged_pods {
            return;
        }
        let input = self.render_input(subject.job, &subject.job.spec, text, revision, image);
        let Some(field) = beyond_restricted(&input.pod()) else { return };

        if subject.is_deployed(revision) || runs_with_more {
            let text = not_restricted(&field, "the job keeps running because it was already deployed");
            found.warnings.push(Reason::new("PodNotRestricted", text));
        } else {
            let text = not_restricted(&field, "remove it, or run the operator with --allow-privileged-pods");
            *target = Target::Refused(Reason::new("ForbiddenTemplate", text));
        }
    }

    /// While a change is refused, compares the pods' Secrets with those of the spec that runs.
    async fn find_stale_secrets(
        &self,
        subject: Subject<'_>,
        target: &Target,
        facts: &mut [PodFacts],
        found: &mut Findings,
    ) -> Result<(), kube::Error> {
        let Subject { job, status, own, .. } = subject;
        if let Some(running) = self.spec_behind_refused_change(job, status, target).await?
            && let Some(digest) = self.secrets_digest(job, &running).await?
        {
            for (pod, facts) in own.iter().zip(facts).filter(|(_, facts)| !facts.is_deleting) {
                facts.has_stale_secrets = references::has_stale_secrets(pod, &digest, &mut found.relabels);
            }
        }

        Ok(())
    }

    /// The job's certificates, and whether any of its objects is an orphan.
    async fn observe_secrets(
        &self,
        subject: Subject<'_>,
        set: &ObservedSet,
        found: &mut Findings,
    ) -> Result<(Secrets, bool), kube::Error> {
        let (mut secrets, foreign, has_orphans) = self.secrets(subject.job, subject.labels, &mut found.relabels).await?;
        found.add_foreign(foreign);
        if set.all.max(subject.job.spec.replicas) > 1 {
            secrets.1 = secrets.1.filter(certificates::is_valid_for_peers);
        }
        Ok((secrets, has_orphans || set.is_orphaned))
    }

    /// Returns the replies of the workers, and separately those of the other pods.
    async fn ask_workers(
        &self,
        subject: Subject<'_>,
        set: &ObservedSet,
        ca: Option<&Contents>,
        facts: &mut [PodFacts],
    ) -> (Queried, Replies) {
        let Subject { job, status, own, .. } = subject;
        let ObservedSet { count, all, .. } = *set;
        let is_in_place = status.operation.as_ref().is_some_and(|operation| operation.in_place);

        // Spare pods tell how far they are with their vnodes.
        let asked = if is_in_place { all } else { count.max(job.spec.replicas.min(WORKERS_MAX)) };
        let mut queried = self.query_workers(job, status, facts, asked, ca).await;
        let other_pods = queried.replies.split_off(&count);
        queried.targets.retain(|ordinal, _| *ordinal < count);

        for (pod, facts) in own.iter().zip(facts).filter(|(pod, _)| pod_facts::is_only_worker_ready(pod)) {
            // The loss of its node changes nothing in the status of a pod that isn't ready anyway.
            let ordinal = names::ordinal(&job.name, &pod.name_any()).unwrap_or_default();
            facts.is_ready &= ordinal >= count || queried.replies.get(&ordinal).is_some_and(Result::is_ok);
        }

        (queried, other_pods)
    }

    async fn check_target(&self, subject: Subject<'_>, target: &Target, image: &str) -> Result<Check, kube::Error> {
        let Subject { job, status, now, .. } = subject;
        match target {
            Target::Revision(revision) if subject.is_wanted() && needs_check(job, status, revision, image) => {
                self.check(job, status, revision, image, now).await
            }
            _ => Ok(Check::None),
        }
    }

    /// Whether the job's other objects, and the labels of all, are as the operator would write them.
    async fn is_up_to_date(
        &self,
        subject: Subject<'_>,
        secrets: &Secrets,
        has_orphans: bool,
        claims: &[ClaimFacts],
        found: &mut Findings,
    ) -> Result<bool, kube::Error> {
        let Subject { job, status, statements, now, .. } = subject;
        if status.observed_generation != Some(job.generation) {
            self.cache.passes.try_again(&job.uid);
        }

        // A job that runs needs its Services, budget and certificates also while its statements are missing.
        let has_settings = statements.is_some() || status.deployed.is_some();
        if !has_settings || job.deleted_at.is_some() {
            return Ok(true);
        }

        let (settings_current, foreign) = self.settings_are_current(job, status, statements, &mut found.relabels).await?;
        found.add_foreign(foreign);
        found.relabels.retain(|relabel| !self.cache.passes.is_refused(&job.uid, &relabel.about()));

        let certificates_current = !certificates::is_due(secrets.0.as_ref(), secrets.1.as_ref(), now);
        let is_labelled =
            |claim: &ClaimFacts| claim.has_instance_label && !self.cache.passes.is_refused(&job.uid, &label_of(&claim.name));
        Ok(settings_current
            && certificates_current
            && !has_orphans
            && found.relabels.is_empty()
            && !claims.iter().any(is_labelled))
    }

    /// Keeps running workers from being stopped for new ones that can't start. `is_shared`: checkpoints are in an object store.
    async fn hold_back_restart(&self, subject: Subject<'_>, is_shared: bool, observed: &mut Observed) -> Result<(), kube::Error> {
        let Subject { job, status, statements, own, .. } = subject;
        let (Target::Revision(revision), Some(text)) = (&observed.target, statements) else { return Ok(()) };
        let is_running = observed.pods.iter().any(|pod| pod.is_running && !pod.is_deleting);
        if !subject.is_wanted() || status.operation.is_some() || !is_running {
            return Ok(());
        }

        let is_due = if (subject.is_deployed(revision) && !wants_restore(job, status)) || observed.is_same_computation {
            subject.is_restart_wanted() || observed.pods.iter().any(|pod| pod.has_stale_secrets)
        } else {
            matches!(&observed.check, Check::Done(reply) if reply.valid) || !needs_check(job, status, revision, &observed.image)
        };

        let input = self.render_input(job, &job.spec, text, revision, &observed.image);
        // With checkpoints in an object store, a lost volume costs nothing.
        let claims = if is_shared { &[] } else { observed.claims.as_slice() };
        let absent = away(status, &observed.replies);
        if is_due && let Some(problem) = self.obstacle(job, status, &input, own, &absent, claims).await? {
            observed.target = Target::Missing(problem);
        }
        Ok(())
    }

    /// Adds how the pods of the manifest's revision differ from it. Of other revisions the spec is not at hand.
    async fn compare_pods(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        revision: &str,
        pods: Vec<(&Pod, &mut PodFacts)>,
        relabels: &mut Vec<Relabel>,
    ) -> Result<(), kube::Error> {
        let digest = if pods.is_empty() { None } else { self.secrets_digest(job, &job.spec).await? };
        for (pod, facts) in pods {
            if facts.is_deleting || pod.annotations().get(REVISION_ANNOTATION).is_none_or(|found| found != revision) {
                continue;
            }
            facts.warnings.extend(pod_changes::warnings(pod, &job.spec, self.current_image(job, status)));
            facts.has_stale_secrets = digest.as_ref().is_some_and(|digest| references::has_stale_secrets(pod, digest, relabels));
        }

        Ok(())
    }

    /// The spec that the pods keep running with because the manifest is refused, if they follow their Secrets.
    async fn spec_behind_refused_change(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        target: &Target,
    ) -> Result<Option<StreamingJobSpec>, kube::Error> {
        let Some(deployed) = status.deployed.as_ref().filter(|_| job.spec.restart_on_secret_change == Some(true)) else {
            return Ok(None);
        };

        let is_refused = match target {
            Target::Revision(revision) => {
                *revision != deployed.revision
                    && status.plan.as_ref().is_some_and(|plan| plan.revision == *revision && !plan.valid)
            }
            Target::Refused(_) => true,
            Target::Missing(_) => false,
        };

        if !is_refused || status.operation.is_some() {
            return Ok(None);
        }

        match self.read_revision(job, &deployed.revision).await {
            Ok((mut spec, _)) => {
                spec.restart_on_secret_change = Some(true);
                Ok(Some(spec))
            }
            Err(ExecuteError::Kube { error, .. }) => Err(*error),
            Err(_) => Ok(None),
        }
    }

    /// Whether the job has finished, and the manifest is another revision with the same statements and settings.
    async fn is_same_computation(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        target: &Target,
        statements: Option<&str>,
    ) -> Result<bool, kube::Error> {
        let is_finished = status.outcome.as_ref().is_some_and(|outcome| outcome.kind == OutcomeKind::Finished);
        let (true, Target::Revision(revision), Some(deployed)) = (is_finished, target, &status.deployed) else {
            return Ok(false);
        };
        if *revision == deployed.revision {
            return Ok(false);
        }

        match self.read_revision(job, &deployed.revision).await {
            Ok((spec, text)) => Ok(spec.config == job.spec.config && statements == Some(text.as_str())),
            Err(ExecuteError::Kube { error, .. }) => Err(*error),
            Err(_) => Ok(false),
        }
    }

    /// [`names::definition`] of the manifest's revision and, unless the status records it, of the deployed one.
    async fn definitions(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        manifest: Option<(&str, &str)>,
    ) -> Result<BTreeMap<String, String>, kube::Error> {
        let mut definitions = BTreeMap::new();
        if job.spec.storage.is_none() {
            return Ok(definitions);
        }

        definitions.extend(manifest.map(|(revision, text)| (revision.to_owned(), names::definition(&job.spec, text))));
        if let Some(revision) = status.deployed.as_ref().map(|deployed| &deployed.revision)
            && !definitions.contains_key(revision)
            && status.workers.checkpointed.as_ref().is_none_or(|record| record.revision != *revision)
        {
            match self.read_revision(job, revision).await {
                Ok((spec, text)) => drop(definitions.insert(revision.clone(), names::definition(&spec, &text))),
                Err(ExecuteError::Kube { error, .. }) => return Err(*error),
                // Whatever starts that revision reports its loss.
                Err(_) => {}
            }
        }

        Ok(definitions)
    }

    /// The image that a job runs, or would.
    pub(crate) fn current_image<'a>(&'a self, job: &'a Job, status: &'a StreamingJobStatus) -> &'a str {
        let deployed = status.deployed.as_ref().map(|deployed| &deployed.image);
        deployed.or(job.spec.image.as_ref()).unwrap_or(&self.options.default_image)
    }

    /// Looks up a worker's pod by name when the label selector misses it. A pod that lost its labels still runs, released by
    /// its StatefulSet; a pod that never belonged to the job is an error. Either way it blocks the name.
    async fn unlabelled_pod(
        &self,
        job: &Job,
        ordinal: u32,
        now: Timestamp,
    ) -> Result<Option<Result<PodFacts, Reason>>, kube::Error> {
        let name = names::pod(&job.name, ordinal);
        let Some(pod) = Api::<Pod>::namespaced(self.client.clone(), &job.namespace).get_opt(&name).await? else {
            return Ok(None);
        };

        let labels = pod.labels();
        let selector = names::selector(&job.name);
        let facts = pod_facts::worker(&pod, now);
        if selector.iter().all(|(key, value)| labels.get(key) == Some(value)) {
            return Ok(Some(Ok(facts))); // created after the pods were listed
        }

        let revision = pod.annotations().get(REVISION_ANNOTATION).and_then(|revision| revision.rsplit_once('-'));
        if revision.is_none_or(|(of, _)| of != job.name) {
            let text = format!("pod {name} already exists and does not belong to this job: delete it, or rename the job");
            return Ok(Some(Err(Reason::new("NameConflict", text))));
        }

        let message = format!(
            "pod {name} has lost the labels {}, so its StatefulSet can neither manage nor replace it: restore the labels, or delete the pod",
            names::selector_text(&job.name)
        );
        let problem = Some(Reason::new("NameConflict", message));
        Ok(Some(Ok(PodFacts { is_ready: false, is_stray: true, problem, ..facts })))
    }

    /// The statements, inline or from the ConfigMaps that the manifest names, with the version of the last one.
    pub(crate) async fn statements(&self, job: &Job) -> Result<Result<(String, Option<StatementsVersion>), Reason>, kube::Error> {
        let maps = Api::<ConfigMap>::namespaced(self.client.clone(), &job.namespace);
        let mut found = std::collections::BTreeMap::new();
        let mut texts = Vec::new();
        let mut version = None;
        for (index, at) in job.spec.sql_config_maps().enumerate() {
            let field = if index < job.spec.sql_include.len() { "spec.sql.include" } else { "spec.sql.configMapKeyRef" };
            // All keys of one ConfigMap must come from the same version of it.
            if let std::collections::btree_map::Entry::Vacant(entry) = found.entry(&at.name) {
                entry.insert(maps.get_opt(&at.name).await?);
            }

            let Some(map) = found[&at.name].clone() else {
                let text = format!("ConfigMap {} ({field}) not found: create it in namespace {}", at.name, job.namespace);
                return Ok(Err(Reason::new("ConfigMapMissing", text)));
            };

            let resource_version = map.metadata.resource_version.clone();
            version =
                resource_version.map(|resource_version| StatementsVersion { config_map: at.name.clone(), resource_version });

            match text_of(map, &format!("{} ({field})", at.name), &at.key) {
                Ok(text) => texts.push(text),
                Err(problem) => return Ok(Err(problem)),
            }
        }

        let Some(own) = job.spec.sql.inline.clone().or_else(|| texts.pop()) else {
            return Ok(Err(Reason::new("ConfigMapMissing", "spec.sql must set inline or configMapKeyRef")));
        };

        Ok(Ok((tiderace_crds::include::join(job.spec.sql_include.iter().zip(texts), &own), version)))
    }

    /// The revision that the manifest asks for, or why there can be none.
    pub(crate) fn target(&self, job: &Job, status: &StreamingJobStatus, statements: &str) -> Target {
        if let Some(text) = invalid(&job.spec) {
            return Target::Refused(Reason::new("PlanInvalid", text));
        }

        let revision = revision(job, status, statements);
        let image = job.spec.image.as_deref().unwrap_or(&self.options.default_image);
        match self.render_input(job, &job.spec, statements, &revision, image).config_map() {
            Ok(_) => Target::Revision(revision),
            Err(error @ crate::controller::render::RenderError::ForbiddenTemplate(_)) => {
                Target::Refused(Reason::new("ForbiddenTemplate", error.to_string()))
            }
            Err(error) => Target::Refused(Reason::new("PlanInvalid", error.to_string())),
        }
    }

    /// The input for rendering the job's objects.
    pub(crate) fn render_input<'a>(
        &'a self,
        job: &'a Job,
        spec: &'a StreamingJobSpec,
        statements: &'a str,
        revision: &'a str,
        image: &'a str,
    ) -> TemplateInput<'a> {
        TemplateInput {
            job: &job.name,
            namespace: &job.namespace,
            uid: &job.uid,
            labels: JobLabels::new(&job.labels, image),
            spec,
            statements,
            revision,
            image,
            image_pull_policy: self.options.image_pull_policy.as_deref(),
            operator_namespace: &self.options.operator_namespace,
            otlp_endpoint: self.options.worker_otlp_endpoint.as_deref(),
            image_pull_secrets: &self.options.image_pull_secrets,
            pod_monitor_labels: &self.options.pod_monitor_labels,
            architecture: self.worker_architecture.as_deref(),
        }
    }

    /// The input for the objects that depend on neither the job's statements nor its revision.
    pub(crate) fn settings_input<'a>(&'a self, job: &'a Job, status: &'a StreamingJobStatus) -> TemplateInput<'a> {
        self.render_input(job, &job.spec, "", "", self.current_image(job, status))
    }

    /// Why the workers that would replace `running` couldn't start with the job's state, if that is known.
    async fn obstacle(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        input: &TemplateInput<'_>,
        running: &[&Pod],
        absent: &[u32],
        claims: &[ClaimFacts],
    ) -> Result<Option<Reason>, kube::Error> {
        let is_mounted = |claim: &&ClaimFacts| {
            let ordinal = names::ordinal_of_claim(&job.name, &claim.name);
            running.iter().any(|pod| names::ordinal(&job.name, &pod.name_any()) == ordinal)
        };
        if let Some((claim, loss)) = claims.iter().filter(is_mounted).find_map(|claim| Some((claim, claim.loss.as_ref()?))) {
            let message = if keeps_copies(&status.workers) {
                format!(
                    "the job is not restarted while the volume claim {} is deleted or lost: delete it and its pod, and the worker \
                     fetches its state from the others",
                    claim.name
                )
            } else {
                format!("{}. The job is not restarted until its pod is deleted", loss.message)
            };
            return Ok(Some(Reason::new(loss.reason, message)));
        }

        if let Some(problem) = self.missing_for_template(job).await? {
            return Ok(Some(problem));
        }

        match self.refusal_of_change(input, running, absent).await {
            Ok(problem) => Ok(problem),
            // The operator's own missing permissions are reported by the action that needs them.
            Err(error) if error.rejection().is_some() => Ok(None),
            Err(ExecuteError::Kube { error, .. }) => Err(*error),
            Err(_) => Ok(None),
        }
    }

    /// Reads events to learn why a pod is waiting, or why the StatefulSet can't create one.
    async fn read_events(
        &self,
        job: &Job,
        count: u32,
        set: Option<&SetFacts>,
        status: &StreamingJobStatus,
        pods: &mut Vec<PodFacts>,
        now: Timestamp,
    ) -> Result<(), kube::Error> {
        let events = Api::<Event>::namespaced(self.client.clone(), &job.namespace);
        let limit = SignedDuration::from_secs(EVENTS_AFTER_SECONDS);
        for pod in pods.iter_mut().filter(|p| !p.is_running && !p.is_deleting && p.problem.is_none() && !p.is_backing_off) {
            if pod.created_at.is_some_and(|at| now.duration_since(at) > limit) && pod.restarts == 0 {
                let of_pod = ListParams::default().fields(&format!("involvedObject.uid={}", pod.uid)).limit(EVENTS_MAX);
                pod.problem =
                    pod_facts::problem_from_events(&format!("the pod {}", pod.name), &events.list(&of_pod).await?.items);
            }
        }

        let waits = status
            .operation
            .as_ref()
            .is_some_and(|o| o.step == tiderace_crds::v1alpha1::Step::Starting && now.duration_since(o.step_at.0) > limit);

        let has_spares = |set: &SetFacts| status.operation.is_none() && set.replicas > count;
        if let Some(set) = set.filter(|set| set.replicas > 0 && waits || has_spares(set))
            && let Some(ordinal) =
                absent(job, if waits { count } else { set.replicas }, pods).into_iter().find(|ordinal| waits || *ordinal >= count)
        {
            let of_set = ListParams::default().fields(&format!("involvedObject.uid={}", set.uid)).limit(EVENTS_MAX);
            let problem =
                pod_facts::problem_from_events(&format!("the StatefulSet {}", job.name), &events.list(&of_set).await?.items);
            if problem.is_some() {
                // A placeholder for the pod that couldn't be created.
                pods.push(PodFacts { name: names::pod(&job.name, ordinal), epoch: status.epoch, problem, ..PodFacts::default() });
            }
        }

        Ok(())
    }

    /// Reads the job's two Secrets. One with another owner is reported instead of read.
    pub(crate) async fn secrets(
        &self,
        job: &Job,
        labels: JobLabels<'_>,
        relabels: &mut Vec<Relabel>,
    ) -> Result<(Secrets, Option<Reason>, bool), kube::Error> {
        let api = Api::<Secret>::namespaced(self.client.clone(), &job.namespace);
        let ca = names::ca_secret(&job.name);
        let worker = names::worker_secret(&job.name);
        let (ca, worker) = join(api.get_opt(&ca), api.get_opt(&worker)).await;
        let ca = ca?;
        let worker = worker?;
        let of_others = |secret: &Option<Secret>| foreign_metadata(&secret.as_ref()?.metadata, "Secret", &job.uid);
        let problem = both(of_others(&ca), of_others(&worker));

        let has_orphans = [&ca, &worker].into_iter().flatten().any(|secret| is_orphan(&secret.metadata));
        let own = |secret: Option<Secret>| secret.filter(|s| foreign_metadata(&s.metadata, "Secret", &job.uid).is_none());
        let ca = own(ca);
        let worker = own(worker);
        relabels.extend([&ca, &worker].into_iter().flatten().filter_map(|s| relabel("v1", "Secret", &s.metadata, labels)));
        Ok(((ca.map(contents), worker.map(contents)), problem, has_orphans))
    }

    /// The claims that the job's workers use, by name: copies and others' volumes may carry the job's labels.
    pub(crate) async fn claims(&self, job: &Job, count: u32) -> Result<Vec<ClaimFacts>, kube::Error> {
        let api = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), &job.namespace);
        let found = api.list(&ListParams::default().labels(&format!("{JOB_LABEL}={}", job.name))).await?;
        let mut claims: Vec<ClaimFacts> = found.items.iter().filter_map(|claim| claim_facts(&job.name, count, claim)).collect();
        for name in (0..count).map(|ordinal| names::claim(&job.name, ordinal)) {
            if !claims.iter().any(|claim| claim.name == name)
                && let Some(unlabelled) = api.get_opt(&name).await?
            {
                claims.extend(claim_facts(&job.name, count, &unlabelled));
            }
        }

        let wanted = job.spec.storage.as_ref().map_or(0, |storage| storage.size.bytes());
        for claim in claims.iter_mut().filter(|claim| claim.must_grow_to(wanted)) {
            if let Some(class) = &claim.class
                && let Some(why) = self.fixed_class(class).await?
            {
                claim.is_fixed = true;
                claim.problem = Some(why);
            }
        }

        Ok(claims)
    }

    /// Why the StorageClass doesn't allow expansion, if it doesn't.
    async fn fixed_class(&self, name: &str) -> Result<Option<String>, kube::Error> {
        match Api::<StorageClass>::all(self.client.clone()).get_opt(name).await {
            Ok(Some(class)) if class.allow_volume_expansion == Some(true) => Ok(None),
            Ok(Some(_)) => Ok(Some(format!("StorageClass {name} does not allow volume expansion; revert storage.size"))),
            Ok(None) => Ok(Some(format!("StorageClass {name} no longer exists; revert storage.size"))),
            // A namespace-scoped operator can't read the class; the API server then rejects the claim's resize instead.
            Err(kube::Error::Api(status)) if status.code == 403 => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// The ordinals below `count` that have no pod.
fn absent(job: &Job, count: u32, pods: &[PodFacts]) -> Vec<u32> {
    (0..count).filter(|ordinal| !pods.iter().any(|pod| names::ordinal(&job.name, &pod.name) == Some(*ordinal))).collect()
}

/// Merges two conflicts.
pub(crate) fn both(one: Option<Reason>, other: Option<Reason>) -> Option<Reason> {
    match (one, other) {
        (Some(one), Some(other)) => Some(Reason::new(one.reason, format!("{}; {}", one.message, other.message))),
        (one, other) => one.or(other),
    }
}

fn not_restricted(field: &str, what: &str) -> String {
    format!("spec.template violates the restricted Pod Security Standard with {field}: {what}")
}

/// The text of a key of a ConfigMap.
fn text_of(map: ConfigMap, name: &str, key: &str) -> Result<String, Reason> {
    if let Some(text) = map.data.and_then(|mut data| data.remove(key)) {
        return Ok(text);
    }

    let text = if map.binary_data.is_some_and(|data| data.contains_key(key)) {
        format!(
            "key {key} of ConfigMap {name} is binary data, not UTF-8 text (PowerShell's > writes UTF-16); \
             save the file as UTF-8 and recreate the ConfigMap"
        )
    } else {
        format!("ConfigMap {name} has no key {key}")
    };
    Err(Reason::new("ConfigMapMissing", text))
}

pub(crate) fn contents(secret: Secret) -> Contents {
    secret.data.unwrap_or_default().into_iter().filter_map(|(key, value)| Some((key, String::from_utf8(value.0).ok()?))).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use k8s_openapi::ByteString;

    use super::*;

    #[test]
    fn statements_that_are_no_utf8_are_told_from_a_missing_key() {
        let map = || ConfigMap {
            data: Some([("a.sql".to_owned(), "SELECT 1".to_owned())].into()),
            binary_data: Some([("b.sql".to_owned(), ByteString(b"\xFF\xFES\0".to_vec()))].into()),
            ..ConfigMap::default()
        };
        assert_eq!(text_of(map(), "statements", "a.sql"), Ok("SELECT 1".to_owned()));

        let message = |key| text_of(map(), "statements", key).err().map(|problem| problem.message).unwrap_or_default();
        assert!(message("b.sql").contains("key b.sql of ConfigMap statements is binary data"));
        assert!(message("c.sql").contains("has no key c.sql"));
    }
}
