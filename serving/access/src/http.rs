//! HTTP Basic authentication, and errors as JSON.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use axum::extract::{ConnectInfo, FromRef, FromRequestParts};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tiderace_base::error::{Class, Code, Diagnostic};

use crate::throttle::WINDOW;
use crate::{Access, Login};

const FETCH_SITE: &str = "sec-fetch-site";

/// An error response: `{"code": "TR-nnnn", "message": …, "hint": …}`.
#[derive(Clone, Debug)]
pub struct HttpError {
    status: StatusCode,
    headers: Vec<(HeaderName, HeaderValue)>,
    body: Box<Value>,
}

impl HttpError {
    /// An error with the given status. `From<Diagnostic>` chooses the status by the code.
    #[must_use]
    pub fn new(status: StatusCode, error: Diagnostic) -> Self {
        let body = json!({"code": error.code.to_string(), "message": error.message, "hint": error.hint});
        Self { status, headers: Vec::new(), body: Box::new(body) }
    }

    /// Adds a field to the body.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.body[name] = value.into();
        self
    }

    /// Adds a `Retry-After` header.
    #[must_use]
    pub fn retry_after(mut self, seconds: u64) -> Self {
        self.headers.push((header::RETRY_AFTER, seconds.into()));
        self
    }
}

impl From<Diagnostic> for HttpError {
    fn from(error: Diagnostic) -> Self {
        match (error.code, error.class()) {
            (Code::LoginFailed, _) => Self::new(StatusCode::UNAUTHORIZED, error),
            (Code::PermissionDenied, _) => Self::new(StatusCode::FORBIDDEN, error),
            (Code::ClientLimit, _) => Self::new(StatusCode::TOO_MANY_REQUESTS, error),
            (_, Class::User) => Self::new(StatusCode::BAD_REQUEST, error),
            (_, Class::Retryable) => Self::new(StatusCode::SERVICE_UNAVAILABLE, error).retry_after(1),
            (_, Class::Fatal) => Self::new(StatusCode::INTERNAL_SERVER_ERROR, error),
        }
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let content_type = [(header::CONTENT_TYPE, "application/json")];
        (self.status, content_type, HeaderMap::from_iter(self.headers), format!("{}\n", self.body)).into_response()
    }
}

impl Access {
    /// Checks the Basic credentials of a request.
    pub fn log_in_request(&self, request: &Parts) -> Result<Login, Diagnostic> {
        let peer = request.extensions.get::<ConnectInfo<SocketAddr>>();
        let address = peer.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |peer| peer.0.ip());
        match credentials(&request.headers) {
            Some((role, password)) => self.log_in(address, &role, &password),
            None => Err(Diagnostic::new(Code::LoginFailed, "the request has no role and password")
                .hint("use HTTP Basic authentication, as in `curl -u ROLE:PASSWORD`")),
        }
    }

    /// Whether the request has Basic credentials.
    #[must_use]
    pub fn has_credentials(request: &Parts) -> bool {
        credentials(&request.headers).is_some()
    }

    /// Authenticates a request, after [`refuse_cross_site`]. The client's address is its `ConnectInfo<SocketAddr>`.
    pub fn authenticate(&self, request: &Parts) -> Result<Login, HttpError> {
        refuse_cross_site(request)?;
        self.log_in_request(request).map_err(|error| {
            let mut refusal = HttpError::from(error);
            if refusal.status == StatusCode::TOO_MANY_REQUESTS {
                return refusal.retry_after(WINDOW.as_secs());
            }
            // Some clients send a password only when challenged. A browser would open its own dialog.
            if !request.headers.contains_key(FETCH_SITE) {
                let challenge = HeaderValue::from_static(r#"Basic realm="tiderace", charset="UTF-8""#);
                refusal.headers.push((header::WWW_AUTHENTICATE, challenge));
            }
            refusal
        })
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Login
where
    Access: FromRef<S>,
{
    type Rejection = HttpError;

    async fn from_request_parts(request: &mut Parts, state: &S) -> Result<Self, HttpError> {
        Access::from_ref(state).authenticate(request)
    }
}

/// Refuses a request that a browser makes for a page of another origin, to which it may add a saved password.
pub fn refuse_cross_site(request: &Parts) -> Result<(), HttpError> {
    let text = |name: &str| request.headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let is_allowed = match (text(FETCH_SITE), text("origin")) {
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => {
            let host = text("host").or_else(|| Some(request.uri.authority()?.as_str()));
            origin.split_once("://").zip(host).is_some_and(|((_, origin), host)| origin.eq_ignore_ascii_case(host))
        }
        (None, None) => true,
    };

    if is_allowed {
        return Ok(());
    }

    Err(Diagnostic::new(Code::PermissionDenied, "requests from pages of other sites are not allowed")
        .hint("send the request from a server instead of a browser")
        .into())
}

fn credentials(headers: &HeaderMap) -> Option<(String, String)> {
    let (scheme, encoded) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let decoded = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (role, password) = decoded.split_once(':')?;
    scheme.eq_ignore_ascii_case("basic").then(|| (role.to_owned(), password.to_owned()))
}
