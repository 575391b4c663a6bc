//! `OVER` windows: one operator for each `PARTITION BY` and `ORDER BY`.

use std::sync::Arc;

use arrow::compute::SortOptions;
use arrow::datatypes::{DataType, Field};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::expr::{AggregateFunction as AggregateExpr, NullTreatment, WindowFunction};
use datafusion::logical_expr::{Expr, Window, WindowFrame, WindowFrameBound, WindowFrameUnits, WindowFunctionDefinition, lit};

use super::bound::window_call;
use super::{Partitioned, narrowed, partitioned_input};
use crate::error::{Code, Diagnostic, Result};
use crate::expr::{column_at, literal};
use crate::operators::aggregate::{AggregateCall, AggregateFunction};
use crate::operators::over::{Frame, FrameUnits, OverCall, OverFunction, OverPlan};
use crate::stream::aggregate::Calls;
use crate::stream::builder::Builder;
use crate::stream::emission::Emission;
use crate::stream::expiry::{self, Kept};
use crate::stream::op::StreamOp;
use crate::stream::plan::NodeInfo;
use crate::stream::plan::Retention;
use crate::stream::properties::{ChangeKind, Stream};
use crate::stream::row_identity;
use crate::stream::sql_text::{Names, spell, spell_all};

const DAY_US: i128 = 86_400_000_000;

pub(crate) fn over(builder: &mut Builder<'_>, window: &Window, emission: &Emission) -> Result<Stream> {
    let calls = window.window_expr.iter().map(window_call).collect::<Option<Vec<_>>>();
    let calls = calls.ok_or_else(|| Diagnostic::new(Code::Internal, "expected a window function"))?;
    let keys = calls.iter().map(|call| &call.params.partition_by[..]).find(|keys| !keys.is_empty()).unwrap_or_default();
    let (mut stream, wants_late) = partitioned_input(builder, &window.input, keys, emission)?;
    let late_outputs = builder.late_outputs.len();

    let mut results: Vec<Option<Expr>> = vec![None; calls.len()];
    while let Some(first) = results.iter().position(Option::is_none) {
        // The optimizer aliases only some occurrences of a common expression.
        let bare = |expr: &Expr| expr.clone().unalias_nested().data;
        let by = |at: usize| -> (Vec<_>, Vec<_>) {
            let by = &calls[at].params;
            (
                by.partition_by.iter().map(bare).collect(),
                by.order_by.iter().map(|sort| sort.with_expr(bare(&sort.expr))).collect(),
            )
        };

        let (numbers, alike): (Vec<usize>, Vec<_>) =
            calls.iter().copied().enumerate().filter(|(at, _)| by(*at) == by(first)).unzip();
        let wants_late = wants_late && builder.late_outputs.len() == late_outputs;
        stream = stage(builder, stream, &alike, wants_late, emission)?;
        for (number, column) in numbers.iter().zip(stream.roles.len() - numbers.len()..) {
            results[*number] = Some(column_at(&stream.schema, column));
        }
    }

    row_identity::note(builder, &stream, None);
    narrowed(builder, stream, results.into_iter().flatten().collect(), &window.schema)
}

/// A call before its arguments are columns.
struct Written<'c> {
    call: &'c WindowFunction,
    /// The expressions evaluated for each row.
    exprs: Vec<Expr>,
    aggregate: Option<Calls>,
    text: String,
}

