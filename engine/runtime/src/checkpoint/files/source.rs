//! Where files come from: a folder, a bucket or a peer.

use std::borrow::Cow;
use std::io;
use std::path::Path;

use super::parallel::THREADS_MAX;
use super::set::Flaw;

/// Delivers the content of files. It waits out its own outages, and need not check what it delivers.
pub trait Source {
    type Error;

    /// How many files may be read at once.
    const FILES_IN_FLIGHT_MAX: usize = THREADS_MAX;

    /// Each part comes with a checksum, which the source compares. A file is then hashed only if its hash is known.
    const VERIFIES_PARTS: bool = false;

    /// Passes a file to `receive`, in order and each byte once. It may stop after `bytes`, the expected length.
    fn read_file(&self, path: &str, bytes: u64, receive: Receive<'_, Self::Error>) -> Result<(), Failure<Self::Error>>;

    /// Creates `target` as a hard link to a file that never changes. Returns false if the file must be read instead.
    fn link(&self, _path: &str, _target: &Path) -> bool {
        false
    }
}

/// Takes the next part of a file.
pub type Receive<'a, E> = &'a mut dyn FnMut(Cow<'_, [u8]>) -> Result<(), Failure<E>>;

/// Why a file was not fetched.
#[derive(Debug)]
pub enum Failure<E> {
    /// The source or the receiver has failed.
    Failed(E),
    Flawed(Flaw),
    /// The file cannot be written to the local folder.
    Unwritable(io::Error),
    Cancelled,
}

/// For a source that is read by offset. `read_at` returns `part_bytes`, or fewer at the end of the file.
pub fn read_in_parts<E>(
    bytes: u64,
    part_bytes: u64,
    mut read_at: impl FnMut(u64) -> Result<Vec<u8>, E>,
    receive: Receive<'_, E>,
) -> Result<(), Failure<E>> {
    let mut offset = 0;
    while offset < bytes {
        let part = read_at(offset).map_err(Failure::Failed)?;
        let read_bytes = part.len() as u64;
        receive(Cow::Owned(part))?;
        if read_bytes < part_bytes {
            break;
        }
        offset += read_bytes;
    }

    Ok(())
}
