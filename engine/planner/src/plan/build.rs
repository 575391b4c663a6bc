//! Turns an optimized logical plan into nodes of a graph. Each logical node has an arm; one that can't be run is refused here, with a code.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::tree_node::TreeNode;
use datafusion::common::{Column, DFSchema, DFSchemaRef, DataFusionError, ScalarValue};
use datafusion::logical_expr::expr::{AggregateFunction as AggregateExpr, AggregateFunctionParams};
use datafusion::logical_expr::{Aggregate, Expr, ExprSchemable, LogicalPlan};

use super::compile::{self, LogicalStep, column_at, compile, literal};
use super::diagnose::diagnose;
use super::emission::Emission;
use super::explain::NodeInfo;
use super::join::settings::JoinSettings;
use super::program::Program;
use super::session::{Leaf, LeafKind};
use super::settings::{AggregatePhases, LengthPolicy};
use super::source::Tables;
use super::spelling::spell;
use super::stream::{ChangeKind, PendingWindow, StateBound, Stream, TimeRole, WindowId, plain_column};
use super::time_rules::TimeRules;
use super::window_node::WindowTvf;
use crate::connect::values::ValuesSource;
use crate::error::{Code, Diagnostic, Result, Span};
use crate::ids::NodeId;
use crate::operators::aggregate::{AggregateCall, AggregateFunction};
use crate::operators::chain::{ChainOperator, FusedChain, Step};
use crate::operators::unnest::Unnest;
use crate::operators::window::WindowKind;
use crate::operators::{Operator, PORT_MAIN, PORT_REJECTED, RowPolicy};
use crate::runtime::graph::{Graph, Input, NodeSpec, OperatorFactory, Role, Route, SourceSpec};
use crate::state::Consistency;
use crate::time::Zone;

/// Builds the graph of one job.
pub(super) struct Builder<'t> {
    /// The embedding program, if it provides its own tables.
    pub program: Option<&'t dyn Program>,
    pub graph: Graph,
    pub infos: Vec<NodeInfo>,
    pub tables: Tables<'t>,
    /// Streams and materialized views, by name.
    pub shared: HashMap<String, Stream>,
    /// Their queries.
    pub shared_plans: HashMap<String, LogicalPlan>,
    /// Planned subplans. The flag is `derives_bounds`.
    memo: HashMap<(LogicalPlan, Emission, bool), Stream>,
    pub policy: RowPolicy,
    pub consistency: Consistency,
    /// Non-source nodes governed by a table's `on_error`, mapped to that table's name.
    pub judged_as: HashMap<NodeId, String>,
    pub cores: usize,
    pub allowed_future_us: Option<i64>,
    pub phases: AggregatePhases,
    pub joins: JoinSettings,
    pub lengths: LengthPolicy,
    /// The rules for time zones and precision, for sinks that take times as another type.
    pub times: TimeRules,
    /// Whether to bound state by conditions that only imply a window or an interval. That makes rows late which a plain join or
    /// aggregation accepts, and has other state, so it is reserved for otherwise refused statements and their inputs.
    pub derives_bounds: bool,
    pub next_window: u32,
    pub top_ns: super::rank::Planned,
    /// Where late rows of the current statement go: set by window aggregations, read by the statement's planner.
    pub late_outputs: Vec<(NodeId, SchemaRef)>,
    pub late: super::late_rows::LateSteps,
    pub ttl_hints: super::expiry::Hints,
    /// The current statement, for errors without a span of their own.
    pub statement: Span,
}

impl<'t> Builder<'t> {
    pub(super) fn new(tables: Tables<'t>, policy: RowPolicy, cores: usize) -> Self {
        Self {
            program: None,
            graph: Graph::default(),
            infos: Vec::new(),
            tables,
            shared: HashMap::new(),
            shared_plans: HashMap::new(),
            memo: HashMap::new(),
            policy,
            consistency: Consistency::Strict,
            judged_as: HashMap::new(),
            cores,
            allowed_future_us: None,
            phases: AggregatePhases::Auto,
            joins: JoinSettings::default(),
            lengths: LengthPolicy::default(),
            times: TimeRules { zone: Zone::UTC },
            derives_bounds: false,
            next_window: 0,
            top_ns: HashMap::new(),
            late_outputs: Vec::new(),
            late: Default::default(),
            ttl_hints: Default::default(),
            statement: Span { start: 0, end: 0 },
        }
    }