fn stage(
    builder: &mut Builder<'_>,
    input: Stream,
    calls: &[&WindowFunction],
    wants_late: bool,
    emission: &Emission,
) -> Result<Stream> {
    let written = calls.iter().map(|call| Written::new(builder, &input, call)).collect::<Result<Vec<_>>>()?;
    let exprs: Vec<Expr> = written.iter().flat_map(|call| call.exprs.clone()).collect();
    let texts: Vec<String> = written.iter().map(|call| call.text.clone()).collect();
    let details: Vec<String> = written.iter().map(|call| call.with_frame(input.names())).collect();
    let are_of_fixed_size = written.iter().all(|one| {
        !one.call.params.window_frame.start_bound.is_unbounded()
            || one.aggregate.as_ref().is_none_or(|calls| calls.are_of_fixed_size(true))
    });
    let by = &calls[0].params;
    let mut rows = Partitioned { wants_late, ..Partitioned::new(builder, input, &by.partition_by, &by.order_by, &exprs)? };

    let mut plan = OverPlan { by: rows.by.clone(), calls: Vec::new() };
    let mut columns = rows.more.iter().copied();
    for call in written {
        let columns: Vec<usize> = columns.by_ref().take(call.exprs.len()).collect();
        plan.calls.push(call.compile(builder, &plan, &columns)?);
    }

    let output = plan.output_schema();
    let window = rows.window(emission);
    let clock = rows.time_order();

    // Without an order all rows are peers, including future rows.
    let counts_rows = plan.calls.iter().all(|call| call.frame.units == FrameUnits::Rows);
    let is_by_arrival = rows.is_by_arrival() && (counts_rows || !rows.by.order.is_empty());
    if window.is_some() || plan.calls.iter().any(OverCall::needs_all_rows) || clock.is_none() && !is_by_arrival {
        let info = NodeInfo::default().notes(&details).shown(&texts);
        let info = if window.is_some() {
            let bound = Retention::watermark("a window is forgotten when the watermark passes its end".into());
            info.detail("emits on window close").state("the rows of open windows", bound)
        } else {
            let reach = if plan.reach_rows().is_some() { "the rows around it" } else { "its whole partition" };
            let info = info.changes(ChangeKind::Retract).detail(format!("a change recomputes {reach}"));
            info.state("the rows in their order", Retention::keys("every current row of its input".into()))
        };

        let consistency = builder.consistency;
        rows.hold(window);
        let stream = rows.extend(builder, info, &output, window, StreamOp::ChangingOver { plan, window, consistency })?;
        if window.is_none() {
            expiry::apply(builder, &rows.by.keys, Kept::Changing)?;
        }
        return Ok(stream);
    }

    match clock {
        Some(clock) => rows.sort_by_time(builder, clock)?,
        // Arrival order has no ties.
        None => {
            for call in plan.calls.iter_mut().filter(|call| call.frame.units == FrameUnits::Groups) {
                call.frame.units = FrameUnits::Rows;
            }
        }
    }

    let looks_ahead = plan.calls.iter().any(|call| call.frame.end > Some(0));
    // Rows that wait for their successors would be lost.
    let may_expire = !looks_ahead && plan.range_back().is_none();
    if looks_ahead {
        rows.hold(None);
    }

    let bound = match plan.range_back() {
        Some(_) => Retention::watermark("a partition is forgotten when its frames have passed its last row".into()),
        None if are_of_fixed_size => rows.bound("one set of frames"),
        None => Retention::keys(format!("every distinct value{}", rows.for_each()))
            .formerly(format!("every different value{}", rows.for_each())),
    };

    let info = NodeInfo::default().notes(&details).shown(&texts).state("accumulators, and the rows of sliding frames", bound);
    let stream = rows.extend(builder, info, &output, None, StreamOp::RunningOver { plan, clock })?;
    if may_expire {
        expiry::apply(builder, &rows.by.keys, if are_of_fixed_size { Kept::Fixed } else { Kept::Growing })?;
    }

    Ok(stream)
}

impl<'c> Written<'c> {
    fn new(builder: &Builder<'_>, input: &Stream, call: &'c WindowFunction) -> Result<Self> {
        let name = call.fun.name();
        let params = &call.params;
        if let WindowFunctionDefinition::AggregateUDF(function) = &call.fun {
            let args = params.args.clone();
            let filter = params.filter.clone();
            let plain =
                AggregateExpr::new_udf(function.clone(), args, params.distinct, filter, Vec::new(), params.null_treatment);
            let calls = Calls::collect(builder, input, &[Expr::AggregateFunction(plain)])?;
            return Ok(Self { call, exprs: calls.exprs.clone(), text: calls.shown.concat(), aggregate: Some(calls) });
        }

        // The value and the default; counts are constants.
        let exprs = params.args.iter().step_by(2).filter(|_| name != "ntile").cloned().collect();
        let nulls = if params.null_treatment == Some(NullTreatment::IgnoreNulls) { " IGNORE NULLS" } else { "" };
        Ok(Self { call, exprs, aggregate: None, text: format!("{name}({}){nulls}", spell_all(&params.args, input.names())) })
    }

