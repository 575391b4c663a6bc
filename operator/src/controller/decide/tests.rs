#![allow(clippy::unwrap_used, reason = "tests")]
//! Table tests, and a simulated cluster in which decisions are carried out, delayed, repeated and cut off at random.

mod workers;
mod world;

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;
use serde_json::{Value, json};
use tiderace_crds::admin::WorkerState;
use tiderace_crds::admin::v1::PlanCheckReply;
use tiderace_crds::v1alpha1::{OperationKind, Phase, Step};

use super::*;
use world::{PodFate, World, running};

// === the life of a job

#[test]
fn a_job_is_checked_then_started() {
    let mut world = World::new(json!({}));
    world.pass(usize::MAX);
    assert!(world.job.has_finalizer && world.status.conditions.is_empty(), "the finalizer comes before anything is owned");

    world.pass(usize::MAX);
    assert_eq!(world.condition("Reconciling"), ("True".into(), "Validating".into()));
    assert!(world.set.is_none(), "nothing is started before the plan is known");

    world.settle_for(20);
    world.expect(Phase::Running, "True", "Running");

    let deployed = world.status.deployed.clone().unwrap();
    assert_eq!(
        (deployed.epoch, deployed.revision.as_str(), deployed.suspended, deployed.was_ready),
        (1, "orders-a", false, true)
    );
    assert_eq!(world.status.rows.unwrap().read, 10);
    assert_eq!(world.status.lag.unwrap().seconds, 2);
    assert_eq!(world.condition("Running").0, "True");
    assert_eq!(world.condition("PlanValid"), ("True".into(), "Planned".into()));
    assert_eq!((world.event_count("Deploying"), world.event_count("Running")), (1, 1));
}

#[test]
fn a_steady_job_is_left_alone() {
    let mut world = running(json!({}));
    world.settings_current = true;
    let log = world.log.len();
    let status = world.status.clone();
    world.settle_for(100);
    assert_eq!(world.log.len(), log, "{:?}", &world.log[log..]);
    assert_eq!(world.status, status);
    assert_eq!(world.decide().requeue_ms, POLL_MS);
}

/// No watch reports a Secret that the user creates later, so a job waiting for one needs full passes, even just after its start.
#[test]
fn a_young_job_whose_change_waits_for_something_is_more_than_polled() {
    let mut world = running(json!({}));
    world.settings_current = true;
    world.settle_for(2);

    let young = world.decide();
    assert!(young.only_polls && young.requeue_ms == POLL_EARLY_MS, "{young:?}");

    let mut changed = world.observed();
    changed.target = Target::Missing(Reason::new("SecretMissing", "the Secret kafka is not there"));
    let waits = decide(&world.job, &world.status, &changed, world.now);
    assert!(!waits.only_polls && waits.requeue_ms == POLL_EARLY_MS, "{waits:?}");

    changed.target = Target::Revision("orders-b".into());
    changed.check = Check::Running(Some(Reason::new("ImagePull", "no such image")));
    assert!(!decide(&world.job, &world.status, &changed, world.now).only_polls);
}

#[test]
fn a_job_that_is_created_suspended_has_no_worker() {
    let mut world = World::new(json!({"state": "Suspended"}));
    world.settle();
    world.expect(Phase::Suspended, "True", "Suspended");
    assert!(world.set.is_none());
    world.change(json!({"state": "Running"}));
    world.settle();
    world.expect(Phase::Running, "True", "Running");
}

#[test]
fn suspend_and_resume_is_a_new_epoch_of_the_same_revision() {
    let mut world = running(json!({}));
    world.change(json!({"state": "Suspended"}));
    world.pass(usize::MAX);
    assert!(world.log.iter().any(|a| a.contains("StopWorker")), "it drains first");

    world.settle();
    world.expect(Phase::Suspended, "True", "Suspended");
    assert!(world.pods.is_empty() && world.set.is_some());
    assert_eq!(world.condition("Running"), ("False".into(), "Suspended".into()));

    world.change(json!({"state": "Running"}));
    world.settle();
    world.expect(Phase::Running, "True", "Running");
    assert_eq!(world.status.deployed.as_ref().unwrap().epoch, 2);
    assert_eq!(world.event_count("Resumed"), 1);
}

#[test]
fn a_changed_job_replaces_the_old_one() {
    let mut world = running(json!({}));
    world.revise("orders-b");
    world.settle();
    world.expect(Phase::Running, "True", "Running");
    let deployed = world.status.deployed.as_ref().unwrap();
    assert_eq!((deployed.revision.as_str(), deployed.epoch), ("orders-b", 2));
    assert_eq!(world.event_count("SpecChanged"), 1);
}

