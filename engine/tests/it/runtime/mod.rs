//! The runtime: marks and watermarks, back-pressure, endings, and results that don't depend on cores or epochs.

mod backlog;
mod ending;
mod flow;
mod marks;
mod parts;
mod random;
pub mod support;
mod waking;
