//! Answers of the admin API: JSON, and errors that have a code.

use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::rejection::BytesRejection;
use axum::extract::{MatchedPath, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tiderace_crds::admin::{ErrorReply, Problem, REQUEST_BYTES_MAX};
use tiderace_engine::error::Code;
use tracing::Instrument as _;

use super::Requests;

/// An error response.
#[derive(Debug)]
pub(crate) struct Refusal {
    status: StatusCode,
    problem: Problem,
}

impl Refusal {
    /// Creates an error with a message and a hint.
    pub fn new(status: StatusCode, code: Code, message: impl Into<String>, hint: &str) -> Self {
        let hint = (!hint.is_empty()).then(|| hint.to_owned());
        Self { status, problem: Problem { code: code.to_string(), message: message.into(), hint, line: None, column: None } }
    }

    /// 409: the caller means another deploy epoch.
    pub fn epoch(meant: u64, ours: u64) -> Self {
        let message = format!("the request is for deploy epoch {meant}, but this worker is in epoch {ours}");
        Self::new(StatusCode::CONFLICT, Code::WrongEpoch, message, "read the current epoch from the job's status")
    }

    /// 409: the caller means another job of the same name.
    pub fn job(meant: &str, ours: &str) -> Self {
        let message = format!("the request is for the job with uid {}, but this worker runs the job with uid {ours}", cut(meant));
        Self::new(StatusCode::CONFLICT, Code::WrongEpoch, message, "fetch the job again to get its current uid")
    }

    /// 409: another operator has taken over since.
    pub fn stale(token: u64, seen: u64) -> Self {
        let message = format!("the operator's fencing token {token} is older than the latest one, {seen}");
        Self::new(StatusCode::CONFLICT, Code::StaleOperator, message, "another operator replica is now the leader")
    }

    /// 400: an order with a field that this version doesn't know.
    fn unknown(what: &str) -> Self {
        let message = format!("this worker does not support {what}; the request was not executed");
        Self::new(StatusCode::BAD_REQUEST, Code::BadRequest, message, "the worker may be older than the caller; see /v1/version")
    }

    /// 403: only the operator may make this call.
    pub fn not_the_operator() -> Self {
        let message = "this request requires the operator's certificate";
        Self::new(StatusCode::FORBIDDEN, Code::BadRequest, message, "to stop the job, use kubectl tiderace suspend")
    }

    /// 400: the request is invalid.
    pub fn bad(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, Code::BadRequest, message, "docs/reference/admin-api.md describes every call")
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        json(self.status, &ErrorReply { error: self.problem })
    }
}

/// A JSON answer.
pub(crate) fn json<T: Serialize>(status: StatusCode, value: &T) -> Response {
    match serde_json::to_vec(value) {
        Ok(mut body) => {
            body.push(b'\n');
            let mut response = Response::new(Body::from(body));
            *response.status_mut() = status;
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
            response
        }
        // Structs of strings and numbers always serialize.
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

/// The body of a request as `T`.
pub(crate) fn body<T: DeserializeOwned>(body: Result<Bytes, BytesRejection>) -> Result<T, Refusal> {
    let bytes = body.map_err(|rejection| {
        if rejection.status() == StatusCode::PAYLOAD_TOO_LARGE {
            let message = format!("the body is larger than {REQUEST_BYTES_MAX} bytes");
            return Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, Code::BadRequest, message, "");
        }
        Refusal::bad(format!("cannot read the request body: {rejection}"))
    })?;
    serde_json::from_slice(&bytes).map_err(|error| Refusal::bad(format!("invalid request body: {error}")))
}

/// The body of an order. Unknown fields are refused, as a partly understood order may do harm.
pub(crate) fn order<T: DeserializeOwned + Serialize>(
    query: Option<&str>,
    body: Result<Bytes, BytesRejection>,
) -> Result<T, Refusal> {
    if let Some(query) = query.filter(|query| !query.is_empty()) {
        return Err(Refusal::unknown(&format!("the parameters '{}'", cut(query))));
    }

    let given: Value = self::body(body)?;
    let order = T::deserialize(&given).map_err(|error| Refusal::bad(format!("invalid request body: {error}")))?;
    let known = serde_json::to_value(&order).unwrap_or_default();
    let fields = given.as_object().into_iter().flatten();
    match fields.into_iter().find(|(name, value)| !value.is_null() && known.get(name).is_none()) {
        Some((name, _)) => Err(Refusal::unknown(&format!("`{}`", cut(name)))),
        None => Ok(order),
    }
}

/// Adds fallback handlers and request counting to the routes of a port.
pub(crate) fn finished(routes: Router, requests: Requests) -> Router {
    routes
        .fallback(no_such_path)
        .method_not_allowed_fallback(no_such_method)
        .layer(middleware::from_fn_with_state(requests, count))
}

/// No such path.
async fn no_such_path(request: Request) -> Refusal {
    let message = format!("no such endpoint: {} {}", request.method(), cut(request.uri().path()));
    Refusal::new(StatusCode::NOT_FOUND, Code::BadRequest, message, "docs/reference/admin-api.md lists every path")
}

/// The path exists but doesn't support the method.
async fn no_such_method(request: Request) -> Refusal {
    let message = format!("{} does not support the method {}", cut(request.uri().path()), request.method());
    Refusal::new(StatusCode::METHOD_NOT_ALLOWED, Code::BadRequest, message, "")
}

fn cut(path: &str) -> &str {
    &path[..path.floor_char_boundary(200)]
}

/// Times out a request after `limit`, including the time to read its body.
pub(crate) async fn limit_time(State(limit): State<Duration>, request: Request, next: Next) -> Response {
    match tokio::time::timeout(limit, next.run(request)).await {
        Ok(response) => response,
        Err(_) => {
            let message = format!("the request took longer than {} s", limit.as_secs_f32());
            Refusal::new(StatusCode::REQUEST_TIMEOUT, Code::BadRequest, message, "").into_response()
        }
    }
}

/// Counts requests by path and status for the metrics.
async fn count(State(requests): State<Requests>, request: Request, next: Next) -> Response {
    let path = request.extensions().get::<MatchedPath>().map_or("other", MatchedPath::as_str).to_owned();
    // Probes and scrapes come every second and aren't worth tracing.
    let span = if path.starts_with("/v1/") {
        tracing::info_span!("request", method = %request.method(), path, status = tracing::field::Empty)
    } else {
        tracing::Span::none()
    };

    let response = next.run(request).instrument(span.clone()).await;
    span.record("status", response.status().as_u16());
    requests.count(&path, response.status().as_u16());
    response
}
