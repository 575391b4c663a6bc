//! `spec.serving`: its objects follow the manifest and the user's Secrets, while the worker keeps running.

use serde_json::{Value, json};
use tiderace_crds::admin::{Notice, WorkerState};
use tiderace_operator::certificates::Contents;
use tiderace_operator::rbac;

use crate::JOBS;
use crate::api_server::{ApiServer, NAMESPACE};
use crate::operator::{Cluster, World, condition, new_job};
use crate::pods::until_reason;

fn set_secret(server: &ApiServer, name: &str, data: Value) {
    server.apply("secrets", json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data}));
}

fn secret(server: &ApiServer, name: &str) -> Contents {
    crate::worker::contents(&server.state(), &(NAMESPACE.to_owned(), name.to_owned()))
}

/// A file that the worker mounts.
fn mounted(server: &ApiServer, name: &str) -> String {
    secret(server, "orders-worker-serving").remove(name).unwrap_or_default()
}

fn role(name: &str) -> Value {
    json!({"name": name, "passwordSecretRef": {"name": name, "key": "password"}, "select": ["totals"]})
}

fn message(world: &World, kind: &str) -> String {
    condition(&world.server.get(JOBS, "orders").unwrap(), kind)["message"].to_string()
}

async fn serving_world() -> World {
    let mut world = World::new();
    set_secret(&world.server, "ann", json!({"password": "hunter-1\n"}));
    world.change(json!({"serving": {"roles": [role("ann")]}}));
    world.until_ready("Running").await;
    world.passes(4).await;
    world
}

