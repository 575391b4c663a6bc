//! Names and labels of a job's objects, and the names of its revisions.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tiderace_crds::v1alpha1::{ServingSpec, Sql, Storage, StreamingJobSpec, StreamingJobStatus};

use tiderace_crds::quantity;

/// Group and version of the custom resources.
pub const API_VERSION: &str = "tiderace.dev/v1alpha1";
/// Held on every job until its workers are gone.
pub const FINALIZER: &str = "tiderace.dev/operator";
/// Field manager of everything that a job owns.
pub const FIELD_MANAGER: &str = "tiderace-operator";
/// Field manager of a job's status.
pub const STATUS_MANAGER: &str = "tiderace-operator-status";

/// Label with the job's name, on all it owns.
pub const JOB_LABEL: &str = "tiderace.dev/job";
/// Label with the job's name on the pods that check its plan, since users select workers by [`JOB_LABEL`].
pub const CHECK_LABEL: &str = "tiderace.dev/check";
/// Label with the deploy epoch, on pods.
pub const EPOCH_LABEL: &str = "tiderace.dev/epoch";
/// Annotation that `kubectl rollout restart` writes into a pod template.
pub const RESTARTED_ANNOTATION: &str = "kubectl.kubernetes.io/restartedAt";
/// Scheduling gate for pods that a StatefulSet creates after its job has ended: they are never scheduled.
pub const ENDED_GATE: &str = "tiderace.dev/ended";
/// Annotation with the revision, on the StatefulSet and its pods.
pub const REVISION_ANNOTATION: &str = "tiderace.dev/revision";
/// Annotation of a pod with the last rescale that its worker was told to follow.
pub(crate) const RESCALE_ANNOTATION: &str = "tiderace.dev/rescale";
/// Annotation with the hash of what was rendered, on everything that is applied.
pub const RENDERED_ANNOTATION: &str = "tiderace.dev/rendered";
/// Annotation with the names of the labels that an object inherits from its job, separated by commas.
pub const INHERITED_ANNOTATION: &str = "tiderace.dev/inherited-labels";
/// Label by which the operator finds what it manages.
pub const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";
/// Label with the name of an installation: the job's.
pub const INSTANCE_LABEL: &str = "app.kubernetes.io/instance";
/// Label with the running version: the image tag.
pub const VERSION_LABEL: &str = "app.kubernetes.io/version";
/// Label with the application that an object belongs to: the job's own label, or [`PART_OF`].
pub const PART_OF_LABEL: &str = "app.kubernetes.io/part-of";
/// The default value of [`PART_OF_LABEL`].
pub const PART_OF: &str = "tiderace";
/// Value of `app.kubernetes.io/name` on workers and what belongs to them.
pub const WORKER_NAME: &str = "streamingjob";
/// Value of `app.kubernetes.io/name` on pods that check a plan.
pub const CHECK_NAME: &str = "streamingjob-check";

/// 2024-01-01T00:00:00Z in Unix seconds. Counters that must exceed unknown earlier values start at the seconds since then.
pub(crate) const COUNTED_SINCE: i64 = 1_704_067_200;
/// Digits of the hash in a revision's name.
const HASH_DIGITS: usize = 10;
/// Cores of a worker whose manifest names none.
pub const CPU_DEFAULT: &str = "1";
/// Memory of a worker whose manifest names none.
pub const MEMORY_DEFAULT: &str = "1Gi";
/// The key of a revision's ConfigMap with `resources.cpuRequest`.
pub(crate) const CPU_REQUEST_KEY: &str = "cpu-request";
/// The container with the worker.
pub const WORKER_CONTAINER: &str = "worker";
/// The volume with the working directory; also the prefix of claim names.
pub const WORK_VOLUME: &str = "work";

/// Labels that the series of jobs, their scrapes or their alerts have already.
const RESERVED_LABELS: [&str; 14] = [
    "job_namespace",
    "job_name",
    "phase",
    "type",
    "kind",
    "reason",
    "direction",
    "stage",
    "job",
    "instance",
    "namespace",
    "pod",
    "node",
    "severity",
];

/// Labels that select a job's workers. They never change: a StatefulSet's selector can't.
#[must_use]
pub fn selector(job: &str) -> BTreeMap<String, String> {
    BTreeMap::from([("app.kubernetes.io/name".into(), WORKER_NAME.into()), (JOB_LABEL.into(), job.into())])
}

/// The selector as a string, for the scale subresource.
#[must_use]
pub fn selector_text(job: &str) -> String {
    selector(job).iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>().join(",")
}

