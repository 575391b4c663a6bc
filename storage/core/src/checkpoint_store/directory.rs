//! A checkpoint store in a directory, either local or shared between machines (`ReadWriteMany`).
//!
//! `object_store`'s local file system isn't used: it doesn't sync, so its files may be lost in a crash.
//!
//! On a file system that can neither rename without replacing nor make hard links, only one process at a time may create files; a
//! job's lock ensures this.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::{CheckpointStore, CheckpointStoreError, Created, LISTED_MAX, STORED_FILE_BYTES_MAX, check_size, compare};
use crate::device::FileName;
use crate::durable_names::{create_directory, rename_first, sync_directory};

/// A directory. Files that are being written have names that begin with a dot, and are removed when a store is opened a day later.
#[derive(Debug)]
pub struct DirectoryStore {
    directory: PathBuf,
    temporary: AtomicU64,
    /// The directory's own name is known to be durable. Only a write needs that, and a start opens many stores just to read them.
    is_durable: AtomicBool,
}

/// Age at which leftovers of an interrupted `create` are removed.
const LEFTOVER_SECONDS: u64 = 86_400;

impl DirectoryStore {
    /// Opens a directory, creating it if missing.
    pub fn open(directory: &Path) -> Result<Self, CheckpointStoreError> {
        let failed = |e: io::Error| failed("open", directory, &e);
        let is_new = !directory.is_dir();
        if is_new {
            create_directory(directory).map_err(failed)?;
        }

        for entry in fs::read_dir(directory).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let is_ours = entry.file_name().to_str().is_some_and(|n| n.starts_with(".creating-"));
            let age = entry.metadata().and_then(|m| m.modified()).ok().and_then(|at| at.elapsed().ok());
            if is_ours && age.is_some_and(|age| age.as_secs() > LEFTOVER_SECONDS) {
                fs::remove_file(entry.path()).map_err(failed)?;
            }
        }

        Ok(Self { directory: directory.to_owned(), temporary: AtomicU64::new(0), is_durable: AtomicBool::new(is_new) })
    }

    /// A directory that was deleted meanwhile stays deleted.
    fn make_durable(&self) -> io::Result<()> {
        if !self.is_durable.load(Ordering::Relaxed) && self.directory.is_dir() {
            create_directory(&self.directory)?;
            self.is_durable.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    fn path(&self, file: &FileName) -> PathBuf {
        self.directory.join(file.as_str())
    }

    /// Returns `true` if this call created the file, `false` if it already existed.
    fn create_file(&self, file: &FileName, data: &[u8]) -> io::Result<bool> {
        self.make_durable()?;
        let path = self.path(file);
        if path.try_exists()? {
            return Ok(false);
        }

        let number = self.temporary.fetch_add(1, Ordering::Relaxed);
        let temporary = self.directory.join(format!(".creating-{}-{number}-{file}", std::process::id()));
        let result = self.write(&temporary, &path, data);
        match fs::remove_file(&temporary) {
            Err(e) if e.kind() != io::ErrorKind::NotFound && result.is_ok() => Err(e),
            _ => result,
        }
    }

    fn write(&self, temporary: &Path, path: &Path, data: &[u8]) -> io::Result<bool> {
        // A leftover of a process with the same PID is overwritten: no other process uses this name.
        let mut open = OpenOptions::new().write(true).create(true).truncate(true).open(temporary)?;
        open.write_all(data)?;
        open.sync_all()?;

        // Only one of several callers succeeds, and the file is complete by then.
        let made = match rename_first(temporary, path) {
            Ok(()) => true,
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => false,
            Err(e) => return Err(e),
        };

        sync_directory(&self.directory)?;
        Ok(made)
    }

    fn read_file(&self, file: &FileName, offset: u64, len: u64) -> io::Result<Vec<u8>> {
        let mut open = File::open(self.path(file))?;
        if offset >= open.metadata()?.len() {
            return Ok(Vec::new());
        }
        open.seek(SeekFrom::Start(offset))?;
        let mut data = Vec::new();
        open.take(len).read_to_end(&mut data)?;
        Ok(data)
    }

    fn list_files(&self, prefix: &str) -> io::Result<Vec<(FileName, u64)>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            let Some(name) = entry.file_name().to_str().and_then(FileName::new) else { continue };
            if !name.as_str().starts_with(prefix) {
                continue;
            }

            // Links are followed: a file that was moved elsewhere is still there.
            match fs::metadata(entry.path()) {
                Ok(metadata) if metadata.is_file() => files.push((name, metadata.len())),
                Ok(_) => {}
                // Removed since it was listed; a dangling link is an error.
                Err(e) if e.kind() == io::ErrorKind::NotFound && !entry.file_type()?.is_symlink() => {}
                Err(e) => return Err(e),
            }

            if files.len() > LISTED_MAX {
                return Err(io::Error::other(format!("more than {LISTED_MAX} files")));
            }
        }

        files.sort();
        Ok(files)
    }

    fn failed(&self, what: &str, file: &FileName, error: &io::Error) -> CheckpointStoreError {
        match error.kind() {
            io::ErrorKind::NotFound => CheckpointStoreError::NotFound { file: file.clone() },
            _ => failed(what, &self.path(file), error),
        }
    }
}

