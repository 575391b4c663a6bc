//! Small files in a table's folder beside the checkpoints, which later runs and later revisions of the job read.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Code, Diagnostic, Result};

/// Enough for a line about each of a million partitions.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// `None` if the file doesn't exist.
pub fn read(folder: &Path, name: &str) -> Result<Option<String>> {
    let mut bytes = Vec::new();
    match File::open(folder.join(name)).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)) {
        Ok(_) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(failed("read", &folder.join(name), &error)),
    }
}

/// Replaces the file atomically and durably.
pub fn write(folder: &Path, name: &str, text: &str) -> Result<()> {
    let write = || {
        if !folder.exists() {
            fs::create_dir_all(folder)?;
            File::open(folder.join(".."))?.sync_all()?;
        }
        tiderace_storage::replace_file(folder, name, text.as_bytes())
    };
    write().map_err(|error| failed("write", &folder.join(name), &error))
}

/// Stores a value as a checksum and JSON, unless the file has it already.
#[doc(hidden)]
pub fn write_checked(folder: &Path, name: &str, value: &impl Serialize) -> Result<()> {
    let json = serde_json::to_string(value).map_err(Diagnostic::internal)?;
    let text = format!("{} {json}", checksum(&json));
    if read(folder, name)?.is_some_and(|stored| stored == text) { Ok(()) } else { write(folder, name, &text) }
}

/// What [`write_checked`] has stored. `None` if the file is missing or damaged.
#[doc(hidden)]
pub fn read_checked<T: DeserializeOwned>(folder: &Path, name: &str) -> Result<Option<T>> {
    let text = read(folder, name)?.unwrap_or_default();
    let intact = text.split_once(' ').filter(|(stored, json)| *stored == checksum(json));
    Ok(intact.and_then(|(_, json)| serde_json::from_str(json).ok()))
}

fn checksum(text: &str) -> String {
    format!("{:08x}", crc32c::crc32c(text.as_bytes()))
}

/// The file as the job's revisions have it for this table, the most recently written first.
pub fn read_in_revisions(folder: &Path, name: &str) -> Result<Vec<String>> {
    let (Some(all), Some(table)) = (revisions(folder), folder.file_name()) else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    for entry in fs::read_dir(all).map_err(|error| failed("list", all, &error))?.flatten() {
        let folder = entry.path().join(table);
        if is_revision(&entry.file_name()) && !entry.path().is_symlink() {
            let written = folder.join(name).metadata().and_then(|file| file.modified()).ok();
            found.extend(read(&folder, name)?.map(|text| (written, text)));
        }
    }

    found.sort();
    Ok(found.into_iter().rev().map(|(_, text)| text).collect())
}

/// The file in the folder of any table, in this revision or another, each with its folder.
pub fn read_in_all_tables(folder: &Path, name: &str) -> Result<Vec<(PathBuf, String)>> {
    let folders_in = |parent: &Path, is_wanted: fn(&OsStr) -> bool| match fs::read_dir(parent) {
        Ok(entries) => {
            let paths = entries.flatten().filter(|entry| is_wanted(&entry.file_name())).map(|entry| entry.path());
            // A link is another name of a revision that is listed too.
            Ok(paths.filter(|path| !path.is_symlink()).collect())
        }
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(Vec::new()),
        Err(error) => Err(failed("list", parent, &error)),
    };

    let volumes: Vec<PathBuf> = match revisions(folder) {
        Some(all) => folders_in(all, is_revision)?,
        None => folder.parent().map(Path::to_owned).into_iter().collect(),
    };

    let mut found = Vec::new();
    for volume in volumes {
        for folder in folders_in(&volume, |name| name.as_encoded_bytes().starts_with(b"table-"))? {
            found.extend(read(&folder, name)?.map(|text| (folder, text)));
        }
    }

    Ok(found)
}

/// The file as the job's other tables have it, the most recently written first. One of them may be this table before a rename.
pub fn read_in_other_tables(folder: &Path, name: &str) -> Result<Vec<String>> {
    let mut found = read_in_all_tables(folder, name)?;
    found.retain(|(other, _)| other.file_name() != folder.file_name());
    found.sort_by_cached_key(|(other, _)| other.join(name).metadata().and_then(|file| file.modified()).ok());
    Ok(found.into_iter().rev().map(|(_, text)| text).collect())
}

/// Not durable.
pub fn remove(folder: &Path, name: &str) -> Result<()> {
    fs::remove_file(folder.join(name)).map_err(|error| failed("remove", &folder.join(name), &error))
}

/// The directory that all revisions and workers of the job have in common.
#[must_use]
pub fn job_directory(folder: &Path) -> &Path {
    let directory = revisions(folder).or(folder.parent()).unwrap_or(folder);
    let is_worker = |path: &&Path| {
        path.file_name().and_then(|name| name.to_str()?.strip_prefix("worker-")).is_some_and(|n| n.parse::<u32>().is_ok())
    };
    directory.ancestors().take(2).find(is_worker).and_then(Path::parent).unwrap_or(directory)
}

/// Whether the job has a folder for each revision.
#[must_use]
pub fn has_revisions(folder: &Path) -> bool {
    revisions(folder).is_some()
}

/// The directory with a folder for each revision, if the job has such.
fn revisions(folder: &Path) -> Option<&Path> {
    folder.parent().filter(|revision| revision.file_name().is_some_and(is_revision))?.parent()
}

fn is_revision(name: &OsStr) -> bool {
    name.len() == 16 && name.as_encoded_bytes().iter().all(u8::is_ascii_hexdigit)
}

/// The error for a record of a sink's target that can't be parsed.
pub fn damaged(folder: &Path, name: &str, cause: &dyn std::fmt::Display) -> Diagnostic {
    Diagnostic::new(Code::CheckpointDamaged, format!("cannot read {}: {cause}", folder.join(name).display()))
        .hint("if the target still has all rows that the job has written, remove this file, in each revision that has it")
}

pub(crate) fn failed(verb: &str, path: &Path, error: &io::Error) -> Diagnostic {
    Diagnostic::new(Code::CheckpointFailed, format!("cannot {verb} {}: {error}", path.display()))
}
