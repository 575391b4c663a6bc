//! Splits deep expressions into steps.
//!
//! The planner, the optimizer and the compiler process an expression at each of its levels together with everything below. So the
//! work grows with depth × length, and evaluation takes stack for each level. An expression deeper than [`DEPTH_MAX`] is
//! therefore cut into steps of [`STEP_DEPTH`] levels, small expressions over columns and earlier steps. In the plan it becomes
//! one function of the columns that it reads ([`Stepwise`]). Each step is analyzed, simplified and compiled like any expression.
//! A part that is only computed for some rows (a branch of CASE, the right side of AND) stays inside the step that evaluates its
//! condition.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, OnceLock};

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef, SchemaRef};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, DFSchemaRef, DataFusionError, Result, ScalarValue, TableReference};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    BinaryExpr, ColumnarValue, EmptyRelation, Expr, ExprSchemable, LogicalPlan, Operator, Projection, ReturnFieldArgs,
    ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::physical_plan::PhysicalExpr;

use super::deep_syntax::{columns_of, of_columns};
use crate::bind::time::precision;
use crate::bind::{self, constants};
use crate::compile::physical;
use crate::normalize::balance::in_pairs;
use crate::parse::types::with_time_digits;
use crate::settings::logical_rules::LogicalRules;
use crate::time::Zone;
use crate::tree::{PlanWalk, Walk};
use crate::workarounds::simplifier;

/// Expressions up to this depth are planned as they are.
const DEPTH_MAX: usize = 64;
/// How many levels a step has.
const STEP_DEPTH: usize = 32;
/// Chains of `||` up to this length are planned as they are.
const CHAIN_MAX: usize = 32;
/// The maximum node count of a computed column's expression that is inlined at each use.
const INLINED_MAX: usize = 256;
/// The relation that the values of steps belong to.
const STEPS: &str = "\u{1}steps";

/// Resolves the types and times of a plan, and splits its deep expressions.
pub(crate) fn analyze(plan: LogicalPlan, config: &Arc<ConfigOptions>, zone: Zone) -> Result<LogicalPlan> {
    bind::resolve_types(cut(plan, config, zone)?, config, zone)
}

