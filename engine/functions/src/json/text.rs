//! Functions that check, quote and take apart JSON text.

use arrow::array::ArrayRef;
use datafusion::common::Result;
use serde::de::IgnoredAny;

use super::value::{Numbers, Value};
use crate::call::{Call, Function, INTERNAL, error_with_hint};
use crate::error::Code;
use crate::properties::Properties;
use crate::rows::{BOOLEAN, INTEGER, TEXT, append, takes, text_array};

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "json",
        aliases: &[],
        family: "json",
        signature: "json(text)",
        doc: "Marks a string as JSON, so that json_object and json_array insert it without quotes. NULL if it is empty; \
             invalid JSON is an error.",
        properties: Properties::PARTIAL,
        types: |types| takes(types, &[TEXT], 0, TEXT),
        eval: json,
    },
    Function {
        name: "json_quote",
        aliases: &[],
        family: "json",
        signature: "json_quote(text)",
        doc: "A string as a JSON string, in ASCII.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT], 0, TEXT),
        eval: quote,
    },
    Function {
        name: "json_unquote",
        aliases: &[],
        family: "json",
        signature: "json_unquote(text)",
        doc: "The content of a JSON string. Any other text is returned unchanged.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT], 0, TEXT),
        eval: unquote,
    },
    Function {
        name: "is_json_kind",
        aliases: &[],
        family: INTERNAL,
        signature: "is_json_kind(text, kind)",
        doc: "IS JSON VALUE, SCALAR, ARRAY or OBJECT.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT, TEXT], 0, BOOLEAN),
        eval: |call| call.map_to_boolean(Some(false), &mut |row| Ok(is_json(row.text(0), row.text(1)))),
    },
    Function {
        name: "json_element_texts",
        aliases: &[],
        family: INTERNAL,
        signature: "json_element_texts(json)",
        doc: "RETURNING ARRAY<STRING>.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT], 0, text_array()),
        eval: element_texts,
    },
    Function {
        name: "json_subscript",
        aliases: &[],
        family: INTERNAL,
        signature: "json_subscript(json, key or position)",
        doc: "A subscript on the result of parse_json.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT, TEXT], 0, TEXT).or_else(|| takes(types, &[TEXT, INTEGER], 0, TEXT)),
        eval: subscript,
    },
];

/// The characters of valid JSON, each with whether it is part of a string.
fn characters(json: &str) -> impl Iterator<Item = (char, bool)> {
    let mut is_in_string = false;
    let mut is_escaped = false;
    json.chars().map(move |ch| {
        is_in_string ^= ch == '"' && !is_escaped;
        is_escaped = ch == '\\' && !is_escaped;
        (ch, is_in_string)
    })
}

/// Whether parsing `json` into `value` dropped a member.
pub(super) fn has_duplicate_keys(json: &str, value: &Value<'_>) -> bool {
    fn members(value: &Value<'_>) -> usize {
        match value {
            Value::Object(object) => object.len() + object.values().map(members).sum::<usize>(),
            Value::Array(array) => array.iter().map(members).sum(),
            _ => 0,
        }
    }
    characters(json).filter(|found| *found == (':', false)).count() != members(value)
}

fn is_json(text: &str, kind: &str) -> bool {
    let found = match text.trim_start().chars().next() {
        Some('{') => "OBJECT",
        Some('[') => "ARRAY",
        _ => "SCALAR",
    };
    (kind == "VALUE" || kind == found) && serde_json::from_str::<IgnoredAny>(text).is_ok()
}

fn json(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_text(&mut |row, out| {
        let text = row.text(0);
        if text.trim_ascii().is_empty() {
            return Ok(false);
        }
        serde_json::from_str::<IgnoredAny>(text).map_err(|reason| {
            error_with_hint(Code::InvalidCast, format!("json: invalid JSON: {reason}"), "use try_parse_json to get NULL instead")
        })?;
        out.extend(characters(text).filter(|(ch, is_in_string)| *is_in_string || !ch.is_whitespace()).map(|(ch, _)| ch));
        Ok(true)
    })
}

fn quote(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_text(&mut |row, out| {
        out.push('"');
        for unit in row.text(0).encode_utf16() {
            match u8::try_from(unit).map(char::from) {
                Ok(ch @ ('"' | '\\' | '/')) => out.extend(['\\', ch]),
                Ok(ch @ ('\n' | '\r' | '\t')) => out.extend(ch.escape_default()),
                Ok('\x08') => out.push_str("\\b"),
                Ok('\x0c') => out.push_str("\\f"),
                Ok(ch @ ' '..='\x7f') => out.push(ch),
                _ => _ = append(out, format_args!("\\u{unit:04x}")),
            }
        }

        out.push('"');
        Ok(true)
    })
}

fn unquote(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_text(&mut |row, out| {
        let text = row.text(0);
        match text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
            Some(content) if !content.contains(|ch| matches!(ch, '"' | '\\' | ..' ')) => out.push_str(content),
            Some(_) => out.push_str(serde_json::from_str::<String>(text).as_deref().unwrap_or(text)),
            None => out.push_str(text),
        }
        Ok(true)
    })
}

fn element_texts(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_texts(&mut |row, push| {
        let Ok(Value::Array(elements)) = Value::parse(row.text(0), Numbers::AsWritten) else { return Ok(false) };
        for element in elements {
            match element {
                Value::Null => push(None)?,
                Value::String(text) => push(Some(&text))?,
                other => push(Some(&other.to_string()))?,
            }
        }
        Ok(true)
    })
}

fn subscript(call: &Call<'_>) -> Result<ArrayRef> {
    let is_position = call.data_type(1) == INTEGER;
    call.map_to_text(&mut |row, out| {
        let value = Value::parse(row.text(0), Numbers::AsWritten).unwrap_or_default();
        let index = usize::try_from(row.integer(1).saturating_sub(1)).ok();
        let found = if is_position {
            index.and_then(|index| value.as_array()?.get(index))
        } else {
            value.as_object().and_then(|members| members.get(row.text(1)))
        };
        Ok(found.is_some_and(|found| append(out, format_args!("{found}"))))
    })
}
