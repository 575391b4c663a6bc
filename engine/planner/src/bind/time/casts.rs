//! Casts from and to times.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef, TimeUnit};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::{Cast, Expr, ExprSchemable, TryCast};

use super::intervals::is_interval;
use super::precision::digits;
use super::{COMPARE, TimeRules, is_text, zone_of};
use crate::functions::{
    INTERVAL_TEXT, WRITTEN_TIME, as_written, builtin, cuts_times, read_instant, time_cut, time_text, with_seconds, written_time,
};
use crate::parse::types::{TIME_DIGITS_MAX, UTC, time_digits, timestamp, timestamp_ltz};
use crate::tree::Walk;

/// A cast's target field, reduced to its type.
fn plain(field: &FieldRef) -> FieldRef {
    Arc::new(Field::new("", field.data_type().clone(), true))
}

fn cut_to(value: Expr, have: Option<u8>, field: &FieldRef) -> Expr {
    match time_digits(field) {
        Some(digits) if digits < TIME_DIGITS_MAX && have.is_none_or(|have| have > digits) => time_cut(value, field),
        _ => value,
    }
}

/// DataFusion compares an instant with text in nanoseconds, but outside UTC we read that text as microseconds. Removes the instant's
/// cast, and returns whether there was one.
pub(super) fn compare_in_microseconds(expr: &mut Expr, schema: &DFSchema) -> Result<bool> {
    let operands: Vec<&mut Expr> = match expr {
        Expr::BinaryExpr(binary) if COMPARE.contains(&binary.op) => vec![&mut binary.left, &mut binary.right],
        Expr::Between(between) => vec![&mut between.expr, &mut between.low, &mut between.high],
        Expr::InList(list) => std::iter::once(&mut *list.expr).chain(&mut list.list).collect(),
        _ => return Ok(false),
    };

    let is_widened = |operand: &Expr| matches!(operand, Expr::Cast(cast) if matches!(cast.field.data_type(), DataType::Timestamp(TimeUnit::Nanosecond, Some(_))));
    let (widened, others): (Vec<_>, Vec<_>) = operands.into_iter().partition(|operand| is_widened(operand));
    let Some(other) = others.first().filter(|_| !widened.is_empty()) else { return Ok(false) };
    if other.get_type(schema)? != timestamp_ltz() {
        return Ok(false);
    }

    for operand in widened {
        if let Expr::Cast(cast) = std::mem::take(operand) {
            let is_same = cast.expr.get_type(schema)? == timestamp_ltz();
            *operand = if is_same { *cast.expr } else { Expr::Cast(Cast::new(cast.expr, timestamp_ltz())) };
        }
    }
    Ok(true)
}

