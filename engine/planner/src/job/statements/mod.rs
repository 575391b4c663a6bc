//! Processes statements in order: definitions go into the catalog, queries become logical plans, and at the end one graph for all of them.

pub(crate) mod assembly;
mod indexes;
mod notes;
pub(crate) mod outputs;
pub(crate) mod queries;
pub(crate) mod relations;
pub(crate) mod versions;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};

use datafusion::logical_expr::LogicalPlan;

use self::assembly::Assembled;
use self::versions::Versioned;
use super::history::History;
use super::{JobPlan, JobTable};
use crate::bind::choice::arrays::ArrayUses;
use crate::bind::context::{Leaf, LeafKind, Relation, Session};
use crate::bind::table::{self, PlannedTable};
use crate::bind::table_check::check_clauses;
use crate::bind::user_functions::define::define;
use crate::bind::user_functions::registry::Entry;
use crate::bind::views::View;
use crate::catalog::Catalog;
use crate::connect::{Connectors, Options, Secrets};
use crate::diagnostics::diagnose;
use crate::diagnostics::flink_notes::FlinkNotes;
use crate::diagnostics::trace::Trace;
use crate::error::{Code, Diagnostic, Diagnostics, Result, Span};
use crate::explain::analyze::Analysis;
use crate::explain::{ExplainFormat, Explanation, structure};
use crate::normalize::{self, numbers};
use crate::optimize::moved_conditions::Conditions;
use crate::parse::ast::{self, DropKind, Emit, Explain, Statement, StatementKind};
use crate::parse::names;
use crate::qualify::namespaces::Namespaces;
use crate::qualify::{self, Qualified};
use crate::runtime::Tuning;
use crate::settings::assignments::Assignments;
use crate::settings::compilation::Compilation;
use crate::settings::edition::Edition;
use crate::settings::functions::Semantics;
use crate::settings::logical_rules::LogicalRules;
use crate::settings::tuning;
use crate::settings::version::{self, PlanRule, PlanVersion};
use crate::settings::{LengthPolicy, Settings, flink, resync, roles, s3, text};
use crate::stream::program::Program;
use crate::time::Zone;

const CHANGES_REPEAT: &str = "table.exec.source.cdc-events-duplicate";

/// Where a query's rows go.
#[derive(Clone)]
enum Destination {
    /// A table of the catalog; the indexes of its sink columns in the order of the query's.
    Table { name: String, columns: Vec<usize> },
    /// A table that takes the query's own columns (`CREATE SINK … AS`).
    OwnColumns { name: String },
    /// A bare query.
    Result,
    /// A materialized view or a stream.
    Shared { name: String, is_materialized: bool },
}

impl Destination {
    /// Empty for a bare query.
    fn name(&self) -> &str {
        match self {
            Self::Table { name, .. } | Self::OwnColumns { name } | Self::Shared { name, .. } => name,
            Self::Result => "",
        }
    }
}

/// The table of `CREATE TABLE … AS` or `CREATE SINK … AS`. Its columns are those of its query.
struct QuerySink {
    options: Options,
    key: Vec<usize>,
    partitioned_by: Vec<usize>,
    span: Span,
}

/// A query to run, planned as far as possible in isolation.
#[derive(Clone)]
struct Output {
    plan: LogicalPlan,
    /// The plan before view expansion and optimization.
    analyzed: LogicalPlan,
    /// Identifies the statement across edits.
    label: String,
    /// The conditions that run earlier in `plan` than they are written.
    moved: Conditions,
    emit: Emit,
    /// The time between results, if its windows fire early.
    early_fire_us: Option<i64>,
    destination: Destination,
    /// The session's zone when the statement was read.
    zone: Zone,
    span: Span,
}

/// A query that was analyzed.
struct PlannedQuery {
    /// As it was written, for views: their times follow the rules of the session that reads them.
    plan: LogicalPlan,
    /// The plan after type coercion and time rules.
    analyzed: LogicalPlan,
}

