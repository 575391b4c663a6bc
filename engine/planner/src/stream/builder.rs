//! Turns an optimized logical plan into nodes of a stream plan. Each logical node has an arm; one that can't be run is refused here, with a code.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::common::{Column, DFSchema, DFSchemaRef, DataFusionError};
use datafusion::logical_expr::{Expr, ExprSchemable, Join, LogicalPlan, TableScan};

use super::emission::Emission;
use super::io::changelog::Changelogs;
use super::io::prefilter;
use super::io::source::{self, Tables};
use super::join::{self, ttl};
use super::program::Program;
use super::properties::{ChangeKind, Stream, TimeRole};
use super::rank::{over, pattern, sort, top_n};
use super::time_join::as_of;
use super::{expiry, implied_bounds, late_rows, row_identity, row_times, temporal_filter, window_assign};
use crate::bind::context::{Leaf, LeafKind};
use crate::bind::pattern::PatternMatch;
use crate::bind::time::TimeRules;
use crate::bind::windows::session_call;
use crate::bind::windows::window_call::WindowTvf;
use crate::compile::{LogicalStep, compile};
use crate::diagnostics::diagnose;
use crate::error::{Code, Diagnostic, Result, Span};
use crate::expr;
use crate::ids::NodeId;
use crate::operators::{PORT_MAIN, PORT_REJECTED, RowPolicy};
use crate::optimize::join_condition::Condition;
use crate::optimize::row_order::RowOrder;
use crate::optimize::{set_operation, time_join};
use crate::runtime::graph::Route;
use crate::settings::joins::JoinSettings;
use crate::settings::version::PlanRule;
use crate::settings::version::PlanVersion;
use crate::settings::{AggregatePhases, LengthPolicy};
use crate::state::Consistency;
use crate::stream::op::StreamOp;
use crate::stream::plan::Description;
use crate::stream::plan::Edge;
use crate::stream::plan::NodeInfo;
use crate::stream::plan::NotCompared;
use crate::stream::plan::StreamNode;
use crate::stream::plan::StreamPlan;
use crate::stream::program::WrapSource;
use crate::time::Zone;
use crate::tree::Walk;

/// Builds the stream plan of one job.
pub(crate) struct Builder<'t> {
    /// The embedding program, if it provides its own tables.
    pub program: Option<&'t dyn Program>,
    /// Replaces the connector's source of each table.
    pub wrap_source: Option<&'t WrapSource>,
    pub plan: StreamPlan,
    pub tables: Tables<'t>,
    pub changelogs: Changelogs,
    /// Streams and materialized views, by name.
    pub shared: HashMap<String, Stream>,
    /// Their queries.
    pub shared_plans: HashMap<String, LogicalPlan>,
    /// Planned subplans. The flags are `is_retry` and `fires_early`.
    memo: HashMap<(LogicalPlan, Emission, [bool; 2]), Stream>,
    pub policy: RowPolicy,
    pub consistency: Consistency,
    /// Non-source nodes governed by a table's `on_error`, mapped to that table's name.
    pub policy_tables: HashMap<NodeId, String>,
    pub cores: usize,
    pub allowed_future_us: Option<i64>,
    pub phases: AggregatePhases,
    /// Overrides `phases` for groupings whose DISTINCT values are stored, by their position among the groupings.
    pub split_distincts: BTreeMap<usize, bool>,
    /// The order of the keys of stored joins, by their position among the joins: for each stored key, its place in the query.
    pub join_keys: BTreeMap<usize, Vec<usize>>,
    /// Why joins have their order, by the last of them.
    pub order_reasons: HashMap<Join, Vec<String>>,
    pub delta_joins: join::delta::DeltaJoins,
    pub joins: JoinSettings,
    pub lengths: LengthPolicy,
    /// The rules for time zones and precision, for sinks that take times as another type.
    pub times: TimeRules,
    pub version: PlanVersion,
    /// The versioned rules that the job has given a chance to apply, whether or not `version` has them.
    pub rules_met: &'t RefCell<BTreeSet<PlanRule>>,
    /// Version 1 only: whether the statement, or one that reads it, was rejected without implied bounds.
    pub is_retry: bool,
    /// Whether all window aggregations of the statement emit their open windows.
    pub fires_early: bool,
    /// The windows that never close, each with the reason.
    pub untimed_windows: Vec<(NodeId, Diagnostic)>,
    pub implied: implied_bounds::Reach,
    /// Warnings about the statements.
    pub notes: RefCell<Vec<Diagnostic>>,
    pub next_window: u32,
    pub top_ns: top_n::Planned,
    /// Where late rows of the current statement go: set by window aggregations, read by the statement's planner.
    pub late_outputs: Vec<(NodeId, SchemaRef)>,
    pub late: late_rows::LateSteps,
    pub ttl_hints: expiry::Hints,
    pub identities: row_identity::Identities,
    /// The current statement, for errors without a span of their own.
    pub statement: Span,
}

