//! The definition of a job: a text that stays the same as long as its results do. Checkpoints are compared with it.

use std::collections::BTreeMap;

use sqlparser::tokenizer::{Token, Tokenizer};

use super::edition::Edition;
use crate::connect::Connectors;
use crate::parse::dialect::TideraceDialect;
use crate::settings::version::PlanVersion;

/// Settings that change how a job runs, not its results.
const RUNTIME_SETTINGS: &[&str] =
    &["engine.mode", "engine.tick", "engine.memory", "join.cross.max-rows", "state.", "checkpoint."];

/// The statements without comments, white space, and settings and options that don't affect results, followed by the values of
/// variables and other settings, the edition and the plan version.
///
/// Without a `version`, the setting `plan.version` stays in the text instead.
pub(crate) fn definition(
    connectors: &Connectors,
    edition: Edition,
    version: Option<PlanVersion>,
    sql: &str,
    variables: &BTreeMap<String, String>,
    config: &BTreeMap<String, String>,
) -> String {
    let is_omitted = |key: &str| is_of_running(key) || version.is_some() && key.eq_ignore_ascii_case(super::version::SETTING);
    let mut omitted = String::new();
    let text = statements(sql, connectors, &is_omitted, &mut omitted);
    // Outside of quotes a variable is several tokens.
    let dense = text.replace(' ', "");
    let is_unused = |reference: String| omitted.contains(&reference) && !dense.contains(&reference);
    let variables: BTreeMap<_, _> = variables.iter().filter(|(name, _)| !is_unused(format!("${{{name}}}"))).collect();
    let config: BTreeMap<_, _> = config.iter().filter(|(key, _)| !is_omitted(key)).collect();
    let mut definition = format!("{text}\n{variables:?}\n{config:?}");
    match edition {
        Edition::First => {}
        Edition::Second => definition += "\nedition 2",
    }
    if let Some(version) = version.filter(|version| *version > PlanVersion::FIRST) {
        definition += &format!("\nplan version {version}");
    }
    definition
}

fn is_of_running(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    RUNTIME_SETTINGS.iter().any(|of| key == *of || of.ends_with('.') && key.starts_with(of))
}

fn statements(sql: &str, connectors: &Connectors, is_omitted: &dyn Fn(&str) -> bool, omitted: &mut String) -> String {
    // SQL that can't be tokenized can't be planned either.
    let Ok(tokens) = Tokenizer::new(&TideraceDialect, sql).with_unescape(false).tokenize() else { return sql.to_owned() };
    let tokens: Vec<_> = tokens.into_iter().filter(|token| !matches!(token, Token::Whitespace(_) | Token::EOF)).collect();
    let mut text = String::new();
    for statement in tokens.split(|token| *token == Token::SemiColon) {
        if statement.is_empty() || sets(statement).is_some_and(|key| is_omitted(&key)) {
            continue;
        }
        for token in without_options_of_running(statement, connectors, omitted).as_deref().unwrap_or(statement) {
            text.push_str(&token.to_string());
            text.push(' ');
        }
        text.push_str(";\n");
    }
    text
}

/// A statement with `WITH ('connector' = …)`, without the options that change no result; their text is added to `omitted`.
fn without_options_of_running(statement: &[Token], connectors: &Connectors, omitted: &mut String) -> Option<Vec<Token>> {
    let opens = |pair: &[Token]| matches!(pair, [Token::Word(word), Token::LParen] if word.value.eq_ignore_ascii_case("WITH"));
    let start = statement.windows(2).position(opens)? + 2;
    let end = start + statement[start..].iter().position(|token| *token == Token::RParen)?;
    let options = statement[start..end].split(|token| *token == Token::Comma);
    let connector = options.clone().find_map(|option| unquoted(option).strip_prefix("connector=").map(str::to_owned))?;
    let changes_nothing =
        |option: &&[Token]| unquoted(option).split_once('=').is_some_and(|(key, _)| connectors.is_of_running(&connector, key));
    let (dropped, kept): (Vec<&[Token]>, Vec<&[Token]>) = options.partition(changes_nothing);
    omitted.extend(dropped.into_iter().map(unquoted));
    Some([&statement[..start], kept.join(&Token::Comma).as_slice(), &statement[end..]].concat())
}

fn unquoted(tokens: &[Token]) -> String {
    tokens.iter().map(ToString::to_string).collect::<String>().replace(['\'', '"', '`'], "")
}

/// The key that a statement sets.
fn sets(statement: &[Token]) -> Option<String> {
    let (Token::Word(first), rest) = statement.split_first()? else { return None };
    if !first.value.eq_ignore_ascii_case("SET") {
        return None;
    }
    rest.split(|token| *token == Token::Eq).next().map(unquoted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition_in(
        edition: Edition,
        sql: &str,
        variables: &BTreeMap<String, String>,
        config: &BTreeMap<String, String>,
    ) -> String {
        super::definition(&Connectors::default(), edition, Some(PlanVersion::FIRST), sql, variables, config)
    }

    fn definition(sql: &str, variables: &BTreeMap<String, String>, config: &BTreeMap<String, String>) -> String {
        definition_in(Edition::First, sql, variables, config)
    }

    fn of(sql: &str) -> String {
        definition(sql, &BTreeMap::new(), &BTreeMap::new())
    }

    #[test]
    fn how_it_is_written_and_how_it_runs_make_no_other_job() {
        let one = of("SET 'checkpoint.interval' = '1 s'; INSERT INTO o SELECT a FROM t WHERE b = 'x -- y'");
        let same = "-- changed\nset 'checkpoint.interval'='2 s';\n SET engine.tick = '5 ms'; INSERT  INTO o\n SELECT a /* b */ FROM t WHERE b='x -- y';";
        assert_eq!(one, of(same));
        for other in ["x  -- y", "X -- y"] {
            assert_ne!(one, of(&format!("INSERT INTO o SELECT a FROM t WHERE b = '{other}'")));
        }
        assert_ne!(of("SELECT 1"), of("SET 'on_error' = 'skip'; SELECT 1"));
        assert_ne!(of("SELECT 1"), of("SELECT '1'"));
        let config = |key: &str| definition("SELECT 1", &BTreeMap::new(), &BTreeMap::from([(key.to_owned(), "1".to_owned())]));
        assert_eq!(config("engine.memory"), of("SELECT 1"));
        let in_edition = |edition| definition_in(edition, "SELECT 1", &BTreeMap::new(), &BTreeMap::new());
        assert_eq!(in_edition(Edition::First), of("SELECT 1"), "checkpoints that say no edition");
        assert_ne!(in_edition(Edition::default()), of("SELECT 1"));
        assert_ne!(config("on_error"), of("SELECT 1"));
    }
}
