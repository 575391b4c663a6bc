//! The nodes downstream of a query: its sink, result or view, and the sinks of late and rejected rows.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arrow::datatypes::{FieldRef, Schema, SchemaRef};
use datafusion::logical_expr::LogicalPlan;

use super::assembly::Assembled;
use super::{Destination, Output, QuerySink, ScriptPlanner};
use crate::bind::types::json_columns;
use crate::bind::windows::{session_call, window_call};
use crate::bind::{table, table_check};
use crate::connect::memory::MemoryOutput;
use crate::connect::{Options, SinkRef, TableSpec, connector, table_options};
use crate::error::{Code, Diagnostic, Result, Span};
use crate::ids::NodeId;
use crate::job::results::{QueryResult, ResultOrder};
use crate::operators::materialize::ViewHandle;
use crate::optimize::moved_conditions::MovedConditions;
use crate::qualify::is_short_for;
use crate::runtime::graph::Route;
use crate::settings::OnError;
use crate::settings::version::PlanRule;
use crate::stream::builder::Builder;
use crate::stream::emission::{self, Emission};
use crate::stream::io::keyed_sink;
use crate::stream::io::readers::Reader;
use crate::stream::io::sink::{self, Target};
use crate::stream::op::SinkOp;
use crate::stream::op::StreamOp;
use crate::stream::plan::Edge;
use crate::stream::plan::NodeInfo;
use crate::stream::plan::NotCompared;
use crate::stream::plan::Retention;
use crate::stream::program::Program;
use crate::stream::properties::{self, ChangeKind, Stream};
use crate::stream::rank::{self, sort};
use crate::stream::{expiry, known_rows, late_rows, row_identity, untimed_windows};

