//! Files in local folders.

use std::fs::{self, Metadata, Permissions};
use std::io::{self, ErrorKind, Read, Seek as _, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tempfile::TempPath;
use tiderace_base::error::{Code, Diagnostic, Result};

use super::{Access, Entry, File, ParquetInput, READ_BYTES_MAX, not_found};

pub(super) struct LocalFile<'a> {
    pub path: &'a Path,
    pub access: Access,
}

impl File for LocalFile<'_> {
    fn head(&self) -> Result<Option<Entry>> {
        Ok(self.found("read", fs::metadata(self.path))?.filter(Metadata::is_file).map(|metadata| entry(self.path, &metadata)))
    }

    fn get(&self, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        self.found("read", read(self.path, range.unwrap_or(0..u64::MAX)))
    }

    fn parquet(&self, _bytes: u64) -> Result<ParquetInput> {
        let file = self.found("read", fs::File::open(self.path))?.ok_or_else(|| not_found(&self.path.to_string_lossy()))?;
        Ok(ParquetInput::File(Arc::new(file)))
    }

    fn put(&self, content: &Bytes) -> Result<()> {
        self.replace(&content[..])
    }

    fn put_if_absent(&self, content: &Bytes) -> Result<bool> {
        let is_new = match self.stage(&content[..])?.persist_noclobber(self.path) {
            Ok(()) => true,
            Err(failure) if failure.error.kind() == ErrorKind::AlreadyExists => false,
            Err(failure) => return Err(self.failed("write", &failure.error)),
        };
        self.sync_folders().map(|()| is_new)
    }

    fn upload(&self, file: &Path) -> Result<()> {
        let failed = |error| self.failed("write", &error);
        let content = fs::File::open(file).map_err(failed)?;
        self.synced(content.sync_all())?;

        match self.create_folder().and_then(|_| fs::rename(file, self.path)) {
            Ok(()) => self.sync_folders(),
            Err(error) if error.kind() == ErrorKind::CrossesDevices => {
                self.replace(content)?;
                fs::remove_file(file).map_err(failed)
            }
            Err(error) => Err(failed(error)),
        }
    }

    fn list(&self, after: &str, visit: &mut dyn FnMut(Entry) -> Result<()>) -> Result<()> {
        let after = self.path.join(after);
        let mut folders = vec![self.path.to_owned()];
        while let Some(folder) = folders.pop() {
            for item in self.found("list", fs::read_dir(folder))?.into_iter().flatten() {
                let Some(item) = self.found("list", item)? else { continue };
                let path = item.path();
                if self.found("list", item.file_type())?.is_some_and(|kind| kind.is_dir()) {
                    folders.push(path);
                } else if path.as_os_str() > after.as_os_str() {
                    LocalFile { path: &path, access: self.access }.head()?.map_or(Ok(()), &mut *visit)?;
                }
            }
        }

        Ok(())
    }

    fn delete(&self) -> Result<()> {
        self.found("delete", fs::remove_file(self.path)).map(drop)
    }
}

impl LocalFile<'_> {
    fn replace(&self, content: impl Read) -> Result<()> {
        self.stage(content)?.persist(self.path).map_err(|failure| self.failed("write", &failure.error))?;
        self.sync_folders()
    }

    /// Writes a hidden file beside this one.
    fn stage(&self, mut content: impl Read) -> Result<TempPath> {
        let staged = self.create_folder().and_then(|folder| {
            // Other users read the table, as far as the umask allows.
            let mut file = tempfile::Builder::new().permissions(Permissions::from_mode(0o666)).tempfile_in(folder)?;
            io::copy(&mut content, file.as_file_mut()).map(|_| file)
        });
        let staged = staged.map_err(|error| self.failed("write", &error))?;
        self.synced(staged.as_file().sync_all()).map(|()| staged.into_temp_path())
    }

    fn create_folder(&self) -> io::Result<&Path> {
        let folder = self.path.parent().unwrap_or(self.path);
        fs::create_dir_all(folder).map(|()| folder)
    }

    /// Any folder above the file may be new, and created by a writer that hasn't synced it yet.
    fn sync_folders(&self) -> Result<()> {
        let mut device = None;
        for path in self.path.ancestors().skip(1) {
            let (folder, on) = match fs::File::open(path).and_then(|folder| folder.metadata().map(|about| (folder, about.dev())))
            {
                Err(error) if error.kind() == ErrorKind::PermissionDenied && device.is_some() => break,
                opened => opened.map_err(|error| self.failed("write", &error))?,
            };
            if *device.get_or_insert(on) != on {
                break;
            }
            self.synced(folder.sync_all())?;
        }

        Ok(())
    }

    fn synced(&self, result: io::Result<()>) -> Result<()> {
        result.map_err(|error| Diagnostic { code: Code::SinkPoisoned, ..self.failed("sync", &error) })
    }

    fn found<T>(&self, verb: &str, result: io::Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            result => result.map(Some).map_err(|error| self.failed(verb, &error)),
        }
    }

    fn failed(&self, verb: &str, error: &io::Error) -> Diagnostic {
        Diagnostic::new(self.access.unavailable(), format!("cannot {verb} '{}': {error}", self.path.display()))
            .hint("check the path, its permissions and the disk")
    }
}

fn read(path: &Path, range: Range<u64>) -> io::Result<Bytes> {
    let mut file = fs::File::open(path)?;
    let length = file.metadata()?.len().min(range.end).saturating_sub(range.start);
    if length > READ_BYTES_MAX {
        return Err(io::Error::other(format!("{length} bytes exceed the limit of {READ_BYTES_MAX}")));
    }

    let mut content = Vec::with_capacity(length as usize);
    file.seek(SeekFrom::Start(range.start))?;
    file.take(length).read_to_end(&mut content)?;
    Ok(content.into())
}

fn entry(path: &Path, metadata: &Metadata) -> Entry {
    let modified_ms = metadata.mtime().saturating_mul(1000).saturating_add(metadata.mtime_nsec() / 1_000_000);
    Entry { location: path.to_string_lossy().into_owned(), bytes: metadata.len(), modified_ms }
}
