//! Turns sqlparser's errors into diagnostics: one sentence, a span and possibly a hint.

use sqlparser::keywords::Keyword;
use sqlparser::parser::ParserError;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::keyword::{closest, is_word};
use super::tokens::span_of;
use super::typography;
use crate::error::{Code, Diagnostic, Span};

/// Words that begin a statement, and the words that may follow `CREATE`; for hints.
pub(crate) const STATEMENT_WORDS: &[&str] =
    &["CREATE", "INSERT", "SELECT", "WITH", "SET", "RESET", "DROP", "SHOW", "DESCRIBE", "EXPLAIN", "EXECUTE", "VALUES"];

/// Words of clauses inside a statement; for hints.
const CLAUSE_WORDS: &[&str] = &[
    "SELECT",
    "FROM",
    "WHERE",
    "GROUP",
    "BY",
    "HAVING",
    "UNION",
    "ORDER",
    "LIMIT",
    "AS",
    "INTO",
    "TABLE",
    "VIEW",
    "WITH",
    "WATERMARK",
    "FOR",
    "PRIMARY",
    "KEY",
    "NOT",
    "ENFORCED",
    "METADATA",
    "INTERVAL",
    "VALUES",
    "PARTITIONED",
    "BETWEEN",
    "DISTINCT",
    "JOIN",
    "EMIT",
    "WINDOW",
    "CLOSE",
    "UPDATE",
    "CHANGES",
    "EVERY",
    "AFTER",
    "LATENESS",
    "DATA",
];

/// Builds the diagnostic for the statement with these `tokens` and this `span`.
pub(crate) fn diagnose(error: &ParserError, tokens: &[TokenWithSpan], span: Span) -> Diagnostic {
    if let Some(character) = typography::find(tokens) {
        return character;
    }
    if let Some(misplaced) = misplaced_emit(tokens) {
        return misplaced;
    }

    let message = match error {
        ParserError::RecursionLimitExceeded => {
            return Diagnostic::new(Code::Syntax, "the statement is nested too deeply")
                .at(span)
                .hint("move inner parts to WITH or CREATE VIEW");
        }
        ParserError::TokenizerError(message) | ParserError::ParserError(message) => message,
    };

    let (message, offset) = split_place(message);
    let found = offset.and_then(|offset| {
        tokens
            .iter()
            .position(|t| !is_space(t) && span_of(t.span).is_some_and(|s| s.start <= offset && offset < s.end.max(s.start + 1)))
    });

    let place = match found {
        Some(index) => span_of(tokens[index].span).unwrap_or(span),
        None => offset.map_or(Span { start: span.end, end: span.end }, |offset| Span { start: offset, end: offset + 1 }),
    };
    if let Some(frame) = found.and_then(|index| unsupported_frame(&tokens[index..])) {
        return frame.at(place);
    }

    let expected = message
        .strip_prefix("Expected: ")
        .or_else(|| message.strip_prefix("Expected "))
        .and_then(|rest| rest.rsplit_once(", found: "));
    let sentence = match expected {
        Some((expected, "EOF")) => format!("expected {}, found the end of the statement", expected_words(expected)),
        Some((expected, found)) => format!("expected {}, found {}", expected_words(expected), quoted(found)),
        None => format!("syntax error: {}", lower_first(message)),
    };

    let diagnostic = Diagnostic::new(Code::Syntax, sentence).at(place);
    match found.and_then(|index| misspelled(tokens, index)) {
        Some((word, near, place)) => diagnostic.hint(format!("did you mean {near} instead of {word}?")).at(place),
        None => match expected {
            Some((_, found)) if found == "user" || found == "order" || found == "group" => {
                diagnostic.hint(format!("quote a keyword to use it as a name: \"{found}\""))
            }
            _ => diagnostic,
        },
    }
}

