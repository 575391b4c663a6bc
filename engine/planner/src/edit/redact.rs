//! A job's SQL as its checkpoints store it: with the values of variables, without comments and secrets.

use std::collections::{BTreeMap, BTreeSet};

use sqlparser::tokenizer::{Token, Whitespace};

use crate::error::Span;
use crate::parse::options_hint;
use crate::parse::variables::substitute;
use crate::settings::roles::{WITHHELD, is_secret};
use crate::settings::text::tokens;

#[derive(Debug, Default)]
pub(super) struct Redacted {
    pub sql: String,
    /// The names of the secrets that it uses.
    pub secrets: BTreeSet<String>,
    /// The variables that it still has, because their values may be secrets.
    pub variables: BTreeSet<String>,
}

pub(super) fn redact(sql: &str, variables: &BTreeMap<String, String>) -> Redacted {
    let reference = |name: &str| format!("${{{name}}}");
    let shown =
        |(name, value): (&String, &String)| (name.clone(), if is_secret(name, "") { reference(name) } else { value.clone() });
    let text = without_secret_settings(&substitute(sql, &variables.iter().map(shown).collect()).0.text);
    let mut out = Redacted::default();
    out.add_text(&text, "WITH");
    out.variables = variables.keys().filter(|name| is_secret(name, "") && out.sql.contains(&reference(name))).cloned().collect();
    out
}

/// Drops statements such as `SET 's3.secret-key' = …`, on which no plan depends.
fn without_secret_settings(sql: &str) -> String {
    let sets_secret = |statement: &[(Token, Span)]| {
        let mut words =
            statement.iter().filter(|(token, _)| !matches!(token, Token::Whitespace(_))).map(|(token, _)| token.to_string());
        words.next().is_some_and(|first| first.eq_ignore_ascii_case("SET"))
            && is_secret(&words.take_while(|word| word != "=" && !word.eq_ignore_ascii_case("TO")).collect::<String>(), "")
    };

    let tokens = tokens(sql);
    let kept = tokens.split_inclusive(|(token, _)| *token == Token::SemiColon).filter(|statement| !sets_secret(statement));
    kept.flatten().map(|(_, span)| &sql[span.start..span.end]).collect()
}

impl Redacted {
    /// Adds SQL in which lists of options follow `keyword`.
    fn add_text(&mut self, text: &str, keyword: &str) {
        let mut option = None::<Vec<(Token, &str)>>;
        let mut is_after_keyword = false;
        for (token, span) in tokens(text) {
            if let Some(hint) = options_hint::text_of(&token).filter(|_| keyword != options_hint::NAME) {
                self.sql += "/*+";
                self.add_text(hint, options_hint::NAME);
                self.sql += "*/";
                continue;
            }

            let written = match &token {
                Token::Whitespace(Whitespace::MultiLineComment(comment)) if !comment.starts_with('+') => " ",
                Token::Whitespace(Whitespace::SingleLineComment { comment, .. }) if !comment.starts_with('+') => "\n",
                _ => &text[span.start..span.end],
            };

            let was_after_keyword = is_after_keyword;
            if !matches!(token, Token::Whitespace(_)) {
                is_after_keyword =
                    matches!(&token, Token::Word(word) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(keyword));
            }

            match (&mut option, &token) {
                (Some(parts), Token::Comma | Token::RParen) => {
                    self.add_option(&std::mem::take(parts));
                    option = option.filter(|_| token == Token::Comma);
                }
                (Some(parts), _) => {
                    parts.push((token, written));
                    continue;
                }
                (None, Token::LParen) if was_after_keyword => option = Some(Vec::new()),
                (None, _) => {}
            }

            self.sql.push_str(written);
        }
    }

    /// Adds `key = value`.
    fn add_option(&mut self, parts: &[(Token, &str)]) {
        let written = |parts: &[(Token, &str)]| parts.iter().map(|(_, text)| *text).collect::<String>();
        let (key, value) =
            parts.split_at(parts.iter().position(|(token, _)| *token == Token::Eq).map_or(parts.len(), |at| at + 1));
        let words: Vec<&Token> =
            value.iter().map(|(token, _)| token).filter(|token| !matches!(token, Token::Whitespace(_))).collect();
        let name = written(key).replace(['\'', '"', '`', '='], "");
        self.sql += &written(key);

        match words[..] {
            [Token::Word(_), Token::SingleQuotedString(secret)] => {
                self.secrets.insert(secret.clone());
            }
            [_, ..] if is_secret(name.trim(), &written(value)) => {
                self.secrets.insert(WITHHELD.to_owned());
                self.sql += &format!(" SECRET '{WITHHELD}'");
                return;
            }
            _ => {}
        }

        self.sql += &written(value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_and_comments_are_left_out() {
        let variables = [("pw", "hunter2"), ("topic", "orders"), ("secret_salt", "hunter3"), ("unused", "hunter4")];
        let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let sql = "-- was hunter5
            CREATE TABLE t (k INT) WITH (topic = '${topic}', 'password' = '${pw}', properties.sasl.jaas.config = 'a, hunter6)',
              /* hunter7 */ 'url' = 'jdbc:postgresql://db/x?user=u&password=hunter8', 'a.url' = 'https://me:hunter9@host/',
              'b.basic-auth.credentials-source' = 'USER_INFO', 'username' = SECRET 'user');
            CREATE CATALOG c WITH ('type' = 'iceberg', 'credential' = 'me:hunter10', 'header.Authorization' = 'hunter11');
            SELECT * FROM t /*+ OPTIONS('token' = 'hunter12', 'topic' = 'hinted') */;
            WITH c AS (SELECT /*+ UID('é') */ md5('${secret_salt}'), 'it''s' FROM t) SELECT * FROM c";

        let redacted = redact(sql, &variables);
        assert!(!redacted.sql.contains("hunter"), "{}", redacted.sql);

        for kept in [
            "topic = 'orders'",
            "/*+ OPTIONS('token' = SECRET 'withheld', 'topic' = 'hinted') */",
            "'USER_INFO'",
            "SECRET 'user')",
            "/*+ UID('é') */ md5('${secret_salt}'), 'it''s' FROM t)",
        ] {
            assert!(redacted.sql.contains(kept), "{kept}: {}", redacted.sql);
        }

        assert_eq!(Vec::from_iter(redacted.secrets), ["user", WITHHELD]);
        assert_eq!(Vec::from_iter(redacted.variables), ["secret_salt"]);
    }
}
