//! Sorted keys on disk, each with a number: the common form of a writer's changed keys and of a data file's index.

mod codec;
mod entries;
mod file;
mod merge;
mod probe;
#[cfg(test)]
mod tests;

pub(super) use self::codec::KeyEncoder;
pub(super) use self::entries::Entries;
pub(super) use self::file::{KeyFile, KeyFileWriter, Purpose, Run, disk_failed};
pub(super) use self::merge::Merge;
pub(super) use self::probe::Probe;
