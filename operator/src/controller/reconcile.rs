//! One pass over one object: read, decide, act. A running job without watch events has its health polled instead.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::try_join_all;
use jiff::Timestamp;
use kube::api::{DynamicObject, Patch, PatchParams};
use kube::runtime::controller::Action as Requeue;
use kube::{Resource, ResourceExt};
use serde_json::json;
use tiderace_crds::FRESH_START_ANNOTATION;
use tiderace_crds::admin::WorkerState;
use tiderace_crds::v1alpha1::{Rows, StreamingJobSpec, StreamingJobStatus};
use tracing::Instrument;
use tracing::field::Empty;

use crate::controller::autoscale::{self, Reading};
use crate::controller::cache::{HealthPoll, JobKey, StoredStatus};
use crate::controller::context::Context;
use crate::controller::decide::{Action, Decision, EARLY, Event, Job, POLL_EARLY_MS, Target, Worker, after, decide, is_true};
use crate::controller::execute::ExecuteError;
use crate::controller::job_status::{apply_status, read_status, unknown_part, write_conditions};
use crate::model::names;
use crate::model::names::FINALIZER;
use crate::workers::client::{CallError, Progress, progress_of};

/// The longest wait after a pass that failed.
const ERROR_WAIT_MAX: Duration = Duration::from_secs(60);

/// The longest wait after the API server rejected a job's request. It is short, so that the user's fix takes effect quickly.
const REFUSED_WAIT_MAX: Duration = Duration::from_secs(8);

/// How many consecutive passes must fail before a possibly transient error is reported on the job.
const ERRORS_BEFORE_REPORT: u32 = 4;

/// The requeue delay while this process is not the leader.
const NOT_LEADING_WAIT: Duration = crate::cluster::election::RETRY;

/// The timeout of a pass: enough for the planner's timeout plus a few calls that time out.
const PASS_TIME_MAX: Duration = Duration::from_secs(90);

/// The longest wait between polls of a job's health in its first minutes.
const POLL_MAX: Duration = Duration::from_secs(30);

/// Polls of jobs that have run for a while fall on multiples of this, milliseconds: the process wakes once for many of them.
const POLL_GRID_MS: i64 = 1_000;

/// The longest wait between checks of something that no watch reports, and between polls of a long-running job.
const REQUEUE_MAX: Duration = Duration::from_secs(60);

/// How often the jobs that are next in a rollout look for a turn.
const TURN_POLL: Duration = Duration::from_secs(1);

/// The requeue delay for a job that this version cannot read.
const UNREADABLE_WAIT: Duration = Duration::from_secs(300);

/// Why a pass failed.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    /// Reading the cluster's state failed.
    #[error("cannot read the job's objects: {0}")]
    Observe(#[from] Box<kube::Error>),
    /// Executing the decision failed.
    #[error(transparent)]
    Execute(#[from] ExecuteError),
    /// The pass panicked; other jobs are unaffected.
    #[error("internal error in the operator, please report it: {0}")]
    Panicked(String),
    /// The pass timed out and was abandoned, so that it doesn't block others.
    #[error("reconciliation timed out after {} s", PASS_TIME_MAX.as_secs())]
    TooLong,
}

impl ReconcileError {
    fn label(&self) -> &'static str {
        match self {
            Self::Observe(_) => "observe",
            Self::Execute(error) if error.is_conflict() => "conflict",
            Self::Execute(_) => "execute",
            Self::Panicked(_) => "panic",
            Self::TooLong => "timeout",
        }
    }

    /// Whether the API server denied a read that the operator needs.
    fn is_forbidden(&self) -> bool {
        matches!(self, Self::Observe(error) if matches!(&**error, kube::Error::Api(status) if matches!(status.code, 401 | 403)))
    }

    /// The reason and message for a condition, unless the error is reported elsewhere.
    fn unreported(&self, failures: u32) -> Option<(&'static str, String)> {
        match self {
            Self::Panicked(_) => Some(("OperatorFailed", self.to_string())),
            Self::Observe(error) if self.is_forbidden() || failures >= ERRORS_BEFORE_REPORT => {
                Some(("ReadFailed", format!("the operator cannot read the job's objects: {error}")))
            }
            Self::TooLong if failures >= ERRORS_BEFORE_REPORT => Some(("ReadFailed", self.to_string())),
            Self::Observe(_) | Self::Execute(_) | Self::TooLong => None,
        }
    }
}

