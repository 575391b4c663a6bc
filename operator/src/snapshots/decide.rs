//! The next step of a snapshot, as a pure function of the object and of what the pass has learned so far.
//!
//! ```text
//! Pending ─▶ Taking ─▶ Copying (to a volume) ─▶ Complete ─▶ pin released        deleted ─▶ pin released ─▶ data deleted
//!    └─────────┴──────────┴───────────────────▶ Failed   ─▶ pin released
//! ```
//! The status names a pin, a volume or a URI before it exists, and every step can be repeated, so a crash leaks nothing.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use tiderace_crds::admin::snapshots::{SnapshotReply, SnapshotState};
use tiderace_crds::v1alpha1::{DeletionPolicy, SnapshotPhase, SnapshotSource, StreamingSnapshot, StreamingSnapshotStatus};

use super::location::{self, Location};
use crate::controller::decide::problems_text;
use crate::controller::snapshots::helpers::Helper;
use crate::controller::snapshots::object::{self, Trigger, id_of, is_of, phase_of, pin_of, trigger_of};
use crate::model::conditions::{Wanted as WantedCondition, find, transition};
use crate::model::names::FINALIZER;

/// The shortest and the longest wait between polls. In between it is a tenth of the time waited so far.
const POLL: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));
/// How long a deleted snapshot tries to reach the workers in order to release its pin.
const RELEASE_TIME_MAX: SignedDuration = SignedDuration::from_secs(30);
/// How long a deleted snapshot in S3 waits for a restore. That job may be in another namespace, and must not block the deletion of
/// this one.
const RESTORE_TIME_MAX: SignedDuration = SignedDuration::from_secs(600);

/// The job that a snapshot names.
#[derive(Clone, Debug, Default)]
pub(super) struct JobFacts {
    pub uid: String,
    /// The deployed revision and its image; empty before the first start.
    pub revision: String,
    pub image: String,
    pub max_parallelism: u32,
    /// `spec.snapshots.uri`.
    pub uri: Option<String>,
    /// Why worker 0 cannot be called.
    pub obstacle: Option<String>,
    /// Whether the job is running or finished, rather than starting or stopping.
    pub is_settled: bool,
}

/// What worker 0 said.
#[derive(Clone, Debug)]
pub(super) enum Answer {
    Reply(SnapshotReply),
    /// It doesn't know the snapshot, or the route.
    Unknown,
    /// Asking again may help.
    Unavailable(String),
    Refused(String),
}

/// What a pass knows. The optional results are filled in by the steps that produce them.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    pub job: Option<JobFacts>,
    /// A job that is restoring the snapshot. Read only once the snapshot is deleted.
    pub restorer: Option<String>,
    pub answer: Option<Answer>,
    pub copy: Option<Helper>,
    pub disposal: Option<Helper>,
    pub is_released: Option<bool>,
}

/// What to do next.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum SnapshotStep {
    /// Add the finalizer and the job's label.
    Hold,
    /// Write this [`Location`] to its annotation.
    Annotate(String),
    /// Keep the revision's manifest, then write this status.
    Begin(StreamingSnapshotStatus),
    /// Write this status.
    Record(StreamingSnapshotStatus),
    /// Request the snapshot from worker 0.
    Take,
    /// Ask worker 0 about the snapshot without requesting it.
    Read,
    /// Create the volume and the Job that fills it.
    Copy,
    /// Delete that Job, and release the pin.
    Release,
    /// Create the Job that deletes the files in S3.
    Dispose,
    /// Remove the finalizer. `kept` says why data that should have been deleted was not.
    LetGo { kept: Option<String> },
    /// End the pass. Without a duration, until the object changes.
    Wait(Option<Duration>),
}

/// Decides the next step.
pub(super) fn decide(snapshot: &StreamingSnapshot, facts: &Facts, now: Timestamp) -> SnapshotStep {
    let status = snapshot.status.clone().unwrap_or_default();
    let job = facts.job.as_ref().filter(|job| is_of(snapshot, &job.uid));
    let decider = Decider { snapshot, facts, job, status, now };

    let is_held = snapshot.finalizers().iter().any(|finalizer| finalizer == FINALIZER);
    match (&snapshot.metadata.deletion_timestamp, is_held) {
        (Some(_), false) => SnapshotStep::Wait(None),
        (Some(deleted_at), true) => decider.delete(deleted_at.0),
        (None, false) => SnapshotStep::Hold,
        (None, true) => match (location::update(snapshot), phase_of(snapshot)) {
            (Some(text), _) => SnapshotStep::Annotate(text),
            (None, SnapshotPhase::Pending) => match location::recorded(snapshot) {
                Some(location) => decider.recover(location),
                None => decider.begin(),
            },
            (None, SnapshotPhase::Taking) => decider.take(),
            (None, SnapshotPhase::Copying) => decider.copy(),
            (None, _) => decider.release(),
        },
    }
}