    /// The call and, if it has one, its frame, for EXPLAIN.
    fn with_frame(&self, names: Names<'_>) -> String {
        if self.aggregate.is_none() && !self.call.fun.name().ends_with("_value") {
            return self.text.clone();
        }

        let offset =
            |offset: &ScalarValue| if offset.is_null() { "UNBOUNDED".to_owned() } else { spell(&lit(offset.clone()), names) };
        let bound = |bound: &WindowFrameBound| match bound {
            WindowFrameBound::Preceding(by) => format!("{} PRECEDING", offset(by)),
            WindowFrameBound::CurrentRow => "CURRENT ROW".to_owned(),
            WindowFrameBound::Following(by) => format!("{} FOLLOWING", offset(by)),
        };

        let frame = &self.call.params.window_frame;
        format!("{} {} BETWEEN {} AND {}", self.text, frame.units, bound(&frame.start_bound), bound(&frame.end_bound))
    }

    /// The call over `columns`, one for each of its expressions.
    fn compile(self, builder: &Builder<'_>, plan: &OverPlan, columns: &[usize]) -> Result<OverCall> {
        let name = self.call.fun.name();
        let params = &self.call.params;
        let input = &plan.by.input;
        let frame = frame(builder, &params.window_frame)?;
        if frame.units == FrameUnits::Range && plan.by.order.is_empty() {
            return Err(builder.unsupported(
                Code::UnsupportedOver,
                "RANGE with an offset cannot be ordered by a constant",
                "order it by a column",
            ));
        }

        let aggregate = |mut call: AggregateCall, frame: Frame| {
            use AggregateFunction::{ArrayAgg, Count, FirstValue, LastValue, StringAgg};

            for at in call.args.iter_mut().chain(&mut call.filter) {
                *at = columns[*at];
            }

            if matches!(call.function, ArrayAgg | StringAgg | FirstValue | LastValue)
                && !call.distinct
                && call.statistic().is_none()
            {
                call.order_by = vec![(input.fields().len(), SortOptions::default())];
            }

            let types: Vec<DataType> = call.args.iter().map(|at| input.field(*at).data_type().clone()).collect();
            call.output = Arc::new(Field::new(&self.text, call.return_type(&types)?, call.function != Count));
            Ok(OverCall { output: call.output.clone(), function: OverFunction::Aggregate(call), frame })
        };

        if let Some(call) = self.aggregate.and_then(|mut calls| calls.calls.pop()) {
            return aggregate(call, frame);
        }

        if params.distinct {
            return Err(builder.unsupported(
                Code::UnsupportedOver,
                &format!("`{name}` does not support DISTINCT"),
                "remove DISTINCT",
            ));
        }

        let count = |at: usize, least: i64| match params.args.get(at).map(literal) {
            None => Ok(1),
            Some(Some(ScalarValue::Int64(Some(count)))) if *count >= least => Ok(*count),
            Some(_) => {
                let what = format!("the row count in `{}` must be a constant of at least {least}", self.text);
                Err(builder.unsupported(Code::InvalidArgument, &what, "use an integer literal"))
            }
        };

        let output = Arc::new(match (name, columns.first()) {
            (_, Some(value)) => Field::new(&self.text, input.field(*value).data_type().clone(), true),
            ("percent_rank" | "cume_dist", _) => Field::new(&self.text, DataType::Float64, false),
            _ => Field::new(&self.text, DataType::Int64, false),
        });

        let rows = |start, end| Frame { units: FrameUnits::Rows, start, end };
        if params.null_treatment == Some(NullTreatment::IgnoreNulls) {
            let is_next = columns.len() == 1 && count(1, 0)? == 1;
            let (function, frame) = match name {
                "first_value" | "nth_value" if is_next => (AggregateFunction::FirstValue, frame),
                "last_value" => (AggregateFunction::LastValue, frame),
                "lag" if is_next => (AggregateFunction::LastValue, rows(None, Some(-1))),
                "lead" if is_next => (AggregateFunction::FirstValue, rows(Some(1), None)),
                _ => {
                    let hint = "IGNORE NULLS is supported for first_value(x), last_value(x), lag(x) and lead(x); use coalesce for a default";
                    return Err(builder.unsupported(Code::UnsupportedOver, &format!("`{}` is not supported", self.text), hint));
                }
            };
            return aggregate(AggregateCall { ignore_nulls: true, ..AggregateCall::new(function, vec![0], output) }, frame);
        }

        let value = |nth| OverFunction::Value { column: columns[0], nth, default: columns.get(1).copied() };
        let (function, frame) = match name {
            "row_number" => (OverFunction::Place, Frame::ROW),
            "rank" => (OverFunction::Place, Frame::PEERS),
            "dense_rank" => (OverFunction::DenseRank, Frame::PEERS),
            "percent_rank" => (OverFunction::PercentRank, Frame::PEERS),
            "cume_dist" => (OverFunction::CumeDist, Frame::PEERS),
            "ntile" => (OverFunction::Ntile(count(0, 1)?), Frame::ROW),
            "first_value" | "nth_value" => (value(Some(count(1, 1)? - 1)), frame),
            "last_value" => (value(None), frame),
            "lag" | "lead" => {
                let offset = i128::from(count(1, 0)?) * if name == "lag" { -1 } else { 1 };
                (value(Some(0)), rows(Some(offset), Some(offset)))
            }
            _ => return Err(Diagnostic::new(Code::Internal, format!("unknown window function {name}"))),
        };
        Ok(OverCall { function, frame, output })
    }
}

