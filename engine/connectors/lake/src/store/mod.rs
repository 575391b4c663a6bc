//! Blocking access to a table's files, in local folders or on S3.
//!
//! A location is an absolute path or a URL such as `s3://bucket/key`, and is not percent-encoded. Every write is atomic and durable.

mod adapter;
mod buckets;
mod local;
mod location;
mod remote;

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use object_store::ObjectStore;
use object_store::aws::AwsCredential;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{ConnectorStatus, JobRun, Options};
use tiderace_connect::s3::Config;
pub use tiderace_connect::s3::{Access, OPTIONS, ParquetInput, in_parallel};

pub use self::adapter::failure_in;
use self::buckets::Buckets;
pub use self::buckets::{CredentialSource, VendedOptions};
pub use self::location::{is_below, is_local, normalize, without_final_dot};

/// The most that one call reads into memory.
pub const READ_BYTES_MAX: u64 = 1 << 30;

/// The files of one source or sink. Clones share their connections and their status.
#[derive(Clone, Debug)]
pub struct Store {
    buckets: Arc<Buckets>,
    access: Access,
}

/// A file in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// Where it is.
    pub location: String,
    /// Its size.
    pub bytes: u64,
    /// When it was written, in ms since 1970.
    pub modified_ms: i64,
}

/// One location, on either kind of storage.
trait File {
    fn head(&self) -> Result<Option<Entry>>;
    fn get(&self, range: Option<Range<u64>>) -> Result<Option<Bytes>>;
    fn parquet(&self, bytes: u64) -> Result<ParquetInput>;
    fn put(&self, content: &Bytes) -> Result<()>;
    fn put_if_absent(&self, content: &Bytes) -> Result<bool>;
    fn upload(&self, file: &Path) -> Result<()>;
    fn list(&self, after: &str, visit: &mut dyn FnMut(Entry) -> Result<()>) -> Result<()>;
    fn delete(&self) -> Result<()>;
}

impl Store {
    /// Reads [`OPTIONS`]. Does no I/O.
    pub fn new(options: &Options, access: Access) -> Result<Self> {
        Ok(Self { buckets: Arc::new(Buckets::new(Config::read(options)?, access)), access })
    }

    /// From now on, waits end with this run. Requests are retried for a few seconds only, until [`Self::wait_out_outages`].
    pub fn begin(&self, run: &JobRun) {
        self.buckets.retries.begin(run);
    }

    /// Retries for as long as the run lasts. Call it once the job can be stopped.
    pub fn wait_out_outages(&self) {
        self.buckets.retries.wait_out_outages();
    }

    /// What requests wait for. Never blocks.
    #[must_use]
    pub fn status(&self, table: &str) -> ConnectorStatus {
        let waits_for = self.buckets.retries.reason().map(|reason| format!("{table}: {reason}"));
        ConnectorStatus { waits_for, ..ConnectorStatus::default() }
    }

    /// Sleeps for a random half or more of `time`. `false`: the job ends.
    #[must_use]
    pub fn pause(&self, time: Duration) -> bool {
        self.buckets.retries.sleep(time)
    }

    /// Sends a request to another service, such as a catalog, with the retries and the status of S3 requests. The future runs on
    /// a shared Tokio runtime, and its error is the reason of a transient failure. `action` completes "cannot …".
    pub fn request<T: Send + 'static, F>(&self, action: &str, hint: &str, start: impl FnMut() -> Result<F>) -> Result<T>
    where
        F: Future<Output = Result<T, String>> + Send + 'static,
    {
        self.buckets.retries.request(action, hint, start)
    }

    /// Takes [`OPTIONS`] from a catalog, as defaults for the table's own.
    pub fn set_credential_source(&self, source: CredentialSource) {
        self.buckets.set_source(source);
    }

    /// The AWS credentials of the options or the environment, for [`object_store::aws::AwsAuthorizer`]; never vended ones.
    pub fn aws_credential(&self) -> Result<Arc<AwsCredential>> {
        self.buckets.own_credential()
    }

    /// A read-only view of the bucket or the file system that `location` is in, with sorted listings. Its calls need a Tokio
    /// runtime; see [`failure_in`] for its errors.
    #[must_use]
    pub fn object_store(&self, location: &str) -> Arc<dyn ObjectStore> {
        Arc::new(adapter::ReadOnly::new(self.clone(), location))
    }