/// Parses a custom resource into a job and its status. The job has the size that it should run with.
pub(crate) fn job_of(object: &DynamicObject) -> Result<(Job, StreamingJobStatus), String> {
    let mut spec = StreamingJobSpec::from_json(&object.data["spec"]).map_err(|error| error.to_string())?;
    let status = read_status(object);
    spec.replicas = autoscale::size(&spec, &status);

    let job = Job {
        name: object.name_any(),
        namespace: object.namespace().unwrap_or_default(),
        uid: object.uid().unwrap_or_default(),
        labels: object.labels().clone(),
        generation: object.metadata.generation.unwrap_or_default(),
        deleted_at: object.metadata.deletion_timestamp.as_ref().map(|t| t.0),
        is_orphaning: object.finalizers().iter().any(|f| f == "orphan"),
        has_finalizer: object.finalizers().iter().any(|f| f == FINALIZER),
        restart_nonce: object.annotations().get(tiderace_crds::RESTART_ANNOTATION).cloned(),
        spec,
    };
    Ok((job, status))
}

/// A pass over a job.
pub async fn reconcile_job(trigger: Arc<DynamicObject>, context: Arc<Context>) -> Result<Requeue, ReconcileError> {
    look_after(&trigger, &context).await.map(|wait| wait.map_or_else(Requeue::await_change, Requeue::requeue))
}

/// Polls a running job's health or runs a full pass. Returns the requeue delay, or `None` to wait for a change.
pub async fn look_after(trigger: &DynamicObject, context: &Context) -> Result<Option<Duration>, ReconcileError> {
    let key = (trigger.namespace().unwrap_or_default(), trigger.name_any());
    let start = Instant::now();
    context.metrics.begin();

    let result = match poll_health(&key, &trigger.uid().unwrap_or_default(), context).await {
        // Health polls are too frequent to be worth tracing.
        Some(wait) => Ok(Some(wait)),
        None => {
            let span = tracing::info_span!(
                "reconcile",
                job = %key.1,
                namespace = %key.0,
                generation = Empty,
                phase = Empty,
                operation = Empty,
                operation_id = Empty,
                step = Empty,
                error = Empty,
            );

            // Allocate the future only once a permit is held, since thousands may be waiting.
            let pass = async { Box::pin(guarded_pass(trigger, context)).await };
            let result = context.permits.work(context.cache.watches.is_urgent(&key), pass).instrument(span.clone()).await;
            if let Err(error) = &result {
                span.record("error", tracing::field::display(error));
            }
            result
        }
    };

    context.metrics.end("StreamingJob", start.elapsed().as_secs_f64(), result.as_ref().err().map(ReconcileError::label));
    result
}

/// Runs a pass with a timeout, catches panics and reports failures.
async fn guarded_pass(trigger: &DynamicObject, context: &Context) -> Result<Option<Duration>, ReconcileError> {
    let result = match tokio::time::timeout(PASS_TIME_MAX, AssertUnwindSafe(pass(trigger, context)).catch_unwind()).await {
        Ok(Ok(result)) => result,
        Ok(Err(cause)) => Err(ReconcileError::Panicked(panic_text(cause.as_ref()))),
        Err(_) => Err(ReconcileError::TooLong),
    };

    let failures = context.cache.passes.errors(&trigger.uid().unwrap_or_default()) + 1;
    if let Err(error) = &result
        && let Some((reason, message)) = error.unreported(failures)
        && let Err(write_error) = report_failure(trigger, context, reason, &message).await
    {
        tracing::warn!(error = %write_error, job = %trigger.name_any(), "cannot report the failure in the job's conditions");
    }

    result
}

/// The message of a panic. Panics leave shared state consistent, since locks are held only for a statement or two.
fn panic_text(cause: &(dyn std::any::Any + Send)) -> String {
    let text = cause.downcast_ref::<&str>().copied().map(ToOwned::to_owned).or_else(|| cause.downcast_ref::<String>().cloned());
    text.unwrap_or_else(|| "panic without a message".to_owned())
}

