//! The admin API for the operator, over mTLS.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{DefaultBodyLimit, RawQuery, State};
use axum::http::StatusCode;
use axum::middleware;
use axum::response::Response;
use axum::routing::{get, post};
use axum::{Extension, Router};
use tiderace_crds::admin::v1::{PlanCheckRequest, RescaleRequest, StopRequest};
use tiderace_crds::admin::{DropSlotsRequest, REQUEST_BYTES_MAX, VersionReply, WorkerState};
use tiderace_engine::connect::Connectors;
use tiderace_engine::error::Code;
use tokio::sync::Semaphore;

use super::guards;
use crate::host::Host;
use crate::http::answer::{self, Refusal};
use crate::http::listener::Caller;
use crate::job::plan_check;
use crate::rescale::fault_of;

/// How long a request may take, its body included.
pub(crate) const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);
/// Only one plan is built at a time: planning takes a whole core, and the job uses all cores.
const PLANS_MAX: usize = 1;
/// How many checks may be queued; further ones are temporarily refused.
const PLANS_WAITING_MAX: usize = 16;
/// The longest `operationId`.
const OPERATION_ID_BYTES_MAX: usize = 256;

#[derive(Clone)]
struct Admin {
    host: Option<Arc<Host>>,
    connectors: Connectors,
    planning: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
}

/// The API of a worker, or of a planner where there is no host, to be [`answer::finished`]. `more` gets the same checks.
pub(crate) fn routes(host: Option<Arc<Host>>, connectors: Connectors, more: Router, time_max: Duration) -> Router {
    let admin = Admin {
        host: host.clone(),
        connectors,
        planning: Arc::new(Semaphore::new(PLANS_MAX)),
        waiting: Arc::new(Semaphore::new(PLANS_WAITING_MAX)),
    };

    let mut router = Router::new()
        .route("/v1/version", get(version))
        .route("/v1/plan:check", post(plan_check))
        .route("/openapi.json", get(|| async { ([("content-type", "application/json")], super::openapi::document_text()) }));
    if host.is_some() {
        router = router.route("/v1/status", get(status)).route("/v1/stop", post(stop)).route("/v1/exceptions", get(exceptions));
        router = router.route("/v1/slots:drop", post(drop_slots)).route("/v1/rescale", post(rescale));
    }

    let mut router = router.with_state(admin).layer(DefaultBodyLimit::max(REQUEST_BYTES_MAX)).merge(more);
    if let Some(host) = host {
        router = router.layer(middleware::from_fn_with_state(Arc::clone(&host), guards::check_token));
        // The outermost layer: a call for another worker gets no information about this one.
        router = router.layer(middleware::from_fn_with_state(host, guards::check_start));
    }

    router.layer(middleware::from_fn_with_state(time_max, answer::limit_time))
}

/// Version and build information.
pub(crate) fn version_reply() -> VersionReply {
    VersionReply {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        commit: option_env!("TIDERACE_COMMIT").filter(|c| !c.is_empty()).map(str::to_owned),
    }
}

async fn version() -> Response {
    answer::json(StatusCode::OK, &version_reply())
}

fn host(admin: &Admin) -> Result<&Host, Refusal> {
    // A planner has no routes that need a host.
    admin.host.as_deref().ok_or_else(|| {
        Refusal::new(
            StatusCode::NOT_FOUND,
            Code::BadRequest,
            "a planner does not run a job",
            "send the request to the job's worker",
        )
    })
}

async fn status(State(admin): State<Admin>) -> Result<Response, Refusal> {
    Ok(answer::json(StatusCode::OK, &host(&admin)?.full_status()))
}

async fn exceptions(State(admin): State<Admin>, RawQuery(query): RawQuery) -> Result<Response, Refusal> {
    let since_ms = since(query.as_deref().unwrap_or_default())?;
    Ok(answer::json(StatusCode::OK, &host(&admin)?.exceptions(since_ms)))
}

/// The parameter `since` of a query; the beginning of time where there is none.
fn since(query: &str) -> Result<i64, Refusal> {
    let mut since_ms = i64::MIN;
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        match pair.split_once('=') {
            Some(("since", value)) => {
                let no_number = |_| Refusal::bad("`since` must be a Unix time in milliseconds".to_owned());
                since_ms = value.parse().map_err(no_number)?;
            }
            _ => return Err(Refusal::bad("unknown query parameter; only `since` is supported")),
        }
    }

    Ok(since_ms)
}

