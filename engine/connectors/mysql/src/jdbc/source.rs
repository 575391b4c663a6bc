//! A table or view as a source: read once by one query, or looked up with one query for a batch of keys.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use serde_json::{Map, Value};
use tiderace_base::batch::Weights;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::ids::SplitId;
use tiderace_connect::connect::key_selection::KeySelection;
use tiderace_connect::connect::lookup::{ANSWER_BYTES_MAX, LookupClient, LookupRef, LookupTable};
use tiderace_connect::connect::{
    CoreInit, LookupSource, PlannedSource, Rejected, SourceBatch, SourceCapabilities, SourceEvent, SourcePoll, SourceReader,
    SourceRef, TableSpec, jdbc,
};
use tiderace_connect::connection::capture::ROWS;
use tiderace_connect::format::columns::FieldSet;
use tiderace_connect::format::rejected;

use super::selection;
use super::target::{declared_columns, refusal};
use super::url::{Address, TableName};
use super::values::{Printer, has_key, print_row, spelling};
use crate::client::{Attempt, Connection, Fault, identifier};
use crate::column::Column;
use crate::rows::{BATCH_BYTES_MAX, CELL_BYTES, Form, append};

/// A split without rows, which holds the watermark to the end: a table has no order.
const REST: SplitId = SplitId(1);
/// The errors for a literal that its column can't hold, such as an emoji in `latin1`.
const NO_VALUE: &[u64] = &[1267, 1270, 1271, 1292, 1525, 3854, 3988];

pub fn plan(spec: &TableSpec<'_>) -> Result<SourceRef> {
    let (address, name) = super::locate(spec)?;
    jdbc::pass_over_sink_options(spec.options);
    Ok(Arc::new(Table { address, name, schema: spec.schema.clone(), keys: spec.options.selected_keys().cloned() }))
}

#[derive(Clone, Debug)]
struct Table {
    address: Address,
    name: TableName,
    schema: SchemaRef,
    keys: Option<Arc<KeySelection>>,
}

impl Table {
    fn connect(&self) -> Attempt<Query> {
        let mut connection = Connection::open(&self.address.server, &Arc::default())?;
        let (columns, _) = declared_columns(&mut connection, &self.name, &self.schema)?;
        let form = |column: &Column| {
            let why = format!("has the column '{}' in the unsupported character set {}", column.name, column.charset);
            column.form().ok_or_else(|| refusal(&self.name, &why, "convert the column to utf8mb4, or don't read it"))
        };
        let forms = columns.iter().map(form).collect::<Attempt<_>>()?;
        let list = Vec::from_iter(columns.iter().map(Column::expression)).join(", ");
        let select = format!("SELECT {} FROM {}", if columns.is_empty() { "1" } else { &list }, self.name);
        let fields = FieldSet::new(&self.schema)?;
        Ok(Query { table: self.clone(), connection, columns, forms, select, fields, rejected: Vec::new() })
    }

    fn diagnose(&self, fault: Fault) -> Diagnostic {
        fault.diagnose(&self.address.server)
    }
}

impl PlannedSource for Table {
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
        Ok(Box::new(Scan { table: self.clone(), query: None, is_finished: init.core.0 != 0 }))
    }
}

impl LookupSource for Table {
    fn lookup(&self, key: &[usize]) -> Result<Option<LookupRef>> {
        // The server compares floating-point numbers after other conversions than the job.
        let is_exact = key.iter().all(|at| !self.schema.field(*at).data_type().is_floating());
        Ok(is_exact.then(|| Arc::new(Lookup { table: self.clone(), key: key.to_vec() }) as LookupRef))
    }
}

/// A connection, and the rows that it has read.
struct Query {
    table: Table,
    connection: Connection,
    columns: Vec<Column>,
    forms: Vec<Form>,
    select: String,
    fields: FieldSet,
    rejected: Vec<Rejected>,
}

impl Query {
    /// Adds the next row and returns its size; `None` at the end.
    fn read_row(&mut self) -> Attempt<Option<usize>> {
        let Some(row) = self.connection.next_row()? else { return Ok(None) };
        let mut cells = row;
        let zone = self.table.address.zone;
        let mut columns = self.fields.columns.iter_mut().zip(&self.forms);
        match columns.try_for_each(|(column, form)| append(column, cells.cell().flatten(), *form, zone)) {
            Ok(()) => self.fields.end_row(),
            Err(flaw) => {
                self.fields.kill_from(self.fields.rows());
                cells = row;
                let named =
                    |column: &Column| (column.name.clone(), Value::from(cells.cell().flatten().map(String::from_utf8_lossy)));
                let raw = Value::from(Map::from_iter(self.columns.iter().map(named))).to_string();
                self.rejected
                    .push(Rejected { position: None, ..rejected(*flaw, &self.table.name.to_string(), 0, raw.as_bytes()) });
            }
        }

        Ok(Some(row.0.len() + CELL_BYTES * self.forms.len()))
    }
}

