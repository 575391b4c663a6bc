//! Plans a job without running it, for the machine-readable reply of `/v1/plan:check` and of `tiderace check --format json`.

use std::path::Path;

use sha2::{Digest, Sha256};
use tiderace_crds::admin::Problem;
use tiderace_crds::admin::v1::{CHECKPOINT_FORMAT, PlanCheckReply, PlanCheckRequest, StateOutcome};
use tiderace_engine::connect::{Connectors, Secrets};
use tiderace_engine::error::{Code, Diagnostic, Diagnostics};
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::graph::{NodeSpec, Role};
use tiderace_engine::runtime::remote::{self, is_remote};
use tiderace_runner::order::changes::cut_to;

use crate::job::ingest;
use crate::job::planning::{self, Given};
use crate::job::state_diff::{self, Previous};
use crate::job::{checkpoints, pod_memory};
use crate::job_file::{JobFile, SourceText};

/// The maximum number of errors in a reply.
pub const PROBLEMS_MAX: usize = 50;
/// The longest message or hint of a problem, in bytes: some quote the SQL, and a Kubernetes condition has a size limit.
pub const PROBLEM_TEXT_BYTES_MAX: usize = 2048;

/// Checks the job of a request. Secrets are assumed to exist when the manifest names them: a planner has none.
pub fn check_request(request: &PlanCheckRequest, connectors: &Connectors) -> PlanCheckReply {
    let read = |job: &serde_json::Value, sql: &Option<String>| {
        let source = SourceText { name: "job".to_owned(), text: job.to_string() };
        let statements = sql.clone().map(|text| SourceText { name: "job.sql".to_owned(), text });
        JobFile::from_manifest_and_sql(source, statements).map_err(|unusable| unusable.diagnostics)
    };

    let checked = read(&request.job, &request.sql).map_err(|errors| problems_of(&errors)).and_then(|file| {
        let secrets = Secrets::named(file.secret_names.iter().cloned());
        let previous = request.previous.as_ref();
        let previous = previous.map(|old| read(&old.job, &old.sql).map(|file| Previous { file, plan_version: old.plan_version }));
        check_file(&file, &Given::new(connectors.clone(), secrets), previous.transpose())
    });
    checked.unwrap_or_else(refused)
}

/// Checks a job, and what it would do to the state of `previous`.
pub fn check_file(
    file: &JobFile,
    given: &Given,
    previous: Result<Option<Previous>, Diagnostics>,
) -> Result<PlanCheckReply, Vec<Problem>> {
    let workers = file.replicas;
    let cores = planned_cores(file);
    let compare = |plan: &JobPlan| match &previous {
        Ok(previous) => state_diff::compare(file, given, plan, previous.as_ref()?),
        Err(errors) => Some(state_diff::unreadable(errors)),
    };
    let (plan, state) = match planning::plan_for_workers(file, given, workers, cores) {
        Ok(plan) => {
            let state = compare(&plan);
            (plan, state)
        }
        // The first plan version is still good for a job that resumes from its checkpoints.
        Err(errors) => {
            let plan = planning::plan_in_any_version(file, given, workers, cores).ok();
            let state = plan.as_ref().and_then(compare).filter(|state| state.outcome == StateOutcome::Kept);
            (plan.filter(|_| state.is_some()).ok_or_else(|| problems_in(&errors, file))?, state)
        }
    };

    let directory = checkpoints::directory(&plan, workers, file.has_checkpoint_volume());
    checkpoints::check_allowed(file, directory.as_deref()).map_err(|error| vec![problem(&error, None)])?;
    check_deployable(&plan, file, given).map_err(|error| vec![problem(&error, None)])?;

    let of_checkpoints = of_checkpoints(&plan, file, directory.as_deref()).map(|one| given.secrets.redact_diagnostic(one));
    let of_storage = of_checkpoints.into_iter().chain(checkpoints::too_many_copies(file));
    let of_manifest = refused_by_operator(file).into_iter().chain(of_storage);
    let warnings: Vec<_> = of_manifest.chain(plan.notes.iter().cloned()).chain(of_folders(&plan, file, given)).collect();

    let mut reply = PlanCheckReply::new(true, env!("CARGO_PKG_VERSION"));
    reply.plan_hash = Some(plan_hash(&plan, file));
    reply.warnings = bounded(warnings.iter().map(|one| problem(one, Some(file))), warnings.len());
    reply.state = state;
    reply.checkpoint_format = Some(CHECKPOINT_FORMAT);
    reply.has_checkpoints = Some(directory.is_some());
    Ok(reply)
}

