//! What Kubernetes' controllers and kubelets do: StatefulSets, Jobs, volumes, pods, and the deletion of what is owned.

use serde_json::{Value, json};

use crate::api_server::{ApiServer, Key, Propagation, State};
use crate::ordered_state::order_of;
use crate::worker::{Outcome, can_rescale, check, revision_of, workers_of};

/// The most pods that a test gives a StatefulSet.
const PODS_MAX: u64 = 8;

impl ApiServer {
    /// What they do in a while.
    pub fn live(&self) {
        let mut state = self.state();
        state.tend_claims();
        state.tend_jobs();
        state.tend_sets();
        state.tend_pods();
        state.tend_snapshot_pods();
        state.end_jobs();
        state.collect_garbage();
    }
}

fn owner(object: &Value) -> Value {
    json!([{
        "apiVersion": object["apiVersion"], "kind": object["kind"], "name": object["metadata"]["name"],
        "uid": object["metadata"]["uid"], "controller": true, "blockOwnerDeletion": true,
    }])
}

impl State {
    /// An object that a controller makes; what refuses it stands in an Event of `of`.
    fn make(&mut self, key: &Key, object: Value, of: &Value) -> bool {
        let object = self.mutate(&key.0, object);
        if let Err((_, refused)) = self.admit(key, &object) {
            let message = format!("create {} failed error: {}", key.0, refused["message"].as_str().unwrap());
            let name = format!("{}.{}", of["metadata"]["name"].as_str().unwrap(), key.0);
            let event = json!({
                "apiVersion": "v1", "kind": "Event", "type": "Warning", "reason": "FailedCreate", "message": message,
                "involvedObject": {"uid": of["metadata"]["uid"]}, "lastTimestamp": self.time(0),
            });
            self.put(&("events".into(), key.1.clone(), name), event, false);
            return false;
        }

        self.put(key, object, false);
        true
    }

    /// Volumes are there at once, and grow where they may: whether they may was asked before.
    fn tend_claims(&mut self) {
        for key in self.keys("persistentvolumeclaims") {
            let mut claim = self.objects[&key].clone();
            if claim["status"]["phase"] == "Lost" {
                continue;
            }
            claim["status"] = json!({"phase": "Bound", "capacity": claim["spec"]["resources"]["requests"]});
            self.put(&key, claim, true);
        }
    }

    fn tend_jobs(&mut self) {
        for key in self.keys("jobs.batch") {
            let job = self.objects[&key].clone();
            let pod_key = ("pods".to_owned(), key.1.clone(), format!("{}-x", key.2));
            if job["status"]["conditions"].is_array() || job["spec"]["template"].is_null() || self.objects.contains_key(&pod_key)
            {
                continue;
            }

            let mut pod = job["spec"]["template"].clone();
            pod["apiVersion"] = json!("v1");
            pod["kind"] = json!("Pod");
            pod["metadata"]["labels"]["batch.kubernetes.io/job-name"] = json!(key.2);
            pod["metadata"]["ownerReferences"] = owner(&job);
            self.make(&pod_key, pod, &job);
        }
    }

    fn end_jobs(&mut self) {
        for key in self.keys("jobs.batch") {
            let pod = self.objects.get(&("pods".into(), key.1.clone(), format!("{}-x", key.2)));
            let end = match pod.and_then(|pod| pod["status"]["phase"].as_str()) {
                Some("Succeeded") => "Complete",
                Some("Failed") => "Failed",
                _ => continue,
            };

            let mut job = self.objects[&key].clone();
            if job["status"]["conditions"].is_null() {
                job["status"] = json!({"conditions": [{"type": end, "status": "True"}]});
                self.put(&key, job, true);
            }
        }
    }

    fn tend_sets(&mut self) {
        for key in self.keys("statefulsets.apps") {
            let set = self.objects[&key].clone();
            if set["spec"]["template"].is_null() || !set["metadata"]["deletionTimestamp"].is_null() {
                continue; // a test's, of somebody else; or it is done with
            }
            if set["metadata"]["labels"]["app.kubernetes.io/component"] == "reader" {
                continue; // only workers are simulated
            }

            let replicas = set["spec"]["replicas"].as_u64().unwrap_or(1);
            for ordinal in 0..replicas.max(PODS_MAX) {
                self.tend_set_pod(&set, &("pods".to_owned(), key.1.clone(), format!("{}-{ordinal}", key.2)), ordinal < replicas);
            }
        }
    }

