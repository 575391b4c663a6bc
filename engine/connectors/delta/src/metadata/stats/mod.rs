//! The statistics of data files. A wrong bound makes a reader skip rows, so doubtful bounds are widened or left out.

mod read;
mod write;

pub(super) use self::read::read;
pub(crate) use self::write::{with_deletes, write};
