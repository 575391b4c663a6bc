//! Workers in the pods of the API server in memory, with files on their volumes and certificates that are checked; and what plans for them.
//!
//! One of an image `old` knows nothing of its job's uid. What a job does stands in its statements: with `nope` they can't be planned, with `fails` a worker fails as soon as it runs, with `ends` it finishes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use axum::http::Uri;
use jiff::Timestamp;
use rustls::RootCertStore;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use serde_json::{Value, json};
use tiderace_crds::admin::v1::{
    PlanCheckReply, PlanCheckRequest, PrefetchRequest, RescaleRequest, StartOrder, StatusReply, StopRequest,
};
use tiderace_crds::admin::{DropSlotsReply, DropSlotsRequest, Notice, StopMode, WorkerState};
use tiderace_crds::v1alpha1::{Manifest, Rows, StreamingJobSpec};
use tiderace_operator::certificates::Contents;
use tiderace_operator::worker_client::{self, Call, CallError, Progress, Target};

use crate::api_server::{ApiServer, State};
use crate::ordered_state::{OrderedState, Start, order_of, view};

/// What an order to stop may say; a worker refuses one that says more.
const ORDER_FIELDS: [&str; 3] = ["operationId", "epoch", "mode"];
/// How old the files of a Secret may be in a pod.
const MOUNT_AGE_MS: u64 = 60_000;

/// The mark on a volume that a job came to its end.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Ended {
    job: String,
    epoch: u64,
    /// From the pod's variable TIDERACE_JOB_UID; pods of older templates have none.
    job_uid: Option<String>,
    state: WorkerState,
}

/// The worker of a pod.
pub struct Process {
    job: String,
    epoch: u64,
    job_uid: Option<String>,
    state: WorkerState,
    statements: String,
    /// The uid of its claim.
    volume: Option<String>,
    secret: (String, String),
    certificates: (Contents, u64),
    address: IpAddr,
    /// Since when it brings what it has to the sinks.
    drains_since: Option<u64>,
    /// When the kubelet kills it.
    killed_at: Option<u64>,
    operation_id: Option<String>,
    restarts: i32,
    started: u64,
    token: u64,
    name: String,
    /// How many workers its job has.
    workers: usize,
    /// On how many volumes each one's state is.
    copies: usize,
    is_old: bool,
    can_rescale: bool,
    prefetch: Option<PrefetchRequest>,
    /// Its termination message if it fails.
    cause: &'static str,
    /// Its order, if it follows one, and the state that it has loaded.
    order: Option<StartOrder>,
    start: Option<Start>,
}

/// How a worker's container stands.
pub enum Outcome {
    Up { is_ready: bool },
    Failed { restarts: i32, message: &'static str },
}

/// All of them, by the uid of their pod.
#[derive(Default)]
pub struct Workers {
    processes: BTreeMap<String, Process>,
    /// By the uid of the claim.
    volumes: BTreeMap<String, Ended>,
    /// How long a worker needs to bring what it has to the sinks.
    pub drains_for_ms: u64,
    /// Whether a worker was killed with rows in hand.
    pub rows_lost: bool,
    /// Whether rows come in all the time.
    pub rows_move: bool,
    /// Whether there is a planner that answers.
    pub has_planner: bool,
    /// Who planned, in order: `planner`, `worker`, `job`.
    pub planned_by: Vec<&'static str>,
    /// Whether no node has room for a new pod.
    pub no_room: bool,
    /// Whether the operator panics when it asks one.
    pub panics: bool,
    /// Workers that don't answer, as their node is lost.
    pub silent: BTreeSet<IpAddr>,
    /// Whether a call to them never returns, instead of failing at once.
    pub silent_calls_hang: bool,
    /// How many calls were made to them.
    pub silent_calls: usize,
    /// Calls that were made to workers.
    pub calls: usize,
    /// What they say of their connectors, and the version of that.
    pub notices: (Vec<Notice>, u64),
    /// Rows that their sink has while they drain.
    pub unsent_rows: Option<u64>,
    /// Whether one was told to drop its slots.
    pub has_dropped_slots: bool,
    /// The pods that were told to.
    pub slots_dropped_by: Vec<String>,
    /// Whether running workers complete checkpoints.
    pub take_checkpoints: bool,
    /// The checkpoints on volumes: the uid of the claim, and the statements.
    pub checkpoints: BTreeSet<(String, String)>,
    /// The pods that were ordered to stop.
    pub stopped: BTreeSet<String>,
    /// Why no rows flow, as they say it.
    pub standing_still: Option<String>,
    /// The termination message with which every new worker fails.
    pub fail_with: Option<&'static str>,
    pub ordered: OrderedState,
    /// Whether workers that should have standbys have none.
    pub lacks_copies: bool,
    /// A pod that is still fetching its state. It has not joined the others, which miss it.
    pub fetching: Option<usize>,
    /// The percentage of their time that they work, if they serve metrics.
    pub busy_percent: Option<u64>,
    /// Instead, the work that they share: from which second on, and in percent of one worker.
    pub work: Vec<(u64, u64)>,
    /// Whether the workers of current images follow a rescale in their pods.
    pub rescale_in_place: bool,
    /// The version that plan checks report is 0.3.0.
    pub is_earlier_release: bool,
    /// A pod that refuses to.
    pub refuses_rescale: Option<&'static str>,
    /// Whether pods are still fetching their new vnodes.
    pub is_prefetching: bool,
    /// Whether a sink waits for its server.
    pub has_waiting_connector: bool,
    /// A pod that finds no node, while others do.
    pub no_room_for: Option<&'static str>,
    /// By ordinal, the last claim that a worker had. It stands for the copy of an absent one.
    last_volumes: BTreeMap<usize, String>,
    handshakes: HashMap<String, Result<(), String>>,
}

fn uid(object: &Value) -> String {
    object["metadata"]["uid"].as_str().unwrap_or_default().to_owned()
}

fn variable<'a>(pod: &'a Value, name: &str) -> Option<&'a str> {
    let variables = pod["spec"]["containers"][0]["env"].as_array()?;
    variables.iter().find(|v| v["name"] == name)?["value"].as_str()
}