#[tokio::test]
async fn roles_certificates_and_peers_change_without_a_restart() {
    let mut world = serving_world().await;
    let server = world.server.clone();
    let pod = || server.get("pods", "orders-0").unwrap()["metadata"].clone();
    let clients = || server.get("networkpolicies.networking", "orders").unwrap()["spec"]["ingress"][3]["from"].clone();
    let first_pod = pod();
    let issued = mounted(&server, "tls.crt");

    assert!(mounted(&server, "roles.json").contains(r#""password":"hunter-1""#));
    assert_eq!(
        server.get("configmaps", "orders-sql-ca").unwrap()["data"],
        json!({"ca.crt": secret(&server, "orders-ca")["ca.crt"]})
    );
    assert_eq!(server.get(JOBS, "orders").unwrap()["status"]["serving"]["host"], format!("orders-sql.{NAMESPACE}.svc"));
    assert_eq!(clients(), json!([{"podSelector": {}}]));

    let calls = server.state().asked.len();
    world.passes(3).await;
    assert!(server.state().asked[calls..].iter().all(|asked| asked.verb != "patch" || asked.resource.ends_with("status")));

    world.advance(70 * 86_400);
    world.passes(3).await;
    let renewed = mounted(&server, "tls.crt");
    assert_ne!(renewed, issued);

    let own = rcgen::generate_simple_self_signed(["shop.test".to_owned()]).unwrap();
    set_secret(&server, "own", json!({"tls.crt": own.cert.pem(), "tls.key": mounted(&server, "tls.key")}));

    let peers = json!([{"podSelector": {"matchLabels": {"app": "grafana"}}}]);
    world.change(json!({"serving": {"roles": [role("ann"), role("bob")], "tls": {"secretName": "own"}, "allowFrom": peers}}));
    world.passes(4).await;

    let warning = message(&world, "Warning");
    assert!(warning.contains("role bob cannot log in") && warning.contains("a matching tls.key"), "{warning}");
    assert_eq!((mounted(&server, "tls.crt"), clients()), (renewed, peers));

    set_secret(&server, "own", json!({"tls.crt": own.cert.pem(), "tls.key": own.signing_key.serialize_pem()}));
    set_secret(&server, "bob", json!({"password": "hunter-2"}));
    server.state().workers.notices =
        (vec![Notice { condition: Notice::VIEW_NOT_SERVED.to_owned(), message: "large".to_owned() }], 1);

    world.passes(4).await;
    assert_eq!((mounted(&server, "tls.crt"), server.get("configmaps", "orders-sql-ca")), (own.cert.pem(), None));
    assert!(mounted(&server, "roles.json").contains("hunter-2") && message(&world, "ViewNotServed").contains("large"));
    assert_eq!(pod()["uid"], first_pod["uid"]);
    assert_ne!(pod()["annotations"], first_pod["annotations"], "the kubelet is prompted to update the files");
    assert!(server.state().objects.iter().all(|(key, object)| key.0 == "secrets" || !object.to_string().contains("hunter")));
}

#[tokio::test]
async fn removing_serving_leaves_no_port_and_no_password() {
    let mut world = serving_world().await;
    let mentions = |server: &ApiServer| {
        server.state().objects.values().filter(|object| object["spec"].to_string().contains(":8445")).count()
    };
    assert!(mentions(&world.server) >= 3);

    world.change(json!({"serving": null}));
    world.until_ready("Running").await;
    world.passes(3).await;
    assert_eq!((mentions(&world.server), mounted(&world.server, "roles.json").as_str()), (0, "[]"));
    assert!(world.server.get(JOBS, "orders").unwrap()["status"]["serving"].is_null());
    assert!(world.server.state().asked.iter().all(|asked| rbac::allows(&asked.group, &asked.resource, asked.verb)));
}

#[tokio::test]
async fn a_role_of_a_finished_job_is_revoked_with_its_secret() {
    let mut world = serving_world().await;
    world.server.state().workers.set(WorkerState::Finished);
    world.until_ready("Finished").await;
    world.server.delete("secrets", "ann");
    world.passes(1).await;
    assert_eq!(mounted(&world.server, "roles.json"), "[]");
}

#[tokio::test]
async fn a_watch_reports_a_changed_password() {
    let cluster = Cluster::start();
    let mut job = new_job("orders");
    job["spec"]["serving"] = json!({"roles": [role("ann")]});
    cluster.server.apply(JOBS, job);
    cluster.until_ready(&["orders".to_owned()]).await;

    for password in ["hunter-1", "hunter-2"] {
        // Lets the job become idle, so that only the watch can cause a pass.
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        set_secret(&cluster.server, "ann", json!({"password": password}));
        cluster.until(password, |server| mounted(server, "roles.json").contains(password)).await;
    }
}

#[tokio::test]
async fn a_job_with_modules_is_checked_by_a_pod_that_mounts_them() {
    let mut world = World::new();
    let volumes =
        json!([{"name": "functions", "configMap": {"name": "f"}}, {"name": "out", "persistentVolumeClaim": {"claimName": "c"}}]);
    let mounts = json!([{"name": "functions", "mountPath": "/functions"}, {"name": "out", "mountPath": "/out"}]);
    world.change(json!({
        "sql": {"inline": "CREATE FUNCTION f() RETURNS INT LANGUAGE WASM AS 'f' USING FILE '/functions/f.wat'; SELECT f()"},
        "template": {"spec": {"volumes": volumes, "containers": [{"name": "worker", "volumeMounts": mounts}]}},
    }));
    world.until("a check", |server| !server.names("jobs.batch").is_empty()).await;

    let check = world.server.get("jobs.batch", &world.server.names("jobs.batch")[0]).unwrap();
    let pod = &check["spec"]["template"]["spec"];
    let last = |list: &Value| list.as_array().unwrap().last().unwrap().clone();
    assert_eq!((&last(&pod["volumes"]), &last(&pod["containers"][0]["volumeMounts"])), (&volumes[0], &mounts[0]));
}

#[tokio::test]
async fn readers_come_and_go_without_the_workers_and_outlast_an_edit() {
    let mut world = serving_world().await;
    let server = world.server.clone();
    let kinds = ["statefulsets.apps", "services", "networkpolicies.networking", "poddisruptionbudgets.policy"];
    let readers = || kinds.map(|kind| server.get(kind, "orders-read"));
    let worker = server.get("pods", "orders-0").unwrap();
    world.change(json!({"serving": {"replicas": 2, "resources": {"memory": "2Gi"}}}));
    world.passes(4).await;
    let [set, ..] = readers().map(Option::unwrap);
    let pod = &set["spec"]["template"]["spec"];
    assert_eq!((&set["spec"]["replicas"], &pod["containers"][0]["resources"]["limits"]["memory"]), (&json!(2), &json!("2Gi")));
    assert!(!pod.to_string().contains("worker-tls") && mounted(&server, "roles.json").contains("tiderace.reader"));
    assert_eq!(server.get("pods", "orders-0").unwrap()["metadata"]["uid"], worker["metadata"]["uid"]);

    world.change(json!({"config": {"checkpoint.interval": "7 s"}}));
    world.passes(10).await;
    assert_eq!(server.get(kinds[0], "orders-read").unwrap()["spec"], set["spec"]);

    world.change(json!({"sql": {"inline": "SELECT nope"}, "template": {"spec": {"nodeSelector": {"pool": "other"}}}}));
    until_reason(&mut world, "Stalled", "PlanInvalid").await;
    assert_eq!(server.get(kinds[0], "orders-read").unwrap()["spec"], set["spec"], "a refused edit reaches no reader");

    world.change(json!({"serving": {"replicas": 0}}));
    world.passes(6).await;
    assert!(readers().iter().all(Option::is_none) && !mounted(&server, "roles.json").contains("tiderace.reader"));
    assert!(server.get(JOBS, "orders").unwrap()["status"]["serving"]["readerHost"].is_null());
}

/// A job that asks for one reader. Its pod, which no controller of these tests creates, has this status.
async fn with_reader(status: Value) -> World {
    let mut world = serving_world().await;
    world.change(json!({"serving": {"replicas": 1}}));
    world.passes(4).await;

    let mut pod = world.server.get("statefulsets.apps", "orders-read").unwrap()["spec"]["template"].clone();
    pod["apiVersion"] = json!("v1");
    pod["kind"] = json!("Pod");
    pod["metadata"]["name"] = json!("orders-read-0");
    world.server.apply("pods", pod);

    let key = ("pods".to_owned(), NAMESPACE.to_owned(), "orders-read-0".to_owned());
    world.server.state().objects.get_mut(&key).unwrap()["status"] = status;
    world
}

#[tokio::test]
async fn a_reader_that_does_not_become_ready_is_named_with_its_cause() {
    let unschedulable = json!({"conditions": [{"type": "PodScheduled", "status": "False", "message": "Insufficient memory"}]});
    let end = json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}});
    let killed = json!({"containerStatuses": [{"name": "reader", "image": "", "imageID": "", "ready": false, "lastState": end}]});

    for (status, words) in
        [(unschedulable, "Insufficient memory"), (killed, "OOMKilled"), (json!({}), "kubectl logs orders-read-0")]
    {
        let mut world = with_reader(status).await;
        world.passes(2).await;
        assert_eq!(message(&world, "Warning"), "null", "it gets time to start");

        let warning = until_reason(&mut world, "Warning", "ReadersUnavailable").await;
        assert!(warning.contains(words), "{warning}");
        let series = |kind: &str| format!("job_readers{{job_name=\"orders\",job_namespace=\"{NAMESPACE}\",kind=\"{kind}\"}}");
        let metrics = world.context.metrics.text().unwrap();
        assert!(metrics.contains(&(series("desired") + " 1")) && metrics.contains(&(series("ready") + " 0")), "{metrics}");
    }

    let mut world = with_reader(json!({"conditions": [{"type": "Ready", "status": "True"}]})).await;
    world.advance(600);
    world.passes(2).await;
    assert_eq!(message(&world, "Warning"), "null");
}

