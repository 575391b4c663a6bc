//! A region: adjacent inner joins that give the same rows in any order.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::{Column, DFSchema, ExprSchema, JoinConstraint, NullEquality, Result, internal_datafusion_err};
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{Expr, ExprSchemable, Join, JoinType, LogicalPlan, Projection};

use super::facts::Tables;
use super::{Inputs, JoinStep};
use crate::expr::clock;
use crate::expr::fallible::can_fail;
use crate::optimize::join_condition::{Condition, equality};

/// Whether `plan` is a join of a region, or only selects columns of one.
pub(super) fn is_part(plan: &LogicalPlan, tables: &Tables<'_>) -> bool {
    // A join without a key limits the rows of its sides.
    join_of(plan).is_some_and(|join| is_movable(join, tables) && has_key(join))
}

/// The join that `plan` is, or whose columns it only selects.
fn join_of(plan: &LogicalPlan) -> Option<&Join> {
    match plan {
        LogicalPlan::Projection(projection) if projection.expr.iter().all(|expr| matches!(expr, Expr::Column(_))) => {
            join_of(&projection.input)
        }
        LogicalPlan::Join(join) => Some(join),
        _ => None,
    }
}

fn has_key(join: &Join) -> bool {
    Condition::of(join).is_ok_and(|condition| !condition.null_safe.is_empty())
}

fn is_movable(join: &Join, tables: &Tables<'_>) -> bool {
    join.join_type == JoinType::Inner && has_movable_condition(join, &join.schema, tables)
}

/// `pairs` has the columns of both sides.
pub(super) fn has_movable_condition(join: &Join, pairs: &DFSchema, tables: &Tables<'_>) -> bool {
    let conditions = || join.on.iter().flat_map(|(left, right)| [left, right]).chain(&join.filter);
    // It may be an interval or a window join, whose time attributes a regular join before it would lose.
    let compares_time = |side: &Arc<LogicalPlan>| {
        let fields = conditions().flat_map(Expr::column_refs).filter_map(|column| side.schema().field_from_column(column).ok());
        fields.into_iter().any(|field| matches!(field.data_type(), DataType::Timestamp(..) | DataType::Struct(_)))
            && tables.facts(side).has_time
    };

    join.null_equality == NullEquality::NullEqualsNothing
        // In another order, a condition is computed for other rows.
        && !conditions().any(|expr| expr.is_volatile() || clock::needs_time(expr) || can_fail(expr, pairs))
        && ![&join.left, &join.right].into_iter().any(compares_time)
}

/// An expression over one input that an equality compares.
pub(super) struct Operand<'p> {
    pub expr: &'p Expr,
    pub input: usize,
}

/// A join as the query has it.
pub(super) struct Written<'p> {
    join: &'p Join,
    pub step: JoinStep,
    /// Its equalities between two operands.
    pub equalities: Vec<[usize; 2]>,
    /// Its other conditions, each with the inputs that it reads.
    pub others: Vec<(Expr, Inputs)>,
    /// For each of its keys, the inputs that the two sides read.
    pub keys: Vec<JoinStep>,
}

/// Sets of operands that are equal.
#[derive(Clone)]
pub(super) struct Classes(Vec<usize>);

impl Classes {
    fn new(operands: usize) -> Self {
        Self((0..operands).collect())
    }

    pub(super) fn of(&self, operand: usize) -> usize {
        self.0[operand]
    }

    /// Returns whether they were in different sets.
    fn unite(&mut self, [a, b]: [usize; 2]) -> bool {
        let kept = self.0[a];
        let dropped = self.0[b];
        for class in self.0.iter_mut().filter(|class| **class == dropped) {
            *class = kept;
        }
        kept != dropped
    }
}

#[derive(Default)]
pub(super) struct Region<'p> {
    pub inputs: Vec<&'p Arc<LogicalPlan>>,
    pub operands: Vec<Operand<'p>>,
    /// Each after those of its sides.
    pub written: Vec<Written<'p>>,
    owners: HashMap<Column, usize>,
}

/// The keys and the other condition of a join.
type Conditions = (Vec<(Expr, Expr)>, Option<Expr>);

impl<'p> Region<'p> {
    /// The region that ends in the join `plan`. `None` if it is too large, or if its inputs have columns of the same name.
    pub(super) fn of(plan: &'p LogicalPlan, tables: &Tables<'_>) -> Option<Self> {
        Self::of_joins(plan, &|join| is_movable(join, tables) && has_key(join))
    }

