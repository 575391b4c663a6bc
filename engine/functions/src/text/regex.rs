//! Regular expression functions.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanBuilder};
use arrow::datatypes::DataType;
use datafusion::common::Result;

use super::matcher::Matcher;
use super::substrings::Substrings;
use crate::call::{Call, Function, INTERNAL, Integer, Text, error_with_hint, is_integer, is_text};
use crate::error::Code;
use crate::properties::Properties;
use crate::rows::{INTEGER, Row, TEXT, takes, text_array};

/// The function that implements `text SIMILAR TO pattern`.
pub const SIMILAR_TO: &str = "similar_to";

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "regexp_replace",
        aliases: &[],
        family: "text",
        signature: "regexp_replace(text, expression, new [, flags])",
        doc: "Replaces the first match of a regular expression with `new`, or all matches with the flag 'g'. Other flags: \
             i (ignore case), n (. does not match a newline, ^ and $ match at line boundaries), x (ignore whitespace). In \
             `new`, \\1 is a group and \\& the whole match.",
        properties: Properties::BY_SECOND_ARGUMENT,
        types: |types| {
            (matches!(types.len(), 3 | 4) && types.iter().all(is_text))
                .then(|| (vec![DataType::Utf8View; types.len()], DataType::Utf8View))
        },
        eval: regexp_replace,
    },
    Function {
        name: SIMILAR_TO,
        aliases: &[],
        family: "text",
        signature: "text SIMILAR TO pattern",
        doc: "Whether the whole string matches a SQL pattern: % matches any string, _ any character, and | * + ? {n} ( ) \
             [ ] work as in regular expressions.",
        properties: Properties::PLAIN,
        types: |types| {
            (matches!(types.len(), 2 | 3) && types.iter().all(is_text))
                .then(|| (vec![DataType::Utf8View; types.len()], DataType::Boolean))
        },
        eval: similar_to,
    },
    Function {
        name: "regexp_extract",
        aliases: &["regexp_substr"],
        family: "text",
        signature: "regexp_extract(text, expression [, group])",
        doc: "The substring matched by a group of a regular expression; group 0, the default, is the whole match. NULL if \
             there is no match.",
        properties: Properties::BY_SECOND_ARGUMENT.hoisted(),
        types: |types| match types {
            [a, b] if is_text(a) && is_text(b) => Some((vec![DataType::Utf8View; 2], DataType::Utf8View)),
            [a, b, c] if is_text(a) && is_text(b) && is_integer(c) => {
                Some((vec![DataType::Utf8View, DataType::Utf8View, DataType::Int64], DataType::Utf8View))
            }
            _ => None,
        },
        eval: regexp_extract,
    },
    Function {
        name: "regexp_match_count",
        aliases: &[],
        family: INTERNAL,
        signature: "regexp_match_count(text, expression [, start [, flags]])",
        doc: "regexp_count that can be interrupted, with look-around, backreferences, and a start that `^` doesn't match.",
        properties: Properties::BY_SECOND_ARGUMENT,
        types: |types| takes(types, &[TEXT, TEXT, INTEGER, TEXT], 2, INTEGER),
        eval: count_matches,
    },
    Function {
        name: "regexp_match_groups",
        aliases: &[],
        family: INTERNAL,
        signature: "regexp_match_groups(text, expression [, flags])",
        doc: "regexp_match with NULL for a group that takes no part in the match, which DataFusion's leaves out.",
        properties: Properties::BY_SECOND_ARGUMENT,
        types: |types| takes(types, &[TEXT, TEXT, TEXT], 1, text_array()),
        eval: match_groups,
    },
    Function {
        name: "regexp_match_position",
        aliases: &[],
        family: INTERNAL,
        signature: "regexp_match_position(text, expression [, start [, occurrence [, flags [, group]]]])",
        doc: "regexp_instr, with the same differences as regexp_match_count.",
        properties: Properties::BY_SECOND_ARGUMENT,
        types: |types| takes(types, &[TEXT, TEXT, INTEGER, INTEGER, TEXT, INTEGER], 4, INTEGER),
        eval: match_position,
    },
    Function {
        name: "regexp_first_group",
        aliases: &[],
        family: INTERNAL,
        signature: "substring(text FROM expression)",
        doc: "The part that the first group matches, or the whole expression if it has no group.",
        properties: Properties::BY_SECOND_ARGUMENT,
        types: |types| takes(types, &[TEXT, TEXT], 0, TEXT),
        eval: first_group,
    },
];

