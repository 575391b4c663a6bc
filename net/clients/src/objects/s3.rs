//! Clients of S3 and compatible services, and AWS credentials.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

pub use object_store::aws::AmazonS3ConfigKey as Key;
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::{ClientConfigKey, ClientOptions, Error, Result, RetryConfig};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{ClientBuilder, Url};
use tiderace_tls::Trust;

use super::Store;

/// The time for one request with its body, unless `AWS_TIMEOUT` is set.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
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
    has_connection_settings: bool,
}

impl Builder {
    /// `retry` limits the client's own retries, which its caller doesn't see.
    pub fn new(retry: RetryConfig) -> Self {
        let options = ClientOptions::new().with_timeout(REQUEST_TIMEOUT).with_connect_timeout(CONNECT_TIMEOUT);
        Self { inner: AmazonS3Builder::new().with_client_options(options).with_retry(retry), has_connection_settings: false }
    }

    /// Adds or replaces a setting.
    #[must_use]
    pub fn with(self, key: Key, value: impl Into<String>) -> Self {
        let value = value.into();
        // The library knows more spellings of a boolean.
        let is_known = key == ALLOW_HTTP && matches!(value.as_str(), "true" | "false");
        let has_connection_settings = self.has_connection_settings || matches!(key, Key::Client(_)) && !is_known;
        Self { inner: self.inner.with_config(key, value), has_connection_settings }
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
        Ok(Arc::new(builder.build()?))
    }

    /// Only the credentials, for another AWS service.
    pub fn credentials(self) -> Result<AwsCredentialProvider> {
        Ok(self.inner.with_bucket_name("unused").with_http_connector(AllowHttp).build()?.credentials().clone())
    }
}

impl Store for AmazonS3 {
    fn aws_credentials(&self) -> Option<AwsCredentialProvider> {
        Some(self.credentials().clone())
    }
}

/// Connects with our TLS setup. It knows only those connection settings that the library varies by itself, for instance metadata.
#[derive(Debug)]
struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> Result<HttpClient> {
        let setting = |key| options.get_config_value(&key).unwrap_or_default();
        let connect_s = setting(ClientConfigKey::ConnectTimeout).trim_end_matches('s').parse();
        // Without ALPN it speaks HTTP/1, whose separate connections are faster for large objects.
        let builder = ClientBuilder::new().use_preconfigured_tls(tiderace_tls::client(Trust::SYSTEM)).user_agent("tiderace");
        let builder = builder.timeout(REQUEST_TIMEOUT).connect_timeout(connect_s.map_or(CONNECT_TIMEOUT, Duration::from_secs));
        let builder = builder.https_only(setting(ClientConfigKey::AllowHttp) != "true").dns_resolver(Arc::new(Shuffled));
        let client = builder.no_gzip().no_brotli().no_zstd().no_deflate().build();
        client.map(HttpClient::new).map_err(|error| Error::Generic { store: "S3", source: error.into() })
    }
}

/// Spreads connections over a host name's addresses.
struct Shuffled;

impl Resolve for Shuffled {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let (mut addresses, random) =
                (Vec::from_iter(tokio::net::lookup_host((name.as_str(), 0)).await?), RandomState::new());
            addresses.sort_by_key(|address| random.hash_one(address));
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_a_url_or_a_host() {
        let build = |endpoint: &str| {
            let keys = [Key::Bucket, Key::Region, Key::AccessKeyId, Key::SecretAccessKey];
            let builder = keys.into_iter().fold(Builder::new(RetryConfig::default()), |builder, key| builder.with(key, "x"));
            builder.with(Key::Endpoint, endpoint).build().map(|store| format!("{store:?}"))
        };
        assert!(build("127.0.0.1:9").is_ok_and(|store| store.contains("https://127.0.0.1:9/x")));
        assert!(build("127.0.0.1:port").is_err());
    }
}