    fn tend_set_pod(&mut self, set: &Value, pod_key: &Key, is_wanted: bool) {
        match self.objects.get(pod_key).cloned() {
            Some(mut pod) => {
                let selected = set["spec"]["selector"]["matchLabels"].as_object().unwrap();
                if !selected.iter().all(|(label, value)| pod["metadata"]["labels"][label] == *value) {
                    return; // it isn't its own any more
                }

                if pod["metadata"]["ownerReferences"].as_array().is_none_or(Vec::is_empty) {
                    pod["metadata"]["ownerReferences"] = owner(set);
                    self.put(pod_key, pod, false);
                }

                if !is_wanted {
                    self.delete(pod_key, Propagation::Background);
                }
            }
            None if is_wanted => self.make_worker(set, pod_key),
            None => {}
        }
    }

    fn make_worker(&mut self, set: &Value, pod_key: &Key) {
        let mut pod = set["spec"]["template"].clone();
        let epoch: u64 = pod["metadata"]["labels"]["tiderace.dev/epoch"].as_str().unwrap().parse().unwrap();
        let job = &set["metadata"]["labels"]["tiderace.dev/job"];
        let others = self.objects.iter().filter(|(k, p)| {
            let labels = &p["metadata"]["labels"];
            k.0 == "pods" && labels["tiderace.dev/epoch"].is_string() && labels["tiderace.dev/job"] == *job
        });
        let absent = order_of(&pod).map(|order| order.absent).unwrap_or_default();

        let others = others.filter(|(key, _)| absent.iter().all(|absent| !key.2.ends_with(&format!("-{}", absent.ordinal))));
        for (_, other) in others.filter(|(_, other)| !(can_rescale(&self.workers, other) && self.workers.is_idle(other))) {
            assert_eq!(other["metadata"]["labels"]["tiderace.dev/epoch"], epoch.to_string(), "two epochs at once");
        }

        let ordinal: usize = pod_key.2.rsplit('-').next().unwrap().parse().unwrap();
        let previous_workers = order_of(&pod).map_or(0, |order| order.previous_workers as usize);
        let can_wait = can_rescale(&self.workers, &pod);
        assert!(ordinal < workers_of(&pod).max(previous_workers) || can_wait, "more pods than the job has workers");

        for template in set["spec"]["volumeClaimTemplates"].as_array().into_iter().flatten() {
            let volume = template["metadata"]["name"].as_str().unwrap();
            let claim = format!("{volume}-{}", pod_key.2);
            let claim_key = ("persistentvolumeclaims".to_owned(), pod_key.1.clone(), claim.clone());
            if !self.objects.contains_key(&claim_key) && !self.make(&claim_key, template.clone(), set) {
                return;
            }
            let volume = json!({"name": volume, "persistentVolumeClaim": {"claimName": claim}});
            pod["spec"]["volumes"].as_array_mut().unwrap().push(volume);
        }

        pod["apiVersion"] = json!("v1");
        pod["kind"] = json!("Pod");
        pod["metadata"]["ownerReferences"] = owner(set);
        if self.make(pod_key, pod, set) {
            self.epochs.push(epoch);
        }
        self.tend_claims();
    }

