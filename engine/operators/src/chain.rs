//! A fused chain of filters and projections: one pass over one batch, no operator call between them.
//!
//! If an expression fails on a batch (`1/0`, a bad cast, an overflow), the batch is bisected to isolate the failing rows; these
//! go to the node's row policy, the others continue. DataFusion would fail the whole batch.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch, RecordBatchOptions, TimestampMicrosecondArray};
use arrow::compute::{FilterBuilder, is_not_null, prep_null_mask_filter};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef, TimeUnit};
use arrow::error::ArrowError;
use datafusion::common::DataFusionError;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::split_conjunction;
use datafusion::physical_plan::PhysicalExpr;

use super::failures::{Failures, Withheld};
use super::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, RowAccounts, Watermark};
use crate::batch::{DeltaBatch, Weights, rows_bytes};
use crate::connect::Rejected;
use crate::error::library_messages::{about_a_value_of_a_row, in_sql_types, without_layers};
use crate::error::record::{value, with_values, without_values};
use crate::error::{Code, Diagnostic, Result};
use crate::format::cells::row_json;
use crate::state::{Redistribution, StatePart};

/// The hidden column that holds epoch time, after a chain's input columns when [`FusedChain::uses_time`].
pub const EPOCH_TIME_COLUMN: &str = "__epoch_time";
/// The hidden column that holds the watermark (NULL before the first), after [`EPOCH_TIME_COLUMN`].
pub const WATERMARK_COLUMN: &str = "__watermark";
/// The hidden columns in which a source records each row's origin, for rows rejected downstream: file, line and record text. They
/// share a prefix.
pub const PLACE_COLUMNS: [&str; 3] = ["__place_file", "__place_line", "__place_record"];

/// One step of a chain. Expressions are over the previous step's output.
#[derive(Clone, Debug)]
pub enum Step {
    /// Keeps rows for which `predicate` is true, and of them only the columns `keep`.
    Filter {
        /// A boolean; NULL counts as false.
        predicate: Arc<dyn PhysicalExpr>,
        /// Indexes of the columns that later steps need, ascending.
        keep: Vec<usize>,
        /// The columns that remain.
        schema: SchemaRef,
    },
    /// Computes new columns.
    Project {
        /// One expression per column.
        exprs: Vec<Arc<dyn PhysicalExpr>>,
        /// Their names and types.
        schema: SchemaRef,
    },
}

// Not derived: the derived code doesn't compile for `Arc<dyn Trait>`.
impl PartialEq for Step {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Filter { predicate, keep, schema }, Self::Filter { predicate: p, keep: k, schema: s }) => {
                predicate.as_ref() == p.as_ref() && keep == k && schema == s
            }
            (Self::Project { exprs, schema }, Self::Project { exprs: e, schema: s }) => exprs == e && schema == s,
            (Self::Filter { .. } | Self::Project { .. }, _) => false,
        }
    }
}

impl Step {
    /// The predicate of a filter, or the columns of a projection.
    #[doc(hidden)]
    #[must_use]
    pub fn expressions(&self) -> &[Arc<dyn PhysicalExpr>] {
        match self {
            Self::Filter { predicate, .. } => std::slice::from_ref(predicate),
            Self::Project { exprs, .. } => exprs,
        }
    }
}

/// Computes one column per expression with the vector kernels.
#[doc(hidden)]
pub fn evaluate_all(exprs: &[Arc<dyn PhysicalExpr>], rows: &RecordBatch) -> Result<Vec<ArrayRef>, DataFusionError> {
    let mut columns = Vec::with_capacity(exprs.len());
    for expr in exprs {
        // For batches of one row, evaluating plain columns would be a large part of a chain's time.
        columns.push(match expr.downcast_ref::<Column>().and_then(|column| rows.columns().get(column.index())) {
            Some(column) => column.clone(),
            None => expr.evaluate(rows)?.into_array(rows.num_rows())?,
        });
    }

    Ok(columns)
}

/// Computes the expressions of one step, with compiled code where it can. All cores share it.
#[doc(hidden)]
pub trait Evaluator: fmt::Debug + Send + Sync {
    /// One column per expression. Each row must get the values that [`evaluate_all`] gives it alone, and the batch must fail if
    /// any row fails alone.
    fn evaluate(&self, rows: &RecordBatch) -> Result<Vec<ArrayRef>, DataFusionError>;