#[test]
fn a_bad_change_leaves_the_old_job_running() {
    let mut world = running(json!({}));
    let pod = world.pods[0].uid.clone();
    world.plan_is_good = false;
    world.revise("orders-bad");
    world.settle();
    world.expect(Phase::Running, "False", "PlanInvalid");
    assert_eq!(world.condition("Stalled"), ("True".into(), "PlanInvalid".into()));
    assert_eq!(world.condition("Running").0, "True");
    assert_eq!(world.condition("PlanValid").0, "False");

    let message = &super::find(&world.status.conditions, "PlanValid").unwrap().message;
    assert!(message.contains("TR-1002 (line 2, column 8): no column nope"), "{message}");
    assert_eq!(world.pods[0].uid, pod);
    assert_eq!(world.event_count("PlanInvalid"), 1, "once, not with every pass");

    // Reverting to the running revision restarts nothing. Then apply a valid change.
    world.revise("orders-a");
    world.settle();
    world.expect(Phase::Running, "True", "Running");
    assert_eq!(world.pods[0].uid, pod);

    world.plan_is_good = true;
    world.revise("orders-c");
    world.settle();
    world.expect(Phase::Running, "True", "Running");
    assert_ne!(world.pods[0].uid, pod);
}

#[test]
fn what_is_not_available_is_refused() {
    let mut world = World::new(json!({"replicas": 3}));
    world.settle();
    world.expect(Phase::Failed, "False", "PlanInvalid");
    assert!(world.set.is_none());
    world.change(json!({"replicas": 1}));
    world.settle();
    world.expect(Phase::Running, "True", "Running");
}

#[test]
fn a_change_during_a_change_goes_to_the_newest() {
    let mut world = running(json!({}));
    world.new_pods = PodFate::Unschedulable;
    world.revise("orders-b");
    world.settle_for(30);
    world.expect(Phase::Upgrading, "False", "PodUnschedulable");

    world.new_pods = PodFate::Run;
    world.revise("orders-c");
    world.settle();
    world.expect(Phase::Running, "True", "Running");

    let deployed = world.status.deployed.as_ref().unwrap();
    assert_eq!((deployed.revision.as_str(), deployed.epoch), ("orders-c", 3));
}

/// By the time that the old worker has drained, the manifest may hold something that can't be run.
#[test]
fn a_good_change_goes_on_when_a_bad_one_follows() {
    let mut world = running(json!({}));
    world.revise("orders-b");

    while world.status.operation.is_none() {
        world.pass(usize::MAX);
        world.live();
    }

    world.plan_is_good = false;
    world.revise("orders-bad");
    world.settle();
    world.expect(Phase::Running, "False", "PlanInvalid");
    assert_eq!(world.status.deployed.as_ref().unwrap().revision, "orders-b");
    assert!(world.pods[0].is_ready);
}

/// The running revision's ConfigMap was deleted, and the manifest has changed since.
#[test]
fn what_could_not_be_started_again_is_not_stopped() {
    let mut world = running(json!({}));
    let pod = world.pods[0].uid.clone();
    world.plan_is_good = false;
    world.revise("orders-bad");
    world.settle_for(5);
    world.stored.clear();

    world.job.restart_nonce = Some("now".into());
    world.settle_for(30);
    assert_eq!(world.pods[0].uid, pod);
    assert_eq!(world.condition("Running").0, "True");
}

#[test]
fn a_change_that_does_not_come_up_is_rolled_back_where_asked() {
    let mut world = running(json!({"upgrade": {"progressDeadlineSeconds": 60, "rollback": "Automatic"}}));
    world.new_pods = PodFate::Unschedulable;
    world.revise("orders-b");
    world.settle_for(65);
    world.new_pods = PodFate::Run;

    world.settle();
    world.expect(Phase::Running, "False", "RolledBack");
    assert_eq!(world.condition("Running").0, "True");
    assert_eq!(world.status.deployed.as_ref().unwrap().revision, "orders-a");
    assert_eq!((world.event_count("RollbackStarted"), world.event_count("RollbackCompleted")), (1, 1));

    world.settle();
    assert_eq!(world.status.deployed.as_ref().unwrap().epoch, 3, "it is not tried again by itself");

    world.revise("orders-c");
    world.settle();
    world.expect(Phase::Running, "True", "Running");
}

#[test]
fn without_rollback_a_change_is_tried_on_and_says_so() {
    let mut world = running(json!({"upgrade": {"progressDeadlineSeconds": 60}}));
    world.new_pods = PodFate::Run;
    world.worker_answers = true;
    world.revise("orders-b");

    // Pods that are never ready, without a visible cause.
    for _ in 0..100 {
        world.pass(usize::MAX);
        world.live();
        for pod in &mut world.pods {
            if pod.epoch == 2 {
                pod.is_ready = false;
            }
        }
    }

    world.expect(Phase::Upgrading, "False", "ProgressDeadlineExceeded");
    world.settle();
    world.expect(Phase::Running, "True", "Running");
}

/// Readiness proves nothing: the worker keeps failing at its fiftieth row.
#[test]
fn a_change_that_is_ready_and_fails_is_rolled_back_where_asked() {
    for checkpoints in [None, Some(0)] {
        let mut world = running(json!({"upgrade": {"progressDeadlineSeconds": 30, "rollback": "Automatic"}}));
        world.checkpoints = checkpoints;
        world.revise("orders-b");

        for second in 0..120 {
            world.pass(usize::MAX);
            world.live();
            let fails = world.status.deployed.as_ref().is_some_and(|d| d.revision == "orders-b") && second % 8 == 7;
            for pod in world.pods.iter_mut().filter(|pod| fails && pod.is_running) {
                pod.restarts += 1;
                pod.last_end = Some("exit 3: TR-2002: division by zero".into());
            }
        }

        world.expect(Phase::Running, "False", "RolledBack");
        assert_eq!(world.status.deployed.as_ref().unwrap().revision, "orders-a");
        let message = &super::find(&world.status.conditions, "Stalled").unwrap().message;
        assert!(message.contains("TR-2002"), "{message}");
    }
}

