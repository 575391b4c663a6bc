//! Asynchronous access to the files of one directory: the only disk interface of logs and checkpoints.
//!
//! Every device guarantees:
//! - Operations may take effect and complete in any order. To order two, wait for the first one's completion.
//! - The effect of a completed `Write`, `Allocate` or `Truncate` is durable once a `Sync` (or `WriteSync`) of that file that was
//!   submitted afterwards has succeeded. Before that a crash may keep any sectors of it.
//! - The effect of a completed `Create`, `Rename` or `Remove` is durable once a `SyncDir` that was submitted afterwards has
//!   succeeded.
//! - After a failed `Sync` the state of earlier writes is unknown, and trying again proves nothing (see "Can Applications Recover
//!   from fsync Failures?", ATC 2020). The caller must stop and recover.

mod direct;
mod files;
mod open;
mod read_only;
mod sim;
mod threads;
mod uring;

use std::fmt;
use std::time::Duration;

pub use files::FileDevice;
pub use open::{Backend, DeviceOptions, DirectIo, Opened, open_checkpoint_device, open_device, open_device_with};
pub use read_only::ReadOnlyDevice;
pub use sim::{Fault, SimDevice};
pub use threads::ThreadsDevice;
pub use uring::UringDevice;

/// A file's name inside the device's directory: letters, digits, `-`, `_`, `.`; not beginning with a dot; at most 128 bytes.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FileName(std::sync::Arc<str>);

impl FileName {
    /// Returns `None` if `name` isn't a valid file name.
    #[must_use]
    pub fn new(name: &str) -> Option<Self> {
        let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        (!name.is_empty() && name.len() <= 128 && !name.starts_with('.') && name.chars().all(fits)).then(|| Self(name.into()))
    }

    /// As text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Identifies a submitted operation until it completes. A device never reuses a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Token(pub u64);

/// A device operation. Offsets and lengths are in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeviceOp {
    /// Creates an empty file; fails if it exists.
    Create {
        /// The file.
        file: FileName,
    },
    /// Writes all of `data`, lengthening the file where needed.
    Write {
        /// The file.
        file: FileName,
        /// The file offset.
        offset: u64,
        /// The bytes to write.
        data: Vec<u8>,
    },
    /// `Write` followed by `Sync`, in one round trip.
    WriteSync {
        /// The file.
        file: FileName,
        /// The file offset.
        offset: u64,
        /// The bytes to write.
        data: Vec<u8>,
    },
    /// Reads up to `len` bytes; fewer only at the end of the file.
    Read {
        /// The file.
        file: FileName,
        /// The file offset.
        offset: u64,
        /// The maximum number of bytes.
        len: usize,
    },
    /// Makes the file's content and length durable.
    Sync {
        /// The file.
        file: FileName,
    },
    /// Makes the directory's entries durable.
    SyncDir,
    /// Extends the file to `len` with allocated zeros, so that later writes within it need no more space.
    Allocate {
        /// The file.
        file: FileName,
        /// The new length; nothing happens when it is not above the old.
        len: u64,
    },
    /// Sets the file's length.
    Truncate {
        /// The file.
        file: FileName,
        /// The new length.
        len: u64,
    },
    /// Renames a file, replacing any existing target.
    Rename {
        /// The old name.
        from: FileName,
        /// The new name.
        to: FileName,
    },
    /// Removes a file.
    Remove {
        /// The file.
        file: FileName,
    },
    /// Lists all files with their lengths; links are followed. An entry that isn't a file (a directory, a broken link) is listed
    /// with length 0: reading it is an error.
    List,
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Done {
    /// Success without data.
    Nothing,
    /// What was read.
    Data(Vec<u8>),
    /// All files, sorted by name.
    Files(Vec<(FileName, u64)>),
}

/// A completed operation.
#[derive(Debug)]
pub struct Completion {
    /// Its token.
    pub token: Token,
    /// Its result.
    pub result: Result<Done, DeviceError>,
}

/// Why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DeviceError {
    /// No such file.
    #[error("{file}: no such file")]
    NotFound {
        /// The file.
        file: FileName,
    },
    /// `Create` of a file that already exists.
    #[error("{file}: file already exists")]
    Exists {
        /// The file.
        file: FileName,
    },
    /// No space is left.
    #[error("{file}: no space left on the device")]
    NoSpace {
        /// The file.
        file: FileName,
    },
    /// Another process has locked the directory.
    #[error("{directory}: in use by another process")]
    Locked {
        /// The directory.
        directory: String,
    },
    /// Any other system error.
    #[error("{what}: {message}")]
    Io {
        /// Which operation, on which file.
        what: String,
        /// The system's error message.
        message: String,
    },
    /// A simulated machine is off.
    #[error("the device is no longer available")]
    Gone,
}

/// Files of one directory.
pub trait Device: fmt::Debug {
    /// Starts an operation. Never fails: errors come with the completion.
    fn submit(&mut self, op: DeviceOp) -> Token;

