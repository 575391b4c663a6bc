//! Flink's hint `LOOKUP('table' = 'name', 'option' = 'value', …)`.

use std::collections::BTreeMap;
use std::time::Duration;

use sqlparser::tokenizer::{Token, Tokenizer};

use super::dialect::TideraceDialect;
use crate::connect::parse_duration;
use crate::error::{Code, Diagnostic, Result};
use crate::operators::lookup::Deferral;

const FORM: &str = "write LOOKUP('table' = 'c', 'async' = 'true', 'output-mode' = 'allow_unordered', 'capacity' = '1000', 'timeout' = '3 min', \
    'shuffle' = 'true', 'retry-predicate' = 'lookup_miss', 'retry-strategy' = 'fixed_delay', 'fixed-delay' = '10 s', 'max-attempts' = '3'), or a part of it";
const RETRY: [&str; 4] = ["retry-predicate", "retry-strategy", "fixed-delay", "max-attempts"];
/// The greatest `capacity` and `max-attempts`.
const COUNT_MAX: u64 = 1_000_000;

/// The parsed hint.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct LookupHint {
    pub table: String,
    /// Whether all rows of a key go to one core.
    pub shuffles: bool,
    /// `None`: marks wait for the lookup results, as without a hint.
    pub deferral: Option<Deferral>,
}

impl LookupHint {
    /// Parses the text between the hint's parentheses.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let wrong = |what: &str| Diagnostic::new(Code::InvalidArgument, format!("the LOOKUP hint {what}")).hint(FORM);
        let mut options = options(text).ok_or_else(|| wrong("expects key-value options without duplicates"))?;
        let table = options.remove("table").ok_or_else(|| wrong("is missing the option 'table'"))?;
        if let Some(missing) = RETRY.iter().find(|key| !options.contains_key(**key))
            && RETRY.iter().any(|key| options.contains_key(*key))
        {
            return Err(wrong(&format!("requires '{missing}' for retries")));
        }

        let mut deferral = Deferral::default();
        let mut shuffles = false;
        let mut defers = false;
        for (key, value) in &options {
            let invalid = |how: &str| wrong(&format!("does not support '{key}' = '{value}'{how}"));
            let duration = || {
                parse_duration(value)
                    .filter(|time| *time >= Duration::from_millis(1))
                    .ok_or_else(|| invalid(": it must be at least 1 ms"))
            };

            let count = || {
                value
                    .parse::<u64>()
                    .ok()
                    .filter(|count| (1..=COUNT_MAX).contains(count))
                    .ok_or_else(|| invalid(&format!(": it must be from 1 to {COUNT_MAX}")))
            };

            match (key.as_str(), value.to_ascii_lowercase().as_str()) {
                ("async", word @ ("true" | "false")) => deferral.is_async = word == "true",
                ("shuffle", word @ ("true" | "false")) => shuffles = word == "true",
                ("output-mode", word @ ("ordered" | "allow_unordered")) => deferral.is_ordered = word == "ordered",
                ("capacity", _) => deferral.rows_max = count()? as usize,
                ("timeout", _) => deferral.timeout = duration()?,
                ("fixed-delay", _) => deferral.delay = duration()?,
                ("max-attempts", _) => deferral.attempts_max = count()?,
                ("retry-predicate", "lookup_miss") | ("retry-strategy", "fixed_delay") => {}
                _ => return Err(invalid("")),
            }

            defers |= key != "shuffle" && (key != "async" || deferral.is_async);
        }

        Ok(Self { table, shuffles, deferral: defers.then_some(deferral) })
    }
}

fn options(text: &str) -> Option<BTreeMap<String, String>> {
    let mut tokens = Tokenizer::new(&TideraceDialect, text).tokenize().ok()?;
    tokens.retain(|token| !matches!(token, Token::Whitespace(_)));

    let mut options = BTreeMap::new();
    for option in tokens.split(|token| *token == Token::Comma) {
        let [Token::SingleQuotedString(key), Token::Eq, Token::SingleQuotedString(value)] = option else { return None };
        if options.insert(key.to_ascii_lowercase(), value.clone()).is_some() {
            return None;
        }
    }

    Some(options)
}
