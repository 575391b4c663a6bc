//! Checks pods against the "restricted" Pod Security Standard.

use serde_json::{Value, json};

/// Volumes that the standard allows.
const VOLUMES: [&str; 8] =
    ["configMap", "csi", "downwardAPI", "emptyDir", "ephemeral", "persistentVolumeClaim", "projected", "secret"];
/// The sysctls that are isolated per pod.
const SYSCTLS: [&str; 11] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.ping_group_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_rmem",
];
const SELINUX_TYPES: [&str; 5] = ["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"];

/// Defaults the security context of the user's containers to the worker's restrictions.
pub(super) fn hold(template: &mut Value) {
    for list in ["containers", "initContainers"] {
        let Some(containers) = template["spec"][list].as_array_mut() else { continue };
        for container in containers.iter_mut().filter(|container| container.is_object()) {
            let security = &mut container["securityContext"];
            if security.is_null() {
                *security = json!({});
            }

            let Some(security) = security.as_object_mut() else { continue };
            let is_privileged = security.get("privileged") == Some(&json!(true));
            if !is_privileged && security.get("allowPrivilegeEscalation").is_none_or(Value::is_null) {
                security.insert("allowPrivilegeEscalation".to_owned(), json!(false));
            }

            let capabilities = security.entry("capabilities").or_insert_with(|| json!({}));
            if let Some(capabilities) = capabilities.as_object_mut().filter(|c| c.get("drop").is_none_or(Value::is_null)) {
                capabilities.insert("drop".to_owned(), json!(["ALL"]));
            }
        }
    }

    // Don't introduce an empty list, which would look like a change.
    if let Some(pod) = template["spec"].as_object_mut()
        && pod.get("initContainers").is_some_and(Value::is_null)
    {
        pod.remove("initContainers");
    }
}

/// The first field of a pod or pod template that violates the standard.
#[must_use]
pub fn beyond_restricted(pod: &Value) -> Option<String> {
    let mut pod = pod.clone();
    hold(&mut pod);
    judge(&pod)
}

fn judge(pod: &Value) -> Option<String> {
    let spec = &pod["spec"];
    if let Some(field) = ["hostNetwork", "hostPID", "hostIPC"].iter().find(|field| spec[**field] == true) {
        return Some(format!("spec.{field}"));
    }

    let items = |value: &Value| value.as_array().cloned().unwrap_or_default();
    for volume in items(&spec["volumes"]) {
        let kinds = volume.as_object().into_iter().flat_map(|volume| volume.keys()).filter(|key| *key != "name");
        if let Some(kind) = kinds.into_iter().find(|kind| !VOLUMES.contains(&kind.as_str())) {
            return Some(format!("the volume {} ({kind})", volume["name"].as_str().unwrap_or_default()));
        }
    }

    let security = &spec["securityContext"];
    if let Some(field) = common(security) {
        return Some(format!("spec.securityContext.{field}"));
    }

    let is_kernel = |setting: &Value| setting["name"].as_str().is_none_or(|name| !SYSCTLS.contains(&name));
    if items(&security["sysctls"]).iter().any(is_kernel) {
        return Some("spec.securityContext.sysctls".to_owned());
    }

    for list in ["initContainers", "containers"] {
        for container in items(&spec[list]) {
            if let Some(field) = of_container(&container, security) {
                return Some(format!("{field} of the container {}", container["name"].as_str().unwrap_or_default()));
            }
        }
    }

    None
}

/// Checks the fields common to pod and container security contexts.
fn common(security: &Value) -> Option<&'static str> {
    let selinux = &security["seLinuxOptions"];
    let is_empty = |value: &Value| value.as_str().unwrap_or_default().is_empty();
    if security["runAsNonRoot"] == false {
        Some("runAsNonRoot")
    } else if security["runAsUser"] == 0 {
        Some("runAsUser")
    } else if security.pointer("/seccompProfile/type").is_some_and(|kind| kind == "Unconfined") {
        Some("seccompProfile")
    } else if security.pointer("/appArmorProfile/type").is_some_and(|kind| kind == "Unconfined") {
        Some("appArmorProfile")
    } else if security.pointer("/windowsOptions/hostProcess").is_some_and(|is_host| is_host == true) {
        Some("windowsOptions.hostProcess")
    } else if !is_empty(&selinux["user"])
        || !is_empty(&selinux["role"])
        || !SELINUX_TYPES.contains(&selinux["type"].as_str().unwrap_or_default())
    {
        Some("seLinuxOptions")
    } else {
        None
    }
}

