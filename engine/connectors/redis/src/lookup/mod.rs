//! The lookup table.

mod client;
mod decode;
mod fetch;

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::lookup::LookupRef;
use tiderace_connect::connect::{
    AnySource, CoreInit, LinkedSource, LookupSource, PlannedSource, SourceCapabilities, SourceReader, SourceRef, TableSpec,
};
use tiderace_connect::connection::Monitor;
use tiderace_connect::format::records::Decoders;

use crate::client::Server;
use crate::layout::{Encoding, Layout};
use crate::options::{OPTIONS, TTL};

pub(crate) fn plan(spec: &TableSpec<'_>) -> Result<SourceRef> {
    // The key is also empty if the query doesn't read all its columns.
    if spec.primary_key.is_empty() {
        return Err(needs_key());
    }

    let options = spec.options;
    let server = Server::read(spec.options)?;
    let layout = Layout::read(spec)?;
    for option in OPTIONS.iter().filter(|option| option.key == TTL || option.key.starts_with("sink.")) {
        options.pass_over(option.key);
    }

    let decoders = match layout.encoding {
        Encoding::Record(format) => Some((format.decoders)(&layout.record_table(options))?),
        Encoding::Hash | Encoding::Raw => None,
    };
    Ok(Arc::new(RedisSource(Arc::new(Table { name: spec.name.to_owned(), server, layout, decoders, monitor: Arc::default() }))))
}

fn needs_key() -> Diagnostic {
    Diagnostic::new(Code::Unsupported, "a 'redis' table can only be read by a lookup join on its whole primary key")
        .hint("declare a PRIMARY KEY, join the table FOR SYSTEM_TIME AS OF a processing time, and compare each key column with =")
}

/// What the lookups of all cores share.
struct Table {
    name: String,
    server: Server,
    layout: Layout,
    decoders: Option<Decoders>,
    monitor: Arc<Monitor>,
}

impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {}", self.layout.target(), self.server)
    }
}

#[derive(Debug)]
struct RedisSource(Arc<Table>);

impl RedisSource {
    fn needs_key(&self) -> Diagnostic {
        let error = needs_key();
        Diagnostic { message: format!("table `{}`: {}", self.0.name, error.message), ..error }
    }
}

impl PlannedSource for RedisSource {
    fn schema(&self) -> SchemaRef {
        self.0.layout.schema.clone()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        // Keeps the planner from loading the whole table.
        capabilities.is_bounded = false;
        capabilities.is_append_only = true;
        capabilities.supports_workers = true;
        capabilities.lookups = Some(self);
        capabilities.linked = Some(self);
    }

    fn open(&self, _init: CoreInit) -> Result<Box<dyn SourceReader>> {
        Err(needs_key())
    }
}

impl LookupSource for RedisSource {
    fn lookup(&self, columns: &[usize]) -> Result<Option<LookupRef>> {
        let key = self.0.layout.key.iter().map(|key| columns.iter().position(|column| column == key));
        let key = key.collect::<Option<_>>().ok_or_else(|| self.needs_key())?;
        Ok(Some(Arc::new(client::Lookup { table: self.0.clone(), key })))
    }
}

impl LinkedSource for RedisSource {
    /// Only called for a table that the job would scan, so that a check of the job warns before it fails.
    fn link(&self, _sources: &[AnySource<'_>], _sinks: &[&str]) -> Vec<Diagnostic> {
        vec![self.needs_key()]
    }
}
