//! Gives a group's `first_value` and `last_value` without ORDER BY their order: event time, then arrival.
//!
//! Joins and exchanges reorder rows, so the order is noted in a column where a row enters the job, and carried up from there.

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, DFSchemaRef, Result, internal_err};
use datafusion::logical_expr::expr::NullTreatment;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Aggregate, Expr, Extension, Join, JoinType, LogicalPlan, Union, UserDefinedLogicalNodeCore};

use super::join_condition::equality;
use super::subquery::decorrelate::{conditions_of, reads_only};
use super::subquery::lateral::is_lateral;
use super::time_join::TimeJoin;
use crate::bind::context::{Leaf, LeafKind};
use crate::bind::pattern::PatternMatch;
use crate::expr::kept_names::keep_names;
use crate::expr::{any_expression, column_at, columns, is_in, plain_column, project};
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;
use crate::tree::{PlanWalk, Walk};

/// The type of the column that [`RowOrder`] adds.
pub(crate) const ORDER_TYPE: DataType = DataType::Decimal128(38, 0);

/// Adds a column with each row's position. What that is, or that there is none, is only known when its input is built.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RowOrder {
    pub input: Arc<LogicalPlan>,
    /// The columns that may be event time.
    pub times: Vec<Expr>,
    /// The columns that are the same throughout a group. If they identify a row, no order is needed.
    pub keys: Vec<Expr>,
    name: String,
    pub schema: DFSchemaRef,
}

impl RowOrder {
    pub(crate) fn of(plan: &LogicalPlan) -> Option<&Self> {
        let LogicalPlan::Extension(extension) = plan else { return None };
        extension.node.as_any().downcast_ref()
    }

    fn new(input: LogicalPlan, times: Vec<Expr>, keys: Vec<Expr>, name: String) -> Result<Self> {
        let schema = with_order_column(input.schema(), &name)?;
        Ok(Self { input: Arc::new(input), times, keys, name, schema })
    }

    fn into_plan(self) -> (LogicalPlan, Column) {
        let column = Column::new_unqualified(&self.name);
        (LogicalPlan::Extension(Extension { node: Arc::new(self) }), column)
    }
}

fn with_order_column(schema: &DFSchema, name: &str) -> Result<DFSchemaRef> {
    let added = DFSchema::from_unqualified_fields(vec![Field::new(name, ORDER_TYPE, true)].into(), HashMap::new())?;
    schema.join(&added).map(Arc::new)
}

impl PartialOrd for RowOrder {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

impl UserDefinedLogicalNodeCore for RowOrder {
    fn name(&self) -> &str {
        "RowOrder"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        [&self.times[..], &self.keys].concat()
    }

    fn prevent_predicate_push_down_columns(&self) -> HashSet<String> {
        HashSet::from([self.name.clone()])
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RowOrder: {}", self.name)
    }

    fn with_exprs_and_inputs(&self, mut exprs: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<Self> {
        let Ok([input]) = <[LogicalPlan; 1]>::try_from(inputs) else { return internal_err!("RowOrder has one input") };
        let keys = exprs.split_off(self.times.len());
        Self::new(input, exprs, keys, self.name.clone())
    }

    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        Some(vec![output_columns.iter().copied().filter(|at| *at < self.input.schema().fields().len()).collect()])
    }
}

/// Orders each such call. They skip NULLs, as in Flink.
pub(crate) fn order_first_and_last(plan: LogicalPlan, rules: &LogicalRules) -> Result<LogicalPlan> {
    let done = plan.transform_up_nested(|node| {
        let LogicalPlan::Aggregate(aggregate) = &node else { return Ok(Transformed::no(node)) };
        if !any_expression(&node, |expr| expr.exists(|part| Ok(is_unordered(part))).unwrap_or(false))
            || !rules.uses(PlanRule::ValuesByEventTime)
        {
            return Ok(Transformed::no(node));
        }

        let names = NamePreserver::new(&node);
        let mut input = aggregate.input.as_ref().clone();
        let mut carrier = Carrier::default();
        let keys: Vec<Column> = aggregate.group_expr.iter().filter_map(plain_column).cloned().collect();
        let mut order = |mut part: Expr| -> Result<Transformed<Expr>> {
            let is_changed = is_unordered(&part);
            if is_changed && let Expr::AggregateFunction(call) = &mut part {
                let column;
                (input, column) = carrier.carry(&input, Value::of(&call.params.args, keys.clone()))?;
                call.params.order_by = vec![Expr::Column(column).sort(true, false)];
                call.params.null_treatment.get_or_insert(NullTreatment::IgnoreNulls);
            }
            Ok(Transformed::new_transformed(part, is_changed))
        };

        let mut calls = Vec::new();
        for call in &aggregate.aggr_expr {
            calls.push(keep_names(&names, call.clone(), &mut |call| call.transform_up(&mut order))?.data);
        }
        Ok(Transformed::yes(LogicalPlan::Aggregate(Aggregate::try_new(Arc::new(input), aggregate.group_expr.clone(), calls)?)))
    })?;
    Ok(done.data)
}

pub(crate) fn is_unordered(expr: &Expr) -> bool {
    matches!(expr, Expr::AggregateFunction(call)
        if matches!(call.func.name(), "first_value" | "last_value") && call.params.order_by.is_empty())
}

/// A call's argument at some step of the plan.
struct Value {
    /// The columns that it is computed from.
    read: Vec<Column>,
    /// See [`RowOrder::keys`]. Empty if the argument depends on more than `read`.
    keys: Vec<Column>,
}

impl Value {
    fn of(exprs: &[Expr], keys: Vec<Column>) -> Self {
        let read = exprs.iter().flat_map(Expr::column_refs).cloned().collect();
        Self { read, keys: if exprs.iter().any(is_in) { Vec::new() } else { keys } }
    }