struct Decider<'a> {
    snapshot: &'a StreamingSnapshot,
    facts: &'a Facts,
    job: Option<&'a JobFacts>,
    /// The status to be written.
    status: StreamingSnapshotStatus,
    now: Timestamp,
}

impl Decider<'_> {
    /// Gives an object that has lost its status that of its annotation.
    fn recover(mut self, location: Location) -> SnapshotStep {
        let mut status = match location.status {
            Some(saved) => {
                let message = saved_text(&saved);
                let completed_at = saved.completed_at.clone();
                self.status = saved;
                let message = format!("{message}, as this object recorded before it was recreated; the files were not checked");
                let mut status = self.enter(SnapshotPhase::Complete, "Recreated", message);
                status.completed_at = completed_at;
                status
            }
            None => {
                let message = "this object was recreated from a snapshot that was not complete: take another".to_owned();
                self.enter(SnapshotPhase::Failed, "Recreated", message)
            }
        };
        status.holds_pin = false;
        SnapshotStep::Record(status)
    }

    fn begin(mut self) -> SnapshotStep {
        let spec = &self.snapshot.spec;
        let name = &self.snapshot.spec.job_ref.name;
        let Some(job) = self.job else {
            return match trigger_of(self.snapshot) {
                Some(_) => self.job_deleted(),
                None => self.wait("JobMissing", format!("waiting for the StreamingJob {name} to be created")),
            };
        };

        if let Some(obstacle) = &job.obstacle {
            return self.wait("JobNotRunning", format!("waiting for the job {name}: {obstacle}"));
        }
        if !job.is_settled && !matches!(trigger_of(self.snapshot), Some(Trigger::Upgrade | Trigger::Deletion)) {
            return self.wait("JobNotRunning", format!("waiting for the job {name} to run"));
        }

        let id = id_of(self.snapshot);
        let mut source = SnapshotSource::default();
        (source.revision, source.image) =
            pin_of(self.snapshot).map_or_else(|| (job.revision.clone(), job.image.clone()), |pin| (pin.revision, pin.image));
        source.job_uid = job.uid.clone();
        source.max_parallelism = job.max_parallelism;
        source.config_map_name = id.clone();

        let base = spec.uri.as_ref().or(job.uri.as_ref().filter(|_| spec.storage_class_name.is_none()));
        self.status.uri = base.map(|base| format!("{}/{id}", base.trim_end_matches('/')));
        self.status.source = Some(source);
        self.status.copied_by = Some(job.image.clone());
        self.status.holds_pin = true;
        SnapshotStep::Begin(self.enter(SnapshotPhase::Taking, "Taking", "waiting for a checkpoint".to_owned()))
    }

    fn take(mut self) -> SnapshotStep {
        let Some(job) = self.job else { return self.job_deleted() };
        if let Some(obstacle) = &job.obstacle {
            return self.wait("JobNotRunning", format!("waiting for the job: {obstacle}"));
        }

        let may_request = self.may_request(job);
        let reply = match &self.facts.answer {
            None => return if may_request { SnapshotStep::Take } else { SnapshotStep::Read },
            Some(Answer::Reply(reply)) => reply,
            Some(Answer::Unavailable(why)) => return self.wait("WorkerUnavailable", format!("waiting for worker 0: {why}")),
            Some(Answer::Refused(why)) => return self.fail("Refused", format!("the worker refused the snapshot: {why}")),
            Some(Answer::Unknown) if may_request => {
                self.status.uri = None;
                self.status.holds_pin = false;
                return self
                    .fail("WorkerTooOld", format!("the image {} cannot take snapshots: upgrade the job's image", job.image));
            }
            Some(Answer::Unknown) => {
                return self.fail("JobChanged", "the job was changed before the snapshot was taken: take another".to_owned());
            }
        };

        match (reply.state, self.status.uri.is_some()) {
            (SnapshotState::Failed, _) => self.fail("SnapshotFailed", problems_text(reply.error.as_slice())),
            (SnapshotState::Complete, true) => self.complete(Some(reply)),
            (SnapshotState::Pinned, false) => {
                let claim = id_of(self.snapshot);
                let message = copying(&claim);
                self.status.checkpoint = reply.checkpoint;
                self.status.bytes = reply.bytes;
                self.status.claim_name = Some(claim);
                SnapshotStep::Record(self.enter(SnapshotPhase::Copying, "Copying", message))
            }
            _ => self.wait("Taking", reply.message.clone().unwrap_or_else(|| "waiting for a checkpoint".to_owned())),
        }
    }

    /// Whether a request would still get the state of the recorded revision.
    fn may_request(&self, job: &JobFacts) -> bool {
        let is_same = |source: &SnapshotSource| source.revision == job.revision && source.image == job.image;
        pin_of(self.snapshot).is_some() || self.status.source.as_ref().is_some_and(is_same)
    }

    fn copy(self) -> SnapshotStep {
        let problem = match &self.facts.copy {
            None => return SnapshotStep::Copy,
            Some(Helper::Succeeded(message)) => return self.complete(serde_json::from_str(message).ok().as_ref()),
            Some(Helper::Failed(why)) => {
                return self.fail("CopyFailed", format!("cannot copy the snapshot to its volume: {why}"));
            }
            Some(Helper::Running(problem)) => problem,
        };
        let Some(job) = self.job else { return self.job_deleted() };

        // A worker that restarted serves the pin only after it is asked again.
        if self.facts.answer.is_none() && job.obstacle.is_none() && self.may_request(job) {
            return SnapshotStep::Take;
        }

        let message = copying(self.status.claim_name.as_deref().unwrap_or_default());
        let problem = problem.as_ref().or(job.obstacle.as_ref());
        self.wait("Copying", problem.map_or_else(|| message.clone(), |problem| format!("{message}: {problem}")))
    }

    fn release(mut self) -> SnapshotStep {
        // The pin may be the only copy of the state from before an upgrade.
        if phase_of(self.snapshot) == SnapshotPhase::Failed && pin_of(self.snapshot).is_some() {
            return SnapshotStep::Wait(None);
        }

        match (self.status.holds_pin, self.facts.is_released) {
            (false, _) => SnapshotStep::Wait(None),
            (true, None) => SnapshotStep::Release,
            (true, Some(false)) => self.poll(self.status.completed_at.as_ref().map_or(self.now, |at| at.0)),
            (true, Some(true)) => {
                self.status.holds_pin = false;
                SnapshotStep::Record(self.status)
            }
        }
    }

    fn delete(self, deleted_at: Timestamp) -> SnapshotStep {
        let waited = self.now.duration_since(deleted_at);
        let is_expired = self.snapshot.annotations().contains_key(object::EXPIRED_ANNOTATION);
        let is_kept = self.snapshot.spec.deletion_policy == Some(DeletionPolicy::Retain) && !is_expired
            || self.snapshot.finalizers().iter().any(|finalizer| finalizer == "orphan");
        if let Some(job) = &self.facts.restorer {
            if self.status.uri.is_none() || waited < RESTORE_TIME_MAX {
                return self.wait_to_delete(deleted_at, format!("waiting for the job {job} to finish restoring the snapshot"));
            }
            return SnapshotStep::LetGo { kept: (!is_kept).then(|| format!("the job {job} is still restoring it")) };
        }

        match self.facts.is_released {
            None if self.status.holds_pin => return SnapshotStep::Release,
            Some(false) if waited < RELEASE_TIME_MAX => {
                return self.wait_to_delete(deleted_at, "waiting for the workers to release the checkpoint".to_owned());
            }
            _ => {}
        }

        // A volume is owned by the snapshot, so Kubernetes deletes it.
        let Some(uri) = self.status.uri.clone().filter(|_| !is_kept) else { return SnapshotStep::LetGo { kept: None } };
        if location::is_recreated(self.snapshot) {
            return SnapshotStep::LetGo {
                kept: Some("this object was recreated, and the original may still need the files".to_owned()),
            };
        }

        match &self.facts.disposal {
            None => SnapshotStep::Dispose,
            Some(Helper::Succeeded(_)) => SnapshotStep::LetGo { kept: None },
            Some(Helper::Failed(why)) => SnapshotStep::LetGo { kept: Some(why.clone()) },
            Some(Helper::Running(None)) => self.wait_to_delete(deleted_at, format!("deleting {uri}")),
            Some(Helper::Running(Some(problem))) => self.wait_to_delete(deleted_at, format!("deleting {uri}: {problem}")),
        }
    }

    fn complete(mut self, reply: Option<&SnapshotReply>) -> SnapshotStep {
        self.status.checkpoint = reply.and_then(|reply| reply.checkpoint).or(self.status.checkpoint);
        self.status.bytes = reply.and_then(|reply| reply.bytes).or(self.status.bytes);
        let message = saved_text(&self.status);
        SnapshotStep::Record(self.enter(SnapshotPhase::Complete, "Saved", message))
    }

    fn fail(self, reason: &'static str, message: String) -> SnapshotStep {
        SnapshotStep::Record(self.enter(SnapshotPhase::Failed, reason, message))
    }

    fn job_deleted(self) -> SnapshotStep {
        let message = format!("the job {} was deleted before the snapshot was complete", self.snapshot.spec.job_ref.name);
        self.fail("JobDeleted", message)
    }

    /// Stays in the current phase, until the deadline. It is checked last, so that finished work counts after an outage of the
    /// operator.
    fn wait(self, reason: &'static str, message: String) -> SnapshotStep {
        let since = self.status.started_at.as_ref().map_or(self.now, |at| at.0);
        let seconds = self.snapshot.spec.deadline_seconds();
        if self.now.duration_since(since) >= SignedDuration::from_secs(seconds.into()) {
            return self.fail("DeadlineExceeded", format!("not complete within {seconds} s: {message}"));
        }

        let snapshot = self.snapshot;
        let poll = self.poll(since);
        let status = self.enter(phase_of(snapshot), reason, message);
        if snapshot.status.as_ref() == Some(&status) { poll } else { SnapshotStep::Record(status) }
    }

    fn wait_to_delete(mut self, deleted_at: Timestamp, message: String) -> SnapshotStep {
        let wanted = WantedCondition { kind: "Reconciling", status: "True", reason: "Deleting", message };
        let mut conditions = transition(&self.status.conditions, vec![wanted], self.generation(), self.now);
        conditions.splice(..0, find(&self.status.conditions, "Complete").cloned());
        if conditions == self.status.conditions {
            return self.poll(deleted_at);
        }
        self.status.conditions = conditions;
        SnapshotStep::Record(self.status)
    }

    fn poll(&self, since: Timestamp) -> SnapshotStep {
        SnapshotStep::Wait(Some((self.now.duration_since(since).unsigned_abs() / 10).clamp(POLL.0, POLL.1)))
    }

    fn generation(&self) -> i64 {
        self.snapshot.metadata.generation.unwrap_or_default()
    }

    /// The status of a phase, with its conditions.
    fn enter(mut self, phase: SnapshotPhase, reason: &'static str, message: String) -> StreamingSnapshotStatus {
        let condition = |kind, status| WantedCondition { kind, status, reason, message: message.clone() };
        let wanted = match phase {
            SnapshotPhase::Complete => vec![condition("Complete", "True")],
            SnapshotPhase::Failed => vec![condition("Complete", "False"), condition("Stalled", "True")],
            _ => vec![condition("Complete", "False"), condition("Reconciling", "True")],
        };

        self.status.conditions = transition(&self.status.conditions, wanted, self.generation(), self.now);
        self.status.observed_generation = Some(self.generation());
        self.status.phase = Some(phase);
        self.status.holds_pin |= pin_of(self.snapshot).is_some();
        self.status.started_at.get_or_insert(Time(self.now));
        self.status.completed_at = matches!(phase, SnapshotPhase::Complete | SnapshotPhase::Failed).then_some(Time(self.now));
        self.status
    }
}

fn saved_text(status: &StreamingSnapshotStatus) -> String {
    match (&status.uri, &status.claim_name) {
        (Some(uri), _) => format!("saved to {uri}"),
        (None, claim) => format!("saved to the volume claim {}", claim.as_deref().unwrap_or_default()),
    }
}

fn copying(claim: &str) -> String {
    format!("copying the checkpoint to the volume claim {claim}")
}
