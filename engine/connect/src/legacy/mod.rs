//! Adapts connectors that were written for earlier releases. Nothing else in this crate uses it.

mod sink;
mod source;
#[cfg(test)]
mod tests;
