//! Resolves the relations in FROM: quoted files, folders and globs, tables and views.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::catalog::TableProvider;
use datafusion::common::DataFusionError;
use datafusion::common::tree_node::Transformed;
use datafusion::datasource::empty::EmptyTable;
use datafusion::execution::FunctionRegistry;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::{ExecutionPlan, execute_stream};
use datafusion::prelude::SessionContext;
use sqlparser::ast::{
    BinaryOperator, Expr, FunctionArg, FunctionArgExpr, Ident, ObjectName, ObjectNamePart, Query, SetExpr, TableAlias,
    TableAliasColumnDef, TableFactor, TableFunctionArgs, TableWithJoins, UnaryOperator, Value,
};

use super::answer::{Answer, to_diagnostic};
use super::reading::Reading;
use super::relations::{self, alias, aliased, derived, query_of};
use super::state::{logical, rewrite_functions, runtime, session_state};
use super::table::{Found, Table, check_options};
use super::{BatchSession, scopes, select_list, summary};
use crate::bind::names::field_names::name_expressions;
use crate::catalog::{Catalog, ColumnSource, TableDef};
use crate::connect::{Options, s3};
use crate::diagnostics::diagnose;
use crate::diagnostics::written_names::as_written;
use crate::error::{Code, Diagnostic, Result, Span};
use crate::infer::{self, Given, literal, quoted};
use crate::normalize::{self, numbers, size};
use crate::parse::ast::StatementKind;
use crate::parse::statement::query;
use crate::parse::table_mark::TableMark;
use crate::parse::types::{is_uuid, sql_name, time_digits};
use crate::parse::{keyword, names, options_hint, shorthand, tokens};
use crate::stream::join::partial_functions::explain_batch_keys;
use crate::tree::Walk;

/// The maximum nesting depth of views.
const VIEWS_DEEP_MAX: usize = 64;

/// CREATE VIEW doesn't expand a view with more steps than this; it uses the columns that the view had when it was created.
const EXPANDED_STEPS_MAX: usize = 64;
/// The maximum number of paths in `read_csv([…])`: each has its own reader threads.
const LISTED_MAX: usize = 100;

/// The tables of one query, under internal names.
struct Read<'s> {
    session: &'s BatchSession,
    reading: &'s Arc<Reading>,
    tables: Vec<(String, Arc<dyn TableProvider>)>,
    notes: Vec<String>,
    depth: usize,
    /// The views that only their columns stand in for.
    unexpanded: BTreeSet<String>,
    /// Whether the query, and the views being resolved, select `*`.
    selects_all: bool,
}

impl BatchSession {
    /// Starts a query and computes its first rows.
    pub(crate) fn run_query(&mut self, query: &Query, span: Span, reading: &Arc<Reading>) -> Result<Answer> {
        self.with_retries(query, span, reading, |mut answer| answer.begin().map(|()| answer))
    }

    /// Passes a query's answer to `consume`, and starts again if that fails because a file's sample was too small.
    pub(crate) fn with_retries<T>(
        &mut self,
        query: &Query,
        span: Span,
        reading: &Arc<Reading>,
        consume: impl Fn(Answer) -> Result<T>,
    ) -> Result<T> {
        let mut notes = Vec::new();
        loop {
            let error = match consume(self.start(query, span, reading, notes.clone())?) {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };

            // No row has been returned yet, so infer the schema again from the whole file.
            match reading.take_misjudged() {
                Some(path) if self.whole_files.insert(path.clone()) => {
                    notes.push(format!(
                        "the sample of '{path}' did not match its later rows, so its column types were inferred from the whole file"
                    ));
                }
                _ => return Err(error),
            }
        }
    }

