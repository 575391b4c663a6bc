//! The routes of transfers on the admin port, and who may call them.
//!
//! | routes | caller |
//! |---|---|
//! | `/v1/transfer/…` | the job's workers |
//! | `/v1/prefetch`, `/v1/snapshots`, `/v1/snapshots/{name}` | the operator |
//! | `/v1/snapshots/{name}/files…` | `snapshot-copy` |

use std::path::PathBuf;
use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{DefaultBodyLimit, FromRequestParts, Path, RawQuery, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use serde::Serialize;
use tiderace_crds::admin::snapshots::{COPY_NAME, SNAPSHOTS_PATH, SnapshotRequest};
use tiderace_crds::admin::v1::PrefetchRequest;
use tiderace_crds::admin::{PEER_NAME, REQUEST_BYTES_MAX};
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::runtime::restore::ChunkRequest;
use tiderace_telemetry::listener::ClientCertificate;

use super::Transfer;
use super::absent::fault_of_size;
use super::client::{CHECKSUM_HEADER, checksum};
use super::files::{self, MESSAGE_BYTES_MAX};
use super::gather::{Selection, folders_in, volume_lost};
use super::peers::{ABSENT_HEADER, CALLED_HEADER};
use super::pins::PinRequest;
use super::prefetch::Question;
use super::wait::Fault;
use crate::http::answer::{self, Refusal};
use crate::http::listener::Caller;

pub(super) const COMMITTED: &str = "/v1/transfer/committed";
pub(super) const EXPECTED_IMPORTS: &str = "/v1/transfer/running/imports";
pub(super) const RUNNING_VNODES: &str = "/v1/transfer/running/vnodes";
pub(super) const COPIES: &str = "/v1/transfer/copies";
pub(super) const COPIED_CHECKPOINT: &str = "/v1/transfer/copies/checkpoint";
pub(super) const DECISION: &str = "/v1/transfer/decision";
pub(super) const FINISHED: &str = "/v1/transfer/finished";
pub(super) const PINS: &str = "/v1/transfer/pins";
pub(super) const SAMPLES: &str = "/v1/transfer/samples";
pub(super) const VOLUMES: &str = "/v1/transfer/volumes";
/// Served by `snapshot-serve`.
pub(super) const SAVEPOINT: &str = "/v1/savepoint";

pub(super) fn volume(folder: &str) -> String {
    format!("{VOLUMES}/{folder}")
}

pub(super) fn vnodes(folder: &str) -> String {
    format!("{VOLUMES}/{folder}/vnodes")
}

pub(super) fn deliveries(worker: usize) -> String {
    format!("/v1/transfer/deliveries/{worker}")
}

pub(super) fn pin(name: &str) -> String {
    format!("{PINS}/{name}")
}

pub(super) fn snapshot(name: &str) -> String {
    format!("{SNAPSHOTS_PATH}/{name}")
}

type Shared = State<Arc<Transfer>>;
type Body = Result<Bytes, BytesRejection>;
type Answer = Result<Response, Refusal>;

/// The part in the start that a request is for: this worker's, or that of an absent one which it hosts.
struct RequestedTransfer(Arc<Transfer>);

impl FromRequestParts<Arc<Transfer>> for RequestedTransfer {
    type Rejection = Refusal;

    async fn from_request_parts(request: &mut Parts, transfer: &Arc<Transfer>) -> Result<Self, Refusal> {
        transfer.part_of(absent(&request.headers)).map(Self).map_err(|fault| refusal(StatusCode::SERVICE_UNAVAILABLE, fault))
    }
}

fn absent(headers: &HeaderMap) -> Option<usize> {
    worker_in(headers, ABSENT_HEADER)
}

fn worker_in(headers: &HeaderMap, name: &str) -> Option<usize> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

/// The routes of a worker or a donor.
pub(crate) fn routes(transfer: Arc<Transfer>) -> Router {
    let of_workers = Router::new()
        .route(COMMITTED, get(committed))
        .route(EXPECTED_IMPORTS, post(expected_imports))
        .route(RUNNING_VNODES, post(running_vnodes))
        .route(COPIES, post(copies))
        .route(COPIED_CHECKPOINT, get(copied_checkpoint))
        .route(DECISION, get(decision))
        .route(FINISHED, get(finished))
        .route(SAMPLES, post(samples))
        .route(VOLUMES, get(volumes))
        .route(&volume("{folder}"), post(select))
        .route(&volume("{folder}/files/{*path}"), get(volume_file))
        .route(&vnodes("{folder}"), post(exported_vnodes))
        .route("/v1/transfer/deliveries/{worker}/files/{*path}", get(delivered_file))
        .route(PINS, get(hosted_pins))
        .route(&pin("{name}"), get(pinned_files).post(pin_part).delete(release_part))
        .route(&pin("{name}/files/{*path}"), get(pinned_file))
        .layer(DefaultBodyLimit::max(MESSAGE_BYTES_MAX))
        .route_layer(middleware::from_fn_with_state(transfer.clone(), note_caller));

    let of_copies = Router::new()
        .route(&snapshot("{name}/files"), get(snapshot_files))
        .route(&snapshot("{name}/files/{*path}"), get(snapshot_file))
        .route_layer(middleware::from_fn_with_state(&[COPY_NAME, PEER_NAME][..], require_name));

    let of_operator = Router::new()
        .route("/v1/prefetch", post(prefetch))
        .route(SNAPSHOTS_PATH, post(request_snapshot))
        .route(&snapshot("{name}"), get(snapshot_state).delete(delete_snapshot))
        .layer(DefaultBodyLimit::max(REQUEST_BYTES_MAX))
        .route_layer(middleware::from_fn(require_operator));
    for_workers(of_workers).merge(of_copies).merge(of_operator).with_state(transfer)
}

/// The routes of `snapshot-serve`.
pub(super) fn savepoint_routes(folder: PathBuf) -> Router {
    let listing = |State(folder): State<PathBuf>| json(move || Ok(files::list_all(&folder)?));
    let file = |State(folder): State<PathBuf>, Path(path): Path<String>, query: RawQuery| {
        chunk(query, move |offset| Ok(files::read_chunk(&folder, &path, offset)?))
    };
    let routes = Router::new().route(&format!("{SAVEPOINT}/files"), get(listing));
    for_workers(routes.route(&format!("{SAVEPOINT}/files/{{*path}}"), get(file))).with_state(folder)
}

/// Refuses callers without a worker's certificate.
pub(crate) fn for_workers<S: Clone + Send + Sync + 'static>(routes: Router<S>) -> Router<S> {
    routes.route_layer(middleware::from_fn_with_state(&[PEER_NAME][..], require_name))
}

