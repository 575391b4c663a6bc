//! Plans the operators that order rows within partitions: Top-N, deduplication, `LIMIT`, `ORDER BY` and `OVER`.

pub(crate) mod bound;
pub(crate) mod over;
pub(crate) mod pattern;
pub(crate) mod sort;
pub(crate) mod top_n;

use std::collections::HashMap;
use std::sync::Arc;

use arrow::compute::SortOptions;
use arrow::datatypes::{Schema, SchemaRef};
use datafusion::common::{DFSchema, DFSchemaRef};
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, SortExpr};

use super::builder::Builder;
use super::emission::{Emission, EmissionMode};
use super::implied_bounds::DerivedEnd;
use super::properties::{ChangeKind, Stream, TimeRole};
use super::sql_text::{sorted, spell};
use super::{expiry, row_identity, temporal_filter};
use crate::bind::pattern::PatternMatch;
use crate::bind::windows::session_call::as_session;
use crate::bind::windows::window_call::WindowTvf;
use crate::error::Result;
use crate::expr::plans::peel;
use crate::expr::{columns, literal, plain_column};
use crate::ids::NodeId;
use crate::operators::PORT_MAIN;
use crate::operators::rank::{Clock, Partitioning};
use crate::operators::window::WINDOW_TIME_BEFORE_END_US;
use crate::runtime::graph::Route;
use crate::stream::op::StreamOp;
use crate::stream::plan::Edge;
use crate::stream::plan::NodeInfo;
use crate::stream::plan::Retention;
use crate::tree::Walk;

/// A materialized stream whose keys, order and arguments are columns.
pub(crate) struct Partitioned {
    /// The input's columns, then the expressions that weren't plain columns.
    pub stream: Stream,
    pub by: Partitioning,
    /// The columns of the extra expressions.
    pub more: Vec<usize>,
    /// Whether the next node's late rows are wanted.
    pub wants_late: bool,
    /// Whether the last key is a window end that the query only implies.
    has_implied_window: bool,
    /// The rows are on their partitions' cores already.
    is_routed: bool,
    /// `ORDER BY`, for EXPLAIN.
    order_text: Vec<String>,
}

impl Partitioned {
    pub(crate) fn new(
        builder: &mut Builder<'_>,
        input: Stream,
        keys: &[Expr],
        order: &[SortExpr],
        more: &[Expr],
    ) -> Result<Self> {
        let order: Vec<&SortExpr> = order.iter().filter(|sort| literal(&sort.expr).is_none()).collect();
        builder.check_deterministic(&input, keys.iter().chain(more).chain(order.iter().map(|sort| &sort.expr)))?;
        let mut exprs = columns(&input.schema);
        let width = exprs.len();

        let mut column = |expr: &Expr| {
            let plain = plain_column(expr).and_then(|column| input.schema.maybe_index_of_column(column));
            plain.or_else(|| exprs.iter().position(|known| known == expr)).unwrap_or_else(|| {
                exprs.push(expr.clone());
                exprs.len() - 1
            })
        };

        let order_text: Vec<String> = order.iter().map(|sort| sorted(sort, input.names())).collect();
        let order_text = Vec::from_iter((!order.is_empty()).then(|| format!("ORDER BY {}", order_text.join(", "))));
        let keys = keys.iter().map(&mut column).collect();
        let options = |sort: &SortExpr| SortOptions { descending: !sort.asc, nulls_first: sort.nulls_first };
        let order = order.iter().map(|sort| (column(&sort.expr), options(sort))).collect();
        let more = more.iter().map(&mut column).collect();

        let stream = if exprs.len() == width {
            input
        } else {
            let fields = exprs.iter().map(|expr| Ok(expr.to_field(input.schema.as_ref())?.1));
            let fields = fields.collect::<datafusion::common::Result<Vec<_>>>().map_err(|e| builder.refuse(&e))?;
            let schema = widened(builder, &input.schema, &Schema::new(fields))?;
            input.project(&exprs, &schema).map_err(|e| builder.refuse(&e))?
        };

        let stream = builder.materialize(stream)?;
        let by = Partitioning { input: Arc::new(stream.base.as_arrow().clone()), keys, order };
        Ok(Self { stream, by, more, wants_late: false, has_implied_window: false, is_routed: false, order_text })
    }

