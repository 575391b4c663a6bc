//! A job's scheduled snapshots, and the retention of its automatic ones.
//!
//! Nothing is remembered: a scheduled snapshot is named after the time at which it was due, so a repeated pass creates no second one.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kube::ResourceExt;
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams, Preconditions};
use kube::runtime::controller::Action;
use serde_json::json;
use tiderace_crds::v1alpha1::{DeletionPolicy, Phase, SnapshotPhase, StreamingSnapshot};

use crate::controller::context::Context;
use crate::controller::execute::{ExecuteError, at, gone};
use crate::controller::reconcile::{ReconcileError, job_of};
use crate::controller::snapshots::cron::Schedule;
use crate::controller::snapshots::helpers::ensure_leading;
use crate::controller::snapshots::jobs::{create, restorer};
use crate::controller::snapshots::object::{self, Trigger, created_at, has_ended, id_of, phase_of, pin_of, trigger_of};
use crate::model::names::API_VERSION;

/// How many complete snapshots of each trigger are kept, unless the job sets `snapshots.keep`.
const KEEP_DEFAULT: u32 = 3;
/// How many failed snapshots of each trigger are kept, so that their errors can be read.
const FAILED_KEPT: usize = 2;
/// How soon a due snapshot is tried again when the job isn't running, or an expired one when it is being restored.
const RETRY: Duration = Duration::from_secs(30);
/// The longest wait of a job with a schedule or a maximum age.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// Whether the snapshot that was due at `due` is still to be taken. Of several missed ones, only the last is.
fn is_owed(due: Timestamp, job_created_at: Timestamp, snapshots: &[StreamingSnapshot]) -> bool {
    let mut scheduled = snapshots.iter().filter(|snapshot| trigger_of(snapshot) == Some(Trigger::Schedule));
    due >= job_created_at && scheduled.all(|snapshot| has_ended(snapshot) && created_at(snapshot) < due)
}

/// Those of a job's snapshots that retention deletes; never one that a user took. Snapshots of state that a change has replaced are
/// counted apart, so that rescales don't push out the only copy.
fn expired(snapshots: &[StreamingSnapshot], keep: u32, max_age_seconds: Option<u32>, now: Timestamp) -> Vec<&StreamingSnapshot> {
    let is_old = |snapshot| max_age_seconds.is_some_and(|max| now.duration_since(created_at(snapshot)).as_secs() > max.into());
    let mut expired = Vec::new();
    for (trigger, is_replaced) in [(Trigger::Schedule, false), (Trigger::Upgrade, false), (Trigger::Upgrade, true)] {
        for (phase, kept) in [(SnapshotPhase::Complete, keep as usize), (SnapshotPhase::Failed, FAILED_KEPT)] {
            let is_alike = |s: &&StreamingSnapshot| {
                trigger_of(s) == Some(trigger)
                    && pin_of(s).is_some_and(|pin| pin.is_replaced) == is_replaced
                    && phase_of(s) == phase
                    && s.metadata.deletion_timestamp.is_none()
            };

            let mut alike: Vec<_> = snapshots.iter().filter(is_alike).collect();
            alike.sort_by_key(|snapshot| std::cmp::Reverse((created_at(snapshot), snapshot.name_any())));

            // The newest always stays.
            let older = alike.into_iter().enumerate().skip(1);
            expired.extend(older.filter(|(newer, snapshot)| *newer >= kept || is_old(*snapshot)).map(|(_, snapshot)| snapshot));
        }
    }

    expired
}

/// A pass over the snapshots of a job: creates the one that is due, and deletes the expired ones.
pub async fn reconcile_schedule(job: Arc<DynamicObject>, context: Arc<Context>) -> Result<Action, ReconcileError> {
    if !context.leadership.is_held() {
        return Ok(Action::requeue(crate::cluster::election::RETRY));
    }
    let wait = Box::pin(pass(&context, &job.namespace().unwrap_or_default(), &job.name_any())).await?;
    Ok(wait.map_or_else(Action::await_change, Action::requeue))
}