    /// How many rows compiled code has computed so far.
    fn compiled_rows(&self) -> u64;
}

/// The evaluator of each step, if it has one. They change no result, so comparisons ignore them.
#[derive(Clone, Debug, Default)]
struct Evaluators(Arc<[Option<Arc<dyn Evaluator>>]>);

impl PartialEq for Evaluators {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

/// Filters and projections, planned once, applied to each batch. Cheap to clone.
#[derive(Clone, Debug, PartialEq)]
pub struct FusedChain {
    steps: Arc<[Step]>,
    evaluators: Evaluators,
    uses_time: bool,
    output: SchemaRef,
    event_time: Option<usize>,
}

/// The context of a chain.
pub struct ChainCx<'a> {
    /// The time of the last mark, µs since 1970: the value of `now()` and `PROCTIME()`.
    pub time_us: i64,
    /// The current watermark: the value of `CURRENT_WATERMARK`.
    pub watermark: Watermark,
    /// Where rows that fail are accounted for.
    pub rows: &'a mut RowAccounts,
}

/// Receives a failed row as a single-row batch.
type OnFailure<'f> = dyn FnMut(&DeltaBatch, Rejected, &mut RowAccounts) -> Result<()> + 'f;

impl FusedChain {
    /// A chain of `steps` over `input`. With `uses_time` the first step sees two more columns after `input`'s:
    /// [`EPOCH_TIME_COLUMN`] and [`WATERMARK_COLUMN`].
    #[must_use]
    pub fn new(input: &SchemaRef, steps: Vec<Step>, uses_time: bool) -> Self {
        let output = steps.last().map_or_else(
            || input.clone(),
            |step| match step {
                Step::Filter { schema, .. } | Step::Project { schema, .. } => schema.clone(),
            },
        );
        Self { steps: steps.into(), evaluators: Evaluators::default(), uses_time, output, event_time: None }
    }

    /// Rejects rows whose output column `column`, the event time of downstream nodes, is NULL. Done here because their other
    /// columns are still available.
    #[must_use]
    pub fn with_event_time(mut self, column: usize) -> Self {
        self.event_time = Some(column);
        self
    }

    /// Gives each step the evaluator that `make` returns for it.
    #[doc(hidden)]
    pub fn set_evaluators(&mut self, make: impl Fn(&Step) -> Option<Arc<dyn Evaluator>>) {
        self.evaluators = Evaluators(self.steps.iter().map(make).collect());
    }

    /// The most rows that compiled code has computed for any one step, in all clones of this chain.
    #[doc(hidden)]
    #[must_use]
    pub fn compiled_rows(&self) -> u64 {
        self.evaluators.0.iter().flatten().map(|evaluator| evaluator.compiled_rows()).max().unwrap_or(0)
    }

    /// The output schema.
    #[must_use]
    pub fn output(&self) -> &SchemaRef {
        &self.output
    }

    /// Whether the first step sees the hidden time columns.
    #[must_use]
    pub fn uses_time(&self) -> bool {
        self.uses_time
    }

    /// The steps, for EXPLAIN.
    #[must_use]
    pub fn steps(&self) -> &[Step] {
        &self.steps
    }

    /// Filters and computes; rows that fail go to `cx.rows`. Weights stay with their rows, and rows in their order. Returns one
    /// batch, or several of about [`Self::JOINED_BYTES_MAX`] bytes where one would be too large.
    pub fn apply(&self, batch: DeltaBatch, cx: &mut ChainCx<'_>) -> Result<Vec<DeltaBatch>> {
        self.apply_or(batch, cx, &mut |_, bad, accounts| accounts.reject(bad))
    }