struct Scan {
    table: Table,
    query: Option<Query>,
    is_finished: bool,
}

impl Scan {
    fn read(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Attempt<()> {
        let Some(query) = &mut self.query else {
            let query = self.query.insert(self.table.connect()?);
            out.extend([ROWS, REST].map(SourceEvent::SplitOpened));
            let zone = self.table.address.zone;
            let condition = self.table.keys.as_ref().and_then(|keys| selection::condition(keys, &query.columns, zone));
            let filter = condition.map(|condition| format!(" WHERE {condition}")).unwrap_or_default();
            return query.connection.begin_query(&format!("{}{filter}", query.select));
        };

        let mut bytes = 0;
        while query.fields.rows() < rows_max && bytes < BATCH_BYTES_MAX && !self.is_finished {
            match query.read_row()? {
                Some(size) => bytes += size,
                None => self.is_finished = true,
            }
        }

        if bytes > 0 {
            let rows = query.fields.finish()?;
            let rejected = std::mem::take(&mut query.rejected);
            out.push(SourceEvent::Rows(SourceBatch { split: ROWS, weights: Weights::Ones(rows.num_rows()), rows, rejected }));
        }

        if self.is_finished {
            self.query = None;
            out.extend([ROWS, REST].map(SourceEvent::SplitFinished));
        }

        Ok(())
    }
}

impl SourceReader for Scan {
    fn poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        if !self.is_finished {
            self.read(rows_max, out).map_err(|fault| self.table.diagnose(fault))?;
        }
        Ok(if self.is_finished { SourcePoll::Finished } else { SourcePoll::More })
    }
}

#[derive(Debug)]
struct Lookup {
    table: Table,
    key: Vec<usize>,
}

impl LookupTable for Lookup {
    fn connect(&self) -> Result<Box<dyn LookupClient>> {
        let connected = self.table.connect().and_then(|mut query| Ok((query.connection.statement_bytes_max()?, query)));
        let (statement_bytes_max, query) = connected.map_err(|fault| self.table.diagnose(fault))?;
        let name = |at: &usize| identifier(&query.columns[*at].name);
        let is_text = |at: usize| self.table.schema.field(at).data_type().is_string() && query.forms[at] != Form::Bytes;
        let spelled = self.key.iter().map(|at| if is_text(*at) { spelling(&query.columns[*at]) } else { name(at) }).collect();
        let names = self.key.iter().map(name).collect();
        Ok(Box::new(Client { query, key: self.key.clone(), names, spelled, statement_bytes_max }))
    }
}

struct Client {
    query: Query,
    key: Vec<usize>,
    /// See [`has_key`].
    names: Vec<String>,
    spelled: Vec<String>,
    statement_bytes_max: usize,
}

impl Client {
    fn fetch(&mut self, keys: &[String], bytes: &mut usize) -> Attempt<()> {
        let select =
            format!("{} WHERE {}", self.query.select, has_key(&self.names, &self.spelled, keys.iter().map(String::as_str)));
        let mut halves = keys.chunks(keys.len().div_ceil(2)).filter(|half| half.len() < keys.len());
        if select.len() > self.statement_bytes_max && keys.len() > 1 {
            return halves.try_for_each(|half| self.fetch(half, bytes));
        }

        match self.query.connection.begin_query(&select) {
            // No row has that key; bisection finds it.
            Err(fault) if fault.has_number(NO_VALUE) => return halves.try_for_each(|half| self.fetch(half, bytes)),
            other => other?,
        }

        while let Some(size) = self.query.read_row()? {
            *bytes += size;
            if *bytes > ANSWER_BYTES_MAX {
                let message =
                    format!("a lookup in {} returned more than {} MiB of rows", self.query.table.name, ANSWER_BYTES_MAX >> 20);
                let hint = "join on more selective columns; the changed job may lose its state";
                return Err(Diagnostic::new(Code::MemoryExceeded, message).hint(hint).into());
            }
        }

        Ok(())
    }
}

impl LookupClient for Client {
    fn find(&mut self, keys: &RecordBatch) -> Result<RecordBatch> {
        let Query { table, columns, .. } = &self.query;
        let printer = |(index, at): (usize, &usize)| Printer::of(keys, index, &columns[*at], table.address.zone, false);
        let printers = self.key.iter().enumerate().map(printer).collect::<Result<Vec<_>>>()?;
        let mut printed = vec![String::new(); keys.num_rows()];
        for (row, key) in printed.iter_mut().enumerate() {
            print_row(&printers, row, key)?;
        }
        self.fetch(&printed, &mut 0).map_err(|fault| self.query.table.diagnose(fault))?;
        self.query.fields.finish()
    }

    fn take_rejected(&mut self) -> Vec<Rejected> {
        std::mem::take(&mut self.query.rejected)
    }
}
