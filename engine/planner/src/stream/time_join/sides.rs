//! Input handling shared by all time joins: keys, the residual condition, edges and output columns.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef, Schema, SchemaRef};
use datafusion::common::{DFSchema, DFSchemaRef, JoinType};
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, lit};

use crate::bind::context::{Leaf, LeafKind};
use crate::bind::join_marker;
use crate::compile::{LogicalStep, compile};
use crate::error::Result;
use crate::expr::{column_at, columns, plain_column};
use crate::ids::NodeId;
use crate::operators::time_join::{Clock, Condition, JoinInput, LateRows};
use crate::optimize::time_join::TimeJoin;
use crate::runtime::graph::Route;
use crate::stream::builder::{Builder, with_types};
use crate::stream::join::partial_functions::explain_keys;
use crate::stream::plan::Edge;
use crate::stream::plan::NodeInfo;
use crate::stream::properties::{Stream, TimeRole};
use crate::stream::sql_text::{Names, spell};
use crate::tree::Walk;

/// `window_time` is up to a millisecond below the watermark that closed its window, and processing time may be cut to milliseconds.
const SLACK_US: i64 = 1000;

/// The clock of a time column, and how far its rows may be behind that clock.
pub(crate) fn clock_of(role: TimeRole) -> Option<(Clock, i64)> {
    match role {
        TimeRole::Event | TimeRole::PaddedEvent => Some((Clock::Event, 0)),
        TimeRole::Processing => Some((Clock::Processing, SLACK_US)),
        TimeRole::WindowEnd(id) if !id.is_processing => Some((Clock::Event, 0)),
        TimeRole::WindowTime(id) if !id.is_processing => Some((Clock::Event, SLACK_US)),
        _ => None,
    }
}

/// The roles of a side's columns after a join that keeps its rows: the watermark is only held back for the column `time`.
pub(crate) fn roles_behind(side: &Stream, time: Option<usize>, is_padded: bool) -> Vec<TimeRole> {
    // A window over that column ends after the row's time, so it is still open when the row is emitted.
    let name = time.filter(|_| !is_padded).map(|at| side.schema.field(at).name());
    let open =
        side.window.as_ref().filter(|window| window.id.session.is_none() && name == Some(window.input.field(window.time).name()));
    let open = open.map(|window| window.id);
    let role = |(at, role): (usize, &TimeRole)| match role {
        TimeRole::Processing => TimeRole::Processing,
        TimeRole::WindowStart(id) | TimeRole::WindowEnd(id) | TimeRole::WindowTime(id) if Some(*id) == open => *role,
        TimeRole::PaddedEvent if Some(at) == time => TimeRole::PaddedEvent,
        _ if Some(at) == time => TimeRole::Event,
        _ => TimeRole::None,
    };
    side.roles.iter().enumerate().map(role).collect()
}

/// The index in `schema` of the column that `expr` refers to.
pub(crate) fn position(expr: &Expr, schema: &DFSchema) -> Option<usize> {
    schema.maybe_index_of_column(plain_column(expr)?)
}

/// Like `position`, but looks through injective casts.
pub(crate) fn key_position(expr: &Expr, schema: &DFSchema) -> Option<usize> {
    let Expr::Cast(cast) = expr else { return position(expr, schema) };
    let (from, to) = (cast.expr.get_type(schema).ok()?, cast.field.data_type());
    let is_exact = match (&from, to) {
        (DataType::Decimal128(_, from_scale), DataType::Decimal128(_, to_scale)) => from_scale <= to_scale,
        _ => (from.is_integer() && to.is_numeric() && !to.is_floating()) || (from.is_string() && to.is_string()),
    };
    position(&cast.expr, schema).filter(|_| is_exact)
}

/// Traces column `at` of `plan` through filters and projections to its table and column.
pub(crate) fn origin(plan: &LogicalPlan, at: usize) -> Option<(&str, &str)> {
    match plan {
        LogicalPlan::Projection(projection) => {
            origin(&projection.input, position(&projection.expr[at], projection.input.schema())?)
        }
        LogicalPlan::Filter(filter) => origin(&filter.input, at),
        LogicalPlan::SubqueryAlias(alias) => origin(&alias.input, at),
        LogicalPlan::TableScan(scan) => {
            let leaf = scan.source.downcast_ref::<Leaf>().filter(|leaf| leaf.kind == LeafKind::Table)?;
            Some((&leaf.name, scan.projected_schema.field(at).name()))
        }
        _ => None,
    }
}

/// The inputs of a join, and its condition in parts.
#[derive(Clone)]
pub(crate) struct Sides {
    pub streams: [Stream; 2],
    /// The columns of both.
    pub pairs: DFSchemaRef,
    /// Left and right expressions that must be equal.
    pub keys: Vec<[Expr; 2]>,
    pub nulls_match: bool,
    /// The remaining conjuncts.
    pub residual: Vec<Expr>,
}