    /// Like `apply`, but rows that fail go to `failed`.
    pub(crate) fn apply_or(
        &self,
        batch: DeltaBatch,
        cx: &mut ChainCx<'_>,
        failed: &mut OnFailure<'_>,
    ) -> Result<Vec<DeltaBatch>> {
        let batch = if self.uses_time { append_time(batch, cx)? } else { batch };
        let keeps_rows = self.steps.iter().all(|step| matches!(step, Step::Project { .. }));
        let error = match self.run(&batch, &self.evaluators.0) {
            Ok(done) if !self.lacks_times(&done) => return Ok(vec![done]),
            Ok(done) if keeps_rows => return Ok(vec![self.without_missing_times(&batch, &done, cx)?]),
            Ok(_) => no_event_time(),
            Err(error) => error,
        };

        let mut parts = Vec::new();
        self.bisect(&batch, &error, cx, failed, &mut parts)?;
        self.joined(parts)
    }

    fn lacks_times(&self, done: &DeltaBatch) -> bool {
        self.event_time.is_some_and(|at| done.rows.column(at).null_count() > 0)
    }

    /// Refuses the rows of `batch` that have no time in `done`, which has the same rows.
    fn without_missing_times(&self, batch: &DeltaBatch, done: &DeltaBatch, cx: &mut ChainCx<'_>) -> Result<DeltaBatch> {
        let Some(times) = self.event_time.map(|at| done.rows.column(at)) else { return Ok(done.clone()) };
        for row in (0..times.len()).filter(|row| times.is_null(*row)) {
            cx.rows.reject(refused(&batch.rows, row, &cx.rows.node, Code::NullEventTime, NO_EVENT_TIME.to_owned()))?;
        }
        let all: Vec<usize> = (0..done.rows.num_columns()).collect();
        let mask = is_not_null(times).map_err(Diagnostic::internal)?;
        let (rows, weights) = filter(&done.rows, &done.weights, &mask, &all, &self.output).map_err(Diagnostic::internal)?;
        Ok(DeltaBatch::new(rows, weights))
    }

    /// Steps without an entry in `evaluators` use the kernels.
    fn run(&self, batch: &DeltaBatch, evaluators: &[Option<Arc<dyn Evaluator>>]) -> Result<DeltaBatch, DataFusionError> {
        let mut rows = Cow::Borrowed(&batch.rows);
        let mut weights = batch.weights.clone();
        for (at, step) in self.steps.iter().enumerate() {
            let columns = match evaluators.get(at) {
                Some(Some(evaluator)) => evaluator.evaluate(&rows),
                _ => evaluate_all(step.expressions(), &rows),
            };
            match step {
                Step::Filter { predicate, keep, schema } => {
                    let columns = match columns {
                        Err(_) if rows.num_rows() == 1 && any_condition_rejects(predicate, &rows) => {
                            return Ok(DeltaBatch::append(RecordBatch::new_empty(self.output.clone())));
                        }
                        columns => columns?,
                    };

                    let mask = columns
                        .first()
                        .and_then(AsArray::as_boolean_opt)
                        .ok_or_else(|| DataFusionError::Internal("a filter is not boolean".into()))?;
                    let passed = filter(&rows, &weights, mask, keep, schema)?;
                    rows = Cow::Owned(passed.0);
                    weights = passed.1;
                }
                Step::Project { schema, .. } => rows = Cow::Owned(assemble(schema, columns?, rows.num_rows())?),
            }

            if rows.num_rows() == 0 {
                return Ok(DeltaBatch::append(RecordBatch::new_empty(self.output.clone())));
            }
        }

        Ok(DeltaBatch::new(rows.into_owned(), weights))
    }

    /// Bisects a failing batch to isolate the bad rows, with the kernels alone. O(bad · log rows) evaluations.
    fn bisect(
        &self,
        batch: &DeltaBatch,
        error: &DataFusionError,
        cx: &mut ChainCx<'_>,
        failed: &mut OnFailure<'_>,
        parts: &mut Vec<DeltaBatch>,
    ) -> Result<()> {
        if batch.num_rows() <= 1 {
            let bad = rejection(error, &batch.rows, &cx.rows.node);
            return if batch.num_rows() == 0 { cx.rows.reject(bad) } else { failed(batch, bad, cx.rows) };
        }

        let half = batch.num_rows() / 2;
        for (offset, len) in [(0, half), (half, batch.num_rows() - half)] {
            let part = DeltaBatch::new(batch.rows.slice(offset, len), batch.weights.slice(offset, len));
            match self.run(&part, &[]) {
                Ok(done) if self.lacks_times(&done) => self.bisect(&part, &no_event_time(), cx, failed, parts)?,
                Ok(done) => parts.push(done),
                Err(error) => self.bisect(&part, &error, cx, failed, parts)?,
            }
        }

        Ok(())
    }

