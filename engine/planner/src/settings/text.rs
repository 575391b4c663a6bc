//! The tokens of a job's text, with comments, for what the syntax tree doesn't keep.

use sqlparser::tokenizer::{Token, Tokenizer, Whitespace};

use crate::connect::Options;
use crate::error::Span;
use crate::parse::dialect::TideraceDialect;
use crate::parse::options_hint;
use crate::parse::tokens::token_span;

/// All tokens, as far as the text can be split. Their spans cover it without gaps.
pub(crate) fn tokens(text: &str) -> Vec<(Token, Span)> {
    let mut found = Vec::new();
    let _ends_early = Tokenizer::new(&TideraceDialect, text).tokenize_with_location_into_buf(&mut found);
    let mut characters = text.chars();
    let mut place = (1, 1);
    let mut end = 0;
    let located = found.into_iter().map(|token| {
        let start = end;
        while place < (token.span.end.line, token.span.end.column)
            && let Some(character) = characters.next()
        {
            place = if character == '\n' { (place.0 + 1, 1) } else { (place.0, place.1 + 1) };
            end += character.len_utf8();
        }
        (token.token, Span { start, end })
    });
    located.collect()
}

/// The options of a job's valid `OPTIONS` hints, before variables are substituted.
#[must_use]
pub fn options_hints(text: &str) -> Vec<Options> {
    let hint = |(token, span): (Token, Span)| options_hint::parse(options_hint::text_of(&token)?, token_span(span)).ok();
    tokens(text).into_iter().filter_map(hint).collect()
}

/// The `UID` hints of a job: where each is, and its name. Malformed ones were rejected when it was parsed.
pub(crate) fn uids(text: &str) -> Vec<(Span, String)> {
    if !text.contains("/*+") {
        return Vec::new();
    }
    let hint = |(token, span): (Token, Span)| {
        let Token::Whitespace(Whitespace::MultiLineComment(comment)) = token else { return None };
        Some((span, crate::normalize::hints::uid(comment.strip_prefix('+')?)?))
    };
    tokens(text).into_iter().filter_map(hint).collect()
}
