//! Lets a library that expects an [`ObjectStore`] read through a [`Store`], with its retries and its status.

use std::error::Error;
use std::fmt;

use chrono::DateTime;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::path::Path;
use object_store::{
    Attributes, CopyOptions, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use tiderace_base::error::{Code, Diagnostic};

use super::{Entry, Store, location, not_found};

/// The error of the [`Store`] among the sources of a library's error.
#[must_use]
pub fn failure_in(error: &(dyn Error + 'static)) -> Option<Diagnostic> {
    std::iter::successors(Some(error), |&error| error.source()).find_map(|error| error.downcast_ref().cloned())
}

#[derive(Clone, Debug)]
pub(super) struct ReadOnly {
    store: Store,
    /// What precedes an object's path in its location.
    root: String,
}

impl ReadOnly {
    pub fn new(store: Store, location: &str) -> Self {
        Self { store, root: location::in_bucket(location).map_or_else(|_| "/".to_owned(), |bucket| bucket.url_of("")) }
    }

    async fn blocking<T: Send + 'static>(self, call: impl FnOnce(&Self) -> Result<T> + Send + 'static) -> Result<T> {
        tokio::task::spawn_blocking(move || call(&self)).await?
    }

    fn read(&self, path: &Path, options: &GetOptions) -> Result<GetResult> {
        let location = format!("{}{path}", self.root);
        let failed = |error| convert(path, error);
        let entry = self.store.head(&location).and_then(|entry| entry.ok_or_else(|| not_found(&location))).map_err(failed)?;
        let range = options.range.as_ref().map(|range| range.as_range(entry.bytes)).transpose().map_err(generic)?;

        // A hint file may be replaced between the two requests, so the size is taken from the content.
        let content = match &range {
            _ if options.head => Ok(bytes::Bytes::new()),
            Some(range) => self.store.get_range(&location, range.clone()),
            None => self.store.get(&location),
        };

        let content = content.map_err(failed)?;
        let range = range.unwrap_or(0..content.len() as u64);
        let payload = GetResultPayload::Stream(stream::iter([Ok(content)]).boxed());
        Ok(GetResult { payload, meta: self.meta(&entry)?, range, attributes: Attributes::new() })
    }

    fn listing(&self, folder: &Path, offset: &Path) -> Result<Vec<Result<ObjectMeta>>> {
        let after = offset.as_ref().strip_prefix(folder.as_ref()).unwrap_or_default().trim_start_matches('/');
        let mut entries = Vec::new();
        let mut collect = |entry| {
            entries.push(entry);
            Ok(())
        };
        self.store.list_after(&format!("{}{folder}", self.root), after, &mut collect).map_err(|error| convert(folder, error))?;
        entries.sort_unstable_by(|a, b| a.location.cmp(&b.location));
        Ok(entries.iter().map(|entry| self.meta(entry)).collect())
    }

    fn meta(&self, entry: &Entry) -> Result<ObjectMeta> {
        let location = Path::parse(entry.location.strip_prefix(&self.root).unwrap_or(&entry.location))?;
        let last_modified = DateTime::from_timestamp_millis(entry.modified_ms).unwrap_or_default();
        Ok(ObjectMeta { location, last_modified, size: entry.bytes, e_tag: None, version: None })
    }
}

#[async_trait::async_trait]
impl ObjectStore for ReadOnly {
    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        let path = path.clone();
        self.clone().blocking(move |view| view.read(&path, &options)).await
    }

    fn list(&self, folder: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_with_offset(folder, &Path::default())
    }

    fn list_with_offset(&self, folder: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        let folder = folder.cloned().unwrap_or_default();
        let offset = offset.clone();
        stream::once(self.clone().blocking(move |view| view.listing(&folder, &offset).map(stream::iter))).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        unsupported()
    }

    async fn put_opts(&self, _: &Path, _: PutPayload, _: PutOptions) -> Result<PutResult> {
        unsupported()
    }

    async fn put_multipart_opts(&self, _: &Path, _: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        unsupported()
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        unsupported()
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        paths.map(|_| unsupported()).boxed()
    }
}

impl fmt::Display for ReadOnly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.root)
    }
}

fn unsupported<T>() -> Result<T> {
    Err(generic(Diagnostic::internal("this view of a table only reads and lists files")))
}

fn generic(error: impl Error + Send + Sync + 'static) -> object_store::Error {
    object_store::Error::Generic { store: "table", source: Box::new(error) }
}

fn convert(path: &Path, error: Diagnostic) -> object_store::Error {
    match error.code {
        Code::PathNotFound => object_store::Error::NotFound { path: path.to_string(), source: Box::new(error) },
        _ => generic(error),
    }
}
