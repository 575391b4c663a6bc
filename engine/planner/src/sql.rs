//! The SQL language: text in, typed statements out. Knows the syntax, not the catalog: names are not looked up here.

use std::collections::BTreeMap;

use crate::connect::Options;
pub use crate::legacy::syntax::{Partial, Script, Statement, StatementKind, parse, parse_partial, write_out_numbers};
pub use crate::normalize::numbers::write_out_numbers_of;
pub use crate::parse::dialect::TideraceDialect;
pub use crate::parse::keyword::closest as closest_name;
pub use crate::parse::tokens::{span_of, span_of_node};
pub use crate::parse::{SCRIPT_BYTES_MAX, interval, names, types, window};
#[doc(hidden)]
pub use crate::settings::text::options_hints;

/// The syntax tree of a job's statements.
pub mod ast {
    pub use crate::legacy::syntax::{Explain, Script, Statement, StatementKind};
    pub use crate::parse::ast::*;
}

/// The `WITH (…)` of each valid statement that has one.
#[doc(hidden)]
#[must_use]
pub fn statement_options(text: &str, variables: &BTreeMap<String, String>) -> Vec<Options> {
    let statements = crate::normalize::parse_partial(text, variables).script.statements;
    statements.into_iter().filter_map(|mut statement| statement.kind.options_mut().map(std::mem::take)).collect()
}
