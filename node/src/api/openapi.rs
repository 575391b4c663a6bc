//! The description of the admin API, generated from the table of its calls and the wire types themselves.

use std::fmt::Write as _;
use std::sync::LazyLock;

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};
use tiderace_crds::admin::snapshots::{SnapshotReply, SnapshotRequest};
use tiderace_crds::admin::v1::{PlanCheckReply, PlanCheckRequest, PrefetchRequest, RescaleRequest, StatusReply, StopRequest};
use tiderace_crds::admin::{
    DropSlotsReply, DropSlotsRequest, EPOCH_HEADER, ErrorReply, ExceptionsReply, JOB_UID_HEADER, TOKEN_HEADER, VersionReply,
};

/// One call.
struct Call {
    method: &'static str,
    path: &'static str,
    doc: &'static str,
    /// Parameters of the query, all numbers, with their meaning.
    query: &'static [(&'static str, &'static str)],
    request: Option<fn(&mut SchemaGenerator) -> Value>,
    success: u16,
    reply: Option<fn(&mut SchemaGenerator) -> Value>,
    /// Other statuses, with their meaning.
    refusals: &'static [(u16, &'static str)],
    /// Whether a planner answers it too.
    planner: bool,
}

fn schema<T: JsonSchema>(generator: &mut SchemaGenerator) -> Value {
    generator.subschema_for::<T>().to_value()
}

const EPOCH: (u16, &str) = (409, "The request is for another job or deploy epoch.");
const EPOCH_OR_STALE: (u16, &str) = (409, "The request is for another job or deploy epoch, or has an outdated fencing token.");

