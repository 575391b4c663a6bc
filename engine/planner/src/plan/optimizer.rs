//! The optimizer rules of DataFusion that preserve streaming semantics.
//!
//! Left out, and why: `SingleDistinctToGroupBy` (we keep distinct state ourselves), `PushDownLimit` and `EliminateLimit` (LIMIT
//! over a stream is state), `PropagateEmptyRelation` (a source is never empty), `UnionsToFilter`, `FilterNullJoinKeys`. `now()`
//! and the like are our own volatile functions, so `SimplifyExpressions` has nothing to fold. `EliminateJoin` trusts keys that
//! aren't unique (group keys after UNNEST). Subqueries have rules of our own (`join::rules`).

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, DataFusionError, Result, ScalarValue};
use datafusion::logical_expr::utils::split_conjunction_owned;
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator, Projection, lit};
use datafusion::optimizer::common_subexpr_eliminate::CommonSubexprEliminate;
use datafusion::optimizer::eliminate_cross_join::EliminateCrossJoin;
use datafusion::optimizer::eliminate_duplicated_expr::EliminateDuplicatedExpr;
use datafusion::optimizer::eliminate_filter::EliminateFilter;
use datafusion::optimizer::eliminate_group_by_constant::EliminateGroupByConstant;
use datafusion::optimizer::eliminate_outer_join::EliminateOuterJoin;
use datafusion::optimizer::optimize_projections::OptimizeProjections;
use datafusion::optimizer::optimize_unions::OptimizeUnions;
use datafusion::optimizer::push_down_filter::PushDownFilter;
use datafusion::optimizer::replace_distinct_aggregate::ReplaceDistinctWithAggregate;
use datafusion::optimizer::simplify_expressions::SimplifyExpressions;
use datafusion::optimizer::{Analyzer, ApplyOrder, Optimizer, OptimizerConfig, OptimizerContext, OptimizerRule};

use super::diagnose::external;
use super::not_null;
use super::stream::plain_column;
use super::time_rules::TimeRules;
use crate::error::{Code, Diagnostic};
use crate::sql::balance::in_pairs;
use crate::sql::types::data_type_name;
use crate::time::Zone;

/// Runs the analyzer: coerces types and applies the session time zone.
pub(super) fn analyze(plan: LogicalPlan, config: &ConfigOptions, zone: Zone) -> Result<LogicalPlan> {
    let mut rules = super::coercion::analyzer_rules();
    rules.push(Arc::new(TimeRules { zone }));
    if super::join::rules::has_subqueries(&plan) {
        // The analyzer would refuse the subqueries that DataFusion can't turn into joins; we check them during our own rewrite.
        return rules.iter().try_fold(plan, |plan, rule| rule.analyze(plan, config));
    }
    Analyzer::with_rules(rules).execute_and_check(plan, config, |_, _| {})
}

/// Optimizes an analyzed plan with the chosen rules.
///
/// With `keeps_columns`, unused columns aren't pruned, because late rows are emitted in full.
pub(super) fn optimize(plan: LogicalPlan, config: &Arc<ConfigOptions>, keeps_columns: bool) -> Result<LogicalPlan> {
    let plan = super::time_join::lift(plan)?;
    let plan = super::join::rules::lower(plan)?;
    let mut rules: Vec<Arc<dyn OptimizerRule + Send + Sync>> = vec![
        Arc::new(OptimizeUnions::new()),
        Arc::new(CheckConstants),
        Arc::new(SimplifyExpressions::new()),
        Arc::new(ReplaceDistinctWithAggregate::new()),
        Arc::new(super::join::rules::ExtractKeys),
        Arc::new(EliminateDuplicatedExpr::new()),
        Arc::new(EliminateFilter::new()),
        Arc::new(EliminateCrossJoin::new()),
        Arc::new(EliminateOuterJoin::new()),
        Arc::new(PushDownColumnFilter(PushDownFilter::new())),
        Arc::new(FlatConditions),
        Arc::new(EliminateGroupByConstant::new()),
        Arc::new(CommonSubexprEliminate::new()),
    ];
    let plan = super::rank::distinct_on_as_rank(plan)?;
    if !keeps_columns {
        rules.push(Arc::new(OptimizeProjections::new()));
    }
    let context = OptimizerContext::new_with_config_options(config.clone()).without_query_execution_start_time();
    not_null::answer(Optimizer::with_rules(super::unnest_keys::guarded(rules)).optimize(
        not_null::ask(plan)?,
        &context,
        |_, _| {},
    )?)
}

