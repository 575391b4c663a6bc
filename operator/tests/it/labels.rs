//! Labels that a job passes on.

use serde_json::{Value, json};

use crate::JOBS;
use crate::api_server::{ApiServer, Fault};
use crate::operator::{Cluster, World, condition, new_job};

fn label(server: &ApiServer, labels: Value) {
    let mut job = server.get(JOBS, "orders").unwrap_or_else(|| new_job("orders"));
    job["metadata"]["labels"] = labels;
    server.apply(JOBS, job);
}

/// What an operator made for the job, volumes aside.
fn owned(server: &ApiServer) -> Vec<(String, Value)> {
    let objects = server.state().objects.clone();
    let is_owned = |plural: &str| ![JOBS, "persistentvolumeclaims", "events"].contains(&plural);
    let owned = objects.into_iter().filter(|(key, _)| is_owned(&key.0));
    owned.map(|(key, object)| (format!("{} {}", key.0, key.2), object["metadata"]["labels"].clone())).collect()
}

#[tokio::test]
async fn all_that_a_job_owns_has_its_labels() {
    let mut world = World::new();
    label(&world.server, json!({"team": "shop", "app": "web", "argocd.argoproj.io/instance": "shop"}));
    world.change(json!({"storage": {"size": "1Gi"}, "monitoring": {"podMonitor": true}}));
    world.until_ready("Running").await;

    let all = owned(&world.server);
    assert!(all.len() >= 10, "{all:#?}");

    for (name, labels) in all {
        let version = &labels["app.kubernetes.io/version"];
        assert!(labels["team"] == "shop" && version == "1", "{name}: {labels}");
        assert!(labels["argocd.argoproj.io/instance"].is_null(), "{name}: {labels}");
        assert_eq!(labels["app"].is_null(), name.starts_with("pods"), "{name}: {labels}");
    }

    let claim = world.server.get("persistentvolumeclaims", "work-orders-0").unwrap();
    assert!(claim["metadata"]["labels"]["team"].is_null(), "nobody owns it: whoever prunes by labels would delete it");
}

/// Objects of an operator that passed nothing on get the labels in place.
#[tokio::test]
async fn a_new_operator_labels_what_is_there_and_restarts_nothing() {
    let mut world = World::new();
    world.change(json!({}));
    world.until_ready("Running").await;

    let strip = |metadata: &mut Value| {
        metadata["labels"].as_object_mut().unwrap().remove("app.kubernetes.io/version");
        if let Some(annotations) = metadata["annotations"].as_object_mut() {
            annotations.remove("tiderace.dev/inherited-labels");
        }
    };

    for (key, object) in &mut world.server.state().objects {
        if key.0 != JOBS && key.0 != "events" {
            strip(&mut object["metadata"]);
        }
        if key.0 == "statefulsets.apps" {
            strip(&mut object["spec"]["template"]["metadata"]);
        }
    }

    let pod = world.server.get("pods", "orders-0").unwrap();
    world.restart();
    label(&world.server, json!({"team": "shop"}));
    world.passes(5).await;

    for (name, labels) in owned(&world.server) {
        assert!(labels["team"] == "shop" && labels["app.kubernetes.io/version"] == "1", "{name}: {labels}");
    }

    let now = world.server.get("pods", "orders-0").unwrap();
    assert_eq!((&now["metadata"]["uid"], &now["spec"]), (&pod["metadata"]["uid"], &pod["spec"]));
    assert_eq!(world.server.state().epochs, [1]);

    let before = world.server.state().objects.clone();
    world.passes(5).await;
    assert_eq!(world.server.state().objects, before, "it is done once");
}

/// An operator whose role is older than it may not change pods: that is said, and holds nothing up.
#[tokio::test]
async fn labels_that_can_not_be_changed_hold_nothing_up() {
    let mut world = World::new();
    world.change(json!({}));
    world.until_ready("Running").await;
    world.server.state().fault = Fault::Always("pods", "patch", 403);
    label(&world.server, json!({"team": "shop"}));

    let warning = |server: &ApiServer| condition(&server.get(JOBS, "orders").unwrap(), "Warning");
    world.until("a warning", |server| warning(server)["message"].as_str().is_some_and(|m| m.contains("labels of the Pod"))).await;
    world.change(json!({"sql": {"inline": "SELECT 2"}}));
    world.until_ready("Running").await;
    assert_eq!(world.server.get("pods", "orders-0").unwrap()["metadata"]["labels"]["team"], "shop", "a new pod has them");
}

#[tokio::test]
async fn a_changed_label_is_passed_on() {
    let cluster = Cluster::start();
    label(&cluster.server, json!({"team": "shop", "stage": "test"}));
    cluster.until_ready(&["orders".to_owned()]).await;

    let pod = cluster.server.get("pods", "orders-0").unwrap();
    label(&cluster.server, json!({"team": "web"}));

    let has_changed = |server: &ApiServer| {
        let all = owned(server);
        all.iter().all(|(_, labels)| labels["team"] == "web" && labels["stage"].is_null())
    };
    cluster.until("the label is changed", has_changed).await;
    assert_eq!(cluster.server.get("pods", "orders-0").unwrap()["metadata"]["uid"], pod["metadata"]["uid"]);
}
