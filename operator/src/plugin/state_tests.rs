//! The commands that concern a job's state and files, against a mock API server.
#![allow(clippy::unwrap_used, reason = "tests")]

use serde_json::{Value, json};

use super::mock::{self, Call, Calls, job, list, object};
use super::tests::{cluster, command};
use super::{Outcome, Session};
use crate::model::names;

fn spec(sql: &str) -> Value {
    json!({"sql": {"inline": sql}, "storage": {"size": "1Gi"}})
}

fn manifest(spec: &Value) -> Value {
    json!({"apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingJob", "metadata": {"name": "orders"}, "spec": spec})
}

fn revision(spec: &Value) -> String {
    names::revision("orders", &serde_json::from_value(spec.clone()).unwrap(), spec["sql"]["inline"].as_str().unwrap())
}

fn old_spec() -> Value {
    spec("SELECT 1")
}

fn live_spec() -> Value {
    let mut spec = spec("SELECT 2");
    spec["config"] = json!({"engine.tick": "1s"});
    spec["replicas"] = json!(3);
    spec
}

/// A job that has run two revisions, and whose planning pods find `outcome`. With `format` 0 all is of version 0.1.
fn session(outcome: &'static str, format: u32) -> (Session, Calls) {
    session_with(outcome, format, |_| {})
}

fn session_with(outcome: &'static str, format: u32, change: impl FnOnce(&mut Value)) -> (Session, Calls) {
    let mut live = job();
    let entry = |spec: &Value, at: &str| {
        json!({
            "revision": revision(spec), "image": "example/tiderace:1", "at": at, "wasReady": true,
            "replicas": spec["replicas"].as_u64().unwrap_or(1), "resumedFrom": "resumed from checkpoint 7",
        })
    };

    live["spec"] = live_spec();
    live["status"]["deployed"]["revision"] = json!(revision(&live_spec()));
    live["status"]["history"] = json!([entry(&old_spec(), "2026-11-21T17:00:00Z"), entry(&live_spec(), "2026-11-21T18:57:00Z")]);

    live["status"]["state"] = json!({
        "revision": revision(&live_spec()), "checkpointFormat": 3, "planVersion": 2,
        "lastCheckpoint": {"version": 9, "time": "2026-11-21T18:59:00Z"},
        "resumedFrom": {"source": "Checkpoint", "message": "resumed from checkpoint 7", "epoch": 12, "at": "2026-11-21T18:57:00Z"},
    });

    let verdict = json!({"name": "group-aggregate.1", "verdict": if outcome == "Kept" { "keep" } else { "dropped" }});
    let mut reply = json!({
        "valid": true, "engineVersion": "0.1.0", "planHash": "sha256:1", "checkpointFormat": format,
        "state": {"outcome": outcome, "operators": [verdict]},
    });
    if format == 0 {
        live["status"]["state"]["checkpointFormat"].take();
        reply = json!({"valid": true, "engineVersion": "0.1.0", "planHash": "sha256:1"});
    }
    change(&mut live);

    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": []}, "status": {"phase": "Succeeded"}});
    mock::session(move |call: &Call, before| match (call.method.as_str(), call.path.split('?').next()?) {
        ("POST", _) => Some((201, call.body.to_string())),
        (_, path) if path.ends_with("/streamingjobs/orders") => object(&live),
        (_, path) if path.ends_with("/log") => Some((200, reply.to_string())),
        (_, path) if path.contains("/pods/orders-plan-") => object(&pod),
        (_, path) if path.contains("/configmaps/") => {
            let spec = [old_spec(), live_spec()].into_iter().find(|spec| path.ends_with(&revision(spec)))?;
            object(&json!({"metadata": {}, "data": {"job.yaml": manifest(&spec).to_string()}}))
        }
        (_, path) if path.ends_with("/metrics") => None,
        _ => cluster(call, before),
    })
}

async fn diff(session: &Session, spec: &Value) -> (Outcome, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, manifest(spec).to_string()).unwrap();
    let (outcome, text) = command(session, &["diff", "-f", file.path().to_str().unwrap()]).await;
    (outcome.unwrap(), text)
}

