//! An S3-compatible service, or memory, as a checkpoint store.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, S3ConditionalPut};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload};

use super::{CheckpointStore, CheckpointStoreError, Created, LISTED_MAX, STORED_FILE_BYTES_MAX, check_size, compare};
use crate::device::FileName;

/// How many times a create is retried when the service reports that the name is taken, though there is no such file. S3 does this
/// (409 `ConditionalRequestConflict`) while another request for the name is in flight.
const CONFLICTS_MAX: u32 = 10;

/// Objects below one prefix of a bucket. The service must support conditional writes (`If-None-Match: *`).
#[derive(Clone, Debug)]
pub struct ObjectCheckpointStore {
    store: Arc<dyn ObjectStore>,
    prefix: Path,
}

impl ObjectCheckpointStore {
    /// Objects of any store below a prefix.
    #[must_use]
    pub fn new(store: Arc<dyn ObjectStore>, prefix: &str) -> Self {
        Self { store, prefix: Path::from(prefix) }
    }

    /// An in-memory store, for tests.
    #[must_use]
    pub fn in_memory() -> Self {
        Self::new(Arc::new(InMemory::new()), "")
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
        let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_conditional_put(S3ConditionalPut::ETagMatch);
        for (name, value) in settings {
            let key: AmazonS3ConfigKey = name.parse().map_err(|e: object_store::Error| invalid(name, e.to_string()))?;
            builder = builder.with_config(key, value);
        }
        let store = builder.build().map_err(|e| invalid(url, e.to_string()))?;
        Ok(Self::new(Arc::new(store), prefix))
    }

    fn path(&self, file: &FileName) -> Path {
        self.prefix.clone().join(file.as_str())
    }

    fn failed(what: &str, file: &FileName, error: &object_store::Error) -> CheckpointStoreError {
        match error {
            object_store::Error::NotFound { .. } => CheckpointStoreError::NotFound { file: file.clone() },
            error => CheckpointStoreError::Failed {
                what: format!("{what} {file}"),
                because: error.to_string(),
                // The client has exhausted its retries, so this is either the service's own error or no response.
                is_transient: matches!(error, object_store::Error::Generic { .. }),
            },
        }
    }
}

impl CheckpointStore for ObjectCheckpointStore {
    fn create<'a>(&'a self, file: &'a FileName, data: Bytes) -> BoxFuture<'a, Result<Created, CheckpointStoreError>> {
        async move {
            check_size(file, data.len() as u64, STORED_FILE_BYTES_MAX)?;
            for _ in 0..CONFLICTS_MAX {
                let options = PutOptions { mode: PutMode::Create, ..PutOptions::default() };
                match self.store.put_opts(&self.path(file), PutPayload::from_bytes(data.clone()), options).await {
                    Ok(_) => return Ok(Created::Now),
                    Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => {}
                    Err(e) => return Err(Self::failed("create", file, &e)),
                }
                match compare(self, file, &data).await {
                    // The file was removed meanwhile, or the service refused two simultaneous writes of this name.
                    Err(CheckpointStoreError::NotFound { .. }) => {}
                    compared => return compared,
                }
            }
            Err(CheckpointStoreError::Failed {
                what: format!("create {file}"),
                because: format!("the service reported a conflict {CONFLICTS_MAX} times, but the object does not exist"),
                is_transient: true,
            })
        }
        .boxed()
    }

    fn read<'a>(&'a self, file: &'a FileName, limit_bytes: u64) -> BoxFuture<'a, Result<Bytes, CheckpointStoreError>> {
        async move {
            let found = self.store.get_opts(&self.path(file), GetOptions::default()).await;
            let found = found.map_err(|e| Self::failed("read", file, &e))?;
            check_size(file, found.meta.size, limit_bytes)?;
            found.bytes().await.map_err(|e| Self::failed("read", file, &e))
        }
        .boxed()
    }

    fn read_part<'a>(
        &'a self,
        file: &'a FileName,
        offset: u64,
        len: usize,
    ) -> BoxFuture<'a, Result<Bytes, CheckpointStoreError>> {
        async move {
            let path = self.path(file);
            let size = self.store.head(&path).await.map_err(|e| Self::failed("read", file, &e))?.size;
            let end = offset.saturating_add(len as u64).min(size);
            if offset >= end {
                return Ok(Bytes::new());
            }
            let options = GetOptions { range: Some(GetRange::Bounded(offset..end)), ..GetOptions::default() };
            let found = self.store.get_opts(&path, options).await.map_err(|e| Self::failed("read", file, &e))?;
            found.bytes().await.map_err(|e| Self::failed("read", file, &e))
        }
        .boxed()
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<(FileName, u64)>, CheckpointStoreError>> {
        async move {
            let failed = |because: String| CheckpointStoreError::Failed {
                what: format!("list {}", self.prefix),
                because,
                is_transient: true,
            };
            let mut files = Vec::new();
            let mut found = self.store.list((!self.prefix.as_ref().is_empty()).then_some(&self.prefix));
            while let Some(object) = found.try_next().await.map_err(|e| failed(e.to_string()))? {
                let mut parts = object.location.prefix_match(&self.prefix).into_iter().flatten();
                // Only objects directly below the prefix are ours.
                if let (Some(name), None) = (parts.next(), parts.next())
                    && let Some(name) = FileName::new(name.as_ref()).filter(|n| n.as_str().starts_with(prefix))
                {
                    files.push((name, object.size));
                }
                if files.len() > LISTED_MAX {
                    return Err(failed(format!("more than {LISTED_MAX} files")));
                }
            }
            files.sort();
            Ok(files)
        }
        .boxed()
    }

    fn remove<'a>(&'a self, file: &'a FileName) -> BoxFuture<'a, Result<(), CheckpointStoreError>> {
        async move {
            match self.store.delete(&self.path(file)).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
                Err(e) => Err(Self::failed("remove", file, &e)),
            }
        }
        .boxed()
    }
}
