//! The fields of Flight's and Flight SQL's messages that are used here. Messages of one shape share a type.

use bytes::Bytes;
use prost::Message;
use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_views::Delivered;

pub(crate) const SERVICE: &str = "/arrow.flight.protocol.FlightService/";
pub(crate) const SQL: &str = "type.googleapis.com/arrow.flight.protocol.sql.";
/// The type of a ticket with a [`Follow`] as JSON.
pub(crate) const FOLLOW: &str = "tiderace.dev/Follow";

/// Asks for a view's committed rows and changes. Each batch has the weights as its last column, and the token of its checkpoint
/// as metadata. A token without a batch ends that checkpoint.
#[derive(Serialize, Deserialize)]
pub(crate) struct Follow {
    pub view: String,
    pub delivered: Delivered,
}

/// A message of one field: `Ticket`, `Result`, `SchemaResult`, `PutResult`, a statement's text or its handle.
#[derive(Clone, Message)]
pub(crate) struct Single {
    #[prost(bytes = "bytes", tag = "1")]
    pub value: Bytes,
}

/// `Any` and `Action`.
#[derive(Clone, Message)]
pub(crate) struct Typed {
    #[prost(string, tag = "1")]
    pub kind: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

#[derive(Clone, Message)]
pub(crate) struct Descriptor {
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(bytes = "bytes", tag = "2")]
    pub command: Bytes,
}

#[derive(Clone, Message)]
pub(crate) struct Info {
    #[prost(bytes = "bytes", tag = "1")]
    pub schema: Bytes,
    #[prost(message, optional, tag = "2")]
    pub descriptor: Option<Descriptor>,
    /// An endpoint, which holds a ticket.
    #[prost(message, optional, tag = "3")]
    pub endpoint: Option<Single>,
    #[prost(int64, tag = "4")]
    pub total_records: i64,
    #[prost(int64, tag = "5")]
    pub total_bytes: i64,
}

#[derive(Clone, Message)]
pub(crate) struct Data {
    #[prost(message, optional, tag = "1")]
    pub descriptor: Option<Descriptor>,
    #[prost(bytes = "bytes", tag = "2")]
    pub header: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub metadata: Bytes,
    #[prost(bytes = "bytes", tag = "1000")]
    pub body: Bytes,
}

/// `ActionCreatePreparedStatementResult`.
#[derive(Clone, Message)]
pub(crate) struct Prepared {
    #[prost(message, optional, tag = "1")]
    pub handle: Option<Statement>,
    #[prost(bytes = "bytes", tag = "2")]
    pub schema: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub parameter_schema: Bytes,
}

/// `CommandStatementQuery`, and with its parameters the handle of a prepared statement. So any reader can run it.
#[derive(Clone, Message)]
pub(crate) struct Statement {
    #[prost(string, tag = "1")]
    pub sql: String,
    #[prost(message, optional, tag = "100")]
    pub parameter_schema: Option<Data>,
    #[prost(message, optional, tag = "101")]
    pub parameters: Option<Data>,
}

/// `CommandGetTables`, and the other commands that list objects, whose fields are its first.
#[derive(Clone, Message)]
pub(crate) struct Listing {
    #[prost(string, optional, tag = "1")]
    pub catalog: Option<String>,
    #[prost(string, optional, tag = "2")]
    pub schema: Option<String>,
    #[prost(string, optional, tag = "3")]
    pub table: Option<String>,
    #[prost(string, repeated, tag = "4")]
    pub table_types: Vec<String>,
    #[prost(bool, tag = "5")]
    pub includes_schema: bool,
}

/// `CommandGetSqlInfo`.
#[derive(Clone, Message)]
pub(crate) struct Numbers {
    #[prost(uint32, repeated, tag = "1")]
    pub values: Vec<u32>,
}

pub(crate) fn wrap(message: &impl Message) -> Single {
    Single { value: message.encode_to_vec().into() }
}

pub(crate) fn decode<T: Message + Default>(bytes: Bytes) -> Result<T> {
    T::decode(bytes).map_err(malformed)
}

pub(crate) fn malformed(reason: impl std::fmt::Display) -> Diagnostic {
    Diagnostic::new(Code::BadRequest, format!("invalid Flight SQL message: {reason}"))
}
