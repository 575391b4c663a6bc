//! Arrow values in PostgreSQL's text and binary formats.

pub(crate) mod client_text;
mod encode;
mod numeric;
pub(crate) mod parameters;
pub(crate) mod rows;
mod time;
pub(crate) mod types;

pub(crate) use encode::Style;