/// Splits the deep expressions of a plan into steps.
pub(crate) fn cut(plan: LogicalPlan, config: &Arc<ConfigOptions>, zone: Zone) -> Result<LogicalPlan> {
    let done = plan.transform_up_nested(|node| {
        let mut has_deep = false;
        node.apply_exprs(|expr| {
            has_deep = has_deep || is_deeper(expr, DEPTH_MAX);
            Ok(if has_deep { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        })?;
        if !has_deep {
            return Ok(Transformed::no(node));
        }

        let schema = merge_schema(&node.inputs());
        let names = NamePreserver::new(&node);
        let cutter = Cutter { schema: &schema, config, zone, is_settled: false };
        let done = node.map_exprs(|expr| {
            if !is_deeper(&expr, DEPTH_MAX) {
                return Ok(Transformed::no(expr));
            }
            let name = names.save(&expr);
            Ok(Transformed::yes(name.restore(cutter.cut(expr)?.expr)))
        })?;
        done.map_data(LogicalPlan::recompute_schema)
    })?;
    Ok(done.data)
}

/// Prepares the typed `expr` over `schema` for inlining. A large expression becomes a single step.
pub(crate) fn to_be_inlined(expr: Expr, schema: &DFSchema, config: &Arc<ConfigOptions>, zone: Zone) -> Result<Expr> {
    let mut parts = 0;
    expr.apply(|_| {
        parts += 1;
        Ok(if parts > INLINED_MAX { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    if parts <= INLINED_MAX || expr.exists(|part| Ok(!is_plain(part)))? {
        return Ok(expr);
    }

    Cutter { schema, config, zone, is_settled: true }.step(expr)
}

/// Whether `expr` is deeper than `levels`.
fn is_deeper(expr: &Expr, levels: usize) -> bool {
    if levels == 0 {
        return true;
    }

    let mut found = false;
    let _always_walks = expr.apply_children(|child| {
        found = is_deeper(child, levels - 1);
        Ok(if found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    found
}

/// Whether an expression node is a pure function of its children.
fn is_plain(expr: &Expr) -> bool {
    match expr {
        // A function without arguments may return the current time.
        Expr::ScalarFunction(call) => {
            call.func.signature().volatility == Volatility::Immutable && (!call.args.is_empty() || stepwise(expr).is_some())
        }
        Expr::Column(_)
        | Expr::Literal(..)
        | Expr::BinaryExpr(_)
        | Expr::Like(_)
        | Expr::SimilarTo(_)
        | Expr::Not(_)
        | Expr::IsNotNull(_)
        | Expr::IsNull(_)
        | Expr::IsTrue(_)
        | Expr::IsFalse(_)
        | Expr::IsUnknown(_)
        | Expr::IsNotTrue(_)
        | Expr::IsNotFalse(_)
        | Expr::IsNotUnknown(_)
        | Expr::Negative(_)
        | Expr::Between(_)
        | Expr::Case(_)
        | Expr::Cast(_)
        | Expr::TryCast(_)
        | Expr::InList(_)
        | Expr::Alias(_) => true,
        _ => false,
    }
}

struct Cutter<'c> {
    schema: &'c DFSchema,
    config: &'c Arc<ConfigOptions>,
    zone: Zone,
    /// Whether types and times are already resolved.
    is_settled: bool,
}

/// An expression whose deep parts are steps.
struct Cut {
    expr: Expr,
    depth: usize,
    is_plain: bool,
}

impl Cutter<'_> {
    fn cut(&self, expr: Expr) -> Result<Cut> {
        if let Some(terms) = concatenated(&expr) {
            let terms = terms.into_iter().cloned().collect();
            return self.concatenation(terms);
        }

        let mut depth = 0;
        let mut is_plain = is_plain(&expr);
        let done = expr.map_children(|child| {
            let child = self.cut(child)?;
            depth = depth.max(child.depth);
            is_plain &= child.is_plain;
            Ok(Transformed::yes(child.expr))
        })?;
        self.settled(Cut { expr: done.data, depth: depth + 1, is_plain })
    }

    /// Turns `cut` into a step if it is deep enough.
    fn settled(&self, cut: Cut) -> Result<Cut> {
        if cut.depth < STEP_DEPTH || !cut.is_plain || matches!(cut.expr, Expr::Alias(_)) {
            return Ok(cut);
        }
        Ok(Cut { expr: self.step(cut.expr)?, depth: 1, is_plain: true })
    }

    /// Concatenates `a || b || …` pairwise, to avoid quadratic copying.
    fn concatenation(&self, terms: Vec<Expr>) -> Result<Cut> {
        let terms = terms.into_iter().map(|term| self.cut(term)).collect::<Result<Vec<_>>>()?;
        let pair = |left: Cut, right: Cut| Cut {
            depth: left.depth.max(right.depth) + 1,
            is_plain: left.is_plain && right.is_plain,
            expr: Expr::BinaryExpr(BinaryExpr::new(Box::new(left.expr), Operator::StringConcat, Box::new(right.expr))),
        };

        let is_text =
            |term: &Cut| matches!(term.expr.get_type(self.schema), Ok(DataType::Utf8 | DataType::Utf8View | DataType::LargeUtf8));
        let whole = if terms.iter().all(is_text) {
            in_pairs(terms, pair)
        } else {
            let mut rest = terms.into_iter();
            let first = rest.next();
            first.map(|first| rest.try_fold(first, |whole, term| self.settled(pair(whole, term)))).transpose()?
        };
        whole.map_or_else(|| Err(DataFusionError::Internal("a chain without terms".into())), |whole| self.settled(whole))
    }

    /// Turns `expr` into a step that follows the steps of its subexpressions.
    fn step(&self, expr: Expr) -> Result<Expr> {
        let mut before = Before::default();
        let expr = before.take(expr)?;

        let reads = columns_of(&expr);
        let mut fields = Vec::with_capacity(reads.len());
        for column in &reads {
            fields.push(match before.steps.get(column) {
                Some(at) => (column.relation.clone(), before.order[*at].field.clone()),
                None => {
                    let (qualifier, field) = self.schema.qualified_field_from_column(column)?;
                    before.read(column.clone(), field);
                    (qualifier.cloned(), field.clone())
                }
            });
        }

        let schema = Arc::new(DFSchema::new_with_metadata(fields, HashMap::new())?);
        before.add(self.compiled(expr, reads, &schema)?);
        let args = before.inputs.iter().map(|(column, _)| Expr::Column(column.clone())).collect();

        let function = Stepwise {
            signature: of_columns(before.inputs.len()),
            steps: before.order,
            inputs: before.inputs,
            places: OnceLock::new(),
        };
        Ok(Expr::ScalarFunction(ScalarFunction::new_udf(Arc::new(ScalarUDF::new_from_impl(function)), args)))
    }

    /// Resolves the types in `expr`, and returns it with its output field.
    fn settle(&self, expr: Expr, schema: &DFSchemaRef) -> Result<(Expr, FieldRef)> {
        if self.is_settled {
            let field = expr.to_field(schema.as_ref())?.1;
            return Ok(match precision::digits(&expr, schema.as_ref()) {
                Some(digits) => (expr, Arc::new(with_time_digits(field.as_ref().clone(), digits))),
                None => (expr, field),
            });
        }

        let input = LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: false, schema: schema.clone() });
        let plan = LogicalPlan::Projection(Projection::try_new(vec![expr.alias("value")], Arc::new(input))?);
        let LogicalPlan::Projection(done) = bind::resolve_types(plan, self.config, self.zone)? else {
            return Err(DataFusionError::Internal("expected a projection after analysis".into()));
        };

        let field = done.schema.field(0).clone();
        let expr = done.expr.into_iter().next().ok_or_else(|| DataFusionError::Internal("missing step".into()))?;
        Ok((expr.unalias(), field))
    }

    fn compiled(&self, expr: Expr, reads: Vec<Column>, schema: &DFSchemaRef) -> Result<ExprStep> {
        let (expr, planned) = self.settle(expr, schema)?;
        constants::check_expr(&expr, schema, &sqlparser::ast::Expr::Value(sqlparser::ast::Value::Null.with_empty_span()))?;

        // `IS NULL` must read even a NOT NULL column, rather than be folded from the declaration.
        let nullable = schema.iter().map(|(q, f)| (q.cloned(), Arc::new(f.as_ref().clone().with_nullable(true)))).collect();
        let nullable = Arc::new(DFSchema::new_with_metadata(nullable, HashMap::new())?);
        let context = SimplifyContext::builder().with_schema(nullable.clone()).with_config_options(self.config.clone()).build();
        let plain = ExprSimplifier::new(context);
        let expr = simplifier::exactly(expr, &nullable, &LogicalRules::of(self.config), |expr| plain.simplify(expr))?;
        let compiled = physical(&expr, schema)?;
        let mut hasher = DefaultHasher::new();
        (&expr, &reads).hash(&mut hasher);

        let name = format!("{:x}", hasher.finish());
        let kind = compiled.data_type(schema.as_arrow())?;
        let field = Field::new(&name, kind, planned.is_nullable()).with_metadata(planned.metadata().clone());

        Ok(ExprStep {
            column: Column::new(Some(TableReference::bare(STEPS)), name),
            expr,
            reads,
            schema: Arc::new(nullable.as_arrow().clone()),
            compiled,
            field: Arc::new(field),
        })
    }
}

/// The terms of a long `a || b || …`, in their order.
fn concatenated(expr: &Expr) -> Option<Vec<&Expr>> {
    let mut terms = Vec::new();
    let mut at = expr;
    while let Expr::BinaryExpr(BinaryExpr { left, op: Operator::StringConcat, right }) = at {
        terms.push(&**right);
        at = left;
    }

    if terms.len() < CHAIN_MAX {
        return None;
    }

    terms.push(at);
    terms.reverse();
    Some(terms)
}

/// The steps that come before another, and the columns that they read.
#[derive(Default)]
struct Before {
    order: Vec<Arc<ExprStep>>,
    steps: HashMap<Column, usize>,
    inputs: Vec<(Column, FieldRef)>,
    known: HashSet<Column>,
}

impl Before {
    fn read(&mut self, column: Column, field: &FieldRef) {
        if self.known.insert(column.clone()) {
            self.inputs.push((column, field.clone()));
        }
    }

    fn add(&mut self, step: impl Into<Arc<ExprStep>>) {
        let step = step.into();
        if !self.steps.contains_key(&step.column) {
            self.steps.insert(step.column.clone(), self.order.len());
            self.order.push(step);
        } else if let Some(at) = self.steps.get(&step.column).copied() {
            // The last one is the value of the whole.
            let last = self.order.len() - 1;
            if at != last {
                let step = self.order.remove(at);
                self.order.push(step);
                self.steps = self.order.iter().enumerate().map(|(at, step)| (step.column.clone(), at)).collect();
            }
        }
    }

    /// Hoists the steps out of the unconditionally evaluated parts of `expr`, replacing them with columns.
    fn take(&mut self, expr: Expr) -> Result<Expr> {
        if let Some((function, call)) = stepwise(&expr) {
            let is_over_columns =
                function.inputs.iter().zip(&call.args).all(|((column, _), arg)| arg.try_as_col() == Some(column));
            let Some(last) = function.steps.last().filter(|_| is_over_columns) else { return Ok(expr) };

            for (column, field) in &function.inputs {
                self.read(column.clone(), field);
            }

            for step in &function.steps {
                if !self.steps.contains_key(&step.column) {
                    self.add(step.clone());
                }
            }
            return Ok(Expr::Column(last.column.clone()));
        }

        match expr {
            Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::And | Operator::Or), right }) => {
                Ok(Expr::BinaryExpr(BinaryExpr::new(Box::new(self.take(*left)?), op, right)))
            }
            Expr::Case(mut case) => {
                if let Some(operand) = case.expr.take() {
                    case.expr = Some(Box::new(self.take(*operand)?));
                } else if let Some((when, _)) = case.when_then_expr.first_mut() {
                    let first = std::mem::take(&mut **when);
                    **when = self.take(first)?;
                }
                Ok(Expr::Case(case))
            }
            Expr::ScalarFunction(call) if call.func.short_circuits() => Ok(Expr::ScalarFunction(call)),
            other => other.map_children(|child| self.take(child).map(Transformed::yes)).data(),
        }
    }
}

/// One step of a deep expression.
#[derive(Debug)]
struct ExprStep {
    /// The name of the step's value in later steps: a digest of its definition.
    column: Column,
    expr: Expr,
    /// The columns and steps that it reads, in the order of `schema`.
    reads: Vec<Column>,
    schema: SchemaRef,
    compiled: Arc<dyn PhysicalExpr>,
    field: FieldRef,
}

/// A function of columns whose value is that of a deep expression over them.
#[derive(Debug)]
struct Stepwise {
    steps: Vec<Arc<ExprStep>>,
    /// Its arguments.
    inputs: Vec<(Column, FieldRef)>,
    /// For each step, the indexes of its columns in the list of arguments followed by step values.
    places: OnceLock<Vec<Vec<usize>>>,
    signature: Signature,
}

/// Downcasts `expr` to a call of a [`Stepwise`].
fn stepwise(expr: &Expr) -> Option<(&Stepwise, &ScalarFunction)> {
    let Expr::ScalarFunction(call) = expr else { return None };
    call.func.inner().downcast_ref::<Stepwise>().map(|function| (function, call))
}

/// A compiled step, and the indexes of its columns among the arguments and the values of earlier steps.
pub(crate) type CompiledStep<'f> = (&'f Arc<dyn PhysicalExpr>, &'f [usize]);

/// The steps of `function`, if it is a split expression.
pub(crate) fn steps_of(function: &ScalarUDF) -> Option<Vec<CompiledStep<'_>>> {
    let call = function.inner().downcast_ref::<Stepwise>()?;
    Some(call.steps.iter().zip(call.places()).map(|(step, places)| (&step.compiled, places.as_slice())).collect())
}

/// The maximum node count of an expression that is displayed in full.
const SHOWN_MAX: usize = 20_000;

/// Reassembles a split expression. Returns `Err` with its inputs if it is too long to display.
pub(crate) fn written_out(expr: &Expr) -> Option<Result<Expr, &[Expr]>> {
    let (function, call) = stepwise(expr)?;
    let mut sizes: HashMap<&Column, usize> = HashMap::new();
    for step in &function.steps {
        let mut size = 0usize;
        let _always_walks = step.expr.apply(|part| {
            let more = part.try_as_col().and_then(|column| sizes.get(column)).copied().unwrap_or(1);
            size = size.saturating_add(more);
            Ok(TreeNodeRecursion::Continue)
        });
        if size > SHOWN_MAX {
            return Some(Err(call.args.as_slice()));
        }
        sizes.insert(&step.column, size);
    }

    let mut values: HashMap<&Column, Expr> =
        function.inputs.iter().map(|(column, _)| column).zip(call.args.iter().cloned()).collect();
    for step in &function.steps {
        let value = step.expr.clone().transform_up(|part| {
            Ok(match part.try_as_col().and_then(|column| values.get(column)) {
                Some(value) => Transformed::yes(value.clone()),
                None => Transformed::no(part),
            })
        });
        let Ok(value) = value else { return Some(Err(call.args.as_slice())) };
        values.insert(&step.column, value.data);
    }

    Some(function.steps.last().and_then(|step| values.remove(&step.column)).ok_or(call.args.as_slice()))
}

impl Stepwise {
    fn places(&self) -> &[Vec<usize>] {
        self.places.get_or_init(|| {
            let inputs = self.inputs.iter().map(|(column, _)| column);
            let places: HashMap<&Column, usize> =
                inputs.chain(self.steps.iter().map(|step| &step.column)).enumerate().map(|(at, column)| (column, at)).collect();
            self.steps.iter().map(|step| step.reads.iter().filter_map(|read| places.get(read).copied()).collect()).collect()
        })
    }
}

impl PartialEq for Stepwise {
    fn eq(&self, other: &Self) -> bool {
        self.steps.len() == other.steps.len()
            && self
                .steps
                .iter()
                .zip(&other.steps)
                .rev()
                .all(|(a, b)| Arc::ptr_eq(a, b) || (a.column == b.column && a.reads == b.reads && a.expr == b.expr))
    }
}

impl Eq for Stepwise {}

impl Hash for Stepwise {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.steps.last().map(|step| &step.column).hash(state);
    }
}