/// A checkpoint or a minute of running proves a change; later failures are ordinary ones.
#[test]
fn a_change_that_has_run_stays() {
    for (checkpoints, seconds) in [(Some(1), 5), (None, 70)] {
        let mut world = running(json!({"upgrade": {"progressDeadlineSeconds": 10, "rollback": "Automatic"}}));
        world.checkpoints = checkpoints;
        world.revise("orders-b");
        world.settle_for(10 + seconds);
        world.pods[0].restarts = 1;
        world.settle_for(30);
        world.expect(Phase::Running, "True", "Running");

        let status = &world.status;
        assert_eq!(
            (status.deployed.as_ref().unwrap().revision.as_str(), status.stable_revision.as_deref()),
            ("orders-b", Some("orders-b"))
        );
    }
}

/// The previous revision may fail to start too; a corrected manifest doesn't wait for it.
#[test]
fn a_newer_manifest_wins_over_a_rollback() {
    let mut world = running(json!({"upgrade": {"progressDeadlineSeconds": 30, "rollback": "Automatic"}}));
    world.new_pods = PodFate::Unschedulable;
    world.revise("orders-b");
    world.settle_for(60);
    assert_eq!(world.status.operation.as_ref().unwrap().kind, OperationKind::Rollback);

    world.revise("orders-c");
    world.settle_for(10);
    assert_eq!(world.status.operation.as_ref().unwrap().target_revision.as_deref(), Some("orders-c"));

    world.new_pods = PodFate::Run;
    world.settle_for(30);
    world.expect(Phase::Running, "True", "Running");

    // A rolled-back revision may be retried once the manifest has changed in between.
    world.revise("orders-b");
    world.settle_for(30);
    world.expect(Phase::Running, "True", "Running");
}

/// Rejections and missing prerequisites are detected while the old worker still runs.
#[test]
fn nothing_that_runs_is_stopped_for_what_can_not_start() {
    let mut world = running(json!({}));
    let pod = world.pods[0].uid.clone();
    let is_untouched =
        |decision: &Decision| decision.status.operation.is_none() && !decision.actions.iter().any(Action::touches_workers);
    world.revise("orders-b");
    world.settle_for(1);
    world.check = Check::Done(PlanCheckReply::new(true, "0.1.0"));
    world.stored.insert("orders-b".into());

    let mut observed = world.observed();
    observed.settings_current = false;
    observed.failure = Some(Reason::new("ApplyFailed", "writing the Service orders-api: exceeded quota"));

    let decision = decide(&world.job, &world.status, &observed, world.now);
    assert!(is_untouched(&decision) && decision.actions == [Action::ForgetChecks, Action::ApplySettings], "{decision:?}");

    observed.settings_current = true;
    observed.failure = None;
    observed.target = Target::Missing(Reason::new("QuotaExceeded", "limits.cpu"));
    world.job.restart_nonce = Some("now".into());

    let decision = decide(&world.job, &world.status, &observed, world.now);
    assert!(is_untouched(&decision), "{decision:?}");
    assert_eq!(find(&decision.status.conditions, "Reconciling").map(|c| c.reason.as_str()), Some("QuotaExceeded"));
    assert_eq!(world.pods[0].uid, pod);
}

/// Another controller may revert a Service after every write.
#[test]
fn a_setting_that_never_stays_holds_no_change_up_for_ever() {
    let mut world = running(json!({}));
    world.revise("orders-b");
    for _ in 0..90 {
        world.settings_current = false;
        world.pass(usize::MAX);
        world.live();
    }
    assert_eq!(world.status.deployed.as_ref().unwrap().revision, "orders-b");
}

#[test]
fn a_rollout_restart_is_one() {
    let mut world = running(json!({}));
    world.set.as_mut().unwrap().restarted_at = Some("2026".into());
    world.pass(usize::MAX);
    assert_eq!(world.status.operation.as_ref().map(|o| o.kind), Some(OperationKind::Restart));
}

// === failures

/// Tools that see Stalled give up, and a node may still become available.
#[test]
fn what_may_mend_itself_has_time_to() {
    let mut world = World::new(json!({"upgrade": {"progressDeadlineSeconds": 60}}));
    world.new_pods = PodFate::Unschedulable;
    world.settle_for(30);
    world.expect(Phase::Starting, "False", "PodUnschedulable");
    assert_eq!(world.condition("Reconciling"), ("True".into(), "PodUnschedulable".into()));
    assert_eq!(world.event_count("PodUnschedulable"), 1);

    for _ in 0..60 {
        world.settle_for(1);
    }
    assert_eq!(world.condition("Stalled"), ("True".into(), "PodUnschedulable".into()));

    world.settle_for(300);
    assert_eq!(world.condition("Stalled"), ("True".into(), "PodUnschedulable".into()), "and it stays so");

    world.new_pods = PodFate::Run;
    world.settle_for(20);
    world.expect(Phase::Running, "True", "Running");
}

