//! Applies the session's time zone to functions and arithmetic.

use arrow::datatypes::{DataType, IntervalUnit};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{BinaryExpr, Cast, Expr, ExprSchemable, Operator};
use tiderace_functions::postgres::calls::{JSON_OF, JSON_OF_DOCUMENTS};

use super::intervals::justified;
use super::{TimeRules, is_text, zone_of};
use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::expr::literal;
use crate::functions::{
    AT_TIME_ZONE, DATE_ADD, DATE_SUBTRACT, ZoneUse, builtin, is_unit_of_time, list_text, pattern_says_zone, properties_of,
};
use crate::parse::types::{UTC, timestamp, timestamp_ltz};

fn refuse_zone_pattern(function: &str, pattern: Option<&Expr>) -> Result<()> {
    let Some(ScalarValue::Utf8(Some(text)) | ScalarValue::Utf8View(Some(text)) | ScalarValue::LargeUtf8(Some(text))) =
        pattern.and_then(literal)
    else {
        return Ok(());
    };

    if !pattern_says_zone(text) {
        return Ok(());
    }

    let message = format!("{function}: the pattern '{text}' prints a time zone, which is only supported in UTC");
    Err(external(
        Diagnostic::new(Code::Unsupported, message)
            .hint("remove the zone from the pattern, or SET 'table.local-time-zone' = 'UTC'"),
    ))
}

/// Whether an interval is a literal with neither months nor days.
fn is_time_alone(interval: &Expr) -> bool {
    match literal(interval) {
        Some(ScalarValue::IntervalMonthDayNano(Some(span))) => span.months == 0 && span.days == 0,
        Some(ScalarValue::IntervalDayTime(Some(span))) => span.days == 0,
        _ => false,
    }
}

impl TimeRules {
    pub(crate) fn call(self, call: ScalarFunction, schema: &DFSchema) -> Result<Transformed<Expr>> {
        let name = call.func.name().to_ascii_lowercase();
        let name = name.as_str();
        if name == "to_local_time" && call.args.len() == 1 {
            let kind = call.args[0].get_type(schema)?;
            // `to_local_time` uses the type's zone and doesn't know the session's.
            if zone_of(&kind) == Some(UTC) && !self.zone.is_utc() {
                let [time] = <[Expr; 1]>::try_from(call.args)
                    .map_err(|_| external(Diagnostic::new(Code::Internal, "to_local_time lost its argument")))?;
                return Ok(Transformed::yes(self.on_clock(time, &kind)?));
            }
            return Ok(Transformed::no(Expr::ScalarFunction(call)));
        }

        if name == "array_to_string"
            && let Some(list) = call.args.first()
            && let DataType::List(element) = list.get_type(schema)?
            && matches!(element.data_type(), DataType::Timestamp(..))
        {
            let mut args = call.args;
            args[0] = list_text(args[0].clone(), self.zone);
            return Ok(Transformed::yes(Expr::ScalarFunction(ScalarFunction::new_udf(call.func, args))));
        }

        if matches!(name, JSON_OF | JSON_OF_DOCUMENTS) && call.args.len() == 1 && !self.zone.is_utc() {
            let mut call = call;
            call.args.push(self.zone_argument());
            return Ok(Transformed::yes(Expr::ScalarFunction(call)));
        }

        if matches!(name, "greatest" | "least") {
            let args = justified(call.args, schema)?;
            return Ok(Transformed::yes(Expr::ScalarFunction(ScalarFunction::new_udf(call.func, args))));
        }

        match properties_of(name).zone {
            ZoneUse::Fields | ZoneUse::Formats => self.localize_arguments(call, schema),
            _ if self.zone.is_utc() => Ok(Transformed::no(Expr::ScalarFunction(call))),
            ZoneUse::Moves(at) => self.on_its_clock(call, at, schema),
            ZoneUse::Clock if call.args.is_empty() => Ok(Transformed::yes(match call.func.return_type(&[])? {
                DataType::Timestamp(..) => self.present()?,
                kind => Expr::Cast(Cast::new(Box::new(self.present()?), kind)),
            })),
            ZoneUse::Parses if matches!(call.args.len(), 1 | 2) && is_text(&call.args[0].get_type(schema)?) => {
                Ok(self.with_pattern_and_zone(call, ""))
            }
            ZoneUse::FormatsSeconds if matches!(call.args.len(), 1 | 2) => {
                refuse_zone_pattern(name, call.args.get(1))?;
                Ok(self.with_pattern_and_zone(call, "yyyy-MM-dd HH:mm:ss"))
            }
            ZoneUse::None | ZoneUse::Clock | ZoneUse::Parses | ZoneUse::FormatsSeconds => {
                Ok(Transformed::no(Expr::ScalarFunction(call)))
            }
        }
    }