/// Checks that an idle job's worker is still running, without reading from the API server. Returns `None` if a full pass is
/// needed.
async fn poll_health(key: &JobKey, uid: &str, context: &Context) -> Option<Duration> {
    if !context.leadership.is_held() || context.turns.is_due(key, context.rollout_settings.max_concurrent) {
        return None;
    }

    let poll = context.cache.watches.idle(key)?;
    let calls: Vec<_> = poll.workers.iter().map(|at| context.worker_api().notices_version(*at)).collect();
    let version =
        try_join_all(calls).await.ok()?.into_iter().try_fold(0, |sum: u64, version| Some(sum.wrapping_add(version?)))?;
    if version != poll.notices_version || poll.deadline.is_some_and(|deadline| context.now() >= deadline) {
        return None;
    }

    let autoscale = context.cache.watches.autoscale_status(key);
    if let Some(autoscale) = &autoscale
        && context.poll_autoscale(uid, autoscale, &poll.workers).await
    {
        return None;
    }

    if let Some(stored) = context.cache.watches.due_progress(key) {
        write_progress(key, context, &poll, stored).await;
    }

    let wait = until_turn(context, key, until_next_poll(&poll, context.now()));
    Some(if autoscale.is_some() { wait.min(context.reading_interval(uid)) } else { wait })
}

/// No watch tells a job that another one's turn in a rollout has ended.
fn until_turn(context: &Context, key: &JobKey, wait: Duration) -> Duration {
    if context.turns.is_next(key) { wait.min(TURN_POLL) } else { wait }
}

/// The longer a job has run, the less it matters how soon its end is seen.
fn until_next_poll(poll: &HealthPoll, now: Timestamp) -> Duration {
    let age = Duration::try_from(now.duration_since(poll.early_until).saturating_add(EARLY)).unwrap_or_default();
    let wait = (age / 4).clamp(Duration::from_millis(POLL_EARLY_MS), POLL_MAX).max((age / 20).min(REQUEUE_MAX));
    let due_ms = now.as_millisecond().saturating_add(i64::try_from(wait.as_millis()).unwrap_or(0));
    let past_grid = Duration::from_millis(due_ms.rem_euclid(POLL_GRID_MS).unsigned_abs());
    let wait = if wait >= POLL_MAX / 3 { wait - past_grid } else { wait };
    poll.deadline.map_or(wait, |deadline| wait.min(until(deadline, now)))
}

fn until(at: Timestamp, now: Timestamp) -> Duration {
    Duration::try_from(at.duration_since(now)).unwrap_or_default()
}

/// Each worker's progress, and their metrics if the client can fetch them.
async fn measure(context: &Context, poll: &HealthPoll) -> Result<(Vec<Progress>, Option<Reading>), CallError> {
    let calls: Vec<_> = poll.workers.iter().map(|at| context.worker_api().metrics(*at)).collect();
    let Some(pages) = try_join_all(calls).await?.into_iter().collect::<Option<Vec<String>>>() else {
        let calls: Vec<_> = poll.workers.iter().map(|at| context.worker_api().progress(*at)).collect();
        return Ok((try_join_all(calls).await?, None));
    };
    let progress: Option<Vec<Progress>> = pages.iter().map(|page| progress_of(page)).collect();
    let progress = progress.ok_or_else(|| CallError::Unreachable("a worker reports no job metrics".to_owned()))?;
    Ok((progress, Some(Reading::of(&pages))))
}

/// Updates the progress in the job's stored status.
async fn write_progress(key: &JobKey, context: &Context, poll: &HealthPoll, stored: StoredStatus) {
    let Ok((progress, reading)) = measure(context, poll).await else { return };
    let sum = |count: fn(&Rows) -> u64| progress.iter().map(|one| count(&one.rows)).fold(0, u64::saturating_add);
    let rows = Rows { read: sum(|rows| rows.read), written: sum(|rows| rows.written), dropped: sum(|rows| rows.dropped) };
    let lag = progress.iter().filter_map(|one| one.lag).max_by_key(|lag| lag.seconds);
    context.metrics.set_lag([&key.0, &key.1], lag);

    let mut status = stored.status.clone();
    status.rows = Some(rows);
    status.lag = lag;

    if let Some(reading) = reading {
        status.state.last_checkpoint = reading.last_checkpoint().or(status.state.last_checkpoint);
        context.update_sizing(&stored.uid, reading, &mut status);
    }

    if status == stored.status || !context.leadership.is_held() {
        return;
    }

    match apply_status(key, context, &stored, &status).await {
        Ok(Some(version)) => {
            context.cache.watches.set_stored_status(key, Some(StoredStatus { version: Some(version), status, ..stored }))
        }
        // The job has been modified since, so a full pass is needed.
        Ok(None) => context.cache.watches.mark_changed(key.clone()),
        Err(error) => {
            tracing::debug!(%error, job = %key.1, namespace = %key.0, "cannot update the row counts in the status");
            context.cache.watches.mark_changed(key.clone());
        }
    }
}

