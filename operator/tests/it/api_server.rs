//! An API server in memory behind a kube client: objects with versions, applies, watches. It can fail any call, and notes every one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body as Answered;
use axum::http::{Method, Request, Response};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use kube::Client;
use kube::client::Body;
use serde_json::{Value, json};
use tiderace_operator::count_requests::{Asked, asked};
use tiderace_operator::time_limit::TimeLimit;
use tokio::sync::watch;
use tower::Layer as _;

use crate::snapshot_workers::Snapshots;
use crate::worker::Workers;

/// Plural with its group's first part, namespace, name.
pub type Key = (String, String, String);

/// Where the job of most tests lives.
pub const NAMESPACE: &str = "shop";

/// What the k-th call meets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Nothing.
    None,
    /// The connection breaks before the k-th call arrives, and every call after it: the operator's process is dead.
    DiesBefore(usize),
    /// The k-th call is done and its answer lost; every call after it is lost: the operator died waiting.
    DiesAfter(usize),
    /// The k-th call is answered with this status, once.
    Answers(usize, u16),
    /// Every call on this resource with this verb is answered with this status.
    Always(&'static str, &'static str, u16),
    /// No call on this resource with this verb is ever answered.
    Hangs(&'static str, &'static str),
}

/// An object that changed, for watches.
pub struct Change {
    version: u64,
    pub key: Key,
    pub before: Option<Value>,
    pub after: Option<Value>,
}

pub struct State {
    pub events: Vec<Value>,
    pub objects: BTreeMap<Key, Value>,
    pub calls: usize,
    pub fault: Fault,
    /// The operator dies after every such call, unless it has died there before and nothing has changed since.
    pub dies_at: Option<fn(&Asked) -> bool>,
    pub deaths: Vec<(u64, Asked)>,
    pub asked: Vec<Asked>,
    /// Fields of a status that somebody has edited, and which an apply leaves as they are.
    pub edited: Value,
    /// Kinds that the cluster has no definition of, as `podmonitors.monitoring`.
    pub unknown_kinds: BTreeSet<&'static str>,
    pub epochs: Vec<u64>,
    pub workers: Workers,
    pub snapshots: Snapshots,
    /// Whether the namespace is being deleted, so that nothing can be created in it.
    pub is_terminating: bool,
    version: u64,
    clock: Arc<AtomicU64>,
    /// What was applied last, by object: an apply takes away what it has no more.
    applied: BTreeMap<Key, Value>,
    /// Whether changes are kept for watches.
    pub is_watched: bool,
    pub changes: Vec<Change>,
    told: watch::Sender<u64>,
}

#[derive(Clone)]
pub struct ApiServer(Arc<Mutex<State>>);

/// How what an object owns is deleted with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    Background,
    Foreground,
    Orphan,
}

impl Propagation {
    fn finalizer(self) -> Option<&'static str> {
        match self {
            Self::Background => None,
            Self::Foreground => Some("foregroundDeletion"),
            Self::Orphan => Some("orphan"),
        }
    }
}

/// What a call is answered with.
enum Answer {
    Json(u16, Value),
    /// As a path that nobody serves.
    PageNotFound,
    Watch(Watch),
    /// The connection breaks.
    Lost,
    /// Nothing ever comes.
    Never,
}

/// What a client watches, and how far it has been told.
struct Watch {
    plural: String,
    namespace: String,
    labels: String,
    metadata_only: bool,
    since: u64,
}

