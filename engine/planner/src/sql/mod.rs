//! The SQL language: text in, typed statements out. Knows the syntax, not the catalog: names are not looked up here.
//!
//! ```text
//! text ─ text: ${name} ─▶ text + offset map ─ tokens ─▶ statements' tokens ─ parser ─▶ Statement
//!                                             places are offsets                │ own rules: CREATE TABLE, EMIT, SET, …
//!                                             in the user's text                │ sqlparser: queries, expressions, types
//!                                                                               ▼
//!                                        rewrite: group windows ─▶ window table functions, INTERVAL literals ─▶ one form
//! ```
//! Every position in the syntax tree, including sqlparser's own nodes, encodes an offset in the user's text, which [`span_of`]
//! decodes without a side table. Planner errors therefore point at the right character even after a `${…}` substitution.

mod array_query;
pub mod ast;
pub(crate) mod balance;
mod dialect;
mod distinct_on;
mod emit;
mod fetch;
mod format_date;
pub(crate) mod group_window;
mod grouping;
mod hints;
mod ignored;
pub mod interval;
mod keyword;
pub(crate) mod lookup_hint;
mod named_window;
pub mod names;
mod number;
mod options;
mod parser;
pub(crate) mod query;
mod rewrite;
mod row_values;
pub(crate) mod shorthand;
mod spelling;
pub(crate) mod state_ttl;
mod statement;
mod syntax_error;
mod table;
mod text;
pub(crate) mod time_join;
mod tokens;
pub mod types;
mod typography;
pub(crate) mod unique_names;
pub(crate) mod unnest;
pub(crate) mod walk;
pub mod window;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use ast::{Script, Statement, StatementKind};
pub use dialect::TideraceDialect;
pub use keyword::closest as closest_name;
pub use number::{write_out_numbers, write_out_numbers_of};
pub use parser::Partial;
pub(crate) use parser::{expression_at, parse_questions};
pub use tokens::{span_of, span_of_node};

use crate::error::Diagnostics;

/// The maximum length of a job's SQL, after substitution.
pub const SCRIPT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Like [`parse`], but also returns the valid statements, so that the caller can check them for further errors.
pub fn parse_partial(text: &str, variables: &BTreeMap<String, String>) -> Partial {
    parser::parse_recovering(text, variables)
}

/// As [`parse_partial`], for a thread with a deep stack: functions, CASE and subqueries may be nested more deeply.
pub(crate) fn parse_nested(text: &str, variables: &BTreeMap<String, String>) -> Partial {
    parser::parse_nested(text, variables)
}

/// Parses all statements of a job. `${name}` is replaced by `variables[name]` first.
///
/// Returns either all statements or all errors found. After an invalid statement, parsing resumes at the next `;`.
pub fn parse(text: &str, variables: &BTreeMap<String, String>) -> Result<Script, Diagnostics> {
    parser::parse_script(text, variables)
}