/// Detects frame clauses of OVER that the parser doesn't know, at the start of `tokens`.
fn unsupported_frame(tokens: &[TokenWithSpan]) -> Option<Diagnostic> {
    let mut code = tokens.iter().filter(|t| !is_space(t)).map(|t| &t.token);
    let first = code.next()?;
    let second = code.next()?;
    let (what, hint) = if is_word(first, "EXCLUDE") && ["CURRENT", "GROUP", "TIES", "NO"].iter().any(|word| is_word(second, word))
    {
        ("EXCLUDE in a window frame is not supported", "to exclude the current row, write ROWS BETWEEN … AND 1 PRECEDING")
    } else if is_word(first, "SESSION") && is_word(second, "WITH") {
        (
            "SESSION WITH GAP is not supported as a window frame",
            "use FROM SESSION(TABLE t PARTITION BY k, DESCRIPTOR(ts), gap), which adds the session bounds to each row",
        )
    } else {
        return None;
    };
    Some(Diagnostic::new(Code::UnsupportedOver, what).hint(hint))
}

/// Detects EMIT inside parentheses. Only the outermost query may have it.
fn misplaced_emit(tokens: &[TokenWithSpan]) -> Option<Diagnostic> {
    let code: Vec<&TokenWithSpan> = tokens.iter().filter(|t| !is_space(t)).collect();
    let mut depth = 0i32;
    for pair in code.windows(2) {
        match pair[0].token {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            _ => {}
        }

        let clause = is_word(&pair[0].token, "EMIT")
            && ["ON", "AFTER", "CHANGES", "EVERY"].iter().any(|word| is_word(&pair[1].token, word));
        if depth > 0 && clause {
            return Some(
                Diagnostic::new(Code::EmitMisplaced, "EMIT is not allowed in a subquery")
                    .at(span_of(pair[0].span))
                    .hint("EMIT applies to the whole statement; move it to the end of the outermost query"),
            );
        }
    }

    None
}

/// The word at `index`, or the one before it, when it is a misspelled keyword.
fn misspelled(tokens: &[TokenWithSpan], index: usize) -> Option<(String, &'static str, Option<Span>)> {
    let before = (0..index).rev().find(|i| !is_space(&tokens[*i]));
    [Some(index), before].into_iter().flatten().find_map(|index| {
        let Token::Word(word) = &tokens[index].token else { return None };
        if word.quote_style.is_some() || word.keyword != Keyword::NoKeyword || word.value.len() < 3 {
            return None;
        }
        let near = closest(&word.value, CLAUSE_WORDS.iter().copied()).filter(|near| !near.eq_ignore_ascii_case(&word.value))?;
        Some((word.value.clone(), near, span_of(tokens[index].span)))
    })
}

fn is_space(token: &TokenWithSpan) -> bool {
    matches!(token.token, Token::Whitespace(_))
}

/// Cuts ` at Line: 1, Column: n` off: n − 1 is the offset.
fn split_place(message: &str) -> (&str, Option<usize>) {
    if let Some((text, place)) = message.rsplit_once(" at Line: ") {
        let column = place.rsplit_once("Column: ").and_then(|(_, column)| column.trim().parse::<usize>().ok());
        return (text, column.and_then(|column| column.checked_sub(1)));
    }
    (message, None)
}

fn quoted(found: &str) -> String {
    if found.starts_with('\'') || found.starts_with('"') || found.starts_with('`') {
        found.to_owned()
    } else {
        format!("`{found}`")
    }
}

fn expected_words(expected: &str) -> String {
    match expected {
        "an SQL statement" => "a statement".to_owned(),
        "an expression" => "an expression".to_owned(),
        "identifier" => "a name".to_owned(),
        "end of statement" => "the end of the statement".to_owned(),
        "SELECT, VALUES, or a subquery in the query body" => "a query (SELECT, VALUES or WITH)".to_owned(),
        "a data type name" => "a type".to_owned(),
        other if other.len() <= 2 && !other.chars().any(char::is_alphanumeric) => format!("`{other}`"),
        other => other.to_owned(),
    }
}

fn lower_first(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map_or_else(String::new, |first| first.to_lowercase().chain(chars).collect())
}