    /// The same value over an input whose columns a step passes on.
    fn within(mut self, input: &LogicalPlan) -> Self {
        let has = |column: &Column| input.schema().has_column(column);
        let is_whole = self.read.iter().all(has);
        self.read.retain(has);
        self.keys.retain(|key| is_whole && has(key));
        self
    }

    /// The same value over the input of a step whose column `at` is `source(at)`.
    fn through(&self, schema: &DFSchema, source: impl Fn(usize) -> Expr) -> Self {
        let sources = |of: &[Column]| of.iter().filter_map(|column| schema.maybe_index_of_column(column)).map(&source).collect();
        let read: Vec<Expr> = sources(&self.read);
        let keys: Vec<Expr> = sources(&self.keys);
        Self::of(&read, keys.iter().filter_map(plain_column).cloned().collect())
    }
}

/// Carries order columns up to one aggregation. Calls that need the same column share it.
#[derive(Default)]
struct Carrier {
    names: usize,
}

impl Carrier {
    fn name(&mut self) -> String {
        self.names += 1;
        format!("__order{}", self.names)
    }

    /// `plan` with a column that orders its rows for `value`.
    fn carry(&mut self, plan: &LogicalPlan, value: Value) -> Result<(LogicalPlan, Column)> {
        use LogicalPlan as P;

        if let Some(order) = RowOrder::of(plan) {
            let mut order = order.clone();
            order.keys.retain(|key| plain_column(key).is_some_and(|key| value.keys.contains(key)));
            return Ok(order.into_plan());
        }

        match plan {
            P::Projection(projection) => {
                let value = value.through(&projection.schema, |at| projection.expr[at].clone());
                let (input, column) = self.carry(&projection.input, value)?;
                let mut exprs = projection.expr.clone();
                let at = exprs.iter().position(|expr| plain_column(expr) == Some(&column)).unwrap_or_else(|| {
                    exprs.push(Expr::Column(column).alias(self.name()));
                    exprs.len() - 1
                });
                Ok(with_column(project(input, exprs)?, at))
            }
            P::SubqueryAlias(alias) if !is_lateral(plan) => {
                let (input, column) = self.carry(&alias.input, by_position(&value, &alias.schema, &alias.input))?;
                let at = input.schema().index_of_column(&column)?;
                Ok(with_column(with_input(plan, 0, input)?, at))
            }
            P::Union(union) => self.union(union, &value),
            P::Filter(_) | P::Sort(_) | P::Limit(_) | P::Window(_) => self.pass_on(plan, 0, value),
            P::Extension(_) if PatternMatch::of(plan).is_some() => self.start(plan, value),
            // A time window, or a join that picks a row for each row of its left side.
            P::Extension(_) if plan.inputs().len() == 1 || TimeJoin::of(plan).is_some() => self.pass_on(plan, 0, value),
            P::Join(join) => match leading_side(join, &value) {
                Some((side, fixed)) => self.pass_on(plan, side, Value { keys: [value.keys, fixed].concat(), ..value }),
                None => self.start(plan, value),
            },
            _ => self.start(plan, value),
        }
    }

    fn pass_on(&mut self, plan: &LogicalPlan, side: usize, value: Value) -> Result<(LogicalPlan, Column)> {
        let input = plan.inputs()[side];
        let (input, column) = self.carry(input, value.within(input))?;
        Ok((with_input(plan, side, input)?, column))
    }