fn failed(what: &str, path: &Path, error: &io::Error) -> CheckpointStoreError {
    let is_transient = matches!(
        error.kind(),
        io::ErrorKind::Interrupted | io::ErrorKind::TimedOut | io::ErrorKind::StaleNetworkFileHandle | io::ErrorKind::StorageFull
    );
    CheckpointStoreError::Failed { what: format!("{what} {}", path.display()), because: error.to_string(), is_transient }
}

/// Runs a blocking call without stalling the tokio runtime, where possible.
fn block<T: Send>(f: impl FnOnce() -> T + Send) -> T {
    match tokio::runtime::Handle::try_current().map(|h| h.runtime_flavor()) {
        Ok(tokio::runtime::RuntimeFlavor::MultiThread) => tokio::task::block_in_place(f),
        _ => f(),
    }
}

impl CheckpointStore for DirectoryStore {
    fn create<'a>(&'a self, file: &'a FileName, data: Bytes) -> BoxFuture<'a, Result<Created, CheckpointStoreError>> {
        async move {
            check_size(file, data.len() as u64, STORED_FILE_BYTES_MAX)?;
            match block(|| self.create_file(file, &data)).map_err(|e| self.failed("create", file, &e))? {
                true => Ok(Created::Now),
                false => compare(self, file, &data).await,
            }
        }
        .boxed()
    }

    fn read<'a>(&'a self, file: &'a FileName, limit_bytes: u64) -> BoxFuture<'a, Result<Bytes, CheckpointStoreError>> {
        async move {
            let len = fs::metadata(self.path(file)).map_err(|e| self.failed("read", file, &e))?.len();
            check_size(file, len, limit_bytes)?;
            block(|| self.read_file(file, 0, len)).map(Bytes::from).map_err(|e| self.failed("read", file, &e))
        }
        .boxed()
    }

    fn read_part<'a>(
        &'a self,
        file: &'a FileName,
        offset: u64,
        len: usize,
    ) -> BoxFuture<'a, Result<Bytes, CheckpointStoreError>> {
        async move {
            let data = block(|| self.read_file(file, offset, len as u64));
            data.map(Bytes::from).map_err(|e| self.failed("read", file, &e))
        }
        .boxed()
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<(FileName, u64)>, CheckpointStoreError>> {
        async move { block(|| self.list_files(prefix)).map_err(|e| failed("list", &self.directory, &e)) }.boxed()
    }

    fn remove<'a>(&'a self, file: &'a FileName) -> BoxFuture<'a, Result<(), CheckpointStoreError>> {
        async move {
            match block(|| fs::remove_file(self.path(file))) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => Err(self.failed("remove", file, &e)),
                _ => Ok(()),
            }
        }
        .boxed()
    }
}
