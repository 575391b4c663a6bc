//! Stage 2: rewrites syntax trees so that later stages see one form of each construct, and rejects clauses that would be
//! ignored. [`rewrite`] lists the rewrites in their order. The functions here parse and normalize a script.

pub(crate) mod any_element;
mod any_pattern;
pub(crate) mod array_query;
pub(crate) mod balance;
pub(crate) mod cast_names;
pub(crate) mod clauses;
pub(crate) mod expression_names;
pub(crate) mod flink;
pub(crate) mod functions;
pub(crate) mod hints;
pub(crate) mod join_order;
pub(crate) mod numbers;
pub(crate) mod rewrite;
pub(crate) mod row_values;
pub(crate) mod size;
pub(crate) mod standard_forms;
pub(crate) mod state_ttl;
#[cfg(test)]
mod tests;
pub(crate) mod unique_names;
pub(crate) mod unsupported;
mod whole_rows;

use std::collections::BTreeMap;

use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{TokenWithSpan, Tokenizer};

use crate::error::{Code, Diagnostic, Diagnostics, Result, Span};
use crate::parse::ast::{Script, Statement};
use crate::parse::dialect::TideraceDialect;
use crate::parse::script::{self, Partial};
use crate::parse::variables::Substituted;

/// Like [`parse`], but also returns the valid statements, so that the caller can check them for further errors.
pub(crate) fn parse_partial(text: &str, variables: &BTreeMap<String, String>) -> Partial {
    script::parse_up_to(text, variables, script::SHALLOW_MAX, false, rewrite::statement)
}

/// As [`parse_partial`], for a thread with a deep stack: functions, CASE and subqueries may be nested more deeply.
pub(crate) fn parse_nested(text: &str, variables: &BTreeMap<String, String>) -> Partial {
    script::parse_up_to(text, variables, script::NESTING_MAX, false, rewrite::statement)
}

/// Parses all statements of a job. `${name}` is replaced by `variables[name]` first.
///
/// Returns either all statements or all errors found. After an invalid statement, parsing resumes at the next `;`.
pub(crate) fn parse(text: &str, variables: &BTreeMap<String, String>) -> Result<Script, Diagnostics> {
    parse_partial(text, variables).into_result()
}

/// As [`parse`], with the short forms of batch queries.
pub(crate) fn parse_batch(text: &str, nesting: usize) -> Result<Script, Diagnostics> {
    script::parse_up_to(text, &BTreeMap::new(), nesting, true, rewrite::statement).into_result()
}

/// Parses generated statements that stand in for the user's text at `place`. They have no variables.
pub(crate) fn parse_generated(text: String, place: Span) -> Result<Vec<Statement>> {
    let text = Substituted::generated(text, place);
    let parsed = script::parse_substituted(text, Vec::new(), script::SHALLOW_MAX, false, rewrite::statement);
    parsed.errors.into_iter().next().map_or(Ok(parsed.script.statements), Err)
}

/// Parses a generated expression that stands in for the user's text at `place`.
pub(crate) fn expression_at(text: &str, place: sqlparser::tokenizer::Span) -> Result<sqlparser::ast::Expr> {
    let internal = |error: ParserError| Diagnostic::new(Code::Internal, format!("{error}: {text}"));
    let tokens = Tokenizer::new(&TideraceDialect, text).tokenize().map_err(|error| internal(error.into()))?;
    let tokens = tokens.into_iter().map(|token| TokenWithSpan::new(token, place)).collect();
    let mut expr = Parser::new(&TideraceDialect).with_tokens_with_locations(tokens).parse_expr().map_err(internal)?;
    let mut errors = Vec::new();
    rewrite::node(&mut expr, false, &mut errors);
    errors.into_iter().next().map_or(Ok(expr), Err)
}
