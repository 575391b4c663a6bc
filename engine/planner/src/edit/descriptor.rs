//! What the state of a source, an operator or a sink means. Matches and patterns here are exhaustive, so that a new operator or
//! parameter doesn't compile until it is described, or left out with `_`.

mod pattern;

use std::collections::BTreeSet;
use std::fmt::{self, Write as _};
use std::rc::Rc;

use arrow::array::RecordBatch;
use arrow::compute::SortOptions;
use arrow::datatypes::{DataType, FieldRef, SchemaRef};

use super::flow::{Flow, clock_columns, conditions};
use super::sources;
use super::term::{Column, Scope, joined, literal_text, name, quoted, type_suffix, type_text, value_text};
use crate::catalog::ColumnSource;
use crate::job::JobPlan;
use crate::operators::PORT_MAIN;
use crate::operators::aggregate::{AggregateCall, GroupPlan};
use crate::operators::chain::FusedChain;
use crate::operators::changelog::{SinkInput, Unchanged};
use crate::operators::expiry::ExpiryPlan;
use crate::operators::join::{IndexRole, JoinColumn, JoinPlan, JoinSide, JoinWindow, Residual};
use crate::operators::lookup::{LookupPlan, Retractions, TableRows};
use crate::operators::over::{Frame, OverCall, OverFunction, OverPlan};
use crate::operators::rank::{Clock, Partitioning, Ranks, TopNPlan};
use crate::operators::session::SessionPlan;
use crate::operators::temporal_filter::TemporalFilterPlan;
use crate::operators::time_join::{AsOfPlan, Condition, IntervalPlan, JoinInput, Versions};
use crate::operators::window::{WindowPlan, WindowSource};
use crate::runtime::graph::{SinkSpec, SourceSpec};
use crate::stream::op::{AsOfOp, DeltaJoinOp, GroupOp, KnownRowsInput, LookupOp, RowIdentity, SinkOp, SourceOp, StreamOp};
use crate::stream::phrase::digest;
use crate::stream::plan::StreamNode;
use crate::stream::properties::ChangeKind;
use crate::time::WatermarkSpec;

/// Settings that apply from now on.
pub(super) const TTL: &str = "time to live";
pub(super) const LATENESS: &str = "allowed lateness";
pub(super) const WATERMARK: &str = "watermark";
pub(super) const TIME: &str = "time";
pub(super) const CONNECTOR: &str = "connector";

/// Which rules decide about an edit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Class {
    Source,
    Values,
    Sink,
    /// It folds rows into aggregates.
    Aggregate,
    /// It stores rows, which go on producing results.
    #[default]
    Rows,
    /// It stores finished results: a view, or the rows of a sink.
    Results,
    /// It only delays results, so it is complete when it starts empty.
    Buffer,
}

/// An aggregate or a window function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Call {
    /// All but the columns.
    pub shape: String,
    pub columns: Vec<usize>,
}