    /// As [`Self::new`], with the end of a window value among `keys` as an additional key.
    fn with_window_end(
        builder: &mut Builder<'_>,
        input: Stream,
        keys: &[Expr],
        order: &[SortExpr],
        emission: &Emission,
    ) -> Result<Self> {
        let is_useful = input.kind == ChangeKind::Append && !emission.mode.shows_open_windows();
        let Some(end) = DerivedEnd::of_keys(builder, &input, keys, is_useful) else {
            return Self::new(builder, input, keys, order, &[]);
        };
        let mut rows = Self::new(builder, input, &[keys.to_vec(), vec![end.expr]].concat(), order, &[])?;
        rows.stream.roles[rows.by.keys[keys.len()]] = TimeRole::WindowEnd(end.id);
        rows.has_implied_window = true;
        Ok(rows)
    }

    /// The clock that determines when a column's values are complete. Only for watermark or window time columns of append-only
    /// streams.
    pub(crate) fn clock(&self, column: usize) -> Option<Clock> {
        let (delay_us, window) = match self.stream.roles[column] {
            TimeRole::Event => (1, None),
            TimeRole::WindowEnd(id) => (0, Some(id)),
            TimeRole::WindowTime(id) => (WINDOW_TIME_BEFORE_END_US, Some(id)),
            TimeRole::WindowStart(id) => (id.length_us?, Some(id)),
            TimeRole::None | TimeRole::PaddedEvent | TimeRole::Processing | TimeRole::Window(_) => return None,
        };

        let is_processing = window.is_some_and(|id| id.is_processing);
        // A session closes an instant after its end, and epoch time can't be held back as the watermark is.
        let delay_us = delay_us + i64::from(is_processing && window.is_some_and(|id| id.session.is_some()));
        (self.stream.kind == ChangeKind::Append).then_some(Clock { column, delay_us, is_processing, emits_late: self.wants_late })
    }

    /// The clock of a key that is a window's bound, unless open windows are to be shown.
    fn window(&self, emission: &Emission) -> Option<Clock> {
        let mut bounds = self.by.keys.iter().filter(|key| self.stream.roles[**key] != TimeRole::Event);
        bounds.find_map(|key| self.clock(*key)).filter(|_| !emission.mode.shows_open_windows())
    }

    /// The clock of the order, if that begins with a time, ascending.
    fn time_order(&self) -> Option<Clock> {
        self.by.order.first().filter(|(_, options)| !options.descending).and_then(|(column, _)| self.clock(*column))
    }

    /// Whether the order is that of arrival: none, or `PROCTIME()`.
    fn is_by_arrival(&self) -> bool {
        let is_arrival =
            |(column, options): &(usize, SortOptions)| self.stream.roles[*column] == TimeRole::Processing && !options.descending;
        self.stream.kind == ChangeKind::Append && self.by.order.iter().all(is_arrival)
    }

    /// Rows are held until `clock` is complete, or indefinitely without one: the watermark may pass their other time columns
    /// meanwhile.
    pub(crate) fn hold(&mut self, clock: Option<Clock>) {
        let window = |role: TimeRole| match role {
            TimeRole::WindowStart(id) | TimeRole::WindowEnd(id) | TimeRole::WindowTime(id) | TimeRole::Window(id) => Some(id),
            _ => None,
        };
        let own = clock.and_then(|clock| window(self.stream.roles[clock.column]));
        for (at, role) in self.stream.roles.iter_mut().enumerate() {
            let stays = clock.is_some_and(|clock| clock.column == at) || own.is_some() && window(*role) == own;
            if !stays && (*role != TimeRole::Processing || clock.is_none()) {
                *role = TimeRole::None;
            }
        }
    }

    /// `for each (a, b)`, or nothing without keys.
    fn for_each(&self) -> String {
        if self.by.keys.is_empty() { String::new() } else { format!(" for each ({})", self.key_names().join(", ")) }
    }

    /// The state bound of a node that keeps `what` per partition.
    fn bound(&self, what: &str) -> Retention {
        if self.by.keys.is_empty() {
            Retention::fixed(what.to_owned())
        } else {
            Retention::keys(format!("{what}{}", self.for_each()))
        }
    }

