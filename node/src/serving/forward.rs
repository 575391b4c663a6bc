//! Passes webhook requests on to the worker that has the tables' logs.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use reqwest::{Client, Method, RequestBuilder};
use tiderace_access::{Access, HttpError};
use tiderace_clients::http;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::sync::lock;
use tiderace_tls::Certificate;
use tiderace_tls::Trust;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Shorter than the other side's, so that it doesn't close a connection just as it is used.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than the other side waits for a start, a body and its disk.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
const MARK: &str = "tiderace-forwarded";
const HOPS_MAX: usize = 3;

/// The HTTP port of the worker that serves clients. Clones share it.
#[derive(Clone, Default)]
pub struct Upstream(Arc<Mutex<Option<(String, Option<Certificate>, Client)>>>);

impl Upstream {
    /// It must have exactly this `certificate`, or without one, a certificate that the system trusts.
    pub fn set(&self, url: &str, certificate: Option<Certificate>) {
        let mut known = lock(&self.0);
        if known.as_ref().is_none_or(|known| known.0 != url || known.1 != certificate) {
            let builder =
                http::builder_with(tiderace_tls::client(certificate.clone().map_or(Trust::SYSTEM, Trust::Pinned)), Duration::MAX);
            let client = builder.no_proxy().connect_timeout(CONNECT_TIMEOUT).pool_idle_timeout(IDLE_TIMEOUT).build();
            *known = client.ok().map(|client| (url.to_owned(), certificate, client));
        }
    }

    pub fn request(&self, method: Method, path: &str) -> Result<RequestBuilder> {
        let request = lock(&self.0).as_ref().map(|(url, _, client)| client.request(method, format!("{url}{path}")));
        request.ok_or_else(|| unavailable("its address is not known yet"))
    }

    pub fn router(&self, access: Access) -> Router {
        Router::new().route("/v1/tables/{name}", post(forward)).with_state((self.clone(), access))
    }
}

fn unavailable(reason: &str) -> Diagnostic {
    Diagnostic::new(Code::IngestUnavailable, format!("cannot reach the worker that takes rows: {reason}"))
        .hint("try again shortly")
}

fn end_to_end(mut headers: HeaderMap) -> HeaderMap {
    for name in [header::CONNECTION, header::TRANSFER_ENCODING, header::EXPECT, header::UPGRADE] {
        headers.remove(name);
    }
    headers
}

async fn forward(State((upstream, access)): State<(Upstream, Access)>, request: Request) -> Result<Response, HttpError> {
    let (head, body) = request.into_parts();
    // The other side sees only our address, so wrong passwords would lock a role out for all of our clients.
    if Access::has_credentials(&head) {
        access.authenticate(&head)?;
    }

    if head.headers.get_all(MARK).iter().count() >= HOPS_MAX {
        return Err(unavailable("the workers disagree on which one that is").into());
    }

    // A URL's parser would take a backslash for the end of the name.
    let request = upstream.request(Method::POST, &head.uri.path().replace('\\', "%5C"))?;
    let request = request.headers(end_to_end(head.headers)).header(MARK, "1").timeout(REQUEST_TIMEOUT);
    match request.body(reqwest::Body::wrap_stream(body.into_data_stream())).send().await {
        Ok(answer) => {
            Ok((answer.status(), end_to_end(answer.headers().clone()), Body::from_stream(answer.bytes_stream())).into_response())
        }
        Err(error) if error.is_connect() => Err(unavailable(&http::cause(error)).into()),
        Err(error) => {
            let message = format!("the rows may or may not have been stored: {}", http::cause(error));
            let error =
                Diagnostic::new(Code::IngestUnavailable, message).hint("send the request again with the same idempotency key");
            Err(HttpError::new(StatusCode::BAD_GATEWAY, error))
        }
    }
}