    /// Describes a file, if it exists.
    pub fn head(&self, location: &str) -> Result<Option<Entry>> {
        self.file(location)?.head()
    }

    /// A whole file, if it exists.
    pub fn get_if_exists(&self, location: &str) -> Result<Option<Bytes>> {
        self.file(location)?.get(None)
    }

    /// A whole file. Here and below, a missing one is [`Code::PathNotFound`].
    pub fn get(&self, location: &str) -> Result<Bytes> {
        self.get_if_exists(location)?.ok_or_else(|| not_found(location))
    }

    /// A part of a file.
    pub fn get_range(&self, location: &str, range: Range<u64>) -> Result<Bytes> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }

        let content = self.file(location)?.get(Some(range.clone()))?.ok_or_else(|| not_found(location))?;
        if content.len() as u64 != range.end - range.start {
            return Err(Diagnostic::new(Code::CorruptFile, format!("'{location}' ends before byte {}", range.end))
                .hint("restore the file from a backup"));
        }

        Ok(content)
    }

    /// Opens a Parquet file of a known size, for one thread. Call [`ParquetInput::select`] before reading a row group, and check
    /// [`ParquetInput::failure`] after an error.
    pub fn parquet(&self, location: &str, bytes: u64) -> Result<ParquetInput> {
        self.file(location)?.parquet(bytes)
    }

    /// Creates or replaces a file.
    pub fn put(&self, location: &str, content: &Bytes) -> Result<()> {
        self.file(location)?.put(content)
    }

    /// Creates a file. `false`: it exists, perhaps through an attempt of this call whose answer was lost.
    pub fn put_if_absent(&self, location: &str, content: &Bytes) -> Result<bool> {
        self.file(location)?.put_if_absent(content)
    }

    /// Whether [`Self::put_if_absent`] keeps a file that exists. Some services ignore its condition, so two writers would overwrite
    /// each other's commits. Creates and removes a file whose location begins with `prefix`.
    pub fn has_conditional_writes(&self, prefix: &str) -> Result<bool> {
        if is_local(prefix) {
            return Ok(true);
        }

        let probe = format!("{prefix}{:016x}", RandomState::new().hash_one(0));
        self.put_if_absent(&probe, &Bytes::from_static(b"first"))?;
        let overwrites = self.put_if_absent(&probe, &Bytes::from_static(b"second"))?;
        self.delete(&probe)?;
        Ok(!overwrites)
    }

    /// Moves a complete local file to a location. If that is the file itself, it is only made durable.
    pub fn upload(&self, file: &Path, location: &str) -> Result<()> {
        self.file(location)?.upload(file)
    }

    /// Visits the files at any depth below a folder, in any order. A missing folder is empty.
    pub fn list(&self, folder: &str, visit: &mut dyn FnMut(Entry) -> Result<()>) -> Result<()> {
        self.list_after(folder, "", visit)
    }

    /// [`Self::list`] for the files whose paths below the folder sort after `after`.
    pub fn list_after(&self, folder: &str, after: &str, visit: &mut dyn FnMut(Entry) -> Result<()>) -> Result<()> {
        self.file(folder.trim_end_matches('/'))?.list(after, visit)
    }

    /// Removes a file, if it exists.
    pub fn delete(&self, location: &str) -> Result<()> {
        self.file(location)?.delete()
    }

    fn file<'a>(&self, location: &'a str) -> Result<Box<dyn File + 'a>> {
        if is_local(location) {
            return Ok(Box::new(local::LocalFile { path: Path::new(location), access: self.access }));
        }
        let parsed = location::in_bucket(location).map_err(|reason| {
            Diagnostic::new(Code::TableUnsupported, format!("the location of one of the table's files {reason}"))
        })?;
        Ok(Box::new(remote::RemoteFile { client: self.buckets.client(parsed.service, &parsed.bucket), key: parsed.key }))
    }
}

fn not_found(location: &str) -> Diagnostic {
    Diagnostic::new(Code::PathNotFound, format!("cannot read '{location}': the file does not exist"))
        .hint("restore the file, and check the retention of programs that clean up the table")
}
