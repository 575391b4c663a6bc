//! Clients of S3 and compatible services, and AWS credentials.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt as _, stream};
pub use object_store::aws::AmazonS3ConfigKey as Key;
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::path::Path;
use object_store::signer::Signer as _;
use object_store::{ClientConfigKey, ClientOptions, Error, ObjectStore as _, Result, RetryConfig};
use reqwest::{Method, Url};

use super::adapter::{Adapter, Backend, delete_each, delete_request};
use super::connector::{self, Connector};
use super::{Failure, Store};

/// How long the signed URL of a single delete is valid. S3 tolerates the same clock skew for other requests.
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(900);
/// The setting that permits an `http://` endpoint.
pub const ALLOW_HTTP: Key = Key::Client(ClientConfigKey::AllowHttp);
/// The settings that select each provider of credentials, in order of precedence: keys, a web identity, an ECS task's role, EKS
/// Pod Identity. Without any, a client falls back to instance metadata.
pub const PROVIDERS: [&[Key]; 4] = [
    &[Key::AccessKeyId, Key::SecretAccessKey],
    &[Key::WebIdentityTokenFile, Key::RoleArn],
    &[Key::ContainerCredentialsRelativeUri],
    &[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile],
];

/// The `AWS_*` variables. In lower case, the name of a known one parses as its [`Key`].
pub fn environment() -> Vec<(String, String)> {
    let all = std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    all.filter(|(name, _)| name.starts_with("AWS_")).collect()
}

/// The settings of a client. Building sends no request.
pub struct Builder {
    inner: AmazonS3Builder,
    options: ClientOptions,
    has_connection_settings: bool,
}

impl Builder {
    /// `retry` limits the client's own retries, which its caller doesn't see.
    pub fn new(retry: RetryConfig) -> Self {
        let inner = AmazonS3Builder::new().with_client_options(connector::options()).with_retry(retry);
        Self { inner, options: connector::options(), has_connection_settings: false }
    }

    /// Adds or replaces a setting.
    #[must_use]
    pub fn with(self, key: Key, value: impl Into<String>) -> Self {
        let value = value.into();
        // The library knows more spellings of a boolean.
        let is_known = key == ALLOW_HTTP && matches!(value.as_str(), "true" | "false");
        let has_connection_settings = self.has_connection_settings || matches!(key, Key::Client(_)) && !is_known;
        let options = if let Key::Client(key) = key { self.options.with_config(key, &value) } else { self.options };
        Self { inner: self.inner.with_config(key, value), options, has_connection_settings }
    }

    /// A setting's value.
    pub fn get(&self, key: Key) -> Option<String> {
        self.inner.get_config_value(&key)
    }

    /// The service's URL, unless it is Amazon's.
    pub fn endpoint(&self) -> Option<String> {
        self.get(Key::S3Endpoint).or_else(|| self.get(Key::Endpoint))
    }

    /// The client of the bucket in [`Key::Bucket`]. An endpoint without a scheme means HTTPS.
    pub fn build(mut self) -> Result<Arc<dyn Store>> {
        if let Some(host) = self.endpoint().filter(|endpoint| !endpoint.contains("://")) {
            self = self.with(Key::S3Endpoint, format!("https://{host}"));
        }

        // The library would panic at the first request.
        let invalid = |error| Error::Generic { store: "S3", source: format!("the endpoint is not a URL: {error}").into() };
        self.endpoint().map(|endpoint| Url::parse(&endpoint)).transpose().map_err(invalid)?;

        let builder = if self.has_connection_settings { self.inner } else { self.inner.with_http_connector(Connector) };
        let connector: Box<dyn HttpConnector> =
            if self.has_connection_settings { Box::new(ReqwestConnector::default()) } else { Box::new(Connector) };
        Ok(Adapter::of(Bucket { client: builder.build()?, connector, options: self.options, single_deletes: OnceLock::new() }))
    }

    /// Only the credentials, for another AWS service.
    pub fn credentials(self) -> Result<AwsCredentialProvider> {
        Ok(self.inner.with_bucket_name("unused").with_http_connector(AllowHttp).build()?.credentials().clone())
    }
}

#[derive(Debug)]
struct Bucket {
    client: AmazonS3,
    connector: Box<dyn HttpConnector>,
    options: ClientOptions,
    /// Set once the service has said that it lacks `DeleteObjects`.
    single_deletes: OnceLock<HttpClient>,
}

#[async_trait]
impl Backend for Bucket {
    type Client = AmazonS3;

    fn client(&self) -> &AmazonS3 {
        &self.client
    }

    async fn delete(&self, paths: Vec<Path>) -> Result<Vec<Result<Path>>> {
        let http = if let Some(http) = self.single_deletes.get() {
            http
        } else {
            let results: Vec<_> = self.client.delete_stream(stream::iter(paths.clone()).map(Ok).boxed()).collect().await;
            let Some(Err(error)) = results.first() else { return Ok(results) };
            let Failure { status, code, .. } = Failure::from(error);
            if !matches!(status, Some(405 | 501)) && code.as_deref() != Some("NotImplemented") {
                return Ok(results);
            }
            let http = self.connector.connect(&self.options)?;
            self.single_deletes.get_or_init(|| http)
        };

        let urls = self.client.signed_urls(Method::DELETE, &paths, SIGNATURE_LIFETIME).await?;
        let requests = urls.iter().map(delete_request).collect::<Result<_>>()?;
        Ok(delete_each(http, paths, requests).await)
    }

    fn aws_credentials(&self) -> Option<AwsCredentialProvider> {
        Some(self.client.credentials().clone())
    }
}

/// Lets `AWS_ENDPOINT_URL_STS` name an `http:` URL, as AWS's own clients do.
#[derive(Debug)]
struct AllowHttp;

impl HttpConnector for AllowHttp {
    fn connect(&self, options: &ClientOptions) -> Result<HttpClient> {
        ReqwestConnector::default().connect(&options.clone().with_allow_http(true))
    }
}