impl ApiServer {
    /// By a clock in Unix milliseconds, which the test moves.
    pub fn new(clock: &Arc<AtomicU64>) -> Self {
        let state = State {
            events: Vec::new(),
            objects: BTreeMap::new(),
            calls: 0,
            fault: Fault::None,
            dies_at: None,
            deaths: Vec::new(),
            asked: Vec::new(),
            edited: Value::Null,
            unknown_kinds: BTreeSet::new(),
            epochs: Vec::new(),
            workers: Workers::default(),
            snapshots: Snapshots::default(),
            is_terminating: false,
            version: 0,
            clock: Arc::clone(clock),
            applied: BTreeMap::new(),
            is_watched: false,
            changes: Vec::new(),
            told: watch::Sender::new(0),
        };
        Self(Arc::new(Mutex::new(state)))
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// A client with a shorter time limit than the operator's. Only a call that hangs reaches it: all others are answered
    /// when they are first polled, which is before the limit is checked.
    pub fn client(&self) -> Client {
        let limit = TimeLimit { limit: Duration::from_millis(500), ..TimeLimit::default() };
        Client::new(limit.layer(self.clone()), NAMESPACE)
    }

    pub fn get(&self, plural: &str, name: &str) -> Option<Value> {
        self.state().objects.get(&key(plural, name)).cloned()
    }

    pub fn names(&self, plural: &str) -> Vec<String> {
        self.state().objects.keys().filter(|k| k.0 == plural).map(|k| k.2.clone()).collect()
    }

    /// What a user does by kubectl: not noted, never failed.
    pub fn apply(&self, plural: &str, object: Value) {
        let name = object["metadata"]["name"].as_str().unwrap().to_owned();
        self.state().put(&key(plural, &name), object, false);
    }

    pub fn delete(&self, plural: &str, name: &str) {
        self.delete_by(plural, name, Propagation::Background);
    }

    /// As `kubectl delete --cascade=…`.
    pub fn delete_by(&self, plural: &str, name: &str, propagation: Propagation) {
        self.state().delete(&key(plural, name), propagation);
    }

    fn answer(&self, method: &Method, path: &str, query: &str, metadata_only: bool, content_type: &str, body: &[u8]) -> Answer {
        let mut state = self.state();
        state.calls += 1;

        let call = state.calls;
        let Some(asked) = asked(method, path, query) else { return Answer::PageNotFound };
        state.asked.push(asked.clone());

        let point = (state.version, asked.clone());
        if matches!(state.fault, Fault::None) && state.dies_at.is_some_and(|dies| dies(&asked)) && !state.deaths.contains(&point)
        {
            state.fault = Fault::DiesAfter(call);
            state.deaths.push(point);
        }

        let refused = |code: u16, message: &str| Answer::Json(code, status(code, message));
        match &state.fault {
            Fault::DiesBefore(k) if call >= *k => return Answer::Lost,
            Fault::DiesAfter(k) if call > *k => return Answer::Lost,
            Fault::Answers(k, code) if call == *k => return refused(*code, "made to fail"),
            Fault::Always(resource, verb, code) if *resource == asked.resource && *verb == asked.verb => {
                let text = format!("{resource} is forbidden: User \"operator\" cannot {verb} resource");
                return refused(*code, &text);
            }
            Fault::Hangs(resource, verb) if *resource == asked.resource && *verb == asked.verb => return Answer::Never,
            _ => {}
        }

        let lost = matches!(&state.fault, Fault::DiesAfter(k) if call == *k);
        let place = Place::of(path);
        if state.unknown_kinds.contains(place.plural.as_str()) {
            return Answer::PageNotFound;
        }

        if asked.verb == "watch" {
            let since = parameter(query, "resourceVersion").parse().unwrap_or(state.version);
            let labels = parameter(query, "labelSelector");
            return Answer::Watch(Watch { plural: place.plural, namespace: place.namespace, labels, metadata_only, since });
        }

        let (code, mut value) = state.handle(method, &place, query, content_type, body);
        if metadata_only && code < 300 {
            value = match value.get("items").and_then(Value::as_array) {
                Some(items) => {
                    json!({"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadataList", "metadata": value["metadata"],
                    "items": items.iter().map(partial).collect::<Vec<_>>()})
                }
                None => partial(&value),
            };
        }

        if lost { Answer::Lost } else { Answer::Json(code, value) }
    }

    /// Events as they come, a line each; it ends with the client.
    fn follow(&self, watch: Watch) -> Answered {
        let told = self.state().told.subscribe();
        let lines = futures::stream::unfold((self.clone(), watch, told), async |(server, mut watch, mut told)| {
            loop {
                let lines = server.state().events_since(&mut watch);
                if !lines.is_empty() {
                    return Some((Ok::<_, std::convert::Infallible>(lines), (server, watch, told)));
                }
                told.changed().await.ok()?;
            }
        });
        Answered::from_stream(lines.boxed())
    }
}

fn key(plural: &str, name: &str) -> Key {
    let is_clusters = ["storageclasses.storage", "nodes", "persistentvolumes"].contains(&plural);
    let namespace = if is_clusters { "" } else { NAMESPACE };
    (plural.to_owned(), namespace.to_owned(), name.to_owned())
}

fn partial(object: &Value) -> Value {
    json!({"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadata", "metadata": object["metadata"]})
}

pub fn status(code: u16, message: &str) -> Value {
    let reason = match code {
        403 => "Forbidden",
        404 => "NotFound",
        409 => "Conflict",
        422 => "Invalid",
        _ => "InternalError",
    };
    json!({"apiVersion": "v1", "kind": "Status", "status": "Failure", "message": message, "reason": reason, "code": code})
}

/// What a path is about.
struct Place {
    plural: String,
    namespace: String,
    name: Option<String>,
    is_status: bool,
}

impl Place {
    fn of(path: &str) -> Self {
        let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
        let (group, mut rest) = if parts[0] == "api" { ("", &parts[2..]) } else { (parts[1], &parts[3..]) };
        let mut namespace = "";
        if rest[0] == "namespaces" && rest.len() > 2 {
            namespace = rest[1];
            rest = &rest[2..];
        }

        let plural =
            if group.is_empty() { rest[0].to_owned() } else { format!("{}.{}", rest[0], group.split('.').next().unwrap()) };

        Self {
            plural,
            namespace: namespace.to_owned(),
            name: rest.get(1).map(|name| (*name).to_owned()),
            is_status: rest.get(2) == Some(&"status"),
        }
    }
}

/// A parameter of a query, decoded as far as selectors need it.
fn parameter(query: &str, name: &str) -> String {
    let found = query.split('&').find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
    found.unwrap_or_default().replace("%3D", "=").replace("%2C", ",").replace("%2F", "/")
}

fn has_labels(object: &Value, selector: &str) -> bool {
    selector.split(',').filter(|label| !label.is_empty()).all(|label| match label.split_once('=') {
        Some((name, value)) => object["metadata"]["labels"][name] == value,
        None => !object["metadata"]["labels"][label].is_null(),
    })
}

impl State {
    pub fn now_ms(&self) -> u64 {
        self.clock.load(Ordering::SeqCst)
    }

