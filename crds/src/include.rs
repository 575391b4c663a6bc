//! `spec.sql.include`: statements that come before the job's own.
//!
//! The operator joins them into one text, which is what a revision stores and what workers run. Comments mark the parts, so that
//! an error can name its ConfigMap and its line there.

use std::ops::Range;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use serde_json::{Value, json};

use crate::v1alpha1::{ConfigMapKey, StreamingJobSpec};

const BEGIN: &str = "-- tiderace: include ";
/// The semicolon ends a last statement that has none.
const END: &str = "\n; -- tiderace: end of include\n";

/// The included texts, and then the job's own.
pub fn join<'a>(included: impl IntoIterator<Item = (&'a ConfigMapKey, String)>, own: &str) -> String {
    let plain = |text: &str| text.trim_start_matches('\u{feff}').to_owned();
    let parts = included.into_iter().map(|(at, text)| format!("{BEGIN}{}/{}\n{}{END}", at.name, at.key, plain(&text)));
    let parts = String::from_iter(parts);
    if parts.is_empty() { own.to_owned() } else { parts + &plain(own) }
}

/// The name and the range of each included text, and where the job's own begins.
#[must_use]
pub fn split(joined: &str) -> (Vec<(&str, Range<usize>)>, usize) {
    let mut parts = Vec::new();
    let mut at = 0;
    while let Some((name, rest)) = joined[at..].strip_prefix(BEGIN).and_then(|rest| rest.split_once('\n'))
        && let Some(length) = rest.find(END)
    {
        let start = joined.len() - rest.len();
        parts.push((name, start..start + length));
        at = start + length + END.len();
    }

    (parts, at)
}

// Programs build `Sql`, so it cannot gain a field. The spec has it instead, and these move it around the derived code.
impl Serialize for StreamingJobSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.sql_include.is_empty() {
            return Self::serialize(self, serializer);
        }
        let mut spec = Self::serialize(self, serde_json::value::Serializer).map_err(ser::Error::custom)?;
        spec["sql"]["include"] = json!(self.sql_include);
        spec.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for StreamingJobSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut spec = Value::deserialize(deserializer)?;
        let include = spec.get_mut("sql").and_then(Value::as_object_mut).and_then(|sql| sql.remove("include"));
        let sql_include = Option::deserialize(include.unwrap_or_default()).map_err(de::Error::custom)?.unwrap_or_default();
        Ok(Self { sql_include, ..Self::deserialize(spec).map_err(de::Error::custom)? })
    }
}

/// A `Sql` that is read by itself would lose them.
pub(crate) fn refuse<'de, D: Deserializer<'de>>(_: D) -> Result<Vec<ConfigMapKey>, D::Error> {
    Err(de::Error::custom("sql.include is read only as a part of the spec; use StreamingJobSpec::from_json"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn includes_survive_json_and_can_be_found_in_the_joined_text() {
        let sql = json!({"inline": "SELECT 1", "include": [{"name": "team", "key": "a.sql"}, {"name": "all", "key": "b.sql"}]});
        let spec = StreamingJobSpec::from_json(&json!({"sql": sql})).unwrap();
        assert_eq!(json!(spec)["sql"], sql);
        let joined = join(spec.sql_include.iter().zip(["\u{feff}SET a = b -- c", ""].map(str::to_owned)), "SELECT 1");
        let (parts, own) = split(&joined);
        let parts = Vec::from_iter(parts.into_iter().map(|(name, range)| (name, &joined[range])));
        assert_eq!((parts, &joined[own..]), (vec![("team/a.sql", "SET a = b -- c"), ("all/b.sql", "")], "SELECT 1"));
    }
}
