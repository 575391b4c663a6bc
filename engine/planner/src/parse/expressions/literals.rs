//! PostgreSQL's text forms of arrays and of `bytea`.

use sqlparser::ast::{Expr, Value};

use crate::error::{Code, Diagnostic, Result};

/// As in PostgreSQL.
const DIMENSIONS_MAX: usize = 6;

/// An element of an array's text.
pub(crate) enum Element {
    /// `None` is NULL.
    Value(Option<String>),
    Array(Vec<Element>),
}

/// The text of a string literal, which may be in parentheses.
pub(crate) fn string(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Nested(inner) => string(inner),
        Expr::Value(literal) if !matches!(literal.value, Value::HexStringLiteral(_)) => literal.value.clone().into_string(),
        _ => None,
    }
}

/// Parses `{a,"b c",NULL}` or `{{1},{2}}`.
pub(crate) fn array(text: &str) -> Result<Vec<Element>> {
    let mut rest = text.trim_ascii();
    elements(&mut rest, 1).filter(|_| rest.is_empty()).ok_or_else(|| invalid_array(text))
}

/// The elements of an array of one dimension, in PostgreSQL's text form.
pub fn array_values(text: &str) -> Result<Vec<Option<String>>> {
    let value = |element| match element {
        Element::Value(value) => Ok(value),
        Element::Array(_) => Err(invalid_array(text)),
    };
    array(text)?.into_iter().map(value).collect()
}

pub(crate) fn invalid_array(text: &str) -> Diagnostic {
    Diagnostic::new(Code::InvalidCast, format!("cannot parse '{text:.80}' as an array"))
        .hint(r#"write '{a,"b c",NULL}', with one level of braces for each dimension of the type, or ARRAY[…]"#)
}

/// Skips `symbol` and the blanks after it.
fn take(rest: &mut &str, symbol: char) -> Option<()> {
    *rest = rest.strip_prefix(symbol)?.trim_ascii_start();
    Some(())
}

fn elements(rest: &mut &str, dimension: usize) -> Option<Vec<Element>> {
    take(rest, '{').filter(|()| dimension <= DIMENSIONS_MAX)?;
    let mut all = Vec::new();
    while take(rest, '}').is_none() {
        if !all.is_empty() {
            take(rest, ',')?;
        }
        all.push(match rest.chars().next()? {
            '{' => Element::Array(elements(rest, dimension + 1)?),
            '"' => quoted(rest)?,
            _ => unquoted(rest)?,
        });
    }

    Some(all)
}

fn quoted(rest: &mut &str) -> Option<Element> {
    let mut characters = rest[1..].chars();
    let mut value = String::new();
    loop {
        match characters.next()? {
            '"' => break,
            '\\' => value.push(characters.next()?),
            other => value.push(other),
        }
    }

    *rest = characters.as_str().trim_ascii_start();
    Some(Element::Value(Some(value)))
}

fn unquoted(rest: &mut &str) -> Option<Element> {
    let mut characters = rest.chars();
    let mut value = String::new();
    let mut escaped_end = 0;
    while !characters.as_str().starts_with([',', '{', '}', '"']) {
        match characters.next()? {
            '\\' => {
                value.push(characters.next()?);
                escaped_end = value.len();
            }
            other => value.push(other),
        }
    }

    *rest = characters.as_str();
    value.truncate(value.trim_ascii_end().len().max(escaped_end));
    let is_null = escaped_end == 0 && value.eq_ignore_ascii_case("null");
    (!value.is_empty()).then(|| Element::Value((!is_null).then_some(value)))
}

/// Parses `\x00ff` or `a\000\\`.
pub(crate) fn bytea(text: &str) -> Result<Vec<u8>> {
    text.strip_prefix(r"\x").map_or_else(|| escaped_bytes(text.as_bytes()), hex_bytes).ok_or_else(|| {
        Diagnostic::new(Code::InvalidCast, format!("cannot parse '{text:.80}' as BYTEA"))
            .hint(r"write \x and two hex digits for each byte; CAST(… AS BYTES) gives the bytes of the text itself")
    })
}

fn byte(digits: &[u8], radix: u32) -> Option<u8> {
    digits.iter().try_fold(0, |value, digit| Some(value * radix + char::from(*digit).to_digit(radix)?))?.try_into().ok()
}

fn hex_bytes(text: &str) -> Option<Vec<u8>> {
    text.split_ascii_whitespace().flat_map(|word| word.as_bytes().chunks(2)).map(|pair| byte(pair.get(..2)?, 16)).collect()
}

fn escaped_bytes(mut rest: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(first) = rest.split_off_first() {
        bytes.push(match first {
            b'\\' if rest.starts_with(b"\\") => *rest.split_off_first()?,
            b'\\' => byte(rest.split_off(..3)?, 8)?,
            other => *other,
        });
    }

    Some(bytes)
}
