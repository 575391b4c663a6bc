//! Follows the view over gRPC, and connects again where it has left off. If its changes from there are gone, it loads
//! all rows again, and the job finds the difference.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow::array::{AsArray, RecordBatch, UInt32Array};
use arrow::compute::take_arrays;
use arrow::datatypes::{DataType, FieldRef, Int64Type};
use axum::http::{Request, Response};
use futures::FutureExt;
use tiderace_base::error::{Class, Code, Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_base::types::sql_name;
use tiderace_clients::http;
use tiderace_connect::connect::reload::ReloadStep;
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
/// How many reloads in a row may lose their version before they have all its rows.
const RELOADS_MAX: u32 = 10;
/// How many rows one batch of a view that only appends may stand for.
const COPIES_MAX: i64 = 1 << 24;

const RESYNC: &str = "read it again with `tiderace resync`, or start this job without its checkpoints and write to new targets";
const LONGER_HISTORY: &str =
    "the view's history ends before this job has loaded its rows; give the other job more serving memory or disk";

pub(super) struct Delivery {
    pub batches: Vec<(RecordBatch, Vec<i64>)>,
    /// After these. `None` within a reload, which no other run can continue.
    pub position: Option<Delivered>,
}

pub(super) struct Client {
    table: Arc<Table>,
    /// After the last delivery.
    position: Delivered,
    /// How many reloads have begun since the last one that ended.
    unfinished_reloads: u32,
    output: Sender<Result<Delivery>>,
}

impl Client {
    pub fn new(table: Arc<Table>, position: Delivered, output: Sender<Result<Delivery>>) -> Self {
        Self { table, position, unfinished_reloads: 0, output }
    }

    /// Delivers the view's changes, and at last an error.
    pub async fn follow(mut self, begins_with_reload: bool) {
        let name = format!("view `{}` at {}", self.table.view, self.table.url.authority());
        let Err(error) = self.keep_reading(&name, begins_with_reload).await;
        let mut error = Diagnostic { message: format!("cannot read {name}: {}", error.message), ..error };
        if error.code == Code::HistoryGone {
            error = error.hint(if self.table.reloads { LONGER_HISTORY } else { RESYNC });
        }

        // Nobody listens if the run has ended.
        drop(self.output.send(Err(error)).await);
    }

    async fn keep_reading(&mut self, name: &str, begins_with_reload: bool) -> Result<Infallible> {
        if begins_with_reload {
            self.begin_reload().await?;
        }

        let mut missing_since = None;
        loop {
            match self.read().await {
                // A job that has finished may be edited, and go on.
                Ok(()) => {}
                Err(error) if error.code == Code::HistoryGone && self.table.reloads && self.unfinished_reloads < RELOADS_MAX => {
                    tracing::warn!("loading {name} again: {}", error.message);
                    missing_since = None;
                    self.begin_reload().await?;
                }
                Err(error) => {
                    let was_read = self.position.after.is_some() || self.is_reloading();
                    missing_since =
                        (error.code == Code::UnknownView && was_read).then(|| missing_since.unwrap_or_else(Instant::now));

                    let may_pass =
                        error.class() == Class::Retryable || matches!(error.code, Code::ClientLimit | Code::SourceUnavailable);
                    if !may_pass && missing_since.is_none_or(|since| since.elapsed() > MISSING_TIME_MAX) {
                        return Err(error);
                    }

                    if lock(&self.table.waits_for).replace(format!("{name}: {}", error.message)).is_none() {
                        tracing::warn!("waiting for {name}: {}", error.message);
                    }
                }
            }

            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn is_reloading(&self) -> bool {
        self.unfinished_reloads > 0
    }

    async fn begin_reload(&mut self) -> Result<()> {
        self.unfinished_reloads += 1;
        let marker = ReloadStep::Begin.marker(&self.table.schema)?;
        self.deliver(vec![(marker, vec![1])], Delivered::default()).await
    }

    async fn deliver(&mut self, batches: Vec<(RecordBatch, Vec<i64>)>, reached: Delivered) -> Result<()> {
        let position = (!self.is_reloading()).then(|| reached.clone());
        self.position = reached;
        self.output.send(Ok(Delivery { batches, position })).await.map_err(Diagnostic::internal)
    }

    async fn read(&mut self) -> Result<()> {
        let table = self.table.clone();
        let mut messages = connect(&table, self.position.clone()).await?;
        let Some(first) = messages.message().await.map_err(|status| diagnostic(&status))? else { return Ok(()) };
        let schema = ipc::read_schema(&first)?;
        let (_, fields) = schema.fields().split_last().ok_or_else(|| malformed("expected weights"))?;
        let columns: Vec<_> = table.columns.fields().iter().map(|declared| find(declared, fields)).collect::<Result<_>>()?;

        if lock(&table.waits_for).take().is_some() {
            tracing::info!("view `{}` is available again", table.view);
        }

        let mut batches = Vec::new();
        let mut bytes = 0;
        let mut reached = self.position.clone();
        while let Some(data) = messages.message().await.map_err(|status| diagnostic(&status))? {
            let token = String::from_utf8_lossy(&data.metadata).into_owned();
            if data.header.is_empty() {
                reached.after = Some(token);
                reached.part = None;
                if std::mem::take(&mut self.unfinished_reloads) > 0 {
                    batches.push((ReloadStep::End.marker(&table.schema)?, vec![1]));
                }
            } else {
                let received = ipc::read_batch(&data, &schema, 8 * MESSAGE_BYTES_MAX as i64)?;
                let (rows, weights) = self.select(&received, &columns)?;
                reached.part.get_or_insert((token, 0)).1 += received.num_rows();
                bytes += data.body.len().max(size_of_val(&weights[..]));
                batches.push((rows, weights));
            }

            if reached.part.is_none() || bytes >= DELIVERY_BYTES_MAX {
                bytes = 0;
                self.deliver(std::mem::take(&mut batches), reached.clone()).await?;
            }
        }

        Ok(())
    }

    /// The table's rows and their weights, from the `columns` of a batch whose last column has the weights.
    fn select(&self, received: &RecordBatch, columns: &[usize]) -> Result<(RecordBatch, Vec<i64>)> {
        let weights = received.columns().last().and_then(|weights| weights.as_primitive_opt::<Int64Type>());
        let mut weights = weights.ok_or_else(|| malformed("expected weights"))?.values().to_vec();

        let mut selected = Vec::from_iter(columns.iter().map(|at| received.column(*at).clone()));
        let mut declared = self.table.columns.fields().iter().zip(&selected);
        if let Some((field, _)) = declared.find(|(field, values)| !field.is_nullable() && values.null_count() > 0) {
            let message = format!("its column `{}` has a NULL, which the table's declaration doesn't allow", field.name());
            return Err(Diagnostic::new(Code::InvalidCast, message)
                .hint("leave such rows out of the view, or declare the column without NOT NULL and PRIMARY KEY"));
        }

        let step = if self.is_reloading() { ReloadStep::Row } else { ReloadStep::Change };
        selected.extend(self.table.reloads.then(|| step.column(weights.len())));
        let mut rows = ipc::conform(&self.table.schema, &selected, weights.len())?;

        if self.table.is_append_only && weights.iter().any(|weight| *weight != 1) {
            rows = single_copies(&rows, &weights)?;
            weights = vec![1; rows.num_rows()];
        }
        Ok((rows, weights))
    }
}

/// Repeats each row by its weight, as a source that only appends has no other weights than 1.
fn single_copies(rows: &RecordBatch, weights: &[i64]) -> Result<RecordBatch> {
    if weights.iter().any(|weight| *weight < 0) {
        return Err(Diagnostic::new(Code::InvalidOption, "it has deleted or updated a row, but 'changelog-mode' is 'append'")
            .hint("remove that option, and start this job without its checkpoints"));
    }

    let count = weights.iter().copied().fold(0, i64::saturating_add);
    if count > COPIES_MAX {
        let message =
            format!("it has more than {COPIES_MAX} copies of a few rows, which 'changelog-mode' = 'append' cannot read");
        return Err(Diagnostic::new(Code::InvalidOption, message).hint("add a column to the view that tells its rows apart"));
    }

    let copies = weights.iter().zip(0..).flat_map(|(weight, row)| std::iter::repeat_n(row, *weight as usize));
    let columns = take_arrays(rows.columns(), &UInt32Array::from_iter_values(copies), None).map_err(Diagnostic::internal)?;
    ipc::conform(&rows.schema(), &columns, count as usize)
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
