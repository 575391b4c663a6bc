//! Plans sources and sinks.

pub(crate) mod declared_length;
pub(crate) mod not_null;
pub(crate) mod sink;
pub(crate) mod source;
pub(crate) mod upserts;
pub(crate) mod values;
