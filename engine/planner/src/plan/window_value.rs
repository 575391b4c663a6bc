//! Columns that identify a window without being its end: the start of a window of fixed length, and the `ROW(start, end)` that
//! `tumble(…) AS window` gives. Operators release a window's state by its end, so the end is derived and added to their key.

use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::{DataType, TimeUnit, TimestampMicrosecondType};
use datafusion::common::utils::take_function_args;
use datafusion::common::{Column, DFSchema, ScalarValue, internal_datafusion_err};
use datafusion::functions::core::expr_fn::get_field;
use datafusion::logical_expr::{
    Aggregate, ColumnarValue, Expr, ExprSchemable, LogicalPlan, Projection, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Volatility, lit,
};

use super::build::Builder;
use super::compile::{column_at, literal};
use super::emission::Emission;
use super::rank::columns;
use super::stream::{Stream, TimeRole, WindowId};
use crate::error::Result;
use crate::operators::window::WINDOW_TIME_BEFORE_END_US;

const TIME_OF_WINDOW: &str = "time_of_window";

/// The time role of an expression over `stream`.
pub(super) fn role(stream: &Stream, expr: &Expr) -> TimeRole {
    let is_text = |expr: &Expr, text| literal(expr).and_then(ScalarValue::try_as_str) == Some(Some(text));
    match expr {
        Expr::Alias(alias) => role(stream, &alias.expr),
        Expr::Column(column) => stream.schema.maybe_index_of_column(column).map_or(TimeRole::None, |at| stream.roles[at]),
        Expr::ScalarFunction(call) => match (call.name(), call.args.as_slice()) {
            ("named_struct", [first, start, second, end]) if is_text(first, "start") && is_text(second, "end") => {
                match (role(stream, start), role(stream, end)) {
                    (TimeRole::WindowStart(id), TimeRole::WindowEnd(other)) if id == other && id.session.is_none() => {
                        TimeRole::Window(id)
                    }
                    _ => TimeRole::None,
                }
            }
            (TIME_OF_WINDOW, [window]) => match role(stream, window) {
                TimeRole::Window(id) => TimeRole::WindowTime(id),
                _ => TimeRole::None,
            },
            _ => TimeRole::None,
        },
        _ => TimeRole::None,
    }
}

/// The end of a window, computed from another column.
pub(super) struct DerivedEnd {
    pub expr: Expr,
    pub id: WindowId,
}

impl DerivedEnd {
    fn of(stream: &Stream, key: &Expr) -> Option<Self> {
        match role(stream, key) {
            TimeRole::Window(id) => Some(Self { expr: get_field(key.clone().unalias(), "end"), id }),
            TimeRole::WindowStart(id) => {
                let length = ScalarValue::new_interval_mdn(0, 0, id.length_us?.checked_mul(1000)?);
                Some(Self { expr: key.clone().unalias() + lit(length), id })
            }
            _ => None,
        }
    }

    /// The end of the window value among the keys of a group or partition.
    pub(super) fn of_keys(builder: &Builder<'_>, stream: &Stream, keys: &[Expr]) -> Option<Self> {
        let key = keys.iter().find(|key| builder.derives_bounds && matches!(role(stream, key), TimeRole::Window(_)))?;
        Self::of(stream, key)
    }

    /// The index of a join key whose equality implies equal window ends, and those ends. `None` if the key has the ends already.
    pub(super) fn of_join(builder: &Builder<'_>, sides: &[Stream; 2], keys: &[Vec<Expr>; 2]) -> Option<(usize, [Self; 2])> {
        let has_ends = |at: usize| (0..2).all(|side| matches!(role(&sides[side], &keys[side][at]), TimeRole::WindowEnd(_)));
        if !builder.derives_bounds || (0..keys[0].len()).any(has_ends) {
            return None;
        }
        (0..keys[0].len()).find_map(|at| {
            let (left, right) = (Self::of(&sides[0], &keys[0][at])?, Self::of(&sides[1], &keys[1][at])?);
            (left.id.length_us == right.id.length_us && left.id.is_processing == right.id.is_processing)
                .then_some((at, [left, right]))
        })
    }

