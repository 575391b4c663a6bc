//! `CREATE INDEX`.

use sqlparser::ast::{Ident, ObjectName};
use sqlparser::parser::{IsOptional, Parser};

use crate::error::Span;
use crate::parse::script::{Parsed, expect_word, take_word, take_words};

#[derive(Clone, Debug)]
pub(crate) struct CreateIndex {
    pub name: Option<String>,
    pub if_not_exists: bool,
    pub view: ObjectName,
    pub columns: Vec<Ident>,
    pub span: Span,
}

/// Parses what follows `CREATE INDEX`.
pub(crate) fn parse(parser: &mut Parser<'_>, span: Span) -> Parsed<CreateIndex> {
    let if_not_exists = take_words(parser, &["IF", "NOT", "EXISTS"]);
    let mut name = None;
    if !take_word(parser, "ON") {
        name = Some(parser.parse_identifier()?.value);
        expect_word(parser, "ON")?;
    }

    let view = parser.parse_object_name(false)?;
    let columns = parser.parse_parenthesized_column_list(IsOptional::Mandatory, false)?;
    Ok(CreateIndex { name, if_not_exists, view, columns, span })
}
