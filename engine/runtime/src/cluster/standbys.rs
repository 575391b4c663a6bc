//! The workers that keep copies of a volume, as the runtime calls them.

use std::fmt;
use std::ops::Range;
use std::path::Path;

use crate::error::Result;

/// What [`Standbys::copy`] is called for.
#[doc(hidden)]
#[derive(Clone, Copy)]
pub enum CopyScope<'a> {
    /// A run has loaded its state: all files, whatever the standbys are believed to have. The function tells whether the volume
    /// is still whole, so that files which are gone may be removed there too.
    Start(&'a dyn Fn() -> bool),
    /// New files, among them tables and outbox pieces.
    Data,
    /// New files other than data, and removals as at a start.
    Commit(&'a dyn Fn() -> bool),
    /// New files other than data.
    Metadata,
}

/// The workers that keep copies of one worker's volume. A call returns when each has the change on its disk, or no longer counts as
/// a standby.
#[doc(hidden)]
pub trait Standbys: fmt::Debug + Send + Sync {
    /// Copies what has changed on the volume.
    fn copy(&self, scope: CopyScope<'_>, is_cancelled: &dyn Fn() -> bool) -> Result<()>;

    /// See [`FileMirror::persist_write`](crate::connect::FileMirror::persist_write).
    fn copy_write(&self, file: &Path, range: Range<u64>, is_cancelled: &dyn Fn() -> bool) -> Result<()>;
}