    /// Adds a node; its id is its index.
    pub(super) fn add(&mut self, kind: &str, role: Role, inputs: Vec<Input>, schema: SchemaRef, info: NodeInfo) -> NodeId {
        let id = NodeId(self.graph.nodes.len() as u32);
        let name = format!("{kind}#{id}");
        let mut policy = self.policy;
        if !matches!(role, Role::Source(_) | Role::Sink(_))
            && let Some(table) = self.judging_table(&inputs)
        {
            policy = self.graph.nodes[inputs[0].from.0 as usize].policy;
            self.judged_as.insert(id, table);
        }
        self.graph.nodes.push(NodeSpec { id, name: name.clone(), role, inputs, policy, schema });
        self.infos.push(NodeInfo { name, statement: Some(self.statement), ..info });
        id
    }

    pub(super) fn operator(
        &mut self,
        kind: &str,
        factory: OperatorFactory,
        inputs: Vec<Input>,
        schema: SchemaRef,
        info: NodeInfo,
    ) -> NodeId {
        self.add(kind, Role::Operator(factory), inputs, schema, info)
    }

    pub(super) fn refuse(&self, error: &DataFusionError) -> Diagnostic {
        diagnose(error, self.statement)
    }

    pub(super) fn unsupported(&self, code: Code, what: &str, hint: &str) -> Diagnostic {
        Diagnostic::new(code, what).at(self.statement).hint(hint)
    }

    /// Plans `plan`. `emission` is for the topmost stateful node.
    pub(super) fn build(&mut self, plan: &LogicalPlan, emission: &Emission) -> Result<Stream> {
        let key = (plan.clone(), self.late.written(emission), self.derives_bounds);
        let shareable = !matches!(
            plan,
            LogicalPlan::TableScan(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Projection(_) | LogicalPlan::Filter(_)
        );
        if shareable && let Some(stream) = self.memo.get(&key) {
            return Ok(stream.clone());
        }
        let stream = super::late_rows::build_node(self, plan, emission)?;
        if shareable {
            self.memo.insert(key, stream.clone());
        }
        Ok(stream)
    }

    pub(super) fn build_node(&mut self, plan: &LogicalPlan, emission: &Emission) -> Result<Stream> {
        if let Some(join) = super::time_join::TimeJoin::of(plan) {
            return super::time_join::plan_node(self, join, emission);
        }
        if let LogicalPlan::Join(join) = plan
            && let Some(stream) = super::time_join::plan(self, join, emission)?
        {
            return super::join::settings::refuse_hints(self, join).map(|()| stream);
        }
        if let Some(operation) = super::join::set_operation::SetOperation::of(plan) {
            return operation.plan(self, emission);
        }
        if let Some(stream) = super::rank::bounded(self, plan, emission)? {
            return Ok(stream);
        }
        if let Some(session) = super::session_node::as_session(plan) {
            return super::session_window::assign(self, session, emission);
        }
        match plan {
            LogicalPlan::TableScan(scan) => {
                let leaf = scan
                    .source
                    .downcast_ref::<Leaf>()
                    .ok_or_else(|| Diagnostic::new(Code::Internal, format!("`{}` is no table of the job", scan.table_name)))?
                    .clone();
                let stream = match leaf.kind {
                    LeafKind::Table => self.source(&leaf.name)?,
                    LeafKind::Shared => self
                        .shared
                        .get(&leaf.name)
                        .cloned()
                        .ok_or_else(|| Diagnostic::new(Code::Internal, format!("`{}` is not planned", leaf.name)))?,
                };
                let exprs: Vec<Expr> = scan
                    .projected_schema
                    .fields()
                    .iter()
                    .map(|field| Expr::Column(Column::new_unqualified(field.name())))
                    .collect();
                let unqualified = compile::unqualified(stream.schema.as_arrow()).map_err(|e| self.refuse(&e))?;
                stream.rename(&unqualified).project(&exprs, &scan.projected_schema).map_err(|e| self.refuse(&e))
            }
            LogicalPlan::Projection(projection) => {
                if projection.expr.iter().any(|e| e.exists(|x| Ok(matches!(x, Expr::WindowFunction(_)))).unwrap_or(false)) {
                    return Err(self.over());
                }
                let input = self.build(&projection.input, emission)?;
                self.check_deterministic(&input, projection.expr.iter())?;
                input.project(&projection.expr, &projection.schema).map_err(|e| self.refuse(&e))
            }
            LogicalPlan::Filter(filter) => {
                let input = self.build(&filter.input, emission)?;
                super::temporal_filter::filter(self, input, &filter.predicate)
            }
            LogicalPlan::SubqueryAlias(alias) => Ok(self.build(&alias.input, emission)?.rename(&alias.schema)),
            LogicalPlan::Union(union) => {
                let mut inputs = Vec::new();
                for input in &union.inputs {
                    inputs.push(self.build(input, emission)?);
                }
                self.union(inputs, &union.schema)
            }
            LogicalPlan::Aggregate(aggregate) => self.aggregate(aggregate, emission),
            LogicalPlan::Extension(extension) => match extension.node.as_any().downcast_ref::<WindowTvf>() {
                Some(window) => self.window(window),
                None => Err(Diagnostic::new(Code::Internal, format!("unknown plan node {}", extension.node.name()))),
            },
            LogicalPlan::Unnest(unnest) => self.unnest(unnest),
            LogicalPlan::Values(values) => {
                let rows: Vec<&[Expr]> = values.values.iter().map(Vec::as_slice).collect();
                self.values(&rows, &values.schema)
            }
            LogicalPlan::EmptyRelation(empty) => {
                let one: &[Expr] = &[];
                let rows: Vec<&[Expr]> = if empty.produce_one_row { vec![one] } else { Vec::new() };
                self.values(&rows, &empty.schema)
            }
            LogicalPlan::Join(join) => super::join::plan(self, join, emission),
            LogicalPlan::Window(window) => super::rank::over(self, window, emission),
            LogicalPlan::Sort(sort) => super::rank::sort(self, sort, emission),
            LogicalPlan::Limit(limit) => super::rank::limit(self, limit, emission),
            LogicalPlan::RecursiveQuery(_) => {
                Err(self.unsupported(Code::Unsupported, "WITH RECURSIVE can't be run", "there is no other way yet"))
            }
            LogicalPlan::Subquery(_) => {
                Err(self.unsupported(Code::UnsupportedJoin, "LATERAL can't be run here", "write a join with ON"))
            }
            _ => Err(self.unsupported(
                Code::Unsupported,
                "a part of this statement can't be run",
                "docs/guide/sql.md says what a query may be made of",
            )),
        }
    }

    pub(super) fn over(&self) -> Diagnostic {
        self.unsupported(
            Code::UnsupportedOver,
            "an OVER window can only stand in SELECT, QUALIFY and ORDER BY",
            "compute it in a subquery",
        )
    }

    /// Rejects volatile functions over retractable rows, since a retraction would not match its insert.
    pub(super) fn check_deterministic<'e>(&self, input: &Stream, exprs: impl Iterator<Item = &'e Expr>) -> Result<()> {
        if input.kind == ChangeKind::Append {
            return Ok(());
        }
        for expr in exprs {
            let volatile = expr
                .exists(|e| {
                    Ok(matches!(e, Expr::ScalarFunction(call)
                        if call.func.signature().volatility == datafusion::logical_expr::Volatility::Volatile))
                })
                .unwrap_or(false);
            if volatile {
                return Err(self.unsupported(
                    Code::NonDeterministic,
                    "a function that is not deterministic (now(), random(), uuid()) is computed over rows that may be retracted",
                    "compute it before the aggregation, over the rows as they arrive",
                ));
            }
        }
        Ok(())
    }