impl ScriptPlanner<'_> {
    /// Tells the builder who reads and writes each table. Call before the first [`Self::output`].
    pub(crate) fn survey(&self, builder: &mut Builder<'_>, outputs: &[Output]) {
        let changelogs = &mut builder.changelogs;
        for (name, table) in &self.tables {
            let computed = table.schema.fields().iter().zip(&table.computed);
            let clocks = computed.filter(|(_, expr)| expr.as_ref().is_some_and(crate::expr::clock::needs_time));
            changelogs.readers.clocks.extend(clocks.map(|(field, _)| (name.clone(), field.name().clone())));
        }

        for output in outputs {
            let (reader, name) = match &output.destination {
                Destination::Shared { name, is_materialized: true } => (Reader::Rows, Some(name)),
                Destination::Shared { name, is_materialized: false } => (Reader::Stateless, Some(name)),
                Destination::Table { name, .. } => {
                    *changelogs.statements.entry(name.clone()).or_default() += 1;
                    if self.tables.get(name).is_some_and(|target| !target.def.primary_key.is_empty()) {
                        changelogs.copied.extend(crate::stream::io::copies::table_of(&output.plan).map(str::to_owned));
                    }
                    (Reader::Stateless, None)
                }
                Destination::OwnColumns { .. } | Destination::Result => (Reader::Stateless, None),
            };

            let lateness_us = Emission::from_clause(&output.emit).map_or(0, |emission| emission.lateness_us);
            changelogs.lateness_us = changelogs.lateness_us.max(lateness_us);
            changelogs.readers.add(&output.plan, reader, name);
            if self.settings.projects_sources {
                changelogs.prefilters.add(&output.plan);
            }
        }
    }

    pub(crate) fn output(
        &self,
        builder: &mut Builder<'_>,
        output: &Output,
        done: &mut Assembled,
        sinks: &mut HashMap<String, Target>,
    ) -> Result<()> {
        let emission = Emission::from_clause(&output.emit)?;
        builder.late_outputs.clear();
        builder.identities.reader_ttl_us = match &output.destination {
            Destination::Shared { name, .. } => row_identity::ttl_us_behind(builder, name),
            _ => None,
        };

        let stream = match output.destination {
            Destination::Shared { is_materialized: true, .. } => sort::view_rows(builder, &output.plan, &emission)?,
            _ => builder.build(&output.plan, &emission)?,
        };
        done.moved_conditions.push(moved_conditions(builder, output, stream.node));

        let untimed = untimed_windows::behind(builder, &stream).filter(|_| stream.kind == ChangeKind::Retract);
        if let Some(note) = &untimed {
            untimed_windows::check_emission(note, &emission)?;
        }

        let explain = |error| untimed_windows::explain(error, untimed.as_ref());
        expiry::check_hints(builder, &output.plan)?;
        expiry::check_subqueries(builder, &output.plan)?;

        let windowed = builder
            .plan
            .nodes
            .iter()
            .any(|node| matches!(node.op, StreamOp::WindowAggregate { .. } | StreamOp::SessionAggregate { .. }));

        check_emit_has_window(builder, output, &stream, &emission)?;

        let selected = stream.schema.clone();
        let (stream, _) = row_identity::pass(builder, stream)?;
        let stream = sink::emit(builder, stream, &emission, windowed && reaches_window(&output.plan))?;
        let stream = space_early_results(builder, stream, output.early_fire_us)?;
        if let Some(late) = &output.emit.late_data_to {
            let name = &self.catalog.sink(&late.value).map_err(|e| e.at(late.span))?.name;
            late_rows::plan(builder, stream.node, self.target(name, sinks)?, late.span)?;
        }

        match &output.destination {
            Destination::Table { name, columns } => {
                let target = self.target(name, sinks)?;
                keyed_sink::insert(builder, &output.plan, stream, target, columns, &emission, output.span).map_err(explain)?;
            }
            Destination::OwnColumns { name } => {
                let declared = &self.sinks_of_own_columns[name];
                let shown = display_schema(builder, &stream);
                let stored = |field: &FieldRef| {
                    let marked = json_columns::for_table(field, &declared.options);
                    marked.filter(|_| builder.uses(PlanRule::JsonValues)).unwrap_or_else(|| field.clone())
                };
                let schema =
                    Schema::new_with_metadata(Vec::from_iter(shown.fields().iter().map(stored)), shown.metadata().clone());
                let target = own_columns(name, declared, Arc::new(schema), self.program)?;
                let columns: Vec<usize> = (0..target.schema.fields().len()).collect();
                keyed_sink::insert(builder, &output.plan, stream, &target, &columns, &emission, output.span).map_err(explain)?;
            }
            Destination::Result => self.add_result(builder, output, stream, &emission, done)?,
            Destination::Shared { name, is_materialized } => {
                let placed = builder.materialize(stream)?;
                let placed = row_identity::hide(builder, placed, &selected)?;
                builder.shared.insert(name.clone(), placed.clone());
                builder.shared_plans.insert(name.clone(), output.plan.clone());

                if *is_materialized {
                    self.add_view(builder, name, placed, done)?;
                }
            }
        }

        Ok(())
    }

    /// Adds the sink of a bare query.
    fn add_result(
        &self,
        builder: &mut Builder<'_>,
        output: &Output,
        stream: Stream,
        emission: &Emission,
        done: &mut Assembled,
    ) -> Result<()> {
        let schema = display_schema(builder, &stream);
        done.queries += 1;

        let (sink, connector): (SinkRef, &str) = if let Some(program) = self.program {
            (program.result(&format!("result{}", done.queries), &schema), "memory")
        } else if self.options.collect_results {
            let memory = MemoryOutput::default();
            let order = ResultOrder::of(&output.plan, stream.kind);
            let schema = schema.clone();
            let zone = output.zone;
            let output = memory.clone();
            done.results.push(QueryResult { schema, output, upsert_key: None, zone, order });
            (memory.sink(), "result")
        } else {
            (print_sink(&schema, output.span)?, "print")
        };

        let number = if self.program.is_some() { done.queries } else { done.results.len().max(1) };
        let target = Target {
            name: format!("result{number}"),
            schema,
            primary_key: Vec::new(),
            lengths: Vec::new(),
            sink,
            connector: connector.to_owned(),
        };

        let node = sink::write(builder, stream, &target, emission, output.span)?;
        if let (Some(result), StreamOp::Sink(SinkOp { spec, .. })) = (done.results.last_mut(), &builder.plan[node].op)
            && spec.mode == crate::connect::ChangelogMode::Upsert
        {
            result.upsert_key = Some(spec.key.clone());
        }

        Ok(())
    }

    /// Adds the node that stores the rows of a materialized view.
    fn add_view(&self, builder: &mut Builder<'_>, name: &str, rows: Stream, done: &mut Assembled) -> Result<()> {
        let rows = builder.materialize(rows)?;
        let rows = known_rows::checked(builder, rows)?;
        let schema: SchemaRef = Arc::new(rows.base.as_arrow().clone());
        let handle = ViewHandle::new(name.to_owned(), self.with_client_names(name, &schema));
        handle.start(builder.cores);
        handle.set_key(rows.unique_keys.iter().min_by_key(|key| key.len()).cloned().unwrap_or_default());
        done.views.insert(name.to_owned(), handle.clone());

        let bound = if rows.kind == ChangeKind::Append { "every row" } else { "the query's current rows" };
        let info = NodeInfo::default()
            .changes(rows.kind)
            .detail(format!("view {name}"))
            .shown(&rows.shown)
            .state("the view's rows", Retention::keys(bound.into()));
        let edge = Edge { from: rows.node, port: rows.port, route: Route::Local };
        builder.add(StreamOp::Materialize(NotCompared(handle)), vec![edge], schema, info);
        Ok(())
    }

    /// The columns of a materialized view as its clients know them.
    fn with_client_names(&self, view: &str, schema: &SchemaRef) -> SchemaRef {
        let mut fields = schema.fields().to_vec();
        for (at, name) in self.client_names.get(view).into_iter().flatten() {
            Arc::make_mut(&mut fields[*at]).set_name(name);
        }
        Arc::new(Schema::new_with_metadata(fields, schema.metadata().clone()))
    }

    /// Adds the nodes that follow all statements: merged sinks, and the paths for rejected rows and for the late rows of earlier
    /// steps.
    pub(crate) fn side_outputs(&self, builder: &mut Builder<'_>, sinks: &mut HashMap<String, Target>, whole: Span) -> Result<()> {
        keyed_sink::merge_inserts(builder)?;
        self.dead_letters(builder, sinks, 0, whole)?;
        let first = builder.plan.nodes.len();
        late_rows::finish(builder, sinks)?;
        self.dead_letters(builder, sinks, first, whole)
    }

    /// Connects the dead letters of the nodes from `first` on.
    fn dead_letters(
        &self,
        builder: &mut Builder<'_>,
        sinks: &mut HashMap<String, Target>,
        first: usize,
        whole: Span,
    ) -> Result<()> {
        let mut by_sink: BTreeMap<String, Vec<NodeId>> = BTreeMap::new();
        for node in builder.rejecting_nodes().into_iter().filter(|node| node.0 as usize >= first) {
            let spec = &builder.plan[node];
            let table = builder.policy_tables.get(&node).unwrap_or(&spec.name);
            let own = self.tables.get(table).and_then(|t| t.on_error.clone());
            if let OnError::DeadLetter(sink) = own.unwrap_or_else(|| self.settings.on_error.clone()) {
                by_sink.entry(sink).or_default().push(node);
            }
        }

        // Dead letters of sinks come last, to stay compatible with checkpoints that lack them.
        for (name, nodes) in by_sink.into_iter().chain(sink::assign_policies(builder, sinks, &self.settings.on_error, first)) {
            let Some(found) = self.dead_letter_table(&name)?.cloned() else {
                return Err(Diagnostic::new(
                    Code::UnknownTable,
                    format!("on_error = dead_letter({name}): table `{name}` does not exist"),
                )
                .at(whole)
                .hint("create it with any of these columns: origin STRING, position BIGINT, code STRING, message STRING, raw STRING"));
            };

            let target = self.target(&found, sinks)?;
            let span = self.tables.get(&found).map_or(whole, |t| t.def.span);

            // The dead-letter sink's own path must not reject into itself.
            let before = builder.policy;
            builder.policy = crate::operators::RowPolicy::Fail;

            let done = sink::rejected(builder, &nodes, target, span);
            builder.policy = before;
            done?;
        }

        Ok(())
    }

    /// The table in `dead_letter(name)`. Its catalog and database may be left out.
    fn dead_letter_table(&self, name: &str) -> Result<Option<&String>> {
        let all = || self.tables.keys();
        let exact = all().find(|table| *table == name).or_else(|| all().find(|table| table.eq_ignore_ascii_case(name)));
        let mut qualified = all().filter(|table| is_short_for(name, table));
        match (exact, qualified.next(), qualified.next()) {
            (None, Some(_), Some(_)) => Err(Diagnostic::new(
                Code::AmbiguousName,
                format!("on_error = dead_letter({name}): several tables have that name"),
            )
            .hint("write dead_letter(catalog.database.table)")),
            (exact, only, _) => Ok(exact.or(only)),
        }
    }

    fn target<'s>(&self, name: &str, sinks: &'s mut HashMap<String, Target>) -> Result<&'s Target> {
        if !sinks.contains_key(name) {
            let planned = self
                .tables
                .get(name)
                .ok_or_else(|| Diagnostic::new(Code::UnknownTable, format!("`{name}` is not a writable table")))?;
            sinks.insert(name.to_owned(), Target::table(planned, self.program)?);
        }
        Ok(&sinks[name])
    }
}