impl Call {
    pub(super) fn text(&self, input: &Flow) -> String {
        format!("{}({})", self.shape, input.terms(&self.columns).join(", "))
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Descriptor {
    pub kind: &'static str,
    pub class: Class,
    /// The table of a source or a sink, or the name of a view.
    pub table: Option<String>,
    pub inputs: Vec<Flow>,
    /// The key columns of each input.
    pub keys: Vec<Vec<usize>>,
    /// With another value, it is another operator.
    pub parameters: Vec<(&'static str, String)>,
    /// With another value, the operator decides whether its state fits.
    pub settings: Vec<(&'static str, String)>,
    pub calls: Vec<Call>,
    /// Whether its results depend on when rows arrive, so that it can't be fed its input's current rows.
    pub depends_on_time: bool,
    /// Its columns. The flag is set for those whose terms must begin with its id.
    outputs: Vec<(Column, bool)>,
}

/// A node is either described by itself, or as a step of its readers' inputs.
pub(super) enum Described {
    Node(Box<Descriptor>),
    Step(Flow),
}

/// Whether [`describe`] gives a descriptor for this operator.
pub(super) fn has_descriptor(op: &StreamOp) -> bool {
    use StreamOp as O;

    match op {
        O::LookupJoin(lookup) | O::BroadcastJoin(lookup) => {
            lookup.deferral.is_some() || lookup.plan.retractions != Retractions::None
        }
        O::Chain { .. } | O::Union | O::Unnest(_) | O::WindowAssign { .. } | O::Untimed | O::NetChanges | O::DeletedKeys(_) => {
            false
        }
        O::LocalAggregate(_) | O::LocalDistinct { .. } | O::DistinctCount { .. } | O::UpsertOrder(_) => false,
        O::Index { role: IndexRole::Secondary, .. } | O::IndexLookup(_) | O::LastChanges(_) => false,
        O::Index { .. } | O::DeltaJoin(_) => true,
        O::Source(_) | O::Values(_) | O::Sink(_) | O::Materialize(_) => true,
        O::UpsertNormalize { .. } | O::KnownRows { .. } | O::RestoreMetadata { .. } | O::RowTimes { .. } => true,
        O::UpsertMaterialize { .. } | O::EmitEvery { .. } | O::EmitAfterWatermark { .. } | O::TemporalFilter(_) => true,
        O::GroupAggregate(_) | O::Distinct(_) | O::WindowAggregate { .. } => true,
        O::SessionAssign(_) | O::SessionAggregate { .. } => true,
        O::Join(_) | O::CrossJoin(_) | O::WindowJoin(_) | O::Intersect(_) | O::Except(_) => true,
        O::IntervalJoin(_) | O::AsOfJoin(_) | O::TemporalProbe(_) | O::TemporalJoin(_) => true,
        O::TimeSort { .. } | O::FinalSort { .. } | O::FirstRows { .. } | O::TopN(_) | O::MatchRecognize(_) => true,
        O::Deduplicate(_) | O::WindowTopN(_) | O::RunningOver { .. } | O::ChangingOver { .. } => true,
    }
}

/// Describes node `at`. `flows` has the output of each node that it reads.
pub(super) fn describe(job: &JobPlan, at: usize, flows: &[Flow]) -> Described {
    let node = &job.stream.nodes[at];
    let StreamNode {
        name: _,
        op,
        inputs,
        schema,
        policy: _,
        changes,
        bound: _,
        expiry,
        keeps_only_inserts: _,
        window_start: _,
        text: _,
    } = node;

    if let Some(side) = inputs.first().filter(|edge| edge.port != PORT_MAIN && !has_descriptor(op)) {
        let what = if side.port == crate::operators::PORT_LATE { "late rows" } else { "rejected rows" };
        return Described::Step(Flow::side_output(what, schema));
    }

    let inputs: Vec<Flow> = inputs
        .iter()
        .enumerate()
        .map(|(input, edge)| Flow { reader: Some((at, input)), ..flows[edge.from.0 as usize].clone() })
        .collect();
    let first = inputs.first().cloned().unwrap_or_default();

    let mut it = Descriptor { kind: op.kind(), keys: vec![Vec::new(); inputs.len()], inputs, ..Descriptor::default() };
    match op {
        StreamOp::Chain { chain, is_behind_join: _ } => return Described::Step(behind_chain(first, chain)),
        StreamOp::Union => return Described::Step(Flow::union(it.inputs, schema)),
        StreamOp::Unnest(unnest) => return Described::Step(first.unnested(unnest, schema)),
        StreamOp::WindowAssign { input: _, time, spec } => return Described::Step(first.with_windows(*time, *spec, schema)),
        // Its state goes with that of the `UpsertNormalize` behind it.
        StreamOp::UpsertOrder(plan) => return Described::Step(without_column(first, plan.stamps)),
        // It may always start empty, and drops the column of stamps.
        StreamOp::LastChanges(_) => {
            let columns = first.columns[..schema.fields().len()].into();
            return Described::Step(Flow { columns, ..first });
        }
        // These are empty at a checkpoint, or are described with their second phase, which gets the rows that they read.
        StreamOp::Untimed
        | StreamOp::NetChanges
        | StreamOp::DeletedKeys(_)
        | StreamOp::LocalAggregate(_)
        | StreamOp::LocalDistinct { .. }
        | StreamOp::DistinctCount { .. } => return Described::Step(first),
        // An input's first index stands for all of them, and a delta join is described by its inputs, whatever its paths.
        StreamOp::Index { role: IndexRole::Secondary, .. } | StreamOp::IndexLookup(_) => return Described::Step(first),

        StreamOp::Source(source) => it.source(job, node, source),
        StreamOp::Values(rows) => it.values(rows),
        StreamOp::Sink(sink) => it.sink(job, at, sink),
        StreamOp::Materialize(view) => it.view(view.name()),

        StreamOp::UpsertNormalize { key, unknown_deletes: _, unchanged } => it.upsert_normalize(key, unchanged.as_ref()),
        StreamOp::KnownRows { rows, consistency: _, horizon, input } => it.known_rows(rows, *horizon, *input),
        StreamOp::RestoreMetadata { rows, metadata } => it.restore_metadata(rows, first.terms(metadata).join(", ")),
        StreamOp::RowTimes { key } => it.row_times(key),
        StreamOp::UpsertMaterialize { key, inputs } => it.upsert_materialize(key, inputs, schema),
        StreamOp::EmitEvery { interval_us } => it.emit_every(*interval_us),
        StreamOp::EmitAfterWatermark { time } => it.emit_after_watermark(*time),
        StreamOp::TemporalFilter(plan) => it.temporal_filter(plan),

        StreamOp::GroupAggregate(group) | StreamOp::Distinct(group) => it.group(group),
        StreamOp::WindowAggregate { plan, combines: _ } => it.window(plan),
        StreamOp::SessionAssign(plan) | StreamOp::SessionAggregate { plan, combines: _ } => it.session(plan),

        StreamOp::Join(plan)
        | StreamOp::CrossJoin(plan)
        | StreamOp::WindowJoin(plan)
        | StreamOp::Intersect(plan)
        | StreamOp::Except(plan) => it.join(plan),
        StreamOp::Index { .. } => {
            let keys = job.stream.indexes(at).map(|(_, key)| first.terms(key).join(", "));
            it.settings.push(("indexed by", joined(keys, "; ")));
            it.passes(Class::Rows);
        }
        StreamOp::DeltaJoin(op) => it.delta_join(op, flows),
        StreamOp::IntervalJoin(plan) => it.interval_join(plan),
        StreamOp::AsOfJoin(op) | StreamOp::TemporalProbe(op) | StreamOp::TemporalJoin(op) => it.as_of_join(op),
        StreamOp::LookupJoin(lookup) | StreamOp::BroadcastJoin(lookup) => {
            let joined = it.lookup_join(job, lookup);
            if !has_descriptor(op) {
                return Described::Step(joined.with_schema(schema));
            }
        }

        StreamOp::TimeSort { by, clock, ties } => {
            it.settings.extend((!ties.is_empty()).then(|| ("ties", first.terms(ties).join(", "))));
            it.partitioning(by);
            it.clock(Some(*clock));
        }
        StreamOp::FinalSort { by, consistency: _ } => it.partitioning(by),
        StreamOp::FirstRows { by, ranks } => it.first_rows(by, *ranks),
        StreamOp::TopN(plan) | StreamOp::Deduplicate(plan) | StreamOp::WindowTopN(plan) => it.top_n(plan),
        StreamOp::RunningOver { plan, clock } => {
            it.over(plan, *clock);
            it.depends_on_time = true;
        }
        StreamOp::ChangingOver { plan, window, consistency: _ } => it.over(plan, *window),
        StreamOp::MatchRecognize(plan) => it.pattern(plan),
    }

    if let Some(expiry) = expiry {
        it.expiry(expiry);
    }

    if *changes == ChangeKind::Retract && it.class != Class::Sink {
        it.settings.push(("emits", "changes".to_owned()));
    }

    Described::Node(Box::new(it))
}

fn behind_chain(input: Flow, chain: &FusedChain) -> Flow {
    // A backfill would have another time than the retractions that meet it in its epoch.
    let is_transient = input.is_transient || input.retracts && chain.uses_time();
    Flow { is_transient, ..input.through(chain) }
}

fn without_column(input: Flow, column: usize) -> Flow {
    let mut columns = input.columns.to_vec();
    columns.remove(column);
    Flow { columns: columns.into(), ..input }
}

fn flag(is_set: bool, text: &'static str) -> &'static str {
    if is_set { text } else { "" }
}

fn direction(options: SortOptions) -> String {
    format!("{} nulls {}", if options.descending { "desc" } else { "asc" }, if options.nulls_first { "first" } else { "last" })
}

fn passed(columns: &[Column]) -> Vec<(Column, bool)> {
    columns.iter().map(|column| (column.clone(), false)).collect()
}

/// A column of one side of a join.
fn of_side(side: usize, column: &Column) -> Column {
    Column::new(format!("{}({})", ["left", "right"][side], column.term), &column.field, [column])
}

/// The field of a column that gets its own from the node's schema.
fn untyped() -> FieldRef {
    std::sync::Arc::new(arrow::datatypes::Field::new("", DataType::Null, true))
}

/// The table that a sink node writes.
pub(super) fn sink_table(node: &StreamNode, at: usize) -> &str {
    node.name.strip_suffix(&format!("#{at}")).unwrap_or(&node.name)
}

/// The columns `fields` as they are read from `table`.
fn table_rows(job: &JobPlan, table: &str, fields: &[FieldRef]) -> Flow {
    let declared = job.tables.iter().find(|one| one.name == table);
    let column = |field: &FieldRef| {
        let source = declared.and_then(|table| table.sources.get(table.schema.index_of(field.name()).ok()?));
        let own = match source {
            Some(ColumnSource::Metadata { key, is_virtual: _ }) => format!("metadata({})", quoted(key, '\'')),
            Some(ColumnSource::Physical | ColumnSource::Computed(_)) | None => name(field.name()),
        };
        let json = flag(has_json(field), ":json");
        let column = Column::new(format!("{}.{own}{}{json}", name(table), type_suffix(field.data_type())), field, []);
        Column { reads: Rc::new([(table.into(), field.name().as_str().into())].into()), ..column }
    };
    Flow { base: name(table).into(), columns: fields.iter().map(column).collect(), ..Flow::default() }
}

fn has_json(field: &FieldRef) -> bool {
    match field.data_type() {
        DataType::List(inner) | DataType::Map(inner, _) => has_json(inner),
        DataType::Struct(fields) => fields.iter().any(has_json),
        _ => crate::format::columns::is_json(field),
    }
}

fn values_text(rows: &RecordBatch) -> String {
    let row = |at: usize| format!("({})", joined(rows.columns().iter().map(|column| value_text(column, at)), ", "));
    let types = joined(rows.columns().iter().map(|column| type_text(column.data_type())), ", ");
    format!("values_{}", digest(&format!("{types}: {}", joined((0..rows.num_rows()).map(row), ", "))))
}

fn aggregate_call(call: &AggregateCall, width: usize) -> Call {
    let AggregateCall { function, args, filter, distinct, order_by, ignore_nulls, constants, output: _ } = call;
    let mut options: Vec<String> = constants.iter().map(literal_text).collect();
    options.extend(
        [flag(*distinct, "distinct"), flag(*ignore_nulls, "ignore nulls"), flag(filter.is_some(), "filter")].map(str::to_owned),
    );

    // A column after the input's is the row's position in its partition.
    options.extend(order_by.iter().map(|(at, order)| format!("by {}{}", flag(*at >= width, "position "), direction(*order))));
    options.retain(|option| !option.is_empty());

    let function = format!("{function:?}").to_lowercase();
    let shape = if options.is_empty() { function } else { format!("{function}[{}]", options.join(", ")) };
    let columns = args.iter().chain(filter).chain(order_by.iter().map(|(at, _)| at));
    Call { shape, columns: columns.copied().filter(|at| *at < width).collect() }
}

impl Descriptor {
    pub(super) fn parameter(&self, key: &str) -> Option<&str> {
        self.parameters.iter().chain(&self.settings).find(|(name, _)| *name == key).map(|(_, value)| value.as_str())
    }

    /// Each column of the key, as its term in every input.
    pub(super) fn key_terms(&self) -> Vec<Vec<&str>> {
        let terms = |at: usize| self.inputs.iter().zip(&self.keys).map(|(input, key)| &*input.columns[key[at]].term).collect();
        (0..self.keys.first().map_or(0, Vec::len)).map(terms).collect()
    }

    /// Whether the keys are the same, in any order.
    pub(super) fn has_key_of(&self, other: &Self) -> bool {
        let [mut own, mut theirs] = [self, other].map(Self::key_terms);
        own.sort_unstable();
        theirs.sort_unstable();
        own == theirs
    }

    /// The terms of its calls.
    pub(super) fn call_terms(&self) -> BTreeSet<String> {
        self.calls.iter().map(|call| call.text(&self.inputs[0])).collect()
    }

    /// What its readers get, if it is node `at` and has this id.
    pub(super) fn output(&self, at: usize, id: &str, node: &StreamNode) -> Flow {
        debug_assert!(self.class == Class::Sink || self.outputs.len() == node.schema.fields().len(), "{}", node.name);
        let columns = self.outputs.iter().zip(node.schema.fields()).map(|((column, is_own), field)| match is_own {
            true => column.of_operator(id, field),
            false => column.with_field(field),
        });
        Flow::behind(at, id, columns.collect(), node.changes == ChangeKind::Retract)
    }

    /// Gives the result of a call another term. The results of calls are its last columns.
    pub(super) fn rename_result(&mut self, position: usize, text: String) {
        let at = self.outputs.len() - self.calls.len() + position;
        self.outputs[at].0.term = text.into();
    }

    /// It emits the columns of its input.
    fn passes(&mut self, class: Class) {
        self.class = class;
        self.outputs = passed(&self.inputs[0].columns);
    }

    fn add_output(&mut self, text: &str) {
        self.outputs.push((Column::new(text.to_owned(), &untyped(), []), true));
    }

    fn add_call(&mut self, call: Call) {
        let input = &self.inputs[0];
        self.outputs.push((Column::new(call.text(input), &untyped(), call.columns.iter().map(|at| &input.columns[*at])), true));
        self.calls.push(call);
    }

    fn time(&mut self, column: usize) {
        self.parameters.push((TIME, self.inputs[0].columns[column].term.to_string()));
        self.depends_on_time = true;
    }

    fn clock(&mut self, clock: Option<Clock>) {
        let Some(Clock { column, delay_us, is_processing, emits_late: _ }) = clock else { return };
        self.time(column);
        self.parameters.push(("complete after", format!("{delay_us} us{}", flag(is_processing, " of processing time"))));
    }

    fn options(&mut self, job: &JobPlan, table: &str) {
        let matters = |key: &str| self.class == Class::Sink || sources::has_effect(job, table, key);
        let options: Vec<_> = job.table_options.get(table).into_iter().flatten().filter(|(key, _)| matters(key)).collect();
        let options = options.into_iter();
        self.settings.push(("options", joined(options.map(|(key, value)| format!("{key} = {}", quoted(value, '\''))), ", ")));
        self.table = Some(table.to_owned());
    }

    fn source(&mut self, job: &JobPlan, node: &StreamNode, op: &SourceOp) {
        let SourceOp { connector, spec: SourceSpec { source, chain, watermark } } = op;
        self.class = Class::Source;
        self.parameters.push((CONNECTOR, (*connector).to_owned()));
        self.options(job, &node.name);

        let rows = chain.iter().fold(table_rows(job, &node.name, source.planned().schema().fields()), Flow::through);
        if let Some(WatermarkSpec { column, expr, idle_timeout_us: _, max_future_us: _, max_drift: _ }) = watermark {
            self.parameters.push((TIME, rows.columns[*column].term.to_string()));
            self.settings.push((WATERMARK, Scope::new(&rows.columns).term(expr).to_string()));
        }

        if let Some(order) = sources::positional_columns(job, &node.name) {
            self.settings.push(("fields", joined(order.into_iter().map(name), ", ")));
        }
        self.outputs = passed(&rows.columns);
    }

    fn values(&mut self, rows: &RecordBatch) {
        self.class = Class::Values;
        self.parameters.push(("rows", values_text(rows)));
        for number in 1..=rows.num_columns() {
            self.add_output(&format!("column{number}"));
        }
    }

    fn sink(&mut self, job: &JobPlan, at: usize, op: &SinkOp) {
        let node = &job.stream.nodes[at];
        let SinkOp { connector, spec: SinkSpec { sink: _, mode, key } } = op;
        let table = sink_table(node, at);
        self.class = Class::Sink;

        // Where the rows of a bare query go depends on the command.
        let connector = if job.table_options.contains_key(table) { connector.as_str() } else { "result" };
        self.parameters.push((CONNECTOR, connector.to_owned()));
        self.options(job, table);
        self.settings.push(("mode", format!("{mode:?}").to_lowercase()));
        self.settings.push(("columns", joined(node.schema.fields().iter().map(|field| name(field.name())), ", ")));

        // The other inputs are deletes by key.
        self.inputs.truncate(1);
        self.keys = vec![key.clone()];
    }

    fn identity(&mut self, rows: &RowIdentity) {
        let RowIdentity { columns, route } = rows;
        self.keys[0].clone_from(route);
        self.settings.push(("compares", self.inputs[0].terms(columns).join(", ")));
        self.passes(Class::Rows);
    }

    fn grouping(&mut self, keys: &[usize], has_windows: bool, calls: &[AggregateCall]) {
        // The first phases of a grouping all read the same rows.
        self.inputs.truncate(1);
        self.class = Class::Aggregate;
        self.keys = vec![keys.to_vec()];
        self.outputs = keys.iter().map(|at| (self.inputs[0].columns[*at].clone(), false)).collect();

        if has_windows {
            self.window_bounds();
        }

        let width = self.inputs[0].columns.len();
        for call in calls {
            self.add_call(aggregate_call(call, width));
        }
    }

    fn window_bounds(&mut self) {
        for bound in ["window_start", "window_end", "window_time"] {
            self.add_output(bound);
        }
        self.depends_on_time = true;
    }

    fn view(&mut self, name: &str) {
        self.table = Some(name.to_owned());
        self.passes(Class::Results);
    }

    fn upsert_normalize(&mut self, key: &[usize], unchanged: Option<&Unchanged>) {
        // An upsert names its row by key, so it needn't match what is stored.
        self.inputs[0].retracts = false;
        self.keys[0] = key.to_vec();
        self.settings.extend(unchanged.map(|marks| ("unchanged values", marks.column.to_string())));
        self.passes(Class::Rows);
    }

    fn known_rows(&mut self, rows: &RowIdentity, horizon: Option<(usize, i64)>, input: KnownRowsInput) {
        let rows_in = &mut self.inputs[0];
        match input {
            KnownRowsInput::Changes => {}
            KnownRowsInput::Filtered => *rows_in = rows_in.filtered_by_last_column(),
            KnownRowsInput::Reloaded => {
                *rows_in = without_column(rows_in.clone(), rows_in.columns.len() - 1);
                self.parameters.push(("finds", "the difference of a reload".to_owned()));
            }
        }
        self.identity(rows);
        if let Some((column, length_us)) = horizon {
            self.time(column);
            self.settings.push(("horizon", format!("{length_us} us")));
        }
    }

    fn restore_metadata(&mut self, rows: &RowIdentity, metadata: String) {
        self.identity(rows);
        self.settings.push(("metadata", metadata));
    }

    fn row_times(&mut self, key: &[usize]) {
        self.keys[0] = key.to_vec();
        self.passes(Class::Results);
        self.add_output("time");
    }

    fn upsert_materialize(&mut self, key: &[usize], inputs: &[SinkInput], schema: &SchemaRef) {
        // The other inputs are deletes by key.
        self.inputs.truncate(inputs.len());
        self.keys = vec![key.to_vec(); inputs.len()];
        let statements = inputs.iter().map(|input| format!("{:?}{}", input.columns, flag(input.is_append_only, " append")));
        self.settings.push(("writes", joined(statements, ", ")));
        self.outputs = passed(&Flow::union(self.inputs.clone(), schema).columns);
        self.class = Class::Results;
    }

    fn emit_every(&mut self, interval_us: i64) {
        self.settings.push(("interval", format!("{interval_us} us")));
        self.passes(Class::Buffer);
    }

    fn emit_after_watermark(&mut self, time: usize) {
        self.time(time);
        self.passes(Class::Buffer);
    }

    fn temporal_filter(&mut self, plan: &TemporalFilterPlan) {
        let TemporalFilterPlan { input: _, column, present, expires, passes_equal } = plan;
        let present = Scope::new(&clock_columns()).term(present);
        let change = if *expires { "leaves" } else { "enters" };
        self.keys[0] = vec![*column];
        self.parameters.push(("condition", format!("{change} {} {present}", if *passes_equal { "at" } else { "after" })));
        self.passes(Class::Rows);
    }

    fn first_rows(&mut self, by: &Partitioning, ranks: Ranks) {
        self.partitioning(by);
        self.ranks(ranks);
        self.depends_on_time = true;
    }

    fn top_n(&mut self, plan: &TopNPlan) {
        let TopNPlan { by, ranks, ties, append_only: _, window, consistency: _ } = plan;
        self.partitioning(by);
        self.ranks(*ranks);
        self.parameters.push(("ties", format!("{ties:?}")));
        self.clock(*window);
    }

    fn expiry(&mut self, plan: &ExpiryPlan) {
        let ExpiryPlan { input: _, keys: _, ttl_us, renews, retracts, keeps_rows } = plan;
        let flags = [flag(*renews, ", renewed"), flag(*retracts, ", retracted"), flag(*keeps_rows, ", with rows")];
        self.settings.push((TTL, format!("{ttl_us} us{}", flags.concat())));
    }

    fn group(&mut self, op: &GroupOp) {
        let GroupOp {
            plan: GroupPlan { keys, calls, input: _, append_only: _ },
            totals,
            is_second_phase: _,
            withholds_empty_totals,
        } = op;
        self.grouping(keys, false, calls);
        self.parameters.extend((!totals.is_empty()).then(|| ("totals", format!("{totals:?}"))));
        self.settings.extend(withholds_empty_totals.then(|| ("empty totals", "withheld".to_owned())));
    }

    fn window(&mut self, plan: &WindowPlan) {
        let WindowPlan { input: _, windows, keys, calls, append_only: _, emission, lateness_us, late_rows: _ } = plan;
        let input = &self.inputs[0];
        let window = match *windows {
            WindowSource::Assign { time, spec } => format!("{spec} by {}", input.time(time)),
            WindowSource::Attached { window_start, window_end, processing } => {
                input.terms(&[window_start, window_end]).join(" to ") + flag(processing, " of processing time")
            }
        };
        self.parameters.push(("window", window));
        self.settings.extend([("emission", format!("{emission:?}")), (LATENESS, format!("{lateness_us} us"))]);
        self.grouping(keys, true, calls);
    }

    fn session(&mut self, plan: &SessionPlan) {
        let SessionPlan { by, clock, gap_us, calls, emits_open, lateness_us } = plan;
        self.partitioning(by);
        self.clock(Some(*clock));
        self.parameters.push(("gap", format!("{gap_us} us")));
        self.settings.extend([("emits open sessions", emits_open.to_string()), (LATENESS, format!("{lateness_us} us"))]);

        match calls {
            Some(calls) => self.grouping(&by.keys, true, calls),
            None => self.window_bounds(),
        }
    }

    fn partitioning(&mut self, by: &Partitioning) {
        let Partitioning { input: _, keys, order } = by;
        self.keys[0].clone_from(keys);
        let sorted = order.iter().map(|(at, order)| format!("{} {}", self.inputs[0].columns[*at].term, direction(*order)));
        let sorted = joined(sorted, ", ");
        self.parameters.extend((!order.is_empty()).then_some(("order", sorted)));
        self.passes(Class::Rows);
    }

    fn ranks(&mut self, ranks: Ranks) {
        let Ranks { function, from, to, are_shown } = ranks;
        self.parameters.push(("ranks", format!("{function:?} from {from} to {to}")));
        if are_shown {
            self.settings.push(("rank column", "shown".to_owned()));
            self.add_output("rank");
        }
    }

    fn over(&mut self, plan: &OverPlan, clock: Option<Clock>) {
        let OverPlan { by, calls } = plan;
        self.partitioning(by);
        self.clock(clock);

        for OverCall { function, frame: Frame { units, start, end }, output: _ } in calls {
            let plain = |shape: &str| Call { shape: shape.to_owned(), columns: Vec::new() };
            let mut call = match function {
                OverFunction::Place => plain("position"),
                OverFunction::DenseRank => plain("dense_rank"),
                OverFunction::PercentRank => plain("percent_rank"),
                OverFunction::CumeDist => plain("cume_dist"),
                OverFunction::Ntile(buckets) => plain(&format!("ntile[{buckets}]")),
                OverFunction::Value { column, nth, default } => Call {
                    shape: nth.map_or_else(|| "last_value".to_owned(), |nth| format!("value[{nth}]")),
                    columns: [*column].into_iter().chain(*default).collect(),
                },
                OverFunction::Aggregate(call) => aggregate_call(call, by.input.fields().len()),
            };

            let [start, end] = [start, end].map(|bound| bound.map_or_else(String::new, |offset| offset.to_string()));
            call.shape = format!("{}[{units:?} {start}..{end}]", call.shape);
            self.add_call(call);
        }
    }

    fn delta_join(&mut self, op: &DeltaJoinOp, flows: &[Flow]) {
        let DeltaJoinOp { inputs, equal, condition, columns, start: _, path: _, first_lookup: _ } = op;
        let mut inputs = Vec::from_iter(inputs.iter().map(|index| flows[index.0 as usize].clone()));
        let column = |&(input, at): &(usize, usize)| {
            let own = &inputs[input].columns[at];
            Column::new(format!("{}({})", inputs[input].base, own.term), &own.field, [own])
        };
        let classes = equal.iter().map(|class| joined(BTreeSet::from_iter(class.iter().map(|it| column(it).term)), " = "));
        self.parameters.push(("equal", joined(BTreeSet::from_iter(classes), " and ")));

        if let Some((read, filter)) = condition {
            self.parameters.push(("condition", conditions(filter, read.iter().map(column).collect())));
        }
        self.outputs = columns.iter().map(|one| (column(one), true)).collect();

        // The order of FROM means nothing.
        inputs.sort_by(|a, b| a.base.cmp(&b.base));
        self.keys = vec![Vec::new(); inputs.len()];
        self.inputs = inputs;
    }

    fn join(&mut self, plan: &JoinPlan) {
        let JoinPlan {
            kind,
            sides,
            null_safe,
            residual,
            columns,
            output: _,
            window,
            retracts_expired,
            cross_rows_max: _,
            consistency: _,
        } = plan;

        self.keys = vec![(0..null_safe.len()).collect(); 2];
        self.parameters.push(("kind", format!("{kind:?}, alone: {:?} and {:?}", sides[0].alone, sides[1].alone)));
        self.parameters.extend(null_safe.contains(&true).then(|| ("null equals null", format!("{null_safe:?}"))));

        let column = |column: &JoinColumn| match *column {
            JoinColumn::Key(side, at) => of_side(side, &self.inputs[side].columns[at]),
            JoinColumn::Value(side, at) => of_side(side, &self.inputs[side].columns[null_safe.len() + at]),
            JoinColumn::Mark => Column::new("has_match".to_owned(), &untyped(), []),
        };

        if let Some(Residual { columns, input, filter }) = residual {
            // The last column numbers the pairs.
            let pairs = columns.iter().map(column).chain([Column::new("pair".to_owned(), &untyped(), [])]);
            let pairs = pairs.zip(input.fields()).map(|(column, field)| column.with_field(field)).collect();
            self.parameters.push(("condition", conditions(filter, pairs)));
        }

        self.outputs = columns.iter().map(|one| (column(one), true)).collect();
        if let Some(JoinWindow { end, is_processing, late: _ }) = window {
            self.time(*end);
            self.parameters.extend(is_processing.then(|| ("clock", "Processing".to_owned())));
        }

        let mut ttls = Vec::new();
        for JoinSide { input: _, values, append_only: _, alone: _, ttl_us } in sides {
            self.settings.push(("stored values", values.to_string()));
            ttls.push(ttl_us.map_or_else(|| "none".to_owned(), |us| format!("{us} us")));
        }

        if sides.iter().any(|side| side.ttl_us.is_some()) {
            self.settings.push((TTL, ttls.join(" and ") + flag(*retracts_expired, ", retracted")));
        }
    }

    /// Describes the inputs of a join by time, and returns the own columns of each.
    fn timed_sides(&mut self, inputs: &[JoinInput; 2], condition: Option<&Condition>) -> [Vec<Column>; 2] {
        let own = [0, 1].map(|side| {
            let JoinInput { schema: _, width, keys, nulls_match, time } = &inputs[side];
            let columns = &self.inputs[side].columns;
            let time = time.map_or("none", |at| &*columns[at].term);
            self.parameters.push((TIME, format!("{time}{}", flag(*nulls_match, ", null equals null"))));
            self.settings.push(("stored values", width.to_string()));
            self.keys[side].clone_from(keys);
            columns[..*width].iter().map(|column| of_side(side, column)).collect::<Vec<_>>()
        });
        self.parameters.extend(condition.map(|condition| ("condition", pair_condition(condition, own.concat()))));
        self.depends_on_time = true;
        own
    }

    fn interval_join(&mut self, plan: &IntervalPlan) {
        use datafusion::common::JoinType as J;

        let IntervalPlan { inputs, kind, distance_us, condition, clock, slack_us, late: _, output: _ } = plan;
        let [left, right] = self.timed_sides(inputs, condition.as_ref());
        let columns = match kind {
            J::Inner | J::Left | J::Right | J::Full => [left, right].concat(),
            J::LeftSemi | J::LeftAnti | J::LeftMark => left,
            J::RightSemi | J::RightAnti | J::RightMark => right,
        };

        self.outputs = columns.into_iter().map(|column| (column, true)).collect();
        if matches!(kind, J::LeftMark | J::RightMark) {
            self.add_output("has_match");
        }

        let distance = format!("{} to {} us, slack {slack_us} us", distance_us.start(), distance_us.end());
        self.parameters.extend([("kind", format!("{kind:?}")), ("distance", distance), ("clock", format!("{clock:?}"))]);
    }

    fn as_of_join(&mut self, op: &AsOfOp) {
        let AsOfOp { plan, filter, retractions } = op;
        let AsOfPlan {
            inputs,
            direction,
            versions,
            offsets_us,
            shows_offsets,
            is_outer,
            condition,
            clock,
            slack_us,
            late: _,
            output: _,
        } = plan;
        self.outputs = self.timed_sides(inputs, condition.as_ref()).concat().into_iter().map(|column| (column, true)).collect();

        if *shows_offsets {
            self.add_output("offset");
            self.add_output("offset_time");
        }

        let versions = match versions {
            Versions::Events => "events",
            Versions::Upserts => "upserts",
            Versions::Changes(_) => "changes",
        };

        self.parameters.extend([
            ("kind", format!("{direction:?} over {versions}{}", flag(*is_outer, ", outer"))),
            ("offsets", format!("{offsets_us:?} us, slack {slack_us} us")),
            ("clock", format!("{clock:?}")),
        ]);

        self.parameters.extend(filter.map(|at| ("versions pass if", self.inputs[1].columns[at].term.to_string())));
        self.settings.extend(retractions.as_ref().map(|(compared, _)| ("compares", self.inputs[0].terms(compared).join(", "))));
    }

    /// Also returns its output, for a lookup that keeps no state.
    fn lookup_join(&mut self, job: &JobPlan, op: &LookupOp) -> Flow {
        let LookupOp { plan, deferral, table: table_op } = op;
        let LookupPlan { left, retractions, right, access: _, options: _, policy: _, condition, is_outer, output: _ } = plan;
        let TableRows { name: table, chains, input } = right;
        let rows = self.inputs[0].clone();
        let fields = table_op.source().map(|spec| spec.source.planned().schema().fields().clone()).unwrap_or_default();
        let table = if let StreamOp::Values(rows) = &**table_op { values_text(rows) } else { table.clone() };
        let found = chains.iter().fold(table_rows(job, &table, &fields), Flow::through);

        let prefix = rows.next_expansion("lookup");
        let found_columns = found.columns[..input.width].iter();
        let found_columns =
            found_columns.map(|column| Column::new(format!("{prefix}({})", column.term), &column.field, [column]));
        let columns: Vec<Column> = rows.columns[..left.width].iter().cloned().chain(found_columns).collect();
        let keys = format!("({}) = ({})", rows.terms(&left.keys).join(", "), found.terms(&input.keys).join(", "));
        let rest = condition.as_ref().map(|condition| format!(" and {}", pair_condition(condition, columns.clone())));
        let join = format!("{}lookup in ({}) on {keys}{}", flag(*is_outer, "outer "), found.rows(), rest.unwrap_or_default());

        self.keys[0].clone_from(&left.keys);
        self.parameters.push(("join", join.clone()));
        self.settings.push(("looked up", joined(columns[left.width..].iter().map(|column| &column.term), ", ")));

        match retractions {
            Retractions::None | Retractions::SameTable => self.class = Class::Buffer,
            Retractions::Pinned(identity, _) => self.settings.push(("compares", rows.terms(identity).join(", "))),
        }

        self.parameters.extend(deferral.map(|_| ("waits for answers", "true".to_owned())));
        self.outputs = passed(&columns);
        Flow { is_transient: true, ..rows.expanded(&join, columns) }
    }
}

fn pair_condition(condition: &Condition, columns: Vec<Column>) -> String {
    let Condition { pairs, filter } = condition;
    conditions(filter, columns.iter().zip(pairs.fields()).map(|(column, field)| column.with_field(field)).collect())
}

/// The canonical text: equal texts mean equal records.
impl fmt::Display for Descriptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind)?;
        if let Some(table) = self.table.as_ref().filter(|_| self.class != Class::Results) {
            write!(f, " {}", name(table))?;
        }

        for (input, key) in self.inputs.iter().zip(&self.keys) {
            write!(f, "\n  input: {}{}\n    columns: {}", input.rows(), flag(input.retracts, ", retracting"), input.layout())?;
            if !key.is_empty() {
                write!(f, "\n    key: {}", input.terms(key).join(", "))?;
            }
        }

        for (key, value) in self.parameters.iter().chain(&self.settings).filter(|(_, value)| !value.is_empty()) {
            write!(f, "\n  {key}: {value}")?;
        }

        for call in &self.calls {
            write!(f, "\n  call: {}", call.text(&self.inputs[0]))?;
        }

        if self.class == Class::Source {
            write!(f, "\n  reads: {}", joined(self.outputs.iter().map(|(column, _)| &column.term), ", "))?;
        }

        f.write_char('\n')
    }
}