struct ScriptPlanner<'o> {
    /// The job's text, as the user wrote it.
    text: &'o str,
    options: &'o super::planner::Planner,
    trace: &'o Trace,
    /// The value of `plan.version`.
    version_setting: Option<PlanVersion>,
    compilation: Compilation,
    tuning: Tuning,
    /// The versioned rules that had a chance to apply since this was last emptied.
    rules_met: RefCell<BTreeSet<PlanRule>>,
    /// The logical rules that were asked for, each with the first statement that did.
    logical_rules_met: BTreeMap<PlanRule, Option<Span>>,
    /// For each view, the columns that have another name for clients than in the job, whose sinks must keep theirs.
    client_names: HashMap<String, Vec<(usize, String)>>,
    program: Option<&'o dyn Program>,
    session: Session,
    array_uses: ArrayUses,
    namespaces: Namespaces,
    hint_identity: String,
    catalog: Catalog,
    settings: Settings,
    assignments: Assignments,
    /// The keys that `SET` has given a value.
    set_keys: Vec<String>,
    tables: HashMap<String, PlannedTable>,
    sinks_of_own_columns: HashMap<String, QuerySink>,
    outputs: Vec<Output>,
    /// The flag is set if the statement is also to be run.
    explains: Vec<(Vec<Output>, ExplainFormat, bool)>,
    texts: Vec<String>,
    flink_notes: FlinkNotes,
    setting_notes: Vec<Diagnostic>,
    errors: Vec<Diagnostic>,
    /// Plain views, in the order of their statements.
    views: Vec<Arc<View>>,
    /// Names whose definitions were refused, so that their absence isn't reported as well.
    broken: Vec<String>,
}

pub(crate) fn plan(
    text: &str,
    options: &super::planner::Planner,
    program: Option<&dyn Program>,
    trace: &Trace,
) -> Result<JobPlan, Diagnostics> {
    versions::plan_versioned(trace, |rules, trace| plan_script(text, options, program, trace, rules))
}

/// Plans all statements with `rules`. Also returns the version that the job asks for, if any.
pub(super) fn plan_script(
    text: &str,
    options: &super::planner::Planner,
    program: Option<&dyn Program>,
    trace: &Trace,
    rules: LogicalRules,
) -> Result<(Option<PlanVersion>, Result<JobPlan, Diagnostics>), Diagnostics> {
    let edition = options.edition;
    let connectors = &options.connectors;
    let mut parsed = normalize::parse_nested(text, &options.variables);
    if !parsed.is_whole {
        return Err(Diagnostics(parsed.errors));
    }

    let Qualified { mut statements, mut namespaces, hint_identity, notes, unused } =
        match qualify::job(parsed.script.statements, connectors, &options.config, &options.databases) {
            Ok(qualified) => qualified,
            Err(error) if parsed.errors.is_empty() => return Err(error.into()),
            // A name may be missing only because its statement is invalid.
            Err(_) => return Err(Diagnostics(parsed.errors)),
        };

    let defaults = s3::of_job(&options.config, &statements)?;
    let mut unknown = Vec::new();
    for (at, statement) in statements.iter_mut().enumerate() {
        let missing = resolve(statement, &options.secrets, connectors, &defaults);
        // A job that includes its team's tables needs only the secrets of those that it uses.
        unknown.extend(missing.into_iter().filter(|_| !unused.contains(&at) || program.is_some()));
    }
    unknown.extend(namespaces.copies.iter_mut().flat_map(|copy| copy.resolve(&options.secrets, connectors)));

    // The tables of a catalog share its secrets.
    unknown.sort_by_key(|error| error.span.map(|span| span.start));
    unknown.dedup();
    if !unknown.is_empty() {
        parsed.errors.extend(unknown);
        return Err(Diagnostics(parsed.errors));
    }

    if edition != Edition::First {
        for statement in &mut statements {
            numbers::write_out_numbers(statement);
        }
    }

    let settings = Settings::from_config(&options.config).map_err(Diagnostics)?;
    let whole = Span { start: 0, end: text.len() };
    let mut session = Session::new(edition, rules.clone()).map_err(|e| diagnose(&e, whole))?;
    session.set_zone(settings.zone);
    session.semantics = Semantics::configured(&options.config);

    let mut array_uses = ArrayUses::default();
    for query in statements.iter().flat_map(queries_of) {
        array_uses.add(&query.query);
    }

    let mut planner = ScriptPlanner {
        text,
        options,
        trace,
        version_setting: version::configured(&options.config),
        compilation: Compilation::configured(&options.config),
        tuning: tuning::configured(&options.config),
        rules_met: RefCell::default(),
        logical_rules_met: BTreeMap::new(),
        client_names: HashMap::new(),
        program,
        session,
        array_uses,
        namespaces,
        hint_identity,
        catalog: Catalog::default(),
        settings,
        assignments: Assignments::default(),
        set_keys: Vec::new(),
        tables: HashMap::new(),
        sinks_of_own_columns: HashMap::new(),
        outputs: Vec::new(),
        explains: Vec::new(),
        texts: Vec::new(),
        flink_notes: FlinkNotes::default(),
        setting_notes: options.config.keys().filter_map(|key| flink::note(key)).chain(notes).collect(),
        errors: parsed.errors,
        views: Vec::new(),
        broken: parsed.broken,
    };

    for statement in &statements {
        if let Err(error) = planner.statement(statement) {
            let place = error.span.unwrap_or(statement.span);
            planner.reject(error.at(place));
            planner.broken.extend(defined_name(&statement.kind));
        }
        for rule in rules.met() {
            planner.logical_rules_met.entry(rule).or_insert(Some(statement.span));
        }
    }

    Ok((planner.version_setting.or(options.version), planner.finish(whole)))
}

