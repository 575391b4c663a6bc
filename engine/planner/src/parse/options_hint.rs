//! The hint `OPTIONS('key' = 'value', …)` after a table's name.
//!
//! sqlparser would skip it as a comment. So it becomes a marker in front of the name, `marker.db.t`, which is valid wherever a table
//! can be named. At the end of `CREATE DATABASE … AS DATABASE`, the marker stands alone.

use sqlparser::ast::{Ident, ObjectName};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer, Whitespace};

use super::dialect::TideraceDialect;
use super::keyword::is_word;
use super::marker::marker;
use super::script::{Parsed, Stop, expect_end, expect_word};
use super::statement::options;
use super::tokens::span_of;
use crate::connect::Options;
use crate::error::{Code, Diagnostic, Result};

pub(crate) const NAME: &str = "OPTIONS";
const MARKER: &str = marker!("options");
const FORM: &str = "write FROM t /*+ OPTIONS('key' = 'value') */ AS alias, or INSERT INTO t /*+ OPTIONS('key' = 'value') */";

/// The text after the `+`, if `token` is an OPTIONS hint.
pub(crate) fn text_of(token: &Token) -> Option<&str> {
    let Token::Whitespace(Whitespace::MultiLineComment(comment)) = token else { return None };
    let text = comment.strip_prefix('+')?;
    text.trim_start().get(..NAME.len())?.eq_ignore_ascii_case(NAME).then_some(text)
}

/// Parses the text of the hint at `span`.
pub(crate) fn parse(text: &str, span: sqlparser::tokenizer::Span) -> Result<Options> {
    let tokens = Tokenizer::new(&TideraceDialect, text).tokenize().unwrap_or_default();
    let tokens = tokens.into_iter().map(|token| TokenWithSpan::new(token, span)).collect();
    let mut parser = Parser::new(&TideraceDialect).with_tokens_with_locations(tokens);
    let mut read = || -> Parsed<Options> {
        expect_word(&mut parser, NAME)?;
        let options = options::parse(&mut parser)?;
        expect_end(&parser)?;
        Ok(options)
    };

    let error = match read() {
        Ok(options) if !options.contains("connector") => return Ok(options),
        Ok(_) => Diagnostic::new(Code::InvalidOption, "the OPTIONS hint cannot change 'connector'").hint("create another table"),
        Err(Stop::Known(error)) => *error,
        Err(Stop::Syntax(_)) => Diagnostic::new(Code::Syntax, "the OPTIONS hint expects keys with values").hint(FORM),
    };
    Err(error.at(span_of(span)))
}

/// Turns the OPTIONS hints of a statement into markers, and removes invalid ones.
pub(crate) fn adapt(tokens: Vec<TokenWithSpan>, errors: &mut Vec<Diagnostic>) -> Vec<TokenWithSpan> {
    let mut words = tokens.iter().map(|token| &token.token).filter(|token| !matches!(token, Token::Whitespace(_)));
    let is_database = ["CREATE", "DATABASE"].iter().all(|word| words.next().is_some_and(|token| is_word(token, word)));
    let end = tokens.iter().rposition(|token| !matches!(token.token, Token::Whitespace(_))).unwrap_or(0);
    let is_copy = is_database && tokens.iter().any(|token| is_word(&token.token, "INCLUDING"));

    let mut out = Vec::with_capacity(tokens.len());
    for (at, token) in tokens.into_iter().enumerate() {
        let Some(text) = text_of(&token.token) else {
            out.push(token);
            continue;
        };

        let start = if is_copy { (at > end).then_some(out.len()) } else { table_name_start(&out) };
        match start.ok_or_else(misplaced).and_then(|start| parse(text, token.span).map(|_| start)) {
            Ok(start) => {
                let marker = [Token::make_word(&format!("{MARKER}{text}"), Some('`')), Token::Period];
                let marker = marker.into_iter().take(if is_copy { 1 } else { 2 });
                out.splice(start..start, marker.map(|part| TokenWithSpan::new(part, token.span)));
            }
            Err(error) => errors.push(error.at(span_of(token.span))),
        }
    }

    out
}

/// Where the name at the end of `tokens` starts, if it may be that of a table and has no hint yet.
fn table_name_start(tokens: &[TokenWithSpan]) -> Option<usize> {
    let all = tokens.iter().map(|token| &token.token).enumerate();
    let mut backwards = all.rev().filter(|(_, token)| !matches!(token, Token::Whitespace(_)));
    loop {
        let (start, name) = backwards.next()?;
        let (_, before) = backwards.next()?;
        if !matches!(name, Token::Word(word) if !word.value.starts_with(MARKER)) || is_word(name, "SELECT") {
            return None;
        }
        if *before != Token::Period {
            let is_keyword = ["FROM", "JOIN", "INTO", "TABLE"].iter().any(|word| is_word(before, word));
            return (is_keyword || matches!(before, Token::Comma | Token::LParen)).then_some(start);
        }
    }
}

pub(crate) fn is_marker(part: &Ident) -> bool {
    part.value.starts_with(MARKER)
}

/// The marker of a name that has a hint.
pub(crate) fn marker_of(name: &ObjectName) -> Option<&Ident> {
    name.0.first()?.as_ident().filter(|first| is_marker(first))
}

/// Removes the hint from a name, and returns its options.
pub(crate) fn take(name: &mut ObjectName) -> Result<Option<Options>> {
    let Some(marker) = marker_of(name) else { return Ok(None) };
    let options = of_marker(marker)?;
    name.0.remove(0);
    Ok(Some(options))
}

pub(crate) fn of_marker(marker: &Ident) -> Result<Options> {
    parse(&marker.value[MARKER.len()..], marker.span)
}

/// Consumes the next token if it is a marker.
pub(crate) fn take_marker(parser: &mut Parser<'_>) -> Option<Ident> {
    let is_next = matches!(&parser.peek_token_ref().token, Token::Word(word) if word.value.starts_with(MARKER));
    is_next.then(|| parser.parse_identifier().ok()).flatten()
}

pub(crate) fn misplaced() -> Diagnostic {
    Diagnostic::new(Code::UnknownHint, "the OPTIONS hint must directly follow the name of a table that is read or written")
        .hint(FORM)
}

pub(crate) fn not_a_table(name: &str) -> Diagnostic {
    Diagnostic::new(Code::UnknownHint, format!("the OPTIONS hint does not apply to `{name}`, which is not a declared table"))
        .hint("put it after the name of a table from CREATE TABLE")
}
