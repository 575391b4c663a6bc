//! Computes expressions of queries over materialized views as a job does.
//!
//! DataFusion's arithmetic wraps, and some of its functions panic or allocate without bound. A job's expressions are compiled
//! with checks ([`crate::compile::physical`]), but a query runs on DataFusion's plans, which lack them. So each call and each
//! arithmetic expression becomes a function of the columns that it reads, which evaluates the compiled expression. Where an
//! operand is a subquery, a random value or a column of an outer query, only the step above it is compiled.

use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arrow::array::{Array, RecordBatch, RecordBatchOptions};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Schema};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, Result};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    Case, ColumnarValue, Expr, ExprSchemable, LogicalPlan, Operator, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, Volatility,
};
use datafusion::physical_plan::PhysicalExpr;

use super::budget::Budget;
use super::budget::metered::{Meter, has_costly_pattern};
use crate::compile::physical;
use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::expr::clock::needs_time;
use crate::expr::fallible::{COMPILED_PARTIAL, is_partial};
use crate::expr::kept_names::keep_names;
use crate::expr::marks::Mark;
use crate::expr::short_circuit::short_circuited;
use crate::tree::{PlanWalk, Walk};

/// The rule that puts compiled expressions into a query's plan. It runs last, once types and time zones are resolved.
#[derive(Debug)]
pub(crate) struct CheckedExpressions(pub Option<Arc<Budget>>);

impl CheckedExpressions {
    fn compile(&self, expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
        let budget = self.0.as_ref();
        if !(computes(&expr) || budget.is_some() && has_costly_pattern(&expr)) {
            return Ok(Transformed::no(expr));
        }

        budget.map_or(Ok(()), |budget| budget.check())?;
        if is_of_columns(&expr)? {
            return Ok(Transformed::new(CompiledExpression::instead_of(&expr, schema, budget)?, true, TreeNodeRecursion::Jump));
        }
        if Mark::of(&expr).is_some() || needs_time(&expr) {
            return Ok(Transformed::no(expr));
        }

        CompiledExpression::instead_of_root(expr, schema, budget).map(Transformed::yes)
    }

    pub(crate) fn analyze(&self, plan: LogicalPlan) -> Result<LogicalPlan> {
        plan.transform_up_nested(|plan| {
            let mut schema = merge_schema(&plan.inputs());
            if let LogicalPlan::TableScan(scan) = &plan {
                schema.merge(&DFSchema::try_from_qualified_schema(scan.table_name.clone(), &scan.source.schema())?);
            }
            let names = NamePreserver::new(&plan);
            let mut change = |expr: Expr| {
                let expr = expr.transform_up(|expr| Ok(as_case(expr)))?.data;
                expr.transform_down(|expr| self.compile(expr, &schema))
            };
            plan.map_exprs(|expr| keep_names(&names, expr, &mut change))
        })
        .map(|done| done.data)
    }
}

/// Makes the operands of AND and OR guard those that can fail, in an optimized plan. DataFusion computes both for a whole batch; a
/// job does too, but then retries the rows that fail one by one.
pub(crate) fn guard_conditions(plan: LogicalPlan) -> Result<LogicalPlan> {
    let done = plan.transform_up_nested(|node| {
        if let LogicalPlan::TableScan(mut scan) = node {
            scan.filters.retain(|filter| Mark::of(filter) != Some(Mark::TrueIfError));
            return Ok(Transformed::no(LogicalPlan::TableScan(scan)));
        }

        let schema = merge_schema(&node.inputs());
        let names = NamePreserver::new(&node);
        let is_filter = matches!(node, LogicalPlan::Filter(_));
        let mut change = |expr: Expr| {
            let compiled = expr.transform_up(|part| match Mark::of(&part) {
                Some(Mark::TrueIfError) => CompiledExpression::instead_of(&part, &schema, None).map(Transformed::yes),
                _ => Ok(Transformed::no(part)),
            })?;
            compiled.transform_data(|expr| short_circuited(expr, &schema, is_filter))?.transform_data(|expr| {
                expr.transform_up(|part| match Mark::of(&part) {
                    Some(Mark::Pinned) => Mark::Pinned.remove(part).map(|done| done.update_data(|part| Mark::Volatile.on(part))),
                    _ => Ok(Transformed::no(part)),
                })
            })
        };
        node.map_exprs(|expr| keep_names(&names, expr, &mut change))
    })?;
    Ok(done.data)
}