    fn start(&self, query: &Query, span: Span, reading: &Arc<Reading>, notes: Vec<String>) -> Result<Answer> {
        let (runtime, context, prepared, found) = self.prepare(query, span, reading, false)?;
        let plan = logical(&runtime, &context, self.settings.zone, prepared);
        let plan = plan.map_err(|error| reading.explained(as_written(diagnose(&error, span), || query.to_string()), &found))?;
        let mut key_hint = None;
        let stream = runtime.block_on(async {
            let plan = super::state::optimized(&context, self.settings.zone, plan)?;
            key_hint = explain_batch_keys(&plan);
            let plan = interruptible(super::state::physical(&context, &plan).await?)?;
            execute_stream(plan, context.task_ctx())
        });

        let stream = stream.map_err(|error| to_diagnostic(&error, self.options.memory_bytes))?;
        let notes = notes.into_iter().chain(found).collect();
        Ok(Answer::new(stream, runtime, self.settings.zone, self.options.memory_bytes, reading, notes, key_hint))
    }

    /// The columns of a query's answer.
    pub(crate) fn schema(&self, query: &Query, span: Span, reading: &Arc<Reading>) -> Result<SchemaRef> {
        self.columns(query, span, reading, false)
    }

    /// Like `schema`. With `is_of_view`, large views that the query reads are not expanded.
    pub(crate) fn columns(&self, query: &Query, span: Span, reading: &Arc<Reading>, is_of_view: bool) -> Result<SchemaRef> {
        let (runtime, context, query, _) = self.prepare(query, span, reading, is_of_view)?;
        let plan = logical(&runtime, &context, self.settings.zone, query);
        let plan = plan.map_err(|error| diagnose(&error, span))?;
        Ok(Arc::new(plan.schema().as_arrow().clone()))
    }

    /// The steps of a query with its views. Records those of each view in `views`.
    fn steps(&self, query: &Query, views: &mut BTreeMap<String, usize>, depth: usize) -> Result<usize> {
        size::steps(query, &mut |name| {
            let name = self.catalog.key(&ObjectName::from(vec![name.clone()])).ok().flatten();
            let Some((name, view)) = name.and_then(|name| self.views.get_key_value(&name)) else { return Ok(0) };
            if let Some(steps) = views.get(name) {
                return Ok(*steps);
            }
            if depth >= VIEWS_DEEP_MAX {
                return Err(too_deep());
            }

            let steps = self.steps(view, views, depth + 1)?;
            views.insert(name.clone(), steps);
            Ok(steps)
        })
    }

    fn prepare(
        &self,
        query: &Query,
        span: Span,
        reading: &Arc<Reading>,
        is_of_view: bool,
    ) -> Result<(tokio::runtime::Runtime, SessionContext, Query, Vec<String>)> {
        let mut views = BTreeMap::new();
        self.steps(query, &mut views, 0)?;

        let large = views.into_iter().filter(|(_, steps)| is_of_view && *steps > EXPANDED_STEPS_MAX);
        let unexpanded = large.map(|(name, _)| name).collect();
        let mut query = query.clone();
        select_list::order_by_all(&mut query, |query| {
            let schema = self.schema(query, place_of(query), &Arc::default())?;
            Ok(schema.fields().iter().map(|field| field.name().clone()).collect())
        })?;

        let mut read =
            Read { session: self, reading, tables: Vec::new(), notes: Vec::new(), depth: 0, unexpanded, selects_all: true };
        read.resolve(&mut query)?;
        numbers::write_out_numbers_of(&mut query);
        name_expressions(&mut query);

        let internal = |error| Diagnostic::new(Code::Internal, format!("cannot prepare the query: {error}"));
        let state = session_state(Some(self.environment.clone()), self.settings.zone, self.version).map_err(internal)?;
        let context = SessionContext::new_with_state(state);
        for function in self.functions.declared() {
            context.register_udf(function.as_ref().clone());
        }

        for (name, table) in read.tables {
            context.register_table(datafusion::common::TableReference::bare(name), table).map_err(internal)?;
        }

        let runtime = runtime()?;
        rewrite_functions(&context, self.settings.zone, &mut query).map_err(|error| diagnose(&error, span))?;

        // The input of `SELECT *` has the names of its tables.
        let schema_of = |query: Box<Query>| {
            Some(logical(&runtime, &context, self.settings.zone, *query).ok()?.inputs().first()?.schema().clone())
        };
        scopes::rewrite(&mut query, &schema_of, &|name| context.udaf(name).is_ok());
        Ok((runtime, context, query, read.notes))
    }

