//! Keeps DataFusion's SQL planner fast on deep expressions.
//!
//! The planner recomputes the name and type of the whole subtree at each level of an expression: a sum of n terms takes n² steps,
//! n nested functions take n³. So every [`DEPTH`]th level of a tree is marked before it is planned ([`mark`]). The planner sees
//! the subtree below a mark as one function of the columns that it reads ([`Parts`]); in the resulting plan the expressions are
//! reassembled ([`whole`]).

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::ControlFlow;
use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, DataFusionError, Result};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, LogicalPlan, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};
use sqlparser::ast::{self, BinaryOperator, Query, Value, VisitMut, VisitorMut};

use crate::parse::walk;
use crate::tree::{PlanWalk, Walk};

/// How many levels of an expression the planner sees at once.
const DEPTH: usize = 32;

/// The operator that marks a part. The parser never produces it.
const MARK: &str = "\u{1}part";

/// Plans `query` with `written`, in parts. A part can hide an expression that the planner must see, such as a group key, so an
/// error is taken from the unmarked query.
pub(crate) fn plan(query: &Query, written: impl Fn(Query) -> Result<LogicalPlan>) -> Result<LogicalPlan> {
    let mut marked = query.clone();
    if mark(&mut marked) { written(marked).and_then(whole).or_else(|_| written(query.clone())) } else { written(marked) }
}

/// Marks the parts of deep expressions. Returns whether there were any.
pub(crate) fn mark(ast: &mut impl VisitMut) -> bool {
    let mut marker = Marker { depths: Vec::new(), has_marked: false };
    let _: ControlFlow<()> = walk::tree_mut(ast, &mut marker);
    marker.has_marked
}

struct Marker {
    /// For each open node, the depth of the subtree visited so far.
    depths: Vec<usize>,
    has_marked: bool,
}

impl VisitorMut for Marker {
    type Break = ();

    // A subquery's expressions are planned separately.
    fn pre_visit_query(&mut self, _query: &mut Query) -> ControlFlow<()> {
        self.depths.push(0);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _query: &mut Query) -> ControlFlow<()> {
        self.depths.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, _expr: &mut ast::Expr) -> ControlFlow<()> {
        self.depths.push(0);
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        let mut depth = self.depths.pop().unwrap_or_default() + 1;
        let is_value = matches!(
            expr,
            ast::Expr::BinaryOp { .. }
                | ast::Expr::Function(_)
                | ast::Expr::Case { .. }
                | ast::Expr::Cast { .. }
                | ast::Expr::Nested(_)
        );

        if depth >= DEPTH && is_value {
            let null = || ast::Expr::Value(Value::Null.with_empty_span());
            let part = std::mem::replace(expr, null());
            let op = BinaryOperator::Custom(MARK.to_owned());
            *expr = ast::Expr::BinaryOp { left: Box::new(part), op, right: Box::new(null()) };
            self.has_marked = true;
            depth = 0;
        }

        if let Some(above) = self.depths.last_mut() {
            *above = (*above).max(depth);
        }

        ControlFlow::Continue(())
    }
}

/// Wraps marked subtrees in an opaque function.
#[derive(Debug)]
pub(crate) struct Parts;

impl ExprPlanner for Parts {
    fn plan_binary_op(&self, expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        if !matches!(&expr.op, BinaryOperator::Custom(op) if op == MARK) {
            return Ok(PlannerResult::Original(expr));
        }

        // Don't hide expressions that the planner must inspect or can't type.
        let field = if is_of_row(&expr.left) { expr.left.to_field(schema).ok() } else { None };
        Ok(PlannerResult::Planned(match field {
            Some((_, field)) => ExprPart::instead_of(expr.left, field),
            None => expr.left,
        }))
    }
}

/// Whether `expr` can be evaluated from a single row.
fn is_of_row(expr: &Expr) -> bool {
    let is_other = expr.exists(|part| {
        Ok(matches!(
            part,
            Expr::AggregateFunction(_)
                | Expr::WindowFunction(_)
                | Expr::ScalarSubquery(_)
                | Expr::InSubquery(_)
                | Expr::Exists(_)
                | Expr::SetComparison(_)
                | Expr::OuterReferenceColumn(..)
                | Expr::Placeholder(_)
                | Expr::GroupingSet(_)
                | Expr::Unnest(_)
        ))
    });
    !is_other.unwrap_or(true)
}