/// Rejects an `EMIT` clause that waits for a window if the query has none.
fn check_emit_has_window(builder: &Builder<'_>, output: &Output, stream: &Stream, emission: &Emission) -> Result<()> {
    let needs_window = matches!(emission.mode, emission::EmissionMode::OnWindowClose) || emission.lateness_us > 0;
    let last = &builder.plan[stream.node].op;

    // An interval join only emits final rows.
    let is_final_join =
        matches!(last, StreamOp::WindowJoin(_)) || (matches!(last, StreamOp::IntervalJoin(_)) && emission.lateness_us == 0);
    if needs_window && !is_final_join && !reaches_window(&output.plan) && !rank::implements_emit(&output.plan, stream, emission) {
        return Err(Diagnostic::new(
            Code::EmitNotPossible,
            "this EMIT clause requires a window aggregation, but the query has none",
        )
        .at(output.emit.mode.as_ref().map_or(output.span, |m| m.span))
        .hint("group by the window_start and window_end of TUMBLE, HOP or CUMULATE"));
    }

    Ok(())
}

/// What the optimizer has moved in a statement whose last node is `last`.
fn moved_conditions(builder: &Builder<'_>, output: &Output, last: NodeId) -> MovedConditions {
    let nodes = builder.plan.upstream_ids(last, |_| !output.moved.is_empty()).into_iter().map(|node| node.0 as usize).collect();
    MovedConditions { statement: output.label.clone(), conditions: output.moved.clone(), nodes }
}

