//! The snapshot routes of the workers in memory, the pods that copy, serve and delete snapshots, and a bucket.
//!
//! A checkpoint's content is the name of the revision that wrote it.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use kube::api::DynamicObject;
use serde_json::{Value, json};
use tiderace_crds::admin::snapshots::{SnapshotReply, SnapshotState};
use tiderace_operator::reconcile::{reconcile_schedule, reconcile_snapshot};
use tiderace_operator::worker_client::{CallError, SnapshotCall, Target};

use crate::JOBS;
use crate::api_server::{Fault, Key, State};
use crate::operator::World;
use crate::worker::{contents, is_operator, is_trusted};

pub const SNAPSHOTS: &str = "streamingsnapshots.tiderace";

#[derive(Default)]
pub struct Snapshots {
    /// By name.
    pub pins: BTreeMap<String, String>,
    /// By URI.
    pub bucket: BTreeMap<String, String>,
    /// By the name of the claim.
    pub volumes: BTreeMap<String, String>,
    /// The pod that was last asked for each snapshot. Another one doesn't know it.
    asked: BTreeMap<String, String>,
    /// Whether no checkpoint comes.
    pub is_stalled: bool,
    /// Whether the bucket and the volumes refuse writes.
    pub is_read_only: bool,
    /// The URIs at which a pod serves a snapshot.
    pub served: Vec<String>,
}

fn reply(name: &str, state: SnapshotState) -> SnapshotReply {
    let mut reply = SnapshotReply::new(name, state);
    match state {
        SnapshotState::Failed => {
            reply.error = serde_json::from_value(json!({"code": "TR-4004", "message": "access denied"})).ok()
        }
        SnapshotState::Pending => {}
        _ => {
            reply.checkpoint = Some(7);
            reply.bytes = Some(3 << 30);
        }
    }

    reply
}

impl State {
    pub fn snapshot_call(&mut self, target: &Target, call: SnapshotCall<'_>) -> Result<Option<SnapshotReply>, CallError> {
        let uid = self.reach(target)?;
        let pod = self.objects.values().find(|object| object["metadata"]["uid"] == uid).unwrap().clone();
        assert!(is_operator(&target.identity.certificate) && pod["metadata"]["name"].as_str().unwrap().ends_with("-0"));

        if pod["spec"]["containers"][0]["image"].as_str().unwrap().starts_with("old") {
            return Ok(None);
        }

        let store = &mut self.snapshots;
        match call {
            SnapshotCall::Take(request) => {
                if pod["metadata"]["labels"]["tiderace.dev/epoch"].as_str().unwrap().parse() != Ok(request.epoch) {
                    return Err(CallError::Refused { status: 409, body: "another epoch".to_owned() });
                }

                let is_new = store.asked.insert(request.name.clone(), uid.clone()) != Some(uid);
                if is_new || store.is_stalled {
                    return Ok(Some(reply(&request.name, SnapshotState::Pending)));
                }

                let revision = pod["metadata"]["annotations"]["tiderace.dev/revision"].as_str().unwrap();
                let content = store.pins.entry(request.name.clone()).or_insert_with(|| revision.to_owned()).clone();
                let state = match &request.uri {
                    None => SnapshotState::Pinned,
                    Some(_) if store.is_read_only => SnapshotState::Failed,
                    Some(uri) => {
                        store.bucket.insert(uri.clone(), content);
                        SnapshotState::Complete
                    }
                };
                Ok(Some(reply(&request.name, state)))
            }
            SnapshotCall::Read(name) => Ok((store.asked.get(name) == Some(&uid)).then(|| reply(name, SnapshotState::Pending))),
            SnapshotCall::Release(name) => {
                store.pins.remove(name);
                store.asked.remove(name);
                Ok(None)
            }
            _ => panic!("unknown call {call:?}"),
        }
    }

