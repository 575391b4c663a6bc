//! Charges the values that an expression builds to its query's [`Budget`]. Large ones are computed a few rows at a time.

use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::compute::concat;
use arrow::datatypes::{FieldRef, Schema};
use datafusion::common::tree_node::Transformed;
use datafusion::common::utils::{SingleRowListArrayBuilder, take_function_args};
use datafusion::common::{Result, ScalarValue, resources_err};
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::logical_expr::{BinaryExpr, ColumnarValue, Expr, Like, Operator};
use datafusion::physical_expr::expressions::{self as physical, LikeExpr};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_plan::PhysicalExpr;
use tiderace_base::batch::values_bytes;

use super::Budget;
use crate::expr::compare_by;
use crate::functions::{PatternSyntax, interruptible};
use crate::tree::Walk;

/// The limit on the intermediate values of several rows. Those of a single row may use the whole pool.
const SLICE_BYTES_MAX: usize = 1 << 20;
/// A constant count or length up to this keeps the results of a slice small.
const GROWTH_MAX: usize = 32;

/// For a function whose result can be far larger than its arguments, the first argument that sets its size.
pub(crate) fn first_size_argument(function: &str) -> Option<usize> {
    match function {
        "range" | "generate_series" | "format_string" => Some(0),
        "repeat" | "lpad" | "rpad" | "fixed_point" | "array_repeat" | "array_resize" | "array_to_string" => Some(1),
        "replace" | "flink_replace" | "regexp_replace" | "array_replace" | "array_replace_n" => Some(2),
        _ => None,
    }
}

/// Whether one call over many rows could take too much memory or time.
fn needs_single_rows(expr: &Expr) -> bool {
    if has_varying_pattern(expr) {
        return true;
    }
    let Expr::ScalarFunction(call) = expr else { return false };

    let is_small = |argument: &Expr| match argument {
        Expr::Cast(cast) => cast.field.data_type().is_string() && is_small_constant(&cast.expr),
        other => is_small_constant(other),
    };

    matches!(call.name(), "levenshtein" | "array_has_all" | "array_has_any")
        || first_size_argument(call.name()).is_some_and(|at| !call.args.iter().skip(at).all(is_small))
}

/// The pattern of `LIKE` or `~`.
fn pattern_of(expr: &Expr) -> Option<(PatternSyntax, &Expr)> {
    match expr {
        Expr::BinaryExpr(BinaryExpr { op, right, .. }) if is_regex(*op) => Some((PatternSyntax::Regex, right)),
        Expr::Like(Like { pattern, .. }) => Some((PatternSyntax::Like, pattern)),
        _ => None,
    }
}

fn is_regex(op: Operator) -> bool {
    matches!(op, Operator::RegexMatch | Operator::RegexIMatch | Operator::RegexNotMatch | Operator::RegexNotIMatch)
}

/// Whether the root of `expr` compiles a pattern for each row.
fn has_varying_pattern(expr: &Expr) -> bool {
    match expr {
        Expr::ScalarFunction(call) => call.name().starts_with("regexp_") && call.args.iter().skip(1).any(Expr::any_column_refs),
        _ => pattern_of(expr).is_some_and(|(_, pattern)| pattern.any_column_refs()),
    }
}

/// Whether the root of `expr` is a `LIKE` or `~` whose pattern may be large. The optimizer can use the others.
pub(crate) fn has_costly_pattern(expr: &Expr) -> bool {
    pattern_of(expr).is_some_and(|(syntax, pattern)| {
        let pattern = if let Expr::Cast(cast) = pattern { &cast.expr } else { pattern };
        pattern.as_literal().and_then(|text| text.try_as_str()?).is_none_or(|text| syntax.size(text) > GROWTH_MAX)
    })
}

