//! Flink's variants of string functions that otherwise follow PostgreSQL.

use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use datafusion::common::Result;

use super::search::split_after;
use crate::call::{Call, Function, INTERNAL};
use crate::properties::Properties;
use crate::rows::{INTEGER, TEXT, takes};

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "flink_substring",
        aliases: &[],
        family: INTERNAL,
        signature: "flink_substring(text, start [, length])",
        doc: "A negative start counts from the end, and 0 is 1. NULL for a negative length.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT, INTEGER, INTEGER], 1, TEXT),
        eval: substring,
    },
    Function {
        name: "flink_overlay",
        aliases: &[],
        family: INTERNAL,
        signature: "flink_overlay(text, new, start [, length])",
        doc: "A start outside the text changes nothing. A length below 1 replaces the rest.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT, TEXT, INTEGER, INTEGER], 1, TEXT),
        eval: overlay,
    },
    Function {
        name: "flink_replace",
        aliases: &[],
        family: INTERNAL,
        signature: "flink_replace(text, old, new)",
        doc: "An empty `old` matches between all characters.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT, TEXT, TEXT], 0, TEXT),
        eval: replace,
    },
    Function {
        name: "flink_initcap",
        aliases: &[],
        family: INTERNAL,
        signature: "flink_initcap(text)",
        doc: "Words consist of ASCII letters and digits.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT], 0, TEXT),
        eval: initcap,
    },
    Function {
        name: "flink_ascii",
        aliases: &[],
        family: INTERNAL,
        signature: "flink_ascii(text)",
        doc: "The first byte, with a sign.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT], 0, DataType::Int32),
        eval: |call| call.map_to_integer(&mut |row| Ok(Some(row.bytes(0).first().map_or(0, |byte| byte.cast_signed().into())))),
    },
    Function {
        name: "flink_chr",
        aliases: &[],
        family: INTERNAL,
        signature: "flink_chr(integer)",
        doc: "The character for a number modulo 256; empty for a negative one.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[INTEGER], 0, TEXT),
        eval: chr,
    },
    Function {
        name: "flink_integer_text",
        aliases: &[],
        family: INTERNAL,
        signature: "flink_integer_text(text)",
        doc: "Removes a number's fraction, before a cast to an integer.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT], 0, TEXT),
        eval: integer_text,
    },
];

fn substring(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_text(&mut |row, out| {
        let text = row.text(0);
        let start = row.integer(1);
        let length = row.integer_or(2, i64::MAX);
        let skipped = if start < 0 { text.chars().count() as i64 + start } else { start.max(1) - 1 };
        if skipped >= 0 {
            out.push_str(split_after(split_after(text, skipped).1, length).0);
        }
        Ok(length >= 0)
    })
}

fn overlay(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_text(&mut |row, out| {
        let text = row.text(0);
        let new = row.text(1);
        let start = row.integer(2);
        let length = row.integer_or(3, new.chars().count() as i64);

        let (before, rest) = split_after(text, start.saturating_sub(1));
        if start < 1 || rest.is_empty() {
            out.push_str(text);
        } else {
            out.extend([before, new, if length > 0 { split_after(rest, length).1 } else { "" }]);
        }

        Ok(true)
    })
}

fn replace(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_text(&mut |row, out| {
        for (at, part) in row.text(0).split(row.text(1)).enumerate() {
            out.extend([if at > 0 { row.text(2) } else { "" }, part]);
            call.check_size(out.len())?;
        }
        Ok(true)
    })
}

fn initcap(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_text(&mut |row, out| {
        let mut is_in_word = false;
        for ch in row.text(0).chars() {
            out.push(if is_in_word { ch.to_ascii_lowercase() } else { ch.to_ascii_uppercase() });
            is_in_word = ch.is_ascii_alphanumeric();
        }
        Ok(true)
    })
}

fn chr(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_text(&mut |row, out| {
        out.extend((row.integer(0) >= 0).then_some(char::from(row.integer(0) as u8)));
        Ok(true)
    })
}

fn integer_text(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_text(&mut |row, out| {
        let text = row.text(0).trim_ascii();
        let parts = text.split_once('.').filter(|(_, fraction)| fraction.bytes().all(|byte| byte.is_ascii_digit()));
        out.push_str(parts.map_or(text, |(whole, _)| whole));
        Ok(true)
    })
}
