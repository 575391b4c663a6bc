//! The job under test, planned unchanged even though its connectors' prerequisites are missing.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::RecordBatch;
use arrow::datatypes::{Field, Schema, SchemaRef};
use tiderace_engine::catalog::ColumnSource;
use tiderace_engine::connect::memory::GivenRows;
use tiderace_engine::connect::{KnownInput, Options, Secrets, SourceRef, filesystem};
use tiderace_engine::error::{Code, Diagnostic, Diagnostics, Span};
use tiderace_engine::functions::with_interval_texts;
use tiderace_engine::plan::{JobPlan, JobTable};
use tiderace_engine::runtime::graph::{NodeSpec, Role};
use tiderace_engine::sql;
use tiderace_node::job::planning::{self, Given};
use tiderace_node::job_file::JobFile;

use super::stand_in::StandIn;
use crate::job::connectors;
use crate::output::report::Located;

/// The placeholder for variables that only a connector needs. It is valid as a path, a number or a name.
const UNNEEDED: &str = "1";

/// A planned job.
pub(super) struct TestedJob {
    pub file: JobFile,
    pub plan: JobPlan,
    /// The tables that it reads, as sources or in lookup joins, and whether each is append-only.
    read: BTreeMap<String, bool>,
    given: Given,
    cores: usize,
}

/// A table that a case can give rows to.
pub(super) struct Input<'j> {
    pub table: &'j JobTable,
    pub is_append_only: bool,
    /// Only lookup joins read it.
    pub is_lookup: bool,
}

/// The rows that a case gives to each table, in order.
pub(super) type TableRows = BTreeMap<String, Vec<GivenRows>>;

/// Why a job or a test file can't be used, with source locations to quote.
pub(super) struct Refusal {
    pub located: Vec<Located>,
    pub diagnostics: Diagnostics,
}

impl TestedJob {
    /// Reads and plans the job at `path`. Its secrets are not needed, nor variables in the options of its tables.
    pub fn read(
        path: &Path,
        variables: BTreeMap<String, String>,
        settings: BTreeMap<String, String>,
        cores: usize,
    ) -> Result<Self, Refusal> {
        let file = JobFile::read(path).map_err(|unusable| Refusal {
            located: Located::in_file(&unusable.diagnostics, &unusable.source),
            diagnostics: unusable.diagnostics,
        })?;
        let unneeded = Unneeded::in_sql(&file.sql, &variables);
        let mut given = Given {
            connectors: connectors::all(),
            variables,
            settings,
            secrets: Secrets::named(unneeded.secrets.iter().cloned()),
        };
        given.variables.extend(unneeded.variables.iter().map(|(name, _)| (name.clone(), UNNEEDED.to_owned())));

        let read = Arc::new(Mutex::new(BTreeMap::new()));
        let recorded = read.clone();
        let record = move |table: &str, real: SourceRef| -> SourceRef {
            recorded.lock().unwrap_or_else(PoisonError::into_inner).insert(table.to_owned(), real.capabilities().is_append_only);
            Arc::new(StandIn { real, given: Vec::new() })
        };
        match planning::plan_with_sources(&file, &given, cores, record) {
            Ok(plan) => {
                let read = read.lock().unwrap_or_else(PoisonError::into_inner).clone();
                Ok(Self { file, plan, read, given, cores })
            }
            Err(errors) => {
                let errors = Diagnostics(errors.0.into_iter().map(|error| unneeded.explain(error)).collect());
                Err(Refusal { located: Located::in_sql(&errors, &file), diagnostics: errors })
            }
        }
    }

    /// A fresh plan for a case, whose lookup joins read `rows`.
    pub fn plan_for(&self, rows: &TableRows) -> Result<JobPlan, Diagnostics> {
        let rows = rows.clone();
        let lookups: Vec<_> = self.inputs().filter(|input| input.is_lookup).map(|input| input.table.name.clone()).collect();
        let replace = move |table: &str, real: SourceRef| -> SourceRef {
            // Without given rows, a local lookup file is read as it is. Only existing files have a size.
            let is_local_file =
                || !filesystem::is_on_s3(&*real) && real.capabilities().known_input.and_then(KnownInput::bytes_hint).is_some();
            if !rows.contains_key(table) && lookups.iter().any(|name| name == table) && is_local_file() {
                return real;
            }
            Arc::new(StandIn { real, given: rows.get(table).cloned().unwrap_or_default() })
        };
        planning::plan_with_sources(&self.file, &self.given, self.cores, replace)
    }