/// The cause appears in the status, and even the default policy gives up on a job that can never run.
#[test]
fn a_start_that_fails_says_why_and_ends() {
    let mut world = World::new(json!({}));
    world.new_pods = PodFate::CrashLoop;
    while world.status.restarts.as_ref().is_none_or(|restarts| restarts.window_count == 0) {
        world.settle_for(1);
    }

    let ready = super::find(&world.status.conditions, "Ready").unwrap();
    assert!(ready.message.contains("TR-2002"), "{}", ready.message);

    while world.status.restarts.as_ref().unwrap().window_count < 3 {
        world.settle_for(1);
    }

    let mut reasons = BTreeSet::new();
    for _ in 0..3600 {
        world.settle_for(1);
        reasons.insert(world.condition("Stalled"));
    }
    world.expect(Phase::Failed, "False", "RestartsExhausted");

    let all = ["RestartsExhausted", "StartFailed"].map(|reason| ("True".to_owned(), reason.to_owned()));
    assert_eq!(reasons, all.into(), "once it is said it is said without a break");
}

#[test]
fn a_lost_pod_is_counted_and_no_operation_begins() {
    let mut world = running(json!({}));
    world.pods.clear();
    world.pass(usize::MAX);
    world.expect(Phase::Recovering, "False", "Recovering");
    assert!(world.status.operation.is_none());

    world.settle();
    world.expect(Phase::Running, "True", "Running");

    let restarts = world.status.restarts.as_ref().unwrap();
    assert_eq!((restarts.count, restarts.window_count), (1, 0), "a pod that was taken away is no fault of the job");
    assert_eq!(world.event_count("WorkerLost"), 1);
}

#[test]
fn a_restarted_container_counts_against_the_budget() {
    let mut world = running(json!({}));
    world.pods[0].restarts = 1;
    world.pods[0].last_end = Some("killed by signal 9".into());
    world.settle_for(3);
    world.expect(Phase::Running, "True", "Running");

    let restarts = world.status.restarts.clone().unwrap();
    assert_eq!((restarts.count, restarts.window_count, restarts.last_reason.as_deref()), (1, 1, Some("killed by signal 9")));

    world.settle_for(700);
    world.pods[0].restarts = 2;
    world.settle_for(3);
    assert_eq!(world.status.restarts.as_ref().unwrap().window_count, 1, "the first one is out of the window");
}

#[test]
fn an_outage_of_the_checkpoint_store_does_not_count_against_the_budget() {
    let mut world = running(json!({"restartPolicy": {"maxRestarts": 1}}));
    world.settle_for(700);
    world.pods[0].restarts = 5;
    world.pods[0].last_end = Some("TR-4014 (outage): s3://b/orders: list: the service answered with status 503".into());
    world.settle_for(3);
    world.expect(Phase::Running, "True", "Running");
    assert_eq!(world.status.restarts.as_ref().map(|restarts| (restarts.count, restarts.window_count)), Some((5, 0)));
}

#[test]
fn a_job_that_fails_on_and_on_is_given_up_with_its_own_error() {
    let policy = json!({"maxRestarts": 4, "windowSeconds": 600, "initialBackoffSeconds": 2, "maxBackoffSeconds": 5});
    let mut world = World::new(json!({"restartPolicy": policy}));
    world.new_pods = PodFate::CrashLoop;
    world.settle();
    world.expect(Phase::Failed, "False", "RestartsExhausted");

    let stalled = super::find(&world.status.conditions, "Stalled").unwrap();
    assert!(stalled.message.contains("TR-2002") && stalled.message.contains("maxRestarts is 4"), "{}", stalled.message);
    assert!(world.pods.is_empty(), "nothing runs on");
    assert_eq!(world.status.restarts.as_ref().unwrap().count, 5);
    assert_eq!(world.event_count("RestartsExhausted"), 1);

    let epoch = world.status.epoch;
    world.settle();
    assert_eq!(world.status.epoch, epoch, "it stays down");

    // A change or a manual request starts over.
    world.new_pods = PodFate::Run;
    world.job.restart_nonce = Some("now".into());
    world.settle();
    world.expect(Phase::Running, "True", "Running");
}

/// A worker of an older version finds the end marker of an earlier job of this name on the volume, and doesn't run.
#[test]
fn a_worker_that_stands_still_is_started_anew() {
    let mut world = World::new(json!({"storage": {"size": "1Gi"}}));
    while world.pods.is_empty() {
        world.pass(usize::MAX);
        world.live();
    }

    world.worker = Some(WorkerState::Stopped);
    world.live();
    world.pass(usize::MAX);
    assert_ne!(world.condition("Ready").0, "True", "no rows flow");

    world.settle_for(30);
    world.expect(Phase::Running, "True", "Running");
    assert_eq!(world.status.epoch, 2);

    // The same happens later, while the worker is running.
    world.worker = Some(WorkerState::Stopped);
    world.pass(usize::MAX);
    world.expect(Phase::Recovering, "False", "Recovering");
    world.settle_for(60);
    world.expect(Phase::Running, "True", "Running");
    assert_eq!(world.status.epoch, 3);
}

