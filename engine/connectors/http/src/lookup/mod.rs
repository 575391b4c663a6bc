//! The lookup table.

mod client;
mod decode;
mod fetch;
mod misses;
mod settings;

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::lookup::LookupRef;
use tiderace_connect::connect::{
    AnySource, CoreInit, LinkedSource, LookupSource, PlannedSource, SourceCapabilities, SourceReader, SourceRef, TableSpec,
};

use settings::Settings;

pub(crate) fn plan(table: &TableSpec<'_>) -> Result<SourceRef> {
    Ok(Arc::new(HttpSource(Arc::new(Settings::read(table)?))))
}

#[derive(Debug)]
struct HttpSource(Arc<Settings>);

impl HttpSource {
    fn needs_join(&self) -> Diagnostic {
        Diagnostic::new(Code::Unsupported, format!("table `{}`: an 'http' table can only be read by a lookup join", self.0.name))
            .hint("join it FOR SYSTEM_TIME AS OF a processing time, and compare the columns of the request with =")
    }
}

impl PlannedSource for HttpSource {
    fn schema(&self) -> SchemaRef {
        self.0.schema.clone()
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
        Err(self.needs_join())
    }
}

impl LookupSource for HttpSource {
    fn lookup(&self, columns: &[usize]) -> Result<Option<LookupRef>> {
        Ok(Some(Arc::new(client::Lookup::new(&self.0, columns)?)))
    }
}

impl LinkedSource for HttpSource {
    /// Only called for a table that the job would scan.
    fn link(&self, _sources: &[AnySource<'_>], _sinks: &[&str]) -> Vec<Diagnostic> {
        vec![self.needs_join()]
    }
}