fn is_small_constant(expr: &Expr) -> bool {
    match expr.as_literal() {
        Some(ScalarValue::Int64(Some(count))) => count.unsigned_abs() <= GROWTH_MAX as u64,
        other => other.and_then(|value| value.try_as_str()?).is_some_and(|text| text.len() <= GROWTH_MAX),
    }
}

/// The account of one compiled expression.
#[derive(Debug)]
pub(crate) struct Meter {
    budget: Arc<Budget>,
    rows_max: usize,
    intermediate: MemoryReservation,
    /// Its share of the budget's results. Locked for a whole batch, as copies of an expression share their meter.
    result_bytes: Mutex<usize>,
}

impl Meter {
    pub(crate) fn new(budget: &Arc<Budget>, expr: &Expr) -> Result<Arc<Self>> {
        let rows_max = if expr.exists(|part| Ok(needs_single_rows(part)))? { 1 } else { usize::MAX };
        let intermediate = budget.results.new_empty();
        Ok(Arc::new(Self { budget: budget.clone(), rows_max, intermediate, result_bytes: Mutex::new(0) }))
    }

    /// Makes each step whose values vary in size report to this meter.
    pub(crate) fn attach(self: &Arc<Self>, compiled: Arc<dyn PhysicalExpr>, schema: &Schema) -> Result<Arc<dyn PhysicalExpr>> {
        let attached = compiled.transform_up(|step| {
            let syntax = match step.downcast_ref::<physical::BinaryExpr>() {
                Some(binary) => is_regex(*binary.op()).then_some(PatternSyntax::Regex),
                None => step.downcast_ref::<LikeExpr>().map(|_| PatternSyntax::Like),
            };
            let kind = step.data_type(schema)?;
            Ok(if kind.is_string() || kind.is_binary() || kind.is_nested() || syntax.is_some() {
                Transformed::yes(Arc::new(Metered::new(step, syntax, self)) as _)
            } else {
                Transformed::no(step)
            })
        });
        Ok(attached?.data)
    }

    /// Calls `compute` with slices of `arguments`, which are halved when it fails.
    pub(crate) fn evaluate(
        &self,
        arguments: &[ColumnarValue],
        rows: usize,
        compute: impl Fn(&[ColumnarValue], usize) -> Result<ColumnarValue>,
    ) -> Result<ArrayRef> {
        let mut result_bytes = self.result_bytes.lock().unwrap_or_else(PoisonError::into_inner);
        self.budget.results.shrink(std::mem::take(&mut *result_bytes));
        let constants = arguments.iter().filter(|argument| matches!(argument, ColumnarValue::Scalar(_)));
        let constant_bytes: usize = constants.map(|constant| bytes(constant, 1)).sum();

        let mut parts = Vec::new();
        let mut start = 0;
        let mut count = (SLICE_BYTES_MAX / constant_bytes.max(1)).clamp(1, self.rows_max);
        while start < rows || parts.is_empty() {
            self.budget.check()?;
            count = count.min(rows - start);
            let outcome = interruptible(&self.budget.is_canceled, || compute(&slices(arguments, start, count), count));
            let outcome = outcome.and_then(|value| value.into_array(count));
            self.intermediate.free();
            if outcome.is_err() && count > 1 {
                count /= 2;
                continue;
            }

            let part = outcome?;
            // A substring keeps the whole text that was computed for it.
            let part = if count < rows { compacted(&part)? } else { part };
            let part_bytes = values_bytes(&part, 0, count);
            self.budget.results.try_grow(part_bytes)?;
            *result_bytes += part_bytes;
            parts.push(part);
            start += count;
        }

        Ok(concat(&parts.iter().map(AsRef::as_ref).collect::<Vec<_>>())?)
    }
}

/// A copy that shares no buffer with other values.
fn compacted(values: &ArrayRef) -> Result<ArrayRef> {
    let list = SingleRowListArrayBuilder::new(values.clone()).build_list_scalar().compacted();
    Ok(list.to_array()?.as_list::<i32>().value(0))
}

