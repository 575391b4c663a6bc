//! A join that picks rows by time, in a logical plan. It is not a `Join`, as the optimizer would filter its right side and so
//! change the pick.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, DFSchemaRef, DataFusionError, JoinType, Result, TableReference};
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{
    Expr, Extension, Filter, Join, LogicalPlan, Projection, UserDefinedLogicalNodeCore, build_join_schema, lit,
};

use crate::bind::join_marker::{invalid, malformed};
use crate::diagnostics::external;
use crate::expr::literal;
use crate::normalize::clauses::time_join::LOOKUP;
use crate::parse::lookup_hint::LookupHint;
use crate::parse::time_join::MARKER;
use crate::tree::{PlanWalk, Walk};

/// How the join was written.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    /// The comparison of the times is a part of the condition.
    AsOf,
    Nearest,
    /// With its offsets in µs, ascending.
    Probe(Vec<i64>),
    Temporal,
    Broadcast,
}

/// The columns of `left`, of `right`, and for a probe `offset_ms` and `probe_ts`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct TimeJoin {
    pub(crate) left: Arc<LogicalPlan>,
    pub(crate) right: Arc<LogicalPlan>,
    pub(crate) kind: Kind,
    pub(crate) is_outer: bool,
    pub(crate) condition: Expr,
    /// The times that the clause names.
    pub(crate) times: Vec<Expr>,
    pub(crate) hint: Option<LookupHint>,
    offset_columns: Vec<(Option<TableReference>, FieldRef)>,
    pub(crate) schema: DFSchemaRef,
}

impl TimeJoin {
    /// Downcasts `plan` to a time join.
    pub(crate) fn of(plan: &LogicalPlan) -> Option<&Self> {
        let LogicalPlan::Extension(extension) = plan else { return None };
        extension.node.as_any().downcast_ref()
    }

    pub(crate) fn join_type(&self) -> JoinType {
        if self.is_outer { JoinType::Left } else { JoinType::Inner }
    }

    fn with_schema(mut self) -> Result<Self> {
        let pairs = build_join_schema(self.left.schema(), self.right.schema(), &self.join_type())?;
        let fields =
            pairs.iter().map(|(table, field)| (table.cloned(), field.clone())).chain(self.offset_columns.iter().cloned());
        self.schema = Arc::new(DFSchema::new_with_metadata(fields.collect(), HashMap::new())?);
        Ok(self)
    }

    fn into_plan(self) -> Result<LogicalPlan> {
        Ok(LogicalPlan::Extension(Extension { node: Arc::new(self.with_schema()?) }))
    }

    /// Pushes the conjuncts of `filter` that only read the left side below this join.
    pub(crate) fn push_down(&self, filter: &Filter) -> Result<Transformed<LogicalPlan>> {
        let is_left =
            |part: &Expr| !part.is_volatile() && part.column_refs().iter().all(|column| self.left.schema().has_column(column));
        let (below, above): (Vec<Expr>, Vec<Expr>) = split_conjunction(&filter.predicate).into_iter().cloned().partition(is_left);
        let Some(below) = conjunction(below) else { return Ok(Transformed::no(LogicalPlan::Filter(filter.clone()))) };

        let left = Arc::new(LogicalPlan::Filter(Filter::try_new(below, self.left.clone())?));
        let join = Self { left, ..self.clone() }.into_plan()?;
        Ok(Transformed::yes(match conjunction(above) {
            Some(above) => LogicalPlan::Filter(Filter::try_new(above, Arc::new(join))?),
            None => join,
        }))
    }
}

impl PartialOrd for TimeJoin {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

impl UserDefinedLogicalNodeCore for TimeJoin {
    fn name(&self) -> &str {
        "TimeJoin"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.left, &self.right]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        self.times.iter().chain([&self.condition]).cloned().collect()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TimeJoin: {:?} {}", self.kind, self.condition)
    }

