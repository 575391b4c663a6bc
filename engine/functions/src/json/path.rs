//! The paths of `JSON_VALUE` and related functions: `$.a.b[0]`, `$['a b']`, `$.a[*].b`, `$..b`, `$[0:2]`, `$[0,-1]`, optionally
//! prefixed by `lax` or `strict`. As in Flink, a path that can match several values gives an array of them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use datafusion::common::Result;

use super::value::Value;
use crate::call::{Call, error_with_hint};
use crate::error::Code;
use crate::rows::ELEMENT_BYTES;

/// One step. Negative indexes count from the end.
#[derive(Clone, Debug, PartialEq, Eq)]
enum PathStep {
    Field(String),
    Index(i64),
    Indexes(Vec<i64>),
    /// Excludes its end.
    Slice(i64, i64),
    Children,
    /// A value and everything in it.
    Descendants,
}

/// A parsed path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Path {
    steps: Vec<PathStep>,
    pub is_lax: bool,
}

impl Path {
    /// Parses a path. Filters and functions are refused.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let is_mode = |word: &str| word.eq_ignore_ascii_case("lax") || word.eq_ignore_ascii_case("strict");
        let (mode, path) = text.trim().split_once(' ').filter(|(mode, _)| is_mode(mode)).unwrap_or(("", text));
        steps(path.trim()).map(|steps| Self { steps, is_lax: mode.eq_ignore_ascii_case("lax") }).ok_or_else(|| {
            error_with_hint(
                Code::InvalidArgument,
                format!("invalid or unsupported JSON path '{text}'"),
                "use $.field, $.field.field, $.field[0], $.field[*] or $['field']",
            )
        })
    }

    /// The value at this path.
    pub(super) fn follow<'v>(&self, call: &Call<'_>, root: &'v Value<'v>) -> Result<Option<Cow<'v, Value<'v>>>> {
        let single = self.steps.iter().take_while(|step| matches!(step, PathStep::Field(_) | PathStep::Index(_))).count();
        let (head, tail) = self.steps.split_at(single);
        let start = head.iter().try_fold(root, |value, step| step.one(value));
        let Some(first) = tail.first() else { return Ok(start.map(Cow::Borrowed)) };

        let start = start.filter(|value| value.is_array() || matches!(first, PathStep::Children | PathStep::Descendants));
        if start.is_none() && !self.is_lax {
            return Ok(None);
        }

        let mut matches = Vec::from_iter(start);
        for step in tail {
            for value in std::mem::take(&mut matches) {
                step.all(value, &mut matches);
                call.check_size(matches.len() * ELEMENT_BYTES)?;
            }
        }

        // Matches may repeat or contain each other.
        let mut bytes = 0;
        for value in &matches {
            bytes += size(value);
            call.check_size(bytes)?;
        }
        call.count_result(bytes)?;
        Ok(Some(Cow::Owned(Value::Array(matches.into_iter().cloned().collect()))))
    }
}

fn steps(text: &str) -> Option<Vec<PathStep>> {
    let mut rest = text.strip_prefix('$')?;
    let mut steps = Vec::new();
    while !rest.is_empty() {
        if rest.starts_with("..") {
            steps.push(PathStep::Descendants);
            rest = &rest[1..];
        }

        if let Some(more) = rest.strip_prefix('[').or_else(|| rest.strip_prefix(".[")) {
            let (inner, after) = more.split_once(']')?;
            steps.push(in_brackets(inner)?);
            rest = after;
        } else {
            let more = rest.strip_prefix('.')?;
            let (written, after) = more.split_at(more.find(['.', '[']).unwrap_or(more.len()));
            let name = written.trim_matches('"');
            if name.is_empty() || name.contains(['(', '?', '@']) {
                return None;
            }
            steps.push(if written == "*" { PathStep::Children } else { PathStep::Field(name.to_owned()) });
            rest = after;
        }
    }

    Some(steps)
}

fn in_brackets(text: &str) -> Option<PathStep> {
    if let Some(name) = ['\'', '"'].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote)) {
        return Some(PathStep::Field(name.to_owned()));
    }

    let number = |text: &str| text.trim().parse().ok();
    let bound = |text: &str, default| if text.trim().is_empty() { Some(default) } else { number(text) };
    Some(match text.split_once(':') {
        Some((from, to)) => PathStep::Slice(bound(from, 0)?, bound(to, i64::MAX)?),
        None if text.trim() == "*" => PathStep::Children,
        None if text.contains(',') => PathStep::Indexes(text.split(',').map(number).collect::<Option<_>>()?),
        None => PathStep::Index(number(text)?),
    })
}

impl PathStep {
    fn one<'v>(&self, value: &'v Value<'v>) -> Option<&'v Value<'v>> {
        match self {
            Self::Field(name) => value.as_object()?.get(name.as_str()),
            Self::Index(index) => value.as_array().and_then(|array| array.get(position(*index, array)?)),
            _ => None,
        }
    }

    fn all<'v>(&self, value: &'v Value<'v>, out: &mut Vec<&'v Value<'v>>) {
        match self {
            Self::Field(_) | Self::Index(_) => out.extend(self.one(value)),
            Self::Indexes(indexes) => out.extend(indexes.iter().filter_map(|index| Self::Index(*index).one(value))),
            Self::Slice(from, to) => {
                let Value::Array(array) = value else { return };
                out.extend(array.iter().take(position(*to, array).unwrap_or(0)).skip(position(*from, array).unwrap_or(0)));
            }
            Self::Children => out.extend(children(value)),
            Self::Descendants => {
                out.push(value);
                for child in children(value) {
                    self.all(child, out);
                }
            }
        }
    }
}

fn position(index: i64, array: &[Value<'_>]) -> Option<usize> {
    usize::try_from(if index < 0 { index + array.len() as i64 } else { index }).ok()
}

fn children<'v>(value: &'v Value<'v>) -> impl Iterator<Item = &'v Value<'v>> {
    value.as_array().into_iter().flatten().chain(value.as_object().into_iter().flat_map(BTreeMap::values))
}

/// About the length of a value as text.
fn size(value: &Value<'_>) -> usize {
    let own = match value {
        Value::Object(members) => members.keys().map(|key| key.len()).sum(),
        Value::String(text) => text.len(),
        Value::Literal(text) => text.len(),
        Value::Null | Value::Rounded(_) | Value::Array(_) => 0,
    };
    ELEMENT_BYTES + own + children(value).map(size).sum::<usize>()
}