#[test]
fn each_restart_waits_longer() {
    let policy = json!({"maxRestarts": 100, "windowSeconds": 86400, "initialBackoffSeconds": 2, "maxBackoffSeconds": 10});
    let mut world = World::new(json!({"restartPolicy": policy}));
    world.new_pods = PodFate::CrashLoop;

    let mut waits = Vec::new();
    for _ in 0..300 {
        let was = world.status.restarts.as_ref().and_then(|r| r.backoff_until.clone());
        world.pass(usize::MAX);
        let restarts = world.status.restarts.clone().unwrap_or_default();
        if restarts.backoff_until != was
            && let Some(until) = restarts.backoff_until
        {
            waits.push(until.0.duration_since(world.now).as_secs());
        }
        world.live();
    }

    assert_eq!(&waits[..4], [2, 8, 10, 10], "{waits:?}");
}

#[test]
fn a_restart_that_was_asked_for_happens_once() {
    let mut world = running(json!({}));
    world.job.restart_nonce = Some("2026".into());
    world.settle();
    world.expect(Phase::Running, "True", "Running");
    assert_eq!(world.status.deployed.as_ref().unwrap().epoch, 2);
    world.settle();
    assert_eq!(world.status.deployed.as_ref().unwrap().epoch, 2);
}

#[test]
fn a_stateful_set_that_somebody_took_or_changed_is_put_right() {
    let mut world = running(json!({}));
    world.set.as_mut().unwrap().replicas = 3;
    world.settle();
    assert_eq!(world.set.as_ref().unwrap().replicas, 1);

    world.expect(Phase::Running, "True", "Running");
    world.set = None;
    world.settle();
    world.expect(Phase::Running, "True", "Running");
    assert_eq!(world.status.deployed.as_ref().unwrap().epoch, 1, "names of pods keep a second one away: no new epoch");
}

#[test]
fn a_new_epoch_waits_for_a_pod_on_a_lost_node() {
    let mut world = running(json!({}));
    world.node_is_lost = true;
    world.worker_answers = false;
    world.revise("orders-b");
    world.settle();
    world.expect(Phase::Upgrading, "False", "Upgrading");
    assert_eq!(world.pods.iter().map(|p| p.epoch).collect::<Vec<_>>(), [1]);

    world.node_is_lost = false;
    world.worker_answers = true;
    world.settle();
    world.expect(Phase::Running, "True", "Running");
}

// === ends

/// The job's log and files stay readable for a while, and no other worker runs it again.
#[test]
fn the_pod_of_a_finished_job_stays_for_a_while() {
    let finished = || {
        let mut world = running(json!({"podTtlSecondsAfterFinished": 100}));
        world.worker = Some(WorkerState::Finished);
        world.settle_for(20);
        world.expect(Phase::Finished, "True", "Finished");
        assert!(world.pods.len() == 1 && world.set.as_ref().unwrap().is_held);
        world
    };

    let mut world = finished();
    let pod = world.pods[0].uid.clone();
    world.settle_for(60);
    assert_eq!(world.pods[0].uid, pod);

    world.settle_for(60);
    assert!(world.pods.is_empty());
    world.expect(Phase::Finished, "True", "Finished");

    let mut lost = finished();
    lost.pods.clear();
    lost.settle_for(20);
    assert!(lost.pods.is_empty(), "there is no output left to keep");
    assert_eq!((lost.status.epoch, lost.event_count("WorkerLost")), (1, 0));

    let mut suspended = finished();
    suspended.change(json!({"state": "Suspended"}));
    suspended.settle_for(20);
    assert!(suspended.pods.is_empty());

    suspended.change(json!({"state": "Running"}));
    suspended.settle_for(20);
    suspended.expect(Phase::Finished, "True", "Finished");
    assert_eq!(suspended.status.epoch, 1, "it doesn't run again");

    let mut changed = finished();
    changed.revise("orders-b");
    changed.settle_for(30);
    changed.expect(Phase::Running, "True", "Running");
}

#[test]
fn a_bounded_job_finishes_and_goes_after_its_time() {
    let mut world = running(json!({"ttlSecondsAfterFinished": 60, "podTtlSecondsAfterFinished": 0}));
    world.worker = Some(WorkerState::Finished);
    world.settle_for(20);
    world.expect(Phase::Finished, "True", "Finished");
    assert!(world.pods.is_empty());
    assert_eq!(world.event_count("Finished"), 1);
    world.settle();
    assert!(world.gone, "{:?}", world.log);
}

#[test]
fn a_finished_job_is_not_run_again_by_a_change_that_does_not_concern_workers() {
    let mut world = running(json!({}));
    world.worker = Some(WorkerState::Finished);
    world.settle();
    world.change(json!({"ttlSecondsAfterFinished": 86400}));
    world.settle();
    world.expect(Phase::Finished, "True", "Finished");
    assert_eq!(world.status.epoch, 1);

    world.revise("orders-b");
    world.settle();
    world.expect(Phase::Running, "True", "Running");
}