    fn start(&mut self, plan: &LogicalPlan, value: Value) -> Result<(LogicalPlan, Column)> {
        let is_time = |field: &Field| match leaf(plan).filter(|leaf| leaf.kind == LeafKind::Table) {
            Some(table) => table.event_time.is_some_and(|at| table.schema.field(at).name() == field.name()),
            None => matches!(field.data_type(), DataType::Timestamp(..)),
        };
        let all = columns(plan.schema()).into_iter().zip(plan.schema().fields());
        let times = all.filter(|(_, field)| is_time(field)).map(|(column, _)| column).collect();
        let keys = value.keys.into_iter().map(Expr::Column).collect();
        Ok(RowOrder::new(plan.clone(), times, keys, self.name())?.into_plan())
    }

    fn union(&mut self, union: &Union, value: &Value) -> Result<(LogicalPlan, Column)> {
        let width = union.schema.fields().len();
        let name = self.name();
        let mut carried = Vec::new();
        for input in &union.inputs {
            let value = Value { keys: Vec::new(), ..by_position(value, &union.schema, input) };
            carried.push((columns(input.schema()), self.carry(input, value)?));
        }

        // An earlier call has added the column if each input has it at the same place.
        let is_at = |at: &usize| carried.iter().all(|(before, (_, column))| before[*at].try_as_col() == Some(column));
        let known = (0..width).rev().find(is_at);

        let mut inputs = Vec::new();
        for (mut exprs, (input, column)) in carried {
            exprs.extend(known.is_none().then(|| Expr::Column(column).alias(&name)));
            inputs.push(Arc::new(if known.is_some() { input } else { project(input, exprs)? }));
        }

        let schema = if known.is_some() { union.schema.clone() } else { with_order_column(&union.schema, &name)? };
        Ok(with_column(LogicalPlan::Union(Union { inputs, schema }), known.unwrap_or(width)))
    }
}

fn by_position(value: &Value, schema: &DFSchema, input: &LogicalPlan) -> Value {
    value.through(schema, |at| column_at(input.schema(), at))
}

fn with_column(plan: LogicalPlan, at: usize) -> (LogicalPlan, Column) {
    let column = Column::from(plan.schema().qualified_field(at));
    (plan, column)
}

fn with_input(plan: &LogicalPlan, side: usize, input: LogicalPlan) -> Result<LogicalPlan> {
    let mut inputs = (0..=side).map(|at| (at == side).then(|| input.clone()));
    let replaced = plan.clone().map_children(|old| Ok(Transformed::yes(inputs.next().flatten().unwrap_or(old))))?;
    replaced.data.recompute_schema()
}

fn leaf(plan: &LogicalPlan) -> Option<&Leaf> {
    let LogicalPlan::TableScan(scan) = plan else { return None };
    scan.source.downcast_ref::<Leaf>()
}

/// The side whose order is that of a join's rows for `value`, and the columns that the join's keys fix throughout a group.
///
/// It is the side that the value comes from, if each of its rows in a group meets the same rows of the other side, or if only it
/// has event time.
fn leading_side(join: &Join, value: &Value) -> Option<(usize, Vec<Column>)> {
    let sides = [join.left.as_ref(), join.right.as_ref()];
    let side = sides.iter().position(|side| value.read.iter().all(|column| side.schema().has_column(column)))?;
    if is_lateral(&join.right) {
        return (side == 0).then(|| (side, Vec::new()));
    }
    if join.join_type != JoinType::Inner && !join.join_type.is_outer() {
        return None;
    }

    let conditions = conditions_of(join);
    let links = conditions.iter().flat_map(split_conjunction).filter(|part| !sides.iter().any(|side| reads_only(part, side)));
    let fixed = links.map(|link| {
        let (a, b, _) = equality(link)?;
        let pair: Vec<Column> = [a, b].into_iter().filter_map(plain_column).cloned().collect();
        pair.iter().any(|column| value.keys.contains(column)).then_some(pair)
    });

    if let Some(fixed) = fixed.collect::<Option<Vec<_>>>().filter(|fixed| !fixed.is_empty()) {
        return Some((side, fixed.concat()));
    }

    let has_time =
        |side: &LogicalPlan| side.exists(|node| Ok(leaf(node).is_some_and(|leaf| leaf.event_time.is_some()))).unwrap_or(false);
    (has_time(sides[side]) && !has_time(sides[1 - side])).then(|| (side, Vec::new()))
}
