//! The objects of `spec.serving.replicas`. They depend on neither the job's SQL nor its size, so its changes restart no reader.

use serde_json::{Value, json};
use tiderace_crds::v1alpha1::{NetworkPolicyMode, ServingSpec};

use super::pod_kinds::{PodKind, label_as_reader};
use super::{TemplateInput, serving, with_metadata};
use crate::model::names;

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
            label_as_reader(self.job, &mut object);
            object
        };

        let ingress = json!([serving::ingress(serving), {"ports": [{"port": "health", "protocol": "TCP"}]}]);
        let policy = json!({"podSelector": selector, "policyTypes": ["Ingress"], "ingress": ingress});
        let set = json!({
            "serviceName": name, "replicas": replicas, "podManagementPolicy": "Parallel", "revisionHistoryLimit": 3,
            "selector": selector, "template": self.pod_template(PodKind::Reader(serving)),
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
}
