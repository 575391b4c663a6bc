//! The checks that every call of a worker's admin port must pass.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tiderace_crds::admin::{EPOCH_HEADER, JOB_UID_HEADER, TOKEN_HEADER};

use crate::host::Host;
use crate::http::answer::Refusal;

/// Refuses a call whose headers name another job or another deploy epoch.
pub(super) async fn check_start(State(host): State<Arc<Host>>, request: Request, next: Next) -> Response {
    if let (Some(meant), Some(ours)) = (request.headers().get(JOB_UID_HEADER), host.uid()) {
        let meant = meant.to_str().unwrap_or_default().trim();
        if meant != ours {
            return Refusal::job(meant, ours).into_response();
        }
    }

    if let Some(meant) = request.headers().get(EPOCH_HEADER) {
        let ours = host.epoch();
        match meant.to_str().ok().and_then(|text| text.trim().parse::<u64>().ok()) {
            Some(meant) if meant == ours => {}
            Some(meant) => return Refusal::epoch(meant, ours).into_response(),
            None => return Refusal::bad(format!("the header {EPOCH_HEADER} must be a number")).into_response(),
        }
    }

    next.run(request).await
}

/// Records the operator's token, and refuses orders from a former leader. Calls without a token (manual ones) pass.
pub(super) async fn check_token(State(host): State<Arc<Host>>, request: Request, next: Next) -> Response {
    let Some(token) = request.headers().get(TOKEN_HEADER) else { return next.run(request).await };
    let Some(token) = token.to_str().ok().and_then(|text| text.trim().parse::<u64>().ok()) else {
        return Refusal::bad(format!("the header {TOKEN_HEADER} must be a number")).into_response();
    };

    let recorded = if host.is_new_token(token) {
        // The token is persisted before the call proceeds.
        match tokio::task::spawn_blocking(move || host.record_token(token)).await {
            Ok(recorded) => recorded,
            Err(_) => return StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        }
    } else {
        host.record_token(token)
    };

    match recorded {
        Err(stale) if request.method() != Method::GET => Refusal::stale(token, stale.seen).into_response(),
        Ok(()) | Err(_) => next.run(request).await,
    }
}
