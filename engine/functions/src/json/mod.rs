//! JSON functions.

pub(crate) mod construct;
pub(crate) mod path;
pub(crate) mod query;