/// The name of the ConfigMap that a volume requires; null if there is none.
pub fn revision_of(volume: &Value) -> &Value {
    &volume.pointer("/projected/sources/0").unwrap_or(volume)["configMap"]["name"]
}

/// The value of a pod's `--workers`.
pub fn workers_of(pod: &Value) -> usize {
    pod["spec"]["containers"][0]["args"][2].as_str().map_or(1, |count| count.parse().unwrap())
}

/// Whether a pod's worker can follow a rescale.
pub fn can_rescale(workers: &Workers, pod: &Value) -> bool {
    let variables = pod["spec"]["containers"][0]["env"].as_array().unwrap();
    workers.rescale_in_place && variables.iter().any(|variable| variable["name"] == "TIDERACE_RESCALE")
}

/// Whether the file `checkpointed` is in a pod's folder with the manifest.
pub fn sees_marker(state: &State, pod: &Value) -> bool {
    let marker = &pod["spec"]["volumes"][0]["projected"]["sources"][1]["configMap"];
    let (Some(name), Some(key)) = (marker["name"].as_str(), marker["items"][0]["key"].as_str()) else { return false };
    let map = state.objects.get(&("configmaps".into(), pod["metadata"]["namespace"].as_str().unwrap().into(), name.into()));
    marker["items"][0]["path"] == "checkpointed" && map.is_some_and(|map| map["data"][key].is_string())
}

/// The statements that a pod's ConfigMap holds.
pub fn statements_of(state: &State, pod: &Value) -> String {
    let namespace = pod["metadata"]["namespace"].as_str().unwrap();
    let volumes = pod["spec"]["volumes"].as_array().unwrap();
    let map = volumes.iter().find_map(|v| revision_of(v).as_str()).unwrap();
    stored_statements(&state.objects[&("configmaps".into(), namespace.into(), map.into())])
}

/// What the pod of a plan check answers.
pub fn check(state: &mut State, pod: &Value) -> PlanCheckReply {
    let statements = statements_of(state, pod);
    let mut reply = state.workers.plan("job", &statements);
    let volume = pod["spec"]["volumes"].as_array().unwrap().iter().find(|volume| volume["name"] == "tiderace-previous");
    let key = |name: &str| ("configmaps".to_owned(), pod["metadata"]["namespace"].as_str().unwrap().to_owned(), name.to_owned());
    let previous = volume.and_then(|volume| state.objects.get(&key(revision_of(volume).as_str()?))).map(stored_statements);
    if !pod["spec"]["containers"][0]["image"].as_str().unwrap().starts_with("old") {
        state.workers.ordered.compare(&mut reply, &statements, previous.as_deref());
        reply.has_checkpoints = (!spec_of(state, pod).allows_checkpoints()).then_some(false);
    }

    reply
}

fn spec_of(state: &State, pod: &Value) -> StreamingJobSpec {
    let name = pod["spec"]["volumes"].as_array().unwrap().iter().find_map(|v| revision_of(v).as_str()).unwrap();
    let map = &state.objects[&("configmaps".into(), pod["metadata"]["namespace"].as_str().unwrap().into(), name.into())];
    Manifest::parse(map["data"]["job.yaml"].as_str().unwrap()).unwrap().job.spec
}

fn stored_statements(map: &Value) -> String {
    if let Some(text) = map["data"]["job.sql"].as_str() {
        return text.to_owned();
    }
    let manifest = Manifest::parse(map["data"]["job.yaml"].as_str().unwrap()).unwrap();
    manifest.job.spec.sql.inline.unwrap_or_default()
}

pub fn contents(state: &State, (namespace, name): &(String, String)) -> Contents {
    let secret = state.objects.get(&("secrets".into(), namespace.clone(), name.clone()));
    let data = secret.and_then(|s| s["data"].as_object()).cloned().unwrap_or_default();
    let text = |value: Value| String::from_utf8(serde_json::from_value::<k8s_openapi::ByteString>(value).unwrap().0).unwrap();
    data.into_iter().map(|(key, value)| (key, text(value))).collect()
}

