//! A prefix of a bucket, with blocking calls that wait out short outages.

use std::borrow::Cow;
use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek as _, Write};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::executor::block_on;
use tiderace_connect::s3::Service;
use tiderace_storage::{CheckpointStore as _, CheckpointStoreError, FileName, ObjectCheckpointStore};

use crate::checkpoint::files::{Digest, Failure, Flaw, Hasher, Progress, Receive, Say, Source};
use crate::error::{Code, Diagnostic, Result};
use crate::progress::checkpoints::Outage;

/// How long the first request is retried. A service that has never answered is usually misconfigured.
const FIRST_CONTACT_TIME_MAX: Duration = Duration::from_secs(10);
/// How long each later request is retried.
const OUTAGE_TIME_MAX: Duration = Duration::from_secs(300);
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How often a wait is reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// The largest object that is read into memory.
const READ_BYTES_MAX: u64 = 256 << 20;

/// Whether a location is in an object store: an `s3://`, `gs://` or `abfss://` URL.
#[must_use]
pub fn is_remote(location: &Path) -> bool {
    Service::of_canonical_url(&location.to_string_lossy()).is_some()
}

pub(super) fn service_of(url: &str) -> Service {
    Service::of_canonical_url(url).unwrap_or(Service::S3)
}

/// Refuses the URL of another kind of store, which would be taken for a relative path.
pub(crate) fn check_local(location: &Path) -> Result<()> {
    let text = location.to_string_lossy();
    match text.split_once("://").filter(|(scheme, _)| scheme.bytes().all(|byte| byte.is_ascii_alphanumeric())) {
        Some((scheme, _)) if !location.exists() => {
            Err(Diagnostic::new(Code::InvalidConfig, format!("{scheme}:// locations are not supported"))
                .hint("use a folder, or an s3://, gs:// or abfss:// URL; AWS_ENDPOINT_URL selects another S3-compatible service"))
        }
        _ => Ok(()),
    }
}

/// The objects below a prefix.
#[derive(Clone)]
pub(crate) struct Bucket<'a> {
    url: String,
    store: ObjectCheckpointStore,
    /// The code of its errors.
    code: Code,
    say: Say<'a>,
    outage: Outage,
}

impl fmt::Debug for Bucket<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

impl<'a> Bucket<'a> {
    /// Takes the endpoint and the credentials from the environment. Sends no request.
    pub(crate) fn open(location: &Path, code: Code, say: Say<'a>) -> Result<Self> {
        let url = location.to_string_lossy();
        let store = ObjectCheckpointStore::open(&url).map_err(|error| {
            Diagnostic::new(Code::InvalidConfig, format!("cannot use the object store: {error}"))
                .hint(format!("check the URL; {}", service_of(&url).login_hint()))
        })?;
        Ok(Self::of_store(url.trim_end_matches('/'), store, code, say))
    }

    pub(crate) fn of_store(url: &str, store: ObjectCheckpointStore, code: Code, say: Say<'a>) -> Self {
        Self { url: url.to_owned(), store, code, say, outage: Outage::default() }
    }

    /// Records its outages in `outage`.
    pub(crate) fn reporting_to(self, outage: Outage) -> Self {
        Self { outage, ..self }
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    pub(crate) fn say(&self) -> Say<'a> {
        self.say
    }

    /// The objects below a path of plain names.
    pub(crate) fn below(&self, path: &str) -> Self {
        let store = path.split('/').filter_map(FileName::new).fold(self.store.clone(), |store, name| store.folder(&name));
        Self { url: format!("{}/{path}", self.url), store, outage: self.outage.clone(), ..*self }
    }

    /// One of [`Self::folders`], whatever its name.
    pub(crate) fn folder(&self, name: &str) -> Option<Self> {
        FileName::new(name).map(|_| self.below(name)).or_else(|| self.exactly(&format!("{}/{name}", self.store.prefix())))
    }