    /// Kubelets: containers start where they can, and pods go when theirs have ended.
    fn tend_pods(&mut self) {
        let now = self.now_ms();
        for key in self.keys("pods") {
            let mut pod = self.objects[&key].clone();
            if !pod["metadata"]["deletionTimestamp"].is_null() {
                if self.workers.has_ended(&pod, now) && pod["metadata"]["finalizers"].as_array().is_none_or(Vec::is_empty) {
                    self.remove(&key);
                }
                continue;
            }

            let container = pod["spec"]["containers"][0]["name"].as_str().unwrap_or_default().to_owned();
            if !matches!(container.as_str(), "worker" | "check") || pod["metadata"]["ownerReferences"].is_null() {
                continue; // a test's, of somebody else
            }
            if matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed")) {
                continue;
            }

            let status = match self.why_not(&pod) {
                Some(status) => status,
                None if container == "check" => {
                    let reply = check(self, &pod);
                    let code = i32::from(!reply.valid);
                    let end = json!({"terminated": {"exitCode": code, "message": serde_json::to_string(&reply).unwrap()}});
                    let phase = if code == 0 { "Succeeded" } else { "Failed" };
                    json!({"phase": phase, "containerStatuses": [container_status(&container, false, 0, &end, &Value::Null)]})
                }
                None => with_sidecars(&pod, self.tend_worker(&pod, now)),
            };
            pod["status"] = status;
            self.put(&key, pod, true);
        }
    }

    /// What keeps a pod from starting, as its status says it.
    fn why_not(&self, pod: &Value) -> Option<Value> {
        if self.workers.is_there(pod) {
            return None;
        }

        let requests_cpu = pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] != "0";
        if self.workers.no_room && requests_cpu || self.workers.no_room_for.is_some_and(|name| pod["metadata"]["name"] == name) {
            let why = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/3 nodes are available: 3 Insufficient cpu."});
            return Some(json!({"phase": "Pending", "conditions": [why]}));
        }

        if pod["spec"]["schedulingGates"].as_array().is_some_and(|gates| !gates.is_empty()) {
            let why = json!({"type": "PodScheduled", "status": "False", "reason": "SchedulingGated", "message": "Scheduling is blocked due to non-empty scheduling gates"});
            return Some(json!({"phase": "Pending", "conditions": [why]}));
        }

        let container = &pod["spec"]["containers"][0];
        let name = container["name"].as_str().unwrap();
        let waits = |reason: &str, message: &str| {
            let waiting = json!({"waiting": {"reason": reason, "message": message}});
            json!({"phase": "Pending", "containerStatuses": [container_status(name, false, 0, &waiting, &Value::Null)]})
        };
        if let Some(init) = pod["spec"]["initContainers"].as_array().into_iter().flatten().find_map(failed) {
            let mut status = waits("PodInitializing", "");
            status["conditions"] = json!([{"type": "Initialized", "status": "False"}]);
            status["initContainerStatuses"] = json!([init]);
            return Some(status);
        }

        if container["image"].as_str().unwrap().contains("missing") {
            return Some(waits("ImagePullBackOff", "not found"));
        }

        for volume in pod["spec"]["volumes"].as_array().into_iter().flatten() {
            let has = |plural: &str, name: &Value| {
                let at = (
                    plural.to_owned(),
                    pod["metadata"]["namespace"].as_str().unwrap().to_owned(),
                    name.as_str().unwrap().to_owned(),
                );
                self.objects.contains_key(&at)
            };

            let map = revision_of(volume);
            let secret = &volume["secret"]["secretName"];
            let is_required = !map.is_null() && volume["configMap"]["optional"] != true;
            if (is_required && !has("configmaps", map)) || (!secret.is_null() && !has("secrets", secret)) {
                return Some(waits("ContainerCreating", ""));
            }
        }

        None
    }

    fn tend_worker(&mut self, pod: &Value, now: u64) -> Value {
        if !self.workers.is_there(pod) {
            let process = crate::worker::Process::start(self, pod, now);
            self.workers.add(pod, process);
        }

        let condition = |is_ready: bool| json!([{"type": "Ready", "status": if is_ready { "True" } else { "False" }}]);
        let address = self.workers.address(pod);
        match self.workers.look(pod, now) {
            Outcome::Up { is_ready } => json!({
                "phase": "Running", "podIP": address, "conditions": condition(is_ready),
                "containerStatuses": [container_status("worker", is_ready, self.workers.restarts(pod), &json!({"running": {}}), &Value::Null)],
            }),
            // The kubelet starts it again at once, and then waits longer and longer.
            Outcome::Failed { restarts, message } => {
                let end = json!({"terminated": {"exitCode": 3, "message": message}});
                let now = if restarts > 1 { json!({"waiting": {"reason": "CrashLoopBackOff"}}) } else { end.clone() };
                json!({
                    "phase": "Running", "podIP": address, "conditions": condition(false),
                    "containerStatuses": [container_status("worker", false, restarts, &now, &end)],
                })
            }
        }
    }

    /// Deletes what no living object owns, and does what deletions with a propagation ask for. An owner that is deleted in the foreground takes all that it
    /// owns with it at once, whatever else holds the owner itself.
    pub fn collect_garbage(&mut self) {
        loop {
            let uids: Vec<Value> = self.objects.values().map(|o| o["metadata"]["uid"].clone()).collect();
            let has = |o: &Value, finalizer: &str| {
                o["metadata"]["finalizers"].as_array().is_some_and(|f| f.contains(&json!(finalizer)))
            };
            let leaving = |o: &Value| !o["metadata"]["deletionTimestamp"].is_null();
            let owners = |o: &Value| o["metadata"]["ownerReferences"].as_array().cloned().unwrap_or_default();
            let orphaning =
                self.objects.iter().find(|(_, o)| leaving(o) && has(o, "orphan")).map(|(k, o)| (k.clone(), o.clone()));
            if let Some((key, owner)) = orphaning {
                let uid = &owner["metadata"]["uid"];
                let owned: Vec<Key> = self
                    .objects
                    .iter()
                    .filter(|(_, o)| owners(o).iter().any(|r| r["uid"] == *uid))
                    .map(|(k, _)| k.clone())
                    .collect();

                for key in owned {
                    let mut object = self.objects[&key].clone();
                    object["metadata"]["ownerReferences"].as_array_mut().unwrap().retain(|r| r["uid"] != *uid);
                    self.put(&key, object, false);
                }
                self.release(&key, "orphan");
                continue;
            }

            let foreground: Vec<Value> = self
                .objects
                .values()
                .filter(|o| leaving(o) && has(o, "foregroundDeletion"))
                .map(|o| o["metadata"]["uid"].clone())
                .collect();

            let garbage = self.objects.iter().find(|(_, o)| {
                let owners = owners(o);
                let is_owned = owners.iter().any(|r| uids.contains(&r["uid"]) && !foreground.contains(&r["uid"]));
                !owners.is_empty() && !is_owned && !leaving(o)
            });

            if let Some((key, object)) = garbage.map(|(k, o)| (k.clone(), o.clone())) {
                let owns = self.objects.values().any(|o| owners(o).iter().any(|r| r["uid"] == object["metadata"]["uid"]));
                let is_waited_for = owners(&object).iter().any(|r| foreground.contains(&r["uid"]));
                self.delete(&key, if is_waited_for && owns { Propagation::Foreground } else { Propagation::Background });
                continue;
            }

            // What has another owner only loses the one that waits.
            let waits = |r: &Value| foreground.contains(&r["uid"]);
            let stays = |r: &Value| uids.contains(&r["uid"]) && !waits(r);
            let shared = self.objects.iter().find(|(_, o)| owners(o).iter().any(waits) && owners(o).iter().any(stays));
            if let Some((key, mut object)) = shared.map(|(k, o)| (k.clone(), o.clone())) {
                object["metadata"]["ownerReferences"].as_array_mut().unwrap().retain(|r| !waits(r));
                self.put(&key, object, false);
                continue;
            }

            let done = self.objects.iter().find(|(_, o)| {
                let blocks = |r: &Value| r["uid"] == o["metadata"]["uid"] && r["blockOwnerDeletion"] == true;
                leaving(o) && has(o, "foregroundDeletion") && !self.objects.values().any(|d| owners(d).iter().any(blocks))
            });
            let Some(key) = done.map(|(k, _)| k.clone()) else { return };
            self.release(&key, "foregroundDeletion");
        }
    }

    fn release(&mut self, key: &Key, finalizer: &str) {
        let mut object = self.objects[key].clone();
        object["metadata"]["finalizers"].as_array_mut().unwrap().retain(|f| f != finalizer);
        self.put(key, object, false);
    }
}

/// The status of a container beside the worker, if its image says that it doesn't run.
fn failed(container: &Value) -> Option<Value> {
    let (reason, last) = match container["image"].as_str()? {
        "fails" => ("CrashLoopBackOff", json!({"terminated": {"exitCode": 2, "message": "no such command"}})),
        "missing" => ("ImagePullBackOff", Value::Null),
        _ => return None,
    };
    Some(container_status(container["name"].as_str()?, false, 3, &json!({"waiting": {"reason": reason}}), &last))
}

fn with_sidecars(pod: &Value, mut status: Value) -> Value {
    for sidecar in pod["spec"]["containers"].as_array().unwrap()[1..].iter().filter_map(failed) {
        status["containerStatuses"].as_array_mut().unwrap().push(sidecar);
        status["conditions"] = json!([{"type": "Ready", "status": "False", "reason": "ContainersNotReady"}]);
    }
    status
}

fn container_status(name: &str, is_ready: bool, restarts: i32, state: &Value, last: &Value) -> Value {
    let mut status =
        json!({"name": name, "image": "", "imageID": "", "ready": is_ready, "restartCount": restarts, "state": state});
    if !last.is_null() {
        status["lastState"] = last.clone();
    }
    status
}