#[test]
fn a_job_is_stopped_at_its_deadline() {
    let mut world = running(json!({"activeDeadlineSeconds": 60}));
    world.settle();
    world.expect(Phase::Failed, "False", "DeadlineExceeded");
    assert!(world.pods.is_empty());
    assert!(world.log.iter().any(|a| a.contains("StopWorker")));
}

#[test]
fn a_volume_grows_around_its_pod() {
    let mut world = running(json!({"storage": {"size": "1Gi"}}));
    let pod = world.pods[0].uid.clone();
    let set = world.set.clone().unwrap().uid;

    world.change(json!({"storage": {"size": "2Gi"}}));
    world.settle();
    world.expect(Phase::Running, "True", "Running");
    assert_eq!(world.set.as_ref().unwrap().claim_size.as_deref(), Some("2Gi"));
    assert_ne!(world.set.as_ref().unwrap().uid, set);
    assert_eq!((world.pods[0].uid.as_str(), world.status.epoch), (pod.as_str(), 1));
    assert_eq!(world.event_count("VolumeResized"), 1);
}

#[test]
fn a_volume_that_an_earlier_job_left_grows_to_what_is_asked_for() {
    let claim = |capacity: Option<u64>| ClaimFacts {
        name: "work-orders-0".into(),
        requested_bytes: 1 << 30,
        capacity_bytes: capacity,
        is_made_here: true,
        ..ClaimFacts::default()
    };

    let mut world = World::new(json!({"storage": {"size": "2Gi"}}));
    world.claims.push(claim(Some(1 << 30)));

    // An unbound claim can't be changed, and blocks nothing.
    world.claims.push(ClaimFacts { name: "work-orders-1".into(), ..claim(None) });
    world.settle();
    world.expect(Phase::Running, "True", "Running");
    assert_eq!(world.claims[0].requested_bytes, 2 << 30);
    assert_eq!(world.claims[1].requested_bytes, 1 << 30);
    assert_eq!(world.status.epoch, 1);
}

/// A 0.1.0 worker would mistake an earlier job's end marker for its own if the epochs were equal.
#[test]
fn a_job_of_its_own_image_comes_to_no_epoch_of_an_earlier_one() {
    let mut epochs = Vec::new();
    for _ in 0..2 {
        let mut world = World::new(json!({"image": "a:1", "storage": {"size": "1Gi"}}));
        world.claims.push(ClaimFacts { name: "work-orders-0".into(), capacity_bytes: Some(1 << 30), ..ClaimFacts::default() });
        world.now = after(world.now, 1000 * epochs.len() as i64);
        world.settle();
        world.expect(Phase::Running, "True", "Running");
        world.change(json!({"image": "a:2"}));
        world.settle();
        epochs.push(world.status.epoch);
    }

    assert!(epochs[0] > 1_000_000 && epochs[1] >= epochs[0] + 1000, "{epochs:?}");
}

/// Storage that refuses or never responds blocks nothing, and an unfulfilled request can be withdrawn.
#[test]
fn a_volume_that_does_not_grow_holds_up_nothing() {
    for is_fixed in [true, false] {
        let stuck = || {
            let mut world = running(json!({"storage": {"size": "1Gi"}}));
            world.storage_is_full = true;
            world.claims[0].is_fixed = is_fixed;
            world.claims[0].problem = Some("its StorageClass doesn't let it".to_owned());
            world.change(json!({"storage": {"size": "2Gi"}}));
            world.settle_for(30);
            world.expect(Phase::Running, "False", "VolumeResizeFailed");
            assert_eq!(world.condition("Running").0, "True");
            assert_eq!(world.claims[0].requested_bytes, if is_fixed { 1 << 30 } else { 2 << 30 });
            world
        };

        let mut world = stuck();
        world.set = None;
        world.settle_for(30);
        assert!(world.set.is_some(), "the StatefulSet is made again");

        world.job.restart_nonce = Some("now".into());
        world.settle_for(30);
        assert_eq!(world.status.deployed.as_ref().unwrap().epoch, 2, "a restart is one");

        world.worker = Some(WorkerState::Finished);
        world.settle_for(30);
        world.expect(Phase::Finished, "True", "Finished");

        let mut back = stuck();
        back.change(json!({"storage": {"size": "1Gi"}}));
        back.settle_for(30);
        back.expect(Phase::Running, "True", "Running");
        assert_eq!(back.event_count("VolumeResized"), 0, "nothing was resized");

        // A size between the two can be requested.
        let mut between = stuck();
        between.storage_is_full = false;
        between.claims[0].is_fixed = false;
        between.change(json!({"storage": {"size": "1536Mi"}}));
        between.settle_for(30);
        between.expect(Phase::Running, "True", "Running");
        assert_eq!(between.claims[0].requested_bytes, 1536 << 20);
    }
}

// === deletion

#[test]
fn deletion_drains_and_ends() {
    let mut world = running(json!({}));
    world.delete();
    world.pass(usize::MAX);
    assert!(world.log.iter().any(|a| a.contains("StopWorker")));
    assert_eq!(world.status.phase, Some(Phase::Deleting));
    world.settle();
    assert!(world.gone && world.pods.is_empty());
}

