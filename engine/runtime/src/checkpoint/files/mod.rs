//! Sets of files, and the one way to fetch them. Buckets, savepoints, copies, starts and pins all use it.
//!
//! ```text
//! walk, an index or a peer's answer ─▶ FileSet ─┐
//!                                               ├─▶ fetch: write a hidden file ─▶ verify ─▶ rename      then, if needed: sync
//!        a folder, a bucket or a peer: Source ──┘
//! ```
//! It doesn't decide which files are needed, or who may write them. `docs/design/checkpoints.md` has the reasons.

mod fetch;
mod folder;
pub(super) mod hexadecimal;
mod local;
mod parallel;
mod progress;
mod set;
mod source;

#[cfg(test)]
mod tests;

pub use self::fetch::{FetchError, fetch, read_verified, verify};
pub use self::folder::Folder;
pub use self::local::{FileError, Stamp, if_found, is_below, is_plain, list, read_part, sync, walk};
pub(super) use self::parallel::{THREADS_MAX, in_parallel};
pub use self::progress::{Progress, Say};
pub(super) use self::set::Hasher;
pub use self::set::{Digest, FileSet, Flaw};
pub use self::source::{Failure, Receive, Source, read_in_parts};