    pub(crate) fn key_names(&self) -> Vec<String> {
        self.by.keys.iter().map(|key| self.stream.shown[*key].clone()).collect()
    }

    /// Adds a node that reads the stream. `late` is the clock by which it finds late rows.
    pub(crate) fn node(
        &self,
        builder: &mut Builder<'_>,
        mut info: NodeInfo,
        output: &SchemaRef,
        late: Option<Clock>,
        op: StreamOp,
    ) -> NodeId {
        let node = builder.plan.next_id();
        let route = match &self.by.keys {
            _ if self.is_routed => Route::Local,
            keys if keys.is_empty() => Route::Single,
            keys => Route::Hash(keys.clone()),
        };

        if let Some(clock) = late {
            let kind = if clock.is_processing { " (processing time)" } else { "" };
            info = info.time(format!("{}{kind}", self.stream.shown[clock.column]));
            builder.late_outputs.extend(clock.emits_late.then(|| (node, clock.late_schema(&self.by.input))));
        }

        let edge = Edge { from: self.stream.node, port: self.stream.port, route };
        builder.add(op, vec![edge], output.clone(), info.keys(self.key_names()).notes(&self.order_text))
    }

    /// Adds a node that emits the stream's columns and perhaps more, which `info.text.shown` names. Returns its output stream.
    pub(crate) fn extend(
        &self,
        builder: &mut Builder<'_>,
        mut info: NodeInfo,
        output: &SchemaRef,
        late: Option<Clock>,
        op: StreamOp,
    ) -> Result<Stream> {
        let mut stream = self.stream.clone();
        stream.shown.append(&mut info.text.shown);
        stream.kind = info.changes;
        stream.roles.resize(output.fields().len(), TimeRole::None);

        stream.base = widened(builder, &stream.base, output)?;
        stream.schema = stream.base.clone();
        stream.node = self.node(builder, info.shown(&stream.shown), output, late, op);
        stream.port = PORT_MAIN;
        stream.partitioned_at = Some((stream.node, self.by.keys.clone()));
        Ok(stream)
    }

    /// Sorts the stream by its time order.
    fn sort_by_time(&mut self, builder: &mut Builder<'_>, clock: Clock) -> Result<()> {
        self.sort_by_time_and(builder, clock, Vec::new())
    }

    /// Sorts the stream by its time order, and then by the columns `ties`.
    fn sort_by_time_and(&mut self, builder: &mut Builder<'_>, clock: Clock, ties: Vec<usize>) -> Result<()> {
        let bound = Retention::watermark("released as the watermark passes".into());
        let info = NodeInfo::default().state("rows that the watermark has not passed", bound);
        let by = self.by.clone();
        self.hold(Some(clock));
        self.stream = self.extend(builder, info, &self.by.input, Some(clock), StreamOp::TimeSort { by, clock, ties })?;
        self.is_routed = true;
        Ok(())
    }
}

/// Whether all rows of a stream with the same `key` are on one core, because a node of this module has partitioned them by a
/// subset of `key`.
pub(crate) fn is_partitioned_by(builder: &Builder<'_>, stream: &Stream, key: &[usize]) -> bool {
    let mut node = stream.node;
    while let (StreamOp::Chain { .. }, [Edge { from, route: Route::Local, .. }]) =
        (&builder.plan[node].op, &builder.plan[node].inputs[..])
    {
        node = *from;
    }
    stream.partitioned_at.as_ref().is_some_and(|(at, columns)| *at == node && columns.iter().all(|column| key.contains(column)))
}

/// `schema`, followed by the extra columns of `all` under generated names.
pub(crate) fn widened(builder: &Builder<'_>, schema: &DFSchema, all: &Schema) -> Result<DFSchemaRef> {
    let mut fields: Vec<_> = schema.iter().map(|(qualifier, field)| (qualifier.cloned(), field.clone())).collect();
    for (at, field) in all.fields().iter().enumerate().skip(fields.len()) {
        fields.push((None, Arc::new(field.as_ref().clone().with_name(format!("__added{at}")))));
    }
    Ok(Arc::new(DFSchema::new_with_metadata(fields, HashMap::new()).map_err(|e| builder.refuse(&e))?))
}

