//! An object store, or memory, as a checkpoint store.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ListResult, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use tiderace_clients::Runtime;
use tiderace_clients::objects::s3::{self, Key};
use tiderace_clients::objects::{Service, Setup, azure, gcs};

use super::{CheckpointStore, CheckpointStoreError, Created, LISTED_MAX, STORED_FILE_BYTES_MAX, check_size, compare, failure};
use crate::device::FileName;

/// How many times a create is retried when the service reports that the name is taken, though there is no such file. S3 does this
/// (409 `ConditionalRequestConflict`) while another request for the name is in flight.
const CONFLICTS_MAX: u32 = 10;
/// The pause after the first conflict; it grows with each.
const CONFLICT_PAUSE: Duration = Duration::from_millis(20);
/// Cloud Storage allows one change of an object in this time.
const CHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// The client retries only briefly and silently. Callers wait out longer failures, and can say so.
const CLIENT_RETRIES_MAX: usize = 3;
const CLIENT_RETRY_TIME_MAX: Duration = Duration::from_secs(10);
/// A request is sent again after this time, plus that of its bytes at [`SLOW_BYTES_PER_SECOND`]; then after twice that, and so on.
const FIRST_RESEND: Duration = Duration::from_secs(5);
const SLOW_BYTES_PER_SECOND: usize = 256 << 10;
/// A longer wait is left to the client's own timeout.
const RESEND_MAX: Duration = Duration::from_secs(30);

fn client_retries() -> RetryConfig {
    RetryConfig { max_retries: CLIENT_RETRIES_MAX, retry_timeout: CLIENT_RETRY_TIME_MAX, ..RetryConfig::default() }
}

/// Repeats a request with a body of `bytes` that gets no answer. A checkpoint would otherwise wait for the whole timeout.
pub(super) async fn answered<T, F: Future<Output = T>>(bytes: usize, request: impl Fn() -> F) -> T {
    resent_after(FIRST_RESEND + Duration::from_secs((bytes / SLOW_BYTES_PER_SECOND) as u64), request).await
}

async fn resent_after<T, F: Future<Output = T>>(mut limit: Duration, request: impl Fn() -> F) -> T {
    while limit <= RESEND_MAX {
        if let Ok(answer) = tokio::time::timeout(limit, request()).await {
            return answer;
        }
        limit *= 2;
    }
    request().await
}

/// Objects below one prefix of a bucket. The service must support conditional writes (`If-None-Match: *`); see
/// [`Self::check_conditional_writes`]. Its futures work on any executor. Only its clones and folders share its threads.
#[derive(Clone, Debug)]
pub struct ObjectCheckpointStore {
    pub(super) store: Arc<dyn ObjectStore>,
    prefix: Path,
    runtime: Arc<Runtime>,
}

impl ObjectCheckpointStore {
    /// Objects of any store below a prefix.
    #[must_use]
    pub fn new(store: Arc<dyn ObjectStore>, prefix: &str) -> Self {
        Self { store, prefix: Path::from(prefix), runtime: Arc::new(Runtime::new("object-store")) }
    }

    /// An in-memory store, for tests.
    #[must_use]
    pub fn in_memory() -> Self {
        Self::new(Arc::new(InMemory::new()), "")
    }

    /// The objects below an `s3://`, `gs://` or `abfss://` URL, with the endpoint and the credentials of the environment.
    pub fn open(url: &str) -> Result<Self, CheckpointStoreError> {
        let invalid = |what: &str, because: String| CheckpointStoreError::Invalid { what: what.to_owned(), because };
        let (service, location) = match Service::of_url(url) {
            Some((Service::S3, _)) => return Self::s3(url, []),
            Some(found) => found,
            None => return Err(invalid("the URL", "it must start with s3://, gs:// or abfss://".to_owned())),
        };

        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        service.check_bucket(bucket).map_err(|reason| invalid("the URL", format!("it {reason}")))?;

        let connect = if service == Service::Gcs { gcs::connect } else { azure::connect };
        let store = connect(bucket, &Setup::new(BTreeMap::new(), client_retries())).map_err(|e| invalid(url, e.to_string()))?;
        Ok(Self::new(store, prefix))
    }

    /// A bucket of an S3-compatible service. `url`: `s3://bucket/prefix`. `settings` use the AWS tools' names
    /// (`aws_access_key_id`, `aws_endpoint`, `aws_allow_http`, …); unset values come from the environment.
    pub fn s3<'a>(url: &str, settings: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self, CheckpointStoreError> {
        let invalid = |what: &str, because: String| CheckpointStoreError::Invalid { what: what.to_owned(), because };
        let location = url.strip_prefix("s3://").ok_or_else(|| invalid(url, "the URL must start with s3://".to_owned()))?;
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        if bucket.is_empty() {
            return Err(invalid(url, "the URL has no bucket name".to_owned()));
        }