    /// Parts of a bisected batch are concatenated up to this size.
    const JOINED_BYTES_MAX: usize = 256 << 20;

    /// Concatenates parts in order.
    fn joined(&self, parts: Vec<DeltaBatch>) -> Result<Vec<DeltaBatch>> {
        let join = |parts: &[DeltaBatch]| -> Result<DeltaBatch> {
            let weights = Weights::from_vec(parts.iter().flat_map(|h| (0..h.num_rows()).map(|i| h.weights.get(i))).collect());
            let rows =
                arrow::compute::concat_batches(&self.output, parts.iter().map(|h| &h.rows)).map_err(Diagnostic::internal)?;
            Ok(DeltaBatch::new(rows, weights))
        };

        let mut joined = Vec::new();
        let mut start = 0;
        let mut bytes = 0usize;
        for (at, part) in parts.iter().enumerate() {
            let more = rows_bytes(&part.rows);
            if at > start && bytes + more > Self::JOINED_BYTES_MAX {
                joined.push(join(&parts[start..at])?);
                start = at;
                bytes = 0;
            }
            bytes += more;
        }

        joined.push(join(&parts[start..])?);
        Ok(joined)
    }
}

/// Whether one of the conditions that `predicate` joins by AND is false or NULL for a single row. Then the others needn't be
/// computable, in whatever order the optimizer has left them.
fn any_condition_rejects(predicate: &Arc<dyn PhysicalExpr>, row: &RecordBatch) -> bool {
    split_conjunction(predicate).into_iter().any(|condition| {
        let value = condition.evaluate(row).and_then(|value| value.into_array(1));
        value.is_ok_and(|value| value.as_boolean_opt().is_some_and(|value| value.true_count() == 0))
    })
}

