//! Resolves and chooses the names of columns.

pub(crate) mod field_names;
pub(crate) mod letter_case;
pub(crate) mod star_names;
pub(crate) mod using;
mod wildcard;