/// A piece of the replacement string.
enum Piece {
    Text(String),
    Group(usize),
}

/// Reads `a\1b`: a backslash and a digit is a group, `\&` the whole match, two backslashes are one.
fn pieces(new: &str) -> Vec<Piece> {
    let mut out = Vec::new();
    let mut text = String::new();
    let mut chars = new.chars().peekable();
    while let Some(ch) = chars.next() {
        let group = match (ch, chars.peek()) {
            ('\\', Some('&')) => 0,
            ('\\', Some(digit @ '0'..='9')) => *digit as usize - '0' as usize,
            ('\\', Some('\\')) => {
                chars.next();
                text.push('\\');
                continue;
            }
            _ => {
                text.push(ch);
                continue;
            }
        };

        chars.next();
        if !text.is_empty() {
            out.push(Piece::Text(std::mem::take(&mut text)));
        }
        out.push(Piece::Group(group));
    }

    if !text.is_empty() {
        out.push(Piece::Text(text));
    }

    out
}

/// Sets `inline` to the pattern with PostgreSQL's flags. Returns whether matching is global.
fn with_flags(pattern: &str, flags: &str, inline: &mut String) -> Result<bool> {
    let mut all = false;
    let mut dot_is_all = true;
    inline.replace_range(.., "(?");

    for flag in flags.chars() {
        match flag {
            'g' => all = true,
            'i' | 'x' | 'U' | 'R' | 'u' => inline.push(flag),
            'c' | 's' => {}
            'n' | 'm' => {
                dot_is_all = false;
                inline.push('m');
            }
            _ => {
                return Err(error_with_hint(
                    Code::InvalidArgument,
                    format!("regexp_replace: unknown flag '{flag}'"),
                    "the flags are g (all matches), i (ignore case), n (multi-line) and x (ignore whitespace)",
                ));
            }
        }
    }

    if dot_is_all {
        inline.push('s');
    }
    inline.extend([")", pattern]);
    Ok(all)
}

fn regexp_replace(call: &Call<'_>) -> Result<ArrayRef> {
    let text = call.text(0)?;
    let pattern = call.text(1)?;
    let new = call.text(2)?;
    let flags = if call.arity() == 4 { call.text(3)? } else { Text::Constant(Some("")) };
    let mut out = Substrings::new(text, call.rows);

    // The previous row's pattern and replacement, cached for the next row.
    let mut current: Option<([&str; 3], Matcher, Vec<Piece>, bool)> = None;
    let mut buffer = String::new();
    for row in 0..call.rows {
        let (Some(text), Some(pattern), Some(new), Some(flags)) = (text.get(row), pattern.get(row), new.get(row), flags.get(row))
        else {
            out.push_null();
            continue;
        };

        if current.as_ref().is_none_or(|(known, ..)| *known != [pattern, new, flags]) {
            let all = with_flags(pattern, flags, &mut buffer)?;
            current = Some(([pattern, new, flags], Matcher::new(&buffer)?, pieces(new), all));
        }

        let Some((_, matcher, pieces, all)) = &mut current else { continue };
        buffer.clear();

        let mut copied = 0;
        let mut from = 0;
        let mut found = false;
        while let Some(matched) = matcher.next(text, &mut from)? {
            found = true;
            buffer.push_str(&text[copied..matched.start]);
            for piece in pieces.iter() {
                match piece {
                    Piece::Text(text) => buffer.push_str(text),
                    Piece::Group(group) => buffer.push_str(matcher.group(*group).map_or("", |range| &text[range])),
                }
                // The estimate before the call doesn't cover look-around.
                if buffer.len() > text.len() + new.len() {
                    call.check_size(buffer.len())?;
                }
            }

            copied = matched.end;
            if !*all {
                break;
            }
        }

        if found {
            buffer.push_str(&text[copied..]);
            call.count_result(buffer.len().saturating_sub(text.len() + new.len()))?;
            out.push_new(&buffer);
        } else {
            out.push(row, 0..text.len());
        }
    }

    Ok(out.finish())
}

