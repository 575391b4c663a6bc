//! Tells whether an edit of an include can matter to a job, without planning it.
//!
//! It errs on the side of a change: a declaration counts as used if its name appears anywhere in what is used, also in a string.

use std::collections::{BTreeMap, HashMap};

use tiderace_crds::include;

/// The kinds of objects that do nothing until a statement names them.
const DECLARED_KINDS: [&str; 4] = ["table", "view", "connection", "function"];

/// The tokens of each statement that a job may use, in their order. Comments and white space are left out.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct UsedStatements<'a>(Vec<Vec<&'a str>>);

impl<'a> UsedStatements<'a> {
    /// `None` if the text has something that the planner may read in another way. Settings can name tables too.
    pub fn of(joined: &'a str, config: &BTreeMap<String, String>) -> Option<Self> {
        let (includes, own_start) = include::split(joined);
        let mut included = Vec::new();
        for (_, range) in includes {
            let tokens = tokens(&joined[range])?;
            included.extend(tokens.split(|token| *token == ";").filter(|tokens| !tokens.is_empty()).map(<[&str]>::to_vec));
        }

        let mut unused = HashMap::<String, Vec<usize>>::new();
        let mut unread = Vec::from_iter(config.values().map(String::as_str).chain([&joined[own_start..]]));
        let mut is_used = vec![true; included.len()];
        for (index, statement) in included.iter().enumerate() {
            match declared_name(statement) {
                Some(name) => {
                    unused.entry(name).or_default().push(index);
                    is_used[index] = false;
                }
                None => unread.extend(statement),
            }
        }

        while let Some(text) = unread.pop() {
            for index in words(text).filter_map(|word| unused.remove(&word)).flatten() {
                is_used[index] = true;
                unread.extend(&included[index]);
            }
        }

        Some(Self(included.into_iter().zip(is_used).filter_map(|(statement, is_used)| is_used.then_some(statement)).collect()))
    }
}

/// The first word of the name that a statement declares, if it does nothing else.
fn declared_name(statement: &[&str]) -> Option<String> {
    let mut rest = statement;
    let mut skip = |words: &[&str]| {
        let is_next = rest.len() >= words.len() && words.iter().zip(rest).all(|(word, token)| token.eq_ignore_ascii_case(word));
        rest = &rest[if is_next { words.len() } else { 0 }..];
        is_next
    };

    skip(&["create"]).then_some(())?;
    skip(&["or", "replace"]);
    skip(&["temporary"]);
    let kind = DECLARED_KINDS.into_iter().find(|kind| skip(&[kind]))?;
    skip(&["if", "not", "exists"]);

    let (name, rest) = rest.split_first()?;
    let is_in_catalog = rest.first() == Some(&".");
    let is_written = kind == "table" && has_query(rest);
    words(name).next().filter(|_| !is_in_catalog && !is_written)
}

/// Whether there is an `AS` outside parentheses.
fn has_query(tokens: &[&str]) -> bool {
    let mut depth = 0;
    tokens.iter().any(|token| {
        depth += i32::from(*token == "(") - i32::from(*token == ")");
        depth <= 0 && token.eq_ignore_ascii_case("as")
    })
}

