//! A table's client: listings and requests for whole objects.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::aws::AwsCredential;
use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{GetOptions, ObjectMeta, ObjectStoreExt as _, PutMode};
use tiderace_clients::objects::Store;
use tokio::sync::Semaphore;

use super::failure::{Failure, Kind};
use super::location::Location;
use super::options::Config;
use super::request::{Access, Attempt, Retries};
use super::store;
use crate::connect::ConnectorStatus;
use crate::error::{Code, Diagnostic, Result};

/// How many blocks all readers of a client may request before they need them.
const BLOCKS_AHEAD_MAX: usize = 32;

/// Options from a catalog, which it replaces when their credentials expire.
type Vended = Arc<BTreeMap<String, String>>;
type Vendor = Box<dyn Fn() -> Result<Vended> + Send + Sync>;

/// Its calls block, and take keys from the root of the bucket.
pub struct Client {
    /// The table's path.
    pub location: Location,
    pub retries: Arc<Retries>,
    pub(super) read_ahead: Arc<Semaphore>,
    config: Config,
    vendor: Option<Vendor>,
    /// With the options that it was made from.
    store: Mutex<Option<(Vended, Arc<dyn Store>)>>,
}

/// One version of an object.
#[derive(Debug)]
pub struct Object {
    pub(super) client: Arc<Client>,
    pub(super) meta: ObjectMeta,
}

impl Client {
    /// Does no I/O and needs no credentials, so that a job can be planned anywhere.
    pub fn new(location: Location, config: Config, access: Access) -> Arc<Self> {
        Self::sharing(location, config, Arc::new(Retries::new(access)), None)
    }

    /// One of several clients of a table. `vendor` is asked before each attempt.
    pub fn sharing(location: Location, config: Config, retries: Arc<Retries>, vendor: Option<Vendor>) -> Arc<Self> {
        let read_ahead = Arc::new(Semaphore::new(BLOCKS_AHEAD_MAX));
        Arc::new(Self { location, retries, read_ahead, config, vendor, store: Mutex::default() })
    }

    pub fn status(&self) -> ConnectorStatus {
        let waits_for = self.retries.reason().map(|reason| format!("{}: {reason}", self.location));
        ConnectorStatus { waits_for, ..ConnectorStatus::default() }
    }

    /// Visits the objects whose keys start with `prefix`. A folder marker appears as an empty object, without its last slash.
    pub fn list(self: &Arc<Self>, prefix: &str, visit: &mut dyn FnMut(Object) -> Result<()>) -> Result<(), Failure> {
        self.list_after(prefix, None, visit)
    }