/// Attaches connectors, settings and secret values to a statement's options. Returns an error for each missing secret.
fn resolve(
    statement: &mut Statement,
    secrets: &Secrets,
    connectors: &Connectors,
    settings: &BTreeMap<String, String>,
) -> Vec<Diagnostic> {
    let Some(options) = statement.kind.options_mut() else { return Vec::new() };
    options.set_connectors(connectors);
    options.set_settings(settings);
    options.resolve(secrets)
}

fn queries_of(statement: &Statement) -> Vec<&ast::StreamQuery> {
    match &statement.kind {
        StatementKind::CreateSink(create) => vec![&create.query],
        StatementKind::CreateView(create) => vec![&create.query],
        StatementKind::Insert(insert) => vec![&insert.query],
        StatementKind::StatementSet(inserts) => inserts.iter().map(|insert| &insert.query).collect(),
        StatementKind::Query(query) => vec![query],
        StatementKind::Explain(explain) => queries_of(&explain.statement),
        _ => Vec::new(),
    }
}

/// The name that a statement would define.
fn defined_name(kind: &StatementKind) -> Option<String> {
    let name = match kind {
        StatementKind::CreateTable(create) => &create.name,
        StatementKind::CreateView(create) => &create.name,
        StatementKind::CreateSink(create) => &create.name,
        StatementKind::CreateFunction(create) => &create.name,
        StatementKind::DefineFunction(function) => return Some(function.name.value.clone()),
        _ => return None,
    };
    Some(names::last(name))
}