/// Fails if a table cannot work with the job's checkpoint directory or its copies, or its manifest lacks what serving needs.
pub fn check_deployable(plan: &JobPlan, file: &JobFile, given: &Given) -> Result<(), Diagnostic> {
    let directory = checkpoints::directory(plan, file.replicas, file.has_checkpoint_volume());
    if file.folders.is_some() {
        ingest::check_plan(plan, file.serving.is_some(), directory.is_some() && file.has_checkpoint_volume())?;
        pod_memory::serving_bytes(file, pod_memory::budget_bytes(plan, file, None))?;
    }

    checkpoints::check_copies(file, directory.as_deref())
        .and_then(|()| checkpoints::check_takeover(plan, file))
        .map_err(|error| given.secrets.redact_diagnostic(error))?;

    let Some(directory) = directory else { return Ok(()) };
    let checked = checkpoints::obstacle(plan).map_or_else(|| remote::check_sinks(&plan.graph, &directory), Err);
    checked.map_err(|error| given.secrets.redact_diagnostic(error))
}

/// The warning for a manifest that the operator would refuse. It is not an error, because `tiderace run` can run such a job.
pub fn refused_by_operator(file: &JobFile) -> Option<Diagnostic> {
    let why = file.operator_refusal.as_ref()?;
    Some(Diagnostic::new(Code::InvalidManifest, format!("the operator would refuse this manifest: {why}")))
}

/// The warning for a job whose state doesn't outlive its pod, although it has a volume or checkpoints.
fn of_checkpoints(plan: &JobPlan, file: &JobFile, directory: Option<&Path>) -> Option<Diagnostic> {
    let Some(directory) = directory else {
        let obstacle = checkpoints::obstacle(plan).filter(|_| file.has_checkpoint_volume())?;
        let message = format!("the job has no checkpoints, and loses its state at each restart: {}", obstacle.message);
        return Some(Diagnostic { code: Code::CheckpointUnsupported, message, ..obstacle });
    };
    file.folders.as_ref().filter(|_| !is_remote(directory))?.checkpoint_warning(directory)
}

/// Warnings for tables whose files don't outlive the job's pod.
fn of_folders(plan: &JobPlan, file: &JobFile, given: &Given) -> Vec<Diagnostic> {
    let Some(folders) = &file.folders else { return Vec::new() };
    let warning = |node: &NodeSpec| match &node.role {
        Role::Sink(spec) => folders.warning(&node.name, spec.sink.capabilities().folder?),
        Role::Source(_) | Role::Operator(_) | Role::Union => None,
    };
    plan.graph.nodes.iter().filter_map(warning).map(|one| given.secrets.redact_diagnostic(one)).collect()
}

/// The cores of each worker that a plan is hashed for: the manifest's, so that every process that plans the same manifest computes the same
/// hash.
pub fn planned_cores(file: &JobFile) -> usize {
    file.cores.map_or(1, tiderace_crds::Cores::count).min(file.max_parallelism as usize).max(1)
}

/// SHA-256 over the physical plan: the nodes with their keys, times, state and routes, the settings and the number of partitions.
pub fn plan_hash(plan: &JobPlan, file: &JobFile) -> String {
    let mut hash = Sha256::new();
    hash.update(plan.fingerprint());

    for (key, value) in &file.config {
        hash.update([0]);
        hash.update(key);
        hash.update([0]);
        hash.update(value);
    }

    hash.update(file.max_parallelism.to_le_bytes());
    let digest: String = hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{digest}")
}