    /// For what exists: we percent-encode some characters of a prefix, but a tool that has copied objects there has not.
    pub(crate) fn or_unencoded(self) -> Result<Self> {
        let typed = self.url.splitn(4, '/').nth(3).and_then(|prefix| self.exactly(prefix));
        Ok(match typed.filter(|typed| typed.store.prefix() != self.store.prefix()) {
            Some(typed) if self.connect()?.is_empty() && self.folders()?.is_empty() => typed,
            _ => self,
        })
    }

    fn exactly(&self, prefix: &str) -> Option<Self> {
        let store = self.store.with_exact_prefix(prefix)?;
        let bucket = self.url.split('/').nth(2)?;
        Some(Self {
            url: format!("{}{bucket}/{}", service_of(&self.url).prefix(), store.prefix()),
            store,
            outage: self.outage.clone(),
            ..*self
        })
    }

    /// Like [`Self::list`], for the first request to a service: it gives up sooner.
    pub(crate) fn connect(&self) -> Result<Vec<String>> {
        self.list_within(FIRST_CONTACT_TIME_MAX)
    }

    /// The names directly below the prefix, sorted.
    pub(crate) fn list(&self) -> Result<Vec<String>> {
        self.list_within(OUTAGE_TIME_MAX)
    }

    fn list_within(&self, time_max: Duration) -> Result<Vec<String>> {
        let files = self.retry_within(time_max, || block_on(self.store.list(""))).map_err(|error| self.failed(&error))?;
        Ok(files.iter().map(|(name, _)| name.to_string()).collect())
    }

    pub(crate) fn folders(&self) -> Result<Vec<String>> {
        self.retry(|| block_on(self.store.folders())).map_err(|error| self.failed(&error))
    }

    /// Whether there is an object at any depth. With Azure's hierarchical namespace, folders stay when their files are removed.
    pub(crate) fn has_files(&self) -> Result<bool> {
        let mut unvisited = vec![self.clone()];
        while let Some(bucket) = unvisited.pop() {
            if !bucket.list()?.is_empty() {
                return Ok(true);
            }

            for name in bucket.folders()? {
                match bucket.folder(&name) {
                    Some(folder) if service_of(&self.url) == Service::Azure => unvisited.push(folder),
                    _ => return Ok(true),
                }
            }
        }
        Ok(false)
    }

    /// Also shows that objects can be written and removed.
    pub(crate) fn check_conditional_writes(&self) -> Result<()> {
        self.retry(|| block_on(self.store.check_conditional_writes())).map_err(|error| match error {
            CheckpointStoreError::Invalid { .. } => {
                self.failed(&error).hint("use a service, or a version of it, that supports conditional writes")
            }
            error => self.failed(&error),
        })
    }

    /// Tries once whether objects can be written and removed.
    pub(crate) fn probe(&self) -> Result<()> {
        block_on(self.store.check_conditional_writes()).map_err(|error| self.failed(&error))
    }

    /// `None` if the object is missing.
    pub(crate) fn read(&self, name: &str) -> Result<Option<Bytes>> {
        let name = file_name(name)?;
        self.if_found(self.retry(|| block_on(self.store.read(&name, READ_BYTES_MAX))))
    }

    /// Returns false if the object exists with other content.
    pub(crate) fn create(&self, name: &str, content: Vec<u8>) -> Result<bool> {
        let name = file_name(name)?;
        let size_bytes = content.len() as u64;
        let content = Bytes::from(content);
        if size_bytes > READ_BYTES_MAX {
            return Err(self.failed(&CheckpointStoreError::TooLarge { file: name, size_bytes, limit_bytes: READ_BYTES_MAX }));
        }

        match self.retry(|| block_on(self.store.create(&name, content.clone()))) {
            Ok(_) => Ok(true),
            Err(CheckpointStoreError::Exists { .. }) => Ok(false),
            Err(error) => Err(self.failed(&error)),
        }
    }

    /// Tries once: an object that stays does no harm.
    pub(crate) fn remove(&self, names: &[String]) -> Result<()> {
        let names: Vec<_> = names.iter().filter_map(|name| FileName::new(name)).collect();
        block_on(self.store.remove_all(&names)).map_err(|error| self.failed(&error))
    }

