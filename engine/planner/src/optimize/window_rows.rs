//! TUMBLE, HOP and CUMULATE in a batch query: each row is repeated for each of its windows, which are those of a job.

use std::sync::Arc;

use arrow::array::{AsArray, ListArray, TimestampMicrosecondArray};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, Field, FieldRef, TimestampMicrosecondType};
use datafusion::common::tree_node::Transformed;
use datafusion::common::utils::take_function_args;
use datafusion::common::{Column, DataFusionError, Result, UnnestOptions};
use datafusion::logical_expr::{
    ColumnarValue, Expr, LogicalPlan, LogicalPlanBuilder, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Volatility,
};

use crate::bind::windows::window_call::WindowTvf;
use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::expr::{column_at, columns, project};
use crate::operators::window::{Refusal, WINDOW_TIME_BEFORE_END_US, WindowCursor, WindowSpec};
use crate::parse::window::WINDOW_COLUMNS;
use crate::tree::PlanWalk;

/// The maximum number of windows per row. Those of a whole batch are held in memory at once.
const WINDOWS_PER_ROW_MAX: usize = 1500;

/// Replaces each window function with plain steps.
pub(crate) fn expand(plan: LogicalPlan) -> Result<LogicalPlan> {
    let done = plan.transform_up_nested(|node| {
        let LogicalPlan::Extension(extension) = &node else { return Ok(Transformed::no(node)) };
        let Some(window) = extension.node.as_any().downcast_ref::<WindowTvf>() else { return Ok(Transformed::no(node)) };
        rows(window, &node).map(Transformed::yes)
    })?;
    Ok(done.data)
}

fn rows(window: &WindowTvf, node: &LogicalPlan) -> Result<LogicalPlan> {
    if window.spec.windows_per_row() > WINDOWS_PER_ROW_MAX {
        let message = format!("in a query, a row can be in at most {WINDOWS_PER_ROW_MAX} windows");
        let error = Diagnostic::new(Code::InvalidWindow, message).at(window.span);
        return Err(external(error.hint("use a longer slide or step, or run the script with tiderace run")));
    }

    let mut exprs = columns(window.input.schema());
    let width = exprs.len();

    for (bound, name) in Bound::ALL.into_iter().zip(WINDOW_COLUMNS) {
        let bounds = Bounds { spec: window.spec, bound, signature: Signature::any(1, Volatility::Immutable) };
        exprs.push(ScalarUDF::from(bounds).call(vec![window.time.clone()]).alias(name));
    }

    let lists = WINDOW_COLUMNS.map(Column::new_unqualified).into();
    let plan = LogicalPlanBuilder::from(project(window.input.clone(), exprs)?);
    let plan = plan.unnest_columns_with_options(lists, UnnestOptions::new())?.build()?;
    let named = node.schema().fields().iter().enumerate().map(|(at, field)| match column_at(plan.schema(), at) {
        column if at < width => column,
        bound => as_field(bound, field).alias(field.name()),
    });
    let named = named.collect();
    project(plan, named)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Bound {
    Start,
    End,
    Time,
}

impl Bound {
    /// In the order of their columns.
    pub(super) const ALL: [Self; 3] = [Self::Start, Self::End, Self::Time];

    pub(super) fn of(self, start_us: i64, end_us: i64) -> i64 {
        match self {
            Self::Start => start_us,
            Self::End => end_us,
            Self::Time => end_us - WINDOW_TIME_BEFORE_END_US,
        }
    }
}

/// One bound of each window of a time, as an array.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Bounds {
    spec: WindowSpec,
    bound: Bound,
    signature: Signature,
}

impl ScalarUDFImpl for Bounds {
    fn name(&self) -> &str {
        WINDOW_COLUMNS[self.bound as usize]
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        let [time] = take_function_args(self.name(), types)?;
        Ok(DataType::new_list(time.clone(), true))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [times] = take_function_args(self.name(), call.args)?;
        let times = times.into_array(call.number_rows)?;

        let micros = times.as_primitive_opt::<TimestampMicrosecondType>();
        let micros = micros.ok_or_else(|| DataFusionError::Internal("the time of a window is not in microseconds".into()))?;
        let mut cursor = WindowCursor::new(self.spec);
        let mut values = Vec::new();
        let mut counts = Vec::with_capacity(times.len());
        for time in micros {
            let windows = cursor.seek(time.ok_or_else(|| refused(Refusal::NullTime))?).map_err(refused)?;
            counts.push(windows.len());
            values.extend(windows.iter().map(|window| self.bound.of(window.start_us, window.end_us)));
        }

        let values = TimestampMicrosecondArray::from(values).with_data_type(times.data_type().clone());
        let item = Arc::new(Field::new_list_field(times.data_type().clone(), true));
        Ok(ColumnarValue::Array(Arc::new(ListArray::try_new(item, OffsetBuffer::from_lengths(counts), Arc::new(values), None)?)))
    }
}

/// Gives a computed bound its precision back, and declares it NOT NULL, as the steps above it expect.
pub(super) fn as_field(bound: Expr, field: &FieldRef) -> Expr {
    ScalarUDF::from(AsField(field.clone(), Signature::any(1, Volatility::Immutable))).call(vec![bound])
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct AsField(FieldRef, Signature);

impl ScalarUDFImpl for AsField {
    fn name(&self) -> &str {
        "window_bound"
    }

    fn signature(&self) -> &Signature {
        &self.1
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(self.0.data_type().clone())
    }

    fn return_field_from_args(&self, _args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(self.0.clone())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        take_function_args(self.name(), call.args).map(|[bound]| bound)
    }
}

pub(super) fn refused(refusal: Refusal) -> DataFusionError {
    external(match refusal {
        Refusal::NullTime => Diagnostic::new(Code::NullEventTime, "a row's time is NULL, so it is in no window")
            .hint("filter such rows out in a subquery or a view, before the window"),
        Refusal::OutOfRange => Diagnostic::new(Code::Overflow, "a row's window is out of range for TIMESTAMP"),
    })
}