/// A pattern of SIMILAR TO as a regular expression.
fn similar_pattern(pattern: &str, escape: Option<char>) -> String {
    let mut out = String::from("(?s)^(?:");
    let mut is_in_set = false;
    let mut chars = pattern.chars();
    while let Some(ch) = chars.next() {
        if Some(ch) == escape {
            if let Some(next) = chars.next() {
                out.push_str(&regex_syntax::escape(next.encode_utf8(&mut [0; 4])));
            }
            continue;
        }

        match ch {
            '\\' => out.push_str("\\\\"),
            _ if is_in_set => {
                is_in_set = ch != ']';
                out.push(ch);
            }
            '%' => out.push_str(".*"),
            '_' => out.push('.'),
            '.' | '^' | '$' => {
                out.push('\\');
                out.push(ch);
            }
            _ => {
                is_in_set = ch == '[';
                out.push(ch);
            }
        }
    }

    out + ")$"
}

fn similar_to(call: &Call<'_>) -> Result<ArrayRef> {
    let text = call.text(0)?;
    let pattern = call.text(1)?;
    let escape = if call.arity() == 3 { call.text(2)? } else { Text::Constant(Some("\\")) };

    let mut out = BooleanBuilder::with_capacity(call.rows);
    let mut current: Option<([&str; 2], Matcher)> = None;
    for row in 0..call.rows {
        let (Some(text), Some(pattern), Some(escape)) = (text.get(row), pattern.get(row), escape.get(row)) else {
            out.append_null();
            continue;
        };
        if current.as_ref().is_none_or(|(known, _)| *known != [pattern, escape]) {
            current = Some(([pattern, escape], Matcher::new(&similar_pattern(pattern, escape.chars().next()))?));
        }
        out.append_option(current.as_mut().map(|(_, matcher)| matcher.is_match(text)).transpose()?);
    }

    Ok(Arc::new(out.finish()))
}

/// The pattern of a row, with the flags of its argument `at`.
fn flagged<'a>(row: Row<'a>, at: usize, buffer: &'a mut String) -> &'a str {
    match row.text_or(at, "") {
        "" => row.text(1),
        flags => {
            buffer.clear();
            buffer.extend(["(?", flags, ")", row.text(1)]);
            buffer
        }
    }
}

/// An optional argument that counts from `least`, which is also its default.
fn counted(row: Row<'_>, at: usize, name: &str, least: i64) -> Result<usize> {
    let number = row.integer_or(at, least);
    let invalid = || {
        let message = format!("the {name} of a search for a regular expression is less than {least}");
        error_with_hint(Code::InvalidArgument, message, "characters and matches are counted from 1")
    };
    usize::try_from(number).ok().filter(|_| number >= least).ok_or_else(invalid)
}

/// Where a search begins, in bytes. The text before it still counts for `^`, `\b` and look-behind.
fn start_of(row: Row<'_>) -> Result<usize> {
    let text = row.text(0);
    let mut starts = text.char_indices().map(|(at, _)| at).chain([text.len()]);
    Ok(starts.nth(counted(row, 2, "start", 1)? - 1).unwrap_or(usize::MAX))
}

