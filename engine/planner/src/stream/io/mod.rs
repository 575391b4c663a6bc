//! Plans sources and sinks.

pub(crate) mod changelog;
mod composite;
mod computed;
pub(crate) mod copies;
pub(crate) mod declared_length;
pub(crate) mod decoder_filter;
mod key_origins;
pub(crate) mod keyed_sink;
pub(crate) mod local_times;
pub(crate) mod not_null;
pub(crate) mod positions;
pub(crate) mod posted_rows;
pub(crate) mod prefilter;
pub(crate) mod readers;
mod reload;
pub(crate) mod row_keys;
pub(crate) mod sink;
pub(crate) mod source;
pub(crate) mod upserts;
mod uuid_columns;
pub(crate) mod values;
