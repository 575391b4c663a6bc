//! What is left of a job that is deleted.

use serde_json::json;

use crate::JOBS;
use crate::api_server::Propagation;
use crate::operator::World;

/// However a job is deleted, its worker has the time that `deletion.timeoutSeconds` gives it.
#[tokio::test]
async fn every_deletion_drains_as_asked() {
    for propagation in [Propagation::Background, Propagation::Foreground] {
        let mut world = World::new();
        world.change(json!({"deletion": {"timeoutSeconds": 100}}));
        world.until_ready("Running").await;
        world.server.state().workers.drains_for_ms = 70_000;
        world.server.delete_by(JOBS, "orders", propagation);
        world.until_gone().await;
        assert!(!world.server.state().workers.rows_lost, "{propagation:?}");
    }
}

/// Nothing of a job that is gone is exported or remembered.
#[tokio::test]
async fn nothing_is_remembered_of_a_deleted_job() {
    let mut world = World::new();
    world.change(json!({}));
    world.until_ready("Running").await;
    assert!(world.context.metrics.text().unwrap().contains("job_name=\"orders\""));

    world.server.delete(JOBS, "orders");
    world.until_gone().await;

    // What it owned goes after it, and watches report that.
    world.mark_changed();
    let text = world.context.metrics.text().unwrap();
    assert!(!text.contains("job_name=\"orders\""), "{text}");
    assert_eq!(world.context.known_jobs(), 0);
}
