//! Batch queries over the current contents of files and tables. DataFusion executes them with the same semantics as a job.
//!
//! ```text
//! SELECT … FROM 'a.csv' ─ relations: 'a.csv' ─ infer ─▶ CREATE TABLE ─▶ Table: our connector's rows, as a stream
//!                                                                         │
//!                       ─ state: the rules of a job's expressions ─▶ DataFusion's plan ─▶ Answer, batch by batch
//! ```
//! Everything runs on the thread that consumes the result, except the connectors' readers, which have their own threads. Rows
//! therefore keep their file order, and a query returns the same result each time.

pub(crate) mod answer;
pub(crate) mod exact_deviation;
pub(crate) mod exact_sum;
pub(crate) mod files;
pub(crate) mod functions;
pub(crate) mod merge;
pub(crate) mod overloads;
pub(crate) mod parameters;
pub(crate) mod reading;
pub(crate) mod relations;
pub(crate) mod scopes;
pub(crate) mod select_list;
pub(crate) mod served;
pub(crate) mod shadowing;
pub(crate) mod state;
pub(crate) mod stored;
pub(crate) mod summary;
pub(crate) mod table;
#[cfg(test)]
mod tests;
mod user_functions;
pub(crate) mod view_query;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::execution::memory_pool::FairSpillPool;
use datafusion::execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use sqlparser::ast::Query;

use self::answer::Answer;
use self::reading::Reading;
use crate::bind::user_functions::registry::UserFunctions;
use crate::catalog::Catalog;
use crate::connect::Connectors;
use crate::error::{Code, Diagnostic, Diagnostics, Result, Span};
use crate::normalize;
use crate::normalize::functions::synonyms;
use crate::parse::ast::{CreateView, DropKind, DropObject, Emit, Set, Show, Statement, StatementKind, ViewKind};
use crate::parse::script;
use crate::qualify::namespaces::Namespaces;
use crate::settings::assignments::Assignments;
use crate::settings::functions::Semantics;
use crate::settings::version::{self, PlanVersion};
use crate::settings::{Settings, s3};

/// Options for batch queries.
#[derive(Clone, Debug)]
pub struct BatchOptions {
    /// How many threads read files.
    pub cores: usize,
    /// The bound on what sorts, groups and joins hold in memory. Sorts and groups spill to disk beyond it; joins fail.
    pub memory_bytes: usize,
    /// What `~` stands for.
    pub home: Option<PathBuf>,
    /// The path from which standard input is read, or `None` if it can't be queried.
    pub stdin: Option<PathBuf>,
    /// Settings, as given to `SET`.
    pub config: BTreeMap<String, String>,
}

/// A session that holds definitions and runs batch queries over them and over files.
#[derive(Debug)]
pub struct BatchSession {
    options: BatchOptions,
    settings: Settings,
    assignments: Assignments,
    s3_settings: BTreeMap<String, String>,
    /// The value of `plan.version`.
    version: PlanVersion,
    connectors: Connectors,
    namespaces: Namespaces,
    catalog: Catalog,
    functions: UserFunctions,
    /// The queries of views, by name.
    views: BTreeMap<String, Box<Query>>,
    /// The tables of `CREATE TABLE … AS`, by name. The catalog has them as views.
    stored: BTreeMap<String, Arc<dyn TableProvider>>,
    notes: Vec<String>,
    /// Files whose schema is inferred from a full scan, because the initial sample was not enough.
    whole_files: BTreeSet<String>,
    environment: Arc<RuntimeEnv>,
}

/// A parsed statement of a session.
#[doc(hidden)]
#[derive(Debug)]
pub struct BatchStatement(pub(crate) Statement);

impl BatchStatement {
    /// From its first to its last word.
    #[must_use]
    pub fn span(&self) -> Span {
        self.0.span
    }
}

/// The result of a statement.
pub enum Reply {
    /// Rows.
    Rows(Box<Answer>),
    /// Lines of text, with column names if they are tabular.
    Text(String, &'static [&'static str]),
    /// Nothing: something was defined or set.
    Done,
}

impl BatchSession {
    /// Creates an empty session.
    pub fn new(options: BatchOptions) -> Result<Self, Diagnostics> {
        let settings = Settings::from_config(&options.config).map_err(Diagnostics)?;
        check_semantics(Semantics::configured(&options.config))?;

        let pool = Arc::new(FairSpillPool::new(options.memory_bytes));
        let environment = RuntimeEnvBuilder::new().with_memory_pool(pool).build_arc().map_err(|error| {
            Diagnostics::from(Diagnostic::new(Code::Internal, format!("cannot start the query session: {error}")))
        })?;

        Ok(Self {
            version: version::configured(&options.config).unwrap_or(PlanVersion::NEWEST),
            s3_settings: s3::configured(&options.config),
            options,
            settings,
            assignments: Assignments::default(),
            connectors: Connectors::default(),
            namespaces: Namespaces::for_batch(),
            catalog: Catalog::default(),
            functions: UserFunctions::default(),
            views: BTreeMap::new(),
            stored: BTreeMap::new(),
            notes: Vec::new(),
            whole_files: BTreeSet::new(),
            environment,
        })
    }