/// Emits the changes of a statement whose windows fire early once per delay.
fn space_early_results(builder: &mut Builder<'_>, stream: Stream, delay_us: Option<i64>) -> Result<Stream> {
    let has_open_windows = || {
        let mut changing = builder
            .plan
            .upstream(stream.node, |node| node.changes == ChangeKind::Retract && !matches!(node.op, StreamOp::EmitEvery { .. }));
        changing.any(|node| matches!(node.op, StreamOp::WindowAggregate { .. } | StreamOp::SessionAggregate { .. }))
    };

    let Some(delay_us) = delay_us.filter(|us| *us > 0 && has_open_windows()) else { return Ok(stream) };
    let mut stream =
        sink::emit(builder, stream, &Emission { mode: emission::EmissionMode::Every(delay_us), ..Emission::default() }, true)?;

    // The watermark doesn't wait for these rows.
    stream.roles.fill(properties::TimeRole::None);
    Ok(stream)
}

/// A bare query's schema. Unnamed columns are named by their expression in SQL syntax rather than DataFusion's.
fn display_schema(builder: &Builder<'_>, stream: &Stream) -> SchemaRef {
    let fields = stream.schema.fields();
    let is_alone = |name: &String| {
        stream.shown.iter().filter(|other| *other == name).count() == 1 && fields.iter().filter(|f| f.name() == name).count() <= 1
    };
    let is_alias = |name: &str, shown: &str| {
        name != shown && name.starts_with("__") && !name.contains('(') && builder.uses(PlanRule::ResultAliases)
    };
    let is_renamed = |name: &str, shown: &String| is_alone(shown) && !is_alias(name, shown);
    let named = fields.iter().zip(&stream.shown).map(|(field, shown)| {
        if is_renamed(field.name(), shown) { Arc::new(field.as_ref().clone().with_name(shown)) } else { field.clone() }
    });
    Arc::new(Schema::new(named.collect::<Vec<_>>()))
}

