//! The `LIKE base (EXCLUDING ALL …)` clause of `CREATE TABLE`.

use sqlparser::ast::ObjectName;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use crate::error::{Code, Diagnostic};
use crate::parse::script::{Parsed, last_span, take_word};

pub(crate) const STRATEGIES: [(&str, Strategy); 3] =
    [("INCLUDING", Strategy::Include), ("EXCLUDING", Strategy::Exclude), ("OVERWRITING", Strategy::Overwrite)];
const OVERWRITABLE: [&str; 4] = ["GENERATED", "METADATA", "OPTIONS", "WATERMARKS"];
const OTHER_PARTS: [&str; 4] = ["ALL", "CONSTRAINTS", "DISTRIBUTION", "PARTITIONS"];

/// What happens to a part of the base table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Strategy {
    /// It is copied, and the new table must not define it too.
    Include,
    Exclude,
    /// It is copied unless the new table defines it.
    Overwrite,
}

#[derive(Clone, Debug)]
pub(crate) struct Like {
    pub base: ObjectName,
    /// Each with the part that it names, such as `ALL`.
    pub options: Vec<(Strategy, String)>,
}

impl Like {
    /// Flink's default is `INCLUDING ALL OVERWRITING OPTIONS`.
    pub(crate) fn strategy(&self, part: &str) -> Strategy {
        let given = |part: &str| self.options.iter().find(|(_, named)| named == part).map(|(strategy, _)| *strategy);
        let default = if part == "OPTIONS" { Strategy::Overwrite } else { Strategy::Include };
        given(part).or_else(|| given("ALL")).unwrap_or(default)
    }
}

/// Parses what follows `LIKE`.
pub(crate) fn parse(parser: &mut Parser<'_>) -> Parsed<Like> {
    let base = parser.parse_object_name(false)?;
    let options = if parser.consume_token(&Token::LParen) { options(parser)? } else { Vec::new() };
    Ok(Like { base, options })
}

fn options(parser: &mut Parser<'_>) -> Parsed<Vec<(Strategy, String)>> {
    let mut options: Vec<(Strategy, String)> = Vec::new();
    while !parser.consume_token(&Token::RParen) {
        let Some((_, strategy)) = STRATEGIES.into_iter().find(|(word, _)| take_word(parser, word)) else {
            return Ok(parser.expected_ref("INCLUDING, EXCLUDING, OVERWRITING or `)`", parser.peek_token_ref())?);
        };

        let parts = if strategy == Strategy::Overwrite { OVERWRITABLE.to_vec() } else { [OTHER_PARTS, OVERWRITABLE].concat() };
        let Some(part) = parts.iter().find(|part| take_word(parser, part)) else {
            return Ok(parser.expected_ref(&format!("one of {}", parts.join(", ")), parser.peek_token_ref())?);
        };
        if options.iter().any(|(_, named)| named == part) {
            return Err(Diagnostic::new(Code::Syntax, format!("LIKE names {part} twice")).at(last_span(parser)).into());
        }
        options.push((strategy, (*part).to_owned()));
        let _optional = parser.consume_token(&Token::Comma);
    }

    Ok(options)
}