/// The distinct columns that `expr` reads, in order of appearance.
pub(crate) fn columns_of(expr: &Expr) -> Vec<Column> {
    let mut columns = Vec::new();
    let mut seen = HashSet::new();
    let _always_walks = expr.apply(|part| {
        if let Expr::Column(column) = part
            && seen.insert(column)
        {
            columns.push(column.clone());
        }
        Ok(TreeNodeRecursion::Continue)
    });

    columns
}

/// The signature of a function of `count` columns.
pub(crate) fn of_columns(count: usize) -> Signature {
    if count == 0 { Signature::nullary(Volatility::Immutable) } else { Signature::any(count, Volatility::Immutable) }
}

/// A function of columns that stands for an expression over them.
#[derive(Debug)]
struct ExprPart {
    expr: Expr,
    /// The columns of `expr` that correspond to the arguments.
    columns: Vec<Column>,
    field: FieldRef,
    signature: Signature,
    hash: u64,
}

impl ExprPart {
    fn instead_of(expr: Expr, field: FieldRef) -> Expr {
        let columns = columns_of(&expr);
        let mut hasher = DefaultHasher::new();
        expr.hash(&mut hasher);
        let args = columns.iter().cloned().map(Expr::Column).collect();
        let part = Self { signature: of_columns(columns.len()), hash: hasher.finish(), expr, columns, field };
        Expr::ScalarFunction(ScalarFunction::new_udf(Arc::new(ScalarUDF::new_from_impl(part)), args))
    }

    /// The expression over `args`.
    fn over(&self, args: &[Expr]) -> Result<Expr> {
        let places: HashMap<&Column, &Expr> = self.columns.iter().zip(args).collect();
        let done = self.expr.clone().transform_up(|part| {
            if let Expr::Column(column) = &part {
                return Ok(match places.get(column) {
                    Some(arg) => Transformed::yes((*arg).clone()),
                    None => Transformed::no(part),
                });
            }
            put_together(part)
        })?;
        Ok(done.data)
    }
}

fn put_together(expr: Expr) -> Result<Transformed<Expr>> {
    if let Expr::ScalarFunction(call) = &expr
        && let Some(part) = call.func.inner().downcast_ref::<ExprPart>()
    {
        return Ok(Transformed::yes(part.over(&call.args)?));
    }
    Ok(Transformed::no(expr))
}

/// Restores the plan's original expressions.
pub(crate) fn whole(plan: LogicalPlan) -> Result<LogicalPlan> {
    let done = plan.transform_up_nested(|node| {
        let names = NamePreserver::new(&node);
        node.map_exprs(|expr| {
            let has_part = expr.exists(|part| {
                Ok(matches!(part, Expr::ScalarFunction(call) if call.func.inner().downcast_ref::<ExprPart>().is_some()))
            })?;
            if !has_part {
                return Ok(Transformed::no(expr));
            }
            let name = names.save(&expr);
            Ok(expr.transform_up(put_together)?.update_data(|expr| name.restore(expr)))
        })
    })?;
    Ok(done.data)
}

impl PartialEq for ExprPart {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash && self.columns == other.columns && self.expr == other.expr
    }
}

impl Eq for ExprPart {}

impl Hash for ExprPart {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.hash.hash(state);
    }
}

impl ScalarUDFImpl for ExprPart {
    fn name(&self) -> &str {
        "part"
    }

    /// Kept short, because it is rebuilt at every enclosing level.
    fn schema_name(&self, _args: &[Expr]) -> Result<String> {
        Ok(format!("part({:x})", self.hash))
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(self.field.data_type().clone())
    }

    fn return_field_from_args(&self, _args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(self.field.clone())
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Err(DataFusionError::Internal("a part of an expression is not computed by itself".into()))
    }
}