#[test]
fn deletion_is_bounded_whatever_the_worker_does() {
    for (what, setup) in [
        ("a worker that doesn't answer", (|w: &mut World| w.worker_answers = false) as fn(&mut World)),
        ("a worker that drains for ever", |w| w.worker = Some(WorkerState::Draining)),
        ("a lost node", |w| w.node_is_lost = true),
        ("a job in a change", |w| {
            w.new_pods = PodFate::Unschedulable;
            w.revise("orders-b");
            w.settle_for(10);
        }),
        ("a suspended job", |w| w.change(json!({"state": "Suspended"}))),
    ] {
        let mut world = running(json!({"deletion": {"timeoutSeconds": 30}}));
        setup(&mut world);
        world.delete();
        world.settle_for(30 + 60 + 10);
        assert!(world.gone, "{what}: {:#?}", world.status);
    }

    let mut fresh = World::new(json!({}));
    fresh.pass(usize::MAX);
    fresh.delete();
    fresh.settle_for(5);
    assert!(fresh.gone, "a job that was never started");
}

#[test]
fn claims_go_or_stay_as_the_manifest_says() {
    for (retention, left) in [("Retain", 1), ("Delete", 0)] {
        let mut world = running(json!({"storage": {"size": "1Gi", "retention": retention}}));
        world.delete();
        world.settle();
        assert!(world.gone);
        assert_eq!(world.claims.len(), left, "{retention}");
    }
}

/// `--cascade=orphan`: the worker is left for the next job of the same name.
#[test]
fn a_job_that_is_deleted_alone_leaves_its_worker() {
    let mut world = running(json!({}));
    world.job.is_orphaning = true;
    world.delete();
    world.settle_for(3);
    assert!(world.gone && world.pods[0].is_ready);
    assert!(!world.log.iter().any(|a| a.contains("StopWorker")));
}

/// No operator saw the deletion in time: the worker still drains, and the volumes are deleted.
#[test]
fn a_deletion_that_is_handled_late_is_a_whole_one() {
    let mut world = running(json!({"storage": {"size": "1Gi", "retention": "Delete"}}));
    world.delete();
    world.now += SignedDuration::from_secs(130);
    world.pass(usize::MAX);
    assert!(world.log.iter().any(|a| a.contains("StopWorker")), "it drains");

    world.settle();
    assert!(world.gone && world.claims.is_empty());

    // The pod's node is lost, and so its claim stays for now, marked for deletion.
    let mut lost = running(json!({"storage": {"size": "1Gi", "retention": "Delete"}}));
    lost.node_is_lost = true;
    lost.delete();
    lost.settle();
    assert!(lost.gone && lost.claims.is_empty());
}

// === at random

#[derive(Clone, Debug)]
enum Event {
    Pass,
    /// The operator dies after this many writes.
    Die(usize),
    Live,
    Wait(u16),
    Revise(u8),
    PlanIsGood(bool),
    Suspend,
    Resume,
    Delete,
    Restart(u8),
    LosePod,
    CrashPod,
    LoseSet,
    BendSet,
    Node(bool),
    Answers(bool),
    Fate(u8),
    WorkerState(u8),
    Grow(u8),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        12 => Just(Event::Pass),
        4 => (0_usize..4).prop_map(Event::Die),
        12 => Just(Event::Live),
        2 => (1_u16..900).prop_map(Event::Wait),
        3 => (0_u8..4).prop_map(Event::Revise),
        1 => any::<bool>().prop_map(Event::PlanIsGood),
        1 => Just(Event::Suspend),
        2 => Just(Event::Resume),
        1 => (0_u8..3).prop_map(Event::Restart),
        1 => Just(Event::LosePod),
        1 => Just(Event::CrashPod),
        1 => Just(Event::LoseSet),
        1 => Just(Event::BendSet),
        1 => any::<bool>().prop_map(Event::Node),
        1 => any::<bool>().prop_map(Event::Answers),
        2 => (0_u8..3).prop_map(Event::Fate),
        1 => (0_u8..5).prop_map(Event::WorkerState),
        1 => (1_u8..5).prop_map(Event::Grow),
        1 => Just(Event::Delete),
    ]
}

