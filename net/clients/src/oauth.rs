//! Access tokens from an OAuth 2 endpoint. Callers build the request, as each service has its own parameters and TLS.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use reqwest::header::HeaderMap;
use reqwest::{RequestBuilder, StatusCode};
use serde_json::Value;

use crate::http::{cause, read_body};

const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The assumed lifetime of a token that states none.
const UNKNOWN_LIFETIME: Duration = Duration::from_mins(5);
const LIFETIME_MAX: Duration = Duration::from_hours(24);

/// A token as it was issued.
pub struct Grant {
    /// Without "Bearer".
    pub token: String,
    /// From now on.
    pub lifetime: Duration,
}

/// Why there is no token.
#[derive(Clone, Debug)]
pub enum Failure {
    /// The endpoint hasn't answered, for this reason.
    Unreachable(String),
    /// It has answered without a token.
    Answered(Box<Answer>),
}

/// A response without a token. Its body may quote the login.
#[derive(Clone, Debug)]
pub struct Answer {
    /// May be 200.
    pub status: StatusCode,
    /// For `Retry-After`.
    pub headers: HeaderMap,
    /// Empty if it is too large.
    pub body: Vec<u8>,
}

impl Answer {
    /// Whether the same request may succeed later.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self.status.as_u16(), 408 | 429 | 500..)
    }
}

impl From<reqwest::Error> for Failure {
    fn from(error: reqwest::Error) -> Self {
        Self::Unreachable(cause(error))
    }
}

impl Grant {
    /// Sends the request once.
    pub async fn request(request: RequestBuilder) -> Result<Self, Failure> {
        let mut response = request.send().await?;
        let body = read_body(&mut response, RESPONSE_BYTES_MAX).await?.unwrap_or_default();
        let status = response.status();
        let grant = Self::parse(&body).filter(|_| status.is_success());
        grant.ok_or_else(|| Failure::Answered(Box::new(Answer { status, headers: response.headers().clone(), body })))
    }

    fn parse(body: &[u8]) -> Option<Self> {
        let answer: Value = serde_json::from_slice(body).ok()?;

        // Some servers, as Microsoft Entra ID's first version, send the number as a string.
        let expires_in = &answer["expires_in"];
        let seconds = expires_in.as_f64().or_else(|| expires_in.as_str()?.trim().parse().ok());
        let lifetime = seconds.map_or(UNKNOWN_LIFETIME, |seconds: f64| Duration::from_secs(seconds as u64));
        Some(Self { token: answer["access_token"].as_str()?.to_owned(), lifetime: lifetime.min(LIFETIME_MAX) })
    }
}

/// Keeps a token, and renews it after half of its lifetime.
#[derive(Default)]
pub struct Tokens {
    margin: Option<Duration>,
    /// With the time of its renewal.
    current: Mutex<Option<(String, Instant)>>,
    /// Locked during a request. Holds the last failure, and when that came.
    failure: tokio::sync::Mutex<Option<(Failure, Instant)>>,
}

impl Tokens {
    /// Renews a token only so long before it expires.
    #[must_use]
    pub fn with_margin(margin: Duration) -> Self {
        Self { margin: Some(margin), ..Self::default() }
    }

    /// The current token, or a new one. Concurrent callers share one request, and its failure.
    pub async fn get(&self, request: impl FnOnce() -> reqwest::Result<RequestBuilder>) -> Result<String, Failure> {
        let asked = Instant::now();
        if let Some(token) = self.valid_at(asked) {
            return Ok(token);
        }

        let mut last = self.failure.lock().await;
        if let Some(token) = self.valid_at(asked) {
            return Ok(token);
        }
        if let Some((failure, _)) = last.as_ref().filter(|(_, failed)| asked < *failed) {
            return Err(failure.clone());
        }

        let granted = Grant::request(request()?).await;
        let Grant { token, lifetime } = granted.inspect_err(|failure| *last = Some((failure.clone(), Instant::now())))?;
        let usable = self.margin.map_or(lifetime / 2, |margin| lifetime.saturating_sub(margin));
        *self.current() = Some((token.clone(), Instant::now() + usable));
        Ok(token)
    }

    /// Drops a token that a server has rejected, unless it was replaced meanwhile.
    pub fn reject(&self, token: &str) {
        self.current().take_if(|(current, _)| current == token);
    }

    /// Drops the current token.
    pub fn forget(&self) {
        *self.current() = None;
    }

    fn valid_at(&self, time: Instant) -> Option<String> {
        self.current().as_ref().filter(|(_, renewal)| time < *renewal).map(|(token, _)| token.clone())
    }

    fn current(&self) -> MutexGuard<'_, Option<(String, Instant)>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