/// Rejects overflow in constant integer arithmetic, before `SimplifyExpressions` folds it to a wrapped value.
///
/// Overflow within one query is reported earlier, with a span (`constants`). This rule catches overflow that only appears once a
/// view or subquery is inlined: `SELECT x + 1 FROM (SELECT 9223372036854775807 AS x)`.
#[derive(Debug)]
struct CheckConstants;

impl OptimizerRule for CheckConstants {
    fn name(&self) -> &str {
        "check_constants"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        None
    }

    fn supports_rewrite(&self) -> bool {
        true
    }

    fn rewrite(&self, plan: LogicalPlan, _config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        check_constants(&plan)?;
        Ok(Transformed::no(plan))
    }
}

fn check_constants(plan: &LogicalPlan) -> Result<()> {
    plan.apply(|node| {
        node.apply_expressions(|expr| {
            constant(expr)?;
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(())
}

/// Evaluates a constant integer expression with overflow checks. Returns `None` for other expressions, but still checks their
/// children.
fn constant(expr: &Expr) -> Result<Option<(i128, DataType)>> {
    match expr {
        Expr::Literal(value, _) => {
            let kind = value.data_type();
            let wide =
                if kind.is_integer() && !value.is_null() { value.cast_to(&DataType::Decimal128(38, 0)).ok() } else { None };
            Ok(match wide {
                Some(ScalarValue::Decimal128(Some(value), ..)) => Some((value, kind)),
                _ => None,
            })
        }
        Expr::Cast(cast) => {
            let to = cast.field.data_type();
            Ok(constant(&cast.expr)?.filter(|(value, _)| fits(*value, to)).map(|(value, _)| (value, to.clone())))
        }
        Expr::Negative(inner) => {
            let Some((value, kind)) = constant(inner)? else { return Ok(None) };
            match value.checked_neg().filter(|value| fits(*value, &kind)) {
                Some(value) => Ok(Some((value, kind))),
                None => Err(overflow(format!("-({value})"), &kind)),
            }
        }
        Expr::BinaryExpr(binary) => {
            let (left, right) = (constant(&binary.left)?, constant(&binary.right)?);
            let (Some((left, kind)), Some((right, _))) = (left, right) else { return Ok(None) };
            let value = match binary.op {
                Operator::Plus => left.checked_add(right),
                Operator::Minus => left.checked_sub(right),
                Operator::Multiply => left.checked_mul(right),
                _ => return Ok(None),
            };
            match value.filter(|value| fits(*value, &kind)) {
                Some(value) => Ok(Some((value, kind))),
                None => Err(overflow(format!("{left} {} {right}", binary.op), &kind)),
            }
        }
        other => {
            other.apply_children(|child| {
                constant(child)?;
                Ok(TreeNodeRecursion::Continue)
            })?;
            Ok(None)
        }
    }
}

fn overflow(what: String, kind: &DataType) -> DataFusionError {
    let what = format!("{what} is out of the range of {}", data_type_name(kind));
    external(Diagnostic::new(Code::Overflow, what).hint("cast one side to a wider type, such as DECIMAL(38, 0)"))
}

fn fits(value: i128, kind: &DataType) -> bool {
    let within = |min: i128, max: i128| (min..=max).contains(&value);
    match kind {
        DataType::Int8 => within(i8::MIN.into(), i8::MAX.into()),
        DataType::Int16 => within(i16::MIN.into(), i16::MAX.into()),
        DataType::Int32 => within(i32::MIN.into(), i32::MAX.into()),
        DataType::Int64 => within(i64::MIN.into(), i64::MAX.into()),
        DataType::UInt8 => within(0, u8::MAX.into()),
        DataType::UInt16 => within(0, u16::MAX.into()),
        DataType::UInt32 => within(0, u32::MAX.into()),
        DataType::UInt64 => within(0, u64::MAX.into()),
        _ => false,
    }
}

/// The maximum node count to which a condition may grow when pushed through a projection or into another filter.
const PUSHED_PARTS_MAX: usize = 1000;

/// Pushes filters down, with exceptions. A filter without columns doesn't go below an aggregation without keys, which has a row
/// even without input, so `WHERE 1 = 0` means something else below. And no filter grows without bound: below `SELECT x + x AS x`
/// a condition on `x` is twice as long.
#[derive(Debug)]
struct PushDownColumnFilter(PushDownFilter);

impl OptimizerRule for PushDownColumnFilter {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn supports_rewrite(&self) -> bool {
        true
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        if let LogicalPlan::Filter(filter) = &plan {
            if let Some(join) = super::time_join::TimeJoin::of(&filter.input) {
                return join.push_down(filter);
            }
            let stays = match filter.input.as_ref() {
                LogicalPlan::Aggregate(aggregate) => {
                    aggregate.group_expr.is_empty() || super::session_window::is_below(aggregate)
                }
                LogicalPlan::Projection(projection) => grows(&filter.predicate, projection),
                LogicalPlan::Filter(below) => {
                    let parts = parts(&filter.predicate, |_| 1) + parts(&below.predicate, |_| 1);
                    parts > PUSHED_PARTS_MAX
                }
                _ => false,
            };
            if stays {
                return Ok(Transformed::no(plan));
            }
        }
        self.0.rewrite(plan, config)
    }
}

/// The node count of `expr`, where `of` gives each column's weight.
fn parts(expr: &Expr, of: impl Fn(&Column) -> usize) -> usize {
    let mut count = 0usize;
    let _always_walks = expr.apply(|part| {
        count = count.saturating_add(part.try_as_col().map_or(1, &of));
        Ok(TreeNodeRecursion::Continue)
    });
    count
}

/// Whether pushing a condition below `projection` would grow it and exceed the limit.
fn grows(condition: &Expr, projection: &Projection) -> bool {
    if projection.expr.iter().all(|expr| plain_column(expr).is_some()) {
        return false;
    }
    let below = parts(condition, |column| {
        let at = projection.schema.maybe_index_of_column(column);
        at.and_then(|at| projection.expr.get(at)).map_or(1, |expr| parts(expr, |_| 1))
    });
    below > PUSHED_PARTS_MAX && below > parts(condition, |_| 1)
}

/// Balances long conditions again: pushing filters down joins them one by one into a deep tree.
#[derive(Debug)]
struct FlatConditions;

/// Chains up to this length stay as they are.
const CHAIN_MAX: usize = 32;

impl OptimizerRule for FlatConditions {
    fn name(&self) -> &str {
        "flat_conditions"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn supports_rewrite(&self) -> bool {
        true
    }

    fn rewrite(&self, plan: LogicalPlan, _config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let LogicalPlan::Filter(mut filter) = plan else { return Ok(Transformed::no(plan)) };
        let mut length = 0;
        let mut at = &filter.predicate;
        while let Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, .. }) = at {
            length += 1;
            at = left;
        }
        if length <= CHAIN_MAX {
            return Ok(Transformed::no(LogicalPlan::Filter(filter)));
        }
        let conditions = split_conjunction_owned(std::mem::take(&mut filter.predicate));
        filter.predicate = in_pairs(conditions, Expr::and).unwrap_or_else(|| lit(true));
        Ok(Transformed::yes(LogicalPlan::Filter(filter)))
    }
}