impl ScriptPlanner<'_> {
    /// Records an error, unless it is a consequence of an earlier one.
    fn reject(&mut self, mut error: Diagnostic) {
        // A hint may list names of any length, and later errors are only counted.
        const HINTED_ERRORS_MAX: usize = 100;

        error.hint = error.hint.filter(|_| self.errors.len() < HINTED_ERRORS_MAX);
        let mentions_broken_name = || {
            let sql = error.span.and_then(|span| self.text.get(span.start..span.end)).unwrap_or_default();
            self.broken.iter().any(|name| mentions(sql, name) || error.message.contains(&format!("`{name}`")))
        };

        let follows = matches!(error.code, Code::UnknownTable | Code::UnknownFunction) && mentions_broken_name();
        if !follows {
            let sql = error.span.and_then(|span| self.text.get(span.start..span.end)).unwrap_or_default();
            self.errors.push(crate::diagnostics::written_names::as_written(error, || sql.to_owned()));
        }
    }

    fn statement(&mut self, statement: &Statement) -> Result<()> {
        match &statement.kind {
            StatementKind::CreateTable(create) => self.create_table(create),
            StatementKind::CreateSink(create) => self.create_sink(create, statement.span),
            StatementKind::CreateView(create) => self.create_view(create, statement.span),
            StatementKind::CreateFunction(create) => {
                if let Some(name) = names::last_ident(&create.name)
                    && self.session.functions.admits(name, create.if_not_exists, create.or_replace)?
                {
                    self.session.functions.insert(name, Entry::Alias(create.builtin));
                }
                Ok(())
            }
            StatementKind::DefineFunction(function) => define(&mut self.session, function, &self.options.functions),
            StatementKind::Insert(insert) => {
                let output = self.insert(insert)?;
                self.outputs.push(output);
                Ok(())
            }
            StatementKind::StatementSet(inserts) => {
                for insert in inserts {
                    match self.insert(insert) {
                        Ok(output) => self.outputs.push(output),
                        Err(error) => {
                            let place = error.span.unwrap_or(insert.span);
                            self.reject(error.at(place));
                        }
                    }
                }
                Ok(())
            }
            StatementKind::Query(query) => {
                let output = self.query(query, Destination::Result)?;
                self.outputs.push(output);
                Ok(())
            }
            StatementKind::Set(set) => {
                self.set(set)?;
                self.assignments.add(set);
                self.setting_notes.extend(flink::note(&set.key).map(|note| note.at(set.key_span)));
                Ok(())
            }
            StatementKind::Reset(key) => self.reset(key.as_ref()),
            StatementKind::Drop(drop) if drop.kind == DropKind::Function => self.session.functions.remove(drop),
            StatementKind::Drop(drop) => self.drop_relation(drop),
            StatementKind::Show(ast::Show::Functions) => {
                self.texts.push(self.session.functions.show_all());
                Ok(())
            }
            StatementKind::ShowUserFunctions => {
                self.texts.push(self.session.functions.show_own());
                Ok(())
            }
            StatementKind::Show(show) => {
                self.texts.push(self.catalog.show(show)?);
                Ok(())
            }
            StatementKind::Describe(name) => {
                let text = self.catalog.describe(name)?;
                self.texts.push(text);
                Ok(())
            }
            StatementKind::Explain(explain) => self.explain(explain),
            StatementKind::CreateTableLike(..)
            | StatementKind::CreateTableAs(_)
            | StatementKind::CreateIndex(_)
            | StatementKind::Catalog(_) => Err(Diagnostic::internal("a statement has not been qualified")),
        }
    }

    fn create_table(&mut self, create: &ast::CreateTable) -> Result<()> {
        self.prepare_replace(&create.name, create.or_replace)?;
        let Some(def) = self.catalog.create_table(create)? else { return Ok(()) };

        if self.settings.lengths != LengthPolicy::Ignore
            && let Some(column) = def.columns.iter().find(|column| column.has_length_inside)
        {
            return Err(Diagnostic::new(
                Code::Unsupported,
                format!(
                    "column `{}` of `{}`: length limits inside a ROW, ARRAY or MAP are not supported",
                    column.field.name(),
                    def.name
                ),
            )
            .at(column.span)
            .hint("use STRING or BYTES there, or first SET 'table.exec.sink.type-length-enforcer' = 'ignore'"));
        }

        let planned = PlannedTable::new(&self.session, def.clone())?;
        if planned.def.options.text("connector").is_some() {
            let connector = table::connector_of(&planned.def)?;
            check_clauses(create, &planned.def, connector)?;
        }

        let leaf = Leaf {
            long_columns: Vec::new(),
            name: planned.def.name.clone(),
            kind: LeafKind::Table,
            schema: planned.schema.clone(),
            event_time: planned.watermark.as_ref().map(|(time, _)| *time),
        };
        self.session.define(&planned.def.name, Relation::Leaf(Arc::new(leaf)));
        self.catalog.learn_types(&planned.def.name, &planned.schema);
        self.tables.insert(planned.def.name.clone(), planned);
        Ok(())
    }

    fn drop_relation(&mut self, drop: &ast::DropObject) -> Result<()> {
        if let Some(name) = self.catalog.key(&drop.name)?
            && let Some(reader) = self.user_of(&name)
        {
            let message = format!("cannot drop `{name}`: {reader} depends on it");
            return Err(Diagnostic::new(Code::StillInUse, message).at(names::span(&drop.name)).hint(
                "all statements of a script run together as one job; drop the dependent object first, or remove the DROP",
            ));
        }

        if let Some(name) = self.catalog.drop(drop)? {
            self.retire(&name);
            self.session.forget(&name);
            self.tables.remove(&name);
        }

        Ok(())
    }

    fn set(&mut self, set: &ast::Set) -> Result<()> {
        self.settings.set(&set.key, &set.value, Some(set.key_span))?;
        self.set_keys.push(set.key.clone());
        tuning::set(&mut self.tuning, &set.key, &set.value);
        self.session.semantics = self.session.semantics.after(&set.key, &set.value);
        self.compilation = self.compilation.after(&set.key, &set.value);

        if set.key.eq_ignore_ascii_case(version::SETTING) {
            self.version_setting = PlanVersion::parse(&set.value);
        }
        self.session.set_zone(self.settings.zone);
        Ok(())
    }

    /// Whether the job or its configuration sets such a key.
    fn is_set(&self, is_wanted: impl Fn(&str) -> bool) -> bool {
        self.set_keys.iter().chain(self.options.config.keys()).any(|key| is_wanted(key))
    }

    fn reset(&mut self, key: Option<&ast::Set>) -> Result<()> {
        let remaining = self.assignments.reset(key)?;
        self.settings = Settings::from_config(&self.options.config).map_err(|mut e| e.remove(0))?;
        self.set_keys.clear();
        self.session.semantics = Semantics::configured(&self.options.config);
        self.compilation = Compilation::configured(&self.options.config);
        self.tuning = tuning::configured(&self.options.config);
        self.version_setting = version::configured(&self.options.config);
        self.session.set_zone(self.settings.zone);
        remaining.iter().try_for_each(|set| self.set(set))
    }

    fn explain(&mut self, explain: &Explain) -> Result<()> {
        if explain.analyze && self.program.is_some() {
            return Err(Diagnostic::new(Code::Unsupported, "EXPLAIN ANALYZE is not supported in a Pipeline")
                .hint("use `tiderace run`, or Pipeline::progress for each node's row counts and state size"));
        }

        let format = match explain.format {
            ast::ExplainFormat::Text => ExplainFormat::Text,
            ast::ExplainFormat::Json => ExplainFormat::Json,
            ast::ExplainFormat::Dot => ExplainFormat::Dot,
        };

        // The statement is planned like any other, then its outputs are removed: they are shown, not run.
        let before = self.outputs.len();
        self.statement(&explain.statement)?;

        let shown = self.outputs.split_off(before);
        self.explains.push((shown, format, explain.analyze));
        Ok(())
    }

    fn finish(mut self, whole: Span) -> Result<JobPlan, Diagnostics> {
        let changes_repeat = self.is_set(|key| key.eq_ignore_ascii_case(CHANGES_REPEAT)).then_some(self.settings.changes_repeat);
        for table in self.tables.values_mut() {
            table.changes_repeat = changes_repeat;
        }

        let is_interval_set = self.is_set(is_checkpoint_interval);
        for alignment in self.tables.values_mut().map(|table| &mut table.alignment) {
            alignment.idle_timeout_us = alignment.idle_timeout_us.or(self.settings.idle_timeout_us);
        }

        self.check_views();
        let analyses = self.plan_explains(whole);

        let unused_tables = self.unused_tables();
        let declared = self.tables.iter().map(|(name, table)| (name, &table.def.options));
        let all_options = declared.chain(self.sinks_of_own_columns.iter().map(|(name, sink)| (name, &sink.options)));
        let addresses = all_options.clone().map(|(name, options)| (name.clone(), roles::address(options))).collect();
        let table_options = all_options.map(|(name, options)| (name.clone(), roles::state_options(options))).collect();

        let uids = text::uids(self.text);
        self.check_uids(&uids);

        let outputs = std::mem::take(&mut self.outputs);
        let done = match self.assemble_versioned(&outputs, whole) {
            Ok(done) => Some(done),
            Err(errors) => {
                for error in errors {
                    self.reject(error);
                }
                None
            }
        };

        if let Some(versioned) = done.as_ref().filter(|_| self.errors.is_empty()) {
            self.errors.extend(indexes::attach(&self.namespaces.indexes, &versioned.done.views).err());
        }

        if outputs.is_empty() && self.texts.is_empty() && analyses.is_empty() && self.errors.is_empty() {
            self.errors.push(
                Diagnostic::new(Code::NothingToRun, "the job has no statement that produces rows")
                    .hint("add INSERT INTO sink SELECT …, or a bare SELECT"),
            );
        }

        let Some(Versioned { done, version, withheld, met, warnings }) = done.filter(|_| self.errors.is_empty()) else {
            return Err(ordered_errors(self.errors, whole));
        };

        let mut planner = self.options.clone();
        // Their files may change before the job is planned again.
        planner.functions.modules = self.session.functions.modules.clone();

        let history = History::new(planner, self.text, version, [&LogicalRules::of(self.session.options()).met(), &met]);
        for plan in &done.with_shared_views {
            self.trace.step("share_views", plan.display_indent());
        }
        self.trace.step("stream", structure::render(&done.plan));

        let mut notes = if self.tables.is_empty() { Vec::new() } else { self.flink_notes.into_diagnostics() };
        notes.extend(warnings);
        notes.extend(done.notes);
        notes.extend(done.graph.link_sources());
        notes.extend(notes::nanoseconds(self.text));
        notes.extend(notes::own_output(&done.graph));
        notes.extend(self.setting_notes);
        notes.extend(self.namespaces.copies.iter().flat_map(|copy| copy.notes(&self.options.databases)));

        if !is_interval_set {
            let preferred = done.graph.sinks().iter().filter_map(|(_, sink)| sink.capabilities().checkpoint_interval).max();
            self.settings.checkpoint_interval = preferred.unwrap_or(self.settings.checkpoint_interval);
        }
        self.tuning.clock_use = crate::stream::clock_use::of(&done.plan);

        Ok(JobPlan {
            graph: done.graph,
            settings: self.settings,
            tuning: self.tuning,
            views: done.views,
            results: done.results,
            texts: self.texts,
            analyses,
            notes,
            tables: ordered_tables(self.tables),
            stream: done.plan,
            history,
            rules_met: met.into_iter().map(|rule| (rule, None)).chain(self.logical_rules_met).collect(),
            edition: self.options.edition,
            is_version_set: self.version_setting.is_some(),
            withheld,
            definition: OnceLock::new(),
            modules: self.session.functions.modules,
            identity: OnceLock::new(),
            shown_sql: String::new(),
            hint_identity: self.hint_identity,
            copies: self.namespaces.copies.into(),
            unused_tables,
            table_options,
            addresses,
            connectors: self.options.connectors.clone(),
            resync_requests: resync::requests(&self.options.config, &self.assignments),
            uids,
            incomplete: BTreeMap::new(),
            join_keys: self.options.inherited.join_keys.clone(),
            join_orders: done.join_orders,
            prefilters: done.prefilters,
            checks: done.checks,
            shared_views: done.shared_views,
            unpruned: done.unpruned,
            moved_conditions: done.moved_conditions,
            padded_columns: BTreeMap::new(),
        })
    }

    fn check_views(&mut self) {
        // Go in reverse, since validating a view also validates the earlier views that it reads.
        for view in self.views.clone().iter().rev() {
            // Avoid reporting an oversized query twice.
            if self.errors.iter().any(|error| error.code == Code::QueryTooLarge) {
                break;
            }
            if let Some(error) = self.view_error(view) {
                self.reject(error);
            }
        }
    }

    /// Adds the text of each `EXPLAIN`, and returns the jobs that `EXPLAIN ANALYZE` has to run.
    fn plan_explains(&mut self, whole: Span) -> Vec<Analysis> {
        let explains = std::mem::take(&mut self.explains);
        let mut analyses = Vec::new();
        for (outputs, format, runs) in explains {
            // The streams and views that an explained statement reads are planned with it.
            let mut all: Vec<Output> =
                self.outputs.iter().filter(|o| matches!(o.destination, Destination::Shared { .. })).cloned().collect();
            all.extend(outputs);

            match self.assemble_versioned(&all, whole) {
                Ok(Versioned { done: Assembled { graph, plan, .. }, withheld, .. }) if runs => {
                    let duration = self.settings.explain_duration;
                    let secrets = self.options.secrets.clone();
                    analyses.push(Analysis { graph, plan, withheld, format, duration, secrets });
                }
                Ok(Versioned { done, withheld, .. }) => {
                    self.texts.push(Explanation { plan: &done.plan, withheld: &withheld, measured: &[] }.render(format))
                }
                Err(errors) => {
                    for error in errors {
                        self.reject(error);
                    }
                }
            }
        }

        analyses
    }

    fn check_uids(&mut self, uids: &[(Span, String)]) {
        for (at, _) in
            uids.iter().filter(|(at, _)| self.views.iter().any(|view| (view.span.start..view.span.end).contains(&at.start)))
        {
            let error = Diagnostic::new(Code::Unsupported, "hint UID has no effect in a view, which is planned with its readers");
            self.errors.push(error.at(*at).hint("move it to the statement that reads the view"));
        }
    }
}