impl Process {
    pub fn start(state: &State, pod: &Value, now: u64) -> Self {
        let namespace = pod["metadata"]["namespace"].as_str().unwrap().to_owned();
        let volumes = pod["spec"]["volumes"].as_array().unwrap();
        let claim = volumes.iter().find_map(|v| v["persistentVolumeClaim"]["claimName"].as_str());
        let claim = claim.map(|name| uid(&state.objects[&("persistentvolumeclaims".into(), namespace.clone(), name.into())]));
        let secret = volumes.iter().find_map(|v| v["secret"]["secretName"].as_str()).unwrap();
        let secret = (namespace, secret.to_owned());
        let is_old = pod["spec"]["containers"][0]["image"].as_str().unwrap().starts_with("old");

        let mut process = Self {
            job: pod["metadata"]["labels"]["tiderace.dev/job"].as_str().unwrap().to_owned(),
            epoch: variable(pod, "TIDERACE_DEPLOY_EPOCH").unwrap().parse().unwrap(),
            job_uid: variable(pod, "TIDERACE_JOB_UID").filter(|_| !is_old).map(ToOwned::to_owned),
            state: WorkerState::Running,
            statements: statements_of(state, pod),
            volume: claim.filter(|_| spec_of(state, pod).allows_checkpoints()),
            certificates: (contents(state, &secret), now),
            secret,
            address: state.workers.next_address(),
            drains_since: None,
            killed_at: None,
            operation_id: None,
            restarts: 0,
            started: now,
            token: 0,
            name: pod["metadata"]["name"].as_str().unwrap().to_owned(),
            workers: workers_of(pod),
            copies: workers_of(pod).min(spec_of(state, pod).copies() as usize),
            is_old,
            can_rescale: can_rescale(&state.workers, pod) && !is_old,
            prefetch: None,
            cause: "TR-2002: division by zero",
            order: order_of(pod).filter(|_| state.workers.ordered.is_on && !is_old),
            start: None,
        };

        if process.workers > 1 {
            let worker = &process.certificates.0;
            let time = Timestamp::from_millisecond(now as i64).unwrap();
            is_trusted(&worker["ca.crt"], &worker["tls.crt"], Some("tiderace-worker"), time).unwrap();
            is_trusted(&worker["ca.crt"], &worker["tls.crt"], None, time).unwrap();
        }

        if let Some(text) = pod["metadata"]["annotations"]["tiderace.dev/rescale"].as_str() {
            process.follow(&serde_json::from_str(text).unwrap(), now);
        }

        let previous_workers = process.order.as_ref().map_or(0, |order| order.previous_workers as usize);
        if process.ordinal() >= process.workers.max(previous_workers) {
            process.state = WorkerState::Starting;
            process.order = None;
            return process;
        }

        let ended = process.volume.as_ref().and_then(|volume| state.workers.volumes.get(volume));
        let is_own = |ended: &&Ended| {
            let is_uid = is_old || ended.job_uid == process.job_uid;
            ended.job == process.job && ended.epoch == process.epoch && is_uid
        };
        if let Some(ended) = ended.filter(is_own) {
            process.state = ended.state;
        } else if process.statements.contains("fails") || process.statements.contains("nope") {
            process.state = WorkerState::Failed;
        } else if let Some(cause) = state.workers.fail_with {
            process.state = WorkerState::Failed;
            process.cause = cause;
        } else if !is_old && process.order.is_none() && sees_marker(state, pod) && !state.workers.has_checkpoint(&process) {
            process.state = WorkerState::Failed;
            process.cause = "TR-5003: the volume has no checkpoint";
        }

        process
    }

    fn follow(&mut self, request: &RescaleRequest, now: u64) {
        self.epoch = request.epoch;
        self.workers = request.workers as usize;
        self.order = Some(request.order.clone());
        self.state = WorkerState::Running;
        self.started = now;
        self.copies = self.copies.min(self.workers);
        self.start = None;
        self.drains_since = None;
        self.operation_id = None;
        self.prefetch = None;
    }

    fn ordinal(&self) -> usize {
        self.name.rsplit('-').next().unwrap().parse().unwrap()
    }

    fn ended(&self, state: WorkerState) -> Ended {
        Ended { job: self.job.clone(), epoch: self.epoch, job_uid: self.job_uid.clone(), state }
    }
}

impl Workers {
    fn next_address(&self) -> IpAddr {
        let taken = self.processes.values().map(|p| p.address).max();
        let last = taken.map_or(0, |address| match address {
            IpAddr::V4(address) => address.to_bits() & 0xffff,
            IpAddr::V6(_) => 0,
        });
        IpAddr::V4(Ipv4Addr::from_bits(0x7f01_0000 + last + 1))
    }

    fn has_checkpoint(&self, process: &Process) -> bool {
        process.volume.clone().is_some_and(|volume| self.checkpoints.contains(&(volume, process.statements.clone())))
    }

    /// The lineage of the state that the workers have loaded.
    pub fn lineage(&self) -> Option<u32> {
        self.processes.values().find_map(|p| p.start.as_ref()).map(|start| start.lineage)
    }

    /// The uids of the job's pods that are up, from worker 0 on.
    fn group(&self, job: &str) -> Vec<String> {
        let is_up = |p: &Process| p.job == job && p.state == WorkerState::Running && !self.silent.contains(&p.address);
        let mut group: Vec<_> = self.processes.iter().filter(|(_, p)| is_up(p)).collect();
        group.sort_by_key(|(_, p)| p.ordinal());
        group.into_iter().map(|(uid, _)| uid.clone()).collect()
    }