/// The job's CA signs the certificates of several kinds of clients.
async fn require_name(State(names): State<&'static [&'static str]>, request: Request, next: Next) -> Response {
    let has_name = |certificate: &ClientCertificate| names.iter().any(|name| tiderace_tls::has_name(&certificate.0, name));
    if !request.extensions().get::<ClientCertificate>().is_some_and(has_name) {
        return forbidden(&format!("a certificate for {}", names.join(" or ")));
    }
    next.run(request).await
}

async fn require_operator(request: Request, next: Next) -> Response {
    if !request.extensions().get::<Caller>().is_some_and(|caller| caller.is_operator) {
        return forbidden("the operator's certificate");
    }
    next.run(request).await
}

fn forbidden(needed: &str) -> Response {
    Refusal::new(StatusCode::FORBIDDEN, Code::BadRequest, format!("this request requires {needed}"), "").into_response()
}

async fn note_caller(State(transfer): Shared, request: Request, next: Next) -> Response {
    if let Some(called) = worker_in(request.headers(), CALLED_HEADER).filter(|called| *called != transfer.ordinal) {
        let message = format!("worker {} now has the address of worker {called}", transfer.ordinal);
        return Refusal::new(StatusCode::CONFLICT, Code::PeerMismatch, message, "").into_response();
    }

    transfer.peers.note_caller(request.headers());
    next.run(request).await
}

