//! What earlier releases offered, converted to today's types. Nothing else in this crate uses it.

mod encoded;
pub(crate) mod plan;
pub(crate) mod syntax;