async fn pass(context: &Context, namespace: &str, name: &str) -> Result<Option<Duration>, ExecuteError> {
    let found = context.api(API_VERSION, "StreamingJob", namespace).get_opt(name).await.or_else(at("reading the job"))?;
    let Some(object) = found.filter(|object| object.metadata.deletion_timestamp.is_none()) else { return Ok(None) };
    let Ok((job, status)) = job_of(&object) else { return Ok(None) };

    let settings = job.spec.snapshots.clone().unwrap_or_default();
    let now = context.now();
    let snapshots = object::list(context, &job).await.or_else(at("listing the job's snapshots"))?;
    let mut waits = Vec::from_iter(settings.max_age_seconds.map(|seconds| Duration::from_secs(seconds.into()) / 10 + RETRY));

    // The job's own controller reports an invalid schedule.
    if let Some(schedule) = settings.schedule.as_deref().and_then(|text| Schedule::parse(text).ok()) {
        let (due, next) = schedule.around(now);
        waits.extend(next.map(|next| next.duration_since(now).unsigned_abs()));
        let job_created_at = object.creation_timestamp().map_or(now, |time| time.0);
        match due.filter(|due| is_owed(*due, job_created_at, &snapshots)) {
            Some(due) if status.phase == Some(Phase::Running) => {
                create(context, &job, &format!("{name}-{}", due.strftime("%Y%m%d-%H%M")), Trigger::Schedule, None).await?;
            }
            Some(_) => waits.push(RETRY),
            None => {}
        }
    }

    for snapshot in expired(&snapshots, settings.keep.unwrap_or(KEEP_DEFAULT), settings.max_age_seconds, now) {
        if restorer(context, snapshot).await.or_else(at("reading the jobs that restore a snapshot"))?.is_some() {
            waits.push(RETRY);
            continue;
        }

        ensure_leading(context)?;
        // A job that begins to restore the snapshot changes its version first.
        let mut resource_version = snapshot.resource_version();
        if snapshot.spec.deletion_policy == Some(DeletionPolicy::Retain) {
            let patch =
                json!({"metadata": {"resourceVersion": resource_version, "annotations": {object::EXPIRED_ANNOTATION: "true"}}});
            let marked =
                object::api(context, namespace).patch(&snapshot.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await;
            resource_version = marked.or_else(at(format!("expiring the snapshot {}", snapshot.name_any())))?.resource_version();
            // A retained volume has no owner.
            let claims = context.api("v1", "PersistentVolumeClaim", namespace);
            let claim = id_of(snapshot);
            gone(claims.delete(&claim, &DeleteParams::background()).await.map(drop))
                .or_else(at(format!("deleting the claim {claim}")))?;
        }

        let preconditions = Preconditions { uid: snapshot.uid(), resource_version };
        let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::background() };
        let deleted = object::api(context, namespace).delete(&snapshot.name_any(), &params).await;
        gone(deleted.map(drop)).or_else(at(format!("deleting the snapshot {}", snapshot.name_any())))?;
    }

    Ok(waits.into_iter().min().map(|wait| wait.min(WAIT_MAX)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    /// Named after the hour of 2026-11-21 at which it was created.
    fn snapshot(hour: u32, trigger: &str, phase: &str) -> StreamingSnapshot {
        serde_json::from_value(json!({
            "metadata": {
                "name": hour.to_string(), "creationTimestamp": format!("2026-11-21T{hour:02}:00:00Z"),
                "labels": {"tiderace.dev/trigger": trigger},
            },
            "spec": {"jobRef": {"name": "orders"}}, "status": {"phase": phase},
        }))
        .unwrap()
    }

    #[test]
    fn a_due_snapshot_is_taken_once_and_not_beside_another() {
        let due = at("2026-11-21T12:00:00Z");
        let created = at("2026-11-21T01:00:00Z");
        assert!(is_owed(due, created, &[snapshot(3, "Schedule", "Complete"), snapshot(13, "Upgrade", "Taking")]));
        assert!(!is_owed(due, created, &[snapshot(12, "Schedule", "Failed")]));
        assert!(!is_owed(due, created, &[snapshot(11, "Schedule", "Copying")]));
        assert!(!is_owed(due, at("2026-11-21T12:30:00Z"), &[]));
    }

    #[test]
    fn retention_spares_the_newest_complete_one_and_those_of_users() {
        let all = [
            snapshot(1, "", "Complete"),
            snapshot(2, "Deletion", "Complete"),
            snapshot(3, "Upgrade", "Complete"),
            snapshot(4, "Schedule", "Complete"),
            snapshot(5, "Schedule", "Complete"),
            snapshot(6, "Schedule", "Complete"),
            snapshot(7, "Schedule", "Failed"),
            snapshot(8, "Schedule", "Failed"),
            snapshot(9, "Schedule", "Failed"),
            snapshot(10, "Schedule", "Taking"),
        ];

        let names =
            |keep, age| expired(&all, keep, age, at("2026-11-21T12:00:00Z")).iter().map(|s| s.name_any()).collect::<Vec<_>>();
        assert_eq!(names(3, None), ["7"]);
        assert_eq!(names(2, None), ["4", "7"]);
        assert_eq!(names(3, Some(60)), ["5", "4", "8", "7"]);
    }
}
