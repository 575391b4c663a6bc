//! Bearer tokens for the registry, from OAuth's client credentials grant.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use reqwest::Url;
use serde_json::Value;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_clients::http::builder_with;
use tiderace_connect::connect::Secrets;
use tiderace_tls::{Certificate, Trust};

use super::http::{Answer, CALL_TIMEOUT, Failure, read_json};
use crate::options::FormatOptions;

const URL: &str = "bearer-auth.issuer.endpoint.url";
/// The assumed lifetime of a token without an expiry, and the longest that is believed.
const LIFETIME_S: (u64, u64) = (300, 86_400);
/// A token is renewed after this share of its lifetime.
const RENEWAL_SHARE: f64 = 0.8;

pub struct OAuth {
    url: String,
    id: String,
    secret: String,
    scope: Option<String>,
    /// The token, and when to renew it.
    cached: Mutex<Option<(String, Instant)>>,
}

impl OAuth {
    pub fn read(options: FormatOptions<'_>) -> Result<Self> {
        let required = |name| options.all.required(&options.key(name)).map(str::to_owned);
        let url = required(URL)?;
        let is_loopback = |url: &Url| matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"));
        let is_safe = |url: Url| url.scheme() == "https" || url.scheme() == "http" && is_loopback(&url);
        if url != Secrets::UNKNOWN && !Url::parse(&url).is_ok_and(is_safe) {
            return Err(options.invalid(URL, "must begin with https://, because the client secret is sent there"));
        }

        Ok(Self {
            url,
            id: required("bearer-auth.client.id")?,
            secret: required("bearer-auth.client.secret")?,
            scope: options.text("bearer-auth.scope").map(str::to_owned),
            cached: Mutex::default(),
        })
    }

    fn cached(&self) -> MutexGuard<'_, Option<(String, Instant)>> {
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn forget(&self) {
        *self.cached() = None;
    }

    /// `roots` are trusted in addition to the system's.
    pub async fn token(&self, roots: &[Certificate]) -> Answer<String> {
        let cached = self.cached().clone();
        if let Some((token, _)) = cached.filter(|(_, renew_at)| Instant::now() < *renew_at) {
            return Ok(token);
        }

        let (token, lifetime_s) = self.fetch(roots).await.map_err(|failure| match failure {
            Failure::Transient(why) => Failure::Transient(format!("cannot get an OAuth token: {why}")),
            other => other,
        })?;
        let renew_at = Instant::now() + Duration::from_secs(lifetime_s.min(LIFETIME_S.1)).mul_f64(RENEWAL_SHARE);
        *self.cached() = Some((token.clone(), renew_at));
        Ok(token)
    }

    async fn fetch(&self, roots: &[Certificate]) -> Answer<(String, u64)> {
        let mut form = vec![("grant_type", "client_credentials")];
        form.extend(self.scope.as_deref().map(|scope| ("scope", scope)));
        let http = builder_with(tiderace_tls::client(Trust::SystemAnd(roots.to_vec())), CALL_TIMEOUT).build()?;
        let response = http.post(&self.url).basic_auth(&self.id, Some(&self.secret)).form(&form).send().await?;

        let status = response.status();
        let json = read_json(response).await?.unwrap_or(Value::Null);
        match (status.as_u16(), json["access_token"].as_str()) {
            (200, Some(token)) => Ok((token.to_owned(), json["expires_in"].as_u64().unwrap_or(LIFETIME_S.0))),
            (408 | 429 | 500.., _) => Err(Failure::Transient(format!("HTTP status {status}"))),
            _ => {
                let reason: String = json["error"].as_str().unwrap_or("no access_token").chars().take(100).collect();
                let message = format!("the token endpoint of the schema registry returned {status}: {reason}");
                let hint = "check the format's options bearer-auth.issuer.endpoint.url, .client.id, .client.secret and .scope";
                Err(Diagnostic::new(Code::RegistryRefused, message).hint(hint).into())
            }
        }
    }
}
