//! What the operators of `jsonb` do with single values.

use std::borrow::Cow;

use super::document::{Json, deeper, sort_key};
use super::limit;
use crate::error::{Code, Diagnostic, Result};

/// What one call of `@>` may read of a batch, as it cannot be interrupted.
const COMPARED_BYTES_MAX: usize = 128 << 20;
/// What a comparison costs beyond its texts.
const COMPARISON_BYTES: usize = 32;

/// With `is_text`, a string loses its quotes and `null` is NULL.
pub fn shown(value: &str, is_text: bool) -> Option<Cow<'_, str>> {
    match (is_text && value.trim_start().starts_with(['"', 'n'])).then(|| Json::read(value)) {
        Some(Json::Null) => None,
        Some(Json::Text(text)) => Some(text),
        _ => Some(value.into()),
    }
}

fn is_string(value: &str, expected: &str) -> bool {
    value.starts_with('"') && shown(value, true).is_some_and(|text| text == expected)
}

/// `?`
pub fn has_key(value: &Json<'_>, key: &str) -> bool {
    match value {
        Json::Text(text) => text == key,
        Json::Array(items) => items.iter().any(|item| is_string(item, key)),
        _ => value.find(key).is_some(),
    }
}

/// Counts a comparison of this many bytes.
pub fn charge(total: &mut usize, bytes: usize) -> Result<()> {
    *total += bytes + COMPARISON_BYTES;
    let long = || limit(format!("a JSON operator compares more than {COMPARED_BYTES_MAX} bytes"), "compare smaller parts");
    (*total <= COMPARED_BYTES_MAX).then_some(()).ok_or_else(long)
}

/// `@>`
pub fn includes(whole: &str, part: &str, depth: usize, total: &mut usize) -> Result<bool> {
    charge(total, whole.len() + part.len())?;
    let mut is_in = |wholes: &[&str], part: &str| {
        wholes
            .iter()
            .map(|whole| includes(whole, part, deeper(depth)?, total))
            .find(|found| !matches!(found, Ok(false)))
            .unwrap_or(Ok(false))
    };

    let is_missing = |found: &Result<bool>| !matches!(found, Ok(true));
    match (Json::sorted(whole), Json::sorted(part)) {
        (Json::Object(whole), Json::Object(part)) => {
            let find = |key: &String| whole.binary_search_by(|(own, _)| (own.len(), own).cmp(&(key.len(), key))).ok();
            part.iter()
                .map(|(key, part)| is_in(find(key).map(|at| whole[at].1).as_slice(), part))
                .find(is_missing)
                .unwrap_or(Ok(true))
        }
        (Json::Array(whole), Json::Array(part)) => {
            part.iter().map(|part| is_in(&whole, part)).find(is_missing).unwrap_or(Ok(true))
        }
        (_, Json::Array(_) | Json::Object(_)) | (Json::Object(_), _) => Ok(false),
        (Json::Array(whole), _) => Ok(depth == 0 && is_in(&whole, part)?),
        _ => {
            let (mut a, mut b) = (String::new(), String::new());
            sort_key(whole, 0, &mut a).and(sort_key(part, 0, &mut b)).map(|()| a == b)
        }
    }
}

/// `||`
pub fn merge(left: &str, right: &str) -> Result<String> {
    let items = |value, text| if let Json::Array(items) = value { items } else { vec![text] };
    match (Json::read(left), Json::read(right)) {
        (Json::Object(a), Json::Object(b)) => Json::Object([a, b].concat()).text(),
        (a, b) => Json::Array([items(a, left), items(b, right)].concat()).text(),
    }
}

/// `-` with keys.
pub fn without_keys(document: &str, keys: &[Option<&str>]) -> Result<String> {
    let mut value = Json::read(document);
    let keys = std::collections::BTreeSet::from_iter(keys.iter().copied());
    match &mut value {
        Json::Object(members) => members.retain(|(key, _)| !keys.contains(&Some(key.as_str()))),
        Json::Array(items) => items.retain(|item| !item.starts_with('"') || !keys.contains(&shown(item, true).as_deref())),
        other => return Err(other.unexpected("object or array")),
    }
    value.text()
}

/// Replaces what `path` leads to by `new`, or removes it. With `may_add`, the last key may be missing.
pub fn replace(document: &str, path: &[Option<&str>], new: Option<&str>, may_add: bool, depth: usize) -> Result<String> {
    let Some((key, rest)) = path.split_first() else { return Ok(document.to_owned()) };
    let value = Json::sorted(document);
    let key = key.filter(|key| !matches!(value, Json::Array(_)) || key.parse::<i32>().is_ok());
    let key = key.ok_or_else(|| {
        Diagnostic::new(Code::InvalidArgument, format!("element {} of the path is NULL, or no index", depth + 1))
    })?;
    let found = value.find(key);
    let changed =
        found.filter(|_| !rest.is_empty()).map(|(_, part)| replace(part, rest, new, may_add, deeper(depth)?)).transpose()?;
    let new = changed.as_deref().or(new).filter(|_| found.is_some() || may_add && rest.is_empty());
    let range = |end: usize| found.map_or(end..end, |(at, _)| at..at + 1);

    let mut value = value;
    match &mut value {
        Json::Object(members) => drop(members.splice(range(0), new.map(|new| (key.to_owned(), new)))),
        Json::Array(items) => drop(items.splice(range(if key.starts_with('-') { 0 } else { items.len() }), new)),
        other if depth == 0 => return Err(other.unexpected("object or array")),
        _ => {}
    }

    value.text()
}
