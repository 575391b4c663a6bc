//! A device that uses plain system calls: `submit` performs the operation before it returns.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use rustix::fs::{AtFlags, FlockOperation, flock, unlinkat};
use rustix::io::{ReadWriteFlags, preadv2};

use super::direct;
use super::{Completion, Device, DeviceError, DeviceOp, Done, FileName, Token};
use crate::durable_names::{create_directory, synced};
use crate::raw::{Buffer, SYSTEM_PAGE_BYTES};

const LOCK_FILE: &str = ".lock";
/// Zeros are written in pieces of this size.
const ZEROS_BYTES: usize = 1 << 20;
/// A read up to this length is tried without asking for the file's length first.
const SHORT_READ_BYTES: usize = 16 << 10;
/// Maximum number of files kept open.
const OPEN_FILES_MAX: usize = 256;

/// A device that uses `pread`, `pwrite` and `fdatasync`. Holds the directory's lock file until dropped.
#[derive(Debug)]
pub struct FileDevice {
    directory: PathBuf,
    directory_file: Arc<File>,
    _lock: DirectoryLock,
    files: HashMap<FileName, Arc<File>>,
    /// The same files, opened for direct I/O.
    direct_files: HashMap<FileName, Arc<File>>,
    /// Alignment for direct I/O, where it is possible.
    direct_alignment_bytes: Option<usize>,
    next_token: u64,
    done: Vec<Completion>,
}

/// The locked lock file of a directory.
#[derive(Debug)]
struct DirectoryLock(File);

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Closing isn't enough: a child that another thread is starting holds a copy of the descriptor until it calls exec.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

/// A file for one operation.
#[derive(Clone, Debug)]
pub(super) struct OpenFile {
    /// Through the page cache.
    pub(super) file: Arc<File>,
    /// The direct I/O handle, if the operation should try it first.
    pub(super) direct: Option<Arc<File>>,
}

impl FileDevice {
    /// Opens a directory, creates it if missing, and locks it.
    pub fn open(directory: &Path) -> Result<Self, DeviceError> {
        let failed = |e: &io::Error| DeviceError::Io { what: format!("open {}", directory.display()), message: e.to_string() };
        create_directory(directory).map_err(|e| failed(&e))?;
        let path = directory.join(LOCK_FILE);

        let lock = OpenOptions::new().create(true).truncate(false).write(true).open(&path).map_err(|e| failed(&e))?;
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(rustix::io::Errno::WOULDBLOCK) => return Err(DeviceError::Locked { directory: directory.display().to_string() }),
            Err(errno) => return Err(failed(&errno.into())),
        }