/// The errors of a job that has failed to plan, in the order of its text.
fn ordered_errors(mut errors: Vec<Diagnostic>, whole: Span) -> Diagnostics {
    if errors.is_empty() {
        // Every error was suppressed as a consequence of another. Never fail silently.
        errors.push(Diagnostic::new(Code::Internal, "cannot plan the job").at(whole));
    }

    errors.sort_by_key(|error| error.span.map_or(usize::MAX, |span| span.start));
    errors.dedup();
    Diagnostics(errors)
}

fn is_checkpoint_interval(key: &str) -> bool {
    flink::own_key(key).is_some_and(|key| key.eq_ignore_ascii_case("checkpoint.interval"))
}

/// The tables in the order of their statements.
fn ordered_tables(tables: HashMap<String, PlannedTable>) -> Vec<JobTable> {
    let mut tables: Vec<_> = tables.into_values().collect();
    tables.sort_by_cached_key(|table| (table.def.span.start, table.def.name.clone()));

    let job_table = |PlannedTable { def, schema, .. }| JobTable {
        name: def.name,
        schema,
        sources: def.columns.into_iter().map(|column| column.source).collect(),
        primary_key: def.primary_key,
    };
    tables.into_iter().map(job_table).collect()
}

/// Whether `name` occurs in `sql` as a whole word, in any letter case.
fn mentions(sql: &str, name: &str) -> bool {
    let sql = sql.to_lowercase();
    let name = name.to_lowercase();
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    sql.match_indices(&name).any(|(at, _)| !sql[..at].ends_with(is_word) && !sql[at + name.len()..].starts_with(is_word))
}
