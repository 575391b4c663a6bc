//! How a pod finds its job's checkpoints.

mod absent;
pub(crate) mod copies;
pub(crate) mod empty_start;
pub(crate) mod folders;
pub(crate) mod ordered;
pub(crate) mod unordered;
