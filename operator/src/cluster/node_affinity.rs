//! Which nodes a pod may run on, as the scheduler judges it by labels, affinity and taints.

use k8s_openapi::api::core::v1::{Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PodSpec, Taint, Toleration};
use serde_json::{Value, json};

/// The key of the required node affinity in a pod spec.
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

/// Whether a pod may run on a node, ignoring capacity.
#[must_use]
pub fn admits(node: &Node, pod: &PodSpec) -> bool {
    let label = |name: &str| node.metadata.labels.as_ref()?.get(name).map(String::as_str);
    let has_labels = pod.node_selector.iter().flatten().all(|(name, value)| label(name) == Some(value));
    let affinity = pod.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref());
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
    let tolerates = |taint: &Taint| pod.tolerations.iter().flatten().any(|toleration| is_tolerated(taint, toleration));

    has_labels
        && required.is_none_or(|selector| is_selected(node, selector))
        && taints.into_iter().flatten().all(|taint| taint.effect == "PreferNoSchedule" || tolerates(taint))
}

pub(crate) fn is_selected(node: &Node, selector: &NodeSelector) -> bool {
    selector.node_selector_terms.iter().any(|term| is_met(node, term))
}

/// Restricts a pod to `nodes`, in addition to its own affinity.
pub fn restrict(pod: &mut Value, nodes: &NodeSelector) {
    let own = pod["affinity"]["nodeAffinity"][REQUIRED].take();
    let both = match serde_json::from_value::<NodeSelector>(own) {
        Ok(own) => both(&own, nodes),
        Err(_) => nodes.clone(),
    };
    pod["affinity"]["nodeAffinity"][REQUIRED] = json!(both);
}

/// The intersection of two selectors. Terms are ORed, and the requirements within a term are ANDed.
fn both(one: &NodeSelector, other: &NodeSelector) -> NodeSelector {
    fn join<T: Clone>(one: Option<&Vec<T>>, other: Option<&Vec<T>>) -> Option<Vec<T>> {
        let all: Vec<T> = one.into_iter().chain(other).flatten().cloned().collect();
        (!all.is_empty()).then_some(all)
    }

    let join = |one: &NodeSelectorTerm, other: &NodeSelectorTerm| NodeSelectorTerm {
        match_expressions: join(one.match_expressions.as_ref(), other.match_expressions.as_ref()),
        match_fields: join(one.match_fields.as_ref(), other.match_fields.as_ref()),
    };
    let of = |term| other.node_selector_terms.iter().map(move |other| join(term, other));
    NodeSelector { node_selector_terms: one.node_selector_terms.iter().flat_map(of).collect() }
}

fn is_met(node: &Node, term: &NodeSelectorTerm) -> bool {
    let label = |name: &str| node.metadata.labels.as_ref()?.get(name).map(String::as_str);
    let field = |name: &str| node.metadata.name.as_deref().filter(|_| name == "metadata.name");
    let labels = term.match_expressions.as_deref();
    let fields = term.match_fields.as_deref();
    let labels = labels.unwrap_or_default();
    let fields = fields.unwrap_or_default();

    // An empty term selects nothing.
    !(labels.is_empty() && fields.is_empty())
        && labels.iter().all(|wanted| holds(wanted, label(&wanted.key)))
        && fields.iter().all(|wanted| holds(wanted, field(&wanted.key)))
}

fn holds(wanted: &NodeSelectorRequirement, found: Option<&str>) -> bool {
    let values = wanted.values.as_deref().unwrap_or_default();
    let is_listed = || found.is_some_and(|found| values.iter().any(|value| value == found));
    let numbers = || Some((found?.parse::<i64>().ok()?, values.first()?.parse::<i64>().ok()?));
    match wanted.operator.as_str() {
        "In" => is_listed(),
        "NotIn" => !is_listed(),
        "Exists" => found.is_some(),
        "DoesNotExist" => found.is_none(),
        "Gt" => numbers().is_some_and(|(found, limit)| found > limit),
        "Lt" => numbers().is_some_and(|(found, limit)| found < limit),
        _ => false,
    }
}

fn is_tolerated(taint: &Taint, toleration: &Toleration) -> bool {
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let key = text(&toleration.key);
    let effect = text(&toleration.effect);
    let is_value = toleration.operator.as_deref() == Some("Exists") || text(&toleration.value) == text(&taint.value);
    is_value && (key.is_empty() || key == taint.key) && (effect.is_empty() || effect == taint.effect)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn node() -> Node {
        let taints = json!([{"key": "dedicated", "value": "streams", "effect": "NoSchedule"}]);
        let metadata = json!({"name": "n1", "labels": {"zone": "a", "generation": "7"}});
        serde_json::from_value(json!({"metadata": metadata, "spec": {"taints": taints}})).unwrap()
    }

    fn is_admitted(mut pod: Value) -> bool {
        pod["containers"] = json!([]);
        admits(&node(), &serde_json::from_value(pod).unwrap())
    }

    fn requires(expressions: Value) -> Value {
        json!({
            "tolerations": [{"operator": "Exists"}],
            "affinity": {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [{"matchExpressions": expressions}]}}},
        })
    }

    #[test]
    fn nodes_are_judged_as_the_scheduler_does() {
        let tolerated = json!({"key": "dedicated", "value": "streams", "effect": "NoSchedule"});
        assert!(is_admitted(json!({"tolerations": [tolerated], "nodeSelector": {"zone": "a"}})));
        assert!(!is_admitted(json!({"tolerations": [tolerated], "nodeSelector": {"zone": "b"}})));
        assert!(!is_admitted(json!({})), "the taint");
        assert!(!is_admitted(json!({"tolerations": [{"key": "dedicated", "value": "other"}]})));

        for (operator, key, values, expected) in [
            ("In", "zone", json!(["a", "b"]), true),
            ("In", "zone", json!(["b"]), false),
            ("NotIn", "zone", json!(["a"]), false),
            ("NotIn", "disk", json!(["a"]), true),
            ("Exists", "zone", json!([]), true),
            ("DoesNotExist", "zone", json!([]), false),
            ("Gt", "generation", json!(["6"]), true),
            ("Lt", "generation", json!(["7"]), false),
        ] {
            let expression = json!({"operator": operator, "key": key, "values": values});
            assert_eq!(is_admitted(requires(json!([expression]))), expected, "{expression}");
        }

        assert!(!is_admitted(requires(json!([]))), "an empty term selects nothing");
    }

    #[test]
    fn a_pod_is_held_to_nodes_besides_its_own_wishes() {
        let zones = |values: Value| json!({"key": "zone", "operator": "In", "values": values});
        let volume: NodeSelector = serde_json::from_value(
            json!({"nodeSelectorTerms": [{"matchExpressions": [zones(json!(["a"]))]}, {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}]}),
        )
        .unwrap();
        let mut free = json!({"tolerations": [{"operator": "Exists"}]});
        restrict(&mut free, &volume);
        assert!(is_admitted(free));

        let mut elsewhere = requires(json!([zones(json!(["b"]))]));
        restrict(&mut elsewhere, &volume);
        assert_eq!(elsewhere["affinity"]["nodeAffinity"][REQUIRED]["nodeSelectorTerms"].as_array().unwrap().len(), 2);
        assert!(!is_admitted(elsewhere));
    }
}