/// Runs `work` where it may block. `busy` is the status that asks the caller to try again.
async fn blocking<T: Send + 'static>(
    busy: StatusCode,
    work: impl FnOnce() -> Result<T, Fault> + Send + 'static,
) -> Result<T, Refusal> {
    let done = tokio::task::spawn_blocking(work).await.unwrap_or_else(|_| Err(Diagnostic::internal("a request panicked").into()));
    done.map_err(|fault| refusal(busy, fault))
}

fn refusal(busy: StatusCode, fault: Fault) -> Refusal {
    match fault {
        Fault::Wait(reason) => Refusal::new(busy, Code::RunInterrupted, reason, ""),
        Fault::Failed(error) => {
            let status = if error.code == Code::BadRequest { StatusCode::BAD_REQUEST } else { StatusCode::INTERNAL_SERVER_ERROR };
            Refusal::new(status, error.code, error.message, error.hint.as_deref().unwrap_or_default())
        }
    }
}

async fn json<T: Serialize + Send + 'static>(work: impl FnOnce() -> Result<T, Fault> + Send + 'static) -> Answer {
    Ok(answer::json(StatusCode::OK, &blocking(StatusCode::SERVICE_UNAVAILABLE, work).await?))
}

async fn chunk(RawQuery(query): RawQuery, read: impl FnOnce(u64) -> Result<Vec<u8>, Fault> + Send + 'static) -> Answer {
    let offset = query.as_deref().and_then(|query| query.strip_prefix("offset=")?.parse().ok());
    let offset = offset.ok_or_else(|| Refusal::bad("expected the query `offset=NUMBER`"))?;
    let read = move || read(offset).map(|chunk| (checksum(&chunk), chunk));
    let (checksum, chunk) = blocking(StatusCode::SERVICE_UNAVAILABLE, read).await?;
    Ok(([(CHECKSUM_HEADER, checksum)], chunk).into_response())
}

async fn copies(State(transfer): Shared, body: Body) -> Answer {
    let message = body.map_err(|rejection| Refusal::bad(rejection.body_text()))?;
    Ok(blocking(StatusCode::SERVICE_UNAVAILABLE, move || transfer.answer_about_copies(&message)).await?.into_response())
}

async fn copied_checkpoint(State(transfer): Shared) -> Answer {
    json(move || transfer.own_copied_checkpoint()).await
}

async fn decision(RequestedTransfer(transfer): RequestedTransfer) -> Answer {
    json(move || transfer.decision_reply()).await
}

async fn committed(State(transfer): Shared) -> Answer {
    json(move || Ok(transfer.is_committed())).await
}

async fn prefetch(State(transfer): Shared, RawQuery(query): RawQuery, body: Body) -> Answer {
    let request: PrefetchRequest = answer::order(query.as_deref(), body)?;
    check_prefetch(&transfer, &request)?;
    let host = transfer.host.clone();
    blocking(StatusCode::CONFLICT, move || Ok(transfer.request_prefetch(request)?)).await?;
    Ok(answer::json(StatusCode::ACCEPTED, &host.status()))
}

fn check_prefetch(transfer: &Transfer, request: &PrefetchRequest) -> Result<(), Refusal> {
    if request.epoch != transfer.host.epoch() {
        return Err(Refusal::epoch(request.epoch, transfer.host.epoch()));
    }
    fault_of_size(request.workers, 0, &request.absent).map_or(Ok(()), |why| Err(Refusal::bad(format!("invalid rescale: {why}"))))
}

async fn expected_imports(State(transfer): Shared, headers: HeaderMap, body: Body) -> Answer {
    let question: Question = answer::body(body)?;
    check_prefetch(&transfer, &question.rescale)?;
    json(move || transfer.expected_imports(absent(&headers), &question)).await
}

async fn running_vnodes(State(transfer): Shared, headers: HeaderMap, body: Body) -> Answer {
    let request: ChunkRequest = answer::body(body)?;
    Ok(blocking(StatusCode::SERVICE_UNAVAILABLE, move || transfer.export_running(absent(&headers), &request))
        .await?
        .into_response())
}

async fn finished(State(transfer): Shared) -> Answer {
    json(move || Ok(transfer.has_finished())).await
}

async fn samples(State(transfer): Shared, body: Body) -> Answer {
    transfer.record_samples(answer::body(body)?);
    Ok(answer::json(StatusCode::OK, &()))
}

