//! The condition of a subscription. It runs on the subscriber's thread and outside the memory of queries, so it may only compare.

use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, Result as PlanResult, ScalarValue, internal_err};
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, LogicalPlan, Operator, Volatility, lit};
use datafusion::physical_expr::{PhysicalExpr, create_physical_expr};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::key::hash;
use tiderace_planner::plan::served::{parameter_index, query_error};

use super::conditions::Access;
use super::lookup::whole_view;
use super::table::ViewTable;
use crate::store::Entry;
use crate::store::order::{Decoder, Order, conform};
use crate::store::scan::KeyRange;

/// Columns and operators of a condition.
const TERMS_MAX: usize = 100;
const CONSTANT_BYTES_MAX: usize = 1 << 20;
/// An array is searched, or even copied, for each row.
const ARRAY_WEIGHT: usize = 100;
/// Each range is searched for in the changes of each epoch.
const CHANGE_RANGES_MAX: usize = 64;

#[derive(Debug)]
pub(crate) struct Filter {
    /// Tells conditions apart.
    pub digest: u64,
    /// The order that finds the current rows best, and its ranges.
    pub rows: (usize, Vec<KeyRange>),
    /// Changes are kept only in the key's order.
    pub changes: Vec<KeyRange>,
    /// Those that `condition` reads.
    columns: Vec<usize>,
    /// Of these columns, for each order.
    decoders: Vec<Decoder>,
    condition: Arc<dyn PhysicalExpr>,
}

impl Filter {
    /// The view of `SELECT * FROM view WHERE condition`, if the condition is allowed.
    pub(super) fn check(plan: &LogicalPlan) -> Result<ViewTable> {
        let input = if let LogicalPlan::Projection(projection) = plan { &projection.input } else { plan };
        let LogicalPlan::Filter(filter) = input else { return Err(unsupported("other clauses")) };

        let mut terms = 0;
        let mut refused = None;
        let visited = filter.predicate.apply(|term| {
            if is_constant(term)? {
                return Ok(TreeNodeRecursion::Jump);
            }
            terms += 1;
            refused = refusal(term);
            Ok(if refused.is_some() || terms > TERMS_MAX { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        });

        visited.map_err(Diagnostic::internal)?;
        if terms > TERMS_MAX {
            let message = format!("the condition of a subscription has more than {TERMS_MAX} columns and operators");
            return Err(Diagnostic::new(Code::ClientLimit, message).hint("for a long chain of OR, write IN (…)"));
        }

        match refused {
            Some(what) => Err(unsupported(what)),
            None => whole_view(&filter.input).ok_or_else(|| unsupported("other tables")),
        }
    }

    /// `plan` is the optimized form of one that has passed [`Self::check`].
    pub(super) fn new(table: &ViewTable, plan: &LogicalPlan) -> Result<Self> {
        let schema = &table.store.infos[table.view].schema;
        let mut found = Conditions::default();
        found.add(plan).map_err(Diagnostic::internal)?;

        let condition = conjunction(found.exact).unwrap_or_else(|| lit(true));
        check_constants(&condition)?;

        let columns = Vec::from_iter(condition.column_refs().iter().filter_map(|column| schema.index_of(&column.name).ok()));
        let decoders = table.orders().iter().map(|order| order.decoder(&columns)).collect::<Result<Vec<_>>>()?;
        let read = DFSchema::try_from(decoders[0].schema.clone()).map_err(Diagnostic::internal)?;
        let access = |order: &Order| Access::new(order, schema, &found.of_scan);
        let all = table.orders().iter().map(access).enumerate().rev();
        let (order, best) = all.max_by_key(|(_, access)| (access.equal_columns, access.is_bounded)).unwrap_or_default();

        let mut changes = access(&table.orders()[0]).ranges;
        if let Some(last) = changes.split_off(changes.len().min(CHANGE_RANGES_MAX)).pop() {
            changes[CHANGE_RANGES_MAX - 1].end = last.end;
        }

        Ok(Self {
            digest: hash(condition.to_string().as_bytes()),
            rows: (order, best.ranges),
            changes,
            columns,
            decoders,
            condition: create_physical_expr(&condition, &read, &ExecutionProps::new(), &PhysicalPlanningContext::default())
                .map_err(|error| query_error(&error))?,
        })
    }

    /// Removes the entries of this order that fail the condition.
    pub fn retain(&self, order: usize, entries: &mut Vec<Entry<'_>>) -> Result<()> {
        let passed = self.evaluate(&self.decoders[order].decode(entries.iter().map(|(row, _)| *row))?)?;
        let mut passed = passed.iter();
        entries.retain(|_| passed.next() == Some(true));
        Ok(())
    }

    /// Which of these whole rows pass.
    pub fn passed(&self, rows: &RecordBatch) -> Result<BooleanBuffer> {
        self.evaluate(&conform(&self.decoders[0].schema, self.columns.iter().map(|at| rows.column(*at)), rows.num_rows())?)
    }

    fn evaluate(&self, rows: &RecordBatch) -> Result<BooleanBuffer> {
        let passed = self.condition.evaluate(rows).and_then(|passed| passed.into_array(rows.num_rows()));
        Ok(match passed.map_err(|error| query_error(&error))?.as_boolean_opt() {
            Some(passed) => passed.nulls().map_or_else(|| passed.values().clone(), |nulls| passed.values() & nulls.inner()),
            None => BooleanBuffer::new_unset(rows.num_rows()),
        })
    }
}

fn check_constants(condition: &Expr) -> Result<()> {
    let mut bytes = 0;
    let weight = |value: &ScalarValue| if value.data_type().is_nested() { ARRAY_WEIGHT } else { 1 };
    let is_too_large = condition.exists(|term| {
        bytes += term.as_literal().map_or(0, |value| value.size() * weight(value));
        Ok(bytes > CONSTANT_BYTES_MAX)
    });
    if is_too_large.map_err(Diagnostic::internal)? {
        let error = Diagnostic::new(Code::ClientLimit, "the condition of a subscription has too many or too large values");
        return Err(error.hint("list at most 10,000 short values, with IN or = ANY"));
    }

    Ok(())
}

fn unsupported(what: &str) -> Diagnostic {
    Diagnostic::new(Code::Unsupported, format!("the condition of a subscription cannot have {what}"))
        .hint("compare columns with constants; to filter by anything else, add it to the view as a column")
}

/// Whether it has one value for all rows, at any time.
fn is_constant(expr: &Expr) -> PlanResult<bool> {
    let varies = expr.exists(|part| {
        Ok(match part {
            Expr::ScalarFunction(call) => {
                call.func.signature().volatility != Volatility::Immutable && parameter_index(part).is_none()
            }
            _ => matches!(part, Expr::Column(_)) || is_subquery(part),
        })
    });
    Ok(!varies?)
}

fn is_subquery(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarSubquery(_) | Expr::Exists(_) | Expr::InSubquery(_) | Expr::SetComparison(_))
}

fn refusal(term: &Expr) -> Option<&'static str> {
    use Operator::{And, Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq, Or};