#[tokio::test]
async fn a_reader_on_a_dead_node_is_deleted_by_force() {
    let world = with_reader(json!({})).await;
    let key = ("pods".to_owned(), NAMESPACE.to_owned(), "orders-read-0".to_owned());
    let due = world.server.state().time(0);
    world.server.state().objects.get_mut(&key).unwrap()["metadata"]["deletionTimestamp"] = json!(due);

    world.pass().await.unwrap();
    assert!(world.server.get("pods", "orders-read-0").is_some(), "its node gets time to confirm");
    world.advance(30);
    world.pass().await.unwrap();
    assert_eq!(world.server.get("pods", "orders-read-0"), None);
}

#[tokio::test]
async fn clients_follow_a_failover_while_the_statements_are_missing() {
    let mut world = crate::upgrades::new_world();
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "team"}, "data": {"a.sql": "SET a = b;"}});
    world.server.apply("configmaps", map);
    let sql = json!({"inline": "SELECT 1", "include": [{"name": "team", "key": "a.sql"}]});
    let storage = json!({"size": "1Gi", "copies": 2});
    crate::upgrades::start(&mut world, json!({"sql": sql, "replicas": 3, "storage": storage, "serving": {}})).await;

    world.server.delete("configmaps", "team");
    until_reason(&mut world, "Ready", "ConfigMapMissing").await;
    world.server.state().workers.cut_off("orders-0");
    let selected = |server: &ApiServer| {
        server.get("services", "orders-sql").unwrap()["spec"]["selector"]["statefulset.kubernetes.io/pod-name"].clone()
    };
    world.until("the Service selects the survivor", |server| selected(server) == "orders-1").await;

    let certificate = secret(&world.server, "orders-worker-tls");
    world.advance(70 * 86_400);
    world.passes(3).await;
    assert_ne!(secret(&world.server, "orders-worker-tls"), certificate);
}

#[tokio::test]
async fn a_job_with_invalid_amounts_is_tended_and_keeps_its_pods() {
    let mut world = serving_world().await;
    let server = world.server.clone();
    let serving = |memory: &str| json!({"replicas": 1, "resources": {"memory": memory}});
    world.change(json!({"serving": serving("2Gi")}));
    world.passes(4).await;
    let pods = || {
        let readers = server.get("statefulsets.apps", "orders-read").unwrap();
        (server.get("pods", "orders-0").unwrap()["metadata"]["uid"].clone(), readers["spec"].clone())
    };
    let before = pods();

    world.change(json!({"resources": {"memory": "0"}, "serving": serving("0.5")}));
    let message = until_reason(&mut world, "Stalled", "InvalidSpec").await;
    assert!(
        message.starts_with("spec.resources.memory must be") && message.contains("; spec.serving.resources.memory"),
        "{message}"
    );

    server.delete("services", "orders-sql");
    world.context.mark_setting_changed((NAMESPACE.to_owned(), "orders".to_owned()));
    world.until("the Service is back", |server| server.get("services", "orders-sql").is_some()).await;
    assert_eq!(pods(), before);

    world.change(json!({"resources": null, "serving": serving("2Gi")}));
    world.until_ready("Running").await;
    assert_eq!(pods(), before);
}