    /// Stores the first `bytes` of a file under a name that no other process uses.
    pub(crate) fn upload(&self, path: &str, mut file: &File, bytes: u64, progress: &Progress<'_>) -> Result<Digest> {
        let (folder, name) = self.locate(path)?;
        let sent = self.retry(|| {
            file.rewind().map_err(|error| local(path, &error))?;
            let mut source = Upload { file, hasher: Hasher::new(true), progress };
            folder.store.upload(&name, bytes, &mut source).map(|()| source.hasher.digest())
        });
        sent.map_err(|error| folder.failed(&error))
    }

    fn locate(&self, path: &str) -> Result<(Self, FileName)> {
        match path.rsplit_once('/') {
            Some((folder, name)) => Ok((self.below(folder), file_name(name)?)),
            None => Ok((self.clone(), file_name(path)?)),
        }
    }

    fn if_found<T>(&self, result: Result<T, CheckpointStoreError>) -> Result<Option<T>> {
        match result {
            Err(CheckpointStoreError::NotFound { .. }) => Ok(None),
            result => result.map(Some).map_err(|error| self.failed(&error)),
        }
    }

    fn retry<T>(&self, request: impl FnMut() -> Result<T, CheckpointStoreError>) -> Result<T, CheckpointStoreError> {
        self.retry_within(OUTAGE_TIME_MAX, request)
    }

    fn retry_within<T>(
        &self,
        time_max: Duration,
        mut request: impl FnMut() -> Result<T, CheckpointStoreError>,
    ) -> Result<T, CheckpointStoreError> {
        let mut failing_since = None::<Instant>;
        let mut reported = None::<Instant>;
        loop {
            let error = match request() {
                Err(error @ CheckpointStoreError::Failed { is_transient: true, .. }) => error,
                done => {
                    if failing_since.is_some() {
                        self.outage.set(None);
                    }
                    return done;
                }
            };
            self.outage.set(Some(format!("{}: cannot {error}", self.url)));

            let waited = failing_since.get_or_insert_with(Instant::now).elapsed();
            if waited >= time_max || self.outage.is_given_up.load(Ordering::Relaxed) {
                return Err(error);
            }

            if reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
                reported = Some(Instant::now());
                let seconds = (time_max - waited).as_secs_f64();
                (self.say)(&format!("waiting up to {seconds:.0} s for {}: cannot {error}", self.url));
            }
            std::thread::sleep((waited / 2).clamp(PAUSE_MIN, PAUSE_MAX));
        }
    }

    fn failed(&self, error: &CheckpointStoreError) -> Diagnostic {
        let service = service_of(&self.url);
        let endpoint = service.endpoint_names().1;
        let region = if service == Service::S3 { ", AWS_REGION" } else { "" };
        if self.code == Code::CheckpointFailed && matches!(error, CheckpointStoreError::Failed { is_transient: true, .. }) {
            return Diagnostic::new(Code::CheckpointStoreUnavailable, format!("{}: {error}", self.url))
                .hint(format!("start the job again when the service is back; if it has never answered, check {endpoint}"));
        }

        Diagnostic::new(self.code, format!("{}: {error}", self.url))
            .hint(format!("check the bucket's name and permissions, {endpoint}{region} and the credentials; then try again"))
    }
}

impl Source for Bucket<'_> {
    type Error = Diagnostic;

    fn read_file(&self, path: &str, bytes: u64, receive: Receive<'_, Diagnostic>) -> Result<(), Failure<Diagnostic>> {
        let (folder, name) = self.locate(path).map_err(Failure::Failed)?;
        let mut download = Download { receive, offset: 0, received_bytes: 0, failure: None };
        let read = self.retry(|| {
            download.offset = 0;
            folder.store.download(&name, bytes, &mut download)
        });

        match download.failure {
            Some(failure) => Err(failure),
            None => folder.if_found(read).map_err(Failure::Failed)?.ok_or(Failure::Flawed(Flaw::Missing)),
        }
    }
}

