//! `CREATE CATALOG`, `CREATE CONNECTION`, `CREATE DATABASE`, `USE CATALOG` and `USE`.

use sqlparser::ast::{Ident, ObjectNamePart};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::options;
use crate::connect::Options;
use crate::error::Result;
use crate::parse::options_hint;
use crate::parse::script::{Parsed, expect_word, take_word, take_words};

/// The type of an Iceberg catalog, and the connector of its tables.
pub(crate) const ICEBERG: &str = "iceberg";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    CreateCatalog,
    CreateConnection,
    CreateDatabase,
    UseCatalog,
    UseDatabase,
}

/// The first words of each statement. All connections last as long as the job, so `TEMPORARY` is redundant.
const STARTS: [(&[&str], Action); 7] = [
    (&["CREATE", "CATALOG"], Action::CreateCatalog),
    (&["CREATE", "CONNECTION"], Action::CreateConnection),
    (&["CREATE", "TEMPORARY", "CONNECTION"], Action::CreateConnection),
    (&["CREATE", "TEMPORARY", "SYSTEM", "CONNECTION"], Action::CreateConnection),
    (&["CREATE", "DATABASE"], Action::CreateDatabase),
    (&["USE", "CATALOG"], Action::UseCatalog),
    (&["USE"], Action::UseDatabase),
];

#[derive(Clone, Debug)]
pub(crate) struct CatalogStatement {
    pub action: Action,
    pub name: Vec<Ident>,
    pub if_not_exists: bool,
    pub comment: Option<String>,
    pub options: Options,
    pub copy: Option<Box<CopyClause>>,
}

/// `AS DATABASE source INCLUDING … [EXCLUDING …]… [hint]`.
#[derive(Clone, Debug)]
pub(crate) struct CopyClause {
    pub source: Vec<Ident>,
    /// `None` for `ALL TABLES`.
    pub included: Option<Ident>,
    pub excluded: Option<Ident>,
    pub excluded_columns: Vec<Ident>,
    /// The token of the `OPTIONS` hint.
    pub hint: Option<Ident>,
}

impl CopyClause {
    /// The options for the sources.
    pub(crate) fn hint(&self) -> Result<Options> {
        self.hint.as_ref().map(options_hint::of_marker).transpose().map(Option::unwrap_or_default)
    }
}

/// Parses one of these statements; consumes nothing if it is another.
pub(crate) fn parse(parser: &mut Parser<'_>) -> Parsed<Option<CatalogStatement>> {
    let Some((_, action)) = STARTS.into_iter().find(|(words, _)| take_words(parser, words)) else {
        return Ok(None);
    };

    let creates = matches!(action, Action::CreateCatalog | Action::CreateConnection | Action::CreateDatabase);
    let if_not_exists = creates && take_words(parser, &["IF", "NOT", "EXISTS"]);
    let name = qualified_name(parser)?;
    let comment = if creates && take_word(parser, "COMMENT") { Some(parser.parse_literal_string()?) } else { None };

    let connection = if action == Action::CreateCatalog { options::using_connection(parser)? } else { None };
    let options = if creates && take_word(parser, "WITH") { options::parse(parser)? } else { Options::default() };
    let options = options::with_connection(options, connection)?;

    let is_copy = action == Action::CreateDatabase && take_word(parser, "AS");
    let copy = if is_copy { Some(Box::new(copy_clause(parser)?)) } else { None };
    Ok(Some(CatalogStatement { action, name, if_not_exists, comment, options, copy }))
}

fn qualified_name(parser: &mut Parser<'_>) -> Parsed<Vec<Ident>> {
    Ok(parser.parse_object_name(false)?.0.iter().filter_map(ObjectNamePart::as_ident).cloned().collect())
}

fn copy_clause(parser: &mut Parser<'_>) -> Parsed<CopyClause> {
    expect_word(parser, "DATABASE")?;
    let source = qualified_name(parser)?;

    expect_word(parser, "INCLUDING")?;
    let mut included = None;
    if !take_words(parser, &["ALL", "TABLES"]) {
        expect_word(parser, "TABLE")?;
        included = Some(pattern(parser)?);
    }

    let mut excluded = None;
    let mut excluded_columns = Vec::new();
    while take_word(parser, "EXCLUDING") {
        if take_word(parser, "COLUMN") {
            excluded_columns.push(pattern(parser)?);
        } else if excluded.is_none() && take_word(parser, "TABLE") {
            excluded = Some(pattern(parser)?);
        } else {
            let expected = if excluded.is_none() { "TABLE or COLUMN" } else { "COLUMN" };
            return Ok(parser.expected_ref(expected, parser.peek_token_ref())?);
        }
    }
    Ok(CopyClause { source, included, excluded, excluded_columns, hint: options_hint::take_marker(parser) })
}

fn pattern(parser: &mut Parser<'_>) -> Parsed<Ident> {
    let next = parser.next_token();
    match next.token {
        Token::SingleQuotedString(text) => Ok(Ident::with_quote_and_span('\'', next.span, text)),
        _ => Ok(parser.expected("a regular expression in single quotes", next)?),
    }
}
