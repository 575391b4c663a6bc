//! Subscriptions as server-sent events.

use std::convert::Infallible;
use std::fmt::Write as _;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde::Deserialize;
use tiderace_access::{HttpError, Login};
use tiderace_base::error::{Code, Diagnostic};
use tiderace_base::time::interval_text::with_interval_texts;
use tiderace_connect::format::cells::write_json_string;
use tiderace_connect::format::{JsonOptions, RecordWriter};
use tiderace_views::Change;
use tokio::sync::mpsc;
use tokio::time::{Instant, interval_at};

use crate::error::{Error, Result};
use crate::limits::WRITE_TIMEOUT;
use crate::replicas::{REPLICA_PATH, replicate};
use crate::server::Server;
use crate::sql::command::{Name, Subscribe};
use crate::sql::parser::parse_filter;
use crate::subscribe::Changes;
use crate::wire::slow_reader;

/// Keeps proxies from closing a quiet stream.
const HEARTBEAT: Duration = Duration::from_secs(15);
const CHUNK_BYTES: usize = 64 << 10;
/// One of them is reserved for the last event.
const QUEUED_CHUNKS_MAX: usize = 3;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Options {
    snapshot: Option<bool>,
    read: Option<String>,
    after: Option<String>,
    #[serde(rename = "where")]
    condition: Option<String>,
}

impl Server {
    /// Serves `GET /v1/views/{name}/changes`, and the stream for readers. It checks the login itself, and needs `ConnectInfo<SocketAddr>`.
    pub fn router(&self) -> Router {
        Router::new().route("/v1/views/{name}/changes", get(changes)).route(REPLICA_PATH, get(replicate)).with_state(self.clone())
    }
}

async fn changes(State(server): State<Server>, Path(view): Path<String>, request: Parts) -> Response {
    let login = match server.access.authenticate(&request) {
        Ok(login) => login,
        Err(refusal) => return refusal.into_response(),
    };
    match open(&server, login, view, &request).await {
        Ok(body) => ([(header::CONTENT_TYPE, "text/event-stream"), (header::CACHE_CONTROL, "no-store")], body).into_response(),
        Err(Error { diagnostic, .. }) => match diagnostic.code {
            Code::UnknownView => HttpError::new(StatusCode::NOT_FOUND, diagnostic).into_response(),
            Code::HistoryGone => HttpError::new(StatusCode::GONE, diagnostic).into_response(),
            _ => HttpError::from(diagnostic).into_response(),
        },
    }
}

async fn open(server: &Server, login: Login, view: String, request: &Parts) -> Result<Body> {
    let options =
        Query::<Options>::try_from_uri(&request.uri).map_err(|error| Error::new(Code::BadRequest, error.body_text()))?.0;
    if options.after.is_some() && (options.snapshot == Some(true) || options.read.as_deref() == Some("latest")) {
        return Err(Error::new(Code::BadRequest, "'after' cannot be combined with snapshot=true or read=latest"));
    }

    let (mut reader, slot) = server.admit(login)?;
    if let Some(read) = &options.read {
        reader.catalog.settings.set("tiderace.read", read, false)?;
    }

    let writes = request.headers.get("tiderace-after").map(|tokens| String::from_utf8_lossy(tokens.as_bytes()));
    if let Some(tokens) = &writes {
        reader.catalog.settings.set("tiderace.after", tokens, false)?;
    }

    let last_id = request.headers.get("last-event-id").map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
    let view = Name { text: view, is_quoted: false };
    let has_snapshot = options.snapshot.unwrap_or(true);
    let filter = options.condition.map(|condition| parse_filter(&reader.catalog.view(&view)?.name, &condition)).transpose()?;
    let subscribe = Subscribe { view, filter, has_snapshot, has_progress: true, after: last_id.or(options.after) };
    let subscription = reader.subscribe(&subscribe, None).await?;
    let catalog = reader.catalog;
    let (sender, mut receiver) = mpsc::channel(QUEUED_CHUNKS_MAX);

    // A task, as the body isn't polled while the client doesn't read.
    tokio::spawn(async move {
        let Ok(last) = sender.reserve().await else { return };
        let outcome = tokio::select! {
            biased;
            error = catalog.closed() => Err(error),
            () = sender.closed() => Ok(()),
            outcome = forward(subscription, has_snapshot && subscribe.after.is_none(), &sender) => outcome,
        };
        last.send(last_event(outcome));
        drop(slot);
    });

    Ok(Body::from_stream(futures::stream::poll_fn(move |context| {
        receiver.poll_recv(context).map(|chunk| chunk.map(Ok::<_, Infallible>))
    })))
}

async fn forward(mut subscription: Changes, has_snapshot: bool, sender: &mpsc::Sender<String>) -> Result<()> {
    let mut chunk = format!("event: start\ndata: {{\"snapshot\":{has_snapshot}}}\n\n");
    let mut writer = None;
    let mut heartbeat = interval_at(Instant::now() + HEARTBEAT, HEARTBEAT);
    send(sender, std::mem::take(&mut chunk)).await?;

    loop {
        let change = tokio::select! {
            biased;
            change = subscription.next() => change,
            // Nothing more is ready. This too is pending if only the task's turn has ended.
            () = tokio::task::coop::consume_budget(), if !chunk.is_empty() => {
                send(sender, std::mem::take(&mut chunk)).await?;
                continue;
            }
            _ = heartbeat.tick() => {
                send(sender, ":\n\n".to_owned()).await?;
                continue;
            }
        };

        match change {
            Ok(Some(Change::Rows { time, rows, diffs })) => {
                let rows = with_interval_texts(&rows).map_err(Diagnostic::internal)?;
                let known = writer.take().map_or_else(|| RecordWriter::new(rows.schema_ref(), JsonOptions::default()), Ok)?;
                let cells = known.cells(&rows)?;

                let mut object = String::new();
                for (row, diff) in diffs.iter().enumerate() {
                    object.clear();
                    known.write(&cells, row, &mut object);
                    let _infallible = write!(chunk, "event: change\ndata: {{\"time\":{time},\"diff\":{diff},\"row\":");
                    // A JSON column may have line breaks between its tokens, which would end the event.
                    chunk.extend(object.split('\n').flat_map(|line| line.split('\r')).chain(["}\n\n"]));
                    if chunk.len() >= CHUNK_BYTES {
                        send(sender, std::mem::take(&mut chunk)).await?;
                    }
                }

                writer = Some(known);
            }
            Ok(Some(Change::Progress { time, token })) => {
                let id = token.map(|token| format!("id: {token}\n")).unwrap_or_default();
                let _infallible = write!(chunk, "event: progress\n{id}data: {{\"time\":{time}}}\n\n");
            }
            end => return send(sender, chunk).await.and(end.map(drop).map_err(Error::from)),
        }
    }
}

async fn send(sender: &mpsc::Sender<String>, chunk: String) -> Result<()> {
    sender.send_timeout(chunk, WRITE_TIMEOUT).await.map_err(|_| slow_reader())
}

fn last_event(outcome: Result<()>) -> String {
    let Err(Error { diagnostic, .. }) = outcome else { return "event: end\ndata: {}\n\n".to_owned() };
    let mut event = format!("event: error\ndata: {{\"code\":\"{}\",\"message\":", diagnostic.code);
    write_json_string(&diagnostic.message, &mut event);
    event + "}\n\n"
}