/// Gives `status` the figures of `before` that change all the time.
fn keep_progress(before: &StreamingJobStatus, status: &mut StreamingJobStatus) {
    status.rows = before.rows;
    status.lag = before.lag;
    status.state.last_checkpoint.clone_from(&before.state.last_checkpoint);
    if let (Some(before), Some(now)) = (&before.autoscale, &mut status.autoscale)
        && autoscale::step::differs_only_in_figures(before, now)
    {
        now.clone_from(before);
    }
}

/// Whether two statuses differ only in progress.
fn differs_only_in_progress(before: &StreamingJobStatus, now: &StreamingJobStatus) -> bool {
    let mut rest = now.clone();
    keep_progress(before, &mut rest);
    before.rows.is_some() && before != now && *before == rest
}

async fn pass(trigger: &DynamicObject, context: &Context) -> Result<Option<Duration>, ReconcileError> {
    if !context.leadership.is_held() {
        // The Lease wasn't renewed in time: either the next renewal succeeds or the process exits. This is not a job failure.
        return Ok(Some(NOT_LEADING_WAIT));
    }

    let key = (trigger.namespace().unwrap_or_default(), trigger.name_any());
    let known = trigger.uid().unwrap_or_default();
    let changes = context.cache.begin_pass(&key, &known);

    // The trigger comes from a cache that may be behind our own last write.
    let api = context.api(names::API_VERSION, "StreamingJob", &key.0);
    let Some(object) = api.get_opt(&key.1).await.map_err(Box::new)? else {
        context.forget_job(&key, &known);
        return Ok(None);
    };

    let uid = object.uid().unwrap_or_default();
    forget_if_recreated(context, &known, &uid);

    // A deletion goes ahead regardless: the finalizer would otherwise hold the job forever.
    if let Some(part) = unknown_part(&object).filter(|_| object.metadata.deletion_timestamp.is_none()) {
        return Ok(Some(report_too_new(context, &object, &part).await));
    }

    let (job, before, refusal) = match job_of(&object) {
        Ok((job, status)) => (job, status, None),
        Err(error) => match context.with_running_amounts(&object).await.map_err(Box::new)? {
            Some((job, status, refusal)) => (job, status, Some(refusal)),
            None => return report_unreadable(context, &object, &error).await,
        },
    };
    if job.deleted_at.is_some() && !job.has_finalizer {
        context.forget_job(&key, &uid);
        return Ok(None);
    }

    // Register the ConfigMaps before reading them, so that no later change is missed.
    context.cache.watches.follow_config_maps(&key, job.spec.sql_config_maps().map(|at| at.name.as_str()));
    let fresh_start = object.annotations().get(FRESH_START_ANNOTATION).cloned();
    context.turns.note(&job, &before);
    let resolved = context.resolve(&job, &before).await.map_err(Box::new)?;
    let job = resolved.job.clone();
    let observing = context.observe_job(resolved, refusal, &before, fresh_start);
    let mut observation = observing.instrument(tracing::info_span!("observe")).await.map_err(Box::new)?;
    let replicas = object.data["spec"]["replicas"].as_u64().and_then(|replicas| replicas.try_into().ok()).unwrap_or(1);
    observation.observed.autoscale = context.observe_autoscale(&job, &before, &observation, replicas).await;

    let mut decision = decide(&job, &before, &observation.observed, context.now());
    context.metrics.update_job(&job, &decision.status);
    context.metrics.set_last_snapshot([&job.namespace, &job.name], observation.observed.change.snapshots.health.last_complete);
    record_span(&job, &before, &decision.status);

    if differs_only_in_progress(&before, &decision.status) && !context.cache.watches.may_write_progress(&key) {
        keep_progress(&before, &mut decision.status);
    }

    let is_written = decision.status != before;
    if is_written {
        context.cache.watches.mark_progress_written(&key);
    }

    if is_written || !decision.actions.is_empty() {
        context.cache.watches.mark_active(&key);
    }

    let span = tracing::info_span!("execute", actions = decision.actions.len());
    let result = context.execute_decision(&job, &object, &before, &observation, &decision).instrument(span).await;
    let mut is_resolved = false;
    match &result {
        Ok(()) if decision.actions.contains(&Action::RemoveFinalizer) => {
            context.forget_job(&key, &uid);
            return Ok(None);
        }
        Ok(()) => {
            // Every pass retries a rejected action, so success clears the failure. The status was written before that, though.
            if observation.observed.failure.is_some() {
                context.cache.passes.set_failure(&uid, None);
                is_resolved = true;
            }
            context.cache.passes.clear_errors(&uid);
        }
        Err(ExecuteError::NotLeading) => return Ok(Some(NOT_LEADING_WAIT)),
        Err(error) if error.is_conflict() => {
            tracing::debug!(%error, "write conflict; retrying");
            return Ok(Some(Duration::from_millis(100)));
        }
        Err(error) => note_failure(context, &uid, error),
    }

    result?;
    context.turns.note(&job, &decision.status);
    let deployed = decision.status.deployed.as_ref();
    let deadline = job.spec.active_deadline_seconds.and_then(|limit| Some(after(deployed?.started_at.0, i64::from(limit))));
    if decision.actions.is_empty()
        && decision.state_actions.is_empty()
        && decision.status.operation.is_none()
        && decision.only_polls
        && is_true(&decision.status.conditions, "Ready")
        && let Worker::Status(reported) = &observation.observed.worker
        && reported.state == WorkerState::Running
    {
        let early_until = deployed.map_or(Timestamp::MIN, |deployed| after(deployed.at.0, EARLY.as_secs()));
        let statements = observation.statements_version.clone();
        let workers = observation.targets.iter().map(|target| target.address).collect();
        let poll = HealthPoll { workers, notices_version: reported.notices_version, early_until, statements, deadline };
        context.cache.watches.set_idle(&key, changes, poll, context.options.whole_pass_interval);
        let version = object.resource_version().filter(|_| !is_written);
        let stored = StoredStatus { uid: uid.clone(), version, status: decision.status.clone() };
        context.cache.watches.set_stored_status(&key, Some(stored));
    }

    if is_resolved || decision.actions.contains(&Action::StartCheck) && context.cache.passes.has_check(&uid) {
        // Requeue at once: the status still shows a resolved failure, or a plan check finished synchronously. No watch reports
        // either.
        return Ok(Some(Duration::from_millis(50)));
    }

    Ok(Some(next_wait(context, &key, &job, &decision, &observation.observed.target, deadline)))
}