    fn source(&mut self, name: &str) -> Result<Stream> {
        if let Some(stream) = self.tables.built.get(name) {
            return Ok(stream.clone());
        }
        let stream = super::source::build(self, name)?;
        self.tables.built.insert(name.to_owned(), stream.clone());
        Ok(stream)
    }

    /// `node` and the nodes that it reads, directly or not, as far as `follows` holds for them.
    pub(super) fn upstream(&self, node: NodeId, follows: impl Fn(&NodeInfo) -> bool) -> HashSet<usize> {
        let (mut open, mut seen) = (vec![node.0 as usize], HashSet::new());
        while let Some(at) = open.pop() {
            if follows(&self.infos[at]) && seen.insert(at) {
                open.extend(self.graph.nodes[at].inputs.iter().map(|input| input.from.0 as usize));
            }
        }
        seen
    }

    /// Removes the last node, an unused source.
    pub(super) fn remove_last_source(&mut self) {
        let removed = self.graph.nodes.pop().map(|node| node.id);
        self.infos.pop();
        self.tables.built.retain(|_, stream| Some(stream.node) != removed);
        self.memo.retain(|_, stream| Some(stream.node) != removed);
    }

    fn values(&mut self, rows: &[&[Expr]], schema: &DFSchemaRef) -> Result<Stream> {
        let arrow: SchemaRef = Arc::new(schema.as_arrow().clone());
        let empty = DFSchema::empty();
        let one_row = arrow::array::RecordBatch::try_new_with_options(
            Arc::new(Schema::empty()),
            Vec::new(),
            &arrow::array::RecordBatchOptions::new().with_row_count(Some(1)),
        )
        .map_err(|e| Diagnostic::new(Code::Internal, e.to_string()))?;
        let mut columns: Vec<Vec<ScalarValue>> = vec![Vec::with_capacity(rows.len()); arrow.fields().len()];
        for row in rows {
            for (at, expr) in row.iter().enumerate() {
                let value = compile::physical(expr, &empty)
                    .and_then(|p| p.evaluate(&one_row)?.into_array(1))
                    .and_then(|array| ScalarValue::try_from_array(&array, 0))
                    .and_then(|value| value.cast_to(arrow.field(at).data_type()))
                    .map_err(|e| self.refuse(&e))?;
                columns[at].push(value);
            }
        }
        let arrays = columns
            .into_iter()
            .zip(arrow.fields())
            .map(|(values, field)| {
                if values.is_empty() {
                    Ok(arrow::array::new_empty_array(field.data_type()))
                } else {
                    ScalarValue::iter_to_array(values)
                }
            })
            .collect::<Result<Vec<_>, _>>()
            .map_err(|e| self.refuse(&e))?;
        let nullable: SchemaRef =
            Arc::new(Schema::new(arrow.fields().iter().map(|f| f.as_ref().clone().with_nullable(true)).collect::<Vec<_>>()));
        let batch = arrow::array::RecordBatch::try_new_with_options(
            nullable.clone(),
            arrays,
            &arrow::array::RecordBatchOptions::new().with_row_count(Some(rows.len())),
        )
        .map_err(|e| Diagnostic::new(Code::Internal, e.to_string()))?;
        let spec = SourceSpec { source: ValuesSource::new(batch), chain: None, watermark: None };
        let info = NodeInfo::new("Values").detail(format!("{} rows", rows.len()));
        let node = self.add("Values", Role::Source(spec), Vec::new(), nullable.clone(), info);
        let base = compile::unqualified(&nullable).map_err(|e| self.refuse(&e))?;
        let roles = vec![TimeRole::None; base.fields().len()];
        Ok(Stream::behind(node, base, roles, ChangeKind::Append, false).rename(schema))
    }

