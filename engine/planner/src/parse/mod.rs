//! Stage 1: text to syntax trees. Names are not looked up here.
//!
//! ```text
//! text ─ variables ─▶ text + offset map ─ tokens ─▶ each statement's tokens ─ script, statement ─▶ Statement
//! ```
//! CREATE TABLE, EMIT, SET and the like have rules of our own; queries, expressions and types are sqlparser's. Every position in
//! the tree encodes an offset in the user's text, which [`tokens::span_of`] decodes, so errors point at the right character even
//! after a `${…}` substitution.

pub(crate) mod ast;
pub(crate) mod dialect;
pub(crate) mod expressions;
pub mod interval;
pub(crate) mod keyword;
pub(crate) mod lookup_hint;
pub(crate) mod marker;
pub mod names;
pub(crate) mod options_hint;
pub(crate) mod pattern;
mod row_type;
pub(crate) mod script;
pub(crate) mod shorthand;
pub(crate) mod statement;
pub(crate) mod syntax_error;
pub(crate) mod table_mark;
pub(crate) mod time_join;
pub(crate) mod tokens;
pub mod types;
pub(crate) mod typography;
pub(crate) mod variables;
pub(crate) mod walk;
pub mod window;

/// The maximum length of a job's SQL, after substitution.
pub const SCRIPT_BYTES_MAX: usize = 16 * 1024 * 1024;
