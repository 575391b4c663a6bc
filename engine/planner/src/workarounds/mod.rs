//! Workarounds for faults of DataFusion and Arrow, one in each file.
//!
//! Each file has a test that shows the fault in plain DataFusion. When an upgrade makes that test fail, remove the workaround.

pub(crate) mod checked_negative;
pub(crate) mod conditions;
pub(crate) mod constant_overflow;
pub(crate) mod decimal_range;
pub(crate) mod declared_not_null;
pub(crate) mod long_product;
pub(crate) mod nested_in;
pub(crate) mod nested_zero;
pub(crate) mod null_safe_keys;
pub(crate) mod scalar_calls;
pub(crate) mod set_operation_counts;
pub(crate) mod unnest_keys;