    /// Adds nodes for a stream's window and steps; afterwards it has neither.
    pub(super) fn materialize(&mut self, stream: Stream) -> Result<Stream> {
        self.place(stream, None)
    }

    /// Like `materialize`. Rows whose column `event_time` is NULL are refused while their original columns are still known.
    fn place(&mut self, mut stream: Stream, event_time: Option<usize>) -> Result<Stream> {
        if let Some(window) = stream.window.take() {
            let before = Stream {
                steps: window.before.clone(),
                notes: window.notes.clone(),
                shown: window.shown.clone(),
                schema: window.input.clone(),
                window: None,
                roles: vec![TimeRole::None; window.input.fields().len()],
                unique_keys: Vec::new(),
                ..stream.clone()
            };
            let placed = self.place(before, (!window.id.is_processing).then_some(window.time))?;
            let (node, schema) = super::window::assign(self, &placed, &window)?;
            stream.node = node;
            stream.port = PORT_MAIN;
            stream.base = with_types(&window.output, &schema).map_err(|e| self.refuse(&e))?;
        }
        if !stream.steps.iter().all(|step| matches!(step, LogicalStep::Rename(_))) {
            let mut chain = compile(&stream.base, &stream.steps).map_err(|e| self.refuse(&e))?;
            if let Some(column) = event_time {
                chain = chain.with_event_time(column);
            }
            let info = NodeInfo::new("Chain").notes(&stream.notes).shown(&stream.shown);
            let schema = chain.output().clone();
            let make =
                if super::join::halves_updates(self, stream.node) { ChainOperator::behind_join } else { ChainOperator::new };
            let factory: OperatorFactory = Arc::new(move |_| Ok(Box::new(make(chain.clone())) as Box<dyn Operator>));
            let input = Input { from: stream.node, port: stream.port, route: Route::Local };
            stream.node = self.operator("Chain", factory, vec![input], schema.clone(), info.kind(stream.kind));
            stream.port = PORT_MAIN;
            stream.base = with_types(&stream.schema, &schema).map_err(|e| self.refuse(&e))?;
        } else {
            stream.base = with_types(&stream.schema, stream.base.as_arrow()).map_err(|e| self.refuse(&e))?;
        }
        stream.schema = stream.base.clone();
        stream.steps.clear();
        stream.notes.clear();
        Ok(stream)
    }