    /// The columns of a file: name and type, separated by a tab, one per line.
    pub(crate) fn describe_file(&self, name: &ObjectName) -> Result<String> {
        let query = query::select_all(name.clone()).query;
        let schema = self.schema(&query, Span { start: 0, end: 0 }, &Arc::default())?;
        let lines = schema.fields().iter().map(|field| format!("{}\t{}\t", field.name(), sql_name(field)));
        Ok(lines.collect::<Vec<_>>().join("\n"))
    }

    /// Resolves a path as written to a file system path.
    fn path(&self, written: &str) -> Result<String> {
        if matches!(written, "-" | "/dev/stdin") {
            let stdin = self.options.stdin.as_ref().and_then(|path| path.to_str());
            return stdin.map(str::to_owned).ok_or_else(|| {
                Diagnostic::new(Code::PathNotFound, "standard input is not available")
                    .hint("name a file, or pipe one in: cat FILE | tiderace query \"SELECT * FROM '-'\"")
            });
        }

        let home = self.options.home.as_ref().and_then(|home| home.to_str());
        Ok(match (written.strip_prefix('~'), home) {
            (Some(rest), Some(home)) if rest.is_empty() || rest.starts_with('/') => format!("{home}{rest}"),
            _ => written.to_owned(),
        })
    }
}