    /// The lost workers whose work the first survivor does.
    fn hosted(&self, process: &Process) -> Vec<usize> {
        let up: Vec<usize> = self.group(&process.job).iter().map(|uid| self.processes[uid].ordinal()).collect();
        let can_host =
            (self.ordered.is_shared || process.copies > 1) && process.start.is_some() && up.len() * 2 > process.workers;
        (0..process.workers).filter(|ordinal| can_host && !up.contains(ordinal)).collect()
    }

    /// Loads the state once all pods that the order needs are up, and writes a checkpoint if one is due.
    fn follow_order(&mut self, uid: &str, is_drained: bool) {
        let Some((process, order)) = self.processes.get(uid).and_then(|p| Some((p, p.order.clone()?))) else { return };
        let workers = process.workers;
        let statements = process.statements.clone();
        let group = self.group(&process.job);
        let pod_of = |ordinal: usize| group.iter().find(|uid| self.processes[*uid].ordinal() == ordinal);
        let is_absent = |ordinal: usize| order.absent.iter().any(|absent| absent.ordinal as usize == ordinal);
        let present = Vec::from_iter((0..workers).filter_map(pod_of).cloned());

        let first_missing = (0..).find(|ordinal| pod_of(*ordinal).is_none() && !is_absent(*ordinal)).unwrap();
        let is_up = |count: usize| count <= first_missing;
        let volume = |ordinal| match pod_of(ordinal) {
            Some(uid) => self.processes[uid].volume.clone(),
            None => self.last_volumes.get(&ordinal).filter(|_| is_absent(ordinal)).cloned(),
        };
        let volumes: Vec<String> = (0..group.len() + workers).filter_map(volume).collect();
        if process.copies > 1 && is_up(workers) {
            self.ordered.fetch_missing_part(&order, &volumes);
        }

        let pods = if self.ordered.is_done(&order, &volumes) { workers } else { workers.max(order.previous_workers as usize) };
        let loaded = present.iter().map(|uid| self.processes[uid].start.clone()).collect::<Option<Vec<_>>>();
        let start = match loaded.and_then(|starts| starts.into_iter().next()) {
            Some(_) if !is_up(workers) || volumes.is_empty() || (self.ordered.holds_checkpoints && !is_drained) => return,
            Some(mut start) => {
                if !start.from.is_committed {
                    self.ordered.commit(&start, &statements, &volumes[..workers]);
                }
                start.from.is_committed = true;
                Ok(start)
            }
            None if !is_up(pods) || self.fetching.is_some() => return,
            None => self.ordered.start(&order, &statements, &volumes[..pods.min(volumes.len())]).map(|mut start| {
                start.from.is_committed |= volumes.is_empty();
                start
            }),
        };

        for uid in &present {
            let process = self.processes.get_mut(uid).unwrap();
            match &start {
                Ok(start) => process.start = Some(start.clone()),
                Err(cause) => {
                    process.state = WorkerState::Failed;
                    process.cause = cause;
                }
            }
        }
    }

    /// What a worker reports: rows flow only while all workers of its job run.
    fn state_of(&self, process: &Process) -> WorkerState {
        let runs = |p: &&Process| p.job == process.job && p.state == WorkerState::Running && !self.silent.contains(&p.address);
        let waits = process.state == WorkerState::Running && self.processes.values().filter(runs).count() < process.workers;
        let is_loading = process.state == WorkerState::Running && process.order.is_some() && process.start.is_none();
        if is_loading || (waits && process.workers > 1 && self.hosted(process).is_empty()) {
            WorkerState::Starting
        } else {
            process.state
        }
    }

    /// Changes the state of one pod's process.
    pub fn set_one(&mut self, pod: &str, state: WorkerState) {
        self.processes.values_mut().find(|p| p.name == pod).unwrap().state = state;
    }

    /// The process of a pod is killed, and the kubelet starts another at once.
    pub fn kill(&mut self, pod: &str) {
        self.processes.values_mut().find(|p| p.name == pod).unwrap().restarts += 1;
    }

    /// The node of a pod is cut off.
    pub fn cut_off(&mut self, pod: &str) {
        self.silent.extend(self.processes.values().filter(|p| p.name == pod).map(|p| p.address));
    }

    pub fn add(&mut self, pod: &Value, process: Process) {
        self.last_volumes.extend(process.volume.clone().map(|volume| (process.ordinal(), volume)));
        self.processes.insert(uid(pod), process);
    }

    /// Whether a pod's process is stopped or spare, or has not started.
    pub fn is_idle(&self, pod: &Value) -> bool {
        self.processes.get(&uid(pod)).is_none_or(|process| matches!(process.state, WorkerState::Stopped | WorkerState::Starting))
    }

    pub fn is_there(&self, pod: &Value) -> bool {
        self.processes.contains_key(&uid(pod))
    }

    pub fn address(&self, pod: &Value) -> String {
        self.processes[&uid(pod)].address.to_string()
    }

    pub fn restarts(&self, pod: &Value) -> i32 {
        self.processes[&uid(pod)].restarts
    }

    /// An object is gone: the process with its pod, the files with their claim.
    pub fn forget(&mut self, object: &Value) {
        self.processes.remove(&uid(object));
        self.volumes.remove(&uid(object));
    }

    /// The nodes of these workers are lost.
    pub fn lose(&mut self, jobs: impl Fn(&str) -> bool) -> usize {
        self.silent = self.processes.values().filter(|p| jobs(&p.job)).map(|p| p.address).collect();
        self.silent.len()
    }