    /// Appends the zone to a call with a value and perhaps a pattern.
    fn with_pattern_and_zone(self, mut call: ScalarFunction, default_pattern: &str) -> Transformed<Expr> {
        call.args.resize(2, Expr::Literal(ScalarValue::Utf8View(Some(default_pattern.to_owned())), None));
        call.args.push(self.zone_argument());
        Transformed::yes(Expr::ScalarFunction(call))
    }

    /// The zone, as an argument.
    pub(crate) fn zone_argument(self) -> Expr {
        Expr::Literal(ScalarValue::Utf8View(Some(self.zone.to_string())), None)
    }

    /// Makes a function of the instant at index `at` use the session zone, unless the call names another.
    pub(crate) fn on_its_clock(self, call: ScalarFunction, at: usize, schema: &DFSchema) -> Result<Transformed<Expr>> {
        let is_instant = match call.args.get(at) {
            Some(time) => zone_of(&time.get_type(schema)?).is_some(),
            None => false,
        };
        let is_bin = call.func.name() == "date_bin";
        let count = call.args.len();
        if !is_instant || count > if is_bin { 3 } else { 2 } {
            return Ok(Transformed::no(Expr::ScalarFunction(call)));
        }

        let mut args = call.args;
        if is_bin && count == 2 {
            args.push(Expr::Literal(ScalarValue::TimestampMicrosecond(Some(0), None), None));
        }
        args.push(self.zone_argument());
        Ok(Transformed::yes(Expr::ScalarFunction(ScalarFunction::new_udf(call.func, args))))
    }

    /// Adds an INTERVAL to an instant. Months and days are applied in local time; a time-only interval is added directly.
    pub(crate) fn moved(self, binary: BinaryExpr, schema: &DFSchema) -> Result<Transformed<Expr>> {
        // Typing a long sum is expensive, so check the other side first.
        let short = if matches!(*binary.right, Expr::BinaryExpr(_)) { &binary.left } else { &binary.right };
        if !matches!(short.get_type(schema)?, DataType::Interval(_) | DataType::Timestamp(..)) {
            return Ok(Transformed::no(Expr::BinaryExpr(binary)));
        }

        let kinds = (binary.left.get_type(schema)?, binary.right.get_type(schema)?);
        if let (DataType::Timestamp(..), DataType::Timestamp(..)) = &kinds
            && zone_of(&kinds.0).is_some() != zone_of(&kinds.1).is_some()
        {
            let left = self.instant(*binary.left, &kinds.0)?;
            let right = self.instant(*binary.right, &kinds.1)?;
            return Ok(Transformed::yes(Expr::BinaryExpr(BinaryExpr {
                left: Box::new(left),
                op: binary.op,
                right: Box::new(right),
            })));
        }

        let (time, kind, interval) = match &kinds {
            (kind @ DataType::Timestamp(_, Some(_)), DataType::Interval(_)) => (&binary.left, kind, &binary.right),
            (DataType::Interval(_), kind @ DataType::Timestamp(_, Some(_))) if binary.op == Operator::Plus => {
                (&binary.right, kind, &binary.left)
            }
            _ => return Ok(Transformed::no(Expr::BinaryExpr(binary))),
        };

        if zone_of(kind) != Some(UTC) || is_time_alone(interval) {
            return Ok(Transformed::no(Expr::BinaryExpr(binary)));
        }

        let cast = |expr: &Expr, to: DataType, is_so: bool| {
            if is_so { expr.clone() } else { Expr::Cast(Cast::new(Box::new(expr.clone()), to)) }
        };

        let span = DataType::Interval(IntervalUnit::MonthDayNano);
        let is_micros = *kind == timestamp_ltz();
        let has_span = interval.get_type(schema)? == span;
        let args = vec![cast(time, timestamp_ltz(), is_micros), cast(interval, span, has_span), self.zone_argument()];
        let function = if binary.op == Operator::Plus { DATE_ADD } else { DATE_SUBTRACT };
        let moved = builtin(function)?.call(args);
        Ok(Transformed::yes(cast(&moved, kind.clone(), is_micros)))
    }

