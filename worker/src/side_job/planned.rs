//! A job's plan with the declarations of its tables, from which other sources can be made.

use std::sync::{Arc, Mutex};

use arrow::datatypes::SchemaRef;
use tiderace_engine::connect::memory::MemoryOutput;
use tiderace_engine::connect::{Connector, Options, SinkRef, SourceRef, TableSpec};
use tiderace_engine::error::{Diagnostic, Diagnostics, Result};
use tiderace_engine::plan::{JobPlan, Planner, Program};
use tiderace_engine::sync::lock;

/// A table as its connector gets it.
#[derive(Clone, Debug)]
pub(crate) struct Declaration {
    pub name: String,
    pub options: Options,
    pub schema: SchemaRef,
    pub physical: SchemaRef,
    pub metadata: Vec<(usize, String)>,
    pub primary_key: Vec<usize>,
    pub partitioned_by: Vec<usize>,
}

impl Declaration {
    fn of(table: &TableSpec<'_>) -> Self {
        Self {
            name: table.name.to_owned(),
            options: table.options.clone(),
            schema: table.schema.clone(),
            physical: table.physical.clone(),
            metadata: table.metadata.clone(),
            primary_key: table.primary_key.clone(),
            partitioned_by: table.partitioned_by.clone(),
        }
    }

    pub fn connector(&self) -> Result<&Connector> {
        self.options.connectors().require(self.options.required("connector")?)
    }

    pub fn connector_name(&self) -> &'static str {
        self.connector().map_or("", |connector| connector.spec().name)
    }

    pub fn into_source(self) -> Result<SourceRef> {
        let make = self.connector()?.spec().source.ok_or_else(|| Diagnostic::internal("the connector has no source"))?;
        let Self { name, options, schema, physical, metadata, primary_key, partitioned_by } = self;
        make(&TableSpec { name: &name, schema, physical, metadata, primary_key, partitioned_by, options: &options })
    }
}

/// Takes note of the tables, and leaves them to their connectors.
#[derive(Debug, Default)]
struct Recorder {
    sources: Mutex<Vec<Declaration>>,
    sinks: Mutex<Vec<Declaration>>,
}

impl Program for Recorder {
    fn source(&self, table: &TableSpec<'_>) -> Result<Option<SourceRef>> {
        lock(&self.sources).push(Declaration::of(table));
        Ok(None)
    }

    fn sink(&self, table: &TableSpec<'_>) -> Result<Option<SinkRef>> {
        lock(&self.sinks).push(Declaration::of(table));
        Ok(None)
    }

    fn result(&self, _name: &str, _schema: &SchemaRef) -> SinkRef {
        MemoryOutput::default().sink()
    }
}

/// The job's own plan. Nothing in it is open.
pub(crate) struct Planned {
    pub plan: JobPlan,
    sources: Vec<Declaration>,
    sinks: Vec<Declaration>,
}

impl Planned {
    pub fn new(planner: &Planner, sql: &str) -> Result<Self, Diagnostics> {
        Self::by(planner, |planner| planner.plan(sql))
    }

    /// `plan` must plan only one job.
    pub fn by(planner: &Planner, plan: impl FnOnce(&Planner) -> Result<JobPlan, Diagnostics>) -> Result<Self, Diagnostics> {
        let recorder = Arc::new(Recorder::default());
        let plan = plan(&planner.clone().program(recorder.clone()))?;
        let take = |list| std::mem::take(&mut *lock(list));
        Ok(Self { plan, sources: take(&recorder.sources), sinks: take(&recorder.sinks) })
    }

    /// `None` for rows that the SQL itself holds. An `EXPLAIN` may have declared the table with other columns.
    pub fn source(&self, name: &str, source: &SourceRef) -> Option<&Declaration> {
        let schema = source.planned().schema();
        let is_it = |table: &&Declaration| table.name == name && schema.fields().starts_with(table.schema.fields());
        self.sources.iter().rev().find(is_it).or_else(|| self.sources.iter().rev().find(|table| table.name == name))
    }

    pub fn sink(&self, name: &str) -> Option<&Declaration> {
        self.sinks.iter().rev().find(|table| table.name == name)
    }
}