fn assemble(schema: &SchemaRef, columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch, ArrowError> {
    RecordBatch::try_new_with_options(schema.clone(), columns, &RecordBatchOptions::new().with_row_count(Some(rows)))
}

fn filter(
    rows: &RecordBatch,
    weights: &Weights,
    mask: &BooleanArray,
    keep: &[usize],
    schema: &SchemaRef,
) -> Result<(RecordBatch, Weights), ArrowError> {
    let cleaned;
    let mask = if mask.null_count() > 0 {
        cleaned = prep_null_mask_filter(mask);
        &cleaned
    } else {
        mask
    };

    let count = mask.true_count();
    if count == rows.num_rows() {
        let columns = keep.iter().map(|c| rows.column(*c).clone()).collect();
        return Ok((assemble(schema, columns, count)?, weights.clone()));
    }

    if count == 0 {
        return Ok((RecordBatch::new_empty(schema.clone()), Weights::Ones(0)));
    }

    let mut builder = FilterBuilder::new(mask);
    if keep.len() > 1 {
        builder = builder.optimize();
    }

    let predicate = builder.build();
    let columns = keep.iter().map(|c| predicate.filter(rows.column(*c))).collect::<Result<Vec<_>, _>>()?;
    let weights = match weights {
        Weights::Ones(_) => Weights::Ones(count),
        Weights::Signed(w) => Weights::Signed(mask.values().set_indices().map(|i| w[i]).collect()),
    };
    Ok((assemble(schema, columns, count)?, weights))
}

/// The value of `now()` in an epoch that began at `time_us`. Its type has milliseconds.
pub(crate) fn present_us(time_us: i64) -> i64 {
    time_us.saturating_sub(time_us.rem_euclid(1000))
}

fn append_time(batch: DeltaBatch, cx: &ChainCx<'_>) -> Result<DeltaBatch> {
    let n = batch.num_rows();
    let time: ArrayRef = Arc::new(TimestampMicrosecondArray::from_value(present_us(cx.time_us), n).with_timezone("UTC"));
    let watermark: ArrayRef = if cx.watermark == Watermark::MIN {
        Arc::new(TimestampMicrosecondArray::new_null(n).with_timezone("UTC"))
    } else {
        Arc::new(TimestampMicrosecondArray::from_value(cx.watermark.0, n).with_timezone("UTC"))
    };

    let mut fields = batch.rows.schema().fields().to_vec();
    fields.extend(time_fields().map(Arc::new));
    let mut columns = batch.rows.columns().to_vec();
    columns.extend([time, watermark]);

    let rows = assemble(&Arc::new(Schema::new(fields)), columns, n).map_err(Diagnostic::internal)?;
    Ok(DeltaBatch::new(rows, batch.weights))
}

/// The hidden columns that a chain with `uses_time` sees.
#[must_use]
pub fn time_fields() -> [Field; 2] {
    let kind = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
    [Field::new(EPOCH_TIME_COLUMN, kind.clone(), false), Field::new(WATERMARK_COLUMN, kind, true)]
}

const NO_EVENT_TIME: &str = "the row's event time is NULL";

fn no_event_time() -> DataFusionError {
    DataFusionError::External(Box::new(Diagnostic::new(Code::NullEventTime, NO_EVENT_TIME)))
}

/// Describes an evaluation error for the user, with the row.
fn rejection(error: &DataFusionError, row: &RecordBatch, node: &str) -> Rejected {
    let (code, message) = classify_for_row(error);
    refused(row, 0, node, code, message)
}

/// Describes a row that `node` rejects, with its file and line if the source provided them, and its record or else its columns.
#[must_use]
pub fn refused(rows: &RecordBatch, row: usize, node: &str, code: Code, message: String) -> Rejected {
    let [file, line, record] = PLACE_COLUMNS.map(|name| rows.column_by_name(name).filter(|column| column.is_valid(row)));
    let text = |column: &ArrayRef| column.as_string_view_opt().map(|texts| texts.value(row).to_owned());
    Rejected {
        code,
        message,
        origin: file.and_then(text).unwrap_or_else(|| node.to_owned()),
        position: line.and_then(|lines| u64::try_from(lines.as_primitive_opt::<Int64Type>()?.value(row)).ok()),
        raw: record.and_then(text).unwrap_or_else(|| render_row(rows, row)),
    }
}

/// The code and one sentence for an error of an expression.
#[must_use]
pub fn classify(error: &DataFusionError) -> (Code, String) {
    let (code, message) = classify_for_row(error);
    (code, with_values(&message))
}

/// Like `classify`, but without values of the row, for an error that ends the job.
#[doc(hidden)]
pub fn classify_without_values(error: &DataFusionError) -> (Code, String) {
    let (code, message) = classify_for_row(error);
    (code, without_values(code, &message))
}

/// Like `classify`, but with values of the row marked.
fn classify_for_row(error: &DataFusionError) -> (Code, String) {
    let root = error.find_root();
    let text = match root {
        DataFusionError::ArrowError(arrow, _) => match &**arrow {
            ArrowError::DivideByZero => return (Code::DivisionByZero, "division by zero".into()),
            other => other.to_string(),
        },
        // Our own functions have readable messages.
        DataFusionError::External(inner) => match inner.downcast_ref::<Diagnostic>() {
            Some(ours) if matches!(ours.code, Code::NullEventTime | Code::FunctionFailed) => {
                return (ours.code, ours.message.clone());
            }
            Some(ours) => return (ours.code, value(&ours.message)),
            None => inner.to_string(),
        },
        other => other.strip_backtrace(),
    };

    if let Some(known) = about_a_value_of_a_row(&text) {
        return known;
    }

    let line = in_sql_types(without_layers(&text).lines().next().unwrap_or_default());
    let lower = line.to_ascii_lowercase();
    let arrow = match root {
        DataFusionError::ArrowError(arrow, _) => Some(&**arrow),
        _ => None,
    };
    let code = match arrow {
        Some(ArrowError::ArithmeticOverflow(_)) => Code::Overflow,
        Some(ArrowError::CastError(_) | ArrowError::ParseError(_)) => Code::InvalidCast,
        _ if lower.contains("divide by zero") || lower.contains("division by zero") => {
            return (Code::DivisionByZero, "division by zero".into());
        }
        _ if lower.contains("overflow") || lower.contains("out of range") || lower.contains("too large to store") => {
            Code::Overflow
        }
        _ if lower.contains("cast") || lower.contains("parse") => Code::InvalidCast,
        _ => Code::RowExpression,
    };
    (code, value(line))
}

/// A row as a JSON object, at most [`Rejected::RAW_BYTES_MAX`] bytes.
#[must_use]
pub fn render_row(rows: &RecordBatch, row: usize) -> String {
    let schema = rows.schema();
    let columns = schema.fields().iter().map(AsRef::as_ref).zip(rows.columns());
    row_json(columns.filter(|(field, _)| !is_hidden(field.name())), row, Rejected::RAW_BYTES_MAX)
}

/// Whether a column is purely internal. Columns that the planner named (`__arg0`) hold values of the row.
fn is_hidden(name: &str) -> bool {
    name.ends_with(EPOCH_TIME_COLUMN) || name.ends_with(WATERMARK_COLUMN) || PLACE_COLUMNS.contains(&name)
}

/// A chain as a standalone node.
#[derive(Debug)]
pub struct ChainOperator {
    chain: FusedChain,
    failures: Failures,
    is_behind_join: bool,
    hint: Option<String>,
}

impl ChainOperator {
    /// A node that applies `chain`.
    #[must_use]
    pub fn new(chain: FusedChain) -> Self {
        Self { chain, failures: Failures::default(), is_behind_join: false, hint: None }
    }

    /// Like `new`, downstream of a join: a failing row is rejected only if its epoch doesn't retract it.
    #[must_use]
    pub fn behind_join(chain: FusedChain) -> Self {
        Self { is_behind_join: true, ..Self::new(chain) }
    }

    /// If set, a failing row ends the job only if it hasn't been retracted when the input ends.
    #[must_use]
    pub fn withholding_failures(mut self, withholds: bool) -> Self {
        self.failures.withheld = withholds.then(Withheld::default);
        self
    }

    /// Puts `hint` before the hint of an error that ends the job.
    #[must_use]
    pub fn with_hint(self, hint: Option<String>) -> Self {
        Self { hint, ..self }
    }

    fn explained(&self, error: Diagnostic) -> Diagnostic {
        let Some(own) = &self.hint else { return error };
        let hint = error.hint.as_ref().map_or_else(|| own.clone(), |general| format!("{own}. Otherwise, {general}"));
        error.hint(hint)
    }
}

impl Operator for ChainOperator {
    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let mut chain_cx = ChainCx { time_us: cx.time_us, watermark: cx.watermark, rows: cx.rows };
        let holds = self.is_behind_join || self.failures.withholding(chain_cx.rows).is_some();
        let parts = self.chain.apply_or(batch, &mut chain_cx, &mut |row, bad, accounts| match holds {
            true => self.failures.hold(&row.rows, row.weights.get(0), bad, accounts),
            false => accounts.reject(bad),
        });
        for part in parts.map_err(|error| self.explained(error))? {
            out.emit(PORT_MAIN, part);
        }

        Ok(())
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        self.failures.settle(mark, cx.rows).map_err(|error| self.explained(error))
    }

    fn withheld_rows(&self) -> Option<(i64, Code)> {
        self.failures.withheld.as_ref()?.rows()
    }

    fn save(&self) -> Vec<u64> {
        self.failures.withheld.iter().flat_map(Withheld::save).collect()
    }

    fn restore(&mut self, saved: &[u64]) -> Result<()> {
        if let Some(withheld) = &mut self.failures.withheld {
            *withheld = Withheld::restored(saved);
        }
        Ok(())
    }

    fn moves_by_vnode(&self) -> bool {
        true
    }

    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        Withheld::redistribute(from.saved, 0, to);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::RowPolicy;
    use arrow::array::{Int64Array, StringViewArray};
    use datafusion::logical_expr::Operator as Op;
    use datafusion::physical_expr::expressions::{binary, col, lit};

    fn division() -> (FusedChain, DeltaBatch) {
        let a: ArrayRef = Arc::new(Int64Array::from(vec![10, 20, 30, 40, 50]));
        let b: ArrayRef = Arc::new(Int64Array::from(vec![1, 0, 3, 0, 5]));
        let rows = RecordBatch::try_from_iter([("a", a), ("b", b)]).unwrap();
        let schema = rows.schema();
        let quotient = binary(col("a", &schema).unwrap(), Op::Divide, col("b", &schema).unwrap(), &schema).unwrap();
        let big = binary(col("a", &schema).unwrap(), Op::Gt, lit(10i64), &schema).unwrap();

        let out = Arc::new(Schema::new(vec![Field::new("q", DataType::Int64, true)]));
        let steps = vec![
            Step::Filter { predicate: big, keep: vec![0, 1], schema: schema.clone() },
            Step::Project { exprs: vec![quotient], schema: out },
        ];
        let weights = Weights::Signed(vec![1, 1, 2, 1, -1].into());
        (FusedChain::new(&schema, steps, false), DeltaBatch::new(rows, weights))
    }

    #[test]
    fn rows_that_fail_are_left_out_and_the_others_keep_their_weights() {
        let (chain, batch) = division();
        let mut rows = RowAccounts { policy: RowPolicy::Skip, node: "node".into(), ..Default::default() };
        let parts = chain.apply(batch, &mut ChainCx { time_us: 0, watermark: Watermark::MIN, rows: &mut rows }).unwrap();
        let [out] = parts.as_slice() else { panic!("{} parts", parts.len()) };
        assert_eq!(out.rows.column(0).as_ref(), &Int64Array::from(vec![10, 10]) as &dyn Array);
        assert_eq!((out.weights.get(0), out.weights.get(1)), (2, -1));
        assert_eq!(rows.rejected, vec![(Code::DivisionByZero, 2)]);
    }

    #[test]
    fn under_the_fail_policy_the_error_names_the_row() {
        let (chain, batch) = division();
        let mut rows = RowAccounts { node: "node".into(), ..Default::default() };
        let error = chain.apply(batch, &mut ChainCx { time_us: 0, watermark: Watermark::MIN, rows: &mut rows }).unwrap_err();
        assert_eq!(error.code, Code::DivisionByZero);
        assert_eq!((rows.dead_letters[0].raw.as_str(), error.message.contains("20")), (r#"{"a":20,"b":0}"#, false), "{error}");
    }

    #[test]
    fn rows_without_event_time_are_refused_with_their_columns_and_their_place() {
        let time = TimestampMicrosecondArray::from(vec![Some(1), None, Some(3), None]);
        let columns: Vec<(&str, ArrayRef)> = vec![
            ("at", Arc::new(time)),
            ("amount", Arc::new(Int64Array::from(vec![4, 5, 6, 7]))),
            (PLACE_COLUMNS[0], Arc::new(StringViewArray::from(vec!["a.json"; 4]))),
            (PLACE_COLUMNS[1], Arc::new(Int64Array::from(vec![11, 12, 13, 14]))),
            (PLACE_COLUMNS[2], Arc::new(StringViewArray::from(vec![None, None, None, Some("{the line}")]))),
        ];

        let rows = RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(n, c)| (n, c, true))).unwrap();
        let schema = rows.schema();
        let out = Arc::new(schema.project(&[0]).unwrap());
        let project = Step::Project { exprs: vec![col("at", &schema).unwrap()], schema: out };
        let large = binary(col("amount", &schema).unwrap(), Op::Gt, lit(4i64), &schema).unwrap();

        let filter = Step::Filter { predicate: large, keep: (0..5).collect(), schema: schema.clone() };
        for (steps, kept) in [(vec![project.clone()], 2), (vec![filter, project], 1)] {
            let chain = FusedChain::new(&schema, steps, false).with_event_time(0);
            let mut accounts = RowAccounts { policy: RowPolicy::DeadLetter, node: "node".into(), ..Default::default() };
            let mut cx = ChainCx { time_us: 0, watermark: Watermark::MIN, rows: &mut accounts };
            let parts = chain.apply(DeltaBatch::append(rows.clone()), &mut cx).unwrap();
            assert_eq!(parts.iter().map(DeltaBatch::num_rows).sum::<usize>(), kept);
            let letters: Vec<_> = accounts.dead_letters.iter().map(|bad| (bad.position, bad.raw.as_str())).collect();
            assert_eq!(letters, [(Some(12), r#"{"at":null,"amount":5}"#), (Some(14), "{the line}")]);
            assert!(accounts.dead_letters.iter().all(|bad| bad.origin == "a.json" && bad.code == Code::NullEventTime));
        }
    }
}