    /// The tables that the job reads.
    pub fn inputs(&self) -> impl Iterator<Item = Input<'_>> {
        self.plan.tables.iter().filter_map(|table| {
            let is_lookup = !self.plan.graph.sources().any(|(name, _)| name == table.name);
            Some(Input { table, is_append_only: *self.read.get(&table.name)?, is_lookup })
        })
    }

    /// The outputs that can be checked, with their schemas: sinks, bare queries as `result1`, materialized views.
    pub fn outputs(&self) -> BTreeMap<String, SchemaRef> {
        let nodes = &self.plan.graph.nodes;
        let sinks = nodes.iter().filter(|node| matches!(node.role, Role::Sink(_)));
        let mut outputs: BTreeMap<_, _> = sinks.map(|node| (sink_name(nodes, node).to_owned(), shown(&node.schema))).collect();
        outputs.extend(self.plan.views.iter().map(|(name, view)| (name.clone(), shown(view.schema()))));
        outputs
    }
}

/// The sink's name: its node's name, or the part before `#` if several statements write to it.
pub(super) fn sink_name<'n>(nodes: &'n [NodeSpec], node: &'n NodeSpec) -> &'n str {
    let first = node.name.strip_suffix(&format!("#{}", node.id));
    first.filter(|first| nodes.iter().any(|other| other.name == *first)).unwrap_or(&node.name)
}

/// The schema used for comparison: all columns are nullable, and intervals are strings.
fn shown(schema: &SchemaRef) -> SchemaRef {
    let nullable: Vec<Field> = schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true)).collect();
    let schema = Arc::new(Schema::new(nullable));
    with_interval_texts(&RecordBatch::new_empty(schema.clone())).map_or(schema, |rows| rows.schema())
}

/// The columns of a table that rows can give, and the names of those that are computed.
pub(super) fn given_columns(table: &JobTable) -> (SchemaRef, Vec<String>) {
    let columns = table.schema.fields().iter().zip(&table.sources);
    let (computed, given): (Vec<_>, Vec<_>) = columns.partition(|(_, source)| matches!(source, ColumnSource::Computed(_)));
    let given: Vec<_> = given.into_iter().map(|(field, _)| field.clone()).collect();
    (Arc::new(Schema::new(given)), computed.into_iter().map(|(field, _)| field.name().clone()).collect())
}

/// References in a job's text that a test doesn't have to supply.
#[derive(Default)]
struct Unneeded {
    /// Variables in options of tables, catalogs and hints.
    variables: Vec<(String, Span)>,
    secrets: Vec<String>,
}

impl Unneeded {
    fn in_sql(text: &str, variables: &BTreeMap<String, String>) -> Self {
        let unbound = |error: &Diagnostic| {
            let span = error.span.filter(|_| error.code == Code::UnboundVariable)?;
            let name = text.get(span.start..span.end)?.strip_prefix("${")?.strip_suffix('}')?;
            Some((name.to_owned(), span))
        };

        let unbound: Vec<_> = sql::parse_partial(text, variables).errors.iter().filter_map(unbound).collect();
        let mut all = variables.clone();
        all.extend(unbound.iter().map(|(name, _)| (name.clone(), UNNEEDED.to_owned())));
        let of_statements = sql::statement_options(text, &all);
        let hints = sql::options_hints(text);
        let options: Vec<&Options> = of_statements.iter().chain(&hints).collect();
        let spans: Vec<Span> =
            options.iter().flat_map(|options| options.iter().filter_map(move |(key, _)| options.span(key))).collect();
        let is_in_option = |span: &Span| spans.iter().any(|option| option.start <= span.start && span.end <= option.end);

        // A variable that also appears elsewhere affects the query.
        let elsewhere: Vec<String> =
            unbound.iter().filter(|(_, span)| !is_in_option(span)).map(|(name, _)| name.clone()).collect();
        let secrets = options.iter().flat_map(|options| options.iter().filter_map(move |(key, _)| options.secret_name(key)));

        Self {
            secrets: secrets.map(str::to_owned).collect(),
            variables: unbound.into_iter().filter(|(name, _)| !elsewhere.contains(name)).collect(),
        }
    }

    /// Adds an explanation to an error caused by a placeholder value.
    fn explain(&self, error: Diagnostic) -> Diagnostic {
        let meets = |span: &Span| error.span.is_some_and(|own| own.start < span.end && span.start < own.end);
        match self.variables.iter().find(|(_, span)| meets(span)) {
            Some((name, span)) if error.code != Code::UnboundVariable => {
                let message = format!("the variable ${{{name}}} has no value, but the plan depends on it");
                Diagnostic::new(Code::UnboundVariable, message)
                    .at(*span)
                    .hint(format!("set it under `variables` in the test file, or with -D {name}=VALUE"))
            }
            _ => error,
        }
    }
}
