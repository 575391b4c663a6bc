//! Copying files with their checksums, several at once, with progress reports.

use std::fs::{self, File};
use std::hash::Hasher as _;
use std::io::{self, Read, Seek as _, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tiderace_storage::FileName;
use twox_hash::XxHash3_64;

use crate::error::{Diagnostic, Result};

/// How many files are copied at once.
const FILES_IN_FLIGHT_MAX: usize = 4;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const BUFFER_BYTES: usize = 1 << 20;

/// Receives one line for each progress report, and for each wait.
pub type Say<'a> = &'a (dyn Fn(&str) + Sync);

/// Identifies the content of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest {
    pub bytes: u64,
    pub xxh3: String,
}

impl Digest {
    pub(crate) fn of(content: &[u8]) -> Self {
        Self { bytes: content.len() as u64, xxh3: format!("{:016x}", XxHash3_64::oneshot(content)) }
    }

    /// How a file with this digest differs from the expected one.
    pub(crate) fn difference(&self, expected: &Self) -> Option<String> {
        if self.bytes != expected.bytes {
            return Some(format!("it has {} bytes instead of {}", self.bytes, expected.bytes));
        }
        (self != expected).then(|| "checksum mismatch".to_owned())
    }
}

/// Reports how far a long copy is.
pub(crate) struct Progress<'a> {
    verb: &'static str,
    total_bytes: u64,
    done_bytes: AtomicU64,
    reported: Mutex<Instant>,
    say: Say<'a>,
}

impl<'a> Progress<'a> {
    pub(crate) fn new(verb: &'static str, total_bytes: u64, say: Say<'a>) -> Self {
        Self { verb, total_bytes, done_bytes: AtomicU64::new(0), reported: Mutex::new(Instant::now()), say }
    }

    pub(crate) fn silent() -> Self {
        Self::new("", 0, &|_| {})
    }

    fn add(&self, bytes: u64) {
        // A file that is sent again counts twice.
        let done_bytes = (self.done_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes).min(self.total_bytes);
        let mut reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        if reported.elapsed() >= PROGRESS_INTERVAL {
            *reported = Instant::now();
            (self.say)(&format!("{} {} of {} MiB", self.verb, done_bytes >> 20, self.total_bytes.div_ceil(1 << 20)));
        }
    }
}

/// A reader or writer that computes the digest of what passes through it.
pub(crate) struct Digesting<'a, T> {
    inner: T,
    hasher: XxHash3_64,
    bytes: u64,
    progress: &'a Progress<'a>,
}

impl<'a, T> Digesting<'a, T> {
    pub(crate) fn new(inner: T, progress: &'a Progress<'a>) -> Self {
        Self { inner, hasher: XxHash3_64::new(), bytes: 0, progress }
    }

    pub(crate) fn digest(&self) -> Digest {
        Digest { bytes: self.bytes, xxh3: format!("{:016x}", self.hasher.finish()) }
    }

    fn add(&mut self, passed: &[u8]) -> usize {
        self.hasher.write(passed);
        self.bytes += passed.len() as u64;
        self.progress.add(passed.len() as u64);
        passed.len()
    }
}

impl<T: Read> Read for Digesting<'_, T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.inner.read(buffer).map(|bytes| self.add(&buffer[..bytes]))
    }
}

impl<T: Write> Write for Digesting<'_, T> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.inner.write(buffer).map(|bytes| self.add(&buffer[..bytes]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Copies a file from its start.
pub(crate) fn copy(mut file: &File, target: &mut dyn Write, progress: &Progress<'_>) -> io::Result<Digest> {
    file.rewind()?;
    let mut source = io::BufReader::with_capacity(BUFFER_BYTES, Digesting::new(file, progress));
    io::copy(&mut source, target)?;
    Ok(source.get_ref().digest())
}

pub(crate) fn digest(file: &File, progress: &Progress<'_>) -> io::Result<Digest> {
    copy(file, &mut io::sink(), progress)
}

/// Creates or empties a file, and creates its folder.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| File::create(path))
}

/// Whether a stored path consists of plain names, so that it stays within its folder.
pub(crate) fn is_plain(path: &str) -> bool {
    path.split('/').all(|name| FileName::new(name).is_some())
}

/// Calls `work` for all items, or until it fails. The results are in no particular order.
pub(crate) fn in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> Result<R> + Sync) -> Result<Vec<R>> {
    let next = AtomicUsize::new(0);
    let has_failed = AtomicBool::new(false);
    let take = || items.get(next.fetch_add(1, Ordering::Relaxed)).filter(|_| !has_failed.load(Ordering::Relaxed));
    let run = || -> Result<Vec<R>> {
        std::iter::from_fn(take).map(|item| work(item).inspect_err(|_| has_failed.store(true, Ordering::Relaxed))).collect()
    };

    std::thread::scope(|scope| {
        // Without further threads this one does it all.
        let spawn = |_| std::thread::Builder::new().name("copy".to_owned()).spawn_scoped(scope, run).ok();
        let helpers: Vec<_> = (1..items.len().min(FILES_IN_FLIGHT_MAX)).filter_map(spawn).collect();
        let mut results = run()?;
        for helper in helpers {
            results.extend(helper.join().map_err(|_| Diagnostic::internal("a thread that copies files has panicked"))??);
        }
        Ok(results)
    })
}