impl ScalarUDFImpl for Stepwise {
    fn name(&self) -> &str {
        "stepwise"
    }

    fn schema_name(&self, _args: &[Expr]) -> Result<String> {
        Ok(format!("stepwise({})", self.steps.last().map_or("", |step| &step.column.name)))
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(self.steps.last().map_or(DataType::Null, |step| step.field.data_type().clone()))
    }

    fn return_field_from_args(&self, _args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        self.steps.last().map(|step| step.field.clone()).ok_or_else(|| DataFusionError::Internal("no step".into()))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        // With only constant arguments, the result is the same for all rows.
        let is_constant = args.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_)));
        let rows = if is_constant { 1 } else { args.number_rows };

        let mut values: Vec<ArrayRef> = Vec::with_capacity(args.args.len() + self.steps.len());
        for (arg, (_, field)) in args.args.iter().zip(&self.inputs) {
            let value = arg.to_array(rows)?;
            values.push(if value.data_type() == field.data_type() { value } else { cast(&value, field.data_type())? });
        }

        for (step, places) in self.steps.iter().zip(self.places()) {
            let columns = places.iter().map(|at| values[*at].clone()).collect();
            let options = RecordBatchOptions::new().with_row_count(Some(rows));
            let batch = RecordBatch::try_new_with_options(step.schema.clone(), columns, &options)?;
            values.push(step.compiled.evaluate(&batch)?.into_array(rows)?);
        }

        let value = values.pop().ok_or_else(|| DataFusionError::Internal("no step".into()))?;
        Ok(if is_constant { ColumnarValue::Scalar(ScalarValue::try_from_array(&value, 0)?) } else { ColumnarValue::Array(value) })
    }
}
