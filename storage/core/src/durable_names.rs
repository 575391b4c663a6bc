//! Creating, renaming and removing files so that their names survive a crash, even on file systems with fewer features than ext4:
//! network shares, FAT, FUSE.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};

/// Creates a directory and its missing parents. Their names are durable when this returns, as far as the file system supports it.
pub fn create_directory(path: &Path) -> io::Result<()> {
    for step in steps(path, Path::is_dir) {
        match step {
            FolderStep::Create(folder) => match fs::create_dir(&folder) {
                // Another process created it first.
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists && folder.is_dir() => {}
                made => made?,
            },
            FolderStep::Sync(folder) => match sync_directory(&folder) {
                // A process that can't read this directory hasn't created an entry in it.
                Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {}
                synced => synced?,
            },
        }
    }

    Ok(())
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum FolderStep {
    Create(PathBuf),
    /// Makes the names in this folder durable.
    Sync(PathBuf),
}

/// The steps that create a directory: each parent is durable before its child is created. The deepest existing directory is
/// synced, too: a process may have been killed before it did so.
fn steps(path: &Path, exists: impl Fn(&Path) -> bool) -> Vec<FolderStep> {
    let mut missing: Vec<&Path> = path.ancestors().take_while(|folder| !folder.as_os_str().is_empty()).collect();
    let there = missing.iter().position(|folder| exists(folder)).unwrap_or(missing.len());
    let deepest = missing.get(there).copied();
    missing.truncate(there);
    let made =
        missing.iter().rev().flat_map(|folder| [FolderStep::Create(folder.to_path_buf()), FolderStep::Sync(parent(folder))]);
    deepest
        .filter(|folder| folder.parent().is_some())
        .map(|folder| FolderStep::Sync(parent(folder)))
        .into_iter()
        .chain(made)
        .collect()
}

/// The parent folder of a path.
fn parent(path: &Path) -> PathBuf {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
        _ => PathBuf::from("."),
    }
}

/// Makes a directory's entries durable, as far as the file system supports it.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    synced(File::open(path)?.sync_all())
}

/// Ignores the error of file systems that can't sync directories: there is no other way to force their entries to disk.
pub(crate) fn synced(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|e| match e.raw_os_error() {
        Some(libc::EINVAL | libc::EBADF) => Ok(()),
        _ if is_unsupported(&e) => Ok(()),
        _ => Err(e),
    })
}

fn is_unsupported(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EOPNOTSUPP))
}

/// A way to rename a file without replacing another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RenameMethod {
    /// One system call.
    Rename,
    /// A hard link, then the old name is removed. A crash in between leaves both names.
    Link,
    /// Checks that the name is free, then renames: only safe if no other process creates this name.
    Look,
}

/// Renames a file and never replaces one. Only one process may create the name `to`: some file systems can't refuse to replace.
pub fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    rename_by(&[RenameMethod::Rename, RenameMethod::Look], from, to)
}

/// Renames without replacing when several processes may race for the name: one succeeds, if the file system can rename without
/// replacing or has hard links.
pub(crate) fn rename_first(from: &Path, to: &Path) -> io::Result<()> {
    rename_by(&[RenameMethod::Rename, RenameMethod::Link, RenameMethod::Look], from, to)
}

fn rename_by(ways: &[RenameMethod], from: &Path, to: &Path) -> io::Result<()> {
    let mut refused = None;
    for way in ways {
        let done = match way {
            RenameMethod::Rename => renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE).map_err(io::Error::from),
            RenameMethod::Link => match fs::hard_link(from, to) {
                Ok(()) => return fs::remove_file(from),
                linked => linked,
            },
            RenameMethod::Look if fs::symlink_metadata(to).is_ok() => Err(io::Error::from(io::ErrorKind::AlreadyExists)),
            RenameMethod::Look => return fs::rename(from, to),
        };

        match done {
            Ok(()) => return Ok(()),
            // This file system doesn't support the call; FAT returns EPERM for links.
            Err(e) if is_unsupported(&e) || matches!(e.raw_os_error(), Some(libc::EINVAL | libc::EPERM | libc::EMLINK)) => {
                refused = Some(e);
            }
            Err(e) => return Err(e),
        }
    }

    Err(refused.unwrap_or_else(|| io::Error::from(io::ErrorKind::Unsupported)))
}

/// Replaces a file atomically: a crash leaves the old one or the new one. Durable when it returns.
#[doc(hidden)]
pub fn replace_file(folder: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = folder.join(format!("{name}.new"));
    let mut file = File::create(&temporary)?;
    io::Write::write_all(&mut file, bytes)?;
    file.sync_all()?;
    fs::rename(&temporary, folder.join(name))?;
    sync_directory(folder)
}

/// Removes a file of a folder, if it is there. Durable when it returns.
#[doc(hidden)]
pub fn remove_file(folder: &Path, name: &str) -> io::Result<()> {
    match fs::remove_file(folder.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => sync_directory(folder),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn each_folder_is_durable_before_there_is_one_in_it() {
        let create = |path: &str| FolderStep::Create(path.into());
        let sync = |path: &str| FolderStep::Sync(path.into());
        let made =
            steps(Path::new("/a/b/c/d"), |path| path.starts_with("/a/b") && path.iter().count() == 3 || path == Path::new("/"));
        assert_eq!(made, [sync("/a"), create("/a/b/c"), sync("/a/b"), create("/a/b/c/d"), sync("/a/b/c")]);
        assert_eq!(steps(Path::new("x/y"), |_| false), [create("x"), sync("."), create("x/y"), sync("x")]);
        assert_eq!(steps(Path::new("/a"), |_| true), [sync("/")]);
        assert_eq!(steps(Path::new("/"), |_| true), []);
    }

    #[test]
    fn folders_are_made_and_a_file_in_the_way_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a/b/c");
        create_directory(&path).unwrap();
        create_directory(&path).unwrap();
        assert!(path.is_dir());
        fs::write(path.join("file"), "").unwrap();
        assert!(create_directory(&path.join("file/d")).is_err() && create_directory(&path.join("file")).is_err());
    }

    #[test]
    fn a_file_gets_its_name_in_each_way_and_replaces_none() {
        for ways in [&[RenameMethod::Rename][..], &[RenameMethod::Link], &[RenameMethod::Look]] {
            let folder = tempfile::tempdir().unwrap();
            let (from, to) = (folder.path().join("from"), folder.path().join("to"));
            fs::write(&from, "one").unwrap();
            rename_by(ways, &from, &to).unwrap();
            assert!(!from.exists() && fs::read(&to).unwrap() == b"one", "{ways:?}");

            fs::write(&from, "two").unwrap();
            assert_eq!(rename_by(ways, &from, &to).unwrap_err().kind(), io::ErrorKind::AlreadyExists, "{ways:?}");
            assert!(from.exists() && fs::read(&to).unwrap() == b"one", "{ways:?}");

            fs::remove_file(&from).unwrap();
            fs::remove_file(&to).unwrap();
            assert_eq!(rename_by(ways, &from, &to).unwrap_err().kind(), io::ErrorKind::NotFound, "{ways:?}");
        }
    }

    #[test]
    fn a_folder_that_cannot_be_synced_is_no_failure_and_a_broken_disk_is() {
        let failed = |errno| synced(Err(io::Error::from_raw_os_error(errno)));
        for errno in [libc::EINVAL, libc::EBADF, libc::ENOSYS, libc::EOPNOTSUPP] {
            failed(errno).unwrap();
        }
        for errno in [libc::EIO, libc::ENOSPC, libc::EDQUOT, libc::ESTALE] {
            failed(errno).unwrap_err();
        }
    }
}