/// Labels of all that a job owns.
#[must_use]
pub fn labels(job: &str) -> BTreeMap<String, String> {
    let mut labels = selector(job);
    labels.insert(INSTANCE_LABEL.into(), job.into());
    labels.insert("app.kubernetes.io/component".into(), "worker".into());
    labels.insert(PART_OF_LABEL.into(), PART_OF.into());
    labels.insert(MANAGED_BY_LABEL.into(), FIELD_MANAGER.into());
    labels
}

/// Labels of a volume claim. It has no owner, so `app.kubernetes.io/instance` is omitted: some GitOps tools would prune it.
#[must_use]
pub fn claim_labels(job: &str) -> BTreeMap<String, String> {
    let mut labels = labels(job);
    labels.remove(INSTANCE_LABEL);
    labels
}

/// The name that a label of a job has in metrics, as Prometheus converts those of pods; `None` if it can have none.
pub(crate) fn metric_label(key: &str) -> Option<String> {
    let name = key.replace(|character: char| !character.is_ascii_alphanumeric(), "_");
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphabetic()) && !RESERVED_LABELS.contains(&name.as_str());
    is_valid.then_some(name)
}

/// The headless Service that gives pods their names.
#[must_use]
pub fn headless_service(job: &str) -> String {
    format!("{job}-workers")
}

/// The pod of the first worker.
#[must_use]
pub fn first_pod(job: &str) -> String {
    format!("{job}-0")
}

/// The pod that serves the job's clients.
pub(crate) fn serving_pod(job: &str, status: &StreamingJobStatus) -> String {
    status.serving.as_ref().and_then(|serving| serving.standby_pod.clone()).unwrap_or_else(|| first_pod(job))
}

/// The pod of a worker.
pub(crate) fn pod(job: &str, ordinal: u32) -> String {
    format!("{job}-{ordinal}")
}

/// The ConfigMap that tells workers which definition of the job has had a checkpoint.
pub(crate) fn checkpoint_marker(job: &str) -> String {
    format!("{job}-checkpoint-marker")
}

/// A StreamingSnapshot that the operator takes for a job, such as `JOB-upgrade-012345`. `key` tells it from others of its kind.
pub(crate) fn snapshot(job: &str, kind: &str, key: &str) -> String {
    format!("{job}-{kind}-{}", &hash_text(key)[..6])
}

/// The pod's ordinal in the job's StatefulSet; `None` if the name doesn't match.
#[must_use]
pub fn ordinal(job: &str, pod: &str) -> Option<u32> {
    let digits = pod.strip_prefix(job)?.strip_prefix('-')?;
    let is_number = digits == "0" || (digits.bytes().all(|b| b.is_ascii_digit()) && !digits.starts_with('0'));
    if is_number { digits.parse().ok() } else { None }
}

/// Whether a pod of that name can belong to the job's StatefulSet.
#[must_use]
pub fn is_worker_pod(job: &str, pod: &str) -> bool {
    ordinal(job, pod).is_some()
}

/// The name that the StatefulSet gives a worker's volume claim.
#[must_use]
pub fn claim(job: &str, ordinal: u32) -> String {
    format!("{WORK_VOLUME}-{job}-{ordinal}")
}

/// The ordinal of the worker whose volume claim has that name; `None` if the name doesn't match the job.
#[must_use]
pub fn ordinal_of_claim(job: &str, claim: &str) -> Option<u32> {
    ordinal(job, claim.strip_prefix(WORK_VOLUME)?.strip_prefix('-')?)
}

/// The Service of the admin API.
#[must_use]
pub fn api_service(job: &str) -> String {
    format!("{job}-api")
}

/// The Service for clients.
pub(crate) fn sql_service(job: &str) -> String {
    format!("{job}-sql")
}

/// The Service by which all workers take webhooks.
pub(crate) fn ingest_service(job: &str) -> String {
    format!("{job}-ingest")
}

/// The StatefulSet of the readers, and their other objects.
pub(crate) fn readers(job: &str) -> String {
    format!("{job}-read")
}

/// Selects the readers' pods, and no worker.
pub(crate) fn reader_selector(job: &str) -> BTreeMap<String, String> {
    BTreeMap::from([("app.kubernetes.io/name".into(), "tiderace-reader".into()), (JOB_LABEL.into(), job.into())])
}

/// The DNS name of [`sql_service`].
pub(crate) fn sql_host(job: &str, namespace: &str) -> String {
    format!("{}.{namespace}.svc", sql_service(job))
}

