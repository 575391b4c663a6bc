//! The clauses of JSON_VALUE, JSON_QUERY and JSON_EXISTS that sqlparser doesn't know: wrappers, ON EMPTY and ON ERROR.

use sqlparser::ast::{DataType, Expr, Function, FunctionArgumentClause, FunctionArguments, JsonReturningClause, Value};
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

use super::calls::{call, string};
use crate::functions::json_options::{CONDITIONAL_WRAPPER, ERROR_ON_EMPTY, ERROR_ON_ERROR, ONLY_ARRAYS, WRAPPER};
use crate::parse::keyword::is_word;

const VALUE: &str = "json_value";
const QUERY: &str = "json_query";
const EXISTS: &str = "json_exists";

/// Parses a call with such clauses into `name_with(json, path, options, on_empty, on_error [RETURNING type])`.
pub(in crate::parse) fn call_with_clauses(parser: &mut Parser<'_>) -> Option<Result<Expr, ParserError>> {
    let name = [VALUE, QUERY, EXISTS].into_iter().find(|name| is_word(&parser.peek_token_ref().token, name))?;
    (parser.peek_nth_token_ref(1).token == Token::LParen && has_clauses(parser, name)).then(|| parse(parser, name))
}

fn has_clauses(parser: &Parser<'_>, name: &str) -> bool {
    let mut depth = 0;
    let mut previous = &Token::EOF;
    for token in (parser.index()..).map(|index| &parser.token_at(index).token) {
        let is_any = |token, words: &[&str]| words.iter().any(|word| is_word(token, word));
        match token {
            Token::Whitespace(_) => continue,
            Token::LParen => depth += 1,
            Token::RParen if depth > 1 => depth -= 1,
            Token::RParen | Token::EOF => break,
            _ if depth != 1 || matches!(previous, Token::LParen | Token::Comma | Token::Period) => {}
            _ if is_word(previous, "ON") && is_any(token, &["EMPTY", "ERROR"]) => return true,
            _ if name == QUERY && is_any(token, &["WITH", "WITHOUT", "RETURNING"]) => return true,
            _ => {}
        }

        previous = token;
    }

    false
}

/// Consumes these words if all of them come next.
pub(in crate::parse) fn accept(parser: &mut Parser<'_>, words: &str) -> bool {
    let is_next = words.split(' ').enumerate().all(|(at, word)| is_word(&parser.peek_nth_token_ref(at).token, word));
    if is_next {
        for _ in words.split(' ') {
            parser.advance_token();
        }
    }
    is_next
}

fn parse(parser: &mut Parser<'_>, name: &str) -> Result<Expr, ParserError> {
    let span = parser.next_token().span;
    parser.expect_token(&Token::LParen)?;
    let json = parser.parse_expr()?;
    parser.expect_token(&Token::Comma)?;

    let path = parser.parse_expr()?;
    let returning = (name != EXISTS && accept(parser, "RETURNING")).then(|| parser.parse_data_type()).transpose()?;
    let mut options = Vec::from_iter(if name == QUERY { wrapper(parser)? } else { None });
    options.extend(matches!(returning, Some(DataType::Array(_))).then_some(ONLY_ARRAYS));

    let mut results = [None, None];
    while !parser.consume_token(&Token::RParen) {
        let result = behavior(parser, name)?;
        let at = match &results {
            [None, _] if name != EXISTS && accept(parser, "ON EMPTY") => 0,
            [_, None] if accept(parser, "ON ERROR") => 1,
            _ => return parser.expected("ON EMPTY or ON ERROR, once each", parser.peek_token()),
        };
        options.extend(result.is_none().then_some([ERROR_ON_EMPTY, ERROR_ON_ERROR][at]));
        results[at] = result.or_else(|| Some(Expr::value(Value::Null)));
    }

    let default = if name == EXISTS { string("false") } else { Expr::value(Value::Null) };
    let [on_empty, on_error] = results.map(|result| result.unwrap_or_else(|| default.clone()));
    let mut parsed = call(&format!("{name}_with"), span, vec![json, path, string(&options.join(",")), on_empty, on_error]);
    if let Expr::Function(Function { args: FunctionArguments::List(list), .. }) = &mut parsed {
        list.clauses
            .extend(returning.map(|data_type| FunctionArgumentClause::JsonReturningClause(JsonReturningClause { data_type })));
    }

    Ok(parsed)
}

fn wrapper(parser: &mut Parser<'_>) -> Result<Option<&'static str>, ParserError> {
    let forms = [
        ("WITHOUT", None),
        ("WITH CONDITIONAL", Some(CONDITIONAL_WRAPPER)),
        ("WITH UNCONDITIONAL", Some(WRAPPER)),
        ("WITH", Some(WRAPPER)),
    ];

    let Some((_, option)) = forms.into_iter().find(|(words, _)| accept(parser, words)) else { return Ok(None) };
    if accept(parser, "ARRAY WRAPPER") || accept(parser, "WRAPPER") {
        Ok(option)
    } else {
        parser.expected("WRAPPER", parser.peek_token())
    }
}

/// The result before ON EMPTY or ON ERROR; `None` for ERROR.
fn behavior(parser: &mut Parser<'_>, name: &str) -> Result<Option<Expr>, ParserError> {
    Ok(Some(match name {
        _ if accept(parser, "ERROR") => return Ok(None),
        _ if accept(parser, if name == EXISTS { "UNKNOWN" } else { "NULL" }) => Expr::value(Value::Null),
        VALUE if accept(parser, "DEFAULT") => parser.parse_expr()?,
        VALUE => return parser.expected("NULL, ERROR or DEFAULT", parser.peek_token()),
        QUERY if accept(parser, "EMPTY ARRAY") => string("[]"),
        QUERY if accept(parser, "EMPTY OBJECT") => string("{}"),
        QUERY => return parser.expected("NULL, ERROR, EMPTY ARRAY or EMPTY OBJECT", parser.peek_token()),
        _ if accept(parser, "TRUE") => string("true"),
        _ if accept(parser, "FALSE") => string("false"),
        _ => return parser.expected("TRUE, FALSE, UNKNOWN or ERROR", parser.peek_token()),
    }))
}