fn happen(world: &mut World, event: &Event) {
    world.log.push(format!("-- {event:?}"));
    match event {
        Event::Pass => drop(world.pass(usize::MAX)),
        Event::Die(acts) => drop(world.pass(*acts)),
        Event::Live => world.live(),
        Event::Wait(seconds) => world.now += SignedDuration::from_secs(i64::from(*seconds)),
        Event::Revise(n) => world.revise(&format!("orders-{n}")),
        Event::PlanIsGood(good) => world.plan_is_good = *good,
        Event::Suspend => world.change(json!({"state": "Suspended"})),
        Event::Resume => world.change(json!({"state": "Running"})),
        Event::Delete => world.delete(),
        Event::Restart(n) => world.job.restart_nonce = Some(n.to_string()),
        Event::LosePod => world.pods.retain(|p| p.is_deleting),
        Event::CrashPod => {
            for pod in &mut world.pods {
                pod.restarts += 1;
                pod.is_ready = false;
            }
        }
        Event::LoseSet => world.set = None,
        Event::BendSet => {
            world.version += 1;
            let version = world.version.to_string();
            if let Some(set) = &mut world.set {
                set.replicas = (set.replicas + 1) % 3;
                set.resource_version = version;
            }
        }
        Event::Node(lost) => world.node_is_lost = *lost,
        Event::Answers(answers) => world.worker_answers = *answers,
        Event::Fate(n) => world.new_pods = [PodFate::Run, PodFate::CrashLoop, PodFate::Unschedulable][usize::from(*n)],
        Event::WorkerState(n) => {
            let states =
                [WorkerState::Starting, WorkerState::Running, WorkerState::Draining, WorkerState::Finished, WorkerState::Failed];
            world.worker = Some(states[usize::from(*n)]);
        }
        Event::Grow(n) => {
            if world.job.spec.storage.as_ref().is_some_and(|s| s.size.bytes() < u64::from(*n) << 30) {
                world.change(json!({"storage": {"size": format!("{n}Gi")}}));
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: tiderace_testing::rounds(50, 600), ..ProptestConfig::default() })]

    /// Whatever happens, in whatever order, with the operator dying anywhere: never two epochs, no action without an operation
    /// (both asserted by the world), and once things settle the job matches its manifest. A deletion completes in bounded time.
    #[test]
    fn every_history_ends_well(events in prop::collection::vec(event(), 0..80), has_storage in any::<bool>()) {
        let mut value = json!({"deletion": {"timeoutSeconds": 30}, "restartPolicy": {"maxRestarts": 3}});
        if has_storage {
            value["storage"] = json!({"size": "1Gi"});
        }

        let mut world = World::new(value);
        for event in &events {
            if world.gone {
                break;
            }
            happen(&mut world, event);
        }

        world.node_is_lost = false;
        world.worker_answers = true;
        world.plan_is_good = true;
        world.new_pods = PodFate::Run;
        world.worker = Some(WorkerState::Running);
        world.check = Check::None;
        world.status.plan = None;
        world.settle_for(1500);

        if world.job.deleted_at.is_some() {
            prop_assert!(world.gone, "{:#?}\n{}", world.status, world.log.join("\n"));
            return Ok(());
        }

        prop_assert!(world.status.operation.is_none(), "{:#?}\n{}", world.status, world.log.join("\n"));
        let phase = world.status.phase.unwrap();
        prop_assert!(matches!(phase, Phase::Running | Phase::Suspended | Phase::Finished | Phase::Failed), "{phase:?}\n{}", world.log.join("\n"));

        if phase == Phase::Running {
            prop_assert_eq!(&world.status.deployed.as_ref().unwrap().revision, &world.revision);
            prop_assert_eq!(world.condition("Ready").0, "True");
        }

        if phase == Phase::Failed {
            prop_assert_eq!(world.condition("Stalled").0, "True");
        }

        // Delete the job from whichever state it settled in.
        world.delete();
        world.settle_for(100);
        prop_assert!(world.gone);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: tiderace_testing::rounds(50, 300), rng_seed: proptest::test_runner::RngSeed::Fixed(26), ..ProptestConfig::default() })]

    /// In the same histories, a revision that would drop state is never started without consent, and every other change ends with
    /// its order done.
    #[test]
    fn no_history_starts_a_revision_that_drops_state(events in prop::collection::vec(event(), 0..80)) {
        let mut world = World::new(json!({"storage": {"size": "1Gi"}, "upgrade": {"mode": "LastState"}}));
        world.follows_orders = true;
        world.checkpoints = Some(1);
        world.settle_for(20);

        for event in events.iter().filter(|event| !matches!(event, Event::Delete)) {
            happen(&mut world, event);
            let started = world.status.history.iter().find(|entry| entry.revision.ends_with(['1', '3']));
            prop_assert!(started.is_none(), "{started:?}\n{}", world.log.join("\n"));
        }

        world.node_is_lost = false;
        world.worker_answers = true;
        world.plan_is_good = true;
        world.new_pods = PodFate::Run;
        world.change(json!({"state": "Running"}));
        world.revise("orders-z");
        world.settle_for(500);
        world.expect(Phase::Running, "True", "Running");

        let state = &world.status.state;
        prop_assert_eq!(state.revision.as_deref(), Some("orders-z"));
        prop_assert_eq!(state.order.as_ref().map(|order| order.stage), Some(OrderStage::Done));
    }
}

#[test]
fn operations_that_start_workers_are_told_apart() {
    for (kind, starts) in [
        (OperationKind::Deploy, true),
        (OperationKind::Upgrade, true),
        (OperationKind::Rollback, true),
        (OperationKind::Restart, true),
        (OperationKind::Resume, true),
        (OperationKind::Suspend, false),
        (OperationKind::Finish, false),
        (OperationKind::ResizeVolumes, false),
        (OperationKind::Delete, false),
    ] {
        assert_eq!(starts_workers(kind), starts, "{kind:?}");
    }

    assert_ne!(Step::Draining, Step::Stopping);
}
