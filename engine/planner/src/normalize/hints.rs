//! Checks hints, `/*+ NAME(…) */` after SELECT. Known but unsupported hints are rejected by name, and others as unknown. No hint
//! is silently ignored, since the user would assume that it applies.

use sqlparser::ast::{OptimizerHint, Query, SetExpr};
use sqlparser::tokenizer::{Token, Tokenizer};

use super::{join_order, state_ttl};
use crate::error::{Code, Diagnostic};
use crate::parse::dialect::TideraceDialect;
use crate::parse::keyword::closest;
use crate::parse::tokens::span_of_node;

/// Names a statement, so that its state is found after an edit.
const UID: &str = "UID";

/// Hints of this language and of Flink, and why they don't apply.
const KNOWN: &[(&str, &str)] = &[
    ("BROADCAST", "it does not name a table"),
    (join_order::NAME, "it does not name tables"),
    ("LOOKUP", "it does not name a table"),
    ("MULTI_JOIN", "tables are joined two at a time"),
    ("NEST_LOOP", "streams always use a hash join"),
    ("SHUFFLE_HASH", "streams always use a hash join"),
    ("SHUFFLE_MERGE", "streams always use a hash join"),
    ("STATE_TTL", "it does not name a table"),
    ("OPTIONS", "it belongs after the name of a table"),
    ("PARALLELISM", "parallelism is set for the whole job, by --cores or the manifest"),
    (UID, "it needs one name in quotes, as in UID('totals')"),
];

/// Checks the hints of `query`, excluding its subqueries.
pub(crate) fn check(query: &Query, errors: &mut Vec<Diagnostic>) {
    body(&query.body, errors);
}

fn body(set: &SetExpr, errors: &mut Vec<Diagnostic>) {
    match set {
        SetExpr::Select(select) => {
            for hint in &select.optimizer_hints {
                let is_valid = |name: &str| {
                    [state_ttl::NAME, join_order::NAME].iter().any(|known| name.eq_ignore_ascii_case(known))
                        || name.eq_ignore_ascii_case(UID) && uid(&hint.text).is_some()
                };
                for name in names(hint).into_iter().filter(|name| !is_valid(name)) {
                    errors.push(refuse(&name).at(span_of_node(select.as_ref())));
                }
            }
        }
        SetExpr::SetOperation { left, right, .. } => {
            body(left, errors);
            body(right, errors);
        }
        _ => {}
    }
}

/// The name in `UID('name')`, if the text of a hint comment has that.
pub(crate) fn uid(text: &str) -> Option<String> {
    let mut tokens = Tokenizer::new(&TideraceDialect, text).tokenize().ok()?;
    tokens.retain(|token| !matches!(token, Token::Whitespace(_)));

    tokens.windows(4).find_map(|call| match call {
        [Token::Word(word), Token::LParen, Token::SingleQuotedString(name), Token::RParen]
            if word.value.eq_ignore_ascii_case(UID) =>
        {
            Some(name.clone())
        }
        _ => None,
    })
}

/// The hint names in `A(…), B(…) C`.
fn names(hint: &OptimizerHint) -> Vec<String> {
    let mut found = Vec::new();
    let mut depth = 0usize;
    let mut word = String::new();
    for ch in hint.text.chars().chain([' ']) {
        if depth == 0 && (ch.is_alphanumeric() || ch == '_') {
            word.push(ch);
            continue;
        }

        if !word.is_empty() {
            found.push(std::mem::take(&mut word));
        }

        match ch {
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }

    found
}

fn refuse(name: &str) -> Diagnostic {
    match KNOWN.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)) {
        Some((known, why)) => {
            Diagnostic::new(Code::Unsupported, format!("hint {known} is not supported: {why}")).hint("remove the hint")
        }
        None => {
            let error = Diagnostic::new(Code::UnknownHint, format!("unknown hint {name}"));
            match closest(name, KNOWN.iter().map(|(known, _)| *known)) {
                Some(near) => error.hint(format!("did you mean {near}?")),
                None => error.hint("remove the hint"),
            }
        }
    }
}