fn frame(builder: &Builder<'_>, frame: &WindowFrame) -> Result<Frame> {
    let offset = |value: &ScalarValue| match value {
        ScalarValue::IntervalMonthDayNano(Some(span)) if span.months == 0 => {
            Some(i128::from(span.days) * DAY_US + i128::from(span.nanoseconds / 1000))
        }
        ScalarValue::Decimal128(digits, ..) => *digits,
        whole if whole.data_type().is_integer() => whole.to_string().parse().ok(),
        _ => None,
    };

    let bound = |bound: &WindowFrameBound| {
        let (value, sign) = match bound {
            WindowFrameBound::CurrentRow => return Ok(Some(0)),
            _ if bound.is_unbounded() => return Ok(None),
            WindowFrameBound::Preceding(value) => (value, -1),
            WindowFrameBound::Following(value) => (value, 1),
        };
        offset(value).filter(|offset| *offset >= 0).map(|offset| Some(sign * offset)).ok_or_else(|| {
            let what = "the offset of a RANGE frame must be a non-negative integer, DECIMAL or INTERVAL without months";
            builder.unsupported(Code::UnsupportedOver, what, "use an interval in days, or cast the ORDER BY column to DECIMAL")
        })
    };

    let (start, end) = (bound(&frame.start_bound)?, bound(&frame.end_bound)?);
    if start.zip(end).is_some_and(|(start, end)| start > end) {
        return Err(builder.unsupported(Code::UnsupportedOver, "the window frame ends before it starts", "swap its bounds"));
    }

    let units = match frame.units {
        WindowFrameUnits::Rows => FrameUnits::Rows,
        WindowFrameUnits::Range if [start, end].iter().flatten().any(|offset| *offset != 0) => FrameUnits::Range,
        WindowFrameUnits::Range | WindowFrameUnits::Groups => FrameUnits::Groups,
    };
    Ok(Frame { units, start, end })
}
