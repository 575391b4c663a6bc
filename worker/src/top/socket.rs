//! How `tiderace top` reaches jobs: each `tiderace run` listens on a socket in a folder private to its user, and answers a
//! connection with one [`Sample`]. It never reads from the connection. A file beside the socket asks the job to stop; unlike a
//! second signal, a second request doesn't abort it. The job removes the file once it has its final checkpoint.

use std::fs::{self, DirBuilder};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::Sample;

/// How long a job waits for a client that doesn't read its answer.
const WRITE_TIME_MAX: Duration = Duration::from_millis(200);
/// How long a job's answer may take.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);
/// The largest answer that is read.
const ANSWER_BYTES_MAX: u64 = 16 << 20;
const EXTENSION: &str = "sock";
const STOP_EXTENSION: &str = "stop";

/// The folder of this user's sockets; created if it is missing.
pub(super) fn folder() -> io::Result<PathBuf> {
    let user = rustix::process::geteuid().as_raw();
    let parent = std::env::var_os("XDG_RUNTIME_DIR").filter(|path| !path.is_empty());
    let folder = parent.map_or_else(std::env::temp_dir, PathBuf::from).join(format!("tiderace-{user}"));
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", folder.display()));
    DirBuilder::new().recursive(true).mode(0o700).create(&folder).map_err(named)?;

    let found = fs::symlink_metadata(&folder).map_err(named)?;
    if found.uid() != user || found.mode() & 0o077 != 0 {
        return Err(named(io::Error::other("other users have access to it")));
    }

    Ok(folder)
}

/// A job's listening socket, removed on drop.
pub(crate) struct Socket {
    listener: UnixListener,
    path: PathBuf,
    checkpoint_directory: Option<PathBuf>,
}

impl Socket {
    pub fn open() -> io::Result<Self> {
        let path = path_of(std::process::id())?;
        // A killed process may have had the same pid. If its socket can't be removed, `bind` reports the error.
        drop(fs::remove_file(&path));
        drop(fs::remove_file(path.with_extension(STOP_EXTENSION)));
        let listener = UnixListener::bind(&path)?;
        listener.set_nonblocking(true)?;
        Ok(Self { listener, path, checkpoint_directory: None })
    }

    /// Lets `tiderace savepoint` find the job's checkpoints.
    pub fn with_directory(mut self, directory: Option<&Path>) -> Self {
        // JSON can't hold other paths.
        self.checkpoint_directory =
            directory.and_then(|path| std::path::absolute(path).ok()).filter(|path| path.to_str().is_some());
        self
    }

    /// Whether `tiderace savepoint --stop` has asked the job to stop.
    pub fn is_asked_to_stop(&self) -> bool {
        self.path.with_extension(STOP_EXTENSION).exists()
    }

    /// Tells `tiderace savepoint --stop` that the newest checkpoint has all that the job has read.
    pub fn confirm_stop(&self) {
        drop(fs::remove_file(self.path.with_extension(STOP_EXTENSION)));
    }

    /// Answers one connection, if one waits.
    pub fn answer(&self, sample: impl FnOnce() -> Sample) {
        let Ok((mut stream, _)) = self.listener.accept() else { return };
        let sample = Sample { checkpoint_directory: self.checkpoint_directory.clone(), ..sample() };
        let _who_asked_has_gone =
            stream.set_write_timeout(Some(WRITE_TIME_MAX)).and_then(|()| stream.write_all(&serde_json::to_vec(&sample)?));
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // If this fails, the next `tiderace top` removes it.
        drop(fs::remove_file(&self.path));
    }
}

fn path_of(process: u32) -> io::Result<PathBuf> {
    Ok(folder()?.join(format!("{process}.{EXTENSION}")))
}

/// Asks the job of a process to stop with a final checkpoint.
pub(crate) fn ask_to_stop(process: u32) -> io::Result<()> {
    fs::write(path_of(process)?.with_extension(STOP_EXTENSION), "")
}

/// Removes the request from a job that has ended. Returns whether the job had left it unconfirmed.
pub(crate) fn withdraw_stop(process: u32) -> bool {
    path_of(process).and_then(|path| fs::remove_file(path.with_extension(STOP_EXTENSION))).is_ok()
}

/// Whether a process still runs its job.
pub(crate) fn is_listening(process: u32) -> bool {
    path_of(process).and_then(UnixStream::connect).is_ok()
}

/// A sample of each job that answers, in the order of their processes.
pub(super) fn ask_all(folder: &Path) -> io::Result<Vec<Sample>> {
    let mut samples = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_none_or(|extension| extension != EXTENSION) {
            continue;
        }

        match ask(&path) {
            Ok(sample) => samples.push(sample),
            // Its process was killed.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused && !has_process(&path) => drop(fs::remove_file(&path)),
            // The job is starting, exiting or suspended.
            Err(_) => {}
        }
    }

    samples.sort_by_key(|sample| sample.process);
    Ok(samples)
}

fn has_process(socket: &Path) -> bool {
    socket.file_stem().is_some_and(|process| Path::new("/proc").join(process).exists())
}

fn ask(path: &Path) -> io::Result<Sample> {
    let stream = UnixStream::connect(path)?;
    stream.set_read_timeout(Some(ANSWER_TIME_MAX))?;
    let mut answer = Vec::new();
    stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer)?;
    Ok(serde_json::from_slice(&answer)?)
}
