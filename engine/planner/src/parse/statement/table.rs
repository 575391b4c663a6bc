//! `CREATE TABLE`, `CREATE SOURCE`, `CREATE SINK`: columns, computed columns, metadata, key, watermark, options.

use sqlparser::ast::{BinaryOperator, Expr, Ident, ObjectName};
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::partitioning::Partitioning;
use super::{like, options, query};
use crate::connect::Options;
use crate::error::{Code, Diagnostic, Span};
use crate::parse::ast::{ColumnDef, ColumnKind, CreateSink, CreateTable, StatementKind, TableRole, Watermark};
use crate::parse::keyword::is_word;
use crate::parse::script::{Parsed, expect_word, next_span, span_since, take_word, take_words};

/// The maximum number of columns that a table may have.
pub const COLUMNS_MAX: usize = 4096;

/// The words between CREATE and the table's name.
pub(crate) struct Head {
    pub role: TableRole,
    pub or_replace: bool,
    pub span: Span,
}

/// The parenthesized part of a table definition.
#[derive(Default)]
struct Body {
    columns: Vec<ColumnDef>,
    primary_key: Vec<Ident>,
    watermark: Option<Watermark>,
}

/// Parses the statement, starting at the table's name.
pub(crate) fn parse(parser: &mut Parser<'_>, head: &Head) -> Parsed<StatementKind> {
    let if_not_exists = parser.parse_keywords(&[Keyword::IF, Keyword::NOT, Keyword::EXISTS]);
    let name = parser.parse_object_name(false)?;
    let mut body = Body::default();
    if parser.consume_token(&Token::LParen) {
        elements(parser, &mut body, &name)?;
    }

    let mut comment = None;
    let mut partitioning = Partitioning::default();
    let mut with: Option<Options> = None;
    let mut like = None;
    let mut from = None;
    let mut connection = None;

    loop {
        let start = next_span(parser);
        if take_word(parser, "COMMENT") {
            comment = Some(parser.parse_literal_string()?);
        } else if take_words(parser, &["PARTITIONED", "BY"]) {
            partitioning = Partitioning::parse(parser)?;
        } else if with.is_none()
            && is_word(&parser.peek_token_ref().token, "WITH")
            && parser.peek_nth_token_ref(1).token == Token::LParen
        {
            parser.advance_token();
            with = Some(options::parse(parser)?);
        } else if connection.is_none()
            && let Some(named) = options::using_connection(parser)?
        {
            connection = Some(named);
        } else if head.role == TableRole::Sink && from.is_none() && take_word(parser, "FROM") {
            from = Some(query::select_all(parser.parse_object_name(false)?));
        } else if head.role != TableRole::Source && from.is_none() && take_word(parser, "AS") {
            from = Some(query::parse(parser)?);
            break;
        } else if from.is_none() && take_word(parser, "LIKE") {
            like = Some(like::parse(parser)?);
            break;
        } else if take_word(parser, "DISTRIBUTED") {
            return Err(Diagnostic::new(Code::Unsupported, "DISTRIBUTED BY is not supported").at(start).into());
        } else {
            break;
        }
    }

    let (partitioned_by, options) = partitioning.resolve(options::with_connection(with.unwrap_or_default(), connection)?)?;
    let span = head.span;
    if let Some(query) = from {
        if let Some(column) = body.columns.first() {
            return Err(Diagnostic::new(Code::Syntax, format!("{name} cannot have both a column list and a query"))
                .at(column.span)
                .hint("remove the column list; rename columns with AS in the query")
                .into());
        }

        if let Some(watermark) = body.watermark {
            return Err(Diagnostic::new(Code::Syntax, "a sink cannot have a watermark").at(watermark.span).into());
        }

        let Head { or_replace, .. } = *head;
        return Ok(StatementKind::CreateSink(CreateSink {
            name,
            if_not_exists,
            or_replace,
            primary_key: body.primary_key,
            partitioned_by,
            options,
            query,
            span,
        }));
    }
    if body.columns.is_empty() && like.is_none() {
        let hint = match head.role {
            TableRole::Sink => "add a column list, FROM name, or AS SELECT …",
            _ => "list its columns in parentheses: (name type, …)",
        };
        return Err(Diagnostic::new(Code::Syntax, format!("{name} has no columns")).at(next_span(parser)).hint(hint).into());
    }

    let create = CreateTable {
        name,
        role: head.role,
        if_not_exists,
        or_replace: head.or_replace,
        columns: body.columns,
        primary_key: body.primary_key,
        watermark: body.watermark,
        partitioned_by,
        comment,
        options,
        span,
    };
    Ok(match like {
        Some(like) => StatementKind::CreateTableLike(create, like),
        None => StatementKind::CreateTable(create),
    })
}