const CALLS: &[Call] = &[
    Call {
        method: "get",
        path: "/v1/version",
        doc: "Returns the worker's version and commit.",
        query: &[],
        request: None,
        success: 200,
        reply: Some(schema::<VersionReply>),
        refusals: &[EPOCH],
        planner: true,
    },
    Call {
        method: "get",
        path: "/v1/status",
        doc: "Returns the job's state and counters. `Running` means that its state is loaded and every source has responded; \
              `checkpointsCompleted` above 0 means that it can resume from a checkpoint. `silentSources` lists idle sources that keep \
              windows open, with the file or partition, the duration and a remedy.",
        query: &[],
        request: None,
        success: 200,
        reply: Some(schema::<StatusReply>),
        refusals: &[EPOCH],
        planner: false,
    },
    Call {
        method: "post",
        path: "/v1/plan:check",
        doc: "Plans a job without running it. An invalid job still gets status 200, with `valid` false and the reasons in `errors`. \
              Secrets that the manifest names are assumed to exist.",
        query: &[],
        request: Some(schema::<PlanCheckRequest>),
        success: 200,
        reply: Some(schema::<PlanCheckReply>),
        refusals: &[
            (400, "The request body is invalid."),
            (408, "Planning took longer than 30 s."),
            EPOCH_OR_STALE,
            (413, "The body is larger than 4 MiB."),
            (429, "16 requests are already queued."),
        ],
        planner: true,
    },
    Call {
        method: "post",
        path: "/v1/stop",
        doc: "Stops the job. Returns immediately; the status then changes to `Stopped`. The process stays up, and does not run \
              the job again in this deploy epoch. Repeating the last `operationId` has no effect. A request with an unknown field \
              or parameter is rejected.",
        query: &[],
        request: Some(schema::<StopRequest>),
        success: 202,
        reply: Some(schema::<StatusReply>),
        refusals: &[
            (400, "The request is invalid, or has a field or parameter that this worker does not support."),
            (403, "The client certificate lacks the DNS name `tiderace-operator`."),
            EPOCH_OR_STALE,
        ],
        planner: false,
    },
    Call {
        method: "post",
        path: "/v1/prefetch",
        doc: "Has a pod fetch the vnodes that a rescale will give it while rows still flow, and keep up with their checkpoints. \
              Returns immediately; `prefetch` in the status shows the progress. The pod removes them unless the request is repeated, \
              or the rescale begins, within 90 s.",
        query: &[],
        request: Some(schema::<PrefetchRequest>),
        success: 202,
        reply: Some(schema::<StatusReply>),
        refusals: &[(400, "The request is invalid."), (403, "The caller is not the operator."), EPOCH_OR_STALE],
        planner: false,
    },
    Call {
        method: "post",
        path: "/v1/rescale",
        doc: "Has a stopped worker, or a pod that is not a worker, go on in a later deploy epoch with another number of workers. \
              Returns immediately; the status then has the new epoch. The process keeps its state in memory, and its counters begin \
              at 0. Repeating the request has no effect. Put it into `TIDERACE_RESCALE` first, for a restart of the process.",
        query: &[],
        request: Some(schema::<RescaleRequest>),
        success: 202,
        reply: Some(schema::<StatusReply>),
        refusals: &[
            (400, "The request is invalid."),
            (403, "The caller is not the operator."),
            (409, "The worker has not stopped, lacks `canRescale` or is in a later epoch; or the fencing token is outdated."),
        ],
        planner: false,
    },
    Call {
        method: "post",
        path: "/v1/slots:drop",
        doc: "Cancels the job if it is running, and drops its replication slots. For a job that is deleted with its working directory. \
              The slots are kept if its checkpoints are on another volume.",
        query: &[],
        request: Some(schema::<DropSlotsRequest>),
        success: 200,
        reply: Some(schema::<DropSlotsReply>),
        refusals: &[(400, "The request is invalid."), (403, "The caller is not the operator."), EPOCH_OR_STALE],
        planner: false,
    },
    Call {
        method: "get",
        path: "/v1/exceptions",
        doc: "Returns the error history: one entry per operator and code, the most recent last, up to 100 (`truncated` means that \
              older ones were discarded). Each has its first and last time, its count, its last message (for a bad row, its file or topic and \
              line; the row itself only if the job failed on it), and its last 16 occurrences. Each job failure is one occurrence, as are rows rejected within one \
              minute. The history is stored in the working directory, so it survives restarts.",
        query: &[("since", "Return only errors at or after this time, in Unix milliseconds.")],
        request: None,
        success: 200,
        reply: Some(schema::<ExceptionsReply>),
        refusals: &[(400, "`since` is not a number, or a parameter is unknown."), EPOCH],
        planner: false,
    },
    Call {
        method: "post",
        path: "/v1/snapshots",
        doc: "Pins the job's next checkpoint on all workers, and uploads it as a savepoint if `uri` is given. Ask worker 0. Returns \
              immediately; repeating the request has no effect.",
        query: &[],
        request: Some(schema::<SnapshotRequest>),
        success: 202,
        reply: Some(schema::<SnapshotReply>),
        refusals: &[(400, "The request is invalid."), (403, "The caller is not the operator."), EPOCH_OR_STALE],
        planner: false,
    },
    Call {
        method: "get",
        path: "/v1/snapshots/{name}",
        doc: "Returns the state of a snapshot.",
        query: &[],
        request: None,
        success: 200,
        reply: Some(schema::<SnapshotReply>),
        refusals: &[(404, "The worker doesn't know the snapshot, as after a restart. Request it again."), EPOCH],
        planner: false,
    },
    Call {
        method: "delete",
        path: "/v1/snapshots/{name}",
        doc: "Releases a snapshot's pin. Its copy stays.",
        query: &[],
        request: None,
        success: 204,
        reply: None,
        refusals: &[(403, "The caller is not the operator."), EPOCH_OR_STALE],
        planner: false,
    },
];