    /// Sets the connectors. Queries can read the built-in ones and those that describe their tables.
    #[must_use]
    pub fn with_connectors(self, connectors: Connectors) -> Self {
        Self { connectors, ..self }
    }

    /// The stack size that deeply nested statements need. Only the used part takes memory.
    pub const STACK_BYTES: usize = 512 << 20;

    /// Parses `text` into statements, whose expressions may be nested as deeply as in a job. They must be parsed, run and dropped on
    /// a thread with [`STACK_BYTES`](Self::STACK_BYTES).
    #[doc(hidden)]
    pub fn statements(&self, text: &str) -> Result<Vec<BatchStatement>, Diagnostics> {
        let script = normalize::parse_batch(text, script::NESTING_MAX)?;
        Ok(script.statements.into_iter().map(BatchStatement).collect())
    }

    /// Tables and views, by name.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.catalog.tables().map(|table| table.name.as_str()).chain(self.catalog.views().map(|view| view.name.as_str()))
    }

    /// The functions that batch queries have in addition to those of jobs.
    pub fn function_names() -> impl Iterator<Item = &'static str> {
        synonyms::NAMES.split_whitespace()
    }

    /// Takes the notes of the last statement that read files without returning an [`Answer`].
    pub fn take_notes(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notes)
    }

    /// Drops the queries and rows of a name that was just redefined, and of names that the catalog no longer has.
    fn forget(&mut self, replaced: &str) {
        let is_kept = |name: &String| name != replaced && self.catalog.views().any(|view| view.name == *name);
        self.views.retain(|name, _| is_kept(name));
        self.stored.retain(|name, _| is_kept(name));
    }

    /// The column names of all tables and views.
    pub fn column_names(&self) -> impl Iterator<Item = &str> {
        let tables = self.catalog.tables().flat_map(|table| table.columns.iter().map(|column| column.field.name().as_str()));
        tables.chain(self.catalog.views().flat_map(|view| view.schema.fields().iter().map(|field| field.name().as_str())))
    }

    /// Executes a statement. `reading` reports progress and allows cancellation.
    #[doc(hidden)]
    pub fn run(&mut self, statement: &BatchStatement, reading: &Arc<Reading>) -> Result<Reply> {
        let declarations = self.namespaces.declarations.clone();
        let Some(mut statement) = self.namespaces.resolve(statement.0.clone(), &self.connectors)? else { return Ok(Reply::Done) };
        match &mut statement.kind {
            StatementKind::CreateTable(create) => create.options.set_connectors(&self.connectors),
            StatementKind::DefineFunction(_) => normalize::numbers::write_out_numbers(&mut statement),
            _ => {}
        }

        let answer = self.statement(&statement, reading);
        answer.map_err(|error| {
            self.namespaces.declarations = declarations;
            let place = error.span.unwrap_or(statement.span);
            error.at(place)
        })
    }

    fn set(&mut self, set: &Set) -> Result<()> {
        check_semantics(Semantics::default().after(&set.key, &set.value))?;
        self.settings.set(&set.key, &set.value, Some(set.key_span))?;
        crate::connect::s3::add_setting(&mut self.s3_settings, &set.key, &set.value)?;
        if set.key.eq_ignore_ascii_case(version::SETTING) {
            self.version = PlanVersion::parse(&set.value).unwrap_or(self.version);
        }
        Ok(())
    }

    fn statement(&mut self, statement: &Statement, reading: &Arc<Reading>) -> Result<Reply> {
        let job = |what: &str| {
            Diagnostic::new(Code::Unsupported, format!("{what} is only supported in jobs"))
                .hint("save it to a file and run: tiderace run job.sql")
        };

        Ok(match &statement.kind {
            StatementKind::Query(query) => {
                if query.emit != Emit::default() {
                    return Err(Diagnostic::new(Code::EmitMisplaced, "EMIT is not supported in a batch query")
                        .hint("remove EMIT: a batch query reads the current contents of its files"));
                }
                Reply::Rows(Box::new(self.run_query(&query.query, statement.span, reading)?))
            }
            StatementKind::CreateTable(create) => {
                if let Some(def) = Catalog::default().create_table(create)? {
                    table::check(def, self.settings.lengths)?;
                }
                if let Some(name) = self.catalog.create_table(create)?.map(|table| table.name.clone()) {
                    self.forget(&name);
                }
                Reply::Done
            }
            StatementKind::CreateTableAs(create) => {
                self.store(create, reading)?;
                Reply::Done
            }
            StatementKind::CreateView(create) if create.kind == ViewKind::View => {
                self.create_view(create, statement.span, reading)?;
                Reply::Done
            }
            StatementKind::CreateView(_) => return Err(job("a stream or materialized view")),
            StatementKind::CreateSink(_) => return Err(job("CREATE SINK")),
            StatementKind::Insert(_) | StatementKind::StatementSet(_) => {
                return Err(job("INSERT INTO").hint(
                    "to write a result to a file, use tiderace query -o FILE; to write to a table, use tiderace run job.sql",
                ));
            }
            StatementKind::Explain(_) => {
                return Err(
                    Diagnostic::new(Code::Unsupported, "EXPLAIN is only supported in jobs").hint("run: tiderace explain job.sql")
                );
            }
            StatementKind::CreateFunction(_) => return Err(job("CREATE FUNCTION … AS 'class'")),
            StatementKind::DefineFunction(function) => {
                self.define(function)?;
                Reply::Done
            }
            StatementKind::Set(set) => {
                self.set(set)?;
                self.assignments.add(set);
                Reply::Done
            }
            StatementKind::Reset(key) => {
                self.reset(key.as_ref())?;
                Reply::Done
            }
            StatementKind::Drop(drop) if drop.kind == DropKind::Function => {
                self.functions.remove(drop)?;
                Reply::Done
            }
            StatementKind::Drop(drop) => {
                self.drop_relation(drop)?;
                Reply::Done
            }
            StatementKind::Show(Show::Tables) => Reply::Text(self.names().collect::<Vec<_>>().join("\n"), &[]),
            StatementKind::Show(Show::Views) => {
                Reply::Text(self.views.keys().map(String::as_str).collect::<Vec<_>>().join("\n"), &[])
            }
            StatementKind::Show(Show::Functions) => Reply::Text(self.functions.show_all(), &[]),
            StatementKind::ShowUserFunctions => Reply::Text(self.functions.show_own(), &[]),
            StatementKind::CreateTableLike(..) | StatementKind::CreateIndex(_) | StatementKind::Catalog(_) => {
                return Err(Diagnostic::internal("a statement has not been qualified"));
            }
            StatementKind::Show(show) => Reply::Text(self.catalog.show(show)?, &[]),
            StatementKind::Describe(name) => {
                let columns: &'static [&'static str] = &["column", "type", "notes"];
                match self.catalog.key(name)? {
                    Some(_) => Reply::Text(self.catalog.describe(name)?, columns),
                    None => Reply::Text(self.describe_file(name)?, columns),
                }
            }
        })
    }

    fn create_view(&mut self, create: &CreateView, span: Span, reading: &Arc<Reading>) -> Result<()> {
        let query = create.query.query.clone();
        if !create.columns.is_empty() {
            return Err(Diagnostic::new(Code::Unsupported, "a column list after a view's name is only supported in jobs")
                .hint("name them in the query: SELECT a AS b"));
        }

        if let Some(old) = self.catalog.key(&create.name)?
            && relations::reads(&query, &old, &self.views)
        {
            let message = format!("cannot replace `{old}`: the new query reads it");
            return Err(Diagnostic::new(Code::StillInUse, message).hint("give the new view another name"));
        }

        let schema = self.columns(&query, span, reading, true)?;
        if let Some(name) = self.catalog.create_view(create, schema)? {
            self.forget(&name);
            self.views.insert(name, query);
        }

        Ok(())
    }

    fn reset(&mut self, key: Option<&Set>) -> Result<()> {
        let remaining = self.assignments.reset(key)?;
        self.settings = Settings::from_config(&self.options.config).map_err(|mut errors| errors.remove(0))?;
        self.s3_settings = s3::configured(&self.options.config);
        self.version = version::configured(&self.options.config).unwrap_or(PlanVersion::NEWEST);
        for set in &remaining {
            self.set(set)?;
        }
        Ok(())
    }

    fn drop_relation(&mut self, drop: &DropObject) -> Result<()> {
        let mut drop = drop.clone();
        if matches!(drop.kind, DropKind::Table(_))
            && self.catalog.key(&drop.name)?.is_some_and(|name| self.stored.contains_key(&name))
        {
            drop.kind = DropKind::View(ViewKind::View);
        }

        if let Some(name) = self.catalog.drop(&drop)? {
            self.forget(&name);
        }
        Ok(())
    }
}

fn check_semantics(semantics: Semantics) -> Result<()> {
    match semantics {
        Semantics::Postgresql => Ok(()),
        Semantics::Flink => Err(Diagnostic::new(Code::Unsupported, "'sql.functions' = 'flink' is only supported in jobs")
            .hint("save the statements to a file and run: tiderace run job.sql")),
    }
}