        let lock = DirectoryLock(lock);
        let directory_file = Arc::new(File::open(directory).map_err(|e| failed(&e))?);
        Ok(Self {
            directory: directory.to_owned(),
            directory_file,
            _lock: lock,
            files: HashMap::new(),
            direct_files: HashMap::new(),
            direct_alignment_bytes: None,
            next_token: 0,
            done: Vec::new(),
        })
    }

    /// Enables direct I/O for large aligned reads and writes. Returns the alignment, or why it isn't possible.
    pub(super) fn allow_direct(&mut self) -> Result<usize, String> {
        let found = direct::probe(&self.directory);
        self.direct_alignment_bytes = found.as_ref().ok().copied();
        found
    }

    /// Like [`allow_direct`](Self::allow_direct), without writing a file to find out. Each operation falls back by itself.
    pub(super) fn try_direct(&mut self) {
        self.direct_alignment_bytes = Some(SYSTEM_PAGE_BYTES);
    }

    pub(super) fn token(&mut self) -> Token {
        self.next_token += 1;
        Token(self.next_token)
    }

    /// Whether no completion waits to be polled.
    pub(super) fn is_idle(&self) -> bool {
        self.done.is_empty()
    }

    pub(super) fn complete(&mut self, token: Token, result: Result<Done, DeviceError>) {
        self.done.push(Completion { token, result });
    }

    fn path(&self, file: &FileName) -> PathBuf {
        self.directory.join(file.as_str())
    }

    /// The file, opened.
    pub(super) fn file(&mut self, file: &FileName) -> io::Result<Arc<File>> {
        if let Some(open) = self.files.get(file) {
            return Ok(Arc::clone(open));
        }
        let open = Arc::new(OpenOptions::new().read(true).write(true).open(self.path(file))?);
        keep_open(&mut self.files, file, Arc::clone(&open));
        Ok(open)
    }

    fn direct_file(&mut self, file: &FileName) -> io::Result<Arc<File>> {
        if let Some(open) = self.direct_files.get(file) {
            return Ok(Arc::clone(open));
        }
        let open = Arc::new(direct::open(&self.path(file))?);
        keep_open(&mut self.direct_files, file, Arc::clone(&open));
        Ok(open)
    }

    /// Opens what an operation needs: the file of a read, write or sync, the directory of a removal or of its own sync. A file that is to
    /// be removed leaves the cache of open files.
    pub(super) fn open_for(&mut self, op: &DeviceOp) -> io::Result<OpenFile> {
        let (name, offset, len) = match op {
            DeviceOp::SyncDir => return Ok(OpenFile { file: Arc::clone(&self.directory_file), direct: None }),
            DeviceOp::Remove { file } => {
                self.files.remove(file);
                self.direct_files.remove(file);
                return Ok(OpenFile { file: Arc::clone(&self.directory_file), direct: None });
            }
            DeviceOp::Write { file, offset, data } | DeviceOp::WriteSync { file, offset, data } => (file, *offset, data.len()),
            DeviceOp::Read { file, offset, len } => (file, *offset, *len),
            DeviceOp::Sync { file } => (file, 0, 0),
            _ => unreachable!("only called for operations on open files"),
        };

        let file = self.file(name)?;
        let mut direct = None;
        if self.direct_alignment_bytes.is_some_and(|alignment| direct::is_eligible(alignment, offset, len)) {
            // The end of a file may be unaligned.
            let is_inside = !matches!(op, DeviceOp::Read { .. }) || file.metadata()?.len() >= offset.saturating_add(len as u64);
            // No error: a file that can't be opened for direct I/O goes through the cache.
            direct = if is_inside { self.direct_file(name).ok() } else { None };
        }

        Ok(OpenFile { file, direct })
    }

    pub(super) fn perform(&mut self, op: &DeviceOp) -> Result<Done, DeviceError> {
        self.attempt(op).map_err(|e| error(op, &e))
    }

    fn attempt(&mut self, op: &DeviceOp) -> io::Result<Done> {
        match op {
            DeviceOp::Create { file } => {
                let open = OpenOptions::new().read(true).write(true).create_new(true).open(self.path(file))?;
                keep_open(&mut self.files, file, Arc::new(open));
            }
            DeviceOp::Write { .. }
            | DeviceOp::WriteSync { .. }
            | DeviceOp::Read { .. }
            | DeviceOp::Sync { .. }
            | DeviceOp::SyncDir
            | DeviceOp::Remove { .. } => return perform_on(&self.open_for(op)?, op),
            DeviceOp::Allocate { file, len } => {
                let file = self.file(file)?;
                let mut at = file.metadata()?.len();
                let zeros = vec![0; ZEROS_BYTES.min(usize::try_from(len.saturating_sub(at)).unwrap_or(ZEROS_BYTES))];
                while at < *len {
                    let piece = zeros.len().min(usize::try_from(len - at).unwrap_or(usize::MAX));
                    file.write_all_at(&zeros[..piece], at)?;
                    at += piece as u64;
                }
            }
            DeviceOp::Truncate { file, len } => self.file(file)?.set_len(*len)?,
            DeviceOp::Rename { from, to } => {
                fs::rename(self.path(from), self.path(to))?;
                for files in [&mut self.files, &mut self.direct_files] {
                    files.remove(to);
                    if let Some(open) = files.remove(from) {
                        files.insert(to.clone(), open);
                    }
                }
            }
            DeviceOp::List => {
                let mut files = Vec::new();
                for entry in fs::read_dir(&self.directory)? {
                    let entry = entry?;
                    // Files with names that this crate never generates aren't ours.
                    if let Some(name) = entry.file_name().to_str().and_then(FileName::new)
                        && let Some(len) = listed_bytes(&entry)?
                    {
                        files.push((name, len));
                    }
                }

                files.sort();
                return Ok(Done::Files(files));
            }
        }

        Ok(Done::Nothing)
    }
}

