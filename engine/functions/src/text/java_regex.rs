//! Flink's functions that take regular expressions in Java's syntax.

use std::ops::Range;

use arrow::array::{ArrayRef, StringViewBuilder};
use datafusion::common::Result;

use super::matcher::Matcher;
use crate::call::{Call, Function, INTERNAL, Text};
use crate::collection::gather::Gathered;
use crate::collection::map::{map_type, maps};
use crate::properties::Properties;
use crate::rows::{BOOLEAN, ELEMENT_BYTES, INTEGER, TEXT, takes, text_array};

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "regexp_extract_all",
        aliases: &[],
        family: "text",
        signature: "regexp_extract_all(text, expression [, group])",
        doc: "An array of what a group (default: 1) matches in each match of a Java regular expression; group 0 is the \
             whole match. NULL if there is no such group.",
        properties: Properties::BY_SECOND_ARGUMENT,
        types: |types| takes(types, &[TEXT, TEXT, INTEGER], 1, text_array()),
        eval: extract_all,
    },
    Function {
        name: "str_to_map",
        aliases: &[],
        family: "map",
        signature: "str_to_map(text [, between_entries, after_key])",
        doc: "Splits a string such as 'a=1,b=2' into a MAP. Both separators are Java regular expressions. Of equal keys, \
             the last one counts.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT, TEXT, TEXT], 2, map_type(TEXT, TEXT)),
        eval: str_to_map,
    },
    Function {
        name: "java_regex",
        aliases: &[],
        family: INTERNAL,
        signature: "java_regex(expression, must_be_valid)",
        doc: "Translates a Java regular expression. An invalid one is an error, or NULL.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT, BOOLEAN], 0, TEXT),
        eval: java_regex,
    },
];

/// The escapes whose meaning differs: Java's classes have only ASCII characters.
#[rustfmt::skip]
const CLASSES: &[(&str, &str)] = &[
    ("w", "[[:word:]]"), ("W", "[[:^word:]]"), ("d", "[0-9]"), ("D", "[^0-9]"), ("s", "[[:space:]]"), ("S", "[[:^space:]]"),
    ("p{Alpha}", "[[:alpha:]]"), ("p{Alnum}", "[[:alnum:]]"), ("p{Digit}", "[0-9]"), ("p{XDigit}", "[[:xdigit:]]"),
    ("p{Lower}", "[a-z]"), ("p{Upper}", "[A-Z]"), ("p{Punct}", "[[:punct:]]"), ("p{Space}", "[[:space:]]"),
    ("p{Blank}", "[[:blank:]]"), ("p{Cntrl}", "[[:cntrl:]]"), ("p{Graph}", "[[:graph:]]"), ("p{Print}", "[[:print:]]"),
    ("h", r"[\t\p{Zs}]"), ("H", r"[^\t\p{Zs}]"), ("<", "<"), (">", ">"),
];

fn translate(mut rest: &str, out: &mut String) {
    while let Some((before, after)) = rest.split_once('\\') {
        out.push_str(before);
        if let Some(after) = after.strip_prefix('Q') {
            let (quoted, after) = after.split_once("\\E").unwrap_or((after, ""));
            regex_syntax::escape_into(quoted, out);
            rest = after;
        } else if let Some((java, ours)) = CLASSES.iter().find(|(java, _)| after.starts_with(java)) {
            out.push_str(ours);
            rest = &after[java.len()..];
        } else {
            let mut chars = after.chars();
            out.push('\\');
            out.extend(chars.next());
            rest = chars.as_str();
        }
    }

    out.push_str(rest);
}

/// The expression in use, which seldom changes between rows.
#[derive(Default)]
struct Current {
    java: String,
    translated: String,
    matcher: Option<Matcher>,
}

impl Current {
    fn get(&mut self, java: &str) -> Result<&mut Matcher> {
        if self.java != java {
            java.clone_into(&mut self.java);
            self.translated.clear();
            translate(java, &mut self.translated);
        }
        Matcher::reuse(&mut self.matcher, &self.translated)
    }
}

fn java_regex(call: &Call<'_>) -> Result<ArrayRef> {
    let mut current = Current::default();
    call.map_to_text(&mut |row, out| {
        if let Err(error) = current.get(row.text(0)) {
            return if row.boolean_or(1, true) { Err(error) } else { Ok(false) };
        }
        out.push_str(&current.translated);
        Ok(true)
    })
}

fn extract_all(call: &Call<'_>) -> Result<ArrayRef> {
    let mut current = Current::default();
    let is_constant = matches!(call.text(1)?, Text::Constant(_));
    call.map_to_texts(&mut |row, push| {
        let matcher = match current.get(row.text(1)) {
            Err(_) if !is_constant => return Ok(false),
            matcher => matcher?,
        };
        let Some(group) = usize::try_from(row.integer_or(2, 1)).ok().filter(|group| *group < matcher.groups()) else {
            return Ok(false);
        };

        let text = row.text(0);
        let mut from = 0;
        while matcher.next(text, &mut from)?.is_some() {
            push(matcher.group(group).map(|range| &text[range]))?;
        }
        Ok(true)
    })
}

/// The next separator as Java's `split` finds it: an empty one at the start doesn't count.
fn separator(matcher: &mut Matcher, text: &str, from: &mut usize) -> Result<Option<Range<usize>>> {
    match matcher.next(text, from)? {
        Some(found) if found.end == 0 => matcher.next(text, from),
        found => Ok(found),
    }
}

fn str_to_map(call: &Call<'_>) -> Result<ArrayRef> {
    let texts = call.text(0)?;
    let mut between_entries = Current::default();
    let mut after_key = Current::default();
    let mut keys = StringViewBuilder::new();
    let mut values = StringViewBuilder::new();
    let mut rows = Gathered::default();
    let mut entries = Vec::new();

    let mut count = 0;
    call.each_row(&mut |row| {
        if let Some(row) = row {
            let outer = between_entries.get(row.text_or(1, ","))?;
            let inner = after_key.get(row.text_or(2, "="))?;
            let text = texts.get(row.index).unwrap_or_default();
            let mut from = 0;
            let mut start = 0;
            while let Some(found) = separator(outer, text, &mut from)? {
                entries.push(&text[start..found.start]);
                call.check_size(entries.len() * ELEMENT_BYTES)?;
                start = found.end;
            }

            entries.push(&text[start..]);
            while entries.pop_if(|entry| entry.is_empty()).is_some() {}
            call.count_result(text.len() + entries.len() * ELEMENT_BYTES)?;

            for entry in entries.drain(..) {
                let found = separator(inner, entry, &mut 0)?;
                keys.append_value(found.as_ref().map_or(entry, |found| &entry[..found.start]));
                values.append_option(found.map(|found| &entry[found.end..]));
                rows.positions.push(count);
                count += 1;
            }
        }

        rows.end_row(row.is_some());
        Ok(())
    })?;

    maps(call, &rows, &keys.finish(), &values.finish())
}