    /// Sets what every worker does; an end is marked on its volume.
    pub fn set(&mut self, state: WorkerState) {
        for process in self.processes.values_mut() {
            process.state = state;
            if let (WorkerState::Finished, Some(volume)) = (state, &process.volume) {
                self.volumes.insert(volume.clone(), process.ended(state));
            }
        }
    }

    /// What the workers that are there do, and by which statements.
    pub fn running(&self) -> Vec<(WorkerState, &str)> {
        self.processes.values().map(|p| (p.state, p.statements.as_str())).collect()
    }

    fn go_on(&mut self, uid: &str, now: u64) {
        self.follow_order(uid, false);
        if let Some(process) =
            self.processes.get(uid).filter(|p| self.take_checkpoints && self.state_of(p) == WorkerState::Running)
        {
            self.checkpoints.extend(process.volume.clone().map(|volume| (volume, process.statements.clone())));
        }

        let Some(process) = self.processes.get_mut(uid) else { return };
        if process.state == WorkerState::Running && process.statements.contains("ends") && now >= process.started + 1000 {
            process.state = WorkerState::Finished;
        }

        let is_drained = process.drains_since.is_some_and(|since| now >= since + self.drains_for_ms);
        if is_drained && matches!(process.state, WorkerState::Starting | WorkerState::Running | WorkerState::Draining) {
            process.state = WorkerState::Stopped;
        }

        // An end by a signal is the pod's, not the job's.
        let is_end =
            process.state == WorkerState::Finished || (process.state == WorkerState::Stopped && process.operation_id.is_some());
        if let (true, Some(volume)) = (is_end, &process.volume) {
            self.volumes.insert(volume.clone(), process.ended(process.state));
        }
    }

    /// What a kubelet sees of a pod's worker.
    pub fn look(&mut self, pod: &Value, now: u64) -> Outcome {
        self.go_on(&uid(pod), now);
        let process = self.processes.get_mut(&uid(pod)).unwrap();
        if process.state == WorkerState::Failed {
            // The kubelet's back-off outlasts the operator's, during which one of several workers keeps its pod.
            process.restarts += i32::from(process.workers == 1 || process.restarts < 2);
            return Outcome::Failed { restarts: process.restarts, message: process.cause };
        }

        let is_loading = process.workers == 1 && process.ordinal() == 0 && process.order.is_some() && process.start.is_none();
        let is_spare = process.state == WorkerState::Starting && process.ordinal() >= process.workers;
        let is_ready = is_spare
            || !is_loading && matches!(process.state, WorkerState::Running | WorkerState::Finished | WorkerState::Stopped);
        Outcome::Up { is_ready: is_ready && !self.silent.contains(&process.address) }
    }

    /// SIGTERM: it has the time that its pod gives it, and that it was told it has.
    pub fn terminate(&mut self, pod: &Value, now: u64) {
        let grace = pod["spec"]["terminationGracePeriodSeconds"].as_u64().unwrap_or(30);
        let drain = variable(pod, "TIDERACE_DRAIN_SECONDS").and_then(|s| s.parse().ok()).unwrap_or(grace);
        if let Some(process) = self.processes.get_mut(&uid(pod)) {
            process.drains_since.get_or_insert(now);
            process.killed_at.get_or_insert(now + grace.min(drain) * 1000);
        }
    }

    /// Whether a pod that is being deleted has ended.
    pub fn has_ended(&mut self, pod: &Value, now: u64) -> bool {
        self.go_on(&uid(pod), now);
        let Some(process) = self.processes.get(&uid(pod)) else { return true };
        if self.silent.contains(&process.address) {
            return false;
        }

        let is_over = matches!(process.state, WorkerState::Stopped | WorkerState::Finished | WorkerState::Failed);
        let is_killed = process.killed_at.is_some_and(|at| now >= at);
        self.rows_lost |= is_killed && !is_over;
        is_over || is_killed
    }

    /// Plans, whoever is asked.
    pub fn plan(&mut self, who: &'static str, statements: &str) -> PlanCheckReply {
        self.planned_by.push(who);
        let version = if self.is_earlier_release { "0.3.0" } else { "0.4.0" };
        let reply = match statements.lines().enumerate().find_map(|(line, text)| Some((line + 1, text.find("nope")? + 1))) {
            None => json!({"valid": true, "planHash": format!("sha256:{}", statements.len()), "engineVersion": version}),
            Some((line, column)) => {
                let error = json!({"code": "TR-1002", "message": "no column nope", "line": line, "column": column});
                json!({"valid": false, "engineVersion": version, "errors": [error]})
            }
        };
        serde_json::from_value(reply).unwrap()
    }
}

/// Whether who trusts `authorities` trusts a certificate: of a server by that name, or of a client.
pub fn is_trusted(authorities: &str, certificate: &str, server: Option<&str>, now: Timestamp) -> Result<(), String> {
    let provider = std::sync::Arc::new(tiderace_tls::provider());
    let mut roots = RootCertStore::empty();
    for der in CertificateDer::pem_slice_iter(authorities.as_bytes()) {
        roots.add(der.map_err(|e| e.to_string())?).map_err(|e| e.to_string())?;
    }

    let roots = std::sync::Arc::new(roots);
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now.as_second() as u64));
    let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(|e| e.to_string())?;
    match server {
        Some(name) => {
            let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider).build().map_err(|e| e.to_string())?;
            let name = name.to_owned().try_into().unwrap();
            verifier.verify_server_cert(&certificate, &[], &name, &[], now).map(drop).map_err(|e| e.to_string())
        }
        None => {
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider).build().map_err(|e| e.to_string())?;
            verifier.verify_client_cert(&certificate, &[], now).map(drop).map_err(|e| e.to_string())
        }
    }
}