fn of_container(container: &Value, pod: &Value) -> Option<&'static str> {
    let security = &container["securityContext"];
    if let Some(field) = common(security) {
        return Some(field);
    }

    let list = |pointer: &str| security.pointer(pointer).and_then(Value::as_array).cloned().unwrap_or_default();
    let has_host_port = |port: &Value| port["hostPort"].as_u64().unwrap_or_default() != 0;
    let may_be_root = security["runAsNonRoot"] != true && pod["runAsNonRoot"] != true;
    if security["privileged"] == true {
        Some("privileged")
    } else if security["allowPrivilegeEscalation"] != false {
        Some("allowPrivilegeEscalation")
    } else if list("/capabilities/add").iter().any(|name| name != "NET_BIND_SERVICE") {
        Some("capabilities.add")
    } else if !list("/capabilities/drop").contains(&json!("ALL")) {
        Some("capabilities.drop")
    } else if security["procMount"].as_str().is_some_and(|mount| mount != "Default") {
        Some("procMount")
    } else if may_be_root {
        Some("runAsNonRoot")
    } else if security["seccompProfile"].is_null() && pod["seccompProfile"].is_null() {
        Some("seccompProfile")
    } else if container["ports"].as_array().is_some_and(|ports| ports.iter().any(has_host_port)) {
        Some("hostPort")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(spec: Value) -> Value {
        let security = json!({"runAsNonRoot": true, "runAsUser": 1, "seccompProfile": {"type": "RuntimeDefault"}});
        let mut pod = json!({"spec": {"securityContext": security, "containers": [{"name": "side"}]}});
        for (key, value) in spec.as_object().into_iter().flatten() {
            pod["spec"][key] = value.clone();
        }
        pod
    }

    #[test]
    fn what_says_nothing_is_held_and_what_asks_for_more_is_told() {
        let container = |security: Value| json!({"containers": [{"name": "side", "securityContext": security}]});
        for (spec, expected) in [
            (json!({}), None),
            (container(json!({"capabilities": {"add": ["NET_BIND_SERVICE"]}})), None),
            (json!({"volumes": [{"name": "a", "configMap": {}}, {"name": "b", "persistentVolumeClaim": {}}]}), None),
            (json!({"hostNetwork": true}), Some("spec.hostNetwork")),
            (json!({"volumes": [{"name": "a", "hostPath": {"path": "/"}}]}), Some("the volume a (hostPath)")),
            (json!({"securityContext": {"runAsUser": 0}}), Some("spec.securityContext.runAsUser")),
            (json!({"securityContext": {}}), Some("runAsNonRoot of the container side")),
            (container(json!({"privileged": true})), Some("privileged of the container side")),
            (container(json!({"allowPrivilegeEscalation": true})), Some("allowPrivilegeEscalation of the container side")),
            (container(json!({"capabilities": {"add": ["SYS_ADMIN"]}})), Some("capabilities.add of the container side")),
            (container(json!({"runAsUser": 0})), Some("runAsUser of the container side")),
            (container(json!({"seccompProfile": {"type": "Unconfined"}})), Some("seccompProfile of the container side")),
            (json!({"initContainers": [{"name": "i", "ports": [{"hostPort": 80}]}]}), Some("hostPort of the container i")),
        ] {
            let pod = pod(spec);
            assert_eq!(beyond_restricted(&pod).as_deref(), expected, "{pod}");
        }

        let mut plain = pod(json!({}));
        hold(&mut plain);
        assert!(plain["spec"].get("initContainers").is_none());
        assert_eq!(plain["spec"]["containers"][0]["securityContext"]["capabilities"], json!({"drop": ["ALL"]}));
    }
}
