//! The worker's folder on its volume, with one user at a time.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::mem::ManuallyDrop;
use std::path::Path;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use tiderace_engine::error::{Code, Diagnostic};
use tiderace_storage::create_directory;

const LOCK: &str = "lock";
/// How long to wait for a process that is still exiting.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// A node's lock of its working directory. The next node must not start while sinks or Raft may still write, so only the end of the
/// process releases it.
#[derive(Debug, Default)]
pub(crate) struct WorkLock(OnceLock<ManuallyDrop<File>>);

impl WorkLock {
    /// Creates the folder if needed, and locks it unless an earlier deploy epoch has.
    pub fn hold(&self, path: &Path) -> Result<(), Diagnostic> {
        if self.0.get().is_none() {
            let lock = lock_within(path, LOCK_TIMEOUT)?;
            self.0.get_or_init(|| ManuallyDrop::new(lock));
        }
        Ok(())
    }
}

/// Closing the file releases the lock.
fn lock_within(path: &Path, timeout: Duration) -> Result<File, Diagnostic> {
    let unusable = |error: io::Error| {
        Diagnostic::new(Code::WorkDirectory, format!("cannot use the working directory {}: {error}", path.display()))
            .hint("it must be writable by this process or by the pod's fsGroup")
    };
    create_directory(path).map_err(unusable)?;

    let lock = OpenOptions::new().create(true).truncate(false).write(true).open(path.join(LOCK)).map_err(unusable)?;
    let deadline = Instant::now() + timeout;
    loop {
        match lock.try_lock() {
            Ok(()) => return Ok(lock),
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(50)),
            Err(TryLockError::WouldBlock) => {
                return Err(unusable(io::Error::other("it is locked by another process"))
                    .hint("only one worker can use it at a time; the lock is released when that process exits"));
            }
            Err(TryLockError::Error(error)) => return Err(unusable(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn it_has_one_user() {
        let folder = tempfile::tempdir().unwrap();
        let first = lock_within(folder.path(), LOCK_TIMEOUT).unwrap();
        let second = lock_within(folder.path(), Duration::ZERO).unwrap_err();
        assert!(second.code == Code::WorkDirectory && second.message.contains("another process"), "{second}");

        drop(first);
        lock_within(folder.path(), LOCK_TIMEOUT).unwrap();

        let file = folder.path().join("file");
        std::fs::write(&file, "").unwrap();
        assert_eq!(lock_within(&file, LOCK_TIMEOUT).unwrap_err().code, Code::WorkDirectory);
    }
}