async fn volumes(RequestedTransfer(transfer): RequestedTransfer) -> Answer {
    json(move || Ok(folders_in(&transfer.base()?)?)).await
}

async fn select(RequestedTransfer(transfer): RequestedTransfer, Path(folder): Path<String>, body: Body) -> Answer {
    let selection: Selection = answer::body(body)?;
    json(move || transfer.select(&folder, &selection)).await
}

async fn volume_file(
    RequestedTransfer(transfer): RequestedTransfer,
    Path((folder, path)): Path<(String, String)>,
    query: RawQuery,
) -> Answer {
    chunk(query, move |offset| Ok(files::read_chunk(&transfer.offered(&folder)?, &path, offset)?)).await
}

async fn exported_vnodes(RequestedTransfer(transfer): RequestedTransfer, Path(folder): Path<String>, body: Body) -> Answer {
    let request: ChunkRequest = answer::body(body)?;
    Ok(blocking(StatusCode::SERVICE_UNAVAILABLE, move || transfer.export(&folder, &request)).await?.into_response())
}

async fn delivered_file(
    RequestedTransfer(transfer): RequestedTransfer,
    Path((worker, path)): Path<(usize, String)>,
    query: RawQuery,
) -> Answer {
    chunk(query, move |offset| {
        // A restarted worker 0 may be preparing other files.
        transfer.decision_reply()?;
        let folder = transfer.deliveries_for(worker);
        // They are removed after a checkpoint in which that worker had a part.
        if !folder.exists() {
            return Err(volume_lost(worker, "the job's newest checkpoint").into());
        }
        Ok(files::read_chunk(&folder, &path, offset)?)
    })
    .await
}

async fn hosted_pins(State(transfer): Shared) -> Answer {
    json(move || Ok(transfer.hosted_pins()?)).await
}

async fn pinned_files(State(transfer): Shared, Path(name): Path<String>) -> Answer {
    json(move || Ok(transfer.pinned_files(&name)?)).await
}

async fn pin_part(State(transfer): Shared, Path(name): Path<String>, body: Body) -> Answer {
    let request: PinRequest = answer::body(body)?;
    json(move || transfer.pin_own_part(&name, &request)).await
}

async fn release_part(State(transfer): Shared, Path(name): Path<String>) -> Answer {
    json(move || Ok(transfer.pins.release(&name)?)).await
}

async fn pinned_file(State(transfer): Shared, Path((name, path)): Path<(String, String)>, query: RawQuery) -> Answer {
    chunk(query, move |offset| Ok(files::read_chunk(&transfer.pins.files(&name)?, &path, offset)?)).await
}

async fn snapshot_files(State(transfer): Shared, Path(name): Path<String>) -> Answer {
    json(move || transfer.snapshot_files(&name)).await
}

async fn snapshot_file(State(transfer): Shared, Path((name, path)): Path<(String, String)>, query: RawQuery) -> Answer {
    chunk(query, move |offset| transfer.snapshot_chunk(&name, &path, offset)).await
}

async fn request_snapshot(State(transfer): Shared, RawQuery(query): RawQuery, body: Body) -> Answer {
    let request: SnapshotRequest = answer::order(query.as_deref(), body)?;
    if request.epoch != transfer.host.epoch() {
        return Err(Refusal::epoch(request.epoch, transfer.host.epoch()));
    }
    Ok(answer::json(StatusCode::ACCEPTED, &blocking(StatusCode::CONFLICT, move || transfer.request_snapshot(request)).await?))
}

async fn snapshot_state(State(transfer): Shared, Path(name): Path<String>) -> Answer {
    let reply = transfer.snapshot_reply(&name).ok_or_else(|| {
        let hint = "a worker forgets its snapshots when it restarts; send the request again";
        Refusal::new(StatusCode::NOT_FOUND, Code::BadRequest, "this worker has no snapshot of that name", hint)
    })?;
    Ok(answer::json(StatusCode::OK, &reply))
}

async fn delete_snapshot(State(transfer): Shared, Path(name): Path<String>) -> Answer {
    blocking(StatusCode::CONFLICT, move || transfer.delete_snapshot(&name)).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
