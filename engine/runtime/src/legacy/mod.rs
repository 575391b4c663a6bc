//! What earlier releases offered, converted to today's types. Nothing else in this crate uses it.

mod start;

pub use self::start::JobOptions;
use crate::checkpoint::{CheckpointOptions, Found, find_checkpoint};
use crate::error::Result;

/// See [`find_checkpoint`].
#[deprecated(since = "0.2.0", note = "renamed to `find_checkpoint`")]
pub fn look(options: &CheckpointOptions, cores: usize, max_parallelism: u32) -> Result<Option<Found>> {
    find_checkpoint(options, cores, max_parallelism)
}
