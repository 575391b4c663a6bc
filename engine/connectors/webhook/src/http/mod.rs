//! `POST /v1/tables/{name}`.

mod body;
mod errors;
mod validate;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use tiderace_access::{Access, HttpError, Login, refuse_cross_site};
use tiderace_base::error::{Code, Diagnostic};
use tokio::time::timeout;

pub(crate) use self::body::BodyBudget;
use self::errors::{error, refused, unconfirmed, unknown_table};
use self::validate::validate;
use crate::lock;
use crate::queue::{Accepted, Refusal};
use crate::source::{Run, Table};
use crate::tokens::token;

/// How long a request waits for a job that is starting.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request waits for the disk.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// `None` until a job is attached.
pub(crate) type Tables = Arc<Mutex<Option<Vec<Arc<Table>>>>>;

#[derive(Clone)]
struct Endpoint {
    tables: Tables,
    access: Access,
}

pub(crate) fn router(tables: Tables, access: Access) -> Router {
    let wrong_method =
        async || error(StatusCode::METHOD_NOT_ALLOWED, Code::ReadOnly, "a table accepts only POST", "send rows with POST");
    Router::new().route("/v1/tables/{name}", post(handle).fallback(wrong_method)).with_state(Endpoint { tables, access })
}

async fn handle(State(endpoint): State<Endpoint>, Path(name): Path<String>, request: Request) -> Response {
    let (head, mut body) = request.into_parts();
    match endpoint.ingest(&name, head, &mut body).await {
        Ok((accepted, token)) => {
            ([(header::CONTENT_TYPE, "application/json")], [("tiderace-token", token)], acknowledgement(accepted)).into_response()
        }
        Err(refusal) => {
            body::discard(body).await;
            refusal.into_response()
        }
    }
}

impl Endpoint {
    async fn ingest(&self, name: &str, head: Parts, body: &mut Body) -> Result<(Accepted, String), HttpError> {
        let (table, login) = self.authorize(name, &head)?;
        let run =
            timeout(START_TIMEOUT, started(&table)).await.ok().flatten().ok_or_else(|| refused(name, Refusal::NotRunning))?;
        let (sent, reserved) = body::receive(body, &run.body_bytes).await?;
        let decoder = run.decoders.clone().acquire_owned().await.map_err(Diagnostic::internal)?;

        // The role may have been revoked while the body arrived.
        login.as_ref().map_or(Ok(()), |login| login.require_insert(name))?;
        let queue = run.queue.clone();
        let origin = run.origin;

        let submit = move || {
            // They are held here, because this goes on if the client disconnects.
            let _permits = (reserved, decoder);
            let request = validate(&table, &run, login.as_ref().map_or("", Login::role), &head.headers, sent)?;
            run.queue.submit(request).map_err(|refusal| refused(&table.name, refusal))
        };

        let accepted = tokio::task::spawn_blocking(submit).await.map_err(|_| unconfirmed(name))??;
        let is_durable = timeout(WRITE_TIMEOUT, queue.durable(accepted.receipt.sequence)).await.unwrap_or(false);
        if is_durable { Ok((accepted, token(origin, accepted.receipt.sequence))) } else { Err(unconfirmed(name)) }
    }

    /// A table with a signature needs no login. Its signature is verified once the body has arrived.
    fn authorize(&self, name: &str, head: &Parts) -> Result<(Arc<Table>, Option<Login>), HttpError> {
        let found = lock(&self.tables).as_ref().map(|tables| tables.iter().find(|table| table.name == name).cloned());
        let found = found.ok_or_else(|| refused(name, Refusal::NotRunning))?;
        if let Some(table) = &found
            && let Some(signature) = &table.settings.signature
        {
            refuse_cross_site(head)?;
            signature.check_headers(&head.headers)?;
            return Ok((table.clone(), None));
        }

        let login = self.access.authenticate(head)?;
        login.require_insert(name)?;
        Ok((found.ok_or_else(|| unknown_table(name))?, Some(login)))
    }
}

async fn started(table: &Table) -> Option<Arc<Run>> {
    let run = table.run.subscribe().wait_for(Option::is_some).await.ok()?.clone()?;
    run.queue.started().await;
    Some(run)
}

fn acknowledgement(Accepted { receipt, is_duplicate }: Accepted) -> String {
    let rejected = if receipt.rejected > 0 { format!(r#","rejected":{}"#, receipt.rejected) } else { String::new() };
    let duplicate = if is_duplicate { r#","duplicate":true"# } else { "" };
    format!("{{\"rows\":{}{rejected}{duplicate}}}\n", receipt.rows)
}
