//! Fetches files from a source. A file gets its name only once it is verified, so a bad one never replaces another.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;

use super::local::{if_found, is_below};
use super::parallel::in_parallel;
use super::progress::Progress;
use super::set::{Digest, FileSet, Flaw, Hasher};
use super::source::{Failure, Receive, Source};

/// The file of a set that has failed.
#[derive(Debug)]
pub struct FetchError<E> {
    pub path: String,
    pub failure: Failure<E>,
}

/// Writes `files` to `folder`, and returns them with the hashes that were computed. Nothing is [synced](super::sync).
///
/// After an error, each file is either fetched or as it was. A missing file fails the fetch only at the end: a running job keeps
/// removing files from its bucket, and the others may be enough.
pub fn fetch<S>(source: &S, files: &FileSet, folder: &Path, progress: &Progress<'_>) -> Result<FileSet, FetchError<S::Error>>
where
    S: Source<Error: Send> + Sync,
{
    if let Some(path) = files.paths().find(|path| !is_below(path)) {
        return Err(FetchError { path: path.clone(), failure: Failure::Flawed(Flaw::InvalidPath) });
    }
    for_each(files, S::FILES_IN_FLIGHT_MAX, |path, expected| fetch_file(source, path, expected, folder, progress))
}

/// Like [`fetch`], but only reads the files.
pub fn verify<S>(source: &S, files: &FileSet, progress: &Progress<'_>) -> Result<FileSet, FetchError<S::Error>>
where
    S: Source<Error: Send> + Sync,
{
    for_each(files, S::FILES_IN_FLIGHT_MAX, |path, expected| read_verified(source, path, expected, progress, &mut |_| Ok(())))
}

/// Passes one file to `receive`, which gets no more than the expected length, and must not use it unless this succeeds.
pub fn read_verified<S: Source>(
    source: &S,
    path: &str,
    expected: Digest,
    progress: &Progress<'_>,
    receive: Receive<'_, S::Error>,
) -> Result<Digest, Failure<S::Error>> {
    if progress.is_cancelled() {
        return Err(Failure::Cancelled);
    }

    let mut hasher = Hasher::new(expected.xxh3.is_some() || !S::VERIFIES_PARTS);
    source.read_file(path, expected.bytes, &mut |part| {
        if progress.is_cancelled() {
            return Err(Failure::Cancelled);
        }
        hasher.write(&part);
        if hasher.bytes() > expected.bytes {
            return Err(Failure::Flawed(Flaw::Long { expected_bytes: expected.bytes }));
        }
        progress.add(part.len() as u64);
        receive(part)
    })?;
    hasher.digest().check(expected).map_err(Failure::Flawed)
}

fn for_each<E: Send>(
    files: &FileSet,
    threads_max: usize,
    read: impl Fn(&str, Digest) -> Result<Digest, Failure<E>> + Sync,
) -> Result<FileSet, FetchError<E>> {
    let files = Vec::from_iter(files.iter());
    let results = in_parallel(&files, threads_max, |&(path, expected)| match read(path, expected) {
        Ok(found) => Ok(Ok((path.clone(), found))),
        Err(failure @ Failure::Flawed(Flaw::Missing)) => Ok(Err(FetchError { path: path.clone(), failure })),
        Err(failure) => Err(FetchError { path: path.clone(), failure }),
    })?;
    results.into_iter().collect()
}

fn fetch_file<S: Source>(
    source: &S,
    path: &str,
    expected: Digest,
    folder: &Path,
    progress: &Progress<'_>,
) -> Result<Digest, Failure<S::Error>> {
    let target = folder.join(path);
    let temporary = target.with_file_name(format!(".{}.part", target.file_name().unwrap_or_default().display()));
    target.parent().map_or(Ok(()), fs::create_dir_all).map_err(Failure::Unwritable)?;
    // One that a crash has left may be a link to the source, so it is not written to.
    if_found(fs::remove_file(&temporary)).map_err(Failure::Unwritable)?;

    let is_linked = expected.xxh3.is_none() && source.link(path, &temporary);
    let verified = if is_linked { check_link(&temporary, expected) } else { write(source, path, expected, &temporary, progress) };
    let named = verified.and_then(|found| fs::rename(&temporary, &target).map(|()| found).map_err(Failure::Unwritable));

    // A rename does nothing if both names are links to one file.
    if is_linked || named.is_err() {
        let _only_takes_space = fs::remove_file(&temporary);
    }
    named
}

fn check_link<E>(link: &Path, expected: Digest) -> Result<Digest, Failure<E>> {
    let found = fs::metadata(link).map_err(Failure::Unwritable)?;
    Digest::of_length(found.len()).check(expected).map_err(Failure::Flawed)
}

fn write<S: Source>(
    source: &S,
    path: &str,
    expected: Digest,
    target: &Path,
    progress: &Progress<'_>,
) -> Result<Digest, Failure<S::Error>> {
    let mut file = File::create_new(target).map_err(Failure::Unwritable)?;
    read_verified(source, path, expected, progress, &mut |part| file.write_all(&part).map_err(Failure::Unwritable))
}
