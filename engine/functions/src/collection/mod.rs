//! Array functions.

pub(crate) mod array;
pub(crate) mod element;
