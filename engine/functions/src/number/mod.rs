//! Numeric functions, casts and decimal arithmetic.

pub(crate) mod cast;
pub(crate) mod decimal;
pub(crate) mod decimal_math;
pub(crate) mod digits;
pub(crate) mod format;
pub(crate) mod sign;