    /// The time, so many seconds from now, as objects have it.
    pub fn time(&self, after_seconds: u64) -> Value {
        let ms = i64::try_from(self.now_ms() + after_seconds * 1000).unwrap();
        json!(format!("{:.0}", Timestamp::from_millisecond(ms).unwrap()))
    }

    /// Keys of all objects of a kind.
    pub fn keys(&self, plural: &str) -> Vec<Key> {
        self.objects.keys().filter(|k| k.0 == plural).cloned().collect()
    }

    fn handle(&mut self, method: &Method, place: &Place, query: &str, content_type: &str, body: &[u8]) -> (u16, Value) {
        let key = |name: &str| (place.plural.clone(), place.namespace.clone(), name.to_owned());
        let body = || serde_json::from_slice::<Value>(body).unwrap_or(Value::Null);
        match (method.as_str(), &place.name) {
            ("GET", None) => (200, self.list(place, query)),
            ("GET", Some(name)) => match self.objects.get(&key(name)) {
                Some(object) => (200, object.clone()),
                None => (404, status(404, &format!("{} {name} not found", place.plural))),
            },
            ("POST", None) => {
                let object = self.mutate(&place.plural, body());
                let name = object["metadata"]["name"].as_str().unwrap_or("generated").to_owned();
                if self.is_terminating {
                    let text = format!("unable to create new content in namespace {NAMESPACE} because it is being terminated");
                    return (403, status(403, &text));
                }

                if let Err(refused) = self.admit(&key(&name), &object) {
                    return refused;
                }

                self.events.extend(place.plural.starts_with("events").then(|| object.clone()));
                if query.contains("dryRun=All") || place.plural.starts_with("events") {
                    return (201, object);
                }
                if self.objects.contains_key(&key(&name)) {
                    return (409, status(409, &format!("{} {name} already exists", place.plural)));
                }

                self.applied.insert(key(&name), object.clone());
                (201, self.put(&key(&name), object, false))
            }
            ("PATCH", Some(name)) => self.patch(&key(name), body(), content_type, place.is_status),
            ("PUT", Some(name)) => {
                let object = body();
                let Some(found) = self.objects.get(&key(name)) else { return (404, status(404, "not found")) };
                let version = &object["metadata"]["resourceVersion"];
                if !version.is_null() && *version != found["metadata"]["resourceVersion"] {
                    return (409, status(409, "the object has been modified"));
                }
                (200, self.put(&key(name), object, false))
            }
            ("DELETE", Some(name)) => {
                let options = body();
                let Some(found) = self.objects.get(&key(name)) else { return (404, status(404, "not found")) };
                let uid = &options["preconditions"]["uid"];
                if !uid.is_null() && *uid != found["metadata"]["uid"] {
                    return (409, status(409, "the uid is another"));
                }

                let version = &options["preconditions"]["resourceVersion"];
                if !version.is_null() && *version != found["metadata"]["resourceVersion"] {
                    return (409, status(409, "the object has been modified"));
                }

                let propagation = match options["propagationPolicy"].as_str() {
                    Some("Orphan") => Propagation::Orphan,
                    Some("Foreground") => Propagation::Foreground,
                    _ => Propagation::Background,
                };

                if options["gracePeriodSeconds"] == 0 {
                    self.remove(&key(name));
                }
                self.delete(&key(name), propagation);
                (200, json!({"apiVersion": "v1", "kind": "Status", "status": "Success", "code": 200}))
            }
            _ => (405, status(405, "no such method")),
        }
    }

