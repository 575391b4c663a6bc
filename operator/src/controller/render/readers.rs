//! The objects of `spec.serving.replicas`. They depend on neither the job's SQL nor its size, so its changes restart no reader.

use serde_json::{Value, json};
use tiderace_crds::admin::{HEALTH_PORT, HTTPS_PORT, RoleEntry, SERVING_DIRECTORY, SQL_PORT};
use tiderace_crds::v1alpha1::{NetworkPolicyMode, ServingSpec};

use super::pod::{self, SAFE_TO_EVICT_ANNOTATION};
use super::{RENDERER_VERSION, Start, TemplateInput, serving, with_metadata};
use crate::model::names;

/// What readers take from a worker's pod, so that they are admitted and scheduled alike. They get none of its secrets or rights.
const SHARED_FIELDS: [&str; 6] =
    ["securityContext", "imagePullSecrets", "nodeSelector", "tolerations", "priorityClassName", "runtimeClassName"];

impl TemplateInput<'_> {
    /// All objects that readers can have, each with whether the job wants it.
    pub(crate) fn reader_objects(&self, serving: &ServingSpec) -> Vec<(Value, bool)> {
        let name = names::readers(self.job);
        let labels = names::reader_selector(self.job);
        let replicas = serving.replicas.unwrap_or(0);
        let selector = json!({"matchLabels": labels});
        let spec = self.spec;
        let object = |version: &str, kind: &str, spec: Value| {
            let mut object = self.object(version, kind, &name, json!({"spec": spec}));
            self.label_as_reader(&mut object);
            object
        };

        let ingress = json!([serving::ingress(serving), {"ports": [{"port": "health", "protocol": "TCP"}]}]);
        let policy = json!({"podSelector": selector, "policyTypes": ["Ingress"], "ingress": ingress});
        let set = json!({
            "serviceName": name, "replicas": replicas, "podManagementPolicy": "Parallel", "revisionHistoryLimit": 3,
            "selector": selector, "template": self.reader_template(serving),
        });

        let budget = json!({"maxUnavailable": 1, "unhealthyPodEvictionPolicy": "AlwaysAllow", "selector": selector});
        let monitor = json!({"selector": selector, "podMetricsEndpoints": [{"port": "health", "path": "/metrics"}]});
        let monitor = with_metadata(object("monitoring.coreos.com/v1", "PodMonitor", monitor), "labels", self.pod_monitor_labels);
        let is_restricted = spec.network_policy.clone().unwrap_or_default().mode == NetworkPolicyMode::Restricted;
        let all = [
            (object("networking.k8s.io/v1", "NetworkPolicy", policy), is_restricted),
            (object("v1", "Service", json!({"selector": labels, "ports": serving::service_ports()})), true),
            (object("apps/v1", "StatefulSet", set), true),
            (
                object("policy/v1", "PodDisruptionBudget", budget),
                spec.pod_disruption_budget.as_ref().is_none_or(|budget| budget.enabled),
            ),
            (
                with_metadata(monitor, "labels", spec.pod_monitor_labels()),
                spec.monitoring.as_ref().is_some_and(|wanted| wanted.pod_monitor),
            ),
        ];
        all.into_iter().map(|(object, is_wanted)| (self.finish(object), is_wanted && replicas > 0)).collect()
    }

    fn label_as_reader(&self, object: &mut Value) {
        let component = ("app.kubernetes.io/component".to_owned(), "reader".to_owned());
        for (key, value) in names::reader_selector(self.job).into_iter().chain([component]) {
            object["metadata"]["labels"][key] = json!(value);
        }
    }

    fn reader_template(&self, serving: &ServingSpec) -> Value {
        let worker = pod::template(self, 0, RENDERER_VERSION, Start::default());
        let size = serving.resources.clone().unwrap_or_default();
        let mut resources = pod::resources_of(self.spec);
        for bound in ["requests", "limits"] {
            if let Some(cpu) = &size.cpu {
                resources[bound]["cpu"] = json!(cpu.to_string());
            }
            if let Some(memory) = &size.memory {
                resources[bound]["memory"] = json!(memory.to_string());
            }
        }

        let probe = |path: &str, period: u32| json!({"httpGet": {"path": path, "port": "health"}, "periodSeconds": period, "timeoutSeconds": 3, "failureThreshold": 6});
        let mut container = json!({
            "name": "reader",
            "image": self.image,
            "args": [
                "read", format!("https://{}:{HTTPS_PORT}", names::sql_host(self.job, self.namespace)),
                format!("--role={}", RoleEntry::READER), format!("--serving-directory={SERVING_DIRECTORY}"),
                format!("--sql-port={SQL_PORT}"), format!("--http-port={HTTPS_PORT}"), format!("--health-port={HEALTH_PORT}"),
                "--shutdown-delay=5s", "--log=json",
            ],
            "ports": [{"name": "health", "containerPort": HEALTH_PORT, "protocol": "TCP"}],
            "resources": resources,
            "volumeMounts": [{"name": "tmp", "mountPath": "/tmp"}],
            "livenessProbe": probe("/livez", 10),
            "readinessProbe": probe("/readyz", 1),
            "terminationMessagePolicy": "FallbackToLogsOnError",
        });
        copy(&["securityContext", "imagePullPolicy"], pod::worker_of(&worker).unwrap_or(&Value::Null), &mut container);

        let spread = ["topology.kubernetes.io/zone", "kubernetes.io/hostname"].map(|key| {
            let selector = json!({"matchLabels": names::reader_selector(self.job)});
            json!({"maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": selector})
        });
        let mut template = json!({
            "metadata": {"labels": names::labels(self.job), "annotations": {SAFE_TO_EVICT_ANNOTATION: "true"}},
            "spec": {
                "automountServiceAccountToken": false, "enableServiceLinks": false, "containers": [container],
                "volumes": [{"name": "tmp", "emptyDir": {}}], "topologySpreadConstraints": spread,
            },
        });

        copy(&SHARED_FIELDS, &worker["spec"], &mut template["spec"]);
        if let Some(nodes) = worker.pointer("/spec/affinity/nodeAffinity") {
            template["spec"]["affinity"]["nodeAffinity"] = nodes.clone();
        }

        serving::add_to_pod(&mut template, self.job);
        self.label_as_reader(&mut template);
        self.labels.put(&mut template["metadata"], true);
        template
    }
}

fn copy(fields: &[&str], from: &Value, to: &mut Value) {
    for field in fields.iter().filter(|field| !from[field].is_null()) {
        to[field] = from[field].clone();
    }
}