/// Projects a stream's leading columns and `last` to `schema`. Not shown in EXPLAIN.
pub(crate) fn narrowed(builder: &Builder<'_>, stream: Stream, last: Vec<Expr>, schema: &DFSchemaRef) -> Result<Stream> {
    let mut exprs = columns(&stream.schema);
    exprs.truncate(schema.fields().len() - last.len());
    exprs.extend(last);
    let notes = stream.notes.clone();
    let shown = exprs.iter().map(|expr| spell(expr, stream.names())).collect();
    Ok(Stream { notes, shown, ..stream.project(&exprs, schema).map_err(|e| builder.refuse(&e))? })
}

/// Applies the steps that [`peel`] removed.
pub(crate) fn replay(builder: &mut Builder<'_>, mut stream: Stream, steps: &[&LogicalPlan]) -> Result<Stream> {
    for step in steps {
        stream = match step {
            LogicalPlan::Projection(projection) => super::row_times::project(builder, stream, projection)?,
            LogicalPlan::Filter(filter) => temporal_filter::filter(builder, stream, &filter.predicate)?,
            alias => stream.rename(alias.schema()),
        };
    }
    Ok(stream)
}

/// Whether the first stateful node belongs to this module, or assigns sessions.
fn is_ranked(plan: &LogicalPlan) -> bool {
    match peel(plan, true).1 {
        LogicalPlan::Window(_) | LogicalPlan::Limit(_) | LogicalPlan::Sort(_) => true,
        LogicalPlan::Union(union) => union.inputs.iter().any(|input| is_ranked(input)),
        other => as_session(other).is_some() || PatternMatch::of(other).is_some(),
    }
}

/// Whether an aggregation over a window is at the top, or below nodes of this module.
fn has_window_aggregate(plan: &LogicalPlan) -> bool {
    let is_window = |node: &LogicalPlan| matches!(node, LogicalPlan::Extension(it) if it.node.as_any().is::<WindowTvf>());
    match peel(plan, true).1 {
        LogicalPlan::Aggregate(aggregate) => {
            aggregate.input.exists(|node| Ok(is_window(node) || as_session(node).is_some())).unwrap_or(false)
        }
        other => is_ranked(other) && PatternMatch::of(other).is_none() && other.inputs().into_iter().any(has_window_aggregate),
    }
}

/// Plans the input of a node of this module. The EMIT clause applies to windows and ranks below it, too. Also returns whether
/// late rows are still wanted: the first node that waits for time finds them all.
pub(crate) fn input(builder: &mut Builder<'_>, plan: &LogicalPlan, emission: &Emission) -> Result<(Stream, bool)> {
    let late_outputs = builder.late_outputs.len();
    let below = if is_ranked(plan) || has_window_aggregate(plan) { emission.clone() } else { Emission::default() };
    let stream = builder.build(plan, &below)?;
    builder.ttl_hints.select(plan);
    Ok((stream, emission.wants_late && builder.late_outputs.len() == late_outputs))
}

/// Like [`input`] for a node that partitions its rows by `keys`. The stream has the columns that tell its rows apart, if they will
/// expire here or in a later operator.
pub(crate) fn partitioned_input(
    builder: &mut Builder<'_>,
    plan: &LogicalPlan,
    keys: &[Expr],
    emission: &Emission,
) -> Result<(Stream, bool)> {
    let ttl_us = expiry::ttl_us_of_reader(builder, plan).filter(|_| !keys.is_empty());
    builder.identities.add_reader(ttl_us);
    let (stream, wants_late) = input(builder, plan, emission)?;
    let (stream, _) = match ttl_us {
        Some(ttl_us) => row_identity::carry(builder, stream, ttl_us, |_| true)?,
        None => row_identity::pass(builder, stream)?,
    };
    Ok((stream, wants_late))
}

/// Whether nodes of this module, or the windows below them, fully implement the EMIT clause's window semantics.
pub(crate) fn implements_emit(plan: &LogicalPlan, stream: &Stream, emission: &Emission) -> bool {
    let is_final = emission.mode != EmissionMode::OnWindowClose || stream.kind == ChangeKind::Append;
    is_ranked(plan) && (has_window_aggregate(plan) || is_final && emission.lateness_us == 0)
}
