//! The console's HTTP routes.

use axum::extract::{DefaultBodyLimit, Query, Request, State};
use axum::http::{HeaderName, StatusCode, header};
use axum::middleware::{map_request_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::Value;
use tiderace_access::{Access, HttpError, Login};

use crate::history::Point;
use crate::{Console, Plan, QueryFn, assets};

const BODY_BYTES_MAX: usize = 1 << 20;

/// Only the console's own files run. With Trusted Types and no policy, the browser refuses to parse any string as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

static HEADERS: [(HeaderName, &str); 4] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];

/// The address that opens the console at `origin` and signs in. Browsers send no fragment to servers or proxies.
#[must_use]
pub fn address(origin: &str, role: &str, password: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    format!("{origin}/#user={}&password={}", utf8_percent_encode(role, ESCAPED), utf8_percent_encode(password, ESCAPED))
}

impl Console {
    /// Serves `/` and `/console/*`. It does its own authentication, for which it needs `ConnectInfo<SocketAddr>`.
    pub fn router(&self, access: Access, query: QueryFn) -> Router {
        Router::new()
            .route("/console/api/plan", get(plan))
            .route("/console/api/sql", get(sql))
            .route("/console/api/status", get(status))
            .route("/console/api/history", get(history))
            .route("/console/api/query", post(run_query).with_state(query))
            .route_layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
            .route_layer(map_request_with_state(access, require_monitor))
            .with_state(self.clone())
            .merge(assets::router())
            .route_layer(map_response(|response: Response| async { (HEADERS.clone(), response) }))
    }
}

async fn require_monitor(login: Login, mut request: Request) -> Result<Request, HttpError> {
    login.require_monitor()?;
    request.extensions_mut().insert(login);
    Ok(request)
}

async fn plan(State(console): State<Console>) -> Json<Plan> {
    Json(console.lock().plan.clone())
}

async fn sql(State(console): State<Console>) -> Json<String> {
    Json(console.lock().sql.clone())
}

async fn status(State(console): State<Console>) -> Json<Value> {
    console.lock().asked = Some(std::time::Instant::now());
    Json(console.lock().status(console.now_ms()))
}

#[derive(Deserialize)]
struct HistoryRequest {
    node: Option<usize>,
    after_ms: i64,
}

async fn history(State(console): State<Console>, Query(request): Query<HistoryRequest>) -> Json<Vec<Point>> {
    Json(console.lock().history.points(request.node, request.after_ms))
}

#[derive(Deserialize)]
struct QueryRequest {
    sql: String,
}

async fn run_query(
    State(query): State<QueryFn>,
    Extension(login): Extension<Login>,
    Json(request): Json<QueryRequest>,
) -> impl IntoResponse {
    query(login, request.sql).await.map(Json).map_err(|problem| (StatusCode::BAD_REQUEST, Json(problem)))
}
