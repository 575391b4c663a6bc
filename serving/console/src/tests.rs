#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use axum::body::Body;
use axum::http::Request;
use serde_json::{Value, json};
use tiderace_access::{Access, Role};
use tower::Service as _;

use crate::store::Store;
use crate::*;

/// Two workers with one core each, running source → operator → sink.
fn store() -> Store {
    let node = |(at, kind): (usize, &str)| PlanNode {
        name: kind.to_lowercase(),
        kind: kind.to_owned(),
        time: Some("ts (watermark ts)".to_owned()),
        inputs: at.checked_sub(1).map(|from| Edge { from, exchange: "local".to_owned() }).into_iter().collect(),
        ..PlanNode::default()
    };

    let mut store = Store::new("job", 2);
    store.set_plan(Plan { nodes: ["Source", "Join", "Sink"].into_iter().enumerate().map(node).collect() }, 0);
    store
}

/// Worker 0 reads 100 rows a second, and worker 1 reads 300.
fn sample(worker: usize, second: u64) -> Sample {
    let counters = Counters { rows_in: [100, 300][worker] * second, ..Counters::default() };
    let core = CoreSample { elapsed_us: second * 1_000_000, nodes: vec![counters; 3], ..CoreSample::default() };
    Sample { worker, cores: vec![core], nodes: vec![NodeSample::default(); 3], ..Sample::default() }
}

/// The status after one second, with changes to the sample of worker 1.
fn status_with(change: impl Fn(&mut Sample)) -> Value {
    let mut store = store();
    let mut changed = sample(1, 1);
    change(&mut changed);
    store.record(sample(0, 1), 1000);
    store.record(changed, 1000);
    store.status(1000)
}

#[test]
fn the_bottleneck_is_the_cause_of_back_pressure_not_its_victim() {
    // Percentages: the core's load, and each node's busy, blocked and waiting time.
    for (load, nodes, bottleneck, text) in [
        (10, [[5, 0, 0], [4, 0, 0], [1, 0, 0]], None, "as fast as"),
        (99, [[5, 80, 0], [90, 0, 0], [1, 0, 70]], Some(1), "90 % of core 1, which is fully loaded. Other cores"),
        (99, [[80, 0, 0], [9, 0, 0], [1, 0, 0]], Some(0), "80 % of core 1"),
        (10, [[5, 95, 0], [4, 95, 0], [1, 0, 90]], Some(2), "its target"),
        (99, [[9, 90, 0], [4, 0, 80], [1, 0, 0]], Some(1), "state on disk"),
        (10, [[5, 90, 0], [4, 0, 0], [1, 0, 0]], None, "checkpoints"),
    ] {
        let diagnosis = &status_with(|sample| {
            sample.cores[0].busy_us = load * 10_000;
            for (node, percents) in sample.cores[0].nodes.iter_mut().zip(nodes) {
                [node.busy_us, node.blocked_us, node.waiting_us] = percents.map(|percent| percent * 10_000);
            }
        })["diagnosis"];
        assert!(diagnosis["node"] == json!(bottleneck) && diagnosis["text"].as_str().unwrap().contains(text), "{diagnosis}");
    }

    assert_eq!(status_with(|sample| sample.nodes[2].waiting_for = Some("a broker".to_owned()))["diagnosis"]["node"], 2);
    assert_eq!(status_with(|sample| sample.nodes[0].backlog = Some(1_000_000))["diagnosis"]["node"], 0);
    assert_eq!(status_with(|sample| sample.nodes[0].backlog = Some(100))["diagnosis"]["health"], "running");
}

#[test]
fn only_a_lasting_wait_for_other_workers_is_shown() {
    let mut store = store();
    for second in 1..=20 {
        let now_ms = second as i64 * 1000;
        let waiting_for = Some(format!("worker 0 to store checkpoint {}", second.min(10)));
        store.record(sample(0, second), now_ms);
        store.record(Sample { waiting_for, ..sample(1, second) }, now_ms);
        assert_eq!(store.status(now_ms)["diagnosis"]["health"], if second < 15 { "running" } else { "waiting" });
    }
}

