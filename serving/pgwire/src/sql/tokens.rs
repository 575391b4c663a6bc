//! Tokens that keep their text as it was written.

use sqlparser::tokenizer::{Token as Lexeme, Tokenizer};
use tiderace_base::error::Code;
use tiderace_planner::sql::TideraceDialect;

use crate::error::{Error, Result};
use crate::limits::{CHAIN_TOKENS_MAX, NESTING_MAX, SQL_BYTES_MAX, TERM_TOKENS_MAX};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Token<'a> {
    /// The blanks and comments before it.
    pub space: &'a str,
    pub text: &'a str,
    /// The number of characters before `text`.
    pub position: usize,
}

impl<'a> Token<'a> {
    pub fn new(text: &'a str) -> Self {
        Self { space: " ", text, position: 0 }
    }

    pub fn is(&self, text: &str) -> bool {
        self.text.eq_ignore_ascii_case(text)
    }

    /// Whether it is one of the blank-separated `words`.
    pub fn is_any(&self, words: &str) -> bool {
        words.split(' ').any(|word| self.is(word))
    }

    pub fn opens(&self) -> bool {
        matches!(self.text, "(" | "[" | "{")
    }

    pub fn closes(&self) -> bool {
        matches!(self.text, ")" | "]" | "}")
    }

    pub fn is_quoted_name(&self) -> bool {
        self.text.starts_with(['"', '`'])
    }

    pub fn is_name(&self) -> bool {
        self.is_quoted_name() || self.text.starts_with(|c: char| c.is_alphabetic() || c == '_') && !self.text.ends_with('\'')
    }

    /// The contents of quotes, or else the text in lower case.
    pub fn value(&self) -> String {
        let unquote = |quote: &str| Some(self.text.strip_prefix(quote)?.strip_suffix(quote)?.replace(&quote.repeat(2), quote));
        ["'", "\"", "`"].into_iter().find_map(unquote).unwrap_or_else(|| self.text.to_ascii_lowercase())
    }
}

pub(crate) fn tokenize(sql: &str) -> Result<Vec<Token<'_>>> {
    if sql.len() > SQL_BYTES_MAX {
        let message = format!("the SQL is {} bytes long, but the limit is {SQL_BYTES_MAX}", sql.len());
        return Err(Error::limit(message, "pass long values and lists as parameters"));
    }

    let lexemes = Tokenizer::new(&TideraceDialect, sql).tokenize_with_location();
    let mut tokens = Vec::new();
    let mut characters = sql.chars();
    let mut place = (1, 1);
    let mut count = 0;
    let mut end = 0;
    let mut previous_end = 0;

    for lexeme in lexemes.map_err(|error| Error::new(Code::Syntax, error.to_string()))? {
        let start = end;
        let position = count;
        while place < (lexeme.span.end.line, lexeme.span.end.column)
            && let Some(character) = characters.next()
        {
            place = if character == '\n' { (place.0 + 1, 1) } else { (place.0, place.1 + 1) };
            end += character.len_utf8();
            count += 1;
        }

        if !matches!(lexeme.token, Lexeme::Whitespace(_)) {
            tokens.push(Token { space: &sql[previous_end..start], text: &sql[start..end], position });
            previous_end = end;
        }
    }

    Ok(tokens)
}

pub(super) fn text(tokens: &[Token<'_>]) -> String {
    tokens.iter().flat_map(|token| [token.space, token.text]).skip(1).collect()
}

/// The tokens before the first bracket that closes without having been opened among them.
pub(super) fn group<'t, 'a>(tokens: &'t [Token<'a>]) -> &'t [Token<'a>] {
    let mut depth = 0;
    let end = tokens.iter().position(|token| {
        depth += i32::from(token.opens()) - i32::from(token.closes());
        depth < 0
    });
    &tokens[..end.unwrap_or(tokens.len())]
}

/// Splits at those of `separators` that are outside brackets.
pub(super) fn split<'t, 'a>(tokens: &'t [Token<'a>], separators: &str) -> Vec<&'t [Token<'a>]> {
    let mut depth = 0;
    let parts = tokens.split(|token| {
        depth += i32::from(token.opens()) - i32::from(token.closes());
        depth == 0 && token.is_any(separators)
    });
    parts.collect()
}

/// Refuses a query whose syntax tree could be deep enough to overflow a stack, which would end the job.
pub(super) fn check_depth(tokens: &[Token<'_>]) -> Result<()> {
    // These chains continue past commas; `<` opens a type such as `MAP<a, b>`.
    let links = tokens.iter().filter(|token| token.is_any("union except intersect minus <")).count();
    if longest_chain(tokens, ",", 0)? + links > CHAIN_TOKENS_MAX {
        return Err(too_complex(format!("the query has an expression of more than {CHAIN_TOKENS_MAX} tokens")));
    }
    if longest_chain(tokens, ", and or when select join", 0)? > TERM_TOKENS_MAX {
        return Err(too_complex(format!("the query has a chain of operators of more than {TERM_TOKENS_MAX} tokens")));
    }

    Ok(())
}

fn longest_chain(mut tokens: &[Token<'_>], separators: &str, level: usize) -> Result<usize> {
    if level > NESTING_MAX {
        return Err(too_complex(format!("the query is nested more than {NESTING_MAX} levels deep")));
    }

    let mut item = 0;
    let mut longest_item = 0;
    let mut longest_inner = 0;
    while let Some(token) = tokens.split_off_first() {
        item = if token.is_any(separators) { 0 } else { item + 1 };
        longest_item = longest_item.max(item);
        if token.opens() {
            let inner = group(tokens);
            longest_inner = longest_inner.max(longest_chain(inner, separators, level + 1)?);
            tokens = &tokens[inner.len()..];
        }
    }

    Ok(longest_item + longest_inner)
}

fn too_complex(message: String) -> Error {
    Error::limit(message, "simplify the query; for a long chain of OR, write IN (…)").state("54001")
}