impl Sides {
    /// Starts with all of `condition` in `residual`.
    pub(crate) fn new(builder: &Builder<'_>, streams: [Stream; 2], condition: Option<&Expr>) -> Result<Self> {
        let is_subquery = |part: &Expr| Ok(matches!(part, Expr::ScalarSubquery(_) | Expr::InSubquery(_) | Expr::Exists(_)));
        if condition.is_some_and(|condition| condition.exists(is_subquery).unwrap_or(true)) {
            return Err(join_marker::invalid("subqueries are not allowed in the ON clause of this join", "move it to WHERE"));
        }
        let pairs = Arc::new(streams[0].schema.join(&streams[1].schema).map_err(|e| builder.refuse(&e))?);
        let residual = condition.into_iter().flat_map(split_conjunction).filter(|part| **part != lit(true)).cloned().collect();
        Ok(Self { streams, pairs, keys: Vec::new(), nulls_match: false, residual })
    }

    /// Moves the equalities between the sides from `residual` to `keys`. A constant counts as a value of the left side.
    pub(crate) fn find_keys(&mut self) {
        let is_of = |expr: &Expr, side: usize| {
            let columns = expr.column_refs();
            (side == 0 || !columns.is_empty()) && columns.iter().all(|column| self.streams[side].schema.has_column(column))
        };
        self.residual.retain(|part| {
            let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = part else { return true };
            let key = [[left, right], [right, left]]
                .into_iter()
                .find(|[left, right]| is_of(left, 0) && is_of(right, 1) && !part.is_volatile());
            self.keys.extend(key.map(|key| key.map(|expr| expr.as_ref().clone())));
            key.is_none()
        });
    }

    pub(crate) fn width(&self, side: usize) -> usize {
        self.streams[side].schema.fields().len()
    }

    /// The left columns that a retraction repeats. It has a processing time of its own.
    pub(crate) fn repeated_columns(&self) -> Vec<usize> {
        (0..self.width(0)).filter(|at| self.streams[0].roles[*at] != TimeRole::Processing).collect()
    }

    /// The left columns beyond those of the query, which tell its rows apart.
    fn identity(&self, join: &TimeJoin) -> Range<usize> {
        join.left.schema().fields().len()..self.width(0)
    }

    /// The columns of `join`, with those of the left side's identity.
    pub(crate) fn planned(&self, builder: &Builder<'_>, join: &TimeJoin) -> Result<DFSchemaRef> {
        let identity = self.identity(join);
        if identity.is_empty() {
            return Ok(join.schema.clone());
        }
        let fields = self.pairs.iter().chain(join.schema.iter().skip(self.pairs.fields().len() - identity.len()));
        let fields = fields.map(|(table, field)| (table.cloned(), field.clone())).collect();
        DFSchema::new_with_metadata(fields, HashMap::new()).map(Arc::new).map_err(|e| builder.refuse(&e))
    }

    /// Hides the columns that [`planned`](Self::planned) has added.
    pub(crate) fn without_identity(&self, builder: &Builder<'_>, join: &TimeJoin, joined: Stream) -> Result<Stream> {
        if self.identity(join).is_empty() {
            return Ok(joined);
        }
        let mut own = columns(&joined.schema);
        own.drain(self.identity(join));
        joined.project(&own, &join.schema).map_err(|e| builder.refuse(&e))
    }

    /// Formats an expression over both sides.
    pub(crate) fn spell(&self, expr: &Expr) -> String {
        let own = self.streams.iter().flat_map(|side| &side.shown);
        let name = |((table, field), shown): ((Option<_>, &FieldRef), &String)| match table {
            Some(table) => format!("{table}.{}", field.name()),
            None => shown.clone(),
        };
        spell(expr, Names { schema: &self.pairs, shown: &self.pairs.iter().zip(own).map(name).collect::<Vec<_>>() })
    }

    /// The display name of a side's column.
    pub(crate) fn name(&self, side: usize, at: usize) -> String {
        self.spell(&column_at(&self.streams[side].schema, at))
    }

    /// The EXPLAIN details common to all joins.
    pub(crate) fn info(&self, kind: JoinType) -> NodeInfo {
        let keys = self.keys.iter().map(|[left, right]| format!("{} = {}", self.spell(left), self.spell(right)));
        let kind = kind.to_string().to_lowercase().replace("left", "left ").replace("right", "right ");
        let filters: Vec<String> = self.residual.iter().map(|part| format!("filter {}", self.spell(part))).collect();
        NodeInfo::default().detail(format!("{} join", kind.trim_end())).notes(&filters).keys(keys.collect())
    }

    /// Appends a side's computed keys to its columns. Also returns the key indexes.
    pub(crate) fn with_keys(&self, builder: &Builder<'_>, side: usize) -> Result<(Stream, Vec<usize>)> {
        let stream = self.streams[side].clone();
        let mut exprs: Vec<Expr> = stream.schema.columns().into_iter().map(Expr::Column).collect();
        let mut keys = Vec::new();
        for key in &self.keys {
            keys.push(position(&key[side], &stream.schema).unwrap_or_else(|| {
                exprs.push(key[side].clone().alias(format!("__key{}", exprs.len())));
                exprs.len() - 1
            }));
        }

        if exprs.len() == self.width(side) {
            return Ok((stream, keys));
        }

        let fields = exprs.iter().map(|expr| expr.to_field(stream.schema.as_ref())).collect::<Result<Vec<_>, _>>();
        let schema = fields.and_then(|fields| DFSchema::new_with_metadata(fields, HashMap::new()));
        Ok((schema.and_then(|schema| stream.project(&exprs, &Arc::new(schema))).map_err(|e| builder.refuse(&e))?, keys))
    }

