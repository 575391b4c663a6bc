//! Tokens for OAUTHBEARER.

use std::io::Read;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;
use tiderace_clients::http;
use tiderace_clients::oauth::{Failure, Grant};

use super::aws::Signer;
use super::jaas::Jaas;
use super::{RawProperties, missing};
use crate::error::Result;
use crate::ffi::Token;

/// The maximum size of a token file or response.
const ANSWER_BYTES_MAX: usize = 1 << 20;
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The assumed lifetime of a token without an expiry.
const UNKNOWN_LIFETIME_S: i64 = 300;
/// librdkafka multiplies the expiry to microseconds.
const EXPIRY_MAX_S: i64 = i64::MAX / 2_000_000;

/// The source of tokens.
pub enum Tokens {
    /// OAuth's client credentials grant.
    Endpoint {
        url: String,
        id: String,
        secret: String,
        scope: Option<String>,
    },
    /// A file that is renewed externally.
    File(String),
    Aws(Signer),
}

impl Tokens {
    pub(super) fn read(given: &mut RawProperties<'_>, jaas: &mut Jaas, knows_jaas: bool) -> Result<Self> {
        const URL: &str = "sasl.oauthbearer.token.endpoint.url";

        let url = given.take(URL).ok_or_else(|| missing(URL, "OAUTHBEARER"))?;
        if let Some(path) = url.strip_prefix("file:") {
            return Ok(Self::File(path.to_owned()));
        }

        let mut either = |name: &str, field| given.take(name).map(str::to_owned).or_else(|| jaas.take(field));
        let scope = either("sasl.oauthbearer.scope", "scope");
        let mut needed = |name: &str, field| {
            either(name, field).or((!knows_jaas).then(String::new)).ok_or_else(|| missing(name, "the token endpoint"))
        };
        let id = needed("sasl.oauthbearer.client.credentials.client.id", "clientId")?;
        let secret = needed("sasl.oauthbearer.client.credentials.client.secret", "clientSecret")?;
        Ok(Self::Endpoint { url: url.to_owned(), id, secret, scope })
    }

    /// Whether the client secret would cross a network in clear text.
    pub fn is_unencrypted(&self) -> bool {
        let Self::Endpoint { url, .. } = self else { return false };
        reqwest::Url::parse(url)
            .is_ok_and(|url| url.scheme() == "http" && !matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]")))
    }

    /// A new token, or why there is none.
    pub fn fetch(&self) -> Result<Token, String> {
        let now = chrono::Utc::now();
        let (token, lifetime_s) = match self {
            Self::File(path) => (read_file(path)?, None),
            Self::Aws(signer) => {
                let (token, lifetime_s) = signer.token(now, &|name| std::env::var(name).ok())?;
                (token, Some(lifetime_s))
            }
            Self::Endpoint { url, id, secret, scope } => {
                let mut form = vec![("grant_type", "client_credentials")];
                form.extend(scope.as_deref().map(|scope| ("scope", scope)));
                let client = http::builder(REQUEST_TIMEOUT).build().map_err(http::cause)?;
                let granted = block_on(Grant::request(client.post(url).form(&form).basic_auth(id, Some(secret))))?;
                let Grant { token, lifetime } = granted.map_err(|failure| match failure {
                    Failure::Unreachable(why) => format!("the token request failed: {why}"),
                    Failure::Answered(answer) => format!("the token endpoint issued no access_token: status {}", answer.status),
                })?;
                (token, Some(lifetime.as_secs() as i64))
            }
        };

        let claims = token.split('.').nth(1).and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
        let claims: Value = claims.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
        let expires_s =
            claims["exp"].as_i64().unwrap_or(now.timestamp().saturating_add(lifetime_s.unwrap_or(UNKNOWN_LIFETIME_S)));
        let principal = claims["sub"].as_str().unwrap_or("tiderace").to_owned();
        Ok(Token { value: token, principal, expires_ms: expires_s.clamp(0, EXPIRY_MAX_S) * 1000 })
    }
}

fn read_file(path: &str) -> Result<String, String> {
    let mut text = String::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(ANSWER_BYTES_MAX as u64).read_to_string(&mut text));
    read.map(|_| text.trim().to_owned()).map_err(|error| format!("cannot read token file {path}: {error}"))
}

pub(super) fn block_on<T>(future: impl Future<Output = T>) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
    Ok(runtime.block_on(future))
}

/// Sends a request and returns the response's body.
pub(super) fn send(request: impl FnOnce(&reqwest::Client) -> reqwest::RequestBuilder) -> Result<String, String> {
    let failed = |error: reqwest::Error| format!("the token request failed: {}", error.without_url());
    block_on(async {
        let request = request(&http::builder(REQUEST_TIMEOUT).build().map_err(failed)?);
        let mut response = request.send().await.and_then(reqwest::Response::error_for_status).map_err(failed)?;
        let body = http::read_body(&mut response, ANSWER_BYTES_MAX).await.map_err(failed)?;
        let body = body.ok_or_else(|| format!("the token response is larger than {ANSWER_BYTES_MAX} bytes"))?;
        Ok::<_, String>(String::from_utf8_lossy(&body).into_owned())
    })?
}
