//! Validates a document against the CRD's OpenAPI schema, as an API server does: unknown fields, types and bounds.

use serde_json::Value as Json;

use crate::problem::Problems;
use crate::yaml::{Entry, Node, Value};

/// Adds the errors in `node` to `problems`. `path` names the node in messages: `spec.sql`.
pub(crate) fn check(path: &str, node: &Node, schema: &Json, problems: &mut Problems<'_>) {
    match (&node.value, schema["type"].as_str()) {
        (Value::Map(entries), Some("object")) => check_map(path, node, entries, schema, problems),
        (Value::List { items, .. }, Some("array")) => check_list(path, node, items, schema, problems),
        _ => {
            if let Err((message, hint)) = check_scalar(&node.to_json(), schema) {
                problems.add(node.span.start, format!("{path} {message}"), hint);
            }
        }
    }
}

fn check_list(path: &str, node: &Node, items: &[Node], schema: &Json, problems: &mut Problems<'_>) {
    if let Some(limit) = schema["maxItems"].as_u64().filter(|limit| items.len() as u64 > *limit) {
        problems.add(node.span.start, format!("{path} has {} items, but the limit is {limit}", items.len()), None);
    }

    for (i, item) in items.iter().enumerate() {
        check(&format!("{path}[{i}]"), item, &schema["items"], problems);
    }

    if let Some(key) = schema["x-kubernetes-list-map-keys"][0].as_str() {
        let mut seen = std::collections::HashSet::new();
        for item in items {
            if let Some(found) = item.get(key).and_then(Node::string).filter(|found| !seen.insert(*found)) {
                problems.add(item.span.start, format!("{path} has a duplicate {key}: {found}"), None);
            }
        }
    }
}

/// Returns the rest of a message that begins with the value's path, and a hint.
fn check_scalar(value: &Json, schema: &Json) -> Result<(), (String, Option<String>)> {
    let reject = |message: String| Err((message, None));
    let is_int_or_string = schema["x-kubernetes-int-or-string"] == true;
    match (value, schema["type"].as_str()) {
        (Json::String(text), kind) if kind == Some("string") || is_int_or_string => {
            let length = text.chars().count() as u64;
            if let Some(limit) = schema["maxLength"].as_u64().filter(|limit| length > *limit) {
                reject(format!("has {length} characters, but the limit is {limit}"))
            } else if let Some(limit) = schema["minLength"].as_u64().filter(|limit| length < *limit) {
                reject(format!("has {length} characters, but needs at least {limit}"))
            } else if let Some(choices) = schema["enum"].as_array().filter(|all| !all.contains(value)) {
                let choices: Vec<_> = choices.iter().filter_map(Json::as_str).collect();
                reject(format!("must be one of {}, not '{text}'", choices.join(", ")))
            } else {
                Ok(())
            }
        }
        (Json::Number(number), kind) if matches!(kind, Some("integer" | "number")) || is_int_or_string => {
            let amount = number.as_f64().unwrap_or_default();
            if kind != Some("number") && !(number.is_i64() || number.is_u64()) {
                reject(format!("must be an integer, not {number}"))
            } else if let Some(limit) = schema["minimum"].as_f64().filter(|limit| amount < *limit) {
                reject(format!("must be at least {limit}, not {number}"))
            } else if let Some(limit) = schema["maximum"].as_f64().filter(|limit| amount > *limit) {
                reject(format!("must be at most {limit}, not {number}"))
            } else {
                Ok(())
            }
        }
        (Json::Bool(_), Some("boolean")) => Ok(()),
        (Json::Null, _) if schema["nullable"] == true => Ok(()),
        (_, kind) => {
            let expected = match kind {
                _ if is_int_or_string => "a string or an integer",
                Some("object") => "a map",
                Some("array") => "a list",
                Some("string") => "a string",
                Some("integer") => "an integer",
                Some("number") => "a number",
                Some("boolean") => "true or false",
                _ => "of another type",
            };

            let found = match value {
                Json::Null => "null",
                Json::Bool(_) => "a boolean",
                Json::Number(_) => "a number",
                Json::String(_) => "a string",
                Json::Array(_) => "a list",
                Json::Object(_) => "a map",
            };

            let needs_quotes = (value.is_number() || value.is_boolean()) && kind == Some("string");
            Err((format!("must be {expected}, not {found}"), needs_quotes.then(|| format!("write it in quotes: \"{value}\""))))
        }
    }
}

fn check_map(path: &str, node: &Node, entries: &[Entry], schema: &Json, problems: &mut Problems<'_>) {
    let join = |key: &str| if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
    let no_properties = serde_json::Map::new();
    let properties = schema["properties"].as_object().unwrap_or(&no_properties);
    let rest = schema.get("additionalProperties").filter(|s| s.is_object());

    if let Some(limit) = schema["maxProperties"].as_u64().filter(|limit| entries.len() as u64 > *limit) {
        problems.add(node.span.start, format!("{path} has {} keys, but the limit is {limit}", entries.len()), None);
    }

    for entry in entries {
        // A CRD's schema omits the fields that every object has.
        if path.is_empty() && matches!(entry.key.as_str(), "apiVersion" | "kind" | "metadata") {
            continue;
        }

        match properties.get(&entry.key).or(rest) {
            Some(inner) => check(&join(&entry.key), &entry.value, inner, problems),
            None if schema["x-kubernetes-preserve-unknown-fields"] == true => {}
            None => {
                let hint = hint_fields(path, &entry.key, properties.keys().map(String::as_str));
                problems.add(entry.key_span.start, format!("unknown field {}", join(&entry.key)), Some(hint));
            }
        }
    }

    for key in schema["required"].as_array().into_iter().flatten().filter_map(Json::as_str) {
        if node.get(key).is_none() {
            problems.add_missing(node.span.start, &join(key));
        }
    }
}

fn hint_fields<'a>(path: &str, unknown: &str, fields: impl Iterator<Item = &'a str>) -> String {
    let fields: Vec<_> = fields.collect();
    if let Some(similar) = fields.iter().find(|field| field.eq_ignore_ascii_case(unknown)) {
        return format!("did you mean {similar}?");
    }
    let parent = if path.is_empty() { "a StreamingJob" } else { path };
    format!("the fields of {parent} are: {}", fields.join(", "))
}
