//! Clients of Google Cloud Storage.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::aws::AwsCredentialProvider;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use object_store::gcp::{GcpCredential, GoogleCloudStorage, GoogleCloudStorageBuilder as Builder};
use object_store::{ClientOptions, CredentialProvider, Result, StaticCredentialProvider};
use reqwest::Method;
use reqwest::header::{ACCEPT_ENCODING, HeaderValue, RANGE};

use super::connector::{self, Connector};
use super::failure::{NO_TOKEN, other, refusal};
use super::{Service, Setup, SetupError, Store};
use crate::http;
use crate::oauth::{Failure, Tokens};

/// The option for another server.
pub const ENDPOINT: &str = "gcs.service.host";
/// The option for the content of a service account's key file.
pub const CREDENTIALS: &str = "gcs.credentials";
/// The option for an access token.
pub const TOKEN: &str = "gcs.oauth2.token";
/// The option for a public bucket.
pub const ANONYMOUS: &str = "gcs.no-auth";

const TOKEN_TIMEOUT: Duration = Duration::from_secs(10);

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
        builder.with_credentials(Arc::new(MetadataServer { url, tokens: Tokens::default() }))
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
    tokens: Tokens,
}

#[async_trait]
impl CredentialProvider for MetadataServer {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> Result<Arc<GcpCredential>> {
        let request = || {
            let client = http::builder(TOKEN_TIMEOUT).no_proxy().build()?;
            let url = format!("{}/computeMetadata/v1/instance/service-accounts/default/token", self.url);
            Ok(client.get(url).header("Metadata-Flavor", "Google"))
        };

        match self.tokens.get(request).await {
            Ok(bearer) => Ok(Arc::new(GcpCredential { bearer })),
            Err(Failure::Unreachable(why)) => {
                let reason = std::io::Error::other(format!("no answer from the metadata server: {why}"));
                Err(other(HttpError::new(HttpErrorKind::Request, reason)))
            }
            Err(Failure::Answered(answer)) if answer.status.is_success() => {
                Err(other("the metadata server's answer is not a token"))
            }
            Err(Failure::Answered(answer)) => Err(refusal(answer.status, Some(NO_TOKEN))),
        }
    }
}

impl fmt::Debug for MetadataServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MetadataServer({})", self.url)
    }
}
