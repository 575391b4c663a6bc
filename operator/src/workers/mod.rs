//! Calls to workers and planners, and the certificates that secure them.

pub mod backoff;
pub mod certificates;
pub mod client;
pub(crate) mod legacy;