/// Everything up to the closing parenthesis.
fn elements(parser: &mut Parser<'_>, body: &mut Body, table: &ObjectName) -> Parsed<()> {
    loop {
        let start = next_span(parser);
        let is_watermark =
            is_word(&parser.peek_token_ref().token, "WATERMARK") && is_word(&parser.peek_nth_token_ref(1).token, "FOR");
        let is_constraint =
            is_word(&parser.peek_token_ref().token, "CONSTRAINT") && matches!(parser.peek_nth_token_ref(1).token, Token::Word(_));
        let is_key = is_word(&parser.peek_token_ref().token, "PRIMARY") && is_word(&parser.peek_nth_token_ref(1).token, "KEY");
        if is_watermark {
            take_words(parser, &["WATERMARK", "FOR"]);
            let column = parser.parse_identifier()?;
            expect_word(parser, "AS")?;
            let expr = parser.parse_expr()?;
            let span = span_since(parser, start).unwrap_or(Span { start: 0, end: 0 });
            set_watermark(body, Watermark { column, expr, span }, table)?;
        } else if is_constraint || is_key {
            if is_constraint {
                parser.advance_token();
                parser.parse_identifier()?;
            }
            constraint(parser, body, table, start)?;
        } else {
            let column = column(parser, body, table)?;
            body.columns.push(column);
            if body.columns.len() > COLUMNS_MAX {
                return Err(Diagnostic::new(Code::Syntax, format!("table {table} has more than {COLUMNS_MAX} columns"))
                    .at(start)
                    .into());
            }
        }

        if parser.consume_token(&Token::RParen) {
            return Ok(());
        }

        if !parser.consume_token(&Token::Comma) {
            parser.expected_ref::<()>("`,` or `)`", parser.peek_token_ref())?;
        }

        // Allow a trailing comma, which is a common slip and unambiguous.
        if parser.consume_token(&Token::RParen) {
            return Ok(());
        }
    }
}

fn constraint(parser: &mut Parser<'_>, body: &mut Body, table: &ObjectName, start: Option<Span>) -> Parsed<()> {
    if !take_words(parser, &["PRIMARY", "KEY"]) {
        return Err(Diagnostic::new(Code::Unsupported, format!("table {table} has an unsupported constraint"))
            .at(next_span(parser))
            .hint("only PRIMARY KEY (…) NOT ENFORCED is supported")
            .into());
    }

    let key = parser.parse_parenthesized_column_list(sqlparser::parser::IsOptional::Mandatory, false)?;
    enforcement(parser)?;
    set_key(body, key, table, span_since(parser, start))
}

/// `NOT ENFORCED`; PostgreSQL's bare PRIMARY KEY means the same here, where no key can be enforced on a stream.
fn enforcement(parser: &mut Parser<'_>) -> Parsed<()> {
    let start = next_span(parser);
    if take_words(parser, &["NOT", "ENFORCED"]) {
        return Ok(());
    }

    if take_word(parser, "ENFORCED") {
        return Err(Diagnostic::new(Code::Unsupported, "ENFORCED primary keys are not supported")
            .at(start)
            .hint("write NOT ENFORCED")
            .into());
    }

    Ok(())
}

fn set_watermark(body: &mut Body, watermark: Watermark, table: &ObjectName) -> Parsed<()> {
    if body.watermark.is_some() {
        return Err(Diagnostic::new(Code::Syntax, format!("table {table} has more than one watermark"))
            .at(watermark.span)
            .hint("a table has one time column; combine several with LEAST(…)")
            .into());
    }
    body.watermark = Some(watermark);
    Ok(())
}

