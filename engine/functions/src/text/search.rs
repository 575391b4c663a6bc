//! Tests, searches and splits of strings that need no regular expression.

use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use datafusion::common::Result;

use crate::call::{Call, Function, INTERNAL, error_with_hint};
use crate::error::Code;
use crate::properties::Properties;
use crate::rows::{BOOLEAN, BYTES, INTEGER, TEXT, takes, text_array};

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "startswith",
        aliases: &[],
        family: "text",
        signature: "startswith(value, prefix)",
        doc: "Whether a string or BYTES value starts with another.",
        properties: Properties::PLAIN,
        types: two_alike,
        eval: |call| call.map_to_boolean(None, &mut |row| Ok(row.bytes(0).starts_with(row.bytes(1)))),
    },
    Function {
        name: "endswith",
        aliases: &[],
        family: "text",
        signature: "endswith(value, suffix)",
        doc: "Whether a string or BYTES value ends with another.",
        properties: Properties::PLAIN,
        types: two_alike,
        eval: |call| call.map_to_boolean(None, &mut |row| Ok(row.bytes(0).ends_with(row.bytes(1)))),
    },
    Function {
        name: "is_alpha",
        aliases: &[],
        family: "text",
        signature: "is_alpha(text)",
        doc: "Whether a string consists of letters; false if it is empty or NULL.",
        properties: Properties::PLAIN,
        types: text_or_number,
        eval: |call| test(call, |text| text.chars().all(char::is_alphabetic)),
    },
    Function {
        name: "is_digit",
        aliases: &[],
        family: "text",
        signature: "is_digit(text)",
        doc: "Whether a string consists of the digits 0 to 9; false if it is empty or NULL.",
        properties: Properties::PLAIN,
        types: text_or_number,
        eval: |call| test(call, |text| text.bytes().all(|byte| byte.is_ascii_digit())),
    },
    Function {
        name: "is_decimal",
        aliases: &[],
        family: "text",
        signature: "is_decimal(text)",
        doc: "Whether a string is a number in Java's syntax, such as '-1.5e3'; false for NULL.",
        properties: Properties::PLAIN,
        types: text_or_number,
        eval: |call| test(call, is_number),
    },
    Function {
        name: "split",
        aliases: &[],
        family: "text",
        signature: "split(text, separator)",
        doc: "Splits a string into an array; with an empty separator, into its characters. An empty string gives an empty \
             array.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT, TEXT], 0, text_array()),
        eval: split,
    },
    Function {
        name: "instr_from",
        aliases: &[],
        family: INTERNAL,
        signature: "instr_from(text, part, start [, n])",
        doc: "INSTR with three or four arguments.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT, TEXT, INTEGER, INTEGER], 1, DataType::Int32),
        eval: |call| call.map_to_integer(&mut |row| Ok(instr(row.text(0), row.text(1), row.integer(2), row.integer_or(3, 1)))),
    },
    Function {
        name: "locate_from",
        aliases: &[],
        family: INTERNAL,
        signature: "locate_from(part, text, start)",
        doc: "LOCATE with three arguments.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT, TEXT, INTEGER], 0, DataType::Int32),
        eval: |call| call.map_to_integer(&mut |row| Ok(Some(locate(row.text(0), row.text(1), row.integer(2))))),
    },
    Function {
        name: "like_escape",
        aliases: &[],
        family: INTERNAL,
        signature: "like_escape(pattern, escape)",
        doc: "Converts a LIKE pattern to one whose escape character is the backslash.",
        properties: Properties::PARTIAL,
        types: |types| takes(types, &[TEXT, TEXT], 0, TEXT),
        eval: like_escape,
    },
];

fn two_alike(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    takes(types, &[TEXT, TEXT], 0, BOOLEAN).or_else(|| takes(types, &[BYTES, BYTES], 0, BOOLEAN))
}

fn text_or_number(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    match types {
        [number] if number.is_numeric() => Some((vec![TEXT], BOOLEAN)),
        _ => takes(types, &[TEXT], 0, BOOLEAN),
    }
}

fn test(call: &Call<'_>, holds: fn(&str) -> bool) -> Result<ArrayRef> {
    call.map_to_boolean(Some(false), &mut |row| Ok(!row.text(0).is_empty() && holds(row.text(0))))
}

fn is_number(text: &str) -> bool {
    let text = text.trim_ascii();
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let digits = unsigned.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(unsigned);
    matches!(unsigned, "NaN" | "Infinity")
        || digits.starts_with(|ch: char| ch == '.' || ch.is_ascii_digit()) && digits.parse::<f64>().is_ok()
}

fn split(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_texts(&mut |row, push| {
        let text = row.text(0);
        let separator = row.text(1);
        let keeps_empty = !text.is_empty() && !separator.is_empty();
        for part in text.split(separator).filter(|part| keeps_empty || !part.is_empty()) {
            push(Some(part))?;
        }
        Ok(true)
    })
}

/// Splits `text` after `count` characters, or at its nearer end.
pub(super) fn split_after(text: &str, count: i64) -> (&str, &str) {
    text.split_at(text.char_indices().nth(usize::try_from(count).unwrap_or(0)).map_or(text.len(), |(at, _)| at))
}

fn locate(part: &str, text: &str, start: i64) -> i64 {
    if part.is_empty() {
        return 1;
    }
    let start = start.max(1);
    let rest = split_after(text, start - 1).1;
    rest.find(part).map_or(0, |at| start + rest[..at].chars().count() as i64)
}

fn like_escape(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_text(&mut |row, out| {
        let mut chars = row.text(0).chars();
        let escape = row.text(1).chars().next();
        while let Some(ch) = chars.next() {
            let is_escaped = Some(ch) == escape;
            let Some(ch) = (if is_escaped { chars.next() } else { Some(ch) }) else {
                let message = format!("the LIKE pattern '{:.80}' ends with its escape character", row.text(0));
                return Err(error_with_hint(Code::RowExpression, message, "write that character twice to match it"));
            };
            if ch == '\\' || is_escaped && matches!(ch, '%' | '_') {
                out.push('\\');
            }
            out.push(ch);
        }

        Ok(true)
    })
}

/// The position of the `nth` occurrence of `part` from `start` on; a negative `start` searches backwards from the end. 0 if there
/// is none, and NULL if `nth` is below 1.
fn instr(text: &str, part: &str, start: i64, nth: i64) -> Option<i64> {
    let skipped = usize::try_from(nth.checked_sub(1)?).ok()?;
    let length = text.chars().count() as i64;
    let is_here = |((at, _), _): &((usize, char), i64)| text[*at..].starts_with(part);
    let found = if start < 0 {
        let last = (length + 2 - part.chars().count() as i64).saturating_add(start);
        text.char_indices().rev().zip((1..=length).rev()).filter(|(_, place)| *place <= last).filter(is_here).nth(skipped)
    } else {
        text.char_indices().zip(1..).filter(|(_, place)| start > 0 && *place >= start).filter(is_here).nth(skipped)
    };
    Some(found.map_or(0, |(_, place)| place))
}