/// Expands `coalesce` and similar functions to CASE, since DataFusion can't evaluate them directly.
fn as_case(expr: Expr) -> Transformed<Expr> {
    let Expr::ScalarFunction(call) = expr else { return Transformed::no(expr) };
    let branch = |when: &Expr, then: Expr| (Box::new(Expr::IsNotNull(Box::new(when.clone()))), Box::new(then));
    let (branches, last) = match (call.func.name(), call.args.as_slice()) {
        ("nvl2", [asked, then, otherwise]) => (vec![branch(asked, then.clone())], otherwise.clone()),
        ("coalesce" | "nvl" | "ifnull", [first @ .., last]) if !first.is_empty() => {
            (first.iter().map(|value| branch(value, value.clone())).collect(), last.clone())
        }
        ("coalesce", [only]) => return Transformed::yes(only.clone()),
        _ => return Transformed::no(Expr::ScalarFunction(call)),
    };
    Transformed::yes(Expr::Case(Case::new(None, branches, Some(Box::new(last)))))
}

/// Whether the root of `expr` is compiled with a check.
fn computes(expr: &Expr) -> bool {
    match expr {
        Expr::BinaryExpr(binary) => matches!(
            binary.op,
            Operator::Plus | Operator::Minus | Operator::Multiply | Operator::Divide | Operator::Modulo | Operator::StringConcat
        ),
        Expr::Negative(_) => true,
        Expr::ScalarFunction(call) => call.func.signature().volatility != Volatility::Volatile,
        _ => false,
    }
}

/// Whether `expr` depends only on its input columns.
fn is_of_columns(expr: &Expr) -> Result<bool> {
    let is_other = expr.exists(|part| {
        Ok(match part {
            Expr::ScalarFunction(call) => call.func.signature().volatility == Volatility::Volatile,
            Expr::AggregateFunction(_)
            | Expr::WindowFunction(_)
            | Expr::ScalarSubquery(_)
            | Expr::InSubquery(_)
            | Expr::Exists(_)
            | Expr::SetComparison(_)
            | Expr::OuterReferenceColumn(..)
            | Expr::Placeholder(_)
            | Expr::GroupingSet(_)
            | Expr::Unnest(_) => true,
            _ => false,
        })
    })?;
    Ok(!is_other && !needs_time(expr))
}

/// A function of the columns that an expression reads, whose value is the expression's.
#[derive(Debug)]
struct CompiledExpression {
    expr: Expr,
    compiled: Arc<dyn PhysicalExpr>,
    /// The columns, in the order of the arguments.
    columns: Arc<Schema>,
    field: FieldRef,
    is_partial: bool,
    meter: Option<Arc<Meter>>,
    signature: Signature,
}

/// The expression that `function` computes, if it is a compiled one.
pub(crate) fn compiled_body(function: &ScalarUDF) -> Option<&Arc<dyn PhysicalExpr>> {
    function.inner().downcast_ref::<CompiledExpression>().map(|call| &call.compiled)
}

/// `expr` with its compiled parts as they were written, for messages.
pub(crate) fn uncompiled(expr: &Expr) -> Result<Expr> {
    let done = expr.clone().transform_down(|part| {
        let Expr::ScalarFunction(call) = &part else { return Ok(Transformed::no(part)) };
        let written = call.func.inner().downcast_ref::<CompiledExpression>().map(|compiled| compiled.expr.clone());
        Ok(written.map_or(Transformed::no(part), Transformed::yes))
    })?;
    Ok(done.data)
}

impl CompiledExpression {
    fn instead_of(expr: &Expr, schema: &DFSchema, budget: Option<&Arc<Budget>>) -> Result<Expr> {
        let mut columns: Vec<Column> = expr.column_refs().into_iter().cloned().collect();
        columns.sort_by_cached_key(Column::flat_name);

        let mut fields = Vec::with_capacity(columns.len());
        for column in &columns {
            let (qualifier, field) = schema.qualified_field_from_column(column)?;
            fields.push((qualifier.cloned(), field.clone()));
        }

        let read = DFSchema::new_with_metadata(fields, HashMap::new())?;
        Ok(Self::function(expr, &read, budget)?.call(columns.into_iter().map(Expr::Column).collect()))
    }

