//! `CREATE FUNCTION name (parameters) RETURNS …`.

use sqlparser::ast::{DataType, Expr, Ident, ObjectName, ObjectNamePart};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::options;
use crate::connect::Options;
use crate::error::{Code, Diagnostic, Span};
use crate::parse::ast::Spanned;
use crate::parse::names;
use crate::parse::script::{Parsed, expect_word, next_span, span_since, take_word, take_words};

#[derive(Clone, Debug)]
pub(crate) struct FunctionDefinition {
    pub name: Ident,
    pub if_not_exists: bool,
    pub or_replace: bool,
    pub parameters: Vec<Typed>,
    /// `None` for a table function.
    pub result: Option<Typed>,
    /// The columns of `RETURNS TABLE`.
    pub columns: Vec<Typed>,
    pub clauses: Vec<Clause>,
    /// `WITH (…)`.
    pub options: Options,
    /// The expression after `RETURN`.
    pub body: Option<Spanned<Expr>>,
}

impl FunctionDefinition {
    pub(crate) fn clause(&self, kind: ClauseKind) -> Option<&Clause> {
        self.clauses.iter().find(|clause| clause.kind == kind)
    }

    pub(crate) fn text(&self, kind: ClauseKind) -> Option<&str> {
        self.clause(kind).map(|clause| clause.text.as_str())
    }
}

/// A parameter, the result, or a column of the result.
#[derive(Clone, Debug)]
pub(crate) struct Typed {
    pub name: Ident,
    pub data_type: DataType,
    pub span: Span,
}

#[derive(Clone, Debug)]
pub(crate) struct Clause {
    pub kind: ClauseKind,
    /// Empty if the clause is only keywords.
    pub text: String,
    pub span: Option<Span>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClauseKind {
    Language,
    Symbol,
    File,
    Immutable,
    Volatile,
    Strict,
}

impl ClauseKind {
    pub(crate) const ALL: [Self; 6] = [Self::Language, Self::Symbol, Self::File, Self::Immutable, Self::Volatile, Self::Strict];

    pub(crate) fn keywords(self) -> &'static str {
        match self {
            Self::Language => "LANGUAGE",
            Self::Symbol => "AS",
            Self::File => "USING FILE",
            Self::Immutable => "IMMUTABLE",
            Self::Volatile => "VOLATILE",
            Self::Strict => "STRICT",
        }
    }
}

/// Parses what follows the name in the statement at `span`.
pub(in crate::parse) fn parse(parser: &mut Parser<'_>, name: &ObjectName, span: Span) -> Parsed<FunctionDefinition> {
    let [ObjectNamePart::Identifier(name)] = &name.0[..] else {
        let error = Diagnostic::new(Code::Unsupported, "a function cannot belong to a catalog or a database");
        return Err(error.at(names::span(name)).hint(format!("name it {}", names::last(name))).into());
    };
    let has_no_parameters = parser.consume_tokens(&[Token::LParen, Token::RParen]);
    let parameters = if has_no_parameters { Vec::new() } else { typed_list(parser, "parameter", span)? };

    expect_word(parser, "RETURNS")?;
    let is_table = take_word(parser, "TABLE");
    let columns = if is_table { typed_list(parser, "column", span)? } else { Vec::new() };
    let result = if is_table { None } else { Some(typed(parser, Ident::new("result"), span)?) };

    let clauses = clauses(parser)?;
    let options = if take_word(parser, "WITH") { options::parse(parser)? } else { Options::default() };
    let body = if take_word(parser, "RETURN") { Some(body(parser, span)?) } else { None };

    let name = name.clone();
    Ok(FunctionDefinition { name, if_not_exists: false, or_replace: false, parameters, result, columns, clauses, options, body })
}

fn typed_list(parser: &mut Parser<'_>, what: &str, statement: Span) -> Parsed<Vec<Typed>> {
    parser.expect_token(&Token::LParen)?;
    let mut list = Vec::new();
    loop {
        if matches!(parser.peek_nth_token_ref(1).token, Token::Comma | Token::LParen | Token::RParen) {
            let error = Diagnostic::new(Code::Syntax, format!("a {what} needs a name and a type"));
            return Err(error.at(next_span(parser)).hint("write, for example, (amount BIGINT)").into());
        }

        let name = parser.parse_identifier()?;
        list.push(typed(parser, name, statement)?);
        if !parser.consume_token(&Token::Comma) {
            parser.expect_token(&Token::RParen)?;
            return Ok(list);
        }
    }
}

fn typed(parser: &mut Parser<'_>, name: Ident, statement: Span) -> Parsed<Typed> {
    let start = next_span(parser);
    let data_type = parser.parse_data_type()?;
    Ok(Typed { name, data_type, span: span_since(parser, start).unwrap_or(statement) })
}

fn body(parser: &mut Parser<'_>, statement: Span) -> Parsed<Spanned<Expr>> {
    let start = next_span(parser);
    let value = parser.parse_expr()?;
    Ok(Spanned { value, span: span_since(parser, start).unwrap_or(statement) })
}

/// They may come in any order.
fn clauses(parser: &mut Parser<'_>) -> Parsed<Vec<Clause>> {
    let mut found: Vec<Clause> = Vec::new();
    loop {
        let start = next_span(parser);
        let Some((kind, text)) = clause(parser)? else { return Ok(found) };
        if found.iter().any(|other| other.kind == kind) {
            let message = format!("{} is specified more than once", kind.keywords());
            return Err(Diagnostic::new(Code::Syntax, message).at(start).into());
        }
        found.push(Clause { kind, text, span: span_since(parser, start) });
    }
}

fn clause(parser: &mut Parser<'_>) -> Parsed<Option<(ClauseKind, String)>> {
    const FLAGS: [(ClauseKind, &[&str]); 4] = [
        (ClauseKind::Immutable, &["IMMUTABLE"]),
        (ClauseKind::Volatile, &["VOLATILE"]),
        (ClauseKind::Strict, &["STRICT"]),
        (ClauseKind::Strict, &["RETURNS", "NULL", "ON", "NULL", "INPUT"]),
    ];

    Ok(if take_word(parser, "LANGUAGE") {
        Some((ClauseKind::Language, parser.parse_identifier()?.value.to_ascii_lowercase()))
    } else if take_word(parser, "AS") {
        Some((ClauseKind::Symbol, string(parser)?))
    } else if take_word(parser, "USING") {
        expect_word(parser, "FILE")?;
        Some((ClauseKind::File, string(parser)?))
    } else {
        FLAGS.into_iter().find(|(_, words)| take_words(parser, words)).map(|(kind, _)| (kind, String::new()))
    })
}

fn string(parser: &mut Parser<'_>) -> Parsed<String> {
    let token = parser.next_token();
    match &token.token {
        Token::SingleQuotedString(text) => Ok(text.clone()),
        Token::DollarQuotedString(text) => Ok(text.value.clone()),
        _ => Ok(parser.expected("a string", token)?),
    }
}
