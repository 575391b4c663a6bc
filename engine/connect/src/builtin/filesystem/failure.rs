//! Errors of reading a file: damaged content is a bad record, anything else fails the job.

use std::io;
use std::path::Path;

use super::compression::Compression;
use crate::error::{Code, Diagnostic};
use crate::s3::failure_in;

/// Corruption in a file.
#[derive(Clone, Debug)]
pub struct Damage {
    /// One sentence, without the file's name.
    pub message: String,
}

/// Why a file can't be read.
#[derive(Debug)]
pub enum Failure {
    /// Its content is damaged: a bad record, handled by the table's error policy.
    Damaged(Damage),
    /// Anything else: the job can't continue.
    Other(Diagnostic),
}

/// Classifies an I/O error.
pub fn read_error(path: &Path, compression: Compression, error: &io::Error) -> Failure {
    if let Some(failure) = failure_in(error) {
        return Failure::Other(failure);
    }

    let damaged = |message: String| Failure::Damaged(Damage { message });
    match (error.kind(), compression) {
        (io::ErrorKind::NotFound, _) => Failure::Other(
            Diagnostic::new(Code::PathNotFound, format!("file '{}' no longer exists", path.display()))
                .hint("restore the file and resume; do not remove files before they are read"),
        ),
        (io::ErrorKind::UnexpectedEof, Compression::Gzip | Compression::Zstd) => {
            damaged("the compressed data is truncated; the incomplete last record is lost".to_owned())
        }
        (_, Compression::Gzip | Compression::Zstd) if error.raw_os_error().is_none() => {
            let hint = "if it is not compressed, remove its extension, or in a new job set 'compression' = 'none'";
            damaged(format!("cannot decompress the file: {error} ({hint})"))
        }
        _ => Failure::Other(unreadable(path, error)),
    }
}

/// The error for a file that exists but cannot be read.
pub fn unreadable(path: &Path, error: &io::Error) -> Diagnostic {
    Diagnostic::new(Code::SourceUnavailable, format!("cannot read file '{}': {error}", path.display()))
}
