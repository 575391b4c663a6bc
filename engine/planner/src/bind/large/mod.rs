//! Keeps planning time linear for very deep expressions and very wide queries.

pub(crate) mod deep_syntax;
pub(crate) mod stepwise;
pub(crate) mod wide_select;
