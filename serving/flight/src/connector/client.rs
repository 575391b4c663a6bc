//! Follows the view over gRPC, and connects again where it has left off.

use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::{DataType, FieldRef, Int64Type};
use axum::http::{Request, Response};
use futures::FutureExt;
use tiderace_base::error::{Class, Code, Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_base::types::sql_name;
use tiderace_clients::http;
use tiderace_tls::Trust;
use tiderace_views::Delivered;
use tokio::sync::mpsc::Sender;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use super::Table;
use crate::errors::diagnostic;
use crate::ipc;
use crate::messages::{Data, FOLLOW, Follow, SERVICE, Single, Typed, malformed, wrap};

/// A checkpoint's changes enter one epoch unless they are larger.
const DELIVERY_BYTES_MAX: usize = 4 << 20;
const MESSAGE_BYTES_MAX: usize = 256 << 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a view that was read before may be missing, as during an edit that is rolled back.
const MISSING_TIME_MAX: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct Delivery {
    pub batches: Vec<(RecordBatch, Vec<i64>)>,
    /// After these.
    pub position: Delivered,
}

pub(super) async fn follow(table: Arc<Table>, mut position: Delivered, output: Sender<Result<Delivery>>) {
    let name = format!("view `{}` at {}", table.view, table.url.authority());
    let mut missing_since = None;
    loop {
        // A job that has finished may be edited, and go on.
        if let Err(error) = read(&table, &mut position, &output).await {
            missing_since =
                (error.code == Code::UnknownView && position.after.is_some()).then(|| missing_since.unwrap_or_else(Instant::now));

            let may_pass = error.class() == Class::Retryable || matches!(error.code, Code::ClientLimit | Code::SourceUnavailable);
            if !may_pass && missing_since.is_none_or(|since| since.elapsed() > MISSING_TIME_MAX) {
                let error = Diagnostic { message: format!("cannot read {name}: {}", error.message), ..error };
                let hint =
                    "read it again with `tiderace resync`, or start this job without its checkpoints and write to new targets";
                return drop(output.send(Err(if error.code == Code::HistoryGone { error.hint(hint) } else { error })).await);
            }

            if lock(&table.waits_for).replace(format!("{name}: {}", error.message)).is_none() {
                tracing::warn!("waiting for {name}: {}", error.message);
            }
        }

        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn connect(table: &Arc<Table>, delivered: Delivered) -> Result<Streaming<Data>> {
    let read_ca = |ca: &String| {
        tiderace_tls::read(ca)
            .map_err(|error| format!("cannot read 'ssl.ca': {error}"))
            .and_then(|ca| tiderace_tls::authorities("'ssl.ca'", &ca))
    };

    let authorities = table.ca.as_ref().map(read_ca).transpose().map_err(|reason| Diagnostic::new(Code::Certificates, reason))?;
    let builder = http::builder_with(tiderace_tls::client(authorities.map_or(Trust::SYSTEM, Trust::Authorities)), Duration::MAX);
    let builder = builder.no_proxy().http2_prior_knowledge().connect_timeout(PING_INTERVAL);

    // The library takes a connection for idle once its client is dropped, although a response still streams.
    let builder =
        builder.http2_keep_alive_interval(PING_INTERVAL).http2_keep_alive_timeout(PING_TIMEOUT).http2_keep_alive_while_idle(true);
    let client = builder.build().map_err(Diagnostic::internal)?;
    let shared = table.clone();
    let service = tower::service_fn(move |request: Request<tonic::body::Body>| {
        let (head, body) = request.into_parts();
        let request = client.post(shared.url.origin().ascii_serialization() + head.uri.path()).headers(head.headers);
        let body = reqwest::Body::wrap_stream(axum::body::Body::new(body).into_data_stream());
        let sent = request.basic_auth(&shared.username, Some(&shared.password)).body(body).send();
        sent.map(|response| {
            response.map(Response::<reqwest::Body>::from).map_err(|error| Status::unavailable(http::cause(error)))
        })
        .boxed()
    });

    let follow = serde_json::to_vec(&Follow { view: table.view.clone(), delivered }).map_err(Diagnostic::internal)?;
    let ticket = tonic::Request::new(wrap(&Typed { kind: FOLLOW.to_owned(), value: follow.into() }));
    let path = format!("{SERVICE}DoGet").parse().map_err(Diagnostic::internal)?;
    let mut grpc = tonic::client::Grpc::new(service).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let response = grpc.server_streaming(ticket, path, ProstCodec::<Single, Data>::default()).boxed().await;
    Ok(response.map_err(|status| diagnostic(&status))?.into_inner())
}

async fn read(table: &Arc<Table>, position: &mut Delivered, output: &Sender<Result<Delivery>>) -> Result<()> {
    let mut messages = connect(table, position.clone()).await?;
    let Some(first) = messages.message().await.map_err(|status| diagnostic(&status))? else { return Ok(()) };
    let schema = ipc::read_schema(&first)?;
    let (_, fields) = schema.fields().split_last().ok_or_else(|| malformed("expected weights"))?;
    let columns: Vec<_> = table.schema.fields().iter().map(|declared| find(declared, fields)).collect::<Result<_>>()?;

    if lock(&table.waits_for).take().is_some() {
        tracing::info!("view `{}` is available again", table.view);
    }

    let mut batches = Vec::new();
    let mut bytes = 0;
    let mut reached = position.clone();
    while let Some(data) = messages.message().await.map_err(|status| diagnostic(&status))? {
        let token = String::from_utf8_lossy(&data.metadata).into_owned();
        if data.header.is_empty() {
            reached.after = Some(token);
            reached.part = None;
        } else {
            let rows = ipc::read_batch(&data, &schema, 8 * MESSAGE_BYTES_MAX as i64)?;
            let weights =
                rows.column(fields.len()).as_primitive_opt::<Int64Type>().ok_or_else(|| malformed("expected weights"))?;
            let selected = Vec::from_iter(columns.iter().map(|at| rows.column(*at).clone()));
            batches.push((ipc::conform(&table.schema, &selected, rows.num_rows())?, weights.values().to_vec()));
            reached.part.get_or_insert((token, 0)).1 += rows.num_rows();
            bytes += data.body.len();
        }

        if reached.part.is_none() || bytes >= DELIVERY_BYTES_MAX {
            *position = reached.clone();
            bytes = 0;
            let delivery = Delivery { batches: std::mem::take(&mut batches), position: reached.clone() };
            output.send(Ok(delivery)).await.map_err(Diagnostic::internal)?;
        }
    }

    Ok(())
}

/// The view's column for a declared one.
fn find(declared: &FieldRef, fields: &[FieldRef]) -> Result<usize> {
    let name = declared.name();
    let exact = fields.iter().position(|field| field.name() == name);
    let Some(at) = exact.or_else(|| fields.iter().position(|field| field.name().eq_ignore_ascii_case(name))) else {
        let names = Vec::from_iter(fields.iter().map(|field| field.name().as_str())).join(", ");
        return Err(
            Diagnostic::new(Code::UnknownColumn, format!("it has no column `{name}`")).hint(format!("its columns are {names}"))
        );
    };

    if !is_exact(fields[at].data_type(), ipc::portable(std::slice::from_ref(declared)).field(0).data_type()) {
        let message = format!("its column `{name}` cannot be read as {} without changing values", sql_name(declared));
        return Err(Diagnostic::new(Code::InvalidCast, message).hint(format!("declare it as {}", sql_name(&fields[at]))));
    }

    Ok(at)
}

/// Whether a cast keeps each value, or fails.
fn is_exact(from: &DataType, to: &DataType) -> bool {
    match (from, to) {
        (DataType::Decimal128(_, from), DataType::Decimal128(_, to)) => from <= to,
        (DataType::Float32, DataType::Float64) => true,
        (DataType::List(from), DataType::List(to)) => is_exact(from.data_type(), to.data_type()),
        (DataType::Map(from, _), DataType::Map(to, _)) => match (from.data_type(), to.data_type()) {
            (DataType::Struct(from), DataType::Struct(to)) => {
                from.iter().zip(to).all(|(from, to)| is_exact(from.data_type(), to.data_type()))
            }
            _ => false,
        },
        (DataType::Struct(from), DataType::Struct(to)) => {
            from.len() == to.len()
                && from
                    .iter()
                    .zip(to)
                    .all(|(from, to)| from.name().eq_ignore_ascii_case(to.name()) && is_exact(from.data_type(), to.data_type()))
        }
        _ => from == to || from.is_integer() && (to.is_integer() || matches!(to, DataType::Decimal128(..))),
    }
}
