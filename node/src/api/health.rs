//! Probes and metrics, in plain HTTP: neither the kubelet nor Prometheus has a certificate of the job's.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::middleware;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tiderace_crds::admin::{NOTICES_HEADER, WorkerState};

use super::metrics::{self, Facts};
use crate::host::Host;
use crate::http::Requests;
use crate::http::answer;
use crate::http::tls::Certificates;

/// How long a probe or a scrape may take.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(10);
/// A process that hasn't polled its running job for this long is stuck.
const UNATTENDED_MAX: Duration = Duration::from_secs(60);
/// A process whose job has made no progress opening for this long is stuck.
const OPENING_STALL_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone)]
pub(crate) struct Health {
    pub host: Option<Arc<Host>>,
    pub requests: Requests,
    pub certificates: Option<Arc<Certificates>>,
    pub started_ms: i64,
}

/// `/livez`, `/readyz`, `/startupz`, `/metrics`, to be [`answer::finished`].
pub(crate) fn routes(health: Health) -> Router {
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/startupz", get(startupz))
        .route("/metrics", get(metrics_page))
        .with_state(health)
        .layer(middleware::from_fn_with_state(REQUEST_TIME_MAX, answer::limit_time))
}

fn verdict(is_healthy: bool, text: &str) -> Response {
    let status = if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, format!("{text}\n")).into_response()
}

/// Whether the process should be left alone. A job that failed or ended is no reason to restart it: the process exits by itself.
async fn livez(State(health): State<Health>) -> Response {
    let Some(host) = &health.host else { return verdict(true, "ok") };
    let is_running = matches!(host.state(), WorkerState::Running | WorkerState::Draining);
    if is_running && host.unattended() > UNATTENDED_MAX {
        return verdict(false, "the job's monitoring thread has been stuck for a minute");
    }
    if host.opening_stalled_for().is_some_and(|time| time > OPENING_STALL_TIMEOUT) {
        return verdict(false, "the job's startup has made no progress for five minutes");
    }

    verdict(true, "ok")
}

/// Whether rows flow, or the job ended normally. One of several workers is ready once it is in the Raft group: otherwise the loss of
/// one pod would make all unready, and so free to be evicted.
async fn readyz(State(health): State<Health>) -> Response {
    let Some(host) = &health.host else { return verdict(true, "ok") };
    let state = host.state();
    let is_ready = match state {
        WorkerState::Running | WorkerState::Finished | WorkerState::Stopped => true,
        WorkerState::Starting | WorkerState::Draining => {
            host.is_donor() || host.group().is_some_and(|group| group.workers > 1 && group.status().in_group)
        }
        WorkerState::Failed => false,
    };
    ([(NOTICES_HEADER, host.notices_version().to_string())], verdict(is_ready, &format!("{state:?}"))).into_response()
}

/// Whether planning is over. Loading much state may take longer than the kubelet waits for a start; from then on `/livez` checks that it
/// makes progress. Waiting for other workers counts as progress.
async fn startupz(State(health): State<Health>) -> Response {
    let Some(host) = &health.host else { return verdict(true, "ok") };
    let state = host.state();
    verdict(state != WorkerState::Starting || host.opening_stalled_for().is_some(), &format!("{state:?}"))
}

async fn metrics_page(State(health): State<Health>) -> Response {
    let facts = Facts {
        host: health.host.as_deref(),
        requests: health.requests.counts(),
        certificates: health.certificates.as_ref().map(|certificates| certificates.counts()),
        started_ms: health.started_ms,
    };

    match metrics::render(&facts) {
        Ok(text) => ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response(),
        Err(error) => {
            tracing::error!(%error, "cannot render the metrics");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}