impl Read<'_> {
    /// Replaces each relation with the table or subquery that provides its rows.
    fn resolve(&mut self, query: &mut Query) -> Result<()> {
        let outer = self.selects_all;
        self.selects_all &= relations::selects_all(query);
        relations::window_inputs_as_subqueries(query);
        relations::change(query, |factor| self.relation(factor))?;
        self.selects_all = outer;
        Ok(())
    }

    fn relation(&mut self, factor: &mut TableFactor) -> Result<()> {
        let TableFactor::Table { name, alias: given, args, .. } = factor else { return Ok(()) };
        let span = names::span(name);
        if let Some(args) = args {
            let function = names::last(name);
            if let [FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Subquery(query)))] = args.args.as_slice()
                && [shorthand::DESCRIBE, shorthand::SUMMARIZE].contains(&function.as_str())
            {
                *factor = derived(self.about(query, &function)?, given.take().unwrap_or_else(|| alias(&function)));
                return Ok(());
            }
            let Some((paths, options)) = read_function(name, args).map_err(|error| error.at(span))? else { return Ok(()) };
            *factor = self.files(&paths, &options, given.take()).map_err(|error| error.at(span))?;
            return Ok(());
        }

        let hint = options_hint::take(name)?;
        if hint.is_some() && self.session.catalog.table(name).is_err() {
            return Err(options_hint::not_a_table(&names::last(name)).at(span));
        }
        let Some(ident) = names::last_ident(name).cloned() else { return Ok(()) };
        if name.0.len() == 1 && self.tables.iter().any(|(key, _)| *key == ident.value) {
            return Ok(());
        }

        if ident.quote_style != Some('\'')
            && let Some(known) = self.session.catalog.key(name)?
        {
            let own = given.take().unwrap_or_else(|| alias(&known));
            *factor = self.defined(&known, hint.as_ref(), own).map_err(|error| error.at(span))?;
            return Ok(());
        }

        let parts: Vec<&str> = name.0.iter().filter_map(ObjectNamePart::as_ident).map(|ident| ident.value.as_str()).collect();
        let path = parts.join(".");
        let is_quoted = ident.quote_style == Some('\'');
        let looks_like_path = path.contains(['/', '.', '*']) || path == "-";
        if is_quoted || (looks_like_path && (ident.quote_style.is_some() || Path::new(&path).exists())) {
            *factor = self.file(&path, &Given::default(), given.take()).map_err(|error| error.at(span))?;
            return Ok(());
        }

        Err(self.unknown(&path).at(span))
    }

    /// The query that describes or summarizes `query`.
    fn about(&mut self, query: &Query, function: &str) -> Result<Box<Query>> {
        let schema = self.session.schema(query, place_of(query), &Arc::default())?;
        if function == shorthand::DESCRIBE {
            return query_of(&summary::columns(&schema));
        }

        let mut input = derived(Box::new(query.clone()), alias(summary::INPUT));
        if let TableFactor::Derived { alias: Some(alias), .. } = &mut input {
            alias.columns = schema.fields().iter().map(|field| TableAliasColumnDef::from_name(field.name())).collect();
        }

        let mut figures = query_of(&summary::figures(&schema))?;
        if let SetExpr::Select(select) = figures.body.as_mut() {
            select.from[0].relation = input;
        }

        Ok(figures)
    }

    /// Unions several paths, matching columns by name.
    fn files(&mut self, paths: &[String], given: &Given, own: Option<TableAlias>) -> Result<TableFactor> {
        if let [path] = paths {
            return self.file(path, given, own);
        }
        let each = paths.iter().map(|path| Ok(format!("SELECT * FROM {}", self.file(path, given, None)?)));
        let all = each.collect::<Result<Vec<_>>>()?.join(" UNION ALL BY NAME ");
        Ok(derived(query_of(&all)?, own.unwrap_or_else(|| alias("files"))))
    }

    /// The error for an unknown relation, which may have been meant as a file.
    fn unknown(&self, name: &str) -> Diagnostic {
        let error = Diagnostic::new(Code::UnknownTable, format!("table or view `{name}` does not exist"));
        let here = files_in(Path::new("."));
        let lower = name.to_lowercase();
        let file = here.iter().find(|file| file.to_lowercase() == lower || infer::of_path(file).to_lowercase() == lower);
        if let Some(file) = file {
            return error.hint(format!("put file names in single quotes: FROM {}", literal(file)));
        }

        match keyword::closest(name, self.session.names()) {
            Some(near) => error.hint(format!("did you mean `{near}`?")),
            None => error.hint("put file names in single quotes: FROM 'data/events.csv'"),
        }
    }

    /// A table or view of the catalog.
    fn defined(&mut self, name: &str, hint: Option<&Options>, alias: TableAlias) -> Result<TableFactor> {
        if let Some(table) = self.session.stored.get(name) {
            let key = format!("{name}#{}", self.tables.len() + 1);
            self.tables.push((key.clone(), table.clone()));
            return Ok(aliased(&key, alias));
        }

        if let Some(view) = self.session.catalog.views().find(|view| view.name == name && self.unexpanded.contains(name)) {
            let key = format!("{name}#{}", self.tables.len() + 1);
            self.tables.push((key.clone(), Arc::new(EmptyTable::new(view.schema.clone()))));
            return Ok(aliased(&key, alias));
        }

        if let Some(view) = self.session.views.get(name) {
            let mut query = view.clone();
            self.depth += 1;
            if self.depth > VIEWS_DEEP_MAX {
                return Err(too_deep());
            }
            self.resolve(&mut query)?;
            self.depth -= 1;
            return Ok(derived(query, alias));
        }

        let def = self.session.catalog.tables().find(|table| table.name == name);
        let def = def.ok_or_else(|| Diagnostic::new(Code::UnknownTable, format!("cannot read `{name}`")))?;
        let hinted = hint.map(|hint| TableDef { options: def.options.clone().overridden_by(hint), ..def.clone() });
        if let Some(table) = &hinted {
            check_options(table)?;
        }

        let def = hinted.as_ref().unwrap_or(def);
        let table = Table::new(def, &self.session.settings.on_error, self.session.options.cores, self.reading)?;
        let key = self.add(name, table);
        let named = |alias| -> Result<TableFactor> {
            Ok(match as_declared(def, &key) {
                Some(query) => derived(query_of(&query)?, alias),
                None => aliased(&key, alias),
            })
        };

        let Some(watermark) = &def.watermark else { return named(alias) };
        let relation = named(relations::alias(&TableMark::EventTime { column: watermark.column }.alias()))?;
        Ok(derived(scopes::select_from(vec![TableWithJoins { relation, joins: Vec::new() }]), alias))
    }

    fn add(&mut self, name: &str, table: Table) -> String {
        let key = format!("{name}#{}", self.tables.len() + 1);
        self.tables.push((key.clone(), Arc::new(table.with_settings(&self.session.s3_settings))));
        key
    }

    /// A file, a folder or a glob.
    fn file(&mut self, written: &str, given: &Given, own: Option<TableAlias>) -> Result<TableFactor> {
        let path = self.session.path(written)?;
        let looks_at_all = given.looks_at_all || self.session.whole_files.contains(&path);
        let given = given.clone().looking_at_all(looks_at_all).with_settings(&self.session.s3_settings);
        let found = infer::find_with(&path, &given, &self.session.connectors).map_err(|error| with_near_name(error, &path))?;
        self.notes.extend(found.notes());

        let name = if path == written { found.name() } else { infer::of_path(written) };
        let taken = self.tables.iter().filter(|(key, _)| key.split('#').next() == Some(&name)).count();
        let own = own.unwrap_or_else(|| alias(&if taken == 0 { name.clone() } else { format!("{name}_{}", taken + 1) }));
        let mut def = definition(&found.create_table(&name))?;
        def.options.set_connectors(&self.session.connectors);

        let function = match def.options.text("format") {
            Some("csv") => "read_csv",
            Some("json") => "read_json",
            Some("parquet") => "read_parquet",
            _ => "read_text",
        };

        let full_scan = format!("{function}({}, sample_size = -1)", literal(written));
        if found.may_lack_columns() {
            self.reading.suggest_full_scan(&full_scan);
        }

        let rejects_new_keys = self.selects_all && found.may_lack_columns() && !found.ignores_keys() && function == "read_json";
        let again = (!looks_at_all && def.options.contains("format")).then_some(Found {
            looks_at_all: full_scan,
            path,
            rejects_new_keys,
        });

        let table = Table::new(&def, &self.session.settings.on_error, self.session.options.cores, self.reading)?;
        let key = self.add(&name, table.found(again));
        match found.query(&key) {
            Some(query) => Ok(derived(query_of(&query)?, own)),
            None => Ok(aliased(&key, own)),
        }
    }
}