impl<'t> Builder<'t> {
    pub(crate) fn new(tables: Tables<'t>, policy: RowPolicy, cores: usize, rules_met: &'t RefCell<BTreeSet<PlanRule>>) -> Self {
        Self {
            program: None,
            wrap_source: None,
            plan: StreamPlan::default(),
            tables,
            changelogs: Changelogs::default(),
            shared: HashMap::new(),
            shared_plans: HashMap::new(),
            memo: HashMap::new(),
            policy,
            consistency: Consistency::Strict,
            policy_tables: HashMap::new(),
            cores,
            allowed_future_us: None,
            phases: AggregatePhases::Auto,
            split_distincts: BTreeMap::new(),
            join_keys: BTreeMap::new(),
            order_reasons: HashMap::new(),
            delta_joins: Default::default(),
            joins: JoinSettings::default(),
            lengths: LengthPolicy::default(),
            times: TimeRules { zone: Zone::UTC },
            version: PlanVersion::NEWEST,
            rules_met,
            is_retry: false,
            fires_early: false,
            untimed_windows: Vec::new(),
            implied: Default::default(),
            notes: RefCell::default(),
            next_window: 0,
            top_ns: HashMap::new(),
            late_outputs: Vec::new(),
            late: Default::default(),
            ttl_hints: Default::default(),
            identities: Default::default(),
            statement: Span { start: 0, end: 0 },
        }
    }

    /// Adds a node.
    pub(crate) fn add(&mut self, op: StreamOp, inputs: Vec<Edge>, schema: SchemaRef, info: NodeInfo) -> NodeId {
        let id = self.plan.next_id();
        let mut policy = self.policy;
        if !matches!(op, StreamOp::Sink(_))
            && let Some(table) = self.policy_table(&inputs)
        {
            policy = self.plan[inputs[0].from].policy;
            self.policy_tables.insert(id, table);
        }

        self.implied.add_node(id, &inputs);
        self.identities.add_node(id);

        let NodeInfo { changes, bound, text } = info;
        let name = format!("{}#{id}", op.name_prefix());
        let text = NotCompared(Description { statement: Some(self.statement), ..text });
        self.plan.nodes.push(StreamNode {
            name,
            op,
            inputs,
            schema,
            policy,
            changes,
            bound,
            expiry: None,
            keeps_only_inserts: false,
            window_start: None,
            text,
        });

        id
    }

    /// Gives the keys of the next join the order in which its state has them.
    pub(crate) fn order_join_keys(&self, condition: &mut Condition) {
        let count = condition.null_safe.len();
        // A window's end that is only implied comes later, as the last key.
        let order = self.join_keys.get(&self.plan.joins().len()).and_then(|order| order.get(..count));
        if let Some(order) = order.filter(|order| order.iter().all(|at| *at < count)) {
            condition.null_safe = order.iter().map(|at| condition.null_safe[*at]).collect();
            condition.keys = condition.keys.each_ref().map(|keys| order.iter().map(|at| keys[*at].clone()).collect());
        }
    }

    /// Whether to apply a versioned rule. Ask only where it could change the plan: finding the job's version then plans it again.
    pub(crate) fn uses(&self, rule: PlanRule) -> bool {
        self.rules_met.borrow_mut().insert(rule);
        self.version.has(rule)
    }