    /// Projects a stream to `exprs` under `names` and materializes it.
    pub(super) fn columns(&mut self, stream: Stream, exprs: Vec<Expr>, names: &[String]) -> Result<Stream> {
        let exprs: Vec<Expr> = exprs.into_iter().zip(names).map(|(e, n)| e.unalias_nested().data.alias(n)).collect();
        let fields = exprs
            .iter()
            .map(|e| e.to_field(stream.schema.as_ref()).map(|(_, f)| (None, f)))
            .collect::<Result<Vec<_>, _>>()
            .map_err(|e| self.refuse(&e))?;
        let schema = DFSchema::new_with_metadata(fields, HashMap::new()).map_err(|e| self.refuse(&e))?;
        let stream = stream.project(&exprs, &Arc::new(schema)).map_err(|e| self.refuse(&e))?;
        self.materialize(stream)
    }

    pub(super) fn union(&mut self, inputs: Vec<Stream>, schema: &DFSchemaRef) -> Result<Stream> {
        let mut kind = ChangeKind::Append;
        let mut has_watermark = true;
        let mut roles: Option<Vec<TimeRole>> = None;
        let mut nullable = vec![false; schema.fields().len()];
        let mut branches = Vec::new();
        let mut shown: Option<Vec<String>> = None;
        for input in inputs {
            let placed = self.materialize(input)?;
            shown.get_or_insert_with(|| placed.shown.clone());
            kind = kind.and(placed.kind);
            has_watermark &= placed.has_watermark;
            for (at, field) in placed.base.fields().iter().enumerate() {
                nullable[at] |= field.is_nullable();
            }
            roles = Some(match roles {
                None => placed.roles.clone(),
                Some(all) => all.iter().zip(&placed.roles).map(|(a, b)| if a == b { *a } else { TimeRole::None }).collect(),
            });
            branches.push(placed);
        }
        let fields: Vec<Field> =
            schema.fields().iter().zip(nullable).map(|(f, n)| f.as_ref().clone().with_nullable(n || f.is_nullable())).collect();
        let arrow: SchemaRef = Arc::new(Schema::new(fields));
        let mut edges = Vec::new();
        for branch in branches {
            let from = self.relabelled(branch, &arrow)?;
            edges.push(Input { from: from.node, port: from.port, route: Route::Local });
        }
        let shown = shown.unwrap_or_default();
        let info = NodeInfo::new("Union").kind(kind).detail(format!("{} inputs", edges.len())).shown(&shown);
        let node = self.add("Union", Role::Union, edges, arrow.clone(), info);
        let base = with_types(schema, &arrow).map_err(|e| self.refuse(&e))?;
        Ok(Stream { shown, ..Stream::behind(node, base, roles.unwrap_or_default(), kind, has_watermark) })
    }

    /// Gives a branch exactly this schema: it must not be NOT NULL where another branch is nullable.
    fn relabelled(&mut self, branch: Stream, schema: &SchemaRef) -> Result<Stream> {
        if self.graph.nodes[branch.node.0 as usize].schema == *schema {
            return Ok(branch);
        }
        let exprs = (0..schema.fields().len())
            .map(|at| compile::physical(&column_at(&branch.base, at), &branch.base))
            .collect::<Result<Vec<_>, _>>()
            .map_err(|e| self.refuse(&e))?;
        let input: SchemaRef = Arc::new(branch.base.as_arrow().clone());
        let chain = FusedChain::new(&input, vec![Step::Project { exprs, schema: schema.clone() }], false);
        let factory: OperatorFactory = Arc::new(move |_| Ok(Box::new(ChainOperator::new(chain.clone())) as Box<dyn Operator>));
        let edge = Input { from: branch.node, port: branch.port, route: Route::Local };
        let info = NodeInfo::new("Chain").kind(branch.kind).detail("the columns of the union").shown(&branch.shown);
        let node = self.operator("Chain", factory, vec![edge], schema.clone(), info);
        Ok(Stream { node, port: PORT_MAIN, ..branch })
    }

