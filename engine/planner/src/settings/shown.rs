//! A job's SQL for those who monitor it. They may see its queries, but not where its tables are or how it logs in there.

use sqlparser::tokenizer::{Token, Whitespace};

use super::text::tokens;

/// The options whose values are shown.
const SHOWN: [&str; 2] = ["connector", "format"];
const WITHHELD: &str = "'…'";

/// The SQL without comments, hints, and the values of settings and options. Variables are not replaced.
pub(crate) fn shown_sql(sql: &str) -> String {
    let all = tokens(sql);
    let mut shown = String::new();
    for statement in all.split_inclusive(|(token, _)| *token == Token::SemiColon) {
        let mut position = Position::Start;
        for (token, span) in statement {
            let text = &sql[span.start..span.end];
            match token {
                Token::Whitespace(Whitespace::MultiLineComment(_)) => shown.push(' '),
                Token::Whitespace(Whitespace::SingleLineComment { .. }) => shown.push('\n'),
                Token::Whitespace(_) => shown.push_str(text),
                _ => shown.push_str(position.advance(token, text)),
            }
        }
    }
    shown.trim().to_owned()
}

/// Where a token is in its statement.
#[derive(Clone, Copy)]
enum Position {
    Start,
    Elsewhere,
    SettingName,
    /// It ends only with its statement.
    SettingValue {
        has_begun: bool,
    },
    BeforeOptions,
    /// In the name of an option.
    Key {
        is_shown: bool,
    },
    /// `depth` counts the brackets that are open in the value.
    Value {
        is_shown: bool,
        has_begun: bool,
        depth: usize,
    },
}

impl Position {
    /// Moves past a token that is not blank, and returns what is shown of it.
    fn advance<'a>(&mut self, token: &Token, text: &'a str) -> &'a str {
        let is = |word: &str| text.eq_ignore_ascii_case(word);
        let mut shown = text;
        *self = match (*self, token) {
            (_, Token::SemiColon) => Self::Start,
            (Self::Start, _) if is("SET") => Self::SettingName,
            (Self::SettingName, _) if is("=") || is("TO") => Self::SettingValue { has_begun: false },
            (Self::SettingName, _) => Self::SettingName,
            (Self::SettingValue { has_begun }, _) => {
                shown = if has_begun { "" } else { WITHHELD };
                Self::SettingValue { has_begun: true }
            }
            (Self::BeforeOptions, Token::LParen) | (Self::Value { depth: 0, .. }, Token::Comma) => Self::Key { is_shown: false },
            (Self::Key { .. } | Self::Value { depth: 0, .. }, Token::RParen) => Self::Elsewhere,
            (Self::Key { is_shown }, Token::Eq) => Self::Value { is_shown, has_begun: false, depth: 0 },
            (Self::Key { .. }, _) => Self::Key { is_shown: SHOWN.contains(&&*text.trim_matches('\'').to_lowercase()) },
            (Self::Value { is_shown, has_begun, depth }, _) => {
                if !is_shown {
                    shown = if has_begun { "" } else { WITHHELD };
                }
                let depth = depth + usize::from(*token == Token::LParen) - usize::from(*token == Token::RParen);
                Self::Value { is_shown, has_begun: true, depth }
            }
            _ if is("WITH") || is("SET") || is("OPTIONS") => Self::BeforeOptions,
            _ => Self::Elsewhere,
        };
        shown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_shown_and_the_values_of_options_are_not() {
        let sql = "SET 's3.secret-key' = hunter0,hunter1; -- hunter2
            CREATE TABLE t (k INT) WITH ('connector' = 'http', url = 'https://hunter3', on_error = f(hunter4, 5), x = SECRET 'hunter6');
            WITH c AS (SELECT k FROM t /*+ OPTIONS('url' = 'hunter7') */ WHERE k = 8) SELECT md5('${salt}') FROM c";
        let expected = "SET 's3.secret-key' = '…'; \
            CREATE TABLE t (k INT) WITH ('connector' = 'http', url = '…', on_error = '…' , x = '…' ); \
            WITH c AS (SELECT k FROM t WHERE k = 8) SELECT md5('${salt}') FROM c";
        assert_eq!(Vec::from_iter(shown_sql(sql).split_whitespace()).join(" "), expected);
    }
}