/// Computes the digest of a file while it is uploaded.
struct Upload<'a> {
    file: &'a File,
    hasher: Hasher,
    progress: &'a Progress<'a>,
}

impl Read for Upload<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.file.read(buffer)?;
        self.hasher.write(&buffer[..bytes]);
        self.progress.add(bytes as u64);
        Ok(bytes)
    }
}

/// Passes each byte of an object on once, although its download begins again after an outage.
struct Download<'a> {
    receive: Receive<'a, Diagnostic>,
    /// How far the present attempt is.
    offset: u64,
    received_bytes: u64,
    /// Why the receiver has ended the download.
    failure: Option<Failure<Diagnostic>>,
}

impl Write for Download<'_> {
    fn write(&mut self, part: &[u8]) -> io::Result<usize> {
        let repeated_bytes = (self.received_bytes - self.offset).min(part.len() as u64);
        self.offset += part.len() as u64;
        self.received_bytes = self.received_bytes.max(self.offset);

        self.failure = (self.receive)(Cow::Borrowed(&part[repeated_bytes as usize..])).err();
        if self.failure.is_some() { Err(io::Error::other("the download was ended")) } else { Ok(part.len()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn file_name(name: &str) -> Result<FileName> {
    FileName::new(name).ok_or_else(|| Diagnostic::internal(format!("`{name}` is not a valid object name")))
}

fn local(path: &str, error: &io::Error) -> CheckpointStoreError {
    CheckpointStoreError::Failed { what: format!("local file {path}"), because: error.to_string(), is_transient: false }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_prefix_is_found_and_listed_whether_or_not_it_was_encoded() {
        let store = ObjectCheckpointStore::in_memory();
        let at = |typed: &str, stored: &str| {
            Bucket::of_store(&format!("s3://b/{typed}"), store.with_exact_prefix(stored).unwrap(), Code::SavepointFailed, &|_| {})
        };

        let prefixes = ["all/a b", "all/copy~1", "all/own%7E1"];
        for prefix in prefixes {
            at(prefix, prefix).create("file", prefix.into()).unwrap();
        }

        let read = |bucket: Bucket<'_>| bucket.or_unencoded().unwrap().read("file").unwrap().unwrap();
        assert_eq!(read(at("all/own~1", "all/own%7E1")), "all/own%7E1");
        assert_eq!(read(at("all/copy~1", "all/copy%7E1")), "all/copy~1");

        let all = at("all", "all");
        assert_eq!(Vec::from_iter(all.folders().unwrap().iter().map(|name| read(all.folder(name).unwrap()))), prefixes);
    }

    #[test]
    fn a_download_that_begins_again_repeats_no_byte() {
        let mut received = Vec::new();
        let receive: Receive<'_, Diagnostic> = &mut |part| {
            received.extend_from_slice(&part);
            Ok(())
        };
        let mut download = Download { receive, offset: 0, received_bytes: 0, failure: None };
        for attempt in [&["ab", "c"][..], &["a"], &["ab", "cd", "e"]] {
            download.offset = 0;
            for part in attempt {
                download.write_all(part.as_bytes()).unwrap();
            }
        }
        assert_eq!(received, b"abcde");
    }

    #[test]
    fn an_outage_has_its_own_code_and_is_not_waited_out_after_an_abort() {
        let outage = Outage::default();
        let bucket = Bucket::of_store("s3://bucket", ObjectCheckpointStore::in_memory(), Code::CheckpointFailed, &|_| {});
        let bucket = bucket.reporting_to(outage.clone());
        let mut attempts = 0;
        let failure = |is_transient| CheckpointStoreError::Failed { what: "list".into(), because: "no".into(), is_transient };
        let error = bucket.retry::<()>(|| {
            attempts += 1;
            if attempts == 2 {
                outage.give_up();
            }
            Err(failure(true))
        });
        assert_eq!((attempts, bucket.failed(&error.unwrap_err()).code), (2, Code::CheckpointStoreUnavailable));
        assert_eq!(bucket.failed(&failure(false)).code, Code::CheckpointFailed);
    }
}