    fn window(&mut self, node: &WindowTvf) -> Result<Stream> {
        let input = self.build(&node.input, &Emission::default())?;
        let mut input = if input.window.is_some() { self.materialize(input)? } else { input };
        let Some(time) = plain_column(&node.time).and_then(|c| input.schema.maybe_index_of_column(c)) else {
            return Err(Diagnostic::new(Code::Internal, "a window's time column is gone").at(node.span));
        };
        let role = input.roles[time];
        let is_processing = match role {
            TimeRole::Processing => true,
            TimeRole::Event => false,
            TimeRole::WindowTime(id) => id.is_processing,
            TimeRole::None | TimeRole::WindowStart(_) | TimeRole::WindowEnd(_) | TimeRole::Window(_) => {
                let name = &node.time_name;
                let is_joined =
                    self.upstream(input.node, |_| true).iter().any(|at| matches!(self.infos[*at].kind, "Join" | "CrossJoin"));
                let hint = if role == TimeRole::None && is_joined {
                    "no column is event time behind a regular join: use an interval, window, temporal or lookup join".into()
                } else if role == TimeRole::None {
                    format!("declare WATERMARK FOR {name} AS {name} - INTERVAL '5' SECOND in its CREATE TABLE, or use PROCTIME()")
                } else {
                    "use the inner window's window_time".into()
                };
                return Err(Diagnostic::new(
                    Code::NoTimeAttribute,
                    format!("`{name}` is no time column: nothing says when a window is complete"),
                )
                .at(node.span)
                .hint(hint));
            }
        };
        let number = self.next_window;
        self.next_window += 1;
        let is_cumulative = matches!(node.spec.kind(), WindowKind::Cumulate { .. });
        let length_us = match node.spec.kind() {
            WindowKind::Tumble { size } | WindowKind::Hop { size, .. } if (size.months, size.days) == (0, 0) => Some(size.micros),
            _ => None,
        };
        let id = WindowId { number, is_processing, is_cumulative, length_us, session: None };
        let mut roles = input.roles.clone();
        for r in &mut roles {
            // The columns of an earlier window lose their time roles.
            if matches!(r, TimeRole::WindowStart(_) | TimeRole::WindowEnd(_) | TimeRole::WindowTime(_) | TimeRole::Window(_)) {
                *r = TimeRole::None;
            }
        }
        roles.extend([TimeRole::WindowStart(id), TimeRole::WindowEnd(id), TimeRole::WindowTime(id)]);
        let output = datafusion::logical_expr::UserDefinedLogicalNodeCore::schema(node).clone();
        input.window = Some(PendingWindow {
            id,
            spec: node.spec,
            before: std::mem::take(&mut input.steps),
            notes: std::mem::take(&mut input.notes),
            shown: input.shown.clone(),
            input: input.schema.clone(),
            time,
            output: output.clone(),
        });
        input.shown.extend(["window_start", "window_end", "window_time"].map(str::to_owned));
        input.unique_keys.clear();
        input.schema = output;
        input.roles = roles;
        Ok(input)
    }

    fn aggregate(&mut self, aggregate: &Aggregate, emission: &Emission) -> Result<Stream> {
        let input = super::session_window::aggregate_input(self, aggregate, emission)?;
        self.ttl_hints.turn_to(&aggregate.input);
        if let [Expr::GroupingSet(sets)] = aggregate.group_expr.as_slice() {
            return self.grouping_sets(aggregate, sets, input, emission);
        }
        let keys = aggregate.group_expr.clone();
        if let Some(end) = super::window_value::DerivedEnd::of_keys(self, &input, &keys) {
            return end.aggregate(self, input, aggregate, emission);
        }
        self.aggregate_over(input, &keys, &aggregate.aggr_expr, &aggregate.schema, emission, &[])
    }

    pub(super) fn aggregate_over(
        &mut self,
        input: Stream,
        keys: &[Expr],
        aggregates: &[Expr],
        schema: &DFSchemaRef,
        emission: &Emission,
        totals: &[u64],
    ) -> Result<Stream> {
        self.check_deterministic(&input, keys.iter().chain(aggregates))?;
        let calls = Calls { totals: totals.to_vec(), ..Calls::collect(self, &input, aggregates)? };
        let window = super::window::group_window(self, &input, keys)?;
        match window {
            Some(window) if window.id.session.is_some() => {
                super::session_window::aggregate(self, input, keys, &window, calls, schema, emission)
            }
            Some(window) => super::window::aggregate(self, input, keys, &window, calls, schema, emission),
            None => super::group::aggregate(self, input, keys, calls, schema, emission),
        }
    }