    /// Starts several operations, with one system call where possible. Returns their tokens, in order.
    fn submit_all(&mut self, ops: Vec<DeviceOp>) -> Vec<Token> {
        ops.into_iter().map(|op| self.submit(op)).collect()
    }

    /// Fills `into` if that needs no waiting, as when the page cache has the bytes. After `false`, submit a read.
    fn read_cached(&mut self, _file: &FileName, _offset: u64, _into: &mut [u8]) -> bool {
        false
    }

    /// Appends new completions to `done` without blocking.
    fn poll(&mut self, done: &mut Vec<Completion>);

    /// Blocks until [`poll`](Self::poll) has a completion, nothing is in flight, or the timeout expires.
    fn wait(&mut self, timeout: Duration);

    /// Performs one operation and waits for it. For recovery and other places where nothing else is in flight.
    fn execute(&mut self, op: DeviceOp) -> Result<Done, DeviceError> {
        let token = self.submit(op);
        let mut done = Vec::new();
        loop {
            self.poll(&mut done);
            if let Some(at) = done.iter().position(|c| c.token == token) {
                assert_eq!(done.len(), 1, "execute requires a device with no other operation in flight");
                return done.swap_remove(at).result;
            }
            self.wait(Duration::from_millis(100));
        }
    }

    /// Performs one [`DeviceOp::WriteSync`] like [`execute`](Self::execute), and returns its buffer for reuse where possible.
    fn write_sync(&mut self, file: FileName, offset: u64, data: Vec<u8>) -> (Result<(), DeviceError>, Vec<u8>) {
        (self.execute(DeviceOp::WriteSync { file, offset, data }).map(|_| ()), Vec::new())
    }
}

impl<D: Device + ?Sized> Device for Box<D> {
    fn submit(&mut self, op: DeviceOp) -> Token {
        (**self).submit(op)
    }

    fn submit_all(&mut self, ops: Vec<DeviceOp>) -> Vec<Token> {
        (**self).submit_all(ops)
    }

    fn read_cached(&mut self, file: &FileName, offset: u64, into: &mut [u8]) -> bool {
        (**self).read_cached(file, offset, into)
    }

    fn poll(&mut self, done: &mut Vec<Completion>) {
        (**self).poll(done);
    }

    fn wait(&mut self, timeout: Duration) {
        (**self).wait(timeout);
    }

    fn execute(&mut self, op: DeviceOp) -> Result<Done, DeviceError> {
        (**self).execute(op)
    }

    fn write_sync(&mut self, file: FileName, offset: u64, data: Vec<u8>) -> (Result<(), DeviceError>, Vec<u8>) {
        (**self).write_sync(file, offset, data)
    }
}

impl<D: Device + ?Sized> Device for &mut D {
    fn submit(&mut self, op: DeviceOp) -> Token {
        (**self).submit(op)
    }

    fn submit_all(&mut self, ops: Vec<DeviceOp>) -> Vec<Token> {
        (**self).submit_all(ops)
    }

    fn read_cached(&mut self, file: &FileName, offset: u64, into: &mut [u8]) -> bool {
        (**self).read_cached(file, offset, into)
    }

    fn poll(&mut self, done: &mut Vec<Completion>) {
        (**self).poll(done);
    }

    fn wait(&mut self, timeout: Duration) {
        (**self).wait(timeout);
    }

    fn execute(&mut self, op: DeviceOp) -> Result<Done, DeviceError> {
        (**self).execute(op)
    }

    fn write_sync(&mut self, file: FileName, offset: u64, data: Vec<u8>) -> (Result<(), DeviceError>, Vec<u8>) {
        (**self).write_sync(file, offset, data)
    }
}

impl DeviceOp {
    /// The operation and its file, for messages.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Create { file } => format!("create {file}"),
            Self::Write { file, offset, data } | Self::WriteSync { file, offset, data } => {
                format!("write {file} at {offset}, {} B", data.len())
            }
            Self::Read { file, offset, len } => format!("read {file} at {offset}, {len} B"),
            Self::Sync { file } => format!("sync {file}"),
            Self::SyncDir => "sync the directory".to_owned(),
            Self::Allocate { file, len } => format!("allocate {file} to {len}"),
            Self::Truncate { file, len } => format!("truncate {file} to {len}"),
            Self::Rename { from, to } => format!("rename {from} to {to}"),
            Self::Remove { file } => format!("remove {file}"),
            Self::List => "list the directory".to_owned(),
        }
    }

    /// The file that the operation targets.
    pub(crate) fn file(&self) -> Option<&FileName> {
        match self {
            Self::Create { file }
            | Self::Write { file, .. }
            | Self::WriteSync { file, .. }
            | Self::Read { file, .. }
            | Self::Sync { file }
            | Self::Allocate { file, .. }
            | Self::Truncate { file, .. }
            | Self::Rename { from: file, .. }
            | Self::Remove { file } => Some(file),
            Self::SyncDir | Self::List => None,
        }
    }
}