/// Notes on a valid job, one line each, with their locations in the SQL.
pub fn notes(notes: &[Diagnostic], file: &JobFile) -> Vec<String> {
    let line = |one: &Diagnostic| {
        let place = one.span.map(|span| file.line_and_column(span.start));
        let place = place.map(|(line, column)| format!("line {line}, column {column}: ")).unwrap_or_default();
        let hint = one.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
        format!("note {}: {place}{}{hint}", one.code, message(one, Some(file)))
    };
    let more = notes.len().checked_sub(PROBLEMS_MAX).filter(|more| *more > 0);
    notes.iter().take(PROBLEMS_MAX).map(line).chain(more.map(|more| format!("… and {more} more notes"))).collect()
}

/// The reply for a job with these errors.
pub fn refused(errors: Vec<Problem>) -> PlanCheckReply {
    let mut reply = PlanCheckReply::new(false, env!("CARGO_PKG_VERSION"));
    reply.errors = errors;
    reply
}

/// Problems with their locations in the job's SQL.
pub fn problems_in(errors: &Diagnostics, file: &JobFile) -> Vec<Problem> {
    bounded(errors.0.iter().map(|one| problem(one, Some(file))), errors.0.len())
}

/// Problems of a manifest, whose messages name the field.
pub fn problems_of(errors: &Diagnostics) -> Vec<Problem> {
    bounded(errors.0.iter().map(|one| problem(one, None)), errors.0.len())
}

fn bounded(problems: impl Iterator<Item = Problem>, count: usize) -> Vec<Problem> {
    let mut out: Vec<Problem> = problems.take(PROBLEMS_MAX).collect();
    if let (Some(more), Some(last)) = (count.checked_sub(PROBLEMS_MAX).filter(|more| *more > 0), out.last_mut()) {
        last.hint = Some(format!("{}and {more} more errors", last.hint.take().map(|hint| hint + "; ").unwrap_or_default()));
    }
    out
}

/// Names the included text that the line and the column refer to.
fn message(one: &Diagnostic, file: Option<&JobFile>) -> String {
    let included = one.span.and_then(|span| file?.included_at(span.start));
    included.map_or_else(|| one.message.clone(), |(name, _)| format!("in {name}: {}", one.message))
}

/// Converts one diagnostic, whose span refers to the SQL of `file`.
pub fn problem(one: &Diagnostic, file: Option<&JobFile>) -> Problem {
    let place = one.span.and_then(|span| file.map(|file| file.line_and_column(span.start)));
    Problem {
        code: one.code.to_string(),
        message: cut(&message(one, file)),
        hint: one.hint.as_deref().map(cut),
        line: place.map(|place| place.0),
        column: place.map(|place| place.1),
    }
}

fn cut(text: &str) -> String {
    cut_to(text, PROBLEM_TEXT_BYTES_MAX)
}