    fn list(&self, place: &Place, query: &str) -> Value {
        let labels = parameter(query, "labelSelector");
        let fields = parameter(query, "fieldSelector");
        let items: Vec<Value> = self
            .objects
            .iter()
            .filter(|(k, _)| k.0 == place.plural && (place.namespace.is_empty() || k.1 == place.namespace))
            .map(|(_, o)| o.clone())
            .filter(|o| has_labels(o, &labels))
            .filter(|o| fields.strip_prefix("involvedObject.uid=").is_none_or(|uid| o["involvedObject"]["uid"] == uid))
            .collect();
        json!({"apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": self.version.to_string()}, "items": items})
    }

    /// Operations of a JSON patch: those that the operator uses, on whole fields.
    fn json_patch(&mut self, key: &Key, operations: &Value, is_status: bool) -> (u16, Value) {
        let Some(mut object) = self.objects.get(key).cloned() else { return (404, status(404, "not found")) };
        for operation in operations.as_array().unwrap() {
            let value = operation["value"].clone();
            match operation["path"].as_str().unwrap() {
                "/metadata/resourceVersion" if value != object["metadata"]["resourceVersion"] => {
                    return (409, status(409, "the object has been modified"));
                }
                "/metadata/resourceVersion" => {}
                "/metadata/managedFields" => object["metadata"]["managedFields"] = value,
                "/status" => {
                    self.edited = Value::Null;
                    object["status"] = value;
                }
                other => panic!("no operation on {other}"),
            }
        }

        (200, self.put(key, object, is_status))
    }

    fn patch(&mut self, key: &Key, change: Value, content_type: &str, is_status: bool) -> (u16, Value) {
        if content_type.contains("json-patch") {
            return self.json_patch(key, &change, is_status);
        }

        let is_apply = content_type.contains("apply-patch");
        let Some(old) = self.objects.get(key).cloned() else {
            if is_apply && !is_status {
                if let Err(refused) = self.admit(key, &change) {
                    return refused;
                }
                self.applied.insert(key.clone(), change.clone());
                return (201, self.put(key, change, false));
            }
            return (404, status(404, "not found"));
        };

        let version = &change["metadata"]["resourceVersion"];
        let uid = &change["metadata"]["uid"];
        if !version.is_null() && *version != old["metadata"]["resourceVersion"] {
            return (409, status(409, "the object has been modified"));
        }
        if !uid.is_null() && *uid != old["metadata"]["uid"] {
            return (409, status(409, "the uid is another"));
        }

        let mut new = old.clone();
        if is_status {
            new["status"] = change["status"].clone();
            if !self.edited.is_null() {
                merge(&mut new["status"], &self.edited);
            }
        } else {
            let mut change = change;
            if let Some(metadata) = change["metadata"].as_object_mut() {
                metadata.remove("resourceVersion");
                metadata.remove("uid");
            }

            if let Some(object) = change.as_object_mut() {
                object.remove("status");
            }

            if is_apply && let Some(before) = self.applied.insert(key.clone(), change.clone()) {
                take_away(&mut new, &before, &change);
            }
            merge(&mut new, &change);

            if key.0 == "statefulsets.apps" && is_apply {
                // All is the manager's now that forces it.
                new["metadata"]["managedFields"] =
                    json!([{"manager": "tiderace-operator", "operation": "Apply", "fieldsV1": {"f:spec": {}}}]);
            }

            if let Err(refused) = self.admit_change(key, &old, &new) {
                return refused;
            }
        }

        (200, self.put(key, new, is_status))
    }