fn bodies(calls: &Calls, method: &str) -> Vec<Value> {
    calls.lock().unwrap().iter().filter(|call| call.method == method).map(|call| call.body.clone()).collect()
}

#[tokio::test]
async fn diff_compares_with_the_revision_that_wrote_the_state() {
    let (session, calls) = session("Kept", 3);
    let (outcome, text) = diff(&session, &spec("SELECT 3")).await;
    assert!(outcome == Outcome::Done && text.contains("group-aggregate.1  keep") && text.contains("keeps all state"), "{text}");
    let pod = &bodies(&calls, "POST")[0]["spec"];
    assert_eq!(pod["volumes"][1]["configMap"]["name"], revision(&live_spec()));
    assert_eq!(pod["containers"][0]["env"], json!([{"name": "TIDERACE_PREVIOUS_PLAN_VERSION", "value": "2"}]));
    assert!(bodies(&calls, "PATCH").is_empty());

    let (outcome, text) = diff(&session, &live_spec()).await;
    assert!(outcome == Outcome::Done && text.contains("already deployed"), "{text}");
    let mut stateless = spec("SELECT 3");
    stateless["upgrade"] = json!({"mode": "Stateless"});
    assert_eq!(diff(&session, &stateless).await.0, Outcome::DropsState);
}

#[tokio::test]
async fn diff_fails_until_the_manifest_names_the_revision_that_drops_state() {
    let (session, _) = session("Dropped", 3);
    let mut wanted = spec("SELECT 3");
    let (outcome, text) = diff(&session, &wanted).await;

    // The manifest has no replicas, so the job keeps its three.
    let mut applied = wanted.clone();
    applied["replicas"] = json!(3);
    assert!(outcome == Outcome::DropsState && text.contains(&format!("allowDroppedState: {}", revision(&applied))), "{text}");

    wanted["upgrade"] = json!({"allowDroppedState": revision(&old_spec())});
    assert_eq!(diff(&session, &wanted).await.0, Outcome::DropsState);
    wanted["upgrade"] = json!({"allowDroppedState": revision(&applied)});
    assert_eq!(diff(&session, &wanted).await.0, Outcome::Done);
}

#[tokio::test]
async fn diff_names_the_revision_with_the_defaults_that_an_edit_takes() {
    let resources = json!({"cpuRequest": "100m"});
    let (session, _) = session_with("Dropped", 3, |job| job["status"]["defaults"] = json!([{"resources": resources}]));
    assert!(diff(&session, &live_spec()).await.1.contains("already deployed"));

    let mut applied = spec("SELECT 3");
    applied["replicas"] = json!(3);
    applied["resources"] = resources;
    let (_, text) = diff(&session, &spec("SELECT 3")).await;
    assert!(text.contains(&format!("allowDroppedState: {}", revision(&applied))), "{text}");
}

#[tokio::test]
async fn diff_of_several_jobs_reads_their_config_maps_from_the_file_and_gives_the_worst_outcome() {
    let (session, calls) = session("Dropped", 3);
    let mut edited = spec("SELECT 3");
    edited["sql"]["include"] = json!([{"name": "team", "key": "a.sql"}]);
    let map = json!({"kind": "ConfigMap", "metadata": {"name": "team"}, "data": {"a.sql": "SET a = b"}});
    let mut invalid = manifest(&json!({"sql": {"inline": "SELECT 1"}, "resources": {"cpuRequest": 2}}));
    invalid["metadata"]["name"] = json!("greedy");

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("{invalid}\n---\n{map}\n---\n{}", manifest(&edited))).unwrap();
    let (outcome, text) = command(&session, &["diff", "-f", file.path().to_str().unwrap()]).await;
    assert!(text.ends_with("0 of 2 jobs passed\ninvalid: greedy\nwould drop state: orders\n"), "{text}");
    assert_eq!(outcome.unwrap(), Outcome::Unhealthy);
    assert!(bodies(&calls, "POST")[1]["data"]["job.yaml"].as_str().unwrap().contains("SET a = b"));
}