/// Whether a certificate has the operator's name.
pub fn is_operator(certificate: &str) -> bool {
    let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
    let parsed = ParsedCertificate::try_from(&certificate).unwrap();
    verify_server_name(&parsed, &"tiderace-operator".try_into().unwrap()).is_ok()
}

fn refused(status: u16, why: &str) -> CallError {
    CallError::Refused { status, body: why.to_owned() }
}

impl State {
    /// The worker that a call reaches, if both sides trust each other; its pod's uid.
    pub fn reach(&mut self, target: &Target) -> Result<String, CallError> {
        self.workers.calls += 1;
        let now = self.now_ms();
        let found = self.workers.processes.iter().find(|(_, p)| p.address == target.address).map(|(uid, _)| uid.clone());
        let Some(uid) = found else { return Err(CallError::Unreachable("connection refused".to_owned())) };

        let process = &self.workers.processes[&uid];
        if now >= process.certificates.1 + MOUNT_AGE_MS {
            let read = contents(self, &process.secret);
            self.workers.processes.get_mut(&uid).unwrap().certificates = (read, now);
        }

        let worker = &self.workers.processes[&uid].certificates.0;
        let get = |key: &str| worker.get(key).cloned().unwrap_or_default();
        let day = now / 86_400_000;
        let identity = &target.identity;
        let authorities = get("ca.crt");
        let certificate = get("tls.crt");
        let pair =
            format!("{}{}{authorities}{certificate}{}{day}", identity.authorities, identity.certificate, target.server_name);

        let time = Timestamp::from_millisecond(now as i64).unwrap();
        let shaken = self.workers.handshakes.entry(pair).or_insert_with(|| {
            is_trusted(&identity.authorities, &certificate, Some(&target.server_name), time)?;
            is_trusted(&authorities, &identity.certificate, None, time)
        });
        shaken.clone().map_err(|error| CallError::Unreachable(format!("TLS: {error}")))?;

        let meant = identity.job_uid.as_str();
        let ours = self.workers.processes[&uid].job_uid.as_deref();
        if !meant.is_empty() && ours.is_some_and(|ours| ours != meant) {
            return Err(refused(409, "the call means another job of this name"));
        }

        self.workers.go_on(&uid, now);
        Ok(uid)
    }

    fn status_of(&mut self, target: &Target) -> Result<StatusReply, CallError> {
        let uid = self.reach(target)?;
        let now = self.now_ms();
        let process = &self.workers.processes[&uid];
        let rows = if self.workers.rows_move { now / 100 } else { 3 };
        let reply = json!({
            "job": process.job, "epoch": process.epoch, "state": self.workers.state_of(process), "planHash": "sha256:1", "cores": 1, "rowsIn": rows,
            "rowsOut": 2, "rowsDropped": 0, "stateBytes": 0, "stateBudgetBytes": 0, "startedMs": process.started,
            "operationId": process.operation_id, "canRescale": process.can_rescale,
            "hasWaitingConnector": self.workers.has_waiting_connector,
            "runningSinceMs": (process.workers > 2).then_some(process.started),
            "prefetch": process.prefetch.as_ref().map(|request| json!({"request": request, "bytes": 50 << 20, "isDone": !self.workers.is_prefetching})),
        });
        Ok(serde_json::from_value(reply).unwrap())
    }

    fn prefetch(&mut self, target: &Target, request: &PrefetchRequest) -> Result<(), CallError> {
        let uid = self.reach(target)?;
        self.workers.processes.get_mut(&uid).unwrap().prefetch = Some(request.clone());
        Ok(())
    }

    fn rescale(&mut self, target: &Target, request: &RescaleRequest) -> Result<(), CallError> {
        let id = self.reach(target)?;
        let now = self.now_ms();
        if self.workers.processes[&id].epoch == request.epoch {
            return Ok(());
        }

        let pod = self.objects.values().find(|object| uid(object) == id).unwrap();
        let recorded = pod["metadata"]["annotations"]["tiderace.dev/rescale"].as_str().map(serde_json::from_str);
        let recorded: Option<RescaleRequest> = recorded.transpose().unwrap();
        assert_eq!(recorded.as_ref(), Some(request), "a restart of the container would undo the rescale");

        let is_absent = |other: &Process| request.order.absent.iter().any(|absent| absent.ordinal as usize == other.ordinal());
        let runs = |other: &Process| matches!(other.state, WorkerState::Running | WorkerState::Draining) && !is_absent(other);
        assert!(!self.workers.processes.values().any(|other| other.epoch < request.epoch && runs(other)), "two epochs at once");

        let process = self.workers.processes.get_mut(&id).unwrap();
        if self.workers.refuses_rescale == Some(process.name.as_str()) {
            return Err(refused(409, "this worker has not stopped"));
        }

        process.follow(request, now);
        Ok(())
    }