    pub fn put(&mut self, key: &Key, mut object: Value, is_status: bool) -> Value {
        if let Some(text) = object.as_object_mut().and_then(|o| o.remove("stringData")) {
            for (name, value) in text.as_object().unwrap() {
                object["data"][name] = serde_json::to_value(ByteString(value.as_str().unwrap().as_bytes().to_vec())).unwrap();
            }
        }

        let old = self.objects.get(key).cloned();
        let now = self.time(0);
        let metadata = &mut object["metadata"];
        metadata["name"] = json!(key.2);

        if !key.1.is_empty() {
            metadata["namespace"] = json!(key.1);
        }

        match &old {
            Some(old) => {
                for field in ["uid", "creationTimestamp", "generation", "resourceVersion", "deletionTimestamp"] {
                    if !old["metadata"][field].is_null() {
                        metadata[field] = old["metadata"][field].clone();
                    }
                }

                if key.0 == "streamingjobs.tiderace" && metadata["finalizers"].is_null() {
                    metadata["finalizers"] = old["metadata"]["finalizers"].clone();
                }

                if !is_status && object["status"].is_null() && !old["status"].is_null() {
                    object["status"] = old["status"].clone();
                }

                if object == *old {
                    return object;
                }

                if object["spec"] != old["spec"] {
                    object["metadata"]["generation"] = json!(old["metadata"]["generation"].as_i64().unwrap_or(1) + 1);
                }
            }
            None => {
                metadata["uid"] = json!(format!("uid-{}", self.version));
                metadata["generation"] = json!(1);
                metadata["creationTimestamp"] = now;
                if key.0 == "streamingjobs.tiderace" && object["status"].is_null() {
                    // The definition's default.
                    object["status"] = json!({"observedGeneration": -1});
                }
            }
        }

        self.version += 1;
        object["metadata"]["resourceVersion"] = json!(self.version.to_string());

        let is_dead = !object["metadata"]["deletionTimestamp"].is_null()
            && key.0 != "pods"
            && object["metadata"]["finalizers"].as_array().is_none_or(Vec::is_empty);
        self.objects.insert(key.clone(), object.clone());
        self.tell(key, old, Some(object.clone()));

        if is_dead {
            self.remove(key);
        }

        object
    }

    /// What a DELETE does: the object goes when nobody holds it any more, a pod when its containers have ended.
    pub fn delete(&mut self, key: &Key, propagation: Propagation) {
        let Some(mut object) = self.objects.get(key).cloned() else { return };
        let mut finalizers = object["metadata"]["finalizers"].as_array().cloned().unwrap_or_default();
        if let Some(finalizer) = propagation.finalizer()
            && !finalizers.contains(&json!(finalizer))
        {
            finalizers.push(json!(finalizer));
        }

        let is_running = key.0 == "pods" && self.workers.is_there(&object);
        if finalizers.is_empty() && !is_running {
            return self.remove(key);
        }

        let before = object.clone();
        if !finalizers.is_empty() {
            object["metadata"]["finalizers"] = json!(finalizers);
        }

        if object["metadata"]["deletionTimestamp"].is_null() {
            let grace = if key.0 == "pods" { object["spec"]["terminationGracePeriodSeconds"].as_u64().unwrap_or(30) } else { 0 };
            object["metadata"]["deletionTimestamp"] = self.time(grace);
            object["metadata"]["generation"] = json!(object["metadata"]["generation"].as_i64().unwrap_or(1) + 1);
            if is_running {
                let now = self.now_ms();
                self.workers.terminate(&object, now);
            }
        }

        if object != before {
            self.version += 1;
            object["metadata"]["resourceVersion"] = json!(self.version.to_string());
            self.objects.insert(key.clone(), object.clone());
            self.tell(key, Some(before), Some(object));
        }

        self.collect_garbage();
    }

