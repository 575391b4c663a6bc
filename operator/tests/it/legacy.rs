//! A program written against version 0.1 still runs a job.
#![allow(deprecated, reason = "tests the deprecated API")]

use std::sync::Arc;

use kube::ResourceExt;
use kube::api::DynamicObject;
use serde_json::json;
use tiderace_operator::context::{Clock, Context};
use tiderace_operator::decide::{Job, decide};
use tiderace_operator::election::Leadership;
use tiderace_operator::metrics::Metrics;
use tiderace_operator::names;
use tiderace_operator::reconcile::read_status;

use crate::JOBS;
use crate::operator::{World, condition};

#[tokio::test]
async fn the_released_steps_start_the_same_revision() {
    let mut world = World::new();
    let options = world.context.options.clone();
    let workers = Arc::new(world.server.clone());
    let context = Context::new(world.server.client(), options, workers, Metrics::new(), Leadership::alone(), "test");
    let context = context.with_clock(Clock::Test(Arc::clone(&world.clock)));
    world.change(json!({"serviceAccount": {"name": "reader"}}));

    for _ in 0..20 {
        let object: DynamicObject = serde_json::from_value(world.server.get(JOBS, "orders").unwrap()).unwrap();
        let job = Job {
            name: object.name_any(),
            namespace: object.namespace().unwrap(),
            uid: object.uid().unwrap(),
            labels: object.labels().clone(),
            generation: object.metadata.generation.unwrap(),
            deleted_at: None,
            is_orphaning: false,
            has_finalizer: !object.finalizers().is_empty(),
            restart_nonce: None,
            spec: serde_json::from_value(object.data["spec"].clone()).unwrap(),
        };

        let status = read_status(&object);
        let scene = context.observe(&job, &status).await.unwrap();
        assert_eq!(scene.revision, Some(names::revision("orders", &job.spec, "SELECT 1")));

        let decision = decide(&job, &status, &scene.observed, context.now());
        context.execute(&job, &object, &status, &scene, &decision).await.unwrap();
        world.advance(1);
        world.server.live();
    }

    let job = world.server.get(JOBS, "orders").unwrap();
    assert_eq!(condition(&job, "Ready")["reason"], "Running", "{job:#}");
    assert_eq!(job["status"]["rows"]["written"], 2, "the worker's reply was converted");

    let pod = world.server.get("pods", "orders-0").unwrap();
    assert_eq!(pod["spec"]["serviceAccountName"], "reader");
    world.passes(5).await;
    assert_eq!(world.server.get("pods", "orders-0").unwrap(), pod);
}
