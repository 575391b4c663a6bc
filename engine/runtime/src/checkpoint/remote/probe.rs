//! Small writes that show whether a worker can store checkpoints.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::OnceLock;

use super::bucket::Bucket;
use super::log::Log;
use crate::checkpoint::unusable;
use crate::error::{Code, Result};

/// Writes to a worker's volume and to its bucket, if it has one, and leaves nothing there. Its calls block, and don't wait out an
/// outage.
#[doc(hidden)]
#[derive(Debug)]
pub struct StorageProbe {
    pub(super) file: PathBuf,
    /// The job's location, and the worker.
    pub(super) remote: Option<(PathBuf, usize)>,
    /// Opened at first use, as its client has threads.
    pub(super) bucket: OnceLock<Result<Bucket<'static>>>,
}

impl StorageProbe {
    /// For a worker without a bucket.
    #[must_use]
    pub fn of_volume(file: PathBuf) -> Self {
        Self { file, remote: None, bucket: OnceLock::new() }
    }

    /// Writes and syncs a file.
    pub fn write_volume(&self) -> Result<()> {
        let written = File::create(&self.file).and_then(|mut file| file.write_all(b"probe").and_then(|()| file.sync_all()));
        written.and_then(|()| fs::remove_file(&self.file)).map_err(|error| unusable(&self.file, &error))
    }

    /// Creates and removes an object.
    pub fn write_bucket(&self) -> Result<()> {
        let Some((url, worker)) = &self.remote else { return Ok(()) };
        let open = || Bucket::open(url, Code::CheckpointFailed, &super::warn).map(|job| Log::of(&job, *worker).data);
        self.bucket.get_or_init(open).as_ref().map_err(Clone::clone)?.probe()
    }
}