    pub fn stop(&mut self, target: &Target, order: &StopRequest) -> Result<(), CallError> {
        let uid = self.reach(target)?;
        let now = self.now_ms();
        if !is_operator(&target.identity.certificate) {
            return Err(refused(403, "only the operator's certificate may order that"));
        }
        if let Some(field) = json!(order).as_object().unwrap().keys().find(|field| !ORDER_FIELDS.contains(&field.as_str())) {
            return Err(refused(400, &format!("this worker doesn't know `{field}` of the order")));
        }

        if order.mode == StopMode::Drain && order.epoch == self.workers.processes[&uid].epoch {
            self.workers.follow_order(&uid, true);
        }

        let process = self.workers.processes.get_mut(&uid).unwrap();
        if order.epoch != process.epoch || target.token < process.token {
            return Err(refused(409, "another epoch, or an older operator"));
        }

        process.token = target.token;
        self.workers.stopped.insert(process.name.clone());
        process.operation_id = Some(order.operation_id.clone());

        if process.state == WorkerState::Running {
            process.state = WorkerState::Draining;
            process.drains_since.get_or_insert(now);
        }
        self.workers.go_on(&uid, now);
        Ok(())
    }
}

fn statements_in(request: &PlanCheckRequest) -> String {
    request.sql.clone().unwrap_or_else(|| request.job["spec"]["sql"]["inline"].as_str().unwrap_or_default().to_owned())
}

impl Workers {
    fn answer(&mut self, who: &'static str, request: &PlanCheckRequest) -> PlanCheckReply {
        let statements = statements_in(request);
        let mut reply = self.plan(who, &statements);
        let previous = request.previous.as_ref().and_then(|previous| previous.job["spec"]["sql"]["inline"].as_str());
        self.ordered.compare(&mut reply, &statements, previous);
        reply
    }

    /// The metrics of a worker that does its share of [`Self::work`]. A row takes a hundredth of a second.
    fn page_of_work(&self, address: IpAddr, now: u64) -> Option<String> {
        let process = self.processes.values().find(|p| p.address == address)?;
        let percent = |second| self.work.iter().rfind(|(since, _)| *since <= second).map_or(0, |(_, percent)| *percent);
        let seconds = process.started / 1000..now;
        let rows: u64 = seconds.clone().map(|second| (percent(second) / process.workers as u64).min(100)).sum();
        let busy = rows as f64 / 100.0;
        let idle = (seconds.count() as u64 * 100 - rows) as f64 / 100.0;

        Some(format!(
            "tiderace_rows_in_total {rows}\ntiderace_core_busy_seconds_total {busy}\ntiderace_core_idle_seconds_total {idle}\n"
        ))
    }

    /// Adds to a status what a worker that follows an order says about its state.
    fn report_state(&self, process: &Process, reply: &mut StatusReply) {
        if let Some(ordinal) = self.fetching.filter(|_| process.start.is_none()) {
            let view = json!({"workers": [{"ordinal": ordinal, "missingSinceMs": 0}]});
            reply.cluster = (process.ordinal() != ordinal).then(|| serde_json::from_value(view).unwrap());
        }

        let Some(start) = &process.start else { return };
        reply.started_from = Some(start.from.clone());
        reply.plan_version = Some(2);
        reply.has_shared_checkpoints = self.ordered.is_shared;
        reply.checkpoints_completed = process.volume.as_ref().map(|_| start.from.is_committed.into());
        reply.checkpoint_format = reply.checkpoints_completed.filter(|count| *count > 0).map(|_| self.ordered.format());

        let host = self.group(&process.job).first().map_or(0, |uid| self.processes[uid].ordinal());
        reply.cluster = serde_json::from_value(view(host, &self.hosted(process))).unwrap();
        if process.copies > 1 {
            reply.cluster = serde_json::from_value(self.view_with_copies(process, host)).unwrap();
        }
    }

    /// Each state's standbys are the first other workers that are up.
    fn view_with_copies(&self, process: &Process, host: usize) -> Value {
        let up = self.group(&process.job);
        let hosted = self.hosted(process);
        let peer = |ordinal: usize| {
            let host = hosted.contains(&ordinal).then_some(host);
            let others = up.iter().map(|uid| self.processes[uid].ordinal()).filter(|other| *other != host.unwrap_or(ordinal));
            let standbys: Vec<usize> = others.take(if self.lacks_copies { 0 } else { process.copies - 1 }).collect();
            json!({"ordinal": ordinal, "hostedBy": host, "missingSinceMs": host.map(|_| 0), "standbys": standbys})
        };
        json!({"ordinal": process.ordinal(), "copies": process.copies, "workers": (0..process.workers).map(peer).collect::<Vec<_>>()})
    }
}

impl ApiServer {
    /// What a call to that address gives; a silent worker gives nothing.
    pub fn call<T: Send + 'static>(
        &self,
        address: IpAddr,
        ask: impl FnOnce(&mut State) -> Result<T, CallError>,
    ) -> Call<'static, T> {
        let panics = self.state().workers.panics;
        assert!(!panics, "a mistake made on purpose");

        let is_blocking = self.state().workers.silent_calls_hang;
        let (is_silent, answer) = {
            let mut state = self.state();
            if state.workers.silent.contains(&address) {
                state.workers.calls += 1;
                state.workers.silent_calls += 1;
                (true, Err(CallError::Unreachable("no answer within 3 s".to_owned())))
            } else {
                (false, ask(&mut state))
            }
        };

        Box::pin(async move {
            if is_silent && is_blocking {
                std::future::pending::<()>().await;
            }
            answer
        })
    }
}

