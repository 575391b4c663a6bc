//! The methods of Flight SQL. The server keeps nothing between calls: a ticket is the command itself.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, SchemaRef, TimeUnit};
use axum::http::{Request, Response, header};
use bytes::Bytes;
use datafusion::common::ScalarValue;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use hyper::body::Incoming;
use prost::Message;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_pgwire::Client;
use tonic::Streaming;
use tonic::body::Body;
use tonic::codec::{Codec, EncodeBody};
use tonic_prost::ProstCodec;

use super::{listings, results, sql_info};
use crate::errors::status;
use crate::ipc;
use crate::messages::{
    Data, Descriptor, FOLLOW, Follow, Info, Numbers, Prepared, SERVICE, SQL, Single, Statement, Typed, decode, malformed, wrap,
};

const MESSAGE_BYTES_MAX: usize = 1 << 20;
const PARAMETER_VALUES_MAX: i64 = 1 << 18;

enum Command {
    Statement(Statement),
    Listing(RecordBatch),
    Follow(Follow),
}

pub(super) fn unsupported(what: &str) -> Diagnostic {
    Diagnostic::new(Code::Unsupported, format!("{what} is not supported"))
        .hint("Flight SQL clients can run queries and list views")
}

pub(super) async fn call(mut client: Client, request: Request<Incoming>) -> Result<Response<Body>> {
    let (head, body) = request.into_parts();
    match head.uri.path().trim_start_matches(SERVICE) {
        "Handshake" => reply(Single::default()),
        "GetSchema" => reply(Single { value: describe(&client, &first(body).await?).await? }),
        "GetFlightInfo" => {
            let descriptor: Descriptor = first(body).await?;
            let schema = describe(&client, &descriptor).await?;
            let endpoint = Some(wrap(&Single { value: descriptor.command.clone() }));
            reply(Info { schema, descriptor: Some(descriptor), endpoint, total_records: -1, total_bytes: -1 })
        }
        "DoGet" => respond(match command(&client, first::<Single>(body).await?.value)? {
            Command::Listing(rows) => stream::iter([Ok(ipc::schema_data(&rows.schema())), ipc::batch_data(&rows)]).boxed(),
            Command::Statement(statement) => results::rows(client.open(&statement.sql, parameters(&statement)?).await?, client),
            Command::Follow(Follow { view, delivered }) => results::changes(client.follow(&view, delivered).await?, client),
        }),
        "DoPut" => reply(wrap(&wrap(&bind(&client, messages(body)).await?))),
        "DoAction" => match first::<Typed>(body).await? {
            action if action.kind == "CreatePreparedStatement" => {
                reply(wrap(&prepare(&client, decode(decode::<Typed>(action.value)?.value)?).await?))
            }
            action if action.kind == "ClosePreparedStatement" => respond::<Single>(stream::empty().boxed()),
            action => Err(unsupported(&action.kind)),
        },
        other => Err(unsupported(other)),
    }
}

fn messages<T: Message + Default + 'static>(body: Incoming) -> BoxStream<'static, Result<T>> {
    let failed = |status: tonic::Status| match status.code() {
        tonic::Code::OutOfRange => {
            Diagnostic::new(Code::ClientLimit, format!("a message is larger than {MESSAGE_BYTES_MAX} bytes"))
        }
        _ => malformed(status.message()),
    };
    Streaming::new_request(ProstCodec::<T, T>::default().decoder(), body, None, Some(MESSAGE_BYTES_MAX)).map_err(failed).boxed()
}

async fn first<T: Message + Default + 'static>(body: Incoming) -> Result<T> {
    messages(body).try_next().await?.ok_or_else(|| malformed("the request is empty"))
}

fn reply<T: Message + Default + 'static>(message: T) -> Result<Response<Body>> {
    respond(stream::iter([Ok(message)]).boxed())
}

fn respond<T: Message + Default + 'static>(messages: BoxStream<'static, Result<T>>) -> Result<Response<Body>> {
    let body =
        EncodeBody::new_server(ProstCodec::<T, T>::default().encoder(), messages.map_err(status), None, Default::default(), None);
    Response::builder().header(header::CONTENT_TYPE, "application/grpc").body(Body::new(body)).map_err(Diagnostic::internal)
}

