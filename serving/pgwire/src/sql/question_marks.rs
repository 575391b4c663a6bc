//! The `?` that JDBC and ODBC write for a parameter.

use std::borrow::Cow;

use tiderace_base::error::Code;

use super::tokens::{Token, tokenize};
use crate::error::{Error, Result};

/// The words after which a value begins.
const BEFORE_VALUE: &str = "all and between both by case distinct else escape for from having ilike in leading like limit not offset \
    on or placing select symmetric then to trailing when where";

/// Numbers them as `$1`, `$2`, …. After a value, `?` is an operator of JSON.
pub(crate) fn numbered(sql: &str) -> Result<Cow<'_, str>> {
    if !sql.contains('?') {
        return Ok(sql.into());
    }

    let tokens = tokenize(sql)?;
    let mut out = String::new();
    let mut count = 0;
    let mut expects_value = false;
    for (at, token) in tokens.iter().enumerate() {
        out.push_str(token.space);
        // An operator may cling to it, as in `?||'%'`.
        match token.text.strip_prefix('?').filter(|rest| expects_value && !rest.starts_with(char::is_alphanumeric)) {
            Some(operator) => {
                count += 1;
                out.push_str(&format!(" ${count}{operator}"));
                expects_value = !operator.is_empty();
            }
            None => {
                out.push_str(token.text);
                expects_value = precedes_value(&tokens[..=at]);
            }
        }
    }

    let has_numbers = tokens.iter().any(|token| token.text.strip_prefix('$').is_some_and(|rest| rest.parse::<u32>().is_ok()));
    match count {
        0 => Ok(sql.into()),
        _ if has_numbers => {
            Err(Error::new(Code::Syntax, "the statement has both ? and numbered parameters").hint("use one kind"))
        }
        _ => Ok(out.into()),
    }
}

/// Whether a value follows the last of these tokens.
fn precedes_value(tokens: &[Token<'_>]) -> bool {
    match tokens {
        [.., dot, _] if dot.is(".") => false,
        [.., first, second] if first.is("time") && second.is("zone") || first.is("fetch") && second.is_any("first next") => true,
        [.., last] if last.is_name() => last.is_any(BEFORE_VALUE),
        [.., last] => !last.closes() && last.text.chars().all(|c| c.is_ascii_punctuation() && !matches!(c, '\'' | '$')),
        [] => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mark_in_the_place_of_a_value_is_a_parameter() {
        for (sql, expected) in [
            (
                "SELECT ?, '?', \"?\" /* ? */ FROM t WHERE a=? LIMIT ?",
                "SELECT $1, '?', \"?\" /* ? */ FROM t WHERE a= $2 LIMIT $3",
            ),
            ("SELECT doc ? 'a', t.to ? ?, (doc) ?| ?, '' ? ''", "SELECT doc ? 'a', t.to ? $1, (doc) ?| $2, '' ? ''"),
            ("SELECT ?||'%', ?-?, zone ? 'a', t AT TIME ZONE ?", "SELECT $1||'%', $2- $3, zone ? 'a', t AT TIME ZONE $4"),
        ] {
            assert_eq!(numbered(sql).map(|sql| sql.replace("  ", " ")).ok().as_deref(), Some(expected));
        }
        assert!(numbered("SELECT $1, ?").is_err());
        assert!(numbered("SELECT doc ? $1").is_ok());
    }
}