    /// Whether to bound an operator's state by a window or an interval that the query only implies. `is_suitable` is false where that
    /// has no use, or would override a STATE_TTL hint.
    pub(crate) fn uses_implied_bound(&self, is_suitable: bool) -> bool {
        self.rules_met.borrow_mut().insert(PlanRule::ImpliedBounds);
        if !self.version.has(PlanRule::ImpliedBounds) {
            return self.is_retry;
        }
        if is_suitable {
            self.implied.begin();
        }
        is_suitable
    }

    pub(crate) fn refuse(&self, error: &DataFusionError) -> Diagnostic {
        diagnose(error, self.statement)
    }

    pub(crate) fn unsupported(&self, code: Code, what: &str, hint: &str) -> Diagnostic {
        Diagnostic::new(code, what).at(self.statement).hint(hint)
    }

    /// Plans `plan`. `emission` is for the topmost stateful node.
    pub(crate) fn build(&mut self, plan: &LogicalPlan, emission: &Emission) -> Result<Stream> {
        let key = (plan.clone(), self.late.written(emission), [self.is_retry, self.fires_early]);
        let shareable = !matches!(
            plan,
            LogicalPlan::TableScan(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Projection(_) | LogicalPlan::Filter(_)
        );
        if shareable && let Some(stream) = self.memo.get(&key).filter(|stream| row_identity::is_reusable(self, stream)) {
            return Ok(stream.clone());
        }

        let reader_ttl_us = self.identities.reader_ttl_us;
        let stream = late_rows::build_node(self, plan, emission);
        self.identities.reader_ttl_us = reader_ttl_us;

        let stream = stream?;
        self.implied.add_plan(plan, &stream);
        row_identity::note(self, &stream, None);
        if !stream.unique_keys.is_empty() {
            self.changelogs.derived_keys.push((plan.clone(), stream.unique_keys.clone()));
        }

        if shareable {
            self.memo.insert(key, stream.clone());
        }

        Ok(stream)
    }

    pub(crate) fn build_node(&mut self, plan: &LogicalPlan, emission: &Emission) -> Result<Stream> {
        if let Some(join) = time_join::TimeJoin::of(plan) {
            return as_of::plan(self, join, emission);
        }

        if let LogicalPlan::Join(join) = plan
            && let Some(stream) = join::delta::plan(self, join, emission)?
        {
            return Ok(stream);
        }

        if let LogicalPlan::Join(join) = plan
            && let Some(stream) = super::time_join::interval::plan(self, join, emission)?
        {
            return ttl::refuse_hints(self, join).map(|()| stream);
        }

        if let Some(operation) = set_operation::SetOperation::of(plan) {
            return operation.plan(self, emission);
        }
        if let Some(node) = PatternMatch::of(plan) {
            return pattern::plan(self, node, emission);
        }
        if let Some(order) = RowOrder::of(plan) {
            return super::aggregate::row_order::plan(self, order, emission);
        }
        if let Some(stream) = top_n::bounded(self, plan, emission)? {
            return Ok(stream);
        }
        if let Some(session) = session_call::as_session(plan) {
            return super::aggregate::session::assign(self, session, emission);
        }

        match plan {
            LogicalPlan::TableScan(scan) => self.scan(scan),
            LogicalPlan::Projection(projection) => {
                if projection.expr.iter().any(|e| e.exists(|x| Ok(matches!(x, Expr::WindowFunction(_)))).unwrap_or(false)) {
                    return Err(self.over());
                }
                let input = self.build(&projection.input, emission)?;
                row_times::project(self, input, projection)
            }
            LogicalPlan::Filter(filter) => {
                if let Some(stream) = prefilter::filtered_scan(self, filter)? {
                    return Ok(stream);
                }
                let input = self.build(&filter.input, emission)?;
                let predicate = join::partial_functions::under_own_policy(self, &input, &filter.predicate)?;
                temporal_filter::filter(self, input, &predicate)
            }
            LogicalPlan::SubqueryAlias(alias) => Ok(self.build(&alias.input, emission)?.rename(&alias.schema)),
            LogicalPlan::Union(union) => {
                let mut inputs = Vec::new();
                for input in &union.inputs {
                    inputs.push(self.build(input, emission)?);
                }
                self.union_all(inputs, &union.schema)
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
            LogicalPlan::Join(join) => join::plan(self, join, emission),
            LogicalPlan::Window(window) => over::over(self, window, emission),
            LogicalPlan::Sort(sort) => sort::sort(self, sort, emission),
            LogicalPlan::Limit(limit) => top_n::limit(self, limit, emission),
            LogicalPlan::RecursiveQuery(_) => {
                Err(self.unsupported(Code::Unsupported, "WITH RECURSIVE is not supported", "jobs cannot run recursive queries"))
            }
            LogicalPlan::Subquery(_) => {
                Err(self.unsupported(Code::UnsupportedJoin, "LATERAL is not supported here", "write a join with ON"))
            }
            _ => Err(self.unsupported(
                Code::Unsupported,
                "this statement uses an unsupported construct",
                "see docs/guide/sql.md for the supported SQL",
            )),
        }
    }

    fn scan(&mut self, scan: &TableScan) -> Result<Stream> {
        let leaf = scan
            .source
            .downcast_ref::<Leaf>()
            .ok_or_else(|| Diagnostic::new(Code::Internal, format!("`{}` is not a table of this job", scan.table_name)))?
            .clone();

        let stream = match leaf.kind {
            LeafKind::Table => self.source(&leaf.name)?,
            LeafKind::Shared => self
                .shared
                .get(&leaf.name)
                .cloned()
                .ok_or_else(|| Diagnostic::new(Code::Internal, format!("`{}` is not planned", leaf.name)))?,
        };

        let exprs: Vec<Expr> =
            scan.projected_schema.fields().iter().map(|field| Expr::Column(Column::new_unqualified(field.name()))).collect();
        let unqualified = expr::unqualified(stream.schema.as_arrow()).map_err(|e| self.refuse(&e))?;
        stream.rename(&unqualified).project(&exprs, &scan.projected_schema).map_err(|e| self.refuse(&e))
    }

    pub(crate) fn over(&self) -> Diagnostic {
        self.unsupported(
            Code::UnsupportedOver,
            "window functions are only allowed in SELECT, QUALIFY and ORDER BY",
            "compute it in a subquery",
        )
    }

    /// Rejects volatile functions over retractable rows, since a retraction would not match its insert.
    pub(crate) fn check_deterministic<'e>(&self, input: &Stream, exprs: impl Iterator<Item = &'e Expr>) -> Result<()> {
        if input.kind == ChangeKind::Append {
            return Ok(());
        }

        for expr in exprs {
            crate::user_functions::call::check_immutable(expr).map_err(|error| error.at(self.statement))?;
            let volatile = expr
                .exists(|e| {
                    Ok(matches!(e, Expr::ScalarFunction(call)
                        if call.func.signature().volatility == datafusion::logical_expr::Volatility::Volatile))
                })
                .unwrap_or(false);

            if volatile {
                let mut upstream = self.plan.upstream(input.node, |node| node.changes == ChangeKind::Retract);
                let hint = if expr::clock::needs_time(expr) {
                    "select CURRENT_TIMESTAMP as a column in a subquery; each row then keeps the time at which it appeared"
                } else if upstream.any(|node| node.inputs.is_empty()) {
                    "declare it as a computed column of the changing table, such as `token AS uuid()`; each row then keeps its value"
                } else {
                    "call it on the input rows, before the step that updates them, such as an aggregation or an outer join"
                };

                return Err(self.unsupported(
                    Code::NonDeterministic,
                    "cannot apply a non-deterministic function (now(), random(), uuid()) to rows that may be retracted",
                    hint,
                ));
            }
        }

        Ok(())
    }

    pub(crate) fn source(&mut self, name: &str) -> Result<Stream> {
        if let Some(stream) = self.tables.built.get(name) {
            return Ok(stream.clone());
        }

        let stream = source::build(self, name)?;
        let identity = self.tables.planned.get(name).and_then(|table| {
            let position = |at: usize| stream.base.as_arrow().index_of(table.schema.field(at).name()).ok();
            row_identity::of_table(table).into_iter().map(position).collect()
        });
        row_identity::note(self, &stream, identity);
        self.tables.built.insert(name.to_owned(), stream.clone());
        Ok(stream)
    }

    /// Whether another statement may read `node`.
    pub(crate) fn is_shared(&self, node: NodeId) -> bool {
        self.shared.values().chain(self.memo.values()).any(|stream| stream.node == node)
    }

    /// Removes the last node, an unused source.
    pub(crate) fn remove_last_source(&mut self) {
        let removed = self.plan.nodes.pop().map(|_| self.plan.next_id());
        self.tables.built.retain(|_, stream| Some(stream.node) != removed);
        self.memo.retain(|_, stream| Some(stream.node) != removed);
        if let Some(node) = removed {
            self.identities.remove_node(node);
        }
    }

    /// Adds nodes for a stream's window and steps; afterwards it has neither.
    pub(crate) fn materialize(&mut self, stream: Stream) -> Result<Stream> {
        self.add_steps(stream, None)
    }

    /// Like `materialize`. Rows whose column `event_time` is NULL are refused while their original columns are still known.
    fn add_steps(&mut self, mut stream: Stream, event_time: Option<usize>) -> Result<Stream> {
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

            let placed = self.add_steps(before, (!window.id.is_processing).then_some(window.time))?;
            let (node, schema) = window_assign::assign(self, &placed, &window)?;
            stream.node = node;
            stream.port = PORT_MAIN;
            stream.base = with_types(&window.output, &schema).map_err(|e| self.refuse(&e))?;
        }

        let identity = row_identity::kept_by_steps(self, &stream);
        stream = super::aggregate::missing_groups::withhold(self, stream)?;

        if !stream.steps.iter().all(|step| matches!(step, LogicalStep::Rename(_))) {
            let mut chain = compile(&stream.base, &stream.steps).map_err(|e| self.refuse(&e))?;
            if let Some(column) = event_time {
                chain = chain.with_event_time(column);
            }

            let info = NodeInfo::default().notes(&stream.notes).shown(&stream.shown);
            let schema = chain.output().clone();
            let op = StreamOp::Chain { chain, is_behind_join: join::halves_updates(self, stream.node) };
            let input = Edge { from: stream.node, port: stream.port, route: Route::Local };
            stream.node = self.add(op, vec![input], schema.clone(), info.changes(stream.kind));
            stream.port = PORT_MAIN;
            stream.base = with_types(&stream.schema, &schema).map_err(|e| self.refuse(&e))?;
        } else {
            stream.base = with_types(&stream.schema, stream.base.as_arrow()).map_err(|e| self.refuse(&e))?;
        }

        stream.schema = stream.base.clone();
        stream.steps.clear();
        stream.notes.clear();
        row_identity::note(self, &stream, identity);
        Ok(stream)
    }