    /// Converts instants to local time for a function that reads a time's fields.
    pub(crate) fn localize_arguments(self, call: ScalarFunction, schema: &DFSchema) -> Result<Transformed<Expr>> {
        let unit = call.args.first().and_then(literal).and_then(|unit| unit.try_as_str().flatten());
        // Seconds since 1970 are the same in every zone.
        if call.func.name() == "date_part" && unit.is_some_and(|unit| unit.eq_ignore_ascii_case("epoch")) {
            return Ok(Transformed::no(Expr::ScalarFunction(call)));
        }
        if call.func.name() == "timestampdiff" && unit.is_some_and(is_unit_of_time) {
            return self.time_between(call, schema);
        }

        let mut is_changed = false;
        let mut args = Vec::with_capacity(call.args.len());
        for arg in &call.args {
            let kind = arg.get_type(schema)?;
            let is_moved = match zone_of(&kind) {
                Some(zone) => !self.zone.is_utc() || zone != UTC,
                None => false,
            };
            args.push(if is_moved { self.on_clock(arg.clone(), &kind)? } else { arg.clone() });
            is_changed |= is_moved;
        }

        if !is_changed {
            return Ok(Transformed::no(Expr::ScalarFunction(call)));
        }

        if properties_of(call.func.name()).zone == ZoneUse::Formats {
            refuse_zone_pattern(call.func.name(), call.args.get(1))?;
        }

        Ok(Transformed::yes(Expr::ScalarFunction(ScalarFunction::new_udf(call.func, args))))
    }

    /// `timestampdiff` in hours and shorter units compares instants if either argument is an instant.
    pub(crate) fn time_between(self, call: ScalarFunction, schema: &DFSchema) -> Result<Transformed<Expr>> {
        let kinds = call.args.iter().skip(1).map(|time| time.get_type(schema)).collect::<Result<Vec<_>>>()?;
        let instants = kinds.iter().filter(|kind| zone_of(kind).is_some()).count();
        if self.zone.is_utc() || instants != 1 {
            return Ok(Transformed::no(Expr::ScalarFunction(call)));
        }

        let mut args = call.args;
        for (arg, kind) in args.iter_mut().skip(1).zip(&kinds) {
            if zone_of(kind).is_none() {
                *arg = self.at_zone(arg.clone(), &self.zone.to_string())?;
            }
        }

        Ok(Transformed::yes(Expr::ScalarFunction(ScalarFunction::new_udf(call.func, args))))
    }

    /// The current local time.
    pub(crate) fn present(self) -> Result<Expr> {
        let now = builtin("now")?.call(Vec::new());
        self.at_zone(now, &self.zone.to_string())
    }

    /// Converts an instant to a local TIMESTAMP, in the type's zone if that isn't UTC and otherwise in the session's.
    pub(crate) fn on_clock(self, time: Expr, kind: &DataType) -> Result<Expr> {
        match zone_of(kind) {
            None => Ok(time),
            Some(UTC) if self.zone.is_utc() => Ok(time),
            // DataFusion coerces the arguments of some functions to another unit.
            Some(UTC) if *kind != timestamp_ltz() => {
                let micros = Expr::Cast(Cast::new(Box::new(time), timestamp_ltz()));
                self.at_zone(micros, &self.zone.to_string())
            }
            Some(UTC) => self.at_zone(time, &self.zone.to_string()),
            Some(own) => {
                let instant = Expr::Cast(Cast::new(Box::new(time), timestamp_ltz()));
                self.at_zone(instant, own)
            }
        }
    }

    /// A TIMESTAMP combined with a TIMESTAMP_LTZ is interpreted in the session zone.
    pub(crate) fn instant(self, time: Expr, kind: &DataType) -> Result<Expr> {
        let wanted = if zone_of(kind).is_some() { timestamp_ltz() } else { timestamp() };
        let micros = if *kind == wanted { time } else { Expr::Cast(Cast::new(Box::new(time), wanted)) };
        if zone_of(kind).is_some() { Ok(micros) } else { self.at_zone(micros, &self.zone.to_string()) }
    }

    pub(crate) fn at_zone(self, time: Expr, zone: &str) -> Result<Expr> {
        let zone = Expr::Literal(ScalarValue::Utf8View(Some(zone.to_owned())), None);
        Ok(builtin(AT_TIME_ZONE)?.call(vec![time, zone]))
    }
}
