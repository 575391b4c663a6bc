//! String functions.

pub(crate) mod hash;
pub(crate) mod regex;
pub(crate) mod strings;
pub(crate) mod substrings;
pub(crate) mod url;