/// Drops what is known of a job that another has replaced under the same name.
fn forget_if_recreated(context: &Context, known_uid: &str, uid: &str) {
    if uid != known_uid {
        context.cache.passes.remove(known_uid);
        context.monitor.forget(known_uid);
        context.metrics.forget(known_uid);
    }
}

fn note_failure(context: &Context, uid: &str, error: &ExecuteError) {
    if error.is_namespace_terminating() {
        context.cache.passes.set_terminating(uid);
    }
    if let Some(problem) = error.rejection() {
        context.cache.passes.set_failure(uid, Some(problem));
    }
}

/// How long to wait for the next pass, unless a watch reports a change first.
fn next_wait(
    context: &Context,
    key: &JobKey,
    job: &Job,
    decision: &Decision,
    target: &Target,
    deadline: Option<Timestamp>,
) -> Duration {
    let mut wait = Duration::from_millis(decision.requeue_ms.max(50));
    let waits_for_others = decision.only_polls || matches!(target, Target::Missing(_));
    if waits_for_others && decision.status.operation.is_none() {
        // Back off while nothing happens: a thousand jobs on lost nodes must not poll every second.
        wait = wait.max((context.cache.watches.inactive_for(key) / 2).min(REQUEUE_MAX));
        wait = deadline.map_or(wait, |deadline| wait.min(until(deadline, context.now()).max(Duration::from_millis(50))));
    }

    if job.spec.autoscale.is_some() && is_true(&decision.status.conditions, "Running") {
        wait = wait.min(context.reading_interval(&job.uid));
    }

    until_turn(context, key, wait)
}