        if !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)) {
            // The URL isn't repeated, as it may have a password.
            return Err(invalid("the bucket's name", "it may contain only letters, digits, '-', '.' and '_'".to_owned()));
        }

        let known = |(name, value): (String, String)| Some((name.to_ascii_lowercase().parse::<Key>().ok()?, value));
        let variables = s3::environment().into_iter().filter_map(known);
        let builder = variables.fold(s3::Builder::new(client_retries()), |builder, (key, value)| builder.with(key, value));
        let mut builder = builder.with(Key::Bucket, bucket).with(Key::ConditionalPut, "etag");
        for (name, value) in settings {
            builder = builder.with(name.parse::<Key>().map_err(|e| invalid(name, e.to_string()))?, value);
        }

        let store = builder.build().map_err(|e| invalid(url, e.to_string()))?;
        Ok(Self::new(store, prefix))
    }

    /// The objects one level further down.
    #[must_use]
    pub fn folder(&self, name: &FileName) -> Self {
        Self { store: self.store.clone(), prefix: self.path(name), runtime: self.runtime.clone() }
    }

    /// The prefix as its keys have it. [`Self::new`] percent-encodes some characters, such as `~` and those beyond ASCII.
    #[must_use]
    pub fn prefix(&self) -> &str {
        self.prefix.as_ref()
    }

    /// The objects of the same bucket below a prefix that is not encoded; `None` if it is no valid path.
    #[must_use]
    pub fn with_exact_prefix(&self, prefix: &str) -> Option<Self> {
        Some(Self { prefix: Path::parse(prefix).ok()?, ..self.clone() })
    }

    /// The names for which [`Self::folder`] has objects, sorted.
    pub async fn folders(&self) -> Result<Vec<String>, CheckpointStoreError> {
        let found = self.list_level().await?.common_prefixes;
        let mut names: Vec<String> = found.iter().filter_map(|folder| folder.filename().map(str::to_owned)).collect();
        names.sort();
        Ok(names)
    }

    /// Fails if the service replaces an object that it was told only to create: some accept the condition and ignore it. Creates
    /// and removes one small object.
    pub async fn check_conditional_writes(&self) -> Result<(), CheckpointStoreError> {
        let probe = FileName::new(&format!("probe-{:016x}", RandomState::new().hash_one(0))).expect("letters, digits and a dash");
        self.create(&probe, Bytes::from_static(b"first")).await?;

        let second = self.create(&probe, Bytes::from_static(b"second")).await;
        let removed = self.remove_probe(&probe).await;
        match second {
            Err(CheckpointStoreError::Exists { .. }) => removed,
            Err(error) => Err(error),
            Ok(_) => Err(CheckpointStoreError::Invalid {
                what: "conditional writes".to_owned(),
                because: "the service ignores If-None-Match, so two processes could commit the same checkpoint".to_owned(),
            }),
        }
    }

    /// Cloud Storage may refuse a second change of an object within a second. A probe that stays does no harm, while a new one would
    /// meet the same limit.
    async fn remove_probe(&self, probe: &FileName) -> Result<(), CheckpointStoreError> {
        let is_transient =
            |removed: &Result<(), _>| matches!(removed, Err(CheckpointStoreError::Failed { is_transient: true, .. }));
        let removed = self.remove(probe).await;
        if !is_transient(&removed) {
            return removed;
        }

        self.spawn(async { tokio::time::sleep(CHANGE_INTERVAL).await }).await?;
        let removed = self.remove(probe).await;
        if is_transient(&removed) { Ok(()) } else { removed }
    }

    /// Removes files, up to a thousand with one request. Missing ones are ignored.
    pub async fn remove_all(&self, files: &[FileName]) -> Result<(), CheckpointStoreError> {
        let paths: Vec<_> = files.iter().map(|file| self.path(file)).collect();
        let store = self.store.clone();
        let what = format!("remove files in '{}'", self.prefix);
        let remove = async move {
            let request = || store.delete_stream(futures::stream::iter(paths.clone()).map(Ok).boxed()).collect::<Vec<_>>();
            let errors = answered(0, request).await.into_iter().filter_map(Result::err);
            let mut errors = errors.filter(|error| !matches!(error, object_store::Error::NotFound { .. }));
            errors.next().map_or(Ok(()), |error| Err(failure::of_request(what, &error)))
        };
        self.spawn(remove).await?
    }

    /// Starts `work` at once. Any executor may wait for the result.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<'_, Result<T, CheckpointStoreError>> {
        let failed = |because| CheckpointStoreError::Failed { what: "run a request".to_owned(), because, is_transient: false };
        let task = self.runtime.spawn(work);
        async move { task.map_err(failed)?.await.map_err(|error| failed(error.to_string())) }.boxed()
    }

    pub(super) fn path(&self, file: &FileName) -> Path {
        self.prefix.clone().join(file.as_str())
    }

    async fn list_level(&self) -> Result<ListResult, CheckpointStoreError> {
        let store = self.store.clone();
        let prefix = self.prefix.clone();
        let what = format!("list '{}'", self.prefix);

        let list =
            async move { answered(0, || store.list_with_delimiter(Some(&prefix).filter(|p| !p.as_ref().is_empty()))).await };
        match self.spawn(list).await? {
            Ok(found) if found.objects.len() <= LISTED_MAX => Ok(found),
            Ok(_) => {
                Err(CheckpointStoreError::Failed { what, because: format!("more than {LISTED_MAX} files"), is_transient: false })
            }
            Err(error) => Err(failure::of_request(what, &error)),
        }
    }

    async fn create_file(self, file: FileName, data: Bytes) -> Result<Created, CheckpointStoreError> {
        check_size(&file, data.len() as u64, STORED_FILE_BYTES_MAX)?;
        let path = self.path(&file);
        for conflicts in 1..=CONFLICTS_MAX {
            match answered(data.len(), || self.store.put_opts(&path, data.clone().into(), PutMode::Create.into())).await {
                Ok(_) => return Ok(Created::Now),
                Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => {}
                Err(e) => return Err(failure::of_file("create", &file, &e)),
            }
            match compare(&self, &file, &data).await {
                // The file was removed meanwhile, or the service refused two simultaneous writes of this name.
                Err(CheckpointStoreError::NotFound { .. }) => tokio::time::sleep(CONFLICT_PAUSE * conflicts).await,
                compared => return compared,
            }
        }

        Err(CheckpointStoreError::Failed {
            what: format!("create {file}"),
            because: format!("the service reported a conflict {CONFLICTS_MAX} times, but the object does not exist"),
            is_transient: true,
        })
    }

    async fn read_file(self, file: FileName, limit_bytes: u64) -> Result<Bytes, CheckpointStoreError> {
        let failed = |error| failure::of_file("read", &file, &error);
        let path = self.path(&file);
        let found = answered(0, || self.store.get_opts(&path, GetOptions::default())).await.map_err(failed)?;
        check_size(&file, found.meta.size, limit_bytes)?;
        found.bytes().await.map_err(failed)
    }

    async fn read_range(self, file: FileName, offset: u64, len: usize) -> Result<Bytes, CheckpointStoreError> {
        let path = self.path(&file);
        let failed = |error| failure::of_file("read", &file, &error);
        if len == 0 {
            return self.store.head(&path).await.map(|_| Bytes::new()).map_err(failed);
        }

        let range = Some(GetRange::Bounded(offset..offset.saturating_add(len as u64)));
        match answered(0, || self.store.get_opts(&path, GetOptions { range: range.clone(), ..GetOptions::default() }))
            .await
            .map_err(failed)
        {
            Ok(found) => found.bytes().await.map_err(failed),
            // Stores differ in how they refuse a range that begins past the end.
            Err(error @ CheckpointStoreError::Failed { is_transient: false, .. }) => match self.store.head(&path).await {
                Ok(found) if found.size <= offset => Ok(Bytes::new()),
                Ok(_) | Err(_) => Err(error),
            },
            Err(error) => Err(error),
        }
    }
}