    /// Runs the pods that handle snapshots, once they have what they mount.
    pub fn tend_snapshot_pods(&mut self) {
        self.snapshots.served.clear();
        for key in self.keys("pods") {
            let mut pod = self.objects[&key].clone();
            if pod["spec"]["containers"][0]["name"] != "snapshot" || !pod["status"]["containerStatuses"].is_null() {
                continue;
            }

            if let Some(result) = self.run_snapshot_pod(&key, &pod) {
                let (phase, code) = if result.state == SnapshotState::Complete { ("Succeeded", 0) } else { ("Failed", 1) };
                let end = json!({"terminated": {"exitCode": code, "message": json!(result).to_string()}});
                let container =
                    json!({"name": "snapshot", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": end});
                pod["status"] = json!({"phase": phase, "containerStatuses": [container]});
                self.put(&key, pod, true);
            }
        }
    }

    /// How the pod ends, if it does.
    fn run_snapshot_pod(&mut self, key: &Key, pod: &Value) -> Option<SnapshotReply> {
        let arguments: Vec<&str> = pod["spec"]["containers"][0]["args"].as_array()?.iter().filter_map(Value::as_str).collect();
        let exists = |plural: &str, name: &str| self.objects.contains_key(&(plural.to_owned(), key.1.clone(), name.to_owned()));
        if pod["spec"]["serviceAccountName"].as_str().is_some_and(|account| !exists("serviceaccounts", account)) {
            return None;
        }

        let end = |is_done: bool| Some(reply("", if is_done { SnapshotState::Complete } else { SnapshotState::Failed }));
        if let ["snapshot-delete", uri] = arguments[..] {
            let has_key = pod["spec"]["containers"][0]["envFrom"][0]["secretRef"]["name"] == "s3";
            if has_key && !self.snapshots.is_read_only {
                self.snapshots.bucket.remove(uri);
            }
            return end(has_key && !self.snapshots.is_read_only);
        }

        let mounted = |kind: &str, field: &str| pod["spec"]["volumes"].as_array()?.iter().find_map(|v| v[kind][field].as_str());
        let secret = mounted("secret", "secretName").filter(|name| exists("secrets", name))?;
        let claim = mounted("persistentVolumeClaim", "claimName").filter(|name| exists("persistentvolumeclaims", name))?;
        let job = pod["metadata"]["labels"]["app.kubernetes.io/instance"].as_str().unwrap();
        let own = contents(self, &(key.1.clone(), secret.to_owned()));

        let worker = contents(self, &(key.1.clone(), format!("{job}-worker-tls")));
        let now = Timestamp::from_millisecond(self.now_ms() as i64).unwrap();
        let is_trusted_as = |name| is_trusted(&worker["ca.crt"], &own["tls.crt"], name, now).is_ok();
        assert!(!own.contains_key("ca.key") && !is_operator(&own["tls.crt"]) && !is_trusted_as(Some("tiderace-worker")));

        match arguments[..] {
            ["snapshot-copy", "--from", _, "--name", name, "--to", _] => {
                assert!(is_trusted_as(None) && pod["metadata"]["labels"]["tiderace.dev/snapshot-of"] == job);
                let content = self.snapshots.pins.get(name).filter(|_| !self.snapshots.is_read_only).cloned();
                self.snapshots.volumes.extend(content.clone().map(|content| (claim.to_owned(), content)));
                end(content.is_some())
            }
            ["snapshot-serve", _] => {
                let host = format!("{secret}.{}.svc", key.1);
                assert!(is_trusted_as(Some(&host)) && !is_trusted_as(None));
                if exists("services", secret) && self.snapshots.volumes.contains_key(claim) {
                    self.snapshots.served.push(format!("https://{host}:8443"));
                }
                None
            }
            _ => panic!("unknown command {arguments:?}"),
        }
    }
}

impl World {
    /// One pass over each snapshot, and over the schedule of each job. If the operator dies in one, another takes over.
    pub async fn snapshot_passes(&mut self) {
        for plural in [SNAPSHOTS, JOBS] {
            let keys = self.server.state().keys(plural);
            for (_, namespace, name) in keys {
                let trigger: DynamicObject =
                    serde_json::from_value(json!({"metadata": {"name": name, "namespace": namespace}})).unwrap();
                let trigger = Arc::new(trigger);
                let context = Arc::clone(&self.context);
                let result = if plural == JOBS {
                    reconcile_schedule(trigger, context).await
                } else {
                    reconcile_snapshot(trigger, context).await
                };

                if result.is_err() && self.server.state().fault.is_death() {
                    self.server.state().fault = Fault::None;
                    self.restart();
                }
            }
        }
    }
}
