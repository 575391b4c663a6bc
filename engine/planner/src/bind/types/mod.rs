//! Coercion, and expressions whose meaning depends on their types.

pub(crate) mod by_type;
pub(crate) mod coercion;
pub(crate) mod json_columns;
pub(crate) mod long_numbers;
pub(crate) mod text_literals;
mod text_to_array;