#[test]
fn the_busiest_node_of_all_saturated_cores_is_named() {
    let mut store = store();
    for (worker, (core_us, node_us)) in [(950_000, 800_000), (990_000, 600_000)].into_iter().enumerate() {
        let mut sample = sample(worker, 1);
        sample.cores[0].busy_us = core_us;
        sample.cores[0].nodes[worker].busy_us = node_us;
        store.record(sample, 0);
    }
    assert_eq!(store.status(0)["diagnosis"]["node"], 0);
}

#[test]
fn the_slowest_split_holds_downstream_watermarks_unless_it_is_idle() {
    for (other, holder) in [(Some(1), "p1"), (Some(i64::MIN), "p1"), (Some(9), "p0"), (None, "p0"), (Some(i64::MAX), "p0")] {
        let mut store = store();
        for (worker, watermark_us) in [Some(5), other].into_iter().enumerate() {
            let mut sample = sample(worker, 1);
            sample.cores[0].nodes[0] =
                Counters { watermark_us, slowest_split: Some(format!("p{worker}")), ..Counters::default() };
            store.record(sample, 0);
        }
        assert_eq!(store.status(0)["job"]["nodes"][2]["held_by"]["split"], holder);
    }
}

#[test]
fn history_is_bounded_and_survives_a_restart_and_a_lost_worker() {
    let mut store = store();
    for (now, second) in (1..).zip((1..=600).chain(1..=600)) {
        for worker in 0..2 {
            let mut sample = sample(worker, second);
            let part =
                |version| CheckpointSample { version, bytes: 10, total_us: 7 + worker as u64, ..CheckpointSample::default() };
            sample.checkpoints = Some(vec![part(now - 1), part(now)]);
            sample.nodes[0].rejected = vec![(Problem::default(), second)];
            store.record(sample, now as i64 * 1000);
        }
    }
    let points = store.history.points(Some(1), 0);
    assert_eq!(points.iter().map(|point| point.load.rate_in).collect::<Vec<_>>(), [400.0; 900]);
    assert_eq!(store.history.points(None, 1_198_000).len(), 2);
    let status = store.status(1_200_000);
    assert_eq!(status["job"]["nodes"][1]["skew"], 1.5);
    assert_eq!(status["errors"][0]["count"], 2400);
    assert_eq!(status["checkpoints"].as_array().unwrap().len(), 100);
    assert_eq!(["version", "bytes", "total_us"].map(|key| status["checkpoints"][0][key].as_u64().unwrap()), [1200, 20, 8]);

    store.record(sample(0, 620), 1_220_000);
    let status = store.status(1_220_000);
    assert_eq!(status["total"]["rate_in"], 100.0);
    assert_eq!(status["diagnosis"]["text"], "The job is waiting for worker 1 to report.");
}

#[tokio::test]
async fn every_api_route_needs_the_monitor_permission() {
    let access = Access::new([Role::new("a", "p").select(["*"]), Role::new("m", "p").monitor(true)]);
    let mut router = Console::new("job", 1).router(access, Arc::new(|_, _| Box::pin(async { Ok(QueryResult::new(Vec::new())) })));
    for (method, path) in [("GET", "plan"), ("GET", "status"), ("GET", "history?after_ms=0&node=99"), ("POST", "query")] {
        // No login, m:x, a:p and m:p.
        for (login, expected) in [("", 401), ("Basic bTp4", 401), ("Basic YTpw", 403), ("Basic bTpw", 200)] {
            let request = Request::builder().method(method).uri(format!("/console/api/{path}")).header("authorization", login);
            let request = request.header("content-type", "application/json").body(Body::from(r#"{"sql": "SELECT 1"}"#));
            assert_eq!(router.call(request.unwrap()).await.unwrap().status(), expected, "{path} {login}");
        }
    }

    assert_eq!(address("http://h", "r", "a+b&é"), "http://h/#user=r&password=a%2Bb%26%C3%A9");
}
