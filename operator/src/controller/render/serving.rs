//! What `spec.serving` adds to a job's objects.

use serde_json::{Value, json};
use tiderace_crds::admin::{HTTPS_PORT, SERVING_DIRECTORY, SQL_PORT};
use tiderace_crds::v1alpha1::ServingSpec;

use super::TemplateInput;
use super::pod::{SERVING_VOLUME, push};
use crate::model::names;

const PORTS: [(&str, u16); 2] = [("sql", SQL_PORT), ("https", HTTPS_PORT)];

impl TemplateInput<'_> {
    /// The Service for clients. It doesn't wait for readiness: the console is needed most when the job is stuck.
    pub(super) fn sql_service(&self, pod: String) -> Value {
        let mut selector = names::selector(self.job);
        selector.insert("statefulset.kubernetes.io/pod-name".to_owned(), pod);
        let body = json!({"spec": {"publishNotReadyAddresses": true, "selector": selector, "ports": service_ports()}});
        self.object("v1", "Service", &names::sql_service(self.job), body)
    }

    /// Any worker that is ready takes webhooks, and knows of a failover before the operator does.
    pub(crate) fn ingest_service(&self) -> Value {
        let body = json!({"spec": {"selector": names::selector(self.job), "ports": service_ports()[1..]}});
        self.finish(self.object("v1", "Service", &names::ingest_service(self.job), body))
    }

    /// The ConfigMap with which clients verify the issued certificate.
    pub(crate) fn ca_config_map(&self, authorities: &str) -> Value {
        self.finish(self.object("v1", "ConfigMap", &names::ca_config_map(self.job), json!({"data": {"ca.crt": authorities}})))
    }
}

pub(super) fn service_ports() -> [Value; 2] {
    PORTS.map(|(name, port)| json!({"name": name, "port": port, "targetPort": port, "protocol": "TCP"}))
}

/// The NetworkPolicy's rule for readers, and for workers that forward webhooks.
pub(super) fn own_ingress(job: &str) -> Value {
    let from = [names::selector(job), names::reader_selector(job)].map(|labels| json!({"podSelector": {"matchLabels": labels}}));
    json!({"from": from, "ports": [{"port": HTTPS_PORT, "protocol": "TCP"}]})
}

/// The NetworkPolicy's rule for clients.
pub(super) fn ingress(serving: &ServingSpec) -> Value {
    // An empty list would admit everyone.
    let from = if serving.allow_from.is_empty() { json!([{"podSelector": {}}]) } else { json!(serving.allow_from) };
    json!({"from": from, "ports": PORTS.map(|(_, port)| json!({"port": port, "protocol": "TCP"}))})
}

/// Adds the ports, and the Secret with the roles and the certificate, to a pod template.
pub(super) fn add_to_pod(template: &mut Value, job: &str) {
    let secret = json!({"secretName": names::serving_secret(job), "defaultMode": 0o440});
    push(&mut template["spec"]["volumes"], json!({"name": SERVING_VOLUME, "secret": secret}));
    let container = &mut template["spec"]["containers"][0];
    push(&mut container["volumeMounts"], json!({"name": SERVING_VOLUME, "mountPath": SERVING_DIRECTORY, "readOnly": true}));
    for (name, port) in PORTS {
        push(&mut container["ports"], json!({"name": name, "containerPort": port, "protocol": "TCP"}));
    }
}
