//! String functions.

pub(crate) mod any_pattern;
pub(crate) mod charsets;
pub(crate) mod encodings;
pub(crate) mod flink;
pub(crate) mod flink_casts;
pub(crate) mod hash;
pub(crate) mod java_regex;
pub(crate) mod matcher;
pub(crate) mod printf;
pub(crate) mod regex;
pub(crate) mod search;
pub(crate) mod strings;
pub(crate) mod substrings;
pub(crate) mod url;
