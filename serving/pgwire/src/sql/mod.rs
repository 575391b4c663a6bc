//! A client's SQL, as tokens. Nothing here builds a syntax tree: queries are parsed by the planner, on a large stack.

pub(crate) mod command;
pub(crate) mod parser;
pub(crate) mod question_marks;
pub(crate) mod tokens;