    /// Likewise with its cross joins, and an order that needs none of them. `None` if it has none, or if there is no such order.
    ///
    /// The optimizer leaves them where the equalities are outside the query that lists the tables, as after decorrelation.
    pub(super) fn with_avoidable_cross_joins(plan: &'p LogicalPlan, tables: &Tables<'_>) -> Option<(Self, Vec<JoinStep>)> {
        let region = Self::of_joins(plan, &|join| is_movable(join, tables)).filter(|region| !region.joins().all(has_key))?;
        let is_keyed = |step: &JoinStep| region.written.iter().flat_map(|written| &written.keys).any(|key| crosses(*key, *step));
        let mut joined = 1;
        let mut steps = Vec::new();
        while steps.len() < region.written.len() {
            let step = (0..region.inputs.len()).map(|input| [joined, 1 << input & !joined]).find(is_keyed)?;
            joined |= step[1];
            steps.push(step);
        }

        (steps != region.steps()).then_some((region, steps))
    }

    fn of_joins(plan: &'p LogicalPlan, includes: &dyn Fn(&Join) -> bool) -> Option<Self> {
        let LogicalPlan::Join(join) = plan else { return None };
        let mut region = Self::default();
        region.add_join(join, includes)?;
        let fields = region.inputs.iter().flat_map(|input| input.schema().iter());
        let all =
            DFSchema::new_with_metadata(fields.map(|(table, field)| (table.cloned(), field.clone())).collect(), HashMap::new());
        all.and_then(|all| all.check_names()).is_ok().then_some(region)
    }

    fn add_side(&mut self, side: &'p Arc<LogicalPlan>, includes: &dyn Fn(&Join) -> bool) -> Option<Inputs> {
        if let Some(join) = join_of(side).filter(|join| includes(join)) {
            return self.add_join(join, includes);
        }
        let input = self.inputs.len();
        self.inputs.push(side);
        self.owners.extend(side.schema().columns().into_iter().map(|column| (column, input)));
        Inputs::checked_shl(1, input as u32)
    }

    fn add_join(&mut self, join: &'p Join, includes: &dyn Fn(&Join) -> bool) -> Option<Inputs> {
        let step = [self.add_side(&join.left, includes)?, self.add_side(&join.right, includes)?];
        let mut written = Written { join, step, equalities: Vec::new(), others: Vec::new(), keys: Vec::new() };
        for (left, right) in &join.on {
            let sides = [self.read_by(left)?, self.read_by(right)?];
            written.keys.push(sides);
            // Only then does equality carry over from one pair to the next.
            let has_one_type = left.get_type(&join.schema).ok()? == right.get_type(&join.schema).ok()?;
            if has_one_type && sides.iter().all(|side| side.is_power_of_two()) {
                written.equalities.push([self.operand(left, sides[0]), self.operand(right, sides[1])]);
            } else {
                written.others.push((left.clone().eq(right.clone()), sides[0] | sides[1]));
            }
        }

        for condition in join.filter.iter().flat_map(split_conjunction) {
            if let Some((a, b, _)) = equality(condition) {
                let sides = [self.read_by(a)?, self.read_by(b)?];
                written.keys.extend(crosses(sides, step).then_some(sides));
            }
            written.others.push((condition.clone(), self.read_by(condition)?));
        }

        self.written.push(written);
        Some(step[0] | step[1])
    }

    fn read_by(&self, expr: &Expr) -> Option<Inputs> {
        expr.column_refs().into_iter().try_fold(0, |all, column| Some(all | 1 << self.owners.get(column)?))
    }

    fn operand(&mut self, expr: &'p Expr, input: Inputs) -> usize {
        self.operands.iter().position(|known| known.expr == expr).unwrap_or_else(|| {
            self.operands.push(Operand { expr, input: input.trailing_zeros() as usize });
            self.operands.len() - 1
        })
    }

    pub(super) fn joins(&self) -> impl Iterator<Item = &Join> {
        self.written.iter().map(|written| written.join)
    }

    pub(super) fn steps(&self) -> Vec<JoinStep> {
        self.written.iter().map(|written| written.step).collect()
    }

    pub(super) fn key_columns(&self) -> BTreeSet<String> {
        self.operands.iter().flat_map(|operand| operand.expr.column_refs()).map(|column| column.name.clone()).collect()
    }

    /// The operands that are equal in each row of the result.
    pub(super) fn classes(&self) -> Classes {
        let mut classes = Classes::new(self.operands.len());
        for pair in self.written.iter().flat_map(|written| &written.equalities) {
            classes.unite(*pair);
        }
        classes
    }

