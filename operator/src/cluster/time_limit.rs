//! A timeout for calls to the API server, including the response. Watches have their own, since they can be silent for minutes.

use std::task::{Context, Poll};
use std::time::Duration;

use axum::BoxError;
use axum::body::{Body, HttpBody};
use axum::http::{Request, Response};
use bytes::Bytes;
use futures::future::BoxFuture;
use jiff::Timestamp;
use tower::{Layer, Service};

use crate::cluster::server_time::ServerTime;

/// How long a call may take.
pub const CALL_TIME_MAX: Duration = Duration::from_secs(10);

/// A layer that wraps a service in [`Limited`].
#[derive(Clone, Debug)]
pub struct TimeLimit {
    /// How long a call may take.
    pub limit: Duration,
    /// Tracks the API server's time.
    pub time: ServerTime,
}

impl Default for TimeLimit {
    fn default() -> Self {
        Self { limit: CALL_TIME_MAX, time: ServerTime::default() }
    }
}

impl<S> Layer<S> for TimeLimit {
    type Service = Limited<S>;

    fn layer(&self, inner: S) -> Limited<S> {
        Limited { inner, with: self.clone() }
    }
}

/// A service that times out slow responses and reads the API server's time from the others.
#[derive(Clone, Debug)]
pub struct Limited<S> {
    inner: S,
    with: TimeLimit,
}

/// The error for a call that timed out.
#[derive(Debug, thiserror::Error)]
#[error("the API server did not respond within {} s", .0.as_secs())]
struct TimedOut(Duration);

impl<S, A, B> Service<Request<A>> for Limited<S>
where
    S: Service<Request<A>, Response = Response<B>>,
    S::Future: Send + 'static,
    S::Error: Into<BoxError>,
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, request: Request<A>) -> Self::Future {
        let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
        let TimeLimit { limit, time } = self.with.clone();
        let answer = self.inner.call(request);
        let whole = async move {
            let (parts, body) = answer.await.map_err(Into::into)?.into_parts();
            time.update(&parts.headers, Timestamp::now());
            let body = Body::new(body);
            let body = if is_watch { body } else { Body::from(axum::body::to_bytes(body, usize::MAX).await?) };
            Ok(Response::from_parts(parts, body))
        };
        Box::pin(async move { tokio::time::timeout(limit, whole).await.unwrap_or_else(|_| Err(TimedOut(limit).into())) })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use futures::StreamExt as _;

    use super::*;

    /// Whether a response is accepted when its headers arrive at once or never, and its body never ends.
    async fn is_taken(has_headers: bool, query: &str) -> bool {
        let inner = tower::service_fn(move |_: Request<Body>| async move {
            if !has_headers {
                std::future::pending::<()>().await;
            }
            let endless = futures::stream::iter([Ok::<_, std::io::Error>(Bytes::from("{"))]).chain(futures::stream::pending());
            Ok::<_, std::io::Error>(Response::new(Body::from_stream(endless)))
        });

        let request = Request::get(format!("/api/v1/pods?{query}")).body(Body::empty()).unwrap();
        let limit = TimeLimit { limit: Duration::from_millis(100), ..TimeLimit::default() };
        limit.layer(inner).call(request).await.is_ok()
    }

    #[tokio::test]
    async fn an_answer_that_does_not_come_is_given_up() {
        assert!(!is_taken(false, "").await);
        assert!(!is_taken(true, "limit=1").await, "half an answer is none");
        assert!(!is_taken(false, "watch=true").await);
        assert!(is_taken(true, "watch=true").await, "a watch goes on");
    }
}
