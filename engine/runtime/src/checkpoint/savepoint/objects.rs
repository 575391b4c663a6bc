//! Uploads, downloads and deletes a savepoint in a bucket.
//!
//! An upload first reserves the prefix with a list of its files. So at any time either that list or the index names every object
//! that belongs to the savepoint, and nothing else is ever removed.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::index::{INDEX_FILE, Index, Outline, Wanted};
use crate::checkpoint::files::{Progress, Say, THREADS_MAX, in_parallel, is_plain};
use crate::checkpoint::manifest::{Form, decode, encode};
use crate::checkpoint::remote::bucket::Bucket;
use crate::checkpoint::remote::is_remote;
use crate::error::{Code, Diagnostic, Result};

/// Holds the [`Reservation`], until the savepoint is finished.
const UNFINISHED_FILE: &str = "unfinished";

/// Opens a file of a savepoint by its relative path.
pub type OpenFile<'a> = &'a (dyn Fn(&str) -> Result<File> + Sync);

/// Reserves a prefix for one writer.
#[derive(Serialize, Deserialize)]
struct Reservation {
    owner: String,
    files: Vec<String>,
}

impl Reservation {
    fn read(bucket: &Bucket<'_>) -> Result<Option<Self>> {
        let found = bucket.read(UNFINISHED_FILE)?.and_then(|bytes| decode::<Self>(&bytes).ok());
        Ok(found.filter(|found| found.files.iter().all(|path| is_plain(path))))
    }
}

pub(super) fn exists(location: &str) -> Diagnostic {
    Diagnostic::new(Code::SavepointFailed, format!("{location} already exists"))
        .hint("choose a new name: a savepoint never replaces anything")
}

/// Writes a savepoint to a prefix that must be empty.
pub(super) fn upload(bucket: &Bucket<'_>, owner: String, outline: &Outline, open: OpenFile<'_>) -> Result<()> {
    let reservation = Reservation { owner, files: outline.files.keys().cloned().collect() };
    if !bucket.create(UNFINISHED_FILE, encode(&reservation, Form::Dense).map_err(Diagnostic::internal)?)? {
        return Err(exists(bucket.url()));
    }

    // An object that stays does no harm.
    let release = || drop(bucket.remove(&[UNFINISHED_FILE.to_owned()]));
    if bucket.list()? != [UNFINISHED_FILE] {
        release();
        return Err(exists(bucket.url()));
    }

    let progress = Progress::new("uploaded", outline.bytes(), bucket.say());
    let uploaded = in_parallel(&Vec::from_iter(&outline.files), THREADS_MAX, |&(path, bytes)| {
        bucket.upload(path, &open(path)?, *bytes, &progress).map(|digest| (path.clone(), digest))
    })?;
    if !bucket.create(INDEX_FILE, outline.index(uploaded.into_iter().collect())?)? {
        return Err(exists(bucket.url()));
    }

    release();
    Ok(())
}

pub(super) fn connect<'a>(location: &Path, say: Say<'a>) -> Result<Bucket<'a>> {
    if !is_remote(location) {
        let message = format!("expected an s3://, gs:// or abfss:// URL, found '{}'", location.display());
        return Err(Diagnostic::new(Code::InvalidConfig, message));
    }
    let bucket = Bucket::open(location, Code::SavepointFailed, say)?;
    bucket.connect().map(|_| bucket)
}

fn read_index(bucket: &Bucket<'_>) -> Result<Option<Index>> {
    bucket.read(INDEX_FILE)?.map(|bytes| Index::decode(Path::new(bucket.url()), &bytes)).transpose()
}

/// Writes a savepoint to `s3://bucket/prefix`. It can be repeated: an unfinished upload of the same `owner` is replaced, and a
/// finished one of the same checkpoint is kept. An owner must not upload twice at once.
pub fn upload_savepoint(location: &Path, owner: &str, outline: &Outline, open: OpenFile<'_>, say: Say<'_>) -> Result<()> {
    let bucket = connect(location, say)?;
    if let Some(index) = read_index(&bucket)? {
        let is_same = (&index.job, index.version, index.time_us) == (&outline.job, outline.version, outline.time_us);
        return if is_same { Ok(()) } else { Err(exists(bucket.url())) };
    }

    if let Some(earlier) = Reservation::read(&bucket)?.filter(|earlier| earlier.owner == owner) {
        remove(&bucket, &earlier.files, UNFINISHED_FILE)?;
    }

    if bucket.has_files()? {
        return Err(exists(bucket.url()));
    }

    upload(&bucket, owner.to_owned(), outline, open)
}

/// Downloads the savepoint at `s3://bucket/prefix` to an empty folder, and checks all files.
pub fn download_savepoint(location: &Path, folder: &Path, say: Say<'_>) -> Result<()> {
    download_savepoint_part(location, folder, &|_| true, say)
}

/// Like [`download_savepoint`], with only the files that `is_wanted` accepts.
pub fn download_savepoint_part(location: &Path, folder: &Path, is_wanted: Wanted<'_>, say: Say<'_>) -> Result<()> {
    fetch_savepoint_part(location, folder, is_wanted, say, &|| false)
}

/// Like [`download_savepoint_part`], but it can be cancelled.
pub fn fetch_savepoint_part(
    location: &Path,
    folder: &Path,
    is_wanted: Wanted<'_>,
    say: Say<'_>,
    is_cancelled: &(dyn Fn() -> bool + Sync),
) -> Result<()> {
    Index::download(&connect(location, say)?.or_unencoded()?, folder, is_wanted, is_cancelled).map(drop)
}

/// Removes the savepoint at `s3://bucket/prefix`, finished or not, and no other object. Returns whether there was one.
pub fn delete_savepoint(location: &Path, say: Say<'_>) -> Result<bool> {
    let bucket = connect(location, say)?.or_unencoded()?;
    let reservation = Reservation::read(&bucket)?;
    let index = read_index(&bucket)?;
    if let Some(reservation) = &reservation {
        remove(&bucket, &reservation.files, UNFINISHED_FILE)?;
    }

    if let Some(index) = &index {
        remove(&bucket, index.files.paths(), INDEX_FILE)?;
    }

    Ok(reservation.is_some() || index.is_some())
}

/// Removes `files`, and last the `list` that names them, so that an interrupted removal can be repeated.
fn remove<'a>(bucket: &Bucket<'_>, files: impl IntoIterator<Item = &'a String>, list: &str) -> Result<()> {
    let mut folders = BTreeMap::<&str, Vec<String>>::new();
    for path in files {
        let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
        folders.entry(folder).or_default().push(name.to_owned());
    }

    for (folder, names) in &folders {
        bucket.below(folder).remove(names)?;
    }

    bucket.remove(&[list.to_owned()])
}
