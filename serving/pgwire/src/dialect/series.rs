//! `generate_series` over times. Days and months are those of the session's time zone.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, ListBuilder, TimestampMicrosecondBuilder};
use arrow::datatypes::{DataType, Field, FieldRef, IntervalMonthDayNano, IntervalMonthDayNanoType, TimestampMicrosecondType};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Volatility;
use pgwire::api::Type;
use sqlparser::ast::{Expr, TypedString, Value, ValueWithSpan};
use tiderace_base::error::Code;
use tiderace_base::time::Zone;
use tiderace_base::types::{timestamp, timestamp_ltz};

use super::function::{Function, Input, check_length};
use super::syntax::{cast, declare, is_interval, take, text};
use crate::error::{Error, Result};
use crate::values::{parameters, types};

pub(super) const NAME: &str = "time_series";

pub(super) fn function(zone: Zone) -> Function {
    let function = Function::new(Field::new(NAME, DataType::Null, true), Volatility::Immutable, move |input| series(input, zone));
    function.taking(3..=3).returning(|fields| Field::new(NAME, DataType::new_list(element(fields), true), true))
}

/// Gives the parameters of a series the types that its other arguments imply. Returns whether its step is an interval.
pub(super) fn declare_arguments(bounds: [&mut Expr; 2], step: Option<&mut Expr>, parameters: &[Option<Type>]) -> bool {
    let known = |expr: &Expr| match expr {
        Expr::Cast { data_type, .. } | Expr::TypedString(TypedString { data_type, .. }) => types::named(&data_type.to_string()),
        Expr::Value(ValueWithSpan { value: Value::Placeholder(name), .. }) => {
            parameters.get(name.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)?)?.clone()
        }
        _ => None,
    };

    let is_time = |pg_type: &Type| [Type::TIMESTAMPTZ, Type::TIMESTAMP, Type::DATE].contains(pg_type);
    let time = bounds.iter().find_map(|bound| known(bound).filter(is_time));

    let mut has_interval = false;
    let mut has_number = true;
    if let Some(step) = step {
        if text(step).is_some_and(|text| text.trim().parse::<f64>().is_err()) {
            *step = cast(take(step), "INTERVAL");
        } else if time.is_some() || known(step) == Some(Type::INTERVAL) {
            declare(step, "INTERVAL");
        }
        has_interval = is_interval(step);
        has_number = matches!(step, Expr::Value(_) | Expr::UnaryOp { .. });
        if known(step).is_none() {
            declare(step, "BIGINT");
        }
    }

    if let Some(pg_type) = if has_interval { time } else { has_number.then_some(Type::INT8) } {
        for bound in bounds.into_iter().filter(|bound| known(bound).is_none()) {
            declare(bound, pg_type.name());
        }
    }

    has_interval
}

fn element(fields: &[FieldRef]) -> DataType {
    let bounds = [0, 1].map(|at| types::of_field(&fields[at]));
    [Type::TIMESTAMPTZ, Type::TIMESTAMP].iter().find(|kind| bounds.contains(kind)).map_or_else(timestamp_ltz, types::storage)
}

fn instants(bounds: &ArrayRef, zone: Zone) -> Result<Vec<Option<i64>>> {
    if let Some(texts) = bounds.as_string_view_opt() {
        let parse = |text: &str| match parameters::decode(text.as_bytes(), &Type::TIMESTAMPTZ, false, zone) {
            Some(ScalarValue::TimestampMicrosecond(instant, _)) => Ok(instant),
            _ => Err(Error::new(Code::InvalidCast, format!("'{text:.80}' is not a valid timestamp"))),
        };
        return texts.iter().map(|text| text.map_or(Ok(None), parse)).collect();
    }

    let zone = match bounds.data_type() {
        DataType::Timestamp(_, Some(_)) => Zone::UTC,
        DataType::Timestamp(..) | DataType::Date32 | DataType::Null => zone,
        _ => return Err(Error::new(Code::TypeMismatch, "a series with an interval needs dates or timestamps")),
    };

    Ok(types::cast(bounds, &timestamp())?
        .as_primitive::<TimestampMicrosecondType>()
        .iter()
        .map(|clock| zone.last_instant_us(clock?))
        .collect())
}

fn add(mut instant: i64, step: IntervalMonthDayNano, zone: Zone) -> Option<i64> {
    if step.months != 0 || step.days != 0 {
        let calendar = IntervalMonthDayNano { nanoseconds: 0, ..step };
        instant = zone.last_instant_us(TimestampMicrosecondType::add_month_day_nano(
            zone.clock_us(instant)?,
            calendar,
            "+00:00".parse().ok()?,
        )?)?;
    }

    instant.checked_add(step.nanoseconds / 1000)
}

fn series(input: &Input, zone: Zone) -> Result<ArrayRef> {
    let element = element(&input.fields);
    let steps = types::cast(&input.arrays[2], &types::storage(&Type::INTERVAL))?;
    let zone = if element == timestamp_ltz() { zone } else { Zone::UTC };

    let bounds = instants(&input.arrays[0], zone)?.into_iter().zip(instants(&input.arrays[1], zone)?);
    let mut lists = ListBuilder::new(TimestampMicrosecondBuilder::new());
    let mut bytes = 0;
    for ((first, last), step) in bounds.zip(steps.as_primitive::<IntervalMonthDayNanoType>()) {
        if let (Some(first), Some(last), Some(step)) = (first, last, step) {
            let direction = add(first, step, zone).map(|second| second.cmp(&first)).filter(|direction| direction.is_ne());
            let direction =
                direction.ok_or_else(|| Error::new(Code::InvalidArgument, "the step of a series is zero or out of range"))?;
            for time in
                std::iter::successors(Some(first), |time| add(*time, step, zone)).take_while(|time| time.cmp(&last) != direction)
            {
                bytes += size_of_val(&time);
                check_length(bytes)?;
                lists.values().append_value(time);
            }
        }

        lists.append(true);
    }

    Ok(Arc::new(lists.finish()))
}