    fn with_exprs_and_inputs(&self, exprs: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<Self> {
        // Optimizer rules alias the expressions they rewrite. The aliases aren't needed here.
        let mut times: Vec<Expr> = exprs.into_iter().map(|expr| expr.unalias_nested().data).collect();
        let (Some(condition), Ok([left, right])) = (times.pop(), <[LogicalPlan; 2]>::try_from(inputs)) else {
            return Err(DataFusionError::Internal("a join has a condition and two inputs".into()));
        };
        Self { left: Arc::new(left), right: Arc::new(right), condition, times, ..self.clone() }.with_schema()
    }

    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        let width = self.left.schema().fields().len();
        let right = self.right.schema().fields();
        // Which column is the time of a version is only known when the right side is built.
        let may_be_time = |at: usize| self.kind == Kind::Temporal && matches!(right[at].data_type(), DataType::Timestamp(..));
        Some(vec![
            output_columns.iter().copied().filter(|at| *at < width).collect(),
            (0..right.len()).filter(|at| output_columns.contains(&(width + at)) || may_be_time(*at)).collect(),
        ])
    }
}

/// Turns the marked joins of an analyzed plan into [`TimeJoin`]s.
pub(crate) fn lift(plan: LogicalPlan) -> Result<LogicalPlan> {
    let lifted = plan.transform_up_nested(|node| {
        if let LogicalPlan::Join(join) = &node
            && let Some(filter) = &join.filter
            && filter.exists(|part| Ok(marked(part).is_some()))?
        {
            return lift_join(join, filter).map(Transformed::yes);
        }
        Ok(Transformed::no(node))
    })?;
    Ok(lifted.data)
}

/// The kind and the other arguments of a marker.
fn marked(expr: &Expr) -> Option<(&str, &[Expr])> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let (kind, args) = call.args.split_first().filter(|_| call.name() == MARKER)?;
    Some((text(kind)?, args))
}

fn text(expr: &Expr) -> Option<&str> {
    literal(expr)?.try_as_str().flatten()
}

fn lift_join(join: &Join, filter: &Expr) -> Result<LogicalPlan> {
    let (markers, parts): (Vec<&Expr>, Vec<&Expr>) =
        split_conjunction(filter).into_iter().partition(|part| marked(part).is_some());
    let [marker] = markers[..] else { return Err(malformed()) };

    let (word, args) = marked(marker).ok_or_else(malformed)?;
    let hint = word.strip_prefix(LOOKUP).map(LookupHint::parse).transpose().map_err(external)?;
    let kind = match (word, args) {
        ("asof", []) => Kind::AsOf,
        ("nearest", [_, _]) => Kind::Nearest,
        (_, [_]) if word == "temporal" || hint.is_some() => Kind::Temporal,
        ("broadcast" | "broadcast left", []) => Kind::Broadcast,
        ("probe", [_, _, offsets]) => {
            let offsets_us = text(offsets).unwrap_or_default().split(' ').map(|ms| ms.parse::<i64>().ok()?.checked_mul(1000));
            let mut offsets_us: Vec<i64> = offsets_us.collect::<Option<_>>().ok_or_else(malformed)?;
            offsets_us.sort_unstable();
            Kind::Probe(offsets_us)
        }
        ("offsets", []) => {
            let probe = TimeJoin::of(&join.left).filter(|probe| matches!(probe.kind, Kind::Probe(_))).ok_or_else(malformed)?;
            let offset_columns = join.right.schema().iter().map(|(table, field)| (table.cloned(), field.clone())).collect();
            return TimeJoin { offset_columns, ..probe.clone() }.into_plan();
        }
        _ => return Err(malformed()),
    };

    let is_swapped = word == "broadcast left";
    let (left, right, outer) =
        if is_swapped { (&join.right, &join.left, JoinType::Right) } else { (&join.left, &join.right, JoinType::Left) };
    if ![JoinType::Inner, outer].contains(&join.join_type) {
        let what = "the lookup side cannot be the outer side of this join";
        return Err(external(invalid(what, "write JOIN or LEFT JOIN, with the stream on the left")));
    }

    let node = TimeJoin {
        left: left.clone(),
        right: right.clone(),
        kind,
        is_outer: join.join_type == outer,
        condition: conjunction(parts.into_iter().cloned()).unwrap_or_else(|| lit(true)),
        times: args.iter().take(2).cloned().collect(),
        hint,
        offset_columns: Vec::new(),
        schema: join.schema.clone(),
    };

    if !is_swapped {
        return node.into_plan();
    }

    let columns = join.schema.columns().into_iter().map(Expr::Column).collect();
    Ok(LogicalPlan::Projection(Projection::try_new(columns, Arc::new(node.into_plan()?))?))
}