    /// Adds the nodes of a side. The edge routes each row to the core of its key.
    pub(crate) fn place(&self, builder: &mut Builder<'_>, side: usize, time: Option<usize>) -> Result<(JoinInput, Edge)> {
        let (stream, keys) = self.with_keys(builder, side)?;
        let placed = builder.materialize(stream)?;
        let own: Vec<Expr> = self.keys.iter().map(|key| key[side].clone()).collect();
        explain_keys(builder, placed.node, &own, &self.streams[side], "make it NULL for such rows, with TRY_CAST or CASE");
        let route = if keys.is_empty() { Route::Single } else { Route::Hash(keys.clone()) };
        let input =
            JoinInput { schema: placed.base.inner().clone(), width: self.width(side), keys, nulls_match: self.nulls_match, time };
        Ok((input, Edge { from: placed.node, port: placed.port, route }))
    }

    pub(crate) fn condition(&self, builder: &Builder<'_>, inputs: [&JoinInput; 2]) -> Result<Option<Condition>> {
        let Some(predicate) = conjunction(self.residual.clone()) else { return Ok(None) };
        let pairs = with_types(&self.pairs, &Schema::new(fields(inputs, JoinType::Inner))).map_err(|e| builder.refuse(&e))?;
        let steps = [LogicalStep::Filter(predicate), LogicalStep::Project(Vec::new(), Arc::new(DFSchema::empty()))];
        Ok(Some(Condition { filter: compile(&pairs, &steps).map_err(|e| builder.refuse(&e))?, pairs: pairs.inner().clone() }))
    }

    /// The display names of the output columns that come from the inputs.
    pub(crate) fn shown(&self, kind: JoinType) -> Vec<String> {
        shown_sides(kind).iter().flat_map(|side| self.streams[*side].shown.clone()).collect()
    }
}

/// The sides whose columns are emitted.
pub(crate) fn shown_sides(kind: JoinType) -> &'static [usize] {
    match kind {
        JoinType::Inner | JoinType::Left | JoinType::Right | JoinType::Full => &[0, 1],
        JoinType::LeftSemi | JoinType::LeftAnti | JoinType::LeftMark => &[0],
        JoinType::RightSemi | JoinType::RightAnti | JoinType::RightMark => &[1],
    }
}

/// Whether a side is padded with NULLs for unmatched rows of the other side.
pub(crate) fn is_padded(kind: JoinType, side: usize) -> bool {
    kind == JoinType::Full || kind == [JoinType::Right, JoinType::Left][side]
}

fn fields(inputs: [&JoinInput; 2], kind: JoinType) -> Vec<FieldRef> {
    let of_side = |side: &usize| {
        let is_padded = is_padded(kind, *side);
        let own = inputs[*side].schema.fields().iter().take(inputs[*side].width);
        own.map(move |field| Arc::new(field.as_ref().clone().with_nullable(is_padded || field.is_nullable())))
    };
    shown_sides(kind).iter().flat_map(of_side).collect()
}

/// The join's `planned` columns, with the physical types of its inputs.
pub(crate) fn output(
    builder: &Builder<'_>,
    planned: &DFSchemaRef,
    inputs: [&JoinInput; 2],
    kind: JoinType,
) -> Result<DFSchemaRef> {
    let mut fields = fields(inputs, kind);
    fields.extend(planned.fields().iter().skip(fields.len()).map(|field| Arc::new(field.as_ref().clone().with_nullable(true))));
    with_types(planned, &Schema::new(fields)).map_err(|e| builder.refuse(&e))
}

/// Offers the late rows of `node` to `LATE DATA TO`.
pub(crate) fn late_rows(builder: &mut Builder<'_>, node: NodeId, inputs: [&JoinInput; 2]) -> Option<LateRows> {
    let [left, right] = inputs.map(|input| Schema::new(input.schema.fields()[..input.width].to_vec()));
    let late = LateRows::new([&left, &right], left.field(inputs[0].time?).data_type());
    builder.late_outputs.push((node, SchemaRef::clone(late.schema())));
    Some(late)
}

/// The output stream of a join's node. Columns beyond `roles` and `shown` are the join's own.
pub(crate) fn behind(
    builder: &mut Builder<'_>,
    node: NodeId,
    schema: DFSchemaRef,
    mut roles: Vec<TimeRole>,
    shown: Vec<String>,
) -> Stream {
    roles.resize(schema.fields().len(), TimeRole::None);
    let added = &mut builder.plan[node];
    let has_watermark = roles.iter().any(|role| !matches!(role, TimeRole::None | TimeRole::Processing));
    let mut stream = Stream::behind(node, schema, roles, added.changes, has_watermark);
    stream.shown.splice(..shown.len(), shown);
    added.text.shown.clone_from(&stream.shown);
    stream
}