impl CheckpointStore for ObjectCheckpointStore {
    fn create<'a>(&'a self, file: &'a FileName, data: Bytes) -> BoxFuture<'a, Result<Created, CheckpointStoreError>> {
        async move { self.spawn(self.clone().create_file(file.clone(), data)).await? }.boxed()
    }

    fn read<'a>(&'a self, file: &'a FileName, limit_bytes: u64) -> BoxFuture<'a, Result<Bytes, CheckpointStoreError>> {
        async move { self.spawn(self.clone().read_file(file.clone(), limit_bytes)).await? }.boxed()
    }

    fn read_part<'a>(
        &'a self,
        file: &'a FileName,
        offset: u64,
        len: usize,
    ) -> BoxFuture<'a, Result<Bytes, CheckpointStoreError>> {
        // Begins before it is polled, so that a download can read ahead.
        let read = self.spawn(self.clone().read_range(file.clone(), offset, len));
        async move { read.await? }.boxed()
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<(FileName, u64)>, CheckpointStoreError>> {
        async move {
            let objects = self.list_level().await?.objects.into_iter();
            // Consoles mark a folder with an object of the folder's own name.
            let named = objects
                .filter(|object| object.location != self.prefix)
                .filter_map(|object| Some((FileName::new(object.location.filename()?)?, object.size)));
            let mut files: Vec<_> = named.filter(|(name, _)| name.as_str().starts_with(prefix)).collect();
            files.sort();
            Ok(files)
        }
        .boxed()
    }

    fn remove<'a>(&'a self, file: &'a FileName) -> BoxFuture<'a, Result<(), CheckpointStoreError>> {
        self.remove_all(std::slice::from_ref(file)).boxed()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn a_request_without_an_answer_is_sent_again() {
        let attempts = Cell::new(0);
        let request = || async {
            if attempts.replace(attempts.get() + 1) < 2 {
                std::future::pending::<()>().await;
            }
            attempts.get()
        };
        assert_eq!(resent_after(Duration::from_millis(1), request).await, 3);
    }
}
