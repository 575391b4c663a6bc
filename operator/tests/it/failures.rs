//! What the operator can't read, and mistakes of its own: said on the job, and gone with their cause.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use kube::api::Api;
use serde_json::json;
use tiderace_operator::election::{Candidate, Leadership, Monotonic};
use tiderace_operator::run::lead;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::JOBS;
use crate::api_server::{ApiServer, Fault};
use crate::operator::{World, condition};

#[tokio::test]
async fn what_may_not_be_read_is_said_and_mended() {
    for (resource, verb) in [("secrets", "get"), ("pods", "list"), ("statefulsets", "get")] {
        for is_running in [false, true] {
            let mut world = World::new();
            if is_running {
                world.change(json!({}));
                world.until_ready("Running").await;
            }
            world.server.state().fault = Fault::Always(resource, verb, 403);
            world.change(json!({"sql": {"inline": "SELECT 2"}}));
            world.passes(3).await;

            let job = world.server.get(JOBS, "orders").unwrap();
            let ready = condition(&job, "Ready");
            let stalled = condition(&job, "Stalled");
            assert_eq!((&ready["status"], &stalled["status"]), (&json!("Unknown"), &json!("True")), "{job:#}");
            assert_eq!(
                (&stalled["reason"], &stalled["observedGeneration"]),
                (&json!("ReadFailed"), &job["metadata"]["generation"])
            );
            assert!(stalled["message"].as_str().unwrap().contains(resource), "{stalled}");
            assert_eq!(condition(&job, "Running")["status"] == "True", is_running, "what runs goes on");

            world.server.state().fault = Fault::None;
            world.until_ready("Running").await;
            assert!(condition(&world.server.get(JOBS, "orders").unwrap(), "Stalled").is_null());
        }
    }
}

#[tokio::test]
async fn a_mistake_of_the_operator_is_said() {
    let mut world = World::new();
    world.change(json!({}));
    world.until_ready("Running").await;
    world.server.state().workers.panics = true;
    assert!(world.pass().await.is_err());

    let job = world.server.get(JOBS, "orders").unwrap();
    assert_eq!(condition(&job, "Stalled")["reason"], "OperatorFailed", "{job:#}");
    world.server.state().workers.panics = false;
    world.until_ready("Running").await;
}

/// The Lease is given away only when the last pass has ended.
#[tokio::test]
async fn a_stopping_leader_holds_the_lease_until_its_passes_end() {
    for (grace_ms, is_given) in [(600_000, true), (100, false)] {
        let server = ApiServer::new(&Arc::new(AtomicU64::new(0)));
        let leases = Api::namespaced(server.client(), "shop");
        let mut candidate = Candidate::new(leases, "operator", "a", Leadership::by_clock(Monotonic::test(Arc::default())));
        assert!(candidate.attempt().await.unwrap());

        let holder = || server.get("leases.coordination", "operator").unwrap()["spec"]["holderIdentity"].clone();
        let controllers = CancellationToken::new();
        let stop = CancellationToken::new();
        let (end, ended) = tokio::sync::oneshot::channel::<()>();
        let mut running = JoinSet::new();
        running.spawn(async move { ended.await.unwrap_or_default() });
        stop.cancel();

        let during = async {
            controllers.cancelled().await;
            // Give a premature release the chance to happen.
            for _ in 0..100 {
                tokio::task::yield_now().await;
            }
            // Without `is_given`, the pass outlives `lead`.
            (holder(), (!is_given).then_some(end))
        };

        let grace = Duration::from_millis(grace_ms);
        let (is_asked, (during, _unfinished)) = futures::join!(lead(&mut candidate, running, &controllers, &stop, grace), during);
        assert!(is_asked);
        assert_eq!(during, "a", "a pass is still running");
        assert_eq!(holder() == "", is_given);
    }
}
