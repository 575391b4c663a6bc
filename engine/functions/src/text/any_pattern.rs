//! `text LIKE ANY (patterns)`, and the same with the other operators that match a pattern.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray};
use arrow::datatypes::DataType;
use datafusion::common::Result;

use super::matcher::Matcher;
use crate::call::{Call, Function, INTERNAL, Text, error, is_text};
use crate::error::Code;
use crate::guard::interrupt;
use crate::properties::Properties;
use crate::rows::{BOOLEAN, TEXT, text_array};

pub(crate) const FUNCTIONS: &[Function] = &[Function {
    name: "matches_any_pattern",
    aliases: &[],
    family: INTERNAL,
    signature: "text LIKE ANY (ARRAY[pattern, …])",
    doc: "Whether an operator such as '~~' or '!~*' holds for any pattern. If it holds for none, a NULL among them gives NULL.",
    properties: Properties::BY_SECOND_ARGUMENT,
    types: |types| {
        let [text, patterns, operator] = types else { return None };
        let has_texts = patterns.is_null() || matches!(patterns, DataType::List(item) if is_text(item.data_type()));
        (is_text(text) && has_texts && is_text(operator)).then(|| (vec![TEXT, text_array(), TEXT], BOOLEAN))
    },
    eval: matches_any,
}];

/// PostgreSQL's symbols: `~` for a regular expression and `~~` for LIKE, with `!` to negate and `*` to ignore case.
struct Operator {
    is_like: bool,
    is_negated: bool,
    ignores_case: bool,
}

impl Operator {
    fn parse(symbol: &str) -> Self {
        Self { is_like: symbol.contains("~~"), is_negated: symbol.starts_with('!'), ignores_case: symbol.ends_with('*') }
    }

    fn expression(&self, pattern: &str) -> String {
        let mut out = String::from(if self.ignores_case { "(?si)" } else { "(?s)" });
        if !self.is_like {
            return out + pattern;
        }

        out.push('^');
        let mut chars = pattern.chars();
        while let Some(ch) = chars.next() {
            match ch {
                '%' => out.push_str(".*"),
                '_' => out.push('.'),
                _ => {
                    let plain = if ch == '\\' { chars.next().unwrap_or(ch) } else { ch };
                    regex_syntax::escape_into(plain.encode_utf8(&mut [0; 4]), &mut out);
                }
            }
        }
        out + "$"
    }
}

/// Tries the first pattern of all rows, then the second, so that a constant one is compiled once and only one is kept.
fn matches_any(call: &Call<'_>) -> Result<ArrayRef> {
    let Text::Constant(Some(symbol)) = call.text(2)? else {
        return Err(error(Code::InvalidArgument, "the operator must be a constant"));
    };
    let operator = Operator::parse(symbol);
    let texts = call.text(0)?;
    let lists = call.unrepeated(1)?;
    let lists = lists.as_list::<i32>();
    let patterns = lists.values().as_string_view();
    let list_of = |row: usize| row.min(lists.len() - 1);

    let mut results = Vec::from_iter((0..call.rows).map(|row| lists.is_valid(list_of(row)).then_some(false)));
    let mut undecided = Vec::from_iter((0..call.rows).filter(|row| results[*row].is_some()));
    let mut current: Option<(&str, Matcher)> = None;
    let mut position = 0;
    while !undecided.is_empty() {
        interrupt::check()?;
        undecided.retain(|row| results[*row] != Some(true) && position < lists.value_length(list_of(*row)));

        for &row in &undecided {
            let at = (lists.value_offsets()[list_of(row)] + position) as usize;
            let Some(text) = texts.get(row).filter(|_| patterns.is_valid(at)) else {
                results[row] = None;
                continue;
            };

            let pattern = patterns.value(at);
            current.take_if(|(known, _)| *known != pattern);
            let (_, matcher) = match &mut current {
                Some(known) => known,
                None => current.insert((pattern, Matcher::new(&operator.expression(pattern))?)),
            };
            if matcher.is_match(text)? != operator.is_negated {
                results[row] = Some(true);
            }
        }
        position += 1;
    }

    Ok(Arc::new(BooleanArray::from(results)))
}