    /// The conditions of each step. Each condition goes to the first join that has its inputs.
    fn conditions(&self, steps: &[JoinStep]) -> Vec<Conditions> {
        let classes = self.classes();
        let mut equal = Classes::new(self.operands.len());

        // The parts that are joined as written keep their conditions, and so their state in an edit.
        let mut as_written = HashSet::new();
        let mut placed = HashSet::new();
        let of_step = |&[left, right]: &JoinStep| {
            let is_unchanged = [left, right].iter().all(|side| side.is_power_of_two() || as_written.contains(side));
            if let Some(at) = self.written.iter().position(|written| is_unchanged && written.step == [left, right]) {
                let written = &self.written[at];
                as_written.insert(left | right);
                for pair in &written.equalities {
                    equal.unite(*pair);
                }
                placed.extend((0..written.others.len()).map(|other| (at, other)));
                return (written.join.on.clone(), written.join.filter.clone());
            }

            let of_side = |side: Inputs| (0..self.operands.len()).filter(move |at| side >> self.operands[*at].input & 1 == 1);
            let mut pairs: Vec<[usize; 2]> = of_side(left).flat_map(|a| of_side(right).map(move |b| [a, b])).collect();
            pairs.retain(|[a, b]| classes.of(*a) == classes.of(*b));

            let stated = || self.written.iter().flat_map(|written| &written.equalities);
            pairs.sort_by_cached_key(|&[a, b]| !stated().any(|pair| *pair == [a, b] || *pair == [b, a]));
            pairs.retain(|pair| equal.unite(*pair));
            let keys = pairs.iter().map(|[a, b]| (self.operands[*a].expr.clone(), self.operands[*b].expr.clone()));

            let mut rest = Vec::new();
            for (at, written) in self.written.iter().enumerate() {
                for (other, (condition, inputs)) in written.others.iter().enumerate() {
                    if inputs & !(left | right) == 0 && placed.insert((at, other)) {
                        rest.push(condition.clone());
                    }
                }
            }

            (keys.collect(), conjunction(rest))
        };
        steps.iter().map(of_step).collect()
    }

    /// The joins in the order of `steps`, below a projection to `result`.
    pub(super) fn rebuild(&self, steps: &[JoinStep], result: Vec<Column>) -> Result<LogicalPlan> {
        let conditions = self.conditions(steps);
        let mut last_use: HashMap<Column, usize> = HashMap::new();
        for (at, (keys, rest)) in conditions.iter().enumerate() {
            let exprs = keys.iter().flat_map(|(left, right)| [left, right]).chain(rest);
            last_use.extend(exprs.flat_map(Expr::column_refs).map(|column| (column.clone(), at)));
        }
        last_use.extend(result.iter().map(|column| (column.clone(), steps.len())));

        let mut parts: BTreeMap<Inputs, Arc<LogicalPlan>> =
            self.inputs.iter().enumerate().map(|(at, input)| (1 << at, Arc::clone(input))).collect();
        for (at, ([left, right], (keys, rest))) in steps.iter().zip(conditions).enumerate() {
            let mut side = |inputs: &Inputs| -> Result<Arc<LogicalPlan>> {
                let plan = parts.remove(inputs).ok_or_else(|| internal_datafusion_err!("a join order uses an input twice"))?;
                let mut columns = plan.schema().columns();
                columns.retain(|column| last_use.get(column).is_some_and(|last| *last >= at));
                if columns.len() == plan.schema().fields().len() {
                    return Ok(plan);
                }
                Ok(Arc::new(LogicalPlan::Projection(Projection::try_new(columns.into_iter().map(Expr::Column).collect(), plan)?)))
            };

            let kind = JoinType::Inner;
            let nulls = NullEquality::NullEqualsNothing;
            let join = Join::try_new(side(left)?, side(right)?, keys, rest, kind, JoinConstraint::On, nulls, false)?;
            parts.insert(left | right, Arc::new(LogicalPlan::Join(join)));
        }

        let (_, last) = parts.pop_first().ok_or_else(|| internal_datafusion_err!("a join order has no inputs"))?;
        Projection::try_new(result.into_iter().map(Expr::Column).collect(), last).map(LogicalPlan::Projection)
    }
}

/// Whether an equality whose operands read these inputs is a key of `step`.
pub(super) fn crosses([a, b]: JoinStep, [left, right]: JoinStep) -> bool {
    let is_within = |part: Inputs, side: Inputs| part != 0 && part & !side == 0;
    is_within(a, left) && is_within(b, right) || is_within(a, right) && is_within(b, left)
}