    /// Compiles only the last step of `expr`, as a function of its operands.
    fn instead_of_root(expr: Expr, schema: &DFSchema, budget: Option<&Arc<Budget>>) -> Result<Expr> {
        let mut fields = Vec::new();
        let mut operands = Vec::new();
        let root = expr.map_children(|operand| {
            if !operand.any_column_refs() && is_of_columns(&operand)? {
                return Ok(Transformed::no(operand));
            }
            let name = format!("operand{}", operands.len() + 1);
            // A subquery without rows is NULL, whatever its column declares.
            fields.push(operand.to_field(schema)?.1.as_ref().clone().with_name(&name).with_nullable(true));
            operands.push(operand);
            Ok(Transformed::yes(Expr::Column(Column::new_unqualified(name))))
        })?;
        Ok(Self::function(&root.data, &DFSchema::try_from(Schema::new(fields))?, budget)?.call(operands))
    }

    fn function(expr: &Expr, read: &DFSchema, budget: Option<&Arc<Budget>>) -> Result<ScalarUDF> {
        let mut compiled = physical(&short_circuited(expr.clone(), read, false)?.data, read)?;
        let meter = budget.map(|budget| Meter::new(budget, expr)).transpose()?;
        if let Some(meter) = &meter {
            compiled = meter.attach(compiled, read.as_arrow())?;
        }

        Ok(ScalarUDF::new_from_impl(Self {
            compiled,
            meter,
            is_partial: Mark::of(expr).is_none() && is_partial(expr, read),
            // The planner may pass NULL for any column to test how NULLs propagate.
            columns: Arc::new(Schema::new(
                read.fields().iter().map(|f| f.as_ref().clone().with_nullable(true)).collect::<Vec<_>>(),
            )),
            field: expr.to_field(read)?.1,
            signature: match read.fields().len() {
                0 => Signature::nullary(Volatility::Immutable),
                count => Signature::any(count, Volatility::Immutable),
            },
            expr: expr.clone(),
        }))
    }

    fn compute(&self, args: &[ColumnarValue], rows: usize) -> Result<ColumnarValue> {
        let columns = args.iter().zip(self.columns.fields()).map(|(arg, field)| {
            let column = arg.to_array(rows)?;
            Ok(if column.data_type() == field.data_type() { column } else { cast(&column, field.data_type())? })
        });
        let columns = columns.collect::<Result<Vec<_>>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        self.compiled.evaluate(&RecordBatch::try_new_with_options(self.columns.clone(), columns, &options)?)
    }
}

impl PartialEq for CompiledExpression {
    fn eq(&self, other: &Self) -> bool {
        self.expr == other.expr && self.columns == other.columns
    }
}

impl Eq for CompiledExpression {}

impl Hash for CompiledExpression {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.expr.hash(state);
    }
}

impl ScalarUDFImpl for CompiledExpression {
    fn name(&self) -> &str {
        if self.is_partial { COMPILED_PARTIAL } else { "compiled" }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _arg_types: &[DataType]) -> Result<DataType> {
        Ok(self.field.data_type().clone())
    }

    fn return_field_from_args(&self, _args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(self.field.clone())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        // A call whose arguments are all constants has one value for all rows.
        let is_constant = !args.args.is_empty() && args.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_)));
        let rows = if is_constant || args.args.is_empty() { 1 } else { args.number_rows };
        let value = match &self.meter {
            Some(meter) => meter.evaluate(&args.args, rows, |args, rows| self.compute(args, rows))?.into(),
            None => self.compute(&args.args, rows)?,
        };
        if value.data_type() != *self.field.data_type() {
            return Err(external(Diagnostic::new(
                Code::Internal,
                format!("{} was planned as {} but returned {}", self.expr, self.field.data_type(), value.data_type()),
            )));
        }

        match value {
            ColumnarValue::Array(array) if rows == 1 => {
                Ok(ColumnarValue::Scalar(datafusion::common::ScalarValue::try_from_array(&array, 0)?))
            }
            value => Ok(value),
        }
    }
}
