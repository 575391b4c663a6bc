//! A table or view as a source: read once, by one query.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use serde_json::{Map, Value};
use tiderace_base::batch::Weights;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::ids::SplitId;
use tiderace_connect::connect::key_selection::KeySelection;
use tiderace_connect::connect::lookup::LookupRef;
use tiderace_connect::connect::{
    CoreInit, LookupSource, PlannedSource, Rejected, SourceBatch, SourceCapabilities, SourceEvent, SourcePoll, SourceReader,
    SourceRef, TableSpec,
};
use tiderace_connect::format::columns::FieldSet;
use tiderace_connect::format::rejected;

use super::lookup::Lookup;
use crate::catalog::{Attribute, describe};
use crate::connection::{Connection, identifier, list};
use crate::fault::{Fault, PgResult, Stop};
use crate::message::Cell;
use crate::selection;
use crate::server::Server;
use crate::values::append;

/// A batch ends at this many bytes of input.
const BATCH_BYTES_MAX: usize = 8 << 20;
const ROWS: SplitId = SplitId(0);
/// A split without rows, which holds the watermark to the end: a table has no order.
const REST: SplitId = SplitId(1);

pub fn plan(spec: &TableSpec<'_>) -> Result<SourceRef> {
    let (server, table) = super::address(spec)?;
    super::jdbc::pass_over_sink_options(spec.options);
    Ok(Arc::new(JdbcSource { server, table, schema: spec.schema.clone(), keys: spec.options.selected_keys().cloned() }))
}

#[derive(Clone, Debug)]
pub struct JdbcSource {
    server: Server,
    table: String,
    pub schema: SchemaRef,
    keys: Option<Arc<KeySelection>>,
}

impl JdbcSource {
    /// A connection, the table's full name, and its columns.
    pub fn connect(&self) -> PgResult<(Connection, String, Vec<Attribute>)> {
        let never: Stop = Arc::new(|| false);
        let mut connection = Connection::open(&self.server, &never)?;
        let (table, attributes) = describe(&mut connection, &self.table, &self.schema)?;
        Ok((connection, table, attributes))
    }

    pub fn diagnose(&self, fault: Fault) -> Diagnostic {
        fault.diagnose(&self.server, Code::SourceUnavailable)
    }

    /// Adds a row, or returns its rejection.
    pub fn push(&self, fields: &mut FieldSet, attributes: &[Attribute], cells: &[Cell<'_>]) -> Option<Rejected> {
        let mut columns = fields.columns.iter_mut().enumerate();
        let Err(flaw) =
            columns.try_for_each(|(at, column)| append(column, cells.get(at).copied().flatten(), attributes[at].form))
        else {
            fields.end_row();
            return None;
        };

        fields.kill_from(fields.rows());
        let named = self.schema.fields().iter().zip(cells).map(|(field, cell)| (field.name().clone(), Value::from(*cell)));
        let raw = Value::from(named.collect::<Map<_, _>>()).to_string();
        Some(Rejected { position: None, ..rejected(*flaw, &self.table, 0, raw.as_bytes()) })
    }
}

impl PlannedSource for JdbcSource {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.is_bounded = true;
        capabilities.is_append_only = true;
        capabilities.supports_workers = true;
        capabilities.lookups = Some(self);
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(Scan { source: self.clone(), connection: None, attributes: Vec::new(), is_finished: init.core.0 != 0 }))
    }
}

impl LookupSource for JdbcSource {
    fn lookup(&self, key: &[usize]) -> Result<Option<LookupRef>> {
        Ok(Some(Arc::new(Lookup { source: self.clone(), key: key.to_vec() })))
    }
}

struct Scan {
    source: JdbcSource,
    connection: Option<Connection>,
    attributes: Vec<Attribute>,
    is_finished: bool,
}

impl Scan {
    fn read(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> PgResult<()> {
        let Some(connection) = &mut self.connection else {
            let (connection, table, attributes) = self.source.connect()?;
            let find = |name: &str| attributes.get(self.source.schema.index_of(name).ok()?);
            let condition = self.source.keys.as_ref().and_then(|keys| selection::condition(keys, find));
            let filter = condition.map(|condition| format!(" t WHERE {condition}")).unwrap_or_default();
            let select = format!("SELECT {} FROM {table}{filter}", list(attributes.iter().map(|of| identifier(&of.name))));
            self.attributes = attributes;
            out.extend([ROWS, REST].map(SourceEvent::SplitOpened));
            return self.connection.insert(connection).send_query(&select);
        };

        let mut fields = FieldSet::new(&self.source.schema)?;
        let mut rejected = Vec::new();
        let mut bytes = 0;
        while fields.rows() < rows_max && bytes < BATCH_BYTES_MAX && !self.is_finished {
            match connection.poll()? {
                Some(b'D') => rejected.extend(self.source.push(&mut fields, &self.attributes, &connection.cells()?)),
                Some(tag) => self.is_finished = tag == b'Z',
                None => break,
            }
            bytes += connection.body().0.len();
        }

        if fields.rows() > 0 {
            let rows = fields.finish()?;
            out.push(SourceEvent::Rows(SourceBatch { split: ROWS, weights: Weights::Ones(rows.num_rows()), rows, rejected }));
        }

        if self.is_finished {
            out.extend([ROWS, REST].map(SourceEvent::SplitFinished));
        }

        Ok(())
    }
}

impl SourceReader for Scan {
    fn poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        if !self.is_finished {
            self.read(rows_max, out).map_err(|fault| self.source.diagnose(fault))?;
        }
        Ok(if self.is_finished { SourcePoll::Finished } else { SourcePoll::More })
    }
}
