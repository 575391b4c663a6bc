//! Rewrites of function calls and operators.

pub(crate) mod aggregate_forms;
pub(crate) mod dot_all;
pub(crate) mod format_date;
pub(crate) mod function_forms;
pub(crate) mod json;
pub(crate) mod json_paths;
mod postgres_forms;
pub(crate) mod postgres_types;
pub(crate) mod printf;
pub(crate) mod synonyms;