    fn unnest(&mut self, unnest: &datafusion::logical_expr::Unnest) -> Result<Stream> {
        let input = self.build(&unnest.input, &Emission::default())?;
        let placed = self.materialize(input)?;
        let arrow: SchemaRef = Arc::new(placed.base.as_arrow().clone());
        let lists: Vec<(usize, usize)> = unnest.list_type_columns.iter().map(|(column, list)| (*column, list.depth)).collect();
        let structs = unnest.struct_type_columns.clone();
        let options = unnest.options.clone();
        let names: Vec<String> = unnest.schema.fields().iter().map(|f| f.name().clone()).collect();
        let make = move || Unnest::new(&arrow, &lists, &structs, &options, &names);
        let output = make().map_err(|e| e.at(self.statement))?.schema().clone();
        let kind = placed.kind;
        let factory: OperatorFactory = Arc::new(move |_| Ok(Box::new(make()?) as Box<dyn Operator>));
        let is_spread = |at: usize| {
            unnest.list_type_columns.iter().any(|(column, _)| *column == at) || unnest.struct_type_columns.contains(&at)
        };
        let spread = (0..placed.shown.len()).filter(|at| is_spread(*at)).map(|at| placed.shown[at].as_str()).collect::<Vec<_>>();
        let shown: Vec<String> = unnest
            .dependency_indices
            .iter()
            .map(|at| if is_spread(*at) { format!("UNNEST({})", placed.shown[*at]) } else { placed.shown[*at].clone() })
            .collect();
        let info = NodeInfo::new("Unnest").kind(kind).shown(&shown).detail(format!("UNNEST({})", spread.join(", ")));
        let edge = Input { from: placed.node, port: placed.port, route: Route::Local };
        let node = self.operator("Unnest", factory, vec![edge], output.clone(), info);
        let base = with_types(&unnest.schema, &output).map_err(|e| self.refuse(&e))?;
        let roles =
            unnest.dependency_indices.iter().map(|at| if is_spread(*at) { TimeRole::None } else { placed.roles[*at] }).collect();
        Ok(Stream { shown, ..Stream::behind(node, base, roles, kind, placed.has_watermark) })
    }

    /// The table whose `on_error` applies to a node that reads these inputs: a table's own policy applies to its rows until they are
    /// combined with those of another table.
    pub(super) fn judging_table(&self, inputs: &[Input]) -> Option<String> {
        let table_of = |input: &Input| {
            let spec = &self.graph.nodes[input.from.0 as usize];
            let has_own = |name: &String| self.tables.planned.get(name).is_some_and(|table| table.on_error.is_some());
            match spec.role {
                // The policy isn't applied to rejected rows again, which would loop forever.
                _ if input.port == PORT_REJECTED => None,
                Role::Source(_) => Some(&spec.name).filter(|name| has_own(name)),
                _ => self.judged_as.get(&input.from),
            }
        };
        let first = table_of(inputs.first()?)?;
        inputs.iter().all(|input| table_of(input) == Some(first)).then(|| first.clone())
    }

    /// Edges for the rejected rows of every node under `dead_letter`.
    pub(super) fn rejecting_nodes(&self) -> Vec<NodeId> {
        self.graph
            .nodes
            .iter()
            .filter(|n| n.policy == RowPolicy::DeadLetter && !matches!(n.role, Role::Sink(_) | Role::Union))
            .map(|n| n.id)
            .collect()
    }

    /// The port of rejected rows.
    pub(super) const REJECTED: usize = PORT_REJECTED;
}

/// Calls of aggregate functions, with the columns that they need besides the keys.
pub(super) struct Calls {
    /// Arguments, filters and order columns. They follow the keys in the aggregation's input.
    pub exprs: Vec<Expr>,
    /// The calls; columns are indexes into `exprs`.
    pub calls: Vec<AggregateCall>,
    /// The calls as the user writes them.
    pub shown: Vec<String>,
    /// Empty grouping sets, which have a row even without input. The last key is the grouping set's id.
    pub totals: Vec<u64>,
}

