//! How a pod finds its job's checkpoints.

mod absent;
mod context;
pub(crate) mod copies;
pub(crate) mod empty_start;
pub(crate) mod ordered;
pub(crate) mod unordered;

pub(crate) use self::context::{Context, Located, Orders, Problems, one};
