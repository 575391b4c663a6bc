//! Clients of Google Cloud Storage.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use object_store::aws::AwsCredentialProvider;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use object_store::gcp::{GcpCredential, GoogleCloudStorage, GoogleCloudStorageBuilder as Builder};
use object_store::{ClientOptions, CredentialProvider, Result, StaticCredentialProvider};
use reqwest::Method;
use reqwest::header::{ACCEPT_ENCODING, HeaderValue, RANGE};
use serde_json::Value;
use tokio::sync::Mutex;

use super::connector::{self, Connector};
use super::failure::{NO_TOKEN, other, refusal};
use super::{Service, Setup, SetupError, Store};
use crate::http;

/// The option for another server.
pub const ENDPOINT: &str = "gcs.service.host";
/// The option for the content of a service account's key file.
pub const CREDENTIALS: &str = "gcs.credentials";
/// The option for an access token.
pub const TOKEN: &str = "gcs.oauth2.token";
/// The option for a public bucket.
pub const ANONYMOUS: &str = "gcs.no-auth";

const TOKEN_TIMEOUT: Duration = Duration::from_secs(10);
const TOKEN_BYTES_MAX: usize = 64 << 10;

/// The client of a bucket. Sends no request.
pub fn connect(bucket: &str, setup: &Setup) -> Result<Arc<dyn Store>, SetupError> {
    let endpoint = setup.endpoint(Service::Gcs, "http")?.unwrap_or_else(|| "https://storage.googleapis.com".to_owned());
    let options = connector::options().with_allow_http(endpoint.starts_with("http:"));
    let builder = Builder::new().with_bucket_name(bucket).with_base_url(&endpoint).with_retry(setup.retry.clone());
    let built = with_login(builder.with_client_options(options).with_http_connector(AsStored(Connector)), setup)?.build();

    // The library's message may quote the key.
    let message = match setup.option(CREDENTIALS) {
        Some(_) => "'gcs.credentials' must be the content of a service account's key file",
        None => "GOOGLE_APPLICATION_CREDENTIALS must name a readable file of the type service_account or authorized_user",
    };
    Ok(Arc::new(built.map_err(|_| SetupError::Invalid(message.to_owned()))?))
}

/// Always sets one, so that the library never looks for a metadata server by itself.
fn with_login(builder: Builder, setup: &Setup) -> Result<Builder, SetupError> {
    let fixed = |token: &str| Arc::new(StaticCredentialProvider::new(GcpCredential { bearer: token.to_owned() }));
    let anonymous = |builder: Builder| builder.with_skip_signature(true).with_credentials(fixed(""));
    Ok(if setup.is_on(ANONYMOUS) {
        anonymous(builder)
    } else if let Some(token) = setup.option(TOKEN) {
        builder.with_credentials(fixed(token))
    } else if let Some(key) = setup.option(CREDENTIALS) {
        builder.with_service_account_key(key)
    } else if let Some(path) = setup.variable("GOOGLE_APPLICATION_CREDENTIALS") {
        builder.with_application_credentials(path)
    } else if let Some(url) = setup.url("GCE_METADATA_HOST", "http")? {
        builder.with_credentials(Arc::new(MetadataServer { url, token: Mutex::default() }))
    } else if setup.variable(Service::Gcs.endpoint_names().1).is_some() {
        anonymous(builder)
    } else {
        return Err(SetupError::NoCredentials("Google Cloud"));
    })
}

impl Store for GoogleCloudStorage {
    fn aws_credentials(&self) -> Option<AwsCredentialProvider> {
        None
    }
}

/// Asks for the stored bytes of an object with `Content-Encoding: gzip`. The service would decompress it, and ignore the range.
#[derive(Debug)]
struct AsStored<T>(T);

impl HttpConnector for AsStored<Connector> {
    fn connect(&self, options: &ClientOptions) -> Result<HttpClient> {
        Ok(HttpClient::new(AsStored(self.0.connect(options)?)))
    }
}

#[async_trait]
impl HttpService for AsStored<HttpClient> {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.method() == Method::HEAD || request.headers().contains_key(RANGE) {
            request.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        }
        self.0.execute(request).await
    }
}

/// The identity of a GKE pod or a VM. The library's provider would ask a fixed address whenever the named server fails.
struct MetadataServer {
    url: String,
    /// With the time when it is renewed: after half of its life.
    token: Mutex<Option<(Arc<GcpCredential>, Instant)>>,
}

impl MetadataServer {
    async fn fetch(&self) -> Result<(Arc<GcpCredential>, Instant)> {
        let unreachable = |error| {
            let reason = std::io::Error::other(format!("no answer from the metadata server: {}", http::cause(error)));
            other(HttpError::new(HttpErrorKind::Request, reason))
        };
        let client = http::builder(TOKEN_TIMEOUT).no_proxy().build().map_err(other)?;
        let request = client.get(format!("{}/computeMetadata/v1/instance/service-accounts/default/token", self.url));
        let mut response = request.header("Metadata-Flavor", "Google").send().await.map_err(unreachable)?;
        if !response.status().is_success() {
            return Err(refusal(response.status(), Some(NO_TOKEN)));
        }

        let body = http::read_body(&mut response, TOKEN_BYTES_MAX).await.map_err(unreachable)?;
        let answer: Value = serde_json::from_slice(&body.unwrap_or_default()).unwrap_or_default();
        let token = answer["access_token"].as_str().map(|token| Arc::new(GcpCredential { bearer: token.to_owned() }));
        let renewal =
            answer["expires_in"].as_u64().and_then(|life_s| Instant::now().checked_add(Duration::from_secs(life_s / 2)));
        token.zip(renewal).ok_or_else(|| other("the metadata server's answer is not a token"))
    }
}

#[async_trait]
impl CredentialProvider for MetadataServer {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> Result<Arc<GcpCredential>> {
        let mut current = self.token.lock().await;
        match &*current {
            Some((token, renewal)) if Instant::now() < *renewal => Ok(token.clone()),
            _ => Ok(current.insert(self.fetch().await?).0.clone()),
        }
    }
}

impl fmt::Debug for MetadataServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MetadataServer({})", self.url)
    }
}