fn count_matches(call: &Call<'_>) -> Result<ArrayRef> {
    let mut previous = None;
    let mut pattern = String::new();
    call.map_to_integer(&mut |row| {
        let matcher = Matcher::reuse(&mut previous, flagged(row, 3, &mut pattern))?;
        let mut from = start_of(row)?;
        let mut count = 0;
        while matcher.next(row.text(0), &mut from)?.is_some() {
            count += 1;
        }
        Ok(Some(count))
    })
}

fn match_groups(call: &Call<'_>) -> Result<ArrayRef> {
    let mut previous = None;
    let mut pattern = String::new();
    call.map_to_texts(&mut |row, push| {
        with_flags(row.text(1), row.text_or(2, ""), &mut pattern)?;
        let text = row.text(0);
        let matcher = Matcher::reuse(&mut previous, &pattern)?;
        if matcher.next(text, &mut 0)?.is_none() {
            return Ok(false);
        }
        let groups = usize::from(matcher.groups() > 1)..matcher.groups();
        groups.into_iter().try_for_each(|group| push(matcher.group(group).map(|range| &text[range]))).map(|()| true)
    })
}

fn first_group(call: &Call<'_>) -> Result<ArrayRef> {
    let mut previous = None;
    let mut pattern = String::new();
    call.map_to_text(&mut |row, out| {
        with_flags(row.text(1), "", &mut pattern)?;
        let text = row.text(0);
        let matcher = Matcher::reuse(&mut previous, &pattern)?;
        let group = usize::from(matcher.groups() > 1);
        let Some(found) = matcher.find(text, group)? else { return Ok(false) };
        out.push_str(&text[found]);
        Ok(true)
    })
}

fn match_position(call: &Call<'_>) -> Result<ArrayRef> {
    let mut previous = None;
    let mut pattern = String::new();
    call.map_to_integer(&mut |row| {
        let text = row.text(0);
        let matcher = Matcher::reuse(&mut previous, flagged(row, 4, &mut pattern))?;
        let position = |found: Option<Range<usize>>| found.map_or(0, |found| text[..found.start].chars().count() as i64 + 1);
        if call.arity() == 2 {
            return Ok(Some(position(matcher.find(text, 0)?)));
        }

        let mut from = start_of(row)?;
        let group = counted(row, 5, "group", 0)?;
        for _ in 0..counted(row, 3, "occurrence", 1)? {
            if matcher.next(text, &mut from)?.is_none() {
                return Ok(Some(0));
            }
        }

        Ok(Some(position(matcher.group(group.min(matcher.groups())))))
    })
}

fn regexp_extract(call: &Call<'_>) -> Result<ArrayRef> {
    let text = call.text(0)?;
    let pattern = call.text(1)?;
    let group = if call.arity() == 3 { call.integer(2)? } else { Integer::Constant(Some(0)) };

    let mut out = Substrings::new(text, call.rows);
    let mut current: Option<(&str, Matcher)> = None;
    for row in 0..call.rows {
        let (Some(text), Some(pattern), Some(group)) = (text.get(row), pattern.get(row), group.get(row)) else {
            out.push_null();
            continue;
        };

        let is_current = current.as_ref().is_some_and(|(known, ..)| std::ptr::eq(*known, pattern) || *known == pattern);
        if !is_current {
            current = Some((pattern, Matcher::new(pattern)?));
        }

        let Some((_, matcher)) = &mut current else { continue };
        let found = match usize::try_from(group) {
            Ok(group) if group < matcher.groups() => matcher.find(text, group)?,
            _ => {
                let message =
                    format!("group {group} does not exist: the number of groups in '{pattern}' is {}", matcher.groups() - 1);
                return Err(error_with_hint(
                    Code::InvalidArgument,
                    message,
                    "groups are counted by their opening parentheses, from 1",
                ));
            }
        };

        match found {
            Some(range) => out.push(row, range),
            None => out.push_null(),
        }
    }

    Ok(out.finish())
}