#[tokio::test]
async fn diff_gives_no_verdict_with_an_old_image_that_the_change_would_replace() {
    let (session, _) = session("Kept", 0);
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut wanted = spec("SELECT 3");
    std::fs::write(&file, manifest(&wanted).to_string()).unwrap();
    let error = command(&session, &["diff", "-f", file.path().to_str().unwrap()]).await.0.unwrap_err();
    assert!(error.to_string().contains("--image"), "{error}");
    wanted["image"] = json!("example/tiderace:1");
    assert_eq!(diff(&session, &wanted).await.0, Outcome::DropsState);
}

#[tokio::test]
async fn history_and_status_say_what_a_start_resumed_from() {
    let (session, _) = session("Kept", 3);
    let text = command(&session, &["history", "orders"]).await.1;
    let words: Vec<Vec<&str>> = text.lines().skip(1).map(|line| line.split_whitespace().take(5).collect()).collect();
    assert_eq!(words[0], [revision(&old_spec()).as_str(), "2h", "example/tiderace:1", "1", "replaced"]);
    assert_eq!(words[1], [revision(&live_spec()).as_str(), "3m", "example/tiderace:1", "3", "deployed"]);
    let text = command(&session, &["status", "orders"]).await.1;
    assert!(text.contains("Checkpoint  9, 60s ago") && text.contains("Last start  3m ago: resumed from checkpoint 7"), "{text}");
}

#[tokio::test]
async fn rollback_restores_the_fields_of_the_previous_revision() {
    let (session, calls) = session("Kept", 3);
    let (outcome, text) = command(&session, &["rollback", "orders", "--dry-run"]).await;
    assert!(outcome.unwrap() == Outcome::Done && bodies(&calls, "PATCH").is_empty(), "{text}");
    assert_eq!(command(&session, &["rollback", "orders"]).await.0.unwrap(), Outcome::Done);
    assert_eq!(bodies(&calls, "PATCH"), [json!({"spec": {"sql": {"inline": "SELECT 1"}, "config": null, "replicas": 1}})]);
    assert!(command(&session, &["rollback", "orders", "--to", "orders-0000000000"]).await.0.is_err());
}

#[tokio::test]
async fn an_autoscaled_job_shows_its_decisions_and_keeps_its_size() {
    let mut applied = live_spec();
    applied["replicas"] = json!(2);
    applied["autoscale"] = json!({"maxReplicas": 8});

    let (session, calls) = session_with("Kept", 3, |live| {
        live["spec"] = applied.clone();
        let status = &mut live["status"];
        let history = status["history"].as_array_mut().unwrap();
        history
            .insert(1, json!({"revision": "orders-2222222222", "image": "example/tiderace:1", "replicas": 2, "wasReady": true}));
        history[2]["autoscaled"] = json!(true);

        let rescale = json!({
            "at": "2026-11-21T18:57:00Z", "from": 2, "to": 3, "reason": "Overloaded", "message": "busy", "result": "Helped",
            "resultMessage": "faster", "pauseSeconds": 7,
        });
        status["autoscale"] = json!({"replicas": 3, "reason": "WithinTarget", "message": "fine", "history": [rescale]});
        status["stableRevision"] = json!(revision(&live_spec()));
    });

    let text = command(&session, &["status", "orders"]).await.1;
    for line in [
        "Autoscale  3 worker(s) of 1 to 8, WithinTarget: fine",
        "3m ago  2 to 3, Overloaded: busy",
        "Helped, paused for 7s: faster",
    ] {
        assert!(text.contains(line), "{text}");
    }

    assert!(diff(&session, &applied).await.1.contains("already deployed"));
    assert_eq!(command(&session, &["rollback", "orders"]).await.0.unwrap(), Outcome::Done);
    assert_eq!(bodies(&calls, "PATCH"), [json!({"spec": {"sql": {"inline": "SELECT 1"}, "config": null}})]);
}

#[tokio::test]
async fn rollback_changes_nothing_if_state_would_be_lost() {
    let (old_image, calls) = session("Kept", 2);
    let (outcome, text) = command(&old_image, &["rollback", "orders", "--allow-dropped-state"]).await;
    assert!(
        outcome.unwrap() == Outcome::Unhealthy && text.contains("cannot read") && bodies(&calls, "PATCH").is_empty(),
        "{text}"
    );

    let (session, calls) = session("Dropped", 3);
    assert_eq!(command(&session, &["rollback", "orders"]).await.0.unwrap(), Outcome::DropsState);
    assert!(bodies(&calls, "PATCH").is_empty());
    assert_eq!(command(&session, &["rollback", "orders", "--allow-dropped-state"]).await.0.unwrap(), Outcome::Done);
    assert_eq!(bodies(&calls, "PATCH")[0]["spec"]["upgrade"]["allowDroppedState"], revision(&old_spec()));
}

