//! A client's SQL, as tokens. Nothing here builds a syntax tree: queries are parsed by the planner, on a large stack.

pub(crate) mod command;
mod empty_catalogs;
pub(crate) mod parser;
mod rewrite;
pub(crate) mod tokens;