/// The length of a directory entry; `None` when it was removed meanwhile. Links are followed. A non-file or a broken link has
/// length 0: reading it is an error, so it is never mistaken for absent.
pub(super) fn listed_bytes(entry: &fs::DirEntry) -> io::Result<Option<u64>> {
    match fs::metadata(entry.path()) {
        Ok(metadata) => Ok(Some(if metadata.is_file() { metadata.len() } else { 0 })),
        Err(_) => match entry.metadata() {
            Ok(_) => Ok(Some(0)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(e),
        },
    }
}

fn keep_open(files: &mut HashMap<FileName, Arc<File>>, name: &FileName, file: Arc<File>) {
    if files.len() >= OPEN_FILES_MAX {
        files.clear();
    }
    files.insert(name.clone(), file);
}

/// Performs an operation whose file [`FileDevice::open_for`] has opened. Falls back to the cache where direct I/O fails.
pub(super) fn perform_on(open: &OpenFile, op: &DeviceOp) -> io::Result<Done> {
    match op {
        DeviceOp::Write { offset, data, .. } => write_all(open, data, *offset)?,
        DeviceOp::WriteSync { offset, data, .. } => {
            write_all(open, data, *offset)?;
            open.file.sync_data()?;
        }
        DeviceOp::Read { offset, len, .. } => return read_up_to(open, *offset, *len).map(Done::Data),
        DeviceOp::Sync { .. } => open.file.sync_data()?,
        DeviceOp::SyncDir => synced(open.file.sync_all())?,
        DeviceOp::Remove { file } => unlinkat(&*open.file, file.as_str(), AtFlags::empty())?,
        _ => unreachable!("only called for operations on open files"),
    }

    Ok(Done::Nothing)
}

fn write_all(open: &OpenFile, data: &[u8], offset: u64) -> io::Result<()> {
    if let Some(direct) = &open.direct {
        let mut buffer = Buffer::for_direct_io(data.len());
        buffer.bytes_mut()[..data.len()].copy_from_slice(data);
        match direct.write_all_at(&buffer.bytes()[..data.len()], offset) {
            // The rest of a short write may be unaligned.
            Err(e) if e.kind() == io::ErrorKind::InvalidInput => {}
            result => return result,
        }
    }

    open.file.write_all_at(data, offset)
}

fn read_up_to(open: &OpenFile, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    if let Some(direct) = &open.direct {
        let mut buffer = Buffer::for_direct_io(len);
        match read_exactly(direct, &mut buffer.bytes_mut()[..len], offset) {
            // The file has become shorter meanwhile.
            Err(e) if e.kind() == io::ErrorKind::InvalidInput => {}
            Err(e) => return Err(e),
            Ok(filled) => return Ok(buffer.bytes()[..filled].to_vec()),
        }
    }

    let mut data = vec![0; readable_bytes(&open.file, offset, len)?];
    let filled = read_exactly(&open.file, &mut data, offset)?;
    data.truncate(filled);
    Ok(data)
}

/// The size of the buffer for a read. A long one is bounded by the file's length, as the requested length may be corrupt.
pub(super) fn readable_bytes(file: &File, offset: u64, len: usize) -> io::Result<usize> {
    // The system refuses offsets from 2^63 on, instead of reading nothing.
    if len <= SHORT_READ_BYTES && offset < 1 << 62 {
        return Ok(len);
    }
    Ok(usize::try_from(file.metadata()?.len().saturating_sub(offset)).unwrap_or(usize::MAX).min(len))
}

/// The result of a short read, if the page cache has all of it. Never waits for the disk.
pub(super) fn read_cached(open: &OpenFile, op: &DeviceOp) -> Option<Done> {
    let DeviceOp::Read { offset, len: len @ 1..=SHORT_READ_BYTES, .. } = op else { return None };
    if open.direct.is_some() {
        return None;
    }
    let mut data = vec![0; *len];
    fill_from_cache(&open.file, *offset, &mut data).then_some(Done::Data(data))
}

fn fill_from_cache(file: &File, offset: u64, into: &mut [u8]) -> bool {
    let len = into.len();
    offset < 1 << 62 && preadv2(file, &mut [io::IoSliceMut::new(into)], offset, ReadWriteFlags::NOWAIT) == Ok(len)
}

/// Reads until the buffer is full or the file ends; returns the bytes read.
fn read_exactly(file: &File, into: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut filled = 0;
    while filled < into.len() {
        match file.read_at(&mut into[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(n) => filled += n,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }

    Ok(filled)
}

/// Converts a system error of an operation.
pub(super) fn error(op: &DeviceOp, error: &io::Error) -> DeviceError {
    let file = op.file().cloned();
    match (error.kind(), file) {
        (io::ErrorKind::NotFound, Some(file)) => DeviceError::NotFound { file },
        (io::ErrorKind::AlreadyExists, Some(file)) => DeviceError::Exists { file },
        (io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded, Some(file)) => DeviceError::NoSpace { file },
        _ => DeviceError::Io { what: op.describe(), message: error.to_string() },
    }
}

impl Device for FileDevice {
    fn submit(&mut self, op: DeviceOp) -> Token {
        let token = self.token();
        let result = self.perform(&op);
        self.complete(token, result);
        token
    }

    fn read_cached(&mut self, file: &FileName, offset: u64, into: &mut [u8]) -> bool {
        self.files.get(file).is_some_and(|file| fill_from_cache(file, offset, into))
    }

    fn poll(&mut self, done: &mut Vec<Completion>) {
        done.append(&mut self.done);
    }

    fn wait(&mut self, _timeout: Duration) {}

    fn write_sync(&mut self, file: FileName, offset: u64, data: Vec<u8>) -> (Result<(), DeviceError>, Vec<u8>) {
        let op = DeviceOp::WriteSync { file, offset, data };
        let result = self.perform(&op).map(|_| ());
        let DeviceOp::WriteSync { data, .. } = op else { unreachable!("opened above") };
        (result, data)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_the_lock_descriptor_does_not_keep_the_directory_locked() {
        let directory = tempfile::tempdir().unwrap();
        let device = FileDevice::open(directory.path()).unwrap();
        let _inherited = device._lock.0.try_clone().unwrap();
        drop(device);
        FileDevice::open(directory.path()).unwrap();
    }
}