impl worker_client::WorkerApi for ApiServer {
    fn notices_version(&self, address: IpAddr) -> Call<'_, Option<u64>> {
        self.call(address, |state| {
            state.workers.calls += 1;
            let now = state.now_ms();
            let found = state.workers.processes.iter().find(|(_, p)| p.address == address).map(|(uid, _)| uid.clone());
            let Some(uid) = found else { return Err(CallError::Unreachable("connection refused".to_owned())) };
            state.workers.go_on(&uid, now);
            let runs = state.workers.state_of(&state.workers.processes[&uid]) == WorkerState::Running;
            Ok(runs.then_some(state.workers.notices.1))
        })
    }

    fn status<'a>(&'a self, target: &'a Target) -> Call<'a, StatusReply> {
        self.call(target.address, |state| {
            let mut reply = state.status_of(target)?;
            (reply.notices, reply.notices_version) = state.workers.notices.clone();
            let process = state.workers.processes.values().find(|p| p.address == target.address).unwrap();
            reply.cluster = (!process.is_old).then(Default::default);
            reply.checkpoints_completed = state.workers.take_checkpoints.then(|| state.workers.has_checkpoint(process).into());
            state.workers.report_state(process, &mut reply);
            reply.standing_still.clone_from(&state.workers.standing_still);

            let drains = state.workers.processes.values().any(|p| p.drains_since.is_some() && p.state != WorkerState::Stopped);
            if let Some(rows) = state.workers.unsent_rows.filter(|_| drains) {
                reply.state = WorkerState::Draining;
                reply.unsent_rows.insert("out".to_owned(), rows);
            }

            Ok(reply)
        })
    }

    fn snapshot<'a>(
        &'a self,
        target: &'a Target,
        call: worker_client::SnapshotCall<'a>,
    ) -> Call<'a, Option<tiderace_crds::admin::snapshots::SnapshotReply>> {
        self.call(target.address, |state| state.snapshot_call(target, call))
    }

    fn drop_slots<'a>(&'a self, target: &'a Target, _: &'a DropSlotsRequest) -> Call<'a, DropSlotsReply> {
        self.call(target.address, |state| {
            let uid = state.reach(target)?;
            state.workers.slots_dropped_by.push(state.workers.processes[&uid].name.clone());
            state.workers.has_dropped_slots = true;
            Ok(serde_json::from_value(json!({"dropped": ["slot 's' is dropped"], "kept": []})).unwrap())
        })
    }

    fn unsent_rows(&self, address: IpAddr) -> Call<'_, BTreeMap<String, u64>> {
        self.call(address, |state| Ok(state.workers.unsent_rows.iter().map(|rows| ("out".to_owned(), *rows)).collect()))
    }

    fn metrics(&self, address: IpAddr) -> Call<'_, Option<String>> {
        let state = self.state();
        let seconds = state.now_ms() / 1000;
        if !state.workers.work.is_empty() {
            let page = state.workers.page_of_work(address, seconds);
            return Box::pin(async move { Ok(page) });
        }

        let page = state.workers.busy_percent.map(|percent| {
            let busy = seconds * percent / 100;
            let idle = seconds * (100 - percent) / 100;
            format!(
                "tiderace_rows_in_total {seconds}\ntiderace_core_busy_seconds_total {busy}\ntiderace_core_idle_seconds_total {idle}\n\
                 tiderace_checkpoint_timestamp_seconds {seconds}\ntiderace_checkpoint_version 9\n"
            )
        });
        Box::pin(async move { Ok(page) })
    }

    fn progress(&self, address: IpAddr) -> Call<'_, Progress> {
        self.call(address, |state| {
            let read = if state.workers.rows_move { state.now_ms() / 100 } else { 3 };
            Ok(Progress { rows: Rows { read, written: 2, dropped: 0 }, lag: None })
        })
    }

    fn prefetch<'a>(&'a self, target: &'a Target, request: &'a PrefetchRequest) -> Call<'a, ()> {
        self.call(target.address, |state| state.prefetch(target, request))
    }

    fn rescale<'a>(&'a self, target: &'a Target, request: &'a RescaleRequest) -> Call<'a, ()> {
        self.call(target.address, |state| state.rescale(target, request))
    }

    fn stop<'a>(&'a self, target: &'a Target, order: &'a StopRequest) -> Call<'a, ()> {
        self.call(target.address, |state| state.stop(target, order))
    }

    fn check_plan<'a>(&'a self, target: &'a Target, request: &'a PlanCheckRequest) -> Call<'a, PlanCheckReply> {
        self.call(target.address, |state| {
            state.reach(target)?;
            Ok(state.workers.answer("worker", request))
        })
    }

    fn check_plan_by<'a>(&'a self, _: &'a Uri, request: &'a PlanCheckRequest) -> Call<'a, PlanCheckReply> {
        let mut state = self.state();
        let reply = state.workers.has_planner.then(|| state.workers.answer("planner", request));
        drop(state);
        Box::pin(async move { reply.ok_or_else(|| CallError::Unreachable("nobody plans".to_owned())) })
    }
}
