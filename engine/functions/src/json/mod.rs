//! JSON functions.

pub(crate) mod clauses;
pub(crate) mod construct;
pub(crate) mod path;
pub(crate) mod query;
pub(crate) mod text;
mod value;