fn snapshot(name: &str, job: &str, phase: &str, message: &str) -> Value {
    let condition = json!({"type": "Complete", "status": "False", "reason": "R", "message": message, "lastTransitionTime": "2026-11-21T18:00:00Z"});
    json!({
        "metadata": {"name": name, "creationTimestamp": "2026-11-21T18:00:00Z"}, "spec": {"jobRef": {"name": job}},
        "status": {"phase": phase, "bytes": 2048, "source": {"revision": "orders-6f9c"}, "conditions": [condition]},
    })
}

#[tokio::test]
async fn snapshots_are_created_awaited_and_listed() {
    let (session, calls) = mock::session(|call: &Call, before| match (call.method.as_str(), call.path.split('?').next()?) {
        ("POST", _) => Some((201, call.body.to_string())),
        (_, path) if path.ends_with("/orders-20261121-190000") => {
            object(&snapshot("a", "orders", "Complete", "saved to s3://b/a"))
        }
        (_, path) if path.ends_with("/broken") => object(&snapshot("broken", "orders", "Failed", "no such bucket")),
        (_, path) if path.ends_with("/streamingsnapshots") => {
            list(&json!([snapshot("a", "orders", "Complete", "saved to s3://b/a"), snapshot("z", "other", "Taking", "")]))
        }
        _ => cluster(call, before),
    });

    let (outcome, text) = command(&session, &["snapshot", "create", "orders", "--uri", "s3://b", "--retain"]).await;
    assert_eq!((outcome.unwrap(), text.as_str()), (Outcome::Done, "orders-20261121-190000: Complete: saved to s3://b/a\n"));
    assert_eq!(
        bodies(&calls, "POST")[0]["spec"],
        json!({"jobRef": {"name": "orders"}, "uri": "s3://b", "deletionPolicy": "Retain"})
    );
    assert_eq!(command(&session, &["snapshot", "create", "orders", "--name", "broken"]).await.0.unwrap(), Outcome::Unhealthy);
    assert!(command(&session, &["snapshot", "create", "missing"]).await.0.is_err());
    insta::assert_snapshot!(command(&session, &["snapshot", "list", "orders"]).await.1, @r"
    SNAPSHOT  JOB     TRIGGER  PHASE     AGE  SIZE     REVISION     DETAILS
    a         orders  Manual   Complete  60m  2.0 KiB  orders-6f9c  saved to s3://b/a
    ");
}

#[tokio::test]
async fn cp_creates_its_destination_only_if_all_arrived() {
    let pod = tempfile::tempdir().unwrap();
    let local = tempfile::tempdir().unwrap();
    std::fs::create_dir(pod.path().join("totals")).unwrap();
    std::fs::write(pod.path().join("totals/part-0.csv"), "ann,12\n").unwrap();
    std::os::unix::fs::symlink("part-0.csv", pod.path().join("totals/link")).unwrap();

    let (mut session, _) = mock::session(cluster);
    let destination = local.path().join("out");
    let expected = "exec --namespace shop --container worker pod/orders-1 -- tiderace archive /var/lib/tiderace/totals";
    for (exit, is_copied) in [(1, false), (0, true), (0, false)] {
        let script = format!("[ \"$*\" = '{expected}' ] && tar -C \"$0\" -c totals && exit {exit}");
        session.kubectl = vec!["sh".into(), "-c".into(), script.into(), pod.path().into()];
        let (outcome, _) = command(&session, &["cp", "orders:totals", destination.to_str().unwrap(), "--worker", "1"]).await;
        assert_eq!(outcome.is_ok(), is_copied, "{outcome:?}");
        assert_eq!(std::fs::read_dir(&local).unwrap().count(), usize::from(exit == 0));
    }

    assert_eq!(std::fs::read_to_string(destination.join("part-0.csv")).unwrap(), "ann,12\n");
    assert!(!destination.join("link").is_symlink());
}
