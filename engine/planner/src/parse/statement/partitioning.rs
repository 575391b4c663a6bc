//! `PARTITIONED BY`. A list with transforms, such as `day(ts)`, is short for an option of the Iceberg connector.

use sqlparser::ast::Ident;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

use super::catalog::ICEBERG;
use crate::connect::Options;
use crate::error::{Code, Diagnostic, Span};
use crate::parse::script::{Parsed, next_span, span_since};

pub(crate) const OPTION: &str = "partitioning";

#[derive(Default)]
pub(super) struct Partitioning {
    /// Each name, with its arguments if it is a transform.
    fields: Vec<(Ident, Option<Vec<String>>)>,
    span: Option<Span>,
}

impl Partitioning {
    /// Starts at the opening parenthesis.
    pub fn parse(parser: &mut Parser<'_>) -> Parsed<Self> {
        let start = next_span(parser);
        parser.expect_token(&Token::LParen)?;
        let fields = parser.parse_comma_separated(|parser| Ok((parser.parse_identifier()?, arguments(parser)?)))?;
        parser.expect_token(&Token::RParen)?;
        Ok(Self { fields, span: span_since(parser, start) })
    }

    /// The table's partition columns and options.
    pub fn resolve(self, options: Options) -> Parsed<(Vec<Ident>, Options)> {
        if self.fields.iter().all(|(_, arguments)| arguments.is_none()) {
            return Ok((self.fields.into_iter().map(|(column, _)| column).collect(), options));
        }

        if options.iter().any(|(key, value)| key == "connector" && !value.eq_ignore_ascii_case(ICEBERG)) {
            return Err(Diagnostic::new(Code::UnsupportedSchema, "only Iceberg tables can be partitioned by a transform")
                .at(self.span)
                .hint("partition by a column, and compute its value in the INSERT")
                .into());
        }

        if options.contains(OPTION) {
            return Err(options.invalid(OPTION, "cannot be combined with PARTITIONED BY").into());
        }

        let texts = Vec::from_iter(self.fields.iter().map(|(name, arguments)| match arguments {
            Some(arguments) => format!("{}({})", name.value.to_ascii_lowercase(), arguments.join(", ")),
            None => name.to_string(),
        }));
        Ok((Vec::new(), options.overridden_by(&Options::new([(OPTION.to_owned(), texts.join(", "), self.span)]))))
    }
}

fn arguments(parser: &mut Parser<'_>) -> Result<Option<Vec<String>>, ParserError> {
    if !parser.consume_token(&Token::LParen) {
        return Ok(None);
    }

    let arguments = parser.parse_comma_separated(|parser| match parser.peek_token_ref().token {
        Token::Number(..) => Ok(parser.next_token().to_string()),
        _ => Ok(parser.parse_identifier()?.to_string()),
    })?;
    parser.expect_token(&Token::RParen)?;
    Ok(Some(arguments))
}