fn set_key(body: &mut Body, key: Vec<Ident>, table: &ObjectName, span: Option<Span>) -> Parsed<()> {
    if !body.primary_key.is_empty() {
        return Err(Diagnostic::new(Code::Syntax, format!("table {table} has more than one primary key"))
            .at(span)
            .hint("for a composite key, write PRIMARY KEY (a, b) NOT ENFORCED")
            .into());
    }
    body.primary_key = key;
    Ok(())
}

fn column(parser: &mut Parser<'_>, body: &mut Body, table: &ObjectName) -> Parsed<ColumnDef> {
    let start = next_span(parser);
    let name = parser.parse_identifier()?;
    let mut comment = None;
    let kind = if take_word(parser, "AS") {
        let expr = parser.parse_expr()?;
        if take_word(parser, "COMMENT") {
            comment = Some(parser.parse_literal_string()?);
        }
        ColumnKind::Computed(expr)
    } else {
        let data_type = parser.parse_data_type()?;
        let mut not_null = false;
        let mut metadata: Option<(String, bool)> = None;
        let mut computed = None;
        loop {
            let at = next_span(parser);
            if take_words(parser, &["NOT", "NULL"]) {
                not_null = true;
            } else if take_word(parser, "NULL") {
                not_null = false;
            } else if take_words(parser, &["PRIMARY", "KEY"]) {
                enforcement(parser)?;
                set_key(body, vec![name.clone()], table, span_since(parser, at))?;
            } else if take_word(parser, "LATENESS") {
                let left = Box::new(Expr::Identifier(name.clone()));
                let right = Box::new(parser.parse_prefix()?);
                let expr = Expr::BinaryOp { left, op: BinaryOperator::Minus, right };
                let span = span_since(parser, at).unwrap_or(Span { start: 0, end: 0 });
                set_watermark(body, Watermark { column: name.clone(), expr, span }, table)?;
            } else if take_word(parser, "METADATA") {
                let key = if take_word(parser, "FROM") { parser.parse_literal_string()? } else { name.value.clone() };
                metadata = Some((key, take_word(parser, "VIRTUAL")));
            } else if take_word(parser, "COMMENT") {
                comment = Some(parser.parse_literal_string()?);
            } else if take_words(parser, &["GENERATED", "ALWAYS", "AS"]) {
                parser.expect_token(&Token::LParen)?;
                computed = Some(Expr::Cast {
                    kind: sqlparser::ast::CastKind::Cast,
                    expr: Box::new(parser.parse_expr()?),
                    data_type: data_type.clone(),
                    array: false,
                    format: None,
                });

                parser.expect_token(&Token::RParen)?;
                if !take_word(parser, "STORED") {
                    take_word(parser, "VIRTUAL");
                }
            } else if matches!(parser.peek_token_ref().token, Token::Comma | Token::RParen | Token::EOF) {
                break;
            } else if ["DEFAULT", "UNIQUE", "CHECK", "REFERENCES", "COLLATE", "CONSTRAINT"]
                .iter()
                .any(|word| is_word(&parser.peek_token_ref().token, word))
            {
                let word = parser.peek_token();
                return Err(Diagnostic::new(Code::Unsupported, format!("column {name} of {table}: {word} is not supported"))
                    .at(at)
                    .hint("supported: NOT NULL, PRIMARY KEY NOT ENFORCED, METADATA FROM '…', COMMENT '…', and name AS expression")
                    .into());
            } else {
                parser.expected_ref::<()>("a column option, `,` or `)`", parser.peek_token_ref())?;
            }
        }

        match (computed, metadata) {
            (Some(_), Some(_)) => {
                return Err(Diagnostic::new(
                    Code::Syntax,
                    format!("column {name} of {table} cannot be both computed and metadata"),
                )
                .at(start)
                .into());
            }
            (Some(expr), None) => ColumnKind::Computed(expr),
            (None, Some((key, is_virtual))) => ColumnKind::Metadata { data_type, not_null, key, is_virtual },
            (None, None) => ColumnKind::Physical { data_type, not_null },
        }
    };

    let span = span_since(parser, start).unwrap_or(Span { start: 0, end: 0 });
    Ok(ColumnDef { name, kind, comment, span })
}