impl Calls {
    pub(super) fn collect(builder: &Builder<'_>, input: &Stream, aggregates: &[Expr]) -> Result<Self> {
        let mut exprs: Vec<Expr> = Vec::new();
        let mut calls = Vec::new();
        for aggregate in aggregates {
            let plain = aggregate.clone().unalias_nested().data;
            let Expr::AggregateFunction(AggregateExpr { func, params }) = &plain else {
                return Err(Diagnostic::new(Code::Internal, format!("{plain} is no aggregate")));
            };
            let AggregateFunctionParams { args, distinct, filter, order_by, null_treatment } = params;
            let Some(function) = AggregateFunction::from_name(func.name()) else {
                let known: Vec<&str> = AggregateFunction::NAMES.iter().map(|(_, names)| names[0]).collect();
                return Err(builder.unsupported(
                    Code::UnknownFunction,
                    &format!("the aggregate function `{}` can't be run over a stream", func.name()),
                    &format!("there are: {}", known.join(", ")),
                ));
            };
            let mut column = |expr: &Expr| {
                exprs.iter().position(|e| e == expr).unwrap_or_else(|| {
                    exprs.push(expr.clone());
                    exprs.len() - 1
                })
            };
            let mut constants = Vec::new();
            let mut columns = Vec::new();
            for (at, arg) in args.iter().enumerate() {
                match (function, literal(arg)) {
                    // count(*) is count(1): a constant that is not NULL counts rows.
                    (AggregateFunction::Count, Some(value)) if !value.is_null() && !distinct => {}
                    (AggregateFunction::StringAgg, Some(value)) if at == 1 => constants.push(value.clone()),
                    (AggregateFunction::StringAgg, None) if at == 1 => {
                        return Err(builder.unsupported(
                            Code::InvalidArgument,
                            "the separator of string_agg must be a constant",
                            "write it as 'text'",
                        ));
                    }
                    _ => columns.push(column(arg)),
                }
            }
            let filter = filter.as_ref().map(|f| column(f));
            let order_by = order_by
                .iter()
                .map(|s| (column(&s.expr), arrow::compute::SortOptions { descending: !s.asc, nulls_first: s.nulls_first }))
                .collect();
            let ignore_nulls = matches!(null_treatment, Some(datafusion::logical_expr::expr::NullTreatment::IgnoreNulls));
            // The output's type is determined when the input's columns are known. The name is only used in messages.
            let output = Arc::new(Field::new(spell(aggregate, input.names()), DataType::Null, true));
            calls.push(AggregateCall {
                function,
                args: columns,
                filter,
                distinct: *distinct,
                order_by,
                ignore_nulls,
                constants,
                output,
            });
        }
        let shown = aggregates.iter().map(|aggregate| spell(aggregate, input.names())).collect();
        Ok(Self { exprs, calls, shown, totals: Vec::new() })
    }

    /// Whether each call keeps a fixed number of values of a group, not each distinct value.
    pub(super) fn are_of_fixed_size(&self, append_only: bool) -> bool {
        use AggregateFunction as F;
        self.calls.iter().all(|call| match call.function {
            F::ArrayAgg | F::StringAgg => false,
            F::Min | F::Max | F::FirstValue | F::LastValue | F::ArgMin | F::ArgMax => append_only,
            _ => !call.distinct,
        })
    }

    /// The calls over an input whose columns `offset..` are `exprs`, with their result types.
    pub(super) fn over(self, input: &SchemaRef, offset: usize) -> Result<Vec<AggregateCall>> {
        self.calls
            .into_iter()
            .map(|mut call| {
                for at in &mut call.args {
                    *at += offset;
                }
                call.filter = call.filter.map(|f| f + offset);
                for (at, _) in &mut call.order_by {
                    *at += offset;
                }
                let types: Vec<DataType> = call.args.iter().map(|at| input.field(*at).data_type().clone()).collect();
                let kind = call.function.return_type(&types)?;
                call.output = Arc::new(Field::new(call.output.name(), kind, call.function != AggregateFunction::Count));
                Ok(call)
            })
            .collect()
    }
}

/// Renames the leading columns to `names`, for messages about a group.
pub(super) fn with_names(columns: &Schema, names: &[String]) -> SchemaRef {
    let fields = columns.fields().iter().enumerate().map(|(at, field)| match names.get(at) {
        Some(name) => Arc::new(field.as_ref().clone().with_name(name)),
        None => field.clone(),
    });
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// Combines the names of `schema` with the types of `real`.
pub(super) fn with_types(schema: &DFSchemaRef, real: &Schema) -> Result<DFSchemaRef, DataFusionError> {
    let fields = schema
        .iter()
        .zip(real.fields())
        .map(|((q, f), r)| {
            let field = Field::new(f.name(), r.data_type().clone(), r.is_nullable()).with_metadata(f.metadata().clone());
            (q.cloned(), Arc::new(field))
        })
        .collect();
    Ok(Arc::new(DFSchema::new_with_metadata(fields, HashMap::new())?))
}

/// Describes when an aggregation frees its state.
pub(super) fn keys_bound(names: &[String], is_of_fixed_size: bool) -> StateBound {
    match (names, is_of_fixed_size) {
        ([], true) => StateBound::Fixed("one row".into()),
        ([], false) => StateBound::Keys("every different value of its arguments".into()),
        (_, true) => StateBound::Keys(format!("one entry for each ({})", names.join(", "))),
        (_, false) => StateBound::Keys(format!("every different value for each ({})", names.join(", "))),
    }
}
