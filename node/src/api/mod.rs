//! The routes of a node: the admin API, probes and metrics.

pub(crate) mod admin;
mod guards;
pub(crate) mod health;
pub mod metrics;
pub mod openapi;

#[cfg(test)]
mod tests;
