//! The interface for a program that embeds a job and replaces the connectors of the tables it feeds and reads.

use std::fmt;

use arrow::datatypes::SchemaRef;

use crate::connect::{SinkRef, SourceRef, TableSpec};
use crate::error::Result;

/// Supplies an embedding program's sources and sinks. May be called repeatedly for a table, for each statement explained or run.
pub trait Program: fmt::Debug + Sync {
    /// The source of a table, if the program feeds it; `None`: its connector reads it.
    fn source(&self, table: &TableSpec<'_>) -> Result<Option<SourceRef>>;
    /// The sink of a table, if the program reads it; `None`: its connector writes it.
    fn sink(&self, table: &TableSpec<'_>) -> Result<Option<SinkRef>>;
    /// Where the rows of a bare query go.
    fn result(&self, name: &str, schema: &SchemaRef) -> SinkRef;
}

/// Given a table's name and its connector's source, returns the source to read instead.
pub type WrapSource = dyn Fn(&str, SourceRef) -> SourceRef + Send + Sync;