async fn stop(
    State(admin): State<Admin>,
    caller: Option<Extension<Caller>>,
    RawQuery(query): RawQuery,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Refusal> {
    if !caller.is_some_and(|Extension(caller)| caller.is_operator) {
        return Err(Refusal::not_the_operator());
    }

    let order: StopRequest = answer::order(query.as_deref(), body)?;
    let host = host(&admin)?;
    if order.epoch != host.epoch() {
        return Err(Refusal::epoch(order.epoch, host.epoch()));
    }

    if order.operation_id.is_empty() || order.operation_id.len() > OPERATION_ID_BYTES_MAX {
        let message = format!("operationId must be 1 to {OPERATION_ID_BYTES_MAX} bytes long");
        return Err(Refusal::new(StatusCode::BAD_REQUEST, Code::BadRequest, message, ""));
    }

    if !matches!(host.state(), WorkerState::Stopped | WorkerState::Finished | WorkerState::Failed) {
        host.stop(Some(&order.operation_id), order.mode);
    }

    Ok(answer::json(StatusCode::ACCEPTED, &host.status()))
}

async fn rescale(
    State(admin): State<Admin>,
    caller: Option<Extension<Caller>>,
    RawQuery(query): RawQuery,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Refusal> {
    if !caller.is_some_and(|Extension(caller)| caller.is_operator) {
        return Err(Refusal::not_the_operator());
    }

    let request: RescaleRequest = answer::order(query.as_deref(), body)?;
    let host = host(&admin)?;
    if let Some(why) = fault_of(&request) {
        return Err(Refusal::bad(format!("invalid rescale: {why}")));
    }
    if request.epoch < host.epoch() {
        return Err(Refusal::epoch(request.epoch, host.epoch()));
    }

    if request.epoch > host.epoch() {
        let conflict = |message: &str, hint| Refusal::new(StatusCode::CONFLICT, Code::BadRequest, message, hint);
        let next = host.rescale.as_ref().filter(|_| host.follows_operator);
        let next = next.ok_or_else(|| conflict("this pod cannot follow a rescale", "replace the pod"))?;
        if host.state() != WorkerState::Stopped && !host.is_donor() {
            return Err(conflict("this worker has not stopped", "call /v1/stop, and wait for the state Stopped"));
        }
        next.send_replace(Some(request));
    }

    Ok(answer::json(StatusCode::ACCEPTED, &host.status()))
}

async fn drop_slots(
    State(admin): State<Admin>,
    caller: Option<Extension<Caller>>,
    RawQuery(query): RawQuery,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Refusal> {
    if !caller.is_some_and(|Extension(caller)| caller.is_operator) {
        return Err(Refusal::not_the_operator());
    }

    let order: DropSlotsRequest = answer::order(query.as_deref(), body)?;
    let epoch = host(&admin)?.epoch();
    let host = admin.host.filter(|_| order.epoch == epoch).ok_or_else(|| Refusal::epoch(order.epoch, epoch))?;
    let reply = tokio::task::spawn_blocking(move || host.drop_slots()).await;
    let reply =
        reply.map_err(|_| Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, Code::Internal, "dropping slots panicked", ""))?;
    Ok(answer::json(StatusCode::OK, &reply))
}

async fn plan_check(State(admin): State<Admin>, body: Result<Bytes, BytesRejection>) -> Result<Response, Refusal> {
    let request: PlanCheckRequest = answer::body(body)?;
    let busy = || {
        let message = format!("{PLANS_WAITING_MAX} plans are waiting to be checked");
        Refusal::new(StatusCode::TOO_MANY_REQUESTS, Code::BadRequest, message, "retry later")
    };
    let _permit = admin.waiting.clone().try_acquire_owned().map_err(|_| busy())?;
    let turn = admin.planning.clone().acquire_owned().await.map_err(|_| busy())?;

    // The task holds the permit: planning occupies its core to the end even if the caller gives up.
    let planned = tokio::task::spawn_blocking(move || {
        let reply = plan_check::check_request(&request, &admin.connectors);
        drop(turn);
        reply
    });

    match planned.await {
        Ok(reply) => Ok(answer::json(StatusCode::OK, &reply)),
        Err(_) => Err(Refusal::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            Code::Internal,
            "planning panicked",
            "this is a bug in Tiderace; please report it with the job's SQL",
        )),
    }
}