fn command(client: &Client, bytes: Bytes) -> Result<Command> {
    let Typed { kind, value } = decode(bytes)?;
    Ok(match kind.trim_start_matches(SQL) {
        "CommandStatementQuery" => Command::Statement(decode(value)?),
        "CommandPreparedStatementQuery" => Command::Statement(decode(decode::<Single>(value)?.value)?),
        "CommandStatementUpdate" | "CommandPreparedStatementUpdate" | "CommandStatementIngest" => {
            return Err(
                Diagnostic::new(Code::ReadOnly, "clients can only read").hint("to add rows, send them to a webhook table")
            );
        }
        "CommandGetSqlInfo" => Command::Listing(sql_info::list(&decode::<Numbers>(value)?.values).map_err(Diagnostic::internal)?),
        FOLLOW => Command::Follow(serde_json::from_slice(&value).map_err(malformed)?),
        other => Command::Listing(listings::list(client, other, value)?),
    })
}

async fn describe(client: &Client, descriptor: &Descriptor) -> Result<Bytes> {
    let schema: SchemaRef = match command(client, descriptor.command.clone())? {
        Command::Statement(statement) => {
            ipc::portable(client.describe(&statement.sql, &parameters(&statement)?).await?.0.fields())
        }
        Command::Listing(rows) => rows.schema(),
        Command::Follow(_) => return Err(malformed("expected a command, found a ticket")),
    };
    ipc::schema_bytes(&schema)
}

async fn prepare(client: &Client, statement: Statement) -> Result<Typed> {
    let (schema, mut types) = client.describe(&statement.sql, &[]).await?;
    // Its parameters are question marks.
    if !statement.sql.contains("$1") {
        types = types.into_iter().map(in_milliseconds).collect();
    }

    let fields =
        Vec::from_iter((1..).zip(types).map(|(number, data_type)| Arc::new(Field::new(format!("${number}"), data_type, true))));
    let [schema, parameter_schema] = [&schema.fields()[..], &fields].map(|fields| ipc::schema_bytes(&ipc::portable(fields)));
    let prepared = Prepared { handle: Some(statement), schema: schema?, parameter_schema: parameter_schema? };
    Ok(Typed { kind: format!("{SQL}ActionCreatePreparedStatementResult"), value: wrap(&prepared).value })
}

/// The JDBC driver sends milliseconds, whatever unit a parameter is declared with. Other clients declare their own types.
fn in_milliseconds(data_type: DataType) -> DataType {
    match data_type {
        DataType::Timestamp(_, zone) => DataType::Timestamp(TimeUnit::Millisecond, zone),
        DataType::Time64(_) => DataType::Time32(TimeUnit::Millisecond),
        other => other,
    }
}

/// Returns the statement's new handle.
async fn bind(client: &Client, upload: BoxStream<'static, Result<Data>>) -> Result<Statement> {
    // The descriptor may have a message of its own, before the schema and the row.
    let mut upload: Vec<_> = upload.take(4).try_collect().await?;
    let descriptor = upload.first_mut().and_then(|first| first.descriptor.take()).unwrap_or_default();
    let Command::Statement(Statement { sql, .. }) = command(client, descriptor.command)? else {
        return Err(malformed("expected a statement"));
    };

    let mut upload = upload.into_iter().filter(|data| !data.header.is_empty());
    let statement = Statement { sql, parameter_schema: upload.next(), parameters: upload.next() };
    if upload.next().is_some() { Err(several_rows()) } else { parameters(&statement).map(|_| statement) }
}

fn parameters(statement: &Statement) -> Result<Vec<ScalarValue>> {
    let (Some(schema), Some(values)) = (&statement.parameter_schema, &statement.parameters) else { return Ok(Vec::new()) };
    let row = ipc::read_batch(values, &ipc::read_schema(schema)?, PARAMETER_VALUES_MAX)?;
    if row.num_rows() != 1 && row.num_columns() > 0 {
        return Err(several_rows());
    }
    row.columns().iter().map(|column| ScalarValue::try_from_array(column, 0).map_err(malformed)).collect()
}

fn several_rows() -> Diagnostic {
    Diagnostic::new(Code::InvalidArgument, "a statement takes exactly one row of parameters").hint("for a list, write = ANY($1)")
}