/// As one line of JSON.
pub fn to_json(reply: &PlanCheckReply) -> String {
    // A struct of strings and numbers always serializes.
    serde_json::to_string(reply).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;
    use tiderace_crds::admin::v1::PreviousJob;

    use super::*;

    fn check_request(request: &PlanCheckRequest) -> PlanCheckReply {
        super::check_request(request, &tiderace_webhook::register(Connectors::default()))
    }

    fn reply(sql: &str) -> PlanCheckReply {
        let job = json!({
            "apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingJob",
            "metadata": {"name": "orders", "managedFields": [], "resourceVersion": "7"},
            "spec": {"sql": {"inline": sql}, "resources": {"cpu": 2}},
        });
        check_request(&PlanCheckRequest::new(job))
    }

    const SOURCE: &str = "CREATE TABLE t (a INT) WITH (connector = 'datagen', 'number-of-rows' = '1');\n";

    #[test]
    fn a_good_job_has_a_hash_that_stays() {
        let good = reply(&format!("{SOURCE}SELECT a FROM t;"));
        assert!(good.valid && good.errors.is_empty(), "{good:?}");
        assert!(good.plan_hash.as_ref().unwrap().starts_with("sha256:"));
        assert_eq!(reply(&format!("{SOURCE}-- a note\nSELECT a FROM t;")).plan_hash, good.plan_hash);
        assert_ne!(reply(&format!("{SOURCE}SELECT a + 1 FROM t;")).plan_hash, good.plan_hash);
    }

    #[test]
    fn what_means_something_else_in_flink_is_a_warning() {
        let checked = reply(&format!("{SOURCE}SELECT concat(a, 'x'), log(10) FROM t;"));
        let told: Vec<_> = checked.warnings.iter().map(|one| (one.code.as_str(), one.line, one.column)).collect();
        assert_eq!(told, [("TR-1521", Some(2), Some(8)), ("TR-1521", Some(2), Some(24))], "{checked:?}");
        assert!(checked.valid && checked.warnings[0].hint.as_ref().unwrap().contains("a || b"), "{checked:?}");

        // Without a table there is nothing that Flink would run.
        assert!(reply("SELECT log(10)").warnings.is_empty());

        // No warning where both systems behave the same.
        let same =
            reply(&format!("{SOURCE}SELECT left('abc', 2), CAST(a AS BIGINT), lower('A'), ln(a), concat('a', 'b') FROM t;"));
        assert!(same.warnings.is_empty(), "{same:?}");
    }

    #[test]
    fn files_that_go_with_the_pod_are_a_warning() {
        let warnings = |path: &str, more: serde_json::Value| {
            let sql = format!(
                "{SOURCE}CREATE TABLE o (a INT) WITH (connector = 'filesystem', path = '{path}', format = 'csv'); INSERT INTO o SELECT a FROM t;"
            );
            let mut job =
                json!({"apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingJob", "metadata": {"name": "a"}, "spec": more});
            job["spec"]["sql"] = json!({"inline": sql});
            let checked = check_request(&PlanCheckRequest::new(job));
            assert!(checked.valid, "{checked:?}");
            checked.warnings.into_iter().map(|one| format!("{} {}", one.code, one.message)).collect::<Vec<_>>().join("\n")
        };

        let storage = json!({"storage": {"size": "1Gi"}});
        let template = |volume: serde_json::Value| {
            let container = json!({"name": "worker", "volumeMounts": [{"name": "out", "mountPath": "/out"}]});
            json!({"template": {"spec": {"volumes": [volume], "containers": [container]}}})
        };

        let claim = json!({"name": "out", "persistentVolumeClaim": {"claimName": "results"}});
        let goes = "TR-3010 table `o` is written to '/var/lib/tiderace/o', which is deleted with the worker's pod";
        assert_eq!(warnings("/var/lib/tiderace/o", json!({})), goes);
        assert_eq!(warnings("/var/lib/tiderace/o", storage.clone()), "");
        assert!(warnings("/tmp/o", storage).contains("which is deleted with"));
        assert!(warnings("totals", json!({})).contains("which is not writable in a worker's pod"));
        assert_eq!(warnings("/out/o", template(claim)), "");
        assert!(warnings("/out/o", template(json!({"name": "out", "emptyDir": {}}))).contains("which is deleted with"));
    }

    fn manifest(sql: &str, mut spec: serde_json::Value) -> serde_json::Value {
        spec["sql"] = json!({"inline": sql});
        json!({"apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingJob", "metadata": {"name": "a"}, "spec": spec})
    }

    #[test]
    fn a_volume_turns_checkpoints_on_and_anything_less_is_a_warning() {
        let check = |sink: &str, spec: serde_json::Value| {
            let sql = format!("{SOURCE}CREATE TABLE o (a INT, p INT) {sink}; INSERT INTO o SELECT a, a FROM t;");
            let checked = check_request(&PlanCheckRequest::new(manifest(&sql, spec)));
            assert!(checked.valid && checked.checkpoint_format == Some(4), "{checked:?}");
            (checked.has_checkpoints.unwrap(), checked.warnings.into_iter().map(|one| one.code).collect::<Vec<_>>().join(" "))
        };

        let print = "WITH (connector = 'print')";
        let storage = json!({"storage": {"size": "1Gi"}});
        let directory = |directory: &str| json!({"config": {"checkpoint.directory": directory}});
        assert_eq!(check(print, json!({})), (false, String::new()));
        assert_eq!(check(print, storage.clone()), (true, String::new()));
        assert_eq!(check(print, directory("s3://bucket/job")), (true, String::new()));
        assert_eq!(check(print, directory("checkpoints")), (true, "TR-3010".to_owned()));

        let success_files = "PARTITIONED BY (p) WITH (connector = 'filesystem', path = '/var/lib/tiderace/o', format = 'csv', \
                             'sink.partition-commit.policy.kind' = 'success-file')";
        assert_eq!(check(success_files, storage), (false, "TR-4005".to_owned()));
    }

    #[test]
    fn copies_need_checkpoints_on_own_volumes_and_sinks_that_can_be_taken_over() {
        let check = |replicas: u32, directory: &str, path: &str| {
            let sql = format!(
                "{SOURCE}CREATE TABLE o (a INT) WITH (connector = 'filesystem', path = '{path}', format = 'csv'); INSERT INTO o SELECT a FROM t;"
            );
            let pod = json!({
                "volumes": [{"name": "out", "persistentVolumeClaim": {"claimName": "results"}}],
                "containers": [{"name": "worker", "volumeMounts": [{"name": "out", "mountPath": "/out"}]}],
            });
            let spec = json!({
                "replicas": replicas, "storage": {"size": "1Gi", "copies": 2}, "config": {"checkpoint.directory": directory},
                "template": {"spec": pod},
            });
            let checked = check_request(&PlanCheckRequest::new(manifest(&sql, spec)));
            let told = checked.errors.iter().chain(&checked.warnings).map(|one| format!("{} {}", one.code, one.message));
            (checked.valid, told.collect::<Vec<_>>().join("\n"))
        };
        assert_eq!(check(3, "checkpoints", "/out/o"), (true, String::new()));
        assert_eq!(check(2, "checkpoints", "/var/lib/tiderace/o"), (true, String::new()));

        for (replicas, directory, path, is_valid, words) in [
            (3, "s3://b/j", "/out/o", false, "TR-7002 spec.storage.copies is 2, but 'checkpoint.directory' is in a bucket"),
            (3, "/out/c", "/out/o", false, "TR-7002 spec.storage.copies is 2, but 'checkpoint.directory' is '/out/c'"),
            (3, "checkpoints", "/var/lib/tiderace/o", false, "TR-5004 spec.storage.copies is 2, but sink `o` writes to"),
            (3, "checkpoints", "o", false, "which is each worker's own"),
            (1, "checkpoints", "/out/o", true, "spec.storage.copies is 2, but spec.replicas is 1"),
        ] {
            let (valid, told) = check(replicas, directory, path);
            assert!(valid == is_valid && told.contains(words), "{directory} {path}: {told}");
        }

        let mut file = JobFile::of_sql("a", "SELECT 1", 1);
        assert!(checkpoints::check_copies(&file, None).is_ok());
        file.copies = 2;
        assert!(checkpoints::check_copies(&file, None).unwrap_err().message.contains("has no checkpoints"));
    }

    #[test]
    fn a_sink_that_cannot_have_the_requested_checkpoints_is_an_error() {
        let checked = reply(&format!(
            "SET 'checkpoint.directory' = 'j'; {SOURCE}
             CREATE TABLE o (a INT, p INT) PARTITIONED BY (p)
               WITH (connector = 'filesystem', path = 'o', format = 'csv', 'sink.partition-commit.policy.kind' = 'success-file');
             INSERT INTO o SELECT a, a FROM t;"
        ));
        assert!(!checked.valid && checked.errors[0].code == "TR-4005", "{checked:?}");
    }

    #[test]
    fn a_change_is_compared_with_the_job_that_wrote_the_state() {
        let job = |query: &str, mut spec: serde_json::Value| {
            spec["storage"] = json!({"size": "1Gi"});
            manifest(&format!("CREATE TABLE t (k INT, v INT) WITH (connector = 'datagen'); {query}"), spec)
        };
        let total = "SELECT k, sum(v) FROM t GROUP BY k";
        let diff = |query: &str, spec: serde_json::Value, plan_version: Option<u32>| {
            let mut request = PlanCheckRequest::new(job(query, spec));
            let mut previous = PreviousJob::new(job(total, json!({})));
            previous.plan_version = plan_version;
            request.previous = Some(previous);
            check_request(&request).state
        };

        let outcome = |query: &str, spec: serde_json::Value| diff(query, spec, Some(2)).unwrap().outcome;
        assert_eq!(outcome("SELECT k, SUM(v) FROM t GROUP BY k", json!({"resources": {"cpu": 2}})), StateOutcome::Kept);
        assert_eq!(outcome(total, json!({"replicas": 3, "config": {"checkpoint.directory": "checkpoints"}})), StateOutcome::Kept);
        assert_eq!(outcome(total, json!({"config": {"checkpoint.directory": "other"}})), StateOutcome::Refused);

        let dropped = diff("SELECT k, sum(v), max(v) FROM t GROUP BY k", json!({}), Some(2)).unwrap();
        assert_eq!((dropped.outcome, dropped.operators[0].verdict.as_str()), (StateOutcome::Dropped, "partial"), "{dropped:?}");

        // A release wrote no checkpoints just because there was a volume.
        assert_eq!(diff(total, json!({}), None), None);
    }

    #[test]
    fn errors_have_their_line_and_column_in_the_sql() {
        let bad = reply(&format!("{SOURCE}SELECT 'ä', b FROM t;\nSELECT * FROM missing;"));
        let places: Vec<_> = bad.errors.iter().map(|e| (e.code.as_str(), e.line, e.column)).collect();
        assert_eq!(places, [("TR-1002", Some(2), Some(13)), ("TR-1001", Some(3), Some(15))], "{bad:?}");
        assert!(!bad.valid && bad.plan_hash.is_none());
    }

    #[test]
    fn a_secret_is_taken_as_given_when_the_manifest_names_it() {
        let job = json!({
            "apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingJob", "metadata": {"name": "orders"},
            "spec": {"sql": {
                "inline": "CREATE TABLE t (a INT) WITH (connector = 'filesystem', path = SECRET 'where', format = 'json'); SELECT a FROM t",
                "secretRefs": {"where": {"name": "n", "key": "k"}},
            }},
        });

        let checked = check_request(&PlanCheckRequest::new(job.clone()));
        assert!(checked.valid, "{checked:?}");

        let mut without = job;
        without["spec"]["sql"]["secretRefs"] = json!({});
        let refused = check_request(&PlanCheckRequest::new(without));
        assert_eq!((refused.errors[0].code.as_str(), refused.errors[0].line), ("TR-7010", Some(1)), "{refused:?}");
    }

    #[test]
    fn statements_of_a_config_map_come_beside_the_manifest() {
        let job = json!({
            "apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingJob", "metadata": {"name": "orders"},
            "spec": {"sql": {"configMapKeyRef": {"name": "a", "key": "b"}}},
        });
        let mut request = PlanCheckRequest::new(job.clone());
        request.sql = Some("SELECT * FROM\n missing".to_owned());

        let bad = check_request(&request);
        assert_eq!((bad.errors[0].line, bad.errors[0].column), (Some(2), Some(2)));
        let without = check_request(&PlanCheckRequest::new(job));
        assert_eq!(without.errors[0].code, "TR-7000");
    }

    #[test]
    fn no_message_is_longer_than_its_bound() {
        let long = reply(&format!("SELECT * FROM \"{}\"", "ä".repeat(5000)));
        assert!(long.errors[0].message.len() <= PROBLEM_TEXT_BYTES_MAX);
        let many = reply(&"SELECT * FROM missing;".repeat(PROBLEMS_MAX + 3));
        assert_eq!(many.errors.len(), PROBLEMS_MAX);
        assert!(many.errors.last().unwrap().hint.as_ref().unwrap().contains("and 3 more errors"));
    }
}