fn is_word_part(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

fn words(text: &str) -> impl Iterator<Item = String> {
    text.split(|character| !is_word_part(character)).filter(|word| !word.is_empty()).map(str::to_lowercase)
}

fn tokens(mut text: &str) -> Option<Vec<&str>> {
    let mut tokens = Vec::new();
    loop {
        text = text.trim_ascii_start();
        let Some(first) = text.chars().next() else { return Some(tokens) };
        let (token, rest) = text.split_at(token_length(text, first)?);
        let is_comment = token.starts_with("--") || (token.starts_with("/*") && !token.starts_with("/*+"));
        tokens.extend((!is_comment).then_some(token));
        text = rest;
    }
}

/// `None` for what has no end, and for what SQL dialects end in different places.
fn token_length(text: &str, first: char) -> Option<usize> {
    if text.starts_with("--") {
        return Some(text.find(['\n', '\r']).unwrap_or(text.len()));
    }
    if let Some(rest) = text.strip_prefix("/*") {
        return rest.find("*/").filter(|end| !rest[..*end].contains("/*")).map(|end| end + 4);
    }
    if let Some(rest) = text.strip_prefix("$$") {
        return rest.find("$$").map(|end| end + 4);
    }

    match first {
        '\'' | '"' | '`' => quoted_length(text, first),
        '$' => None,
        '(' | ')' | ',' | ';' | '.' => Some(1),
        _ if is_word_part(first) => Some(text.find(|next| !is_word_part(next)).unwrap_or(text.len())),
        // `<=` is not `< =`.
        '<' | '>' | '!' | '=' | '|' | ':' => Some(text.find(|next| !"<>!=|:".contains(next)).unwrap_or(text.len())),
        _ => Some(first.len_utf8()),
    }
}

/// A doubled quote is a part of the text.
fn quoted_length(text: &str, quote: char) -> Option<usize> {
    let mut length = 0;
    while text[length..].starts_with(quote) {
        length += text[length + 1..].find(quote)? + 2;
        if text[..length - 1].ends_with('\\') {
            return None;
        }
    }
    Some(length)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use tiderace_crds::v1alpha1::ConfigMapKey;

    use super::*;

    const SHARED: &str = "\
        CREATE CONNECTION Events WITH (type = 'kafka', servers = 'a:9092');
        CREATE CONNECTION spare WITH (type = 'kafka', servers = 'b:9092');
        CREATE TABLE orders (id BIGINT, twice AS id * 2) WITH ('connection' = 'events', note = 'it''s; -- 1');
        CREATE TABLE IF NOT EXISTS `page-views` (url STRING, short AS left(url, 5)) WITH (topic = 'views');
        CREATE TABLE rejected (line STRING) WITH (path = 'bad');
        CREATE VIEW large AS SELECT /*+ hint */ * FROM orders WHERE id <= 10;
        SET 'engine.tick' = '1s'";

    fn joined(shared: &str) -> String {
        let at = ConfigMapKey { name: "team".to_owned(), key: "a.sql".to_owned() };
        include::join([(&at, shared.to_owned())], "SELECT * FROM LARGE")
    }

    fn matters(from: &str, to: &str) -> bool {
        assert!(SHARED.contains(from), "{from}");
        let config = [("on_error".to_owned(), "dead_letter(rejected)".to_owned())].into();
        let [old, new] = [joined(SHARED), joined(&SHARED.replacen(from, to, 1))];
        UsedStatements::of(&new, &config) != Some(UsedStatements::of(&old, &config).unwrap())
    }

    #[test]
    fn comments_layout_and_declarations_that_nothing_names_do_not_matter() {
        for (from, to) in [
            ("CREATE TABLE orders (", "-- it's new\nCREATE /* a */ TABLE\n\torders ( "),
            ("b:9092", "c:9092"),
            ("url STRING", "url STRING, referrer STRING"),
            ("SET", "CREATE TEMPORARY VIEW more AS SELECT * FROM orders;; SET"),
            ("SET", "CREATE FUNCTION f() RETURNS INT AS $$ ; ' $$; SET"),
        ] {
            assert!(!matters(from, to), "{to}");
        }
    }

    #[test]
    fn what_the_job_names_what_acts_by_itself_and_what_is_unclear_matters() {
        for (from, to) in [
            ("a:9092", "c:9092"),
            ("-- 1", "-- 2"),
            ("'bad'", "'worse'"),
            ("<=", "< ="),
            ("hint", "other"),
            ("1s", "2s"),
            ("SET", "CREATE TABLE copied WITH (topic = 'c') AS SELECT 1; SET"),
            ("SET", "CREATE MATERIALIZED VIEW more AS SELECT 1; SET"),
            ("SET", "CREATE TABLE lake.db.more (a INT); SET"),
            ("SET", "CREATE OR REPLACE VIEW large AS SELECT 1; SET"),
            ("'views'", r"E'\''"),
            ("'views'", "'views"),
            ("SET", "/* /* */ */ SET"),
        ] {
            assert!(matters(from, to), "{to}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_comment_before_any_text_changes_nothing(text in "(CREATE TABLE |AS |[-a-c'\"`$/*;()\\\\ \né<]){0,30}") {
            let [plain, commented] = [joined(&text), joined(&format!("-- a comment\n{text}"))];
            prop_assert_eq!(UsedStatements::of(&plain, &BTreeMap::new()), UsedStatements::of(&commented, &BTreeMap::new()));
        }
    }
}