/// The ConfigMap with the certificate of the job's CA.
pub(crate) fn ca_config_map(job: &str) -> String {
    format!("{job}-sql-ca")
}

/// The Secret with the roles and the certificate for clients, which the worker mounts.
pub(crate) fn serving_secret(job: &str) -> String {
    format!("{job}-worker-serving")
}

/// The Secret with the job's CA, its key, and the operator's own certificate. No pod mounts it.
#[must_use]
pub fn ca_secret(job: &str) -> String {
    format!("{job}-ca")
}

/// The Secret with the worker's certificate, which the worker mounts.
#[must_use]
pub fn worker_secret(job: &str) -> String {
    format!("{job}-worker-tls")
}

/// The Job that checks the plan of a revision. Its name is a label of its pods, and so has at most 63 characters.
#[must_use]
pub fn check_job(revision: &str, image: &str) -> String {
    // The image is part of the name: another image may give a different result.
    format!("{revision}-{}", &hash_text(image)[..6])
}

/// The name that the worker's certificate carries and the operator verifies.
#[must_use]
pub fn server_name(job: &str, namespace: &str) -> String {
    format!("{}.{namespace}.svc", api_service(job))
}

/// The parts of a spec that define a worker and its pod, and only those: two specs with the same parts run identically.
///
/// The size of the volume is not among them, as a volume grows without a restart; neither is the operator's default image, as a new default
/// restarts nothing.
#[must_use]
pub(crate) fn worker_spec(spec: &StreamingJobSpec) -> StreamingJobSpec {
    // Fields are listed one by one, so that a new one changes no revision unless it is added here.
    let mut worker = StreamingJobSpec::new(spec.sql.clone());
    worker.sql_include.clone_from(&spec.sql_include);
    worker.image.clone_from(&spec.image);
    worker.image_pull_secrets.clone_from(&spec.image_pull_secrets);

    worker.replicas = spec.replicas;
    worker.peer_port = spec.peer_port;
    worker.config.clone_from(&spec.config);
    worker.resources.clone_from(&spec.resources);
    if let Some(resources) = &mut worker.resources {
        // Older images would refuse it. A revision has it apart, as `CPU_REQUEST_KEY`.
        resources.cpu_request = None;
    }
    worker.max_parallelism = spec.max_parallelism;

    worker.storage = spec.storage.as_ref().map(|wanted| {
        let mut storage = Storage::new(smallest_size());
        storage.storage_class_name.clone_from(&wanted.storage_class_name);
        storage.checkpoints = wanted.checkpoints.filter(|is_on| !is_on);
        storage.copies = wanted.copies.filter(|copies| *copies > 1);
        storage
    });

    worker.seccomp.clone_from(&spec.seccomp);
    worker.template = spec.pod_template();

    // Roles, certificates and allowed peers change while the workers run.
    worker.serving = spec.serving.as_ref().map(|wanted| {
        let mut serving = ServingSpec::default();
        serving.memory.clone_from(&wanted.memory);
        serving
    });

    worker
}

/// The spec with all of its statements inline, for a planner that reads no ConfigMaps.
pub(crate) fn with_inline(spec: &StreamingJobSpec, statements: &str) -> StreamingJobSpec {
    let mut spec = spec.clone();
    spec.sql.inline = Some(statements.to_owned());
    spec.sql.config_map_key_ref = None;
    spec.sql_include = Vec::new();
    spec
}

fn smallest_size() -> tiderace_crds::MemorySize {
    tiderace_crds::MemorySize::parse("1").expect("one byte is a size")
}

/// The name of the ConfigMap of these parts: `JOB-0123456789`.
#[must_use]
pub(crate) fn revision(job: &str, spec: &StreamingJobSpec, statements: &str) -> String {
    revision_of(job, &hashed_parts(spec), statements)
}

/// A hash of what selects a job's checkpoints. Revisions that differ only otherwise, in memory or image for example, resume from
/// each other's. Different hashes prove nothing: a changed comment keeps the checkpoints too.
pub(crate) fn definition(spec: &StreamingJobSpec, statements: &str) -> String {
    let parts = json!([statements, spec.config, spec.replicas, cores(spec), spec.max_parallelism]);
    let off = if spec.allows_checkpoints() { "" } else { " without checkpoints" };
    hash_text(&format!("{parts}{off}"))[..16].to_owned()
}