fn slices(arguments: &[ColumnarValue], start: usize, count: usize) -> Vec<ColumnarValue> {
    let slice = |argument: &ColumnarValue| match argument {
        ColumnarValue::Array(array) => array.slice(start, count).into(),
        constant @ ColumnarValue::Scalar(_) => constant.clone(),
    };
    arguments.iter().map(slice).collect()
}

/// A constant counts for each row, as the next step may repeat it.
fn bytes(value: &ColumnarValue, rows: usize) -> usize {
    match value {
        ColumnarValue::Array(array) => values_bytes(array, 0, array.len()),
        ColumnarValue::Scalar(constant) => rows * constant.to_array().map_or(0, |array| values_bytes(&array, 0, 1)),
    }
}

#[derive(Debug)]
struct Metered {
    step: Arc<dyn PhysicalExpr>,
    meter: Arc<Meter>,
    /// The value of a call that reads no column, such as a long array. It would otherwise be built for every slice.
    constant: Option<OnceLock<ScalarValue>>,
    /// Set if the step is `LIKE` or `~`.
    search: Option<PatternSyntax>,
}

impl Metered {
    fn new(step: Arc<dyn PhysicalExpr>, search: Option<PatternSyntax>, meter: &Arc<Meter>) -> Self {
        let constant = (!step.children().is_empty() && collect_columns(&step).is_empty()).then(OnceLock::new);
        Self { step, meter: meter.clone(), constant, search }
    }

    /// Evaluates `LIKE` or `~`, unless that may take too long.
    fn search(&self, syntax: PatternSyntax, batch: &RecordBatch) -> Result<ColumnarValue> {
        let [texts, patterns] = take_function_args("search", self.step.children())?;
        let values = [texts.evaluate(batch)?, patterns.evaluate(batch)?];
        let mut columns = Vec::new();
        syntax.check_search(&values[0], &values[1])?;

        let operands = values.map(|value| match value {
            ColumnarValue::Scalar(constant) => physical::lit(constant),
            ColumnarValue::Array(array) => {
                columns.push(("", array));
                Arc::new(physical::Column::new("", columns.len() - 1))
            }
        });

        let batch = if columns.is_empty() { batch.clone() } else { RecordBatch::try_from_iter(columns)? };
        self.step.clone().with_new_children(operands.into())?.evaluate(&batch)
    }

    fn value(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        let Some(constant) = self.constant.as_ref().filter(|_| batch.num_rows() > 0) else { return self.step.evaluate(batch) };
        if let Some(known) = constant.get() {
            return Ok(known.clone().into());
        }
        let array = self.step.evaluate(&batch.slice(0, 1))?.into_array(1)?;
        self.meter.budget.results.try_grow(values_bytes(&array, 0, 1))?;
        let value = ScalarValue::try_from_array(&array, 0)?;
        Ok(constant.get_or_init(|| value).clone().into())
    }
}

impl PhysicalExpr for Metered {
    fn return_field(&self, schema: &Schema) -> Result<FieldRef> {
        self.step.return_field(schema)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        if let Some(syntax) = self.search {
            return self.search(syntax, batch);
        }

        let value = self.value(batch)?;
        let Meter { budget, intermediate, .. } = &*self.meter;
        budget.check()?;

        let added = bytes(&value, batch.num_rows());
        if batch.num_rows() > 1 && intermediate.size() + added > SLICE_BYTES_MAX {
            return resources_err!("the slice has too many rows");
        }

        intermediate.try_grow(added).map(|()| value)
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        vec![&self.step]
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn PhysicalExpr>>) -> Result<Arc<dyn PhysicalExpr>> {
        let [step] = take_function_args("metered", children)?;
        Ok(Arc::new(Self::new(step, self.search, &self.meter)))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.step.fmt_sql(f)
    }
}

impl fmt::Display for Metered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.step.fmt(f)
    }
}

compare_by!(Metered, step);