    /// Projects a stream to `exprs` under `names` and materializes it.
    pub(crate) fn columns(&mut self, stream: Stream, exprs: Vec<Expr>, names: &[String]) -> Result<Stream> {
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

    /// The table whose `on_error` applies to a node that reads these inputs: a table's own policy applies to its rows until they are
    /// combined with those of another table.
    pub(crate) fn policy_table(&self, inputs: &[Edge]) -> Option<String> {
        let table_of = |input: &Edge| {
            let node = &self.plan[input.from];
            let has_own = |name: &String| self.tables.planned.get(name).is_some_and(|table| table.on_error.is_some());
            match node.op {
                // The policy isn't applied to rejected rows again, which would loop forever.
                _ if input.port == PORT_REJECTED => None,
                StreamOp::Source(_) | StreamOp::Values(_) => Some(&node.name).filter(|name| has_own(name)),
                _ => self.policy_tables.get(&input.from),
            }
        };

        let first = table_of(inputs.first()?)?;
        inputs.iter().all(|input| table_of(input) == Some(first)).then(|| first.clone())
    }

    /// The nodes that send their rejected rows to a dead-letter table.
    pub(crate) fn rejecting_nodes(&self) -> Vec<NodeId> {
        let rejects =
            |node: &StreamNode| node.policy == RowPolicy::DeadLetter && !matches!(node.op, StreamOp::Sink(_) | StreamOp::Union);
        self.plan.iter().filter(|(_, node)| rejects(node)).map(|(id, _)| id).collect()
    }

    /// The port of rejected rows.
    pub(crate) const REJECTED: usize = PORT_REJECTED;
}

/// Combines the names of `schema` with the types of `real`.
pub(crate) fn with_types(schema: &DFSchemaRef, real: &Schema) -> Result<DFSchemaRef, DataFusionError> {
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