/// Whether the first stateful node from above is an aggregation over a window.
fn reaches_window(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Aggregate(aggregate) => has_window(plan) || session_call::is_below(aggregate),
        LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) => {
            plan.inputs().into_iter().any(reaches_window)
        }
        _ => false,
    }
}

fn has_window(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Extension(extension) if extension.node.as_any().is::<window_call::WindowTvf>())
        || plan.inputs().into_iter().any(has_window)
}

fn own_columns(name: &str, declared: &QuerySink, schema: SchemaRef, program: Option<&dyn Program>) -> Result<Target> {
    let options = &declared.options;
    let key = declared.key.as_slice();
    let span = declared.span;
    let connector_name = options.required("connector").map_err(|e| table::in_table(e, name, span))?;
    let spec = options.connectors().require(connector_name).map_err(|error| error.at(options.span("connector")))?.spec();
    let make = spec.sink.ok_or_else(|| {
        Diagnostic::new(Code::InvalidOption, format!("cannot write to `{name}`: connector '{}' only supports reading", spec.name))
            .at(span)
    })?;

    if !declared.partitioned_by.is_empty() {
        table_check::takes_partitions(name, spec).map_err(|error| error.at(span))?;
    }

    let table = TableSpec {
        name,
        schema: schema.clone(),
        physical: schema.clone(),
        metadata: Vec::new(),
        primary_key: key.to_vec(),
        partitioned_by: declared.partitioned_by.clone(),
        options,
    };

    let sink = sink::connect(&table, program, make).map_err(|e| table::in_table(e, name, span))?;
    if let Err(mut unknown) = options.finish(&table_options::options_of(options)) {
        return Err(table::in_table(unknown.remove(0), name, span));
    }

    Ok(Target {
        name: name.to_owned(),
        schema,
        primary_key: key.to_vec(),
        lengths: Vec::new(),
        sink,
        connector: spec.name.to_owned(),
    })
}

fn print_sink(schema: &SchemaRef, span: Span) -> Result<SinkRef> {
    let options = Options::default();
    let table = TableSpec {
        name: "result",
        schema: schema.clone(),
        physical: schema.clone(),
        metadata: Vec::new(),
        primary_key: Vec::new(),
        partitioned_by: Vec::new(),
        options: &options,
    };

    let print = connector("print")
        .and_then(|spec| spec.sink)
        .ok_or_else(|| Diagnostic::new(Code::Internal, "connector 'print' is missing").at(span))?;
    print(&table)
}
