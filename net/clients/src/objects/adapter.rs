//! Wraps a client of `object_store` to replace the requests that don't work with every server.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::aws::AwsCredentialProvider;
use object_store::client::{HttpClient, HttpRequest, HttpRequestBody};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartId, MultipartUpload, ObjectMeta, ObjectStore, PutMultipartOptions,
    PutOptions, PutPayload, PutResult, Result,
};
use reqwest::{Method, StatusCode, Url};

use super::Store;
use super::failure::{other, refusal};

/// S3's limit for one request.
const DELETE_BATCH_MAX: usize = 1000;
const DELETES_IN_FLIGHT_MAX: usize = 16;

/// What differs between services.
#[async_trait]
pub(super) trait Backend: fmt::Debug + Send + Sync + 'static {
    type Client: ObjectStore + MultipartStore + PaginatedListStore;

    fn client(&self) -> &Self::Client;

    async fn delete(&self, paths: Vec<Path>) -> Result<Vec<Result<Path>>>;

    async fn list_page(&self, prefix: Option<&str>, options: PaginatedListOptions) -> Result<PaginatedListResult> {
        self.client().list_paginated(prefix, options).await
    }

    fn aws_credentials(&self) -> Option<AwsCredentialProvider> {
        None
    }
}

#[derive(Debug)]
pub(super) struct Adapter<B>(Arc<B>);

impl<B: Backend> Adapter<B> {
    pub fn of(backend: B) -> Arc<dyn Store> {
        Arc::new(Self(Arc::new(backend)))
    }
}

impl<B: Backend> Store for Adapter<B> {
    fn aws_credentials(&self) -> Option<AwsCredentialProvider> {
        self.0.aws_credentials()
    }
}

impl<B: Backend> fmt::Display for Adapter<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.client())
    }
}

#[async_trait]
impl<B: Backend> ObjectStore for Adapter<B> {
    async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.0.client().put_opts(path, payload, options).await
    }

    async fn put_multipart_opts(&self, path: &Path, options: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        self.0.client().put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.0.client().get_opts(path, options).await
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let backend = self.0.clone();
        let delete = move |paths| {
            let backend = backend.clone();
            async move { backend.delete(paths).await.map(stream::iter) }
        };
        paths.try_chunks(DELETE_BATCH_MAX).map_err(|error| error.1).and_then(delete).try_flatten().boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.0.client().list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.0.client().list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.0.client().copy_opts(from, to, options).await
    }
}

#[async_trait]
impl<B: Backend> MultipartStore for Adapter<B> {
    async fn create_multipart(&self, path: &Path) -> Result<MultipartId> {
        self.0.client().create_multipart(path).await
    }

    async fn put_part(&self, path: &Path, id: &MultipartId, index: usize, data: PutPayload) -> Result<PartId> {
        self.0.client().put_part(path, id, index, data).await
    }

    async fn complete_multipart(&self, path: &Path, id: &MultipartId, parts: Vec<PartId>) -> Result<PutResult> {
        self.0.client().complete_multipart(path, id, parts).await
    }

    async fn abort_multipart(&self, path: &Path, id: &MultipartId) -> Result<()> {
        self.0.client().abort_multipart(path, id).await
    }
}

#[async_trait]
impl<B: Backend> PaginatedListStore for Adapter<B> {
    async fn list_paginated(&self, prefix: Option<&str>, options: PaginatedListOptions) -> Result<PaginatedListResult> {
        self.0.list_page(prefix, options).await
    }
}

pub(super) fn delete_request(url: &Url) -> Result<HttpRequest> {
    let mut request = HttpRequest::new(HttpRequestBody::empty());
    *request.method_mut() = Method::DELETE;
    *request.uri_mut() = url.as_str().parse().map_err(|_| other("the object's URL is invalid"))?;
    Ok(request)
}

/// Sends one request for each path. A missing object counts as deleted.
pub(super) async fn delete_each(http: &HttpClient, paths: Vec<Path>, requests: Vec<HttpRequest>) -> Vec<Result<Path>> {
    let delete = |(path, request)| async move {
        let response = http.execute(request).await.map_err(other)?;
        let is_gone = response.status().is_success() || response.status() == StatusCode::NOT_FOUND;
        let code = response.headers().get("x-ms-error-code").and_then(|code| code.to_str().ok());
        if is_gone { Ok(path) } else { Err(refusal(response.status(), code)) }
    };
    stream::iter(paths.into_iter().zip(requests)).map(delete).buffered(DELETES_IN_FLIGHT_MAX).collect().await
}
