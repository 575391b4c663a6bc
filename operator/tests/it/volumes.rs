//! Jobs with volumes: what is kept, what grows, and what doesn't.

use serde_json::json;
use tiderace_crds::admin::WorkerState;

use crate::JOBS;
use crate::operator::{World, condition};

/// The mark on the volume that a job came to its end is that job's, and no other's of its name.
#[tokio::test]
async fn a_job_that_is_made_again_on_its_kept_volume_runs() {
    for end in [WorkerState::Running, WorkerState::Finished] {
        let mut world = World::new();
        world.change(json!({"storage": {"size": "1Gi"}}));
        world.until_ready("Running").await;

        if end == WorkerState::Finished {
            world.server.state().workers.set(end);
            world.until_ready("Finished").await;
        }
        world.server.delete(JOBS, "orders");
        world.until_gone().await;
        assert_eq!(world.server.names("persistentvolumeclaims"), ["work-orders-0"]);

        world.change(json!({"storage": {"size": "1Gi"}, "sql": {"inline": "SELECT 2"}}));
        world.until_ready("Running").await;
        assert_eq!(world.server.state().workers.running(), [(WorkerState::Running, "SELECT 2")], "after {end:?}");
    }
}

/// A worker of 0.1.0 takes the end of an earlier job for its own, by name and epoch.
#[tokio::test]
async fn an_old_worker_tells_no_figures_of_an_earlier_job() {
    let mut world = World::new();
    world.change(json!({"image": "old:1", "storage": {"size": "1Gi"}}));
    world.until_ready("Running").await;
    world.server.state().workers.set(WorkerState::Finished);
    world.until_ready("Finished").await;
    world.server.delete(JOBS, "orders");
    world.until_gone().await;
    world.change(json!({"image": "old:1", "storage": {"size": "1Gi"}}));
    world.until_ready("Running").await;
}

/// A full volume may be why a job doesn't run.
#[tokio::test]
async fn a_volume_grows_while_its_job_fails_or_is_suspended() {
    let mut world = World::new();
    world.change(json!({"sql": {"inline": "SELECT fails"}, "storage": {"size": "1Gi"}}));
    world
        .until("a failure", |server| server.get(JOBS, "orders").unwrap()["status"]["restarts"]["count"].as_u64() > Some(0))
        .await;

    for (state, size) in [("Running", "2Gi"), ("Suspended", "3Gi")] {
        world.change(json!({"state": state}));
        world.passes(10).await;
        world.change(json!({"storage": {"size": size}}));
        world.passes(2).await;
        let claim = world.server.get("persistentvolumeclaims", "work-orders-0").unwrap();
        assert_eq!(
            tiderace_crds::quantity::bytes(claim["status"]["capacity"]["storage"].as_str().unwrap()),
            tiderace_crds::quantity::bytes(size)
        );
    }
}

/// A volume that can't grow is said, and nothing else of the job waits for it.
#[tokio::test]
async fn a_volume_that_can_not_grow_holds_nothing_up() {
    let mut world = World::new();
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "fixed"}, "allowVolumeExpansion": false});
    world.server.apply("storageclasses.storage", class);
    world.change(json!({"storage": {"size": "1Gi", "storageClassName": "fixed"}}));
    world.until_ready("Running").await;
    world.change(json!({"storage": {"size": "2Gi", "storageClassName": "fixed"}}));
    world.passes(10).await;
    let job = world.server.get(JOBS, "orders").unwrap();
    assert!(job["status"]["conditions"].to_string().contains("fixed"), "nothing is said of the class: {job:#}");
    assert_eq!(condition(&job, "Running")["status"], "True");

    world.server.delete("statefulsets.apps", "orders");
    world.until("the StatefulSet is made again", |server| server.get("statefulsets.apps", "orders").is_some()).await;
    world.until("a worker runs", |server| server.state().workers.running() == [(WorkerState::Running, "SELECT 1")]).await;
    world.change(json!({"storage": {"size": "1Gi", "storageClassName": "fixed"}}));
    world.until_ready("Running").await;
    world.server.state().workers.set(WorkerState::Finished);
    world.until_ready("Finished").await;
}