/// The cores of each worker.
pub(crate) fn cores(spec: &StreamingJobSpec) -> usize {
    spec.resources.as_ref().and_then(|resources| resources.cpu).map_or(1, tiderace_crds::Cores::count)
}

/// Whether a ConfigMap of that name can hold a revision of the job.
#[must_use]
pub fn is_revision(job: &str, name: &str) -> bool {
    let hash = name.strip_prefix(job).and_then(|rest| rest.strip_prefix('-'));
    hash.is_some_and(|hash| hash.len() == HASH_DIGITS && hash.bytes().all(|b| b.is_ascii_hexdigit()))
}

/// JSON of maps with sorted keys: the same spec gives the same text in every version of the operator, as fields are only ever added and absent ones
/// aren't written.
fn hashed_parts(spec: &StreamingJobSpec) -> Value {
    let mut parts = worker_spec(spec);
    parts.sql = Sql { inline: None, ..parts.sql };
    let mut parts = json!(parts);
    if let Some(request) = spec.shared_cpu() {
        parts[CPU_REQUEST_KEY] = json!(request.millicores());
    }
    parts
}

fn revision_of(job: &str, parts: &Value, statements: &str) -> String {
    let text = json!({"spec": parts, "statements": statements}).to_string();
    format!("{job}-{}", &hash_text(&text)[..HASH_DIGITS])
}

/// The revisions of all equivalent spellings of a spec: `1024Mi` for `1Gi`, a default written out or left out.
#[must_use]
pub(crate) fn equal_revisions(job: &str, spec: &StreamingJobSpec, statements: &str) -> Vec<String> {
    let parts = hashed_parts(spec);
    let resources = spec.resources.clone().unwrap_or_default();
    let cpus = match resources.cpu.map(|cpu| cpu.to_string()) {
        Some(cpu) if cpu != CPU_DEFAULT => vec![Some(cpu)],
        _ => vec![None, Some(CPU_DEFAULT.to_owned())],
    };

    let memory = resources.memory.as_ref().map_or_else(|| quantity::bytes(MEMORY_DEFAULT), |memory| Some(memory.bytes()));
    let mut memories: Vec<Option<String>> = memory.map(quantity::texts).unwrap_or_default().into_iter().map(Some).collect();
    if memory == quantity::bytes(MEMORY_DEFAULT) {
        memories.push(None);
    }

    let is_empty = parts["template"].as_object().is_none_or(serde_json::Map::is_empty);
    let templates = if is_empty { vec![Value::Null, json!({})] } else { vec![parts["template"].clone()] };
    let mut all = Vec::new();
    for (cpu, memory, template) in combinations(&cpus, &memories, &templates) {
        let mut amounts = serde_json::Map::new();
        for (name, amount) in [("cpu", cpu), ("memory", memory)] {
            if let Some(amount) = amount {
                amounts.insert(name.to_owned(), json!(amount));
            }
        }

        if let Some(size) = &resources.ephemeral_storage {
            amounts.insert("ephemeralStorage".to_owned(), json!(size));
        }

        let is_nothing = amounts.is_empty();
        let mut with = |resources: Option<Value>| {
            let mut parts = parts.clone();
            for (field, value) in [("resources", resources), ("template", (!template.is_null()).then(|| template.clone()))] {
                match (value, parts.as_object_mut()) {
                    (Some(value), Some(parts)) => drop(parts.insert(field.to_owned(), value)),
                    (None, Some(parts)) => drop(parts.remove(field)),
                    (_, None) => {}
                }
            }
            all.push(revision_of(job, &parts, statements));
        };

        with(Some(Value::Object(amounts)));
        if is_nothing {
            with(None);
        }
    }

    all
}

/// The Cartesian product of the alternatives.
fn combinations<'a>(
    cpus: &'a [Option<String>],
    memories: &'a [Option<String>],
    templates: &'a [Value],
) -> impl Iterator<Item = (&'a Option<String>, &'a Option<String>, &'a Value)> {
    cpus.iter().flat_map(move |cpu| memories.iter().flat_map(move |memory| templates.iter().map(move |t| (cpu, memory, t))))
}