fn place_of(query: &Query) -> Span {
    tokens::span_of_node(query).unwrap_or(Span { start: 0, end: 0 })
}

fn too_deep() -> Diagnostic {
    Diagnostic::new(Code::QueryTooLarge, format!("views are nested more than {VIEWS_DEEP_MAX} levels deep"))
}

/// A join may run for a long time between input batches, so make it interruptible too.
pub(super) fn interruptible(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>, DataFusionError> {
    let done = plan.transform_up(|node| {
        Ok(if node.name().contains("Join") {
            Transformed::yes(Arc::new(CooperativeExec::new(node)) as Arc<dyn ExecutionPlan>)
        } else {
            Transformed::no(node)
        })
    });
    done.map(|done| done.data)
}

/// The table that a generated statement defines.
fn definition(statement: &str) -> Result<TableDef> {
    let internal = |what: String| Diagnostic::new(Code::Internal, format!("{what}: {statement}"));
    let script = normalize::parse(statement, &Default::default()).map_err(|errors| internal(errors.to_string()))?;
    let Some(StatementKind::CreateTable(create)) = script.statements.first().map(|statement| &statement.kind) else {
        return Err(internal("expected CREATE TABLE".to_owned()));
    };
    let mut catalog = Catalog::default();
    let def = catalog.create_table(create)?;
    def.cloned().ok_or_else(|| internal("the statement defines no table".to_owned()))
}

/// The query that derives all columns of `def` from the connector's columns, or `None` if they are the same.
fn as_declared(def: &TableDef, key: &str) -> Option<String> {
    let is_computed = |source: &ColumnSource| matches!(source, ColumnSource::Computed(_));
    let is_cast = |field: &arrow::datatypes::Field| is_uuid(field) || time_digits(field).is_some_and(|digits| digits < 6);
    let is_last = |at: usize| def.columns[at..].iter().all(|column| matches!(column.source, ColumnSource::Metadata { .. }));
    let is_in_order =
        (0..def.columns.len()).all(|at| !matches!(def.columns[at].source, ColumnSource::Metadata { .. }) || is_last(at));
    if is_in_order && def.columns.iter().all(|column| !is_computed(&column.source) && !is_cast(&column.field)) {
        return None;
    }

    let read = def.columns.iter().filter(|column| !is_computed(&column.source)).map(|column| {
        let name = quoted(column.field.name());
        if is_cast(&column.field) { format!("CAST({name} AS {}) AS {name}", sql_name(&column.field)) } else { name }
    });
    let mut query = format!("SELECT {} FROM {}", read.collect::<Vec<_>>().join(", "), quoted(key));

    // A computed column may refer to earlier ones.
    for column in &def.columns {
        if let ColumnSource::Computed(expr) = &column.source {
            query = format!("SELECT *, ({expr}) AS {} FROM ({query}) AS t", quoted(column.field.name()));
        }
    }

    let all: Vec<String> = def.columns.iter().map(|column| quoted(column.field.name())).collect();
    Some(format!("SELECT {} FROM ({query}) AS t", all.join(", ")))
}

/// The names in a folder, sorted.
fn files_in(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries.take(10_000).filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    names
}

/// Adds a similar name to the error as a suggestion.
fn with_near_name(error: Diagnostic, path: &str) -> Diagnostic {
    if error.code != Code::PathNotFound || s3::is_url(path) {
        return error;
    }

    let path = Path::new(path);
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    let names = files_in(folder.unwrap_or(Path::new(".")));
    let wanted = path.file_name().unwrap_or_default().to_string_lossy();
    let stem = wanted.split('.').next().unwrap_or_default();

    let near = keyword::closest(&wanted, names.iter().map(String::as_str))
        .or_else(|| names.iter().map(String::as_str).find(|name| !stem.is_empty() && name.split('.').next() == Some(stem)));
    match near {
        Some(near) => {
            let near = folder.map_or_else(|| near.to_owned(), |folder| folder.join(near).display().to_string());
            error.hint(format!("did you mean {}?", literal(&near)))
        }
        None => error.hint("relative paths start at the current directory"),
    }
}

/// Extracts the paths and options from a call like `read_csv('a.csv', header = false)`. `None` for other functions.
fn read_function(name: &ObjectName, args: &TableFunctionArgs) -> Result<Option<(Vec<String>, Given)>> {
    let function = names::last(name).to_ascii_lowercase();
    let format = match function.as_str() {
        "read_csv" | "read_csv_auto" => Some("csv"),
        "read_json" | "read_json_auto" | "read_ndjson" | "read_ndjson_auto" => Some("json"),
        "read_parquet" | "parquet_scan" => Some("parquet"),
        "read_text" => Some("raw"),
        _ => return Ok(None),
    };

    let mut given = format.map_or_else(Given::default, |format| Given::default().with("format", format));
    let wrong = |what: String| Diagnostic::new(Code::InvalidArgument, format!("{function}: {what}"));

    let mut path = None;
    for arg in &args.args {
        let (key, value) = match arg {
            FunctionArg::Named { name, arg: FunctionArgExpr::Expr(value), .. } => (Some(name.value.to_ascii_lowercase()), value),
            FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::BinaryOp { left, op: BinaryOperator::Eq, right })) => {
                (Some(left.to_string().to_ascii_lowercase()), right.as_ref())
            }
            FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => (None, value),
            other => return Err(wrong(format!("invalid argument {other}"))),
        };

        if let (None, None, Expr::Array(list)) = (&key, &path, value) {
            path = list
                .elem
                .iter()
                .map(constant)
                .collect::<Option<Vec<_>>>()
                .filter(|paths| (1..=LISTED_MAX).contains(&paths.len()));

            if path.is_none() {
                return Err(wrong(format!("expected a list of 1 to {LISTED_MAX} quoted paths"))
                    .hint("use a glob or a folder to read more files"));
            }

            continue;
        }

        let is_csv = format == Some("csv");
        if (is_csv || format == Some("parquet")) && matches!(key.as_deref(), Some("types" | "dtypes" | "column_types")) {
            let Expr::Dictionary(types) = value else { return Err(wrong("write types = {'column': 'TYPE', …}".to_owned())) };
            for field in types {
                let sql_type = constant(&field.value).filter(|text| is_type(text));
                let sql_type = sql_type.ok_or_else(|| wrong(format!("{} is not a type name in quotes", field.value)))?;
                given = given.with_type(&field.key.value, &sql_type);
            }
            continue;
        }

        let Some(text) = constant(value) else { return Err(wrong(format!("{value} is not a constant"))) };
        given = match key.as_deref() {
            None if path.is_none() => {
                path = Some(vec![text]);
                given
            }
            Some("header") => given.with("csv.header", &text),
            Some("delim" | "sep" | "delimiter") => given.with("csv.field-delimiter", if text == "\t" { "\\t" } else { &text }),
            Some("quote") => given.with("csv.quote-character", &text),
            Some("nullstr") => given.with("csv.null-literal", &text),
            Some("encoding") => given.with("encoding", &text),
            Some("compression") => given.with("compression", &text),
            Some("max_line_size" | "maximum_object_size") => given.with("max-record-size", &text),
            Some("ignore_errors") => given.with("on_error", if text == "true" { "skip" } else { "fail" }),
            Some("skip") if is_csv && text.parse::<u32>().is_ok() => given.with("csv.skip-lines", &text),
            Some("all_varchar") if is_csv && text.parse::<bool>().is_ok() => given.with_all_text(text == "true"),
            Some("filename") if text.parse::<bool>().is_ok() => given.with_file_name(text == "true"),
            Some("sample_size") if text == "-1" => given.looking_at_all(true),
            // Already the default.
            Some("auto_detect" | "union_by_name" | "hive_partitioning") if text == "true" => given,
            other => {
                let what = other.map_or_else(|| text.clone(), |key| format!("{key} = {text}"));
                return Err(wrong(format!("{what} is not supported")).hint(
                    "supported options: header, delim, quote, nullstr, skip, types, all_varchar, filename, encoding, compression, \
                     max_line_size, ignore_errors, sample_size = -1. For others, edit the CREATE TABLE that `tiderace schema FILE` prints",
                ));
            }
        };
    }

    match path {
        Some(path) => Ok(Some((path, given))),
        None => Err(wrong("missing file name".to_owned())),
    }
}

/// Whether `text` is the type of a physical column.
fn is_type(text: &str) -> bool {
    let def = definition(&format!("CREATE TABLE t (c {text}) WITH ('connector' = 'filesystem', 'path' = 't', 'format' = 'csv')"));
    def.is_ok_and(|def| matches!(&def.columns[..], [column] if matches!(column.source, ColumnSource::Physical)))
}

/// The text of a constant.
fn constant(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Value(value) => match &value.value {
            Value::Boolean(word) => Some(word.to_string()),
            Value::Number(number, _) => Some(number.clone()),
            other => other.clone().into_string(),
        },
        Expr::UnaryOp { op: UnaryOperator::Minus, expr } => Some(format!("-{}", constant(expr)?)),
        Expr::Identifier(Ident { value, .. }) if value.eq_ignore_ascii_case("true") || value.eq_ignore_ascii_case("false") => {
            Some(value.to_ascii_lowercase())
        }
        _ => None,
    }
}