/// Records in the pass's span the operation that it begins, continues or ends.
fn record_span(job: &Job, before: &StreamingJobStatus, now: &StreamingJobStatus) {
    let span = tracing::Span::current();
    span.record("generation", job.generation);
    if let Some(phase) = now.phase {
        span.record("phase", tracing::field::debug(phase));
    }

    if let Some(operation) = now.operation.as_ref().or(before.operation.as_ref()) {
        span.record("operation", tracing::field::debug(operation.kind));
        span.record("operation_id", &operation.id);
        span.record("step", tracing::field::debug(operation.step));
    }
}

/// Reports a job whose status a newer operator wrote, without changing it; returns when to look again.
async fn report_too_new(context: &Context, object: &DynamicObject, part: &str) -> Duration {
    let message = format!(
        "{part}, which this version of the operator does not support, so it does not manage the job: upgrade the operator"
    );
    match job_of(object) {
        Ok((job, _)) => context.events().publish(&job, &Event { is_warning: true, reason: "StatusTooNew", message }).await,
        Err(_) => tracing::warn!("{message}"),
    }
    UNREADABLE_WAIT
}

/// Reports a custom resource that the API server accepted but this operator can't parse: it is from a newer version, or has a
/// value that no rule rejects.
async fn report_unreadable(context: &Context, object: &DynamicObject, error: &str) -> Result<Option<Duration>, ReconcileError> {
    let name = object.name_any();
    let namespace = object.namespace().unwrap_or_default();
    if object.metadata.deletion_timestamp.is_some() {
        // Anything that ran is owned by the job and is deleted with it.
        let api = context.api(names::API_VERSION, "StreamingJob", &namespace);
        let left: Vec<_> = object.finalizers().iter().filter(|f| *f != FINALIZER).collect();
        let patch = json!({"metadata": {"finalizers": left, "resourceVersion": object.resource_version()}});
        api.patch_metadata(&name, &PatchParams::default(), &Patch::Merge(&patch)).await.map_err(Box::new)?;
        return Ok(None);
    }

    let message = format!("this version of the operator cannot parse the spec: {error}");
    let conditions = [("Ready", "False"), ("Stalled", "True"), ("PlanValid", "False")];
    write_conditions(context, object, &conditions, "InvalidSpec", &message).await.map_err(Box::new)?;
    Ok(Some(UNREADABLE_WAIT))
}

/// Reports a pass that failed before deciding anything: the status is kept, but readiness becomes unknown.
async fn report_failure(trigger: &DynamicObject, context: &Context, reason: &str, message: &str) -> Result<(), kube::Error> {
    if !context.leadership.is_held() {
        return Ok(());
    }

    let api = context.api(names::API_VERSION, "StreamingJob", &trigger.namespace().unwrap_or_default());
    let Some(object) = api.get_opt(&trigger.name_any()).await? else { return Ok(()) };
    if object.metadata.deletion_timestamp.is_some() && !object.finalizers().iter().any(|f| f == FINALIZER) {
        return Ok(());
    }

    let written = write_conditions(context, &object, &[("Ready", "Unknown"), ("Stalled", "True")], reason, message).await?;
    if let Ok((job, status)) = job_of(&written) {
        context.metrics.update_job(&job, &status);
    }

    Ok(())
}

/// When to try again after a pass that failed: 1 s, doubled with each failure in a row.
#[expect(clippy::needless_pass_by_value, reason = "the controller's signature")]
pub fn after_error(object: Arc<DynamicObject>, error: &ReconcileError, context: Arc<Context>) -> Requeue {
    let failures = context.cache.passes.count_error(&object.meta().uid.clone().unwrap_or_default());
    let wait = Duration::from_secs(1) * (1 << failures.saturating_sub(1).min(9));
    tracing::warn!(job = %object.name_any(), namespace = %object.namespace().unwrap_or_default(), %error, failures, "reconciliation failed");
    let is_refused = error.is_forbidden() || matches!(error, ReconcileError::Execute(error) if error.rejection().is_some());
    Requeue::requeue(wait.min(if is_refused { REFUSED_WAIT_MAX } else { ERROR_WAIT_MAX }))
}
