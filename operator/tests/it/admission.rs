//! What an API server changes and refuses: policies, quotas, limits, what can't change, volumes that can't grow.

use serde_json::Value;
use tiderace_crds::quantity;

use crate::api_server::{Key, State, status};

type Refused = (u16, Value);

fn refuse(code: u16, message: &str) -> Result<(), Refused> {
    Err((code, status(code, message)))
}

/// Thousandths: of a core, or of a byte.
fn amount(value: &Value) -> u128 {
    let text = value.as_str().map(ToOwned::to_owned).unwrap_or_else(|| value.to_string());
    match text.strip_suffix('m') {
        Some(thousandths) => thousandths.parse().unwrap_or(0),
        None => u128::from(quantity::bytes(&text).unwrap_or(0)) * 1000,
    }
}

/// What an object uses of a quota's line, as `limits.cpu` or `pods`.
fn used(plural: &str, object: &Value, line: &str) -> u128 {
    let containers = object["spec"]["containers"].as_array().into_iter().flatten();
    match (plural, line.split_once('.')) {
        ("pods", None) if line == "pods" => 1000,
        ("pods", Some((part @ ("limits" | "requests"), what))) if what != "storage" => {
            containers.map(|c| amount(&c["resources"][part][what])).sum()
        }
        ("persistentvolumeclaims", None) if line == "persistentvolumeclaims" => 1000,
        ("persistentvolumeclaims", Some(("requests", "storage"))) => amount(&object["spec"]["resources"]["requests"]["storage"]),
        _ => 0,
    }
}

impl State {
    /// Applies the objects of the kind `policies` to a worker's pod. Each sets `value` at `path`, or appends it to a list.
    pub fn mutate(&self, plural: &str, mut object: Value) -> Value {
        if plural != "pods" || object["spec"]["containers"][0]["name"] != "worker" {
            return object;
        }

        for policy in self.keys("policies").iter().map(|key| &self.objects[key]) {
            match object.pointer_mut(policy["path"].as_str().unwrap()).unwrap() {
                Value::Array(items) => items.push(policy["value"].clone()),
                field => *field = policy["value"].clone(),
            }
        }

        object
    }

    /// Whether a new object is taken.
    pub fn admit(&self, key: &Key, object: &Value) -> Result<(), Refused> {
        let name = &key.2;
        if key.0 == "pods" {
            for limits in self.keys("limitranges") {
                let lines = self.objects[&limits]["spec"]["limits"].as_array().cloned().unwrap_or_default();
                for line in lines.iter().filter(|line| line["type"] == "Container") {
                    for container in object["spec"]["containers"].as_array().into_iter().flatten() {
                        let limit = &container["resources"]["limits"];
                        let request = &container["resources"]["requests"];
                        for (what, most) in line["max"].as_object().into_iter().flatten() {
                            if amount(&limit[what]) > amount(most) {
                                let text = format!(
                                    "pods \"{name}\" is forbidden: maximum {what} usage per Container is {most}, but limit is {}",
                                    limit[what]
                                );
                                return refuse(403, &text);
                            }
                        }

                        for (what, least) in line["min"].as_object().into_iter().flatten() {
                            if amount(&request[what]) < amount(least) {
                                let text = format!(
                                    "pods \"{name}\" is forbidden: minimum {what} usage per Container is {least}, but request is {}",
                                    request[what]
                                );
                                return refuse(403, &text);
                            }
                        }

                        for (what, ratio) in line["maxLimitRequestRatio"].as_object().into_iter().flatten() {
                            if amount(&limit[what]) * 1000 > amount(&request[what]) * amount(ratio) {
                                let text = format!(
                                    "pods \"{name}\" is forbidden: {what} max limit to request ratio per Container is {ratio}"
                                );
                                return refuse(403, &text);
                            }
                        }
                    }
                }
            }
        }

        for quota in self.keys("resourcequotas") {
            for (line, hard) in self.objects[&quota]["spec"]["hard"].as_object().into_iter().flatten() {
                let wants = used(&key.0, object, line);
                let has: u128 = self
                    .objects
                    .iter()
                    .filter(|(k, o)| {
                        k.0 == key.0 && k.1 == key.1 && !matches!(o["status"]["phase"].as_str(), Some("Succeeded" | "Failed"))
                    })
                    .map(|(_, o)| used(&key.0, o, line))
                    .sum();

                if wants > 0 && has + wants > amount(hard) {
                    let text = format!("{} \"{name}\" is forbidden: exceeded quota: {}, limited: {line}={hard}", key.0, quota.2);
                    return refuse(403, &text);
                }
            }
        }

        Ok(())
    }

    /// Whether an object may become another.
    pub fn admit_change(&self, key: &Key, old: &Value, new: &Value) -> Result<(), Refused> {
        match key.0.as_str() {
            "configmaps" if old["immutable"] == true && new["data"] != old["data"] => {
                refuse(422, "data: field is immutable when `immutable` is set")
            }
            "statefulsets.apps" => {
                for field in ["volumeClaimTemplates", "selector", "serviceName", "podManagementPolicy"] {
                    if new["spec"][field] != old["spec"][field] {
                        return refuse(422, &format!("spec.{field} can't change"));
                    }
                }
                Ok(())
            }
            "persistentvolumeclaims" => {
                let size = |claim: &Value| amount(&claim["spec"]["resources"]["requests"]["storage"]);
                if size(new) < size(old) {
                    return refuse(422, "spec.resources.requests.storage: field can not be less than previous value");
                }

                let class = old["spec"]["storageClassName"].as_str().unwrap_or_default();
                let class = self.objects.get(&("storageclasses.storage".into(), String::new(), class.into()));
                if size(new) > size(old) && class.is_some_and(|class| class["allowVolumeExpansion"] != true) {
                    let text = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize";
                    return refuse(403, &format!("persistentvolumeclaims \"{}\" is forbidden: {text}", key.2));
                }

                Ok(())
            }
            _ => Ok(()),
        }
    }
}