    /// The object is gone, and what it owns goes after it.
    pub fn remove(&mut self, key: &Key) {
        let Some(object) = self.objects.remove(key) else { return };
        self.applied.remove(key);
        self.workers.forget(&object);
        self.version += 1;
        self.tell(key, Some(object), None);
        self.collect_garbage();
    }

    fn tell(&mut self, key: &Key, before: Option<Value>, after: Option<Value>) {
        if self.is_watched {
            self.changes.push(Change { version: self.version, key: key.clone(), before, after });
            self.told.send_replace(self.version);
        }
    }

    /// What a watch hasn't been told yet. An object that has lost the labels is deleted, to who asks for them.
    fn events_since(&self, watch: &mut Watch) -> String {
        let mut lines = String::new();
        let is_seen = |object: &&Value| has_labels(object, &watch.labels);
        for change in self.changes.iter().filter(|change| change.version > watch.since) {
            if change.key.0 != watch.plural || (!watch.namespace.is_empty() && change.key.1 != watch.namespace) {
                continue;
            }

            let before = change.before.as_ref().filter(is_seen);
            let after = change.after.as_ref().filter(is_seen);
            let (kind, object) = match (before, after) {
                (None, Some(object)) => ("ADDED", object),
                (Some(_), Some(object)) => ("MODIFIED", object),
                (Some(object), None) => ("DELETED", object),
                (None, None) => continue,
            };

            let mut object = if watch.metadata_only { partial(object) } else { object.clone() };
            object["metadata"]["resourceVersion"] = json!(change.version.to_string());
            lines += &format!("{}\n", json!({"type": kind, "object": object}));
        }

        watch.since = self.version;
        lines
    }
}

/// Removes from `object` what `before` had and `now` has no more. Lists are whole.
fn take_away(object: &mut Value, before: &Value, now: &Value) {
    let (Some(object), Some(before)) = (object.as_object_mut(), before.as_object()) else { return };
    for (field, before) in before {
        match now.get(field) {
            None if field != "resourceVersion" && field != "status" => {
                object.remove(field);
            }
            None => {}
            Some(now) => {
                if let Some(object) = object.get_mut(field) {
                    take_away(object, before, now);
                }
            }
        }
    }
}

fn merge(to: &mut Value, from: &Value) {
    match (to, from) {
        (Value::Object(to), Value::Object(from)) => {
            for (key, value) in from {
                if value.is_null() {
                    to.remove(key);
                } else {
                    merge(to.entry(key.clone()).or_insert(Value::Null), value);
                }
            }
        }
        (to, from) => *to = from.clone(),
    }
}

impl tower::Service<Request<Body>> for ApiServer {
    type Response = Response<Answered>;
    type Error = std::io::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let server = self.clone();
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            let body = body.collect_bytes().await.map_err(std::io::Error::other)?;
            let header = |name: &str| parts.headers.get(name).and_then(|h| h.to_str().ok()).unwrap_or_default().to_owned();
            let metadata_only = header("accept").contains("PartialObjectMetadata");
            let answer = server.answer(
                &parts.method,
                parts.uri.path(),
                parts.uri.query().unwrap_or_default(),
                metadata_only,
                &header("content-type"),
                &body,
            );

            let (code, body) = match answer {
                Answer::Json(code, value) => (code, Answered::from(serde_json::to_vec(&value).unwrap())),
                Answer::PageNotFound => (404, Answered::from("404 page not found\n")),
                Answer::Watch(watch) => (200, server.follow(watch)),
                Answer::Lost => return Err(std::io::Error::other("the connection broke")),
                Answer::Never => std::future::pending().await,
            };

            let answer = Response::builder().status(code).header("content-type", "application/json");
            answer.body(body).map_err(std::io::Error::other)
        })
    }
}