/// SHA-256 in hexadecimal digits.
#[must_use]
pub fn hash_text(text: &str) -> String {
    Sha256::digest(text.as_bytes()).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Hash of a rendered object, for [`RENDERED_ANNOTATION`].
#[must_use]
pub fn hash_object(object: &Value) -> String {
    hash_text(&object.to_string())[..16].to_owned()
}

/// The ConfigMap that is the second owner of a job's objects, so that a foreground deletion leaves them for the final snapshot.
pub(crate) fn second_owner(job_uid: &str) -> String {
    format!("tiderace-job-{job_uid}")
}

/// The ConfigMap that only the job owns. It tells a deletion that orphans from one in the foreground.
pub(crate) fn deletion_marker(job: &str) -> String {
    format!("{job}-on-deletion")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn spec(json: Value) -> StreamingJobSpec {
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn a_revision_changes_with_what_a_worker_is_made_of_and_with_nothing_else() {
        let base = json!({"sql": {"inline": "SELECT 1"}, "storage": {"size": "1Gi"}});
        let name = |change: Value| {
            let mut changed = base.clone();
            for (key, value) in change.as_object().unwrap() {
                changed[key] = value.clone();
            }
            revision("orders", &spec(changed), "SELECT 1")
        };

        let first = name(json!({}));
        assert_eq!(first.len(), "orders-".len() + 10);

        for ignored in [
            json!({"state": "Suspended"}),
            json!({"storage": {"size": "2Gi"}}),
            json!({"storage": {"size": "1Gi", "retention": "Delete"}}),
            json!({"storage": {"size": "1Gi", "copies": 1}}),
            json!({"upgrade": {"rollback": "Automatic"}}),
            json!({"restartPolicy": {"maxRestarts": 3}}),
            json!({"upgrade": {"mode": "Savepoint", "allowDroppedState": "orders-0123456789"}}),
            json!({"restoreFrom": {"snapshot": "a"}, "snapshots": {"keep": 1}, "restartOnSecretChange": true}),
            json!({"activeDeadlineSeconds": 3}),
            json!({"autoscale": {"maxReplicas": 3}}),
            json!({"ttlSecondsAfterFinished": 3}),
            json!({"deletion": {"timeoutSeconds": 3}}),
            json!({"networkPolicy": {"mode": "Disabled"}}),
            json!({"podDisruptionBudget": {"enabled": false}}),
            json!({"monitoring": {"podMonitor": true}}),
        ] {
            assert_eq!(name(ignored.clone()), first, "{ignored}");
        }

        for restarting in [
            json!({"image": "a:2"}),
            json!({"replicas": 3}),
            json!({"imagePullSecrets": [{"name": "r"}]}),
            json!({"config": {"engine.tick": "1ms"}}),
            json!({"resources": {"cpu": "2"}}),
            json!({"maxParallelism": 8}),
            json!({"storage": {"size": "1Gi", "storageClassName": "fast"}}),
            json!({"storage": {"size": "1Gi", "copies": 2}}),
            json!({"seccomp": {"localhostProfile": "p.json"}}),
            json!({"template": {"metadata": {"labels": {"a": "b"}}}}),
            json!({"sql": {"inline": "SELECT 1", "secretRefs": {"a": {"name": "n", "key": "k"}}}}),
        ] {
            assert_ne!(name(restarting.clone()), first, "{restarting}");
        }

        assert_ne!(revision("orders", &spec(base), "SELECT 2"), first);
    }

    #[test]
    fn what_means_the_same_is_found_again() {
        let of = |resources: Value, template: Value| {
            let mut all = json!({"sql": {"inline": "SELECT 1"}});
            for (field, value) in [("resources", resources), ("template", template)] {
                if !value.is_null() {
                    all[field] = value;
                }
            }
            spec(all)
        };

        let is_same = |one: &StreamingJobSpec, other: &StreamingJobSpec| {
            equal_revisions("orders", one, "SELECT 1").contains(&revision("orders", other, "SELECT 1"))
        };

        let same = [
            of(Value::Null, Value::Null),
            of(json!({}), Value::Null),
            of(json!({"cpu": 1}), json!({})),
            of(json!({"memory": "1024Mi"}), Value::Null),
            of(json!({"cpu": "1", "memory": "1Gi"}), Value::Null),
            of(json!({"memory": 1_073_741_824}), json!({})),
        ];

        for (one, other) in same.iter().flat_map(|one| same.iter().map(move |other| (one, other))) {
            assert!(is_same(one, other), "{one:?} and {other:?}");
        }

        for other in [
            of(json!({"cpu": 2}), Value::Null),
            of(json!({"memory": "1G"}), Value::Null),
            of(json!({"ephemeralStorage": "1Gi"}), Value::Null),
            of(Value::Null, json!({"spec": {}})),
        ] {
            assert!(!is_same(&same[0], &other) && !is_same(&other, &same[0]), "{other:?}");
        }

        assert!(is_same(&of(json!({"memory": "1.5Gi"}), Value::Null), &of(json!({"memory": "1536Mi"}), Value::Null)));
    }

    /// Revision names must be stable: a new operator would restart every job whose revision name changed.
    #[test]
    fn revisions_keep_their_names() {
        let plain = json!({"sql": {"inline": "SELECT 1"}});
        assert_eq!(revision("orders", &spec(plain), "SELECT 1"), "orders-97d58b8ad4");
        assert!(is_revision("orders", "orders-97d58b8ad4"));

        for other in ["orders-97d58b8ad4-backup", "orders-statements", "orders", "shop-97d58b8ad4"] {
            assert!(!is_revision("orders", other), "{other}");
        }

        let full = json!({
            "sql": {"configMapKeyRef": {"name": "m", "key": "k"}, "secretRefs": {"pw": {"name": "kafka", "key": "password"}}},
            "image": "tiderace:1", "imagePullSecrets": [{"name": "regcred"}],
            "config": {"engine.tick": "50ms"}, "maxParallelism": 64,
            "resources": {"cpu": 2, "memory": "2Gi"},
            "storage": {"size": "50Gi", "storageClassName": "fast", "retention": "Delete"},
            "upgrade": {"rollback": "Automatic"}, "restartPolicy": {}, "deletion": {}, "monitoring": {"podMonitor": true},
            "seccomp": {"localhostProfile": "p.json"},
            "template": {"spec": {"nodeSelector": {"disk": "nvme"}}},
        });
        assert_eq!(revision("orders", &spec(full), "SELECT 'ä'"), "orders-6e3b96db58");
    }

    #[test]
    fn fields_that_came_later_count_as_what_they_stand_for() {
        let name = |value: Value| {
            let spec: StreamingJobSpec = serde_json::from_value(value).unwrap();
            revision("orders", &spec, "SELECT 1")
        };
        let plain = name(json!({"sql": {"inline": "SELECT 1"}}));
        for ignored in [
            json!({"podTtlSecondsAfterFinished": 0}),
            json!({"serviceAccount": {"annotations": {"role": "reader"}}}),
            json!({"monitoring": {"podMonitorLabels": {"release": "prometheus"}}}),
        ] {
            let mut spec = json!({"sql": {"inline": "SELECT 1"}});
            spec.as_object_mut().unwrap().extend(ignored.as_object().unwrap().clone());
            assert_eq!(name(spec), plain, "{ignored}");
        }

        assert_ne!(name(json!({"sql": {"inline": "SELECT 1"}, "serviceAccount": {"name": "reader"}})), plain);
        assert_eq!(
            name(json!({"sql": {"inline": "SELECT 1", "secrets": [{"name": "pw", "secret": "kafka", "key": "password"}]}})),
            name(json!({"sql": {"inline": "SELECT 1", "secretRefs": {"pw": {"name": "kafka", "key": "password"}}}})),
        );
    }

    #[test]
    fn workers_are_known_by_their_names() {
        for (pod, expected) in [
            ("a-b-0", true),
            ("a-b-12", true),
            ("a-b", false),
            ("a-b-", false),
            ("a-b-0-debug", false),
            ("a-b-c-0", false),
            ("c-0", false),
        ] {
            assert_eq!(is_worker_pod("a-b", pod), expected, "{pod}");
        }

        assert_eq!((ordinal("a", "a-07"), ordinal("a", "a-70")), (None, Some(70)));
    }

    #[test]
    fn claims_are_known_by_their_names() {
        for (name, expected) in [
            ("work-a-b-0", Some(0)),
            ("work-a-b-3", Some(3)),
            ("work-a-b-c-0", None),
            ("work-a-b-0-backup", None),
            ("work-a-b", None),
            ("a-b-0", None),
            ("results", None),
        ] {
            assert_eq!(ordinal_of_claim("a-b", name), expected, "{name}");
        }

        assert_eq!(claim("a-b", 3), "work-a-b-3");
        assert!(!claim_labels("a").contains_key("app.kubernetes.io/instance"));
    }

    #[test]
    fn names_stay_short_enough() {
        let job = "a".repeat(45);
        let revision = revision(&job, &spec(json!({"sql": {"inline": "SELECT 1"}})), "SELECT 1");
        // A Job's pods carry its name as a label.
        assert!(check_job(&revision, "image").len() <= 63, "{}", check_job(&revision, "image"));
        assert!(headless_service(&job).len() <= 63);
    }
}
