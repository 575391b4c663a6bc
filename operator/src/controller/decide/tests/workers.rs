//! Single decisions about a job with three workers. Whole histories are in the integration tests.

use super::world::status_reply;
use super::*;

/// A running job with three workers, and what they answer.
struct Three {
    world: World,
    replies: Replies,
}

impl Three {
    fn new() -> Self {
        let mut world = running(json!({"storage": {"size": "1Gi"}}));
        world.change(json!({"replicas": 3}));
        world.set.as_mut().unwrap().replicas = 3;

        let pod = world.pods[0].clone();
        world.pods = (0..3).map(|n| PodFacts { name: format!("orders-{n}"), uid: format!("pod-{n}"), ..pod.clone() }).collect();

        let mut three = Self { world, replies: Replies::new() };
        three.answer([WorkerState::Running; 3]);
        three.pass();
        three.world.expect(Phase::Running, "True", "Running");
        three
    }

    fn answer(&mut self, states: [WorkerState; 3]) {
        let reply = |state| Ok(status_reply(self.world.status.epoch, state));
        self.replies = (0..).zip(states.map(reply)).collect();
    }

    /// Makes a worker report others as missing since `since`.
    fn miss(&mut self, by: u32, missing: &[u32], since: Timestamp) {
        let peers: Vec<Value> = missing.iter().map(|n| json!({"ordinal": n, "missingSinceMs": since.as_millisecond()})).collect();
        self.reply(by).cluster = serde_json::from_value(json!({"ordinal": by, "workers": peers})).unwrap();
    }

    fn reply(&mut self, ordinal: u32) -> &mut StatusReply {
        self.replies.get_mut(&ordinal).unwrap().as_mut().unwrap()
    }

    fn pass(&mut self) -> Decision {
        let worker = combine(&self.replies, 3).map_or(Worker::None, Worker::Status);
        let observed = Observed { worker, replies: self.replies.clone(), ..self.world.observed() };
        let decision = decide(&self.world.job, &self.world.status, &observed, self.world.now);
        self.world.check_invariants(&decision);
        self.world.status = decision.status.clone();
        self.world.now += SignedDuration::from_secs(1);
        decision
    }
}

#[test]
fn ready_pods_are_not_enough() {
    let mut three = Three::new();
    three.answer([WorkerState::Running, WorkerState::Starting, WorkerState::Running]);
    let decision = three.pass();
    three.world.expect(Phase::Recovering, "False", "Recovering");
    assert!(!decision.only_polls && decision.requeue_ms <= 2_000, "no watch reports that rows flow again: {decision:?}");
}

#[test]
fn rows_are_summed_only_when_all_workers_answer() {
    let mut three = Three::new();
    three.reply(1).lag_ms = Some(9_000);
    three.pass();
    assert_eq!((three.world.status.rows.unwrap().read, three.world.status.lag.unwrap().seconds), (30, 9));
    three.replies.insert(2, Err("timeout".into()));
    three.pass();
    assert_eq!(three.world.status.rows.unwrap().read, 30);
}

#[test]
fn the_worker_that_the_majority_misses_is_named() {
    let mut three = Three::new();
    let since = three.world.now - SignedDuration::from_secs(4);
    three.answer([WorkerState::Starting; 3]);
    three.miss(0, &[2], since);
    three.miss(1, &[2], since);
    three.miss(2, &[0, 1], since);
    three.pass();
    three.pass();

    let message = &find(&three.world.status.conditions, "WorkerMissing").unwrap().message;
    assert_eq!(*message, format!("worker 2 (pod orders-2) has been missing since {since}: the other workers cannot reach it"));

    three.answer([WorkerState::Running; 3]);
    three.pass();
    assert!(find(&three.world.status.conditions, "WorkerMissing").is_none());
}

#[test]
fn a_worker_that_is_loading_its_state_is_not_missing() {
    let mut three = Three::new();
    let since = three.world.now;
    three.answer([WorkerState::Starting; 3]);
    three.miss(0, &[2], since);
    three.miss(1, &[2], since);

    three.reply(2).cluster = None;
    three.reply(2).standing_still = Some("waiting for its state from worker 0".to_owned());
    three.pass();
    three.pass();

    let conditions = &three.world.status.conditions;
    assert_eq!(find(conditions, "WorkerMissing"), None);
    assert_eq!(find(conditions, "Ready").unwrap().message, "orders-2 is waiting for its state from worker 0");
}

#[test]
fn the_status_has_the_moving_vnodes_while_any_worker_reports_them() {
    let mut three = Three::new();
    for vnodes in [Some(64), None] {
        three.reply(2).moving_vnodes = vnodes;
        assert_eq!(three.pass().status.workers.moving_vnodes, vnodes);
    }
}

#[test]
fn the_status_says_why_nobody_takes_over() {
    let mut three = Three::new();
    let since = three.world.now;
    three.answer([WorkerState::Starting; 3]);
    three.miss(0, &[2], since);
    three.miss(1, &[2], since);
    three.replies.insert(2, Err("timeout".into()));
    three.reply(1).cluster.as_mut().unwrap().takeover_obstacle = Some("the folder is not shared".to_owned());
    three.pass();

    for kind in ["WorkerMissing", "Ready"] {
        let message = &find(&three.world.status.conditions, kind).unwrap().message;
        assert!(message.ends_with("; no worker takes over: the folder is not shared"), "{message}");
    }
}

#[test]
fn a_stop_ends_when_the_last_worker_has_stopped() {
    let mut three = Three::new();
    three.world.change(json!({"state": "Suspended"}));
    assert!(matches!(three.pass().actions[..], [Action::StopWorker { .. }]));
    three.answer([WorkerState::Stopped, WorkerState::Stopped, WorkerState::Draining]);
    three.reply(2).operation_id = Some("suspend".into());
    assert!(three.pass().actions.is_empty());
    three.answer([WorkerState::Stopped; 3]);
    assert!(matches!(three.pass().actions[..], [Action::ScaleDown { .. }]));
}

#[test]
fn a_worker_that_a_signal_stopped_restarts_no_other() {
    let mut three = Three::new();
    three.answer([WorkerState::Stopped, WorkerState::Starting, WorkerState::Starting]);
    assert!(three.pass().actions.is_empty() && three.world.status.operation.is_none());
}
