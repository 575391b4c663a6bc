//! Narrows the large side of a join to the keys of a small one.
//!
//! The keys are read from the small side's scan, in the query's snapshot. Its filters and other joins can only remove some of them,
//! so nothing of the plan has to run first.

use std::sync::Arc;

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Column, NullEquality, Result, ScalarValue};
use datafusion::logical_expr::{Expr, ExprSchemable, JoinType, LogicalPlan, lit};
use tiderace_base::batch::rows_bytes;
use tiderace_base::sync::lock;
use tiderace_planner::plan::served::Budget;

use super::origin::Origin;
use crate::query::conditions::RANGES_MAX;
use crate::query::table::{PlannedScan, external};

/// Looking a key up costs about as much as scanning this many rows.
const LOOKUP_ROWS: usize = 16;
/// For the keys of all joins of a query.
const KEYS_BYTES_MAX: usize = 4 << 20;

/// Has all values of a join's key on one side.
enum Keys {
    Scan(Arc<PlannedScan>, usize),
    Literals(Vec<Expr>),
}

impl Keys {
    fn of(origin: &Origin<'_>) -> Option<Self> {
        let LogicalPlan::Values(rows) = origin.node else { return origin.scan().map(|(scan, column)| Self::Scan(scan, column)) };
        let values = rows.values.iter().map(|row| row[origin.column].clone().unalias());
        Some(Self::Literals(values.filter(|value| !value.as_literal().is_some_and(ScalarValue::is_null)).collect()))
    }

    fn count(&self) -> usize {
        match self {
            Self::Scan(scan, _) => lock(&scan.path).rows(),
            Self::Literals(values) => values.len(),
        }
    }

    /// Those that aren't NULL; `None` if they exceed `room_bytes`.
    fn read(self, room_bytes: &mut usize) -> Result<Option<Vec<Expr>>> {
        let (mut reader, mut values) = match self {
            Self::Scan(scan, column) => (lock(&scan.path).reader(&[column]).map_err(external)?, Vec::new()),
            Self::Literals(values) => return Ok(Some(values)),
        };
        while *room_bytes > 0 {
            let Some(batch) = reader.read(usize::MAX).map_err(external)? else { return Ok(Some(values)) };
            *room_bytes = room_bytes.saturating_sub(rows_bytes(&batch) + batch.num_rows() * size_of::<Expr>());
            for row in 0..batch.num_rows() {
                values.extend(Some(ScalarValue::try_from_array(batch.column(0), row)?).filter(|value| !value.is_null()).map(lit));
            }
        }

        Ok(None)
    }
}

/// The rows of `scan` matter only if their `column` has one of the `keys`.
struct Restriction {
    scan: Arc<PlannedScan>,
    column: usize,
    keys: Keys,
}

impl Restriction {
    fn pays(&self) -> bool {
        let count = self.keys.count();
        let path = lock(&self.scan.path);
        count <= RANGES_MAX && count * LOOKUP_ROWS < path.rows() && path.could_use(self.column)
    }
}

pub(super) fn narrow(plan: &LogicalPlan, budget: &Budget) -> Result<()> {
    let mut open = restrictions(plan)?;
    let mut room_bytes = KEYS_BYTES_MAX;

    // A scan that was narrowed may be the small side of the next join, or have a use for the next column of its order.
    while let Some(at) = open.iter().position(|one| budget.check().is_ok() && one.pays()) {
        let Restriction { scan, column, keys } = open.remove(at);
        let Some(values) = keys.read(&mut room_bytes)? else { break };
        let mut path = lock(&scan.path);
        let filter = Expr::Column(Column::new_unqualified(path.schema().field(column).name())).in_list(values, false);
        *path = path.joined(filter).map_err(external)?;
    }

    budget.check()
}

fn restrictions(plan: &LogicalPlan) -> Result<Vec<Restriction>> {
    let mut all = Vec::new();
    plan.apply_with_subqueries(|node| {
        if let LogicalPlan::Join(join) = node
            && join.null_equality == NullEquality::NullEqualsNothing
            && !join.null_aware
        {
            for (left, right) in &join.on {
                let [Some(left), Some(right)] = [key_origin(left, &join.left), key_origin(right, &join.right)] else { continue };
                for (side, (own, other)) in [(&left, &right), (&right, &left)].into_iter().enumerate() {
                    if needs_match(join.join_type, side) && own.steps.iter().all(|(node, input)| passes_filter(node, *input)) {
                        all.extend(own.scan().zip(Keys::of(other)).map(|((scan, column), keys)| Restriction {
                            scan,
                            column,
                            keys,
                        }));
                    }
                }
            }
        }

        Ok(TreeNodeRecursion::Continue)
    })?;

    Ok(all)
}

/// Looks through a cast that keeps values.
fn key_origin<'a>(key: &Expr, side: &'a LogicalPlan) -> Option<Origin<'a>> {
    let Expr::Cast(cast) = key else { return Origin::of(key, side) };
    let from = cast.expr.get_type(side.schema()).ok()?;
    let to = cast.field.data_type();
    Origin::of(&cast.expr, side).filter(|_| from.is_integer() && to.is_integer() || from.is_string() && to.is_string())
}

/// Whether a row of this side has no effect unless it has a match.
fn needs_match(kind: JoinType, side: usize) -> bool {
    match kind {
        JoinType::Inner | JoinType::LeftSemi | JoinType::RightSemi => true,
        JoinType::Left | JoinType::LeftAnti | JoinType::LeftMark => side == 1,
        JoinType::Right | JoinType::RightAnti | JoinType::RightMark => side == 0,
        JoinType::Full => false,
    }
}

/// Whether a filter on a column of this input may be applied below the node instead of above it.
fn passes_filter(node: &LogicalPlan, input: usize) -> bool {
    match node {
        LogicalPlan::Limit(_) => false,
        LogicalPlan::Sort(sort) => sort.fetch.is_none(),
        LogicalPlan::Join(join) => needs_match(join.join_type, 1 - input),
        _ => true,
    }
}