    /// Plans `aggregate` with this end as an additional, first key.
    pub(super) fn aggregate(
        self,
        builder: &mut Builder<'_>,
        input: Stream,
        aggregate: &Aggregate,
        emission: &Emission,
    ) -> Result<Stream> {
        let end = self.expr.alias("__derived_end");
        let field = end.to_field(input.schema.as_ref()).map_err(|e| builder.refuse(&e))?;
        let with_end = |schema: &DFSchema| {
            let own = DFSchema::new_with_metadata(vec![field.clone()], Default::default());
            own.and_then(|own| own.join(schema)).map(Arc::new).map_err(|e| builder.refuse(&e))
        };
        let (before, after) = (with_end(&input.schema)?, with_end(&aggregate.schema)?);
        let windows: Vec<bool> = aggregate.group_expr.iter().map(|key| role(&input, key) == TimeRole::Window(self.id)).collect();
        let exprs = [vec![end], columns(&input.schema)].concat();
        let mut input = input.project(&exprs, &before).map_err(|e| builder.refuse(&e))?;
        input.roles[0] = TimeRole::WindowEnd(self.id);
        let keys = [vec![column_at(&before, 0)], aggregate.group_expr.clone()].concat();
        let groups = builder.aggregate_over(input, &keys, &aggregate.aggr_expr, &after, emission, &[])?;
        let mut groups = groups.project(&columns(&after)[1..], &aggregate.schema).map_err(|e| builder.refuse(&e))?;
        groups.unique_keys = vec![(0..windows.len()).collect()];
        for (role, _) in groups.roles.iter_mut().zip(windows).filter(|(_, is_window)| *is_window) {
            *role = TimeRole::Window(self.id);
        }
        Ok(groups)
    }
}

/// If `input` has exactly one window value, appends that window's time as a column, for a window over windows.
pub(super) fn with_time(input: &LogicalPlan) -> Option<(LogicalPlan, Column)> {
    let mut windows = input.schema().iter().filter(|(_, field)| end_type(field.data_type()).is_some());
    let (Some(window), None) = (windows.next(), windows.next()) else { return None };
    let time = ScalarUDF::from(TimeOfWindow(Signature::any(1, Volatility::Immutable))).call(vec![Expr::Column(window.into())]);
    let exprs = [columns(input.schema()), vec![time.alias(TIME_OF_WINDOW)]].concat();
    Some((
        LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(input.clone())).ok()?),
        Column::new_unqualified(TIME_OF_WINDOW),
    ))
}

fn end_type(window: &DataType) -> Option<&DataType> {
    let DataType::Struct(fields) = window else { return None };
    let [start, end] = &fields[..] else { return None };
    let is_time = matches!(end.data_type(), DataType::Timestamp(TimeUnit::Microsecond, _));
    (is_time && start.name() == "start" && end.name() == "end").then(|| end.data_type())
}

/// The `window_time` of a window value. Unlike arithmetic, the call is still recognizable after optimization.
#[derive(Debug, PartialEq, Eq, Hash)]
struct TimeOfWindow(Signature);

impl ScalarUDFImpl for TimeOfWindow {
    fn name(&self) -> &str {
        TIME_OF_WINDOW
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, types: &[DataType]) -> datafusion::common::Result<DataType> {
        types.first().and_then(end_type).cloned().ok_or_else(|| internal_datafusion_err!("{TIME_OF_WINDOW} takes a window"))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> datafusion::common::Result<ColumnarValue> {
        let [windows] = take_function_args(TIME_OF_WINDOW, args.args)?;
        let windows = windows.into_array(args.number_rows)?;
        let ends = windows.as_struct().column(1).as_primitive::<TimestampMicrosecondType>();
        let times = ends.unary::<_, TimestampMicrosecondType>(|end| end.saturating_sub(WINDOW_TIME_BEFORE_END_US));
        Ok(ColumnarValue::Array(Arc::new(times.with_timezone_opt(ends.timezone()))))
    }
}