/// The description as OpenAPI 3.1.
fn document() -> Value {
    let mut generator = SchemaSettings::draft2020_12()
        .with(|settings| {
            settings.definitions_path = "/components/schemas".into();
            settings.meta_schema = None;
        })
        .into_generator();

    let mut paths = serde_json::Map::new();
    let error = schema::<ErrorReply>(&mut generator);
    for call in CALLS {
        let content = |schema: Value| json!({"application/json": {"schema": schema}});
        let mut responses = serde_json::Map::new();
        let mut success = json!({"description": "Success."});
        if let Some(reply) = call.reply {
            success["content"] = content(reply(&mut generator));
        }
        responses.insert(call.success.to_string(), success);
        for (status, meaning) in call.refusals {
            responses.insert(status.to_string(), json!({"description": meaning, "content": content(error.clone())}));
        }

        let mut operation = json!({
            "summary": call.doc,
            "parameters": [
                {
                    "name": EPOCH_HEADER, "in": "header", "required": false,
                    "description": "The deploy epoch that the request is for.",
                    "schema": {"type": "integer", "minimum": 0},
                },
                {
                    "name": JOB_UID_HEADER, "in": "header", "required": false,
                    "description": "The uid of the job that the request is for.",
                    "schema": {"type": "string"},
                },
                {
                    "name": TOKEN_HEADER, "in": "header", "required": false,
                    "description": "The operator's fencing token. A command with a lower token than an earlier request is rejected.",
                    "schema": {"type": "integer", "minimum": 0},
                },
            ],
            "responses": responses,
        });

        if let Some(parameters) = operation["parameters"].as_array_mut() {
            parameters.extend(call.query.iter().map(|(name, meaning)| {
                json!({"name": name, "in": "query", "required": false, "description": meaning, "schema": {"type": "integer", "format": "int64"}})
            }));
            let name = json!({"name": "name", "in": "path", "required": true, "schema": {"type": "string"}});
            parameters.extend(call.path.ends_with("{name}").then_some(name));
        }

        if let Some(request) = call.request {
            operation["requestBody"] = json!({"required": true, "content": content(request(&mut generator))});
        }
        paths.entry(call.path).or_insert_with(|| json!({}))[call.method] = operation;
    }

    let mut schemas = generator.take_definitions(true);
    // Generated clients have a type of this name.
    if let Some(mut former) = schemas.get("StatusReply").cloned() {
        former["description"] = json!("The former name of `StatusReply`.");
        former["deprecated"] = json!(true);
        schemas.insert("FullStatusReply".to_owned(), former);
    }

    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Tiderace worker: admin API",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "JSON over HTTPS; both sides need a certificate signed by the job's CA. Fields are only ever added.",
            "license": {"name": "Apache-2.0"},
        },
        "paths": paths,
        "components": {"schemas": schemas},
    })
}

/// [`document`] as text.
#[must_use]
pub fn document_text() -> String {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let mut text = serde_json::to_string_pretty(&document()).unwrap_or_default();
        text.push('\n');
        text
    });
    TEXT.clone()
}

/// The reference page.
#[must_use]
pub fn markdown() -> String {
    let mut text = String::new();
    for call in CALLS {
        let also = if call.planner { " Also served by a planner." } else { "" };
        let _infallible = writeln!(text, "## `{} {}`\n\n{}{also}\n", call.method.to_uppercase(), call.path, call.doc);
        for (name, meaning) in call.query {
            let _infallible = writeln!(text, "`?{name}=`: {meaning}\n");
        }
        let _infallible = writeln!(text, "| status | |\n|---|---|\n| {} | Success. |", call.success);
        for (status, meaning) in call.refusals {
            let _infallible = writeln!(text, "| {status} | {meaning} |");
        }
        text.push('\n');
    }

    text
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn every_reference_leads_to_a_schema() {
        fn visit(value: &Value, root: &Value) {
            match value {
                Value::Object(map) => {
                    if let Some(target) = map.get("$ref").and_then(Value::as_str) {
                        assert!(root.pointer(target.trim_start_matches('#')).is_some(), "{target}");
                    }
                    for inner in map.values() {
                        visit(inner, root);
                    }
                }
                Value::Array(items) => {
                    for inner in items {
                        visit(inner, root);
                    }
                }
                _ => {}
            }
        }

        let document = document();
        visit(&document, &document);
        assert!(document.pointer("/components/schemas/StatusReply/properties/planHash").is_some());

        let methods = document["paths"].as_object().unwrap().values().map(|path| path.as_object().unwrap().len());
        assert_eq!(methods.sum::<usize>(), CALLS.len());
    }
}