impl TimeRules {
    pub(crate) fn cast(self, inner: Expr, field: FieldRef, is_try: bool, schema: &DFSchema) -> Result<Transformed<Expr>> {
        let whole = match &inner {
            Expr::Literal(text, _) if matches!(field.data_type(), DataType::Timestamp(..)) => {
                text.try_as_str().flatten().and_then(with_seconds)
            }
            _ => None,
        };

        let inner = whole.map_or(inner, |text| Expr::Literal(ScalarValue::Utf8View(Some(text)), None));
        let from = inner.to_field(schema)?.1;
        let source = from.data_type();
        let target = field.data_type();
        let cast = |inner: Expr, field: FieldRef| match is_try {
            true => Expr::TryCast(TryCast { expr: Box::new(inner), field }),
            false => Expr::Cast(Cast { expr: Box::new(inner), field }),
        };
        if matches!(source, DataType::Timestamp(..) | DataType::Time64(_)) && is_text(target) {
            let digits = digits(&inner, schema);
            return Ok(Transformed::yes(time_text(self.on_clock(inner, source)?, digits, target.clone())));
        }

        if is_interval(source) && is_text(target) {
            let text = builtin(INTERVAL_TEXT)?.call(vec![inner]);
            return Ok(Transformed::yes(if *target == DataType::Utf8View { text } else { cast(text, plain(&field)) }));
        }

        if let (text, DataType::Timestamp(_, Some(_)), false) = (source, target, self.zone.is_utc())
            && is_text(text)
        {
            return Ok(Transformed::yes(cut_to(read_instant(inner, self.zone, is_try), None, &field)));
        }

        let is_clock = |kind: &DataType| matches!(kind, DataType::Timestamp(_, None) | DataType::Date32 | DataType::Date64);
        let have = digits(&inner, schema);
        let is_moved = !self.zone.is_utc() || zone_of(source).is_some_and(|zone| zone != UTC);
        let leaves_instant = matches!(source, DataType::Timestamp(_, Some(_)))
            && (is_clock(target) || matches!(target, DataType::Time64(_) | DataType::Time32(_)));
        if is_moved && leaves_instant {
            let on_clock = self.on_clock(inner, source)?;
            let same = *target == timestamp();
            let moved = if same { on_clock } else { cast(on_clock, plain(&field)) };
            return Ok(Transformed::yes(cut_to(moved, have, &field)));
        }

        if is_moved && is_clock(source) && matches!(target, DataType::Timestamp(_, Some(_))) {
            let reading = if matches!(source, DataType::Timestamp(..)) {
                inner
            } else {
                Expr::Cast(Cast::new(Box::new(inner), timestamp()))
            };
            let moved = self.at_zone(reading, &self.zone.to_string())?;
            return Ok(Transformed::yes(cut_to(moved, have, &field)));
        }

        // Truncate to the target's precision. The inner cast then needn't declare it.
        let is_cut = cuts_times(&field) && !(time_digits(&field).is_some() && have <= time_digits(&field) && have.is_some());
        if is_cut && source != &DataType::Null {
            return Ok(Transformed::yes(time_cut(cast(inner, plain(&field)), &field)));
        }

        Ok(Transformed::no(cast(inner, field)))
    }

    /// A string cast to TIMESTAMP or DATE is taken literally, ignoring any zone in it.
    pub(crate) fn texts_as_written(self, expr: Expr, schema: &DFSchema) -> Result<Expr> {
        let (Expr::Cast(Cast { expr: inner, field }) | Expr::TryCast(TryCast { expr: inner, field })) = &expr else {
            return Ok(expr);
        };

        let keeps_zone = match field.data_type() {
            DataType::Timestamp(_, zone) => zone.is_some(),
            DataType::Date32 => false,
            _ => return Ok(expr),
        };
        let is_done = matches!(inner.as_ref(), Expr::ScalarFunction(call) if call.func.name() == WRITTEN_TIME);

        // Outside UTC, instants have their own parser.
        if is_done || keeps_zone && !self.zone.is_utc() || !is_text(&inner.get_type(schema)?) {
            return Ok(expr);
        }

        let text = match inner.as_ref() {
            Expr::Literal(value, _) => match value.try_as_str().flatten().and_then(|text| as_written(text, keeps_zone)) {
                Some(text) => Expr::Literal(ScalarValue::Utf8View(Some(text)), None),
                None => return Ok(expr),
            },
            text => written_time(text.clone(), keeps_zone),
        };

        let text = Box::new(text);
        let field = field.clone();
        Ok(match expr {
            Expr::Cast(_) => Expr::Cast(Cast { expr: text, field }),
            _ => Expr::TryCast(TryCast { expr: text, field }),
        })
    }

    /// Casts `value` to `to` under these rules, with the precision that `to` declares.
    pub(crate) fn convert(self, value: Expr, to: &FieldRef, schema: &DFSchema) -> Result<Expr> {
        let from = value.to_field(schema)?.1;
        if from.data_type() == to.data_type() && !cuts_times(to) {
            return Ok(value);
        }

        let field = Arc::new(Field::new("", to.data_type().clone(), true).with_metadata(to.metadata().clone()));
        if from.data_type() == to.data_type() {
            let have = digits(&value, schema);
            let fits = time_digits(to).is_some_and(|digits| have.is_some_and(|have| have <= digits));
            // ROWs of the same type have the same nested precisions.
            let is_nested = time_digits(to).is_none();
            return Ok(if fits || is_nested { value } else { time_cut(value, &field) });
        }

        let cast = Expr::Cast(Cast { expr: Box::new(value), field });
        cast.transform_up(|expr| self.expr(expr, schema)).map(|done| done.data)
    }
}
