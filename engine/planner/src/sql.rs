//! The SQL language: text in, typed statements out. Knows the syntax, not the catalog: names are not looked up here.

pub use crate::normalize::numbers::{write_out_numbers, write_out_numbers_of};
pub use crate::normalize::{parse, parse_partial};
pub use crate::parse::ast::{Script, Statement, StatementKind};
pub use crate::parse::dialect::TideraceDialect;
pub use crate::parse::keyword::closest as closest_name;
pub use crate::parse::script::Partial;
pub use crate::parse::tokens::{span_of, span_of_node};
pub use crate::parse::{SCRIPT_BYTES_MAX, ast, interval, names, types, window};
#[doc(hidden)]
pub use crate::settings::text::options_hints;