    /// [`Self::list`], starting after a key.
    pub fn list_after(
        self: &Arc<Self>,
        prefix: &str,
        after: Option<&str>,
        visit: &mut dyn FnMut(Object) -> Result<()>,
    ) -> Result<(), Failure> {
        let action = format!("list '{}'", self.location);
        let mut page_token = None;
        loop {
            let page = self.send(&action, |store| {
                let prefix = (!prefix.is_empty()).then(|| prefix.to_owned());
                let options = PaginatedListOptions {
                    page_token: page_token.clone(),
                    offset: after.map(str::to_owned),
                    ..PaginatedListOptions::default()
                };
                async move { store.list_paginated(prefix.as_deref(), options).await }
            })?;
            for meta in page.result.objects {
                visit(Object { client: self.clone(), meta }).map_err(|error| Failure { kind: Kind::Other, error })?;
            }

            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(());
            }
        }
    }

    /// The current version of an object, if it exists.
    pub fn head(self: &Arc<Self>, key: &str) -> Result<Option<Object>, Failure> {
        let found = self.send(&format!("read '{}'", self.location), |store| {
            let path = Path::parse(key);
            async move { store.head(&path?).await }
        });
        Ok(if_exists(found)?.map(|meta| Object { client: self.clone(), meta }))
    }

    /// An object that is never replaced and whose size is known. Sends no request.
    pub fn immutable_object(self: &Arc<Self>, key: &str, size: u64) -> Result<Object> {
        let location = Path::parse(key).map_err(|error| Diagnostic::new(Code::PathNotFound, error.to_string()))?;
        let meta = ObjectMeta { location, size, last_modified: chrono::DateTime::UNIX_EPOCH, e_tag: None, version: None };
        Ok(Object { client: self.clone(), meta })
    }

    /// An object or a part of it, if it exists, with one request.
    pub fn get(&self, key: &str, range: Option<Range<u64>>, bytes_max: u64) -> Result<Option<Bytes>, Failure> {
        if_exists(self.send(&format!("read '{}'", self.location.url_of(key)), |store| {
            let path = Path::parse(key);
            let options = GetOptions { range: range.clone().map(Into::into), ..GetOptions::default() };
            async move {
                let found = store.get_opts(&path?, options).await?;
                let length = found.range.end - found.range.start;
                if length > bytes_max {
                    let source = format!("{length} bytes exceed the limit of {bytes_max}").into();
                    return Err(object_store::Error::Generic { store: "S3", source });
                }
                found.bytes().await
            }
        }))
    }

    /// Creates an object. `false`: it exists or is being created, perhaps by an attempt whose answer was lost.
    pub fn put_if_absent(&self, key: &str, content: &Bytes) -> Result<bool, Failure> {
        self.write(|store| {
            let path = Path::parse(key);
            let content = content.clone();
            async move {
                match store.put_opts(&path?, content.into(), PutMode::Create.into()).await {
                    Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => Ok(false),
                    written => written.map(|_| true),
                }
            }
        })
    }

    /// Removes an object, if it exists.
    pub fn delete(&self, key: &str) -> Result<(), Failure> {
        let deleted = self.write(|store| {
            let path = Path::parse(key);
            async move { store.delete(&path?).await }
        });
        if_exists(deleted).map(drop)
    }

    /// The current credentials, to sign requests to other AWS services.
    pub fn credential(&self) -> Result<Arc<AwsCredential>, Failure> {
        self.send("get AWS credentials", |store| async move {
            let unsupported = || object_store::Error::NotSupported { source: "the table is not on S3".into() };
            let provider = store.aws_credentials().ok_or_else(unsupported)?;
            provider.get_credential().await
        })
    }

    /// Creates or replaces an object with one request.
    pub fn put(&self, key: &str, content: &Bytes) -> Result<(), Failure> {
        self.write(|store| {
            let path = Path::parse(key);
            let content = content.clone();
            async move { store.put(&path?, content.into()).await.map(drop) }
        })
    }

    /// Tries once to remove objects that do no harm if they stay.
    pub fn discard(&self, keys: Vec<String>) {
        let paths = futures::stream::iter(keys).map(|key| Ok(Path::parse(key)?)).boxed();
        if let Ok(attempt) = self.start(|store| async move { store.delete_stream(paths).try_collect::<Vec<_>>().await }) {
            attempt.finish_cleanup();
        }
    }

    /// Its errors don't name the key, whose partition values are row data.
    pub(super) fn write<T: Send + 'static, F>(&self, request: impl Fn(Arc<dyn Store>) -> F) -> Result<T, Failure>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        self.send(&format!("write to '{}'", self.location), request)
    }

    fn send<T: Send + 'static, F>(&self, action: &str, request: impl Fn(Arc<dyn Store>) -> F) -> Result<T, Failure>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        self.retries.run(self.location.service, action, || self.start(&request))
    }

    pub(super) fn start<T: Send + 'static, F>(&self, request: impl FnOnce(Arc<dyn Store>) -> F) -> Result<Attempt<T>>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        Attempt::start(request(self.store()?))
    }

    fn store(&self) -> Result<Arc<dyn Store>> {
        let vended = self.vendor.as_ref().map(|vendor| vendor()).transpose()?.unwrap_or_default();
        let mut current = self.store.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, store)) = current.as_ref().filter(|(used, _)| *used == vended) {
            return Ok(store.clone());
        }
        let store = store::connect(&self.location, &self.config.with_vended(&vended, &self.location.bucket)?)?;
        *current = Some((vended, store.clone()));
        Ok(store)
    }
}

fn if_exists<T>(result: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match result {
        Err(failure) if failure.kind == Kind::NoObject => Ok(None),
        result => result.map(Some),
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Client({})", self.location)
    }
}

impl Object {
    pub fn key(&self) -> &str {
        self.meta.location.as_ref()
    }

    pub fn url(&self) -> String {
        self.client.location.url_of(self.key())
    }

    pub fn size(&self) -> u64 {
        self.meta.size
    }

    /// µs since 1970.
    pub fn modified_us(&self) -> i64 {
        self.meta.last_modified.timestamp_micros()
    }

    pub fn etag(&self) -> Option<&str> {
        etag_of(&self.meta)
    }
}

/// Some services quote it in headers but not in listings.
pub(super) fn etag_of(meta: &ObjectMeta) -> Option<&str> {
    meta.e_tag.as_deref().map(|etag| etag.trim_matches('"')).filter(|etag| !etag.is_empty())
}