    let compares = |op| matches!(op, And | Or | Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom);
    match term {
        Expr::Column(_) | Expr::Not(_) | Expr::InList(_) | Expr::Between(_) | Expr::Cast(_) | Expr::Negative(_) => None,
        Expr::IsNull(_) | Expr::IsTrue(_) | Expr::IsFalse(_) | Expr::IsNotNull(_) | Expr::IsNotTrue(_) | Expr::IsNotFalse(_) => {
            None
        }
        Expr::BinaryExpr(binary) if compares(binary.op) || binary.op.is_numerical_operators() => None,
        Expr::ScalarFunction(call) if call.name() == "array_has" => None,
        Expr::ScalarFunction(call) if call.func.signature().volatility != Volatility::Immutable => Some("a value that changes"),
        _ if is_subquery(term) => Some("a subquery"),
        _ => Some("a function or a pattern"),
    }
}

/// Over the view's columns.
#[derive(Default)]
struct Conditions {
    exact: Vec<Expr>,
    of_scan: Vec<Expr>,
}

impl Conditions {
    /// Returns the node's columns. The optimizer may have moved a repeated expression into a projection.
    fn add(&mut self, node: &LogicalPlan) -> PlanResult<Vec<Expr>> {
        let [input] = node.inputs()[..] else {
            match node {
                LogicalPlan::TableScan(scan) => self.of_scan.clone_from(&scan.filters),
                LogicalPlan::EmptyRelation(_) => self.exact.push(lit(false)),
                _ => return internal_err!("a subscription's plan has {}", node.display()),
            }
            return Ok(node.schema().fields().iter().map(|field| Column::new_unqualified(field.name()).into()).collect());
        };

        let columns = self.add(input)?;
        let inlined = |expr: &Expr| {
            let replaced = expr.clone().transform_up(|part| match &part {
                Expr::Column(column) => Ok(Transformed::yes(columns[input.schema().index_of_column(column)?].clone())),
                _ => Ok(Transformed::yes(part.unalias())),
            });
            replaced.map(|replaced| replaced.data)
        };

        match node {
            LogicalPlan::Projection(projection) => return projection.expr.iter().map(inlined).collect(),
            LogicalPlan::Filter(filter) => self.exact.push(inlined(&filter.predicate)?),
            LogicalPlan::SubqueryAlias(_) => {}
            _ => return internal_err!("a subscription's plan has {}", node.display()),
        }

        Ok(columns)
    }
}
