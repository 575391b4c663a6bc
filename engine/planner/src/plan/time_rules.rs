//! The rules for time zones and time precision, applied to plans once their types are known.
//!
//! A TIMESTAMP is a local time, a TIMESTAMP_LTZ an instant. Anything that reads the fields of an instant (`HOUR`, `EXTRACT`,
//! `DATE_FORMAT`, casts to STRING, DATE, TIME and TIMESTAMP, and back) does so in the session's zone, `table.local-time-zone`:
//! the argument becomes `x AT TIME ZONE 'zone'`. An operation that returns an instant (`date_trunc`, `FLOOR … TO`, an instant
//! plus an INTERVAL of days or months) must disambiguate repeated local times, so it takes the zone as its last argument. In UTC
//! nothing is inserted.
//!
//! Times carry their declared precision (`sql::types::time_digits`): casts to a lower precision truncate, and
//! `CAST(time AS STRING)` prints that many digits. Expressions propagate precision as in Flink. A time of unknown precision is
//! printed in its shortest form.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef, IntervalUnit, TimeUnit};
use datafusion::common::config::ConfigOptions;
use datafusion::common::metadata::FieldMetadata;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, ExprSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::{Alias, InList, ScalarFunction};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Between, BinaryExpr, Cast, Expr, ExprSchemable, Like, LogicalPlan, Operator, TryCast};
use datafusion::optimizer::AnalyzerRule;

use super::compile::literal;
use super::diagnose::external;
use super::edition::Edition;
use super::kept_names::keep_names;
use crate::error::{Code, Diagnostic};
use crate::functions::{
    AT_TIME_ZONE, DATE_ADD, DATE_SUBTRACT, INTERVAL_LENGTH, INTERVAL_TEXT, JUSTIFY_INTERVAL, SIMILAR_TO, WRITTEN_TIME,
    as_written, builtin, cuts_times, is_unit_of_time, list_text, pattern_says_zone, read_instant, time_cut, time_text,
    with_seconds, written_time,
};
use crate::sql::types::{PRECISION_METADATA, TIME_DIGITS_MAX, UTC, time_digits, timestamp, timestamp_ltz};
use crate::time::Zone;

/// Functions that read the fields of a time and return another type.
const FIELD_EXTRACTORS: &[&str] = &[
    "year",
    "quarter",
    "month",
    "week",
    "dayofyear",
    "dayofmonth",
    "dayofweek",
    "hour",
    "minute",
    "second",
    "date_format",
    "to_char",
    "date_part",
    "timestampdiff",
];
/// Functions from instant to instant that take a zone as their last argument, with the index of the instant.
const MOVE_ON_CLOCK: &[(&str, usize)] =
    &[("date_trunc", 1), ("floor_time", 1), ("ceil_time", 1), ("date_bin", 1), (DATE_ADD, 0), (DATE_SUBTRACT, 0)];
/// Functions that parse or format a time and take the zone as their last argument, after a pattern.
const TAKE_ZONE: &[&str] = &["from_unixtime", "unix_timestamp", "to_timestamp_ltz"];
/// Functions whose value is one of their arguments.
const CHOOSE: &[&str] = &["coalesce", "nvl", "ifnull", "nvl2", "greatest", "least", "nullif"];
/// Functions whose value is epoch time, which has millisecond precision.
const PRESENT: &[&str] = &["now", "proctime", "localtimestamp", "current_timestamp", "current_row_timestamp"];

/// The rule, for a session in `zone`.
#[derive(Debug, Clone, Copy)]
pub(super) struct TimeRules {
    pub zone: Zone,
}

impl AnalyzerRule for TimeRules {
    fn name(&self) -> &str {
        "time_rules"
    }

    fn analyze(&self, plan: LogicalPlan, config: &ConfigOptions) -> Result<LogicalPlan> {
        let edition = Edition::of(config);
        plan.transform_up_with_subqueries(|plan| self.node(plan, edition)).map(|done| done.data)
    }
}

impl TimeRules {
    fn node(self, plan: LogicalPlan, edition: Edition) -> Result<Transformed<LogicalPlan>> {
        let mut schema = merge_schema(&plan.inputs());
        if let LogicalPlan::TableScan(scan) = &plan {
            schema.merge(&DFSchema::try_from_qualified_schema(scan.table_name.clone(), &scan.source.schema())?);
        }
        let names = NamePreserver::new(&plan);
        let is_projection = matches!(plan, LogicalPlan::Projection(_));
        let mut change = |expr: Expr| {
            let done = match edition {
                Edition::First => expr.transform_up(|expr| self.expr_of_first(expr, &schema))?,
                _ => expr.transform_up(|expr| self.expr(self.texts_as_written(expr, &schema)?, &schema))?,
            };
            if is_projection { done.transform_data(|expr| declare_digits(expr, &schema)) } else { Ok(done) }
        };
        let done = plan.map_expressions(|expr| keep_names(&names, expr, &mut change))?;
        let done = match edition {
            Edition::First => done,
            _ => done.map_data(|plan| group_by_length(plan, &schema))?,
        };
        // The precision of input columns may have become known too.
        done.map_data(LogicalPlan::recompute_schema)
    }

    /// As [`Self::expr`] for state of the first edition: the expressions that produced it, and rows that may be retracted, keep
    /// their types and values.
    fn expr_of_first(self, expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
        match expr {
            Expr::BinaryExpr(_) | Expr::Between(_) | Expr::InList(_) | Expr::SimilarTo(_) | Expr::AggregateFunction(_) => {
                Ok(Transformed::no(expr))
            }
            _ => self.expr(expr, schema)?.transform_data(|expr| type_of_first(expr, schema)),
        }
    }

    fn expr(self, expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
        match expr {
            Expr::Cast(Cast { expr: inner, field }) => self.cast(*inner, field, false, schema),
            Expr::TryCast(TryCast { expr: inner, field }) => self.cast(*inner, field, true, schema),
            Expr::ScalarFunction(call) => self.call(call, schema),
            Expr::BinaryExpr(binary) if COMPARE.contains(&binary.op) => compared_by_length(binary, schema),
            Expr::Between(between) if is_interval(&between.expr.get_type(schema)?) => {
                let side = |side: Box<Expr>| length(*side, schema).map(Box::new);
                let (expr, low, high) = (side(between.expr)?, side(between.low)?, side(between.high)?);
                Ok(Transformed::yes(Expr::Between(Between { expr, negated: between.negated, low, high })))
            }
            Expr::InList(list) if is_interval(&list.expr.get_type(schema)?) => {
                let expr = Box::new(length(*list.expr, schema)?);
                let all = list.list.into_iter().map(|one| length(one, schema)).collect::<Result<_>>()?;
                Ok(Transformed::yes(Expr::InList(InList { expr, list: all, negated: list.negated })))
            }
            Expr::AggregateFunction(mut call) if matches!(call.func.name(), "min" | "max") => {
                call.params.args = justified(call.params.args, schema)?;
                Ok(Transformed::yes(Expr::AggregateFunction(call)))
            }
            Expr::SimilarTo(like) => similar_to(like),
            Expr::BinaryExpr(binary) if !self.zone.is_utc() && matches!(binary.op, Operator::Plus | Operator::Minus) => {
                self.moved(binary, schema)
            }
            other => Ok(Transformed::no(other)),
        }
    }

    fn cast(self, inner: Expr, field: FieldRef, is_try: bool, schema: &DFSchema) -> Result<Transformed<Expr>> {
        let whole = match &inner {
            Expr::Literal(text, _) if matches!(field.data_type(), DataType::Timestamp(..)) => {
                text.try_as_str().flatten().and_then(with_seconds)
            }
            _ => None,
        };
        let inner = whole.map_or(inner, |text| Expr::Literal(ScalarValue::Utf8View(Some(text)), None));
        let from = inner.to_field(schema)?.1;
        let (source, target) = (from.data_type(), field.data_type());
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
    fn texts_as_written(self, expr: Expr, schema: &DFSchema) -> Result<Expr> {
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
        let (text, field) = (Box::new(text), field.clone());
        Ok(match expr {
            Expr::Cast(_) => Expr::Cast(Cast { expr: text, field }),
            _ => Expr::TryCast(TryCast { expr: text, field }),
        })
    }

    fn call(self, call: ScalarFunction, schema: &DFSchema) -> Result<Transformed<Expr>> {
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
        if matches!(name, "greatest" | "least") {
            let args = justified(call.args, schema)?;
            return Ok(Transformed::yes(Expr::ScalarFunction(ScalarFunction::new_udf(call.func, args))));
        }
        if FIELD_EXTRACTORS.contains(&name) {
            return self.localize_arguments(call, schema);
        }
        if self.zone.is_utc() {
            return Ok(Transformed::no(Expr::ScalarFunction(call)));
        }
        let zone = || self.name();
        if let Some((_, at)) = MOVE_ON_CLOCK.iter().find(|(known, _)| *known == name) {
            return self.on_its_clock(call, *at, schema);
        }
        match (name, call.args.as_slice()) {
            ("localtimestamp", []) => Ok(Transformed::yes(self.present()?)),
            ("current_date" | "today", []) => {
                Ok(Transformed::yes(Expr::Cast(Cast::new(Box::new(self.present()?), DataType::Date32))))
            }
            ("current_time" | "localtime", []) => {
                let kind = DataType::Time64(TimeUnit::Microsecond);
                Ok(Transformed::yes(Expr::Cast(Cast::new(Box::new(self.present()?), kind))))
            }
            (_, [value] | [value, _]) if TAKE_ZONE.contains(&name) => {
                let is_read = name == "from_unixtime" || is_text(&value.get_type(schema)?);
                if !is_read {
                    return Ok(Transformed::no(Expr::ScalarFunction(call)));
                }
                if name == "from_unixtime" {
                    refuse_zone_pattern(name, call.args.get(1))?;
                }
                let pattern = |args: &[Expr]| args.get(1).cloned();
                let default = if name == "from_unixtime" { "yyyy-MM-dd HH:mm:ss" } else { "" };
                let pattern =
                    pattern(&call.args).unwrap_or_else(|| Expr::Literal(ScalarValue::Utf8View(Some(default.to_owned())), None));
                let args = vec![value.clone(), pattern, zone()];
                Ok(Transformed::yes(Expr::ScalarFunction(ScalarFunction::new_udf(call.func, args))))
            }
            _ => Ok(Transformed::no(Expr::ScalarFunction(call))),
        }
    }

    /// The zone, as an argument.
    fn name(self) -> Expr {
        Expr::Literal(ScalarValue::Utf8View(Some(self.zone.to_string())), None)
    }

    /// Makes a function of the instant at index `at` use the session zone, unless the call names another.
    fn on_its_clock(self, call: ScalarFunction, at: usize, schema: &DFSchema) -> Result<Transformed<Expr>> {
        let is_instant = match call.args.get(at) {
            Some(time) => zone_of(&time.get_type(schema)?).is_some(),
            None => false,
        };
        let (is_bin, count) = (call.func.name() == "date_bin", call.args.len());
        if !is_instant || count > if is_bin { 3 } else { 2 } {
            return Ok(Transformed::no(Expr::ScalarFunction(call)));
        }
        let mut args = call.args;
        if is_bin && count == 2 {
            args.push(Expr::Literal(ScalarValue::TimestampMicrosecond(Some(0), None), None));
        }
        args.push(self.name());
        Ok(Transformed::yes(Expr::ScalarFunction(ScalarFunction::new_udf(call.func, args))))
    }

    /// Adds an INTERVAL to an instant. Months and days are applied in local time; a time-only interval is added directly.
    fn moved(self, binary: BinaryExpr, schema: &DFSchema) -> Result<Transformed<Expr>> {
        // Typing a long sum is expensive, so check the other side first.
        let short = if matches!(*binary.right, Expr::BinaryExpr(_)) { &binary.left } else { &binary.right };
        if !matches!(short.get_type(schema)?, DataType::Interval(_) | DataType::Timestamp(..)) {
            return Ok(Transformed::no(Expr::BinaryExpr(binary)));
        }
        let kinds = (binary.left.get_type(schema)?, binary.right.get_type(schema)?);
        if let (DataType::Timestamp(..), DataType::Timestamp(..)) = &kinds
            && zone_of(&kinds.0).is_some() != zone_of(&kinds.1).is_some()
        {
            let (left, right) = (self.instant(*binary.left, &kinds.0)?, self.instant(*binary.right, &kinds.1)?);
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
        let args = vec![cast(time, timestamp_ltz(), is_micros), cast(interval, span, has_span), self.name()];
        let function = if binary.op == Operator::Plus { DATE_ADD } else { DATE_SUBTRACT };
        let moved = builtin(function)?.call(args);
        Ok(Transformed::yes(cast(&moved, kind.clone(), is_micros)))
    }

    /// Converts instants to local time for a function that reads a time's fields.
    fn localize_arguments(self, call: ScalarFunction, schema: &DFSchema) -> Result<Transformed<Expr>> {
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
        if matches!(call.func.name(), "date_format" | "to_char") {
            refuse_zone_pattern(call.func.name(), call.args.get(1))?;
        }
        Ok(Transformed::yes(Expr::ScalarFunction(ScalarFunction::new_udf(call.func, args))))
    }

    /// `timestampdiff` in hours and shorter units compares instants if either argument is an instant.
    fn time_between(self, call: ScalarFunction, schema: &DFSchema) -> Result<Transformed<Expr>> {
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
    fn present(self) -> Result<Expr> {
        let now = builtin("now")?.call(Vec::new());
        self.at_zone(now, &self.zone.to_string())
    }

    /// Converts an instant to a local TIMESTAMP, in the type's zone if that isn't UTC and otherwise in the session's.
    fn on_clock(self, time: Expr, kind: &DataType) -> Result<Expr> {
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
    fn instant(self, time: Expr, kind: &DataType) -> Result<Expr> {
        let wanted = if zone_of(kind).is_some() { timestamp_ltz() } else { timestamp() };
        let micros = if *kind == wanted { time } else { Expr::Cast(Cast::new(Box::new(time), wanted)) };
        if zone_of(kind).is_some() { Ok(micros) } else { self.at_zone(micros, &self.zone.to_string()) }
    }

    fn at_zone(self, time: Expr, zone: &str) -> Result<Expr> {
        let zone = Expr::Literal(ScalarValue::Utf8View(Some(zone.to_owned())), None);
        Ok(builtin(AT_TIME_ZONE)?.call(vec![time, zone]))
    }

    /// Casts `value` to `to` under these rules, with the precision that `to` declares.
    pub(super) fn convert(self, value: Expr, to: &FieldRef, schema: &DFSchema) -> Result<Expr> {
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

/// Restores the result type that a call had in the first edition.
fn type_of_first(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::ScalarFunction(call) = &expr else { return Ok(Transformed::no(expr)) };
    let in_nanoseconds = |kind: DataType| match kind {
        DataType::Timestamp(_, zone) => Some(DataType::Timestamp(TimeUnit::Nanosecond, zone)),
        _ => None,
    };
    let wanted = match (call.func.name(), call.args.as_slice()) {
        ("date_bin", _) => in_nanoseconds(expr.get_type(schema)?),
        ("date_trunc", [_, Expr::Cast(cast), ..]) if !matches!(cast.expr.get_type(schema)?, DataType::Timestamp(..)) => {
            in_nanoseconds(expr.get_type(schema)?)
        }
        ("date_part", [part, _]) if literal(part).and_then(|part| part.try_as_str().flatten()).is_some_and(is_second) => {
            let whole = datafusion::functions::math::trunc().call(vec![expr]);
            return Ok(Transformed::yes(Expr::Cast(Cast::new(Box::new(whole), DataType::Int32))));
        }
        _ => None,
    };
    Ok(match wanted {
        Some(wanted) => Transformed::yes(Expr::Cast(Cast::new(Box::new(expr), wanted))),
        None => Transformed::no(expr),
    })
}

/// Whether a time field has gained a fraction since the first edition.
fn is_second(part: &str) -> bool {
    let part = part.to_ascii_lowercase();
    part.starts_with("sec") || part.starts_with("milli") || part.starts_with("ms")
}

/// Comparison operators.
const COMPARE: &[Operator] = &[
    Operator::Eq,
    Operator::NotEq,
    Operator::Lt,
    Operator::LtEq,
    Operator::Gt,
    Operator::GtEq,
    Operator::IsDistinctFrom,
    Operator::IsNotDistinctFrom,
];

fn is_interval(kind: &DataType) -> bool {
    matches!(kind, DataType::Interval(_) | DataType::Duration(_))
}

/// The length of an interval, by which it is compared. Other types are unchanged.
fn length(side: Expr, schema: &DFSchema) -> Result<Expr> {
    if is_interval(&side.get_type(schema)?) { Ok(builtin(INTERVAL_LENGTH)?.call(vec![side])) } else { Ok(side) }
}

/// A day and 24 hours are one group.
fn group_by_length(plan: LogicalPlan, schema: &DFSchema) -> Result<LogicalPlan> {
    let LogicalPlan::Aggregate(mut group) = plan else { return Ok(plan) };
    for key in &mut group.group_expr {
        if matches!(key.get_type(schema)?, DataType::Interval(_)) {
            let (table, name) = key.qualified_name();
            *key = builtin(JUSTIFY_INTERVAL)?.call(vec![key.clone().unalias()]).alias_qualified(table, name);
        }
    }
    Ok(LogicalPlan::Aggregate(group))
}

/// Normalizes intervals so that they compare by length. Other types are unchanged.
fn justified(args: Vec<Expr>, schema: &DFSchema) -> Result<Vec<Expr>> {
    let one = |arg: Expr| match arg.get_type(schema)? {
        DataType::Interval(_) => Ok(builtin(JUSTIFY_INTERVAL)?.call(vec![arg])),
        _ => Ok(arg),
    };
    args.into_iter().map(one).collect()
}

/// Intervals are compared by their lengths: 25 hours are more than a day, though a day comes before hours in the value.
fn compared_by_length(binary: BinaryExpr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    // Both sides have one type by now.
    if !is_interval(&binary.right.get_type(schema)?) {
        return Ok(Transformed::no(Expr::BinaryExpr(binary)));
    }
    let (left, right) = (Box::new(length(*binary.left, schema)?), Box::new(length(*binary.right, schema)?));
    Ok(Transformed::yes(Expr::BinaryExpr(BinaryExpr { left, op: binary.op, right })))
}

/// SIMILAR TO follows the SQL standard; it is not a regex search.
fn similar_to(like: Like) -> Result<Transformed<Expr>> {
    let mut args = vec![*like.expr, *like.pattern];
    if let Some(escape) = like.escape_char {
        args.push(Expr::Literal(ScalarValue::Utf8View(Some(escape.to_string())), None));
    }
    let is_similar = builtin(SIMILAR_TO)?.call(args);
    Ok(Transformed::yes(if like.negated { Expr::Not(Box::new(is_similar)) } else { is_similar }))
}

fn is_text(kind: &DataType) -> bool {
    matches!(kind, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
}

fn zone_of(kind: &DataType) -> Option<&str> {
    match kind {
        DataType::Timestamp(_, Some(zone)) => Some(zone),
        _ => None,
    }
}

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

fn refuse_zone_pattern(function: &str, pattern: Option<&Expr>) -> Result<()> {
    let Some(ScalarValue::Utf8(Some(text)) | ScalarValue::Utf8View(Some(text)) | ScalarValue::LargeUtf8(Some(text))) =
        pattern.and_then(literal)
    else {
        return Ok(());
    };
    if !pattern_says_zone(text) {
        return Ok(());
    }
    let message = format!("{function}: the pattern '{text}' writes a time zone, which can only be UTC");
    Err(external(
        Diagnostic::new(Code::Unsupported, message)
            .hint("leave the zone out of the pattern, or SET 'table.local-time-zone' = 'UTC'"),
    ))
}

/// The time precision of an expression, or `None` if unknown.
pub(super) fn digits(expr: &Expr, schema: &dyn ExprSchema) -> Option<u8> {
    let field = expr.to_field(schema).ok()?.1;
    if !matches!(field.data_type(), DataType::Timestamp(..) | DataType::Time64(_)) {
        return None;
    }
    if let Some(digits) = time_digits(&field) {
        return Some(digits);
    }
    let most = |exprs: &mut dyn Iterator<Item = &Expr>| -> Option<u8> {
        let mut found = None;
        for expr in exprs {
            if !literal(expr).is_some_and(ScalarValue::is_null) {
                found = found.max(Some(digits(expr, schema)?));
            }
        }
        found
    };
    match expr {
        Expr::Alias(alias) => digits(&alias.expr, schema),
        Expr::Cast(cast) if matches!(cast.expr.get_type(schema), Ok(DataType::Date32)) => Some(0),
        Expr::Cast(cast) if matches!(cast.expr.get_type(schema), Ok(DataType::Timestamp(..) | DataType::Time64(_))) => {
            digits(&cast.expr, schema)
        }
        Expr::Case(case) => most(&mut case.when_then_expr.iter().map(|(_, then)| then.as_ref()).chain(case.else_expr.as_deref())),
        Expr::BinaryExpr(binary) if matches!(binary.op, Operator::Plus | Operator::Minus) => {
            let (time, moved) = match binary.left.get_type(schema) {
                Ok(DataType::Timestamp(..) | DataType::Time64(_)) => (&binary.left, &binary.right),
                _ => (&binary.right, &binary.left),
            };
            Some(digits(time, schema)?.max(interval_digits(moved)?))
        }
        Expr::ScalarFunction(call) => {
            let name = call.func.name().to_ascii_lowercase();
            match name.as_str() {
                AT_TIME_ZONE | "to_local_time" => digits(call.args.first()?, schema),
                "date_trunc" | "floor_time" | "ceil_time" => {
                    let time = call.args.iter().find(|arg| matches!(arg.get_type(schema), Ok(DataType::Timestamp(..))))?;
                    digits(time, schema)
                }
                "nullif" => digits(call.args.first()?, schema),
                DATE_ADD | DATE_SUBTRACT => Some(digits(call.args.first()?, schema)?.max(interval_digits(call.args.get(1)?)?)),
                "to_timestamp_ltz" if !is_text(&call.args.first()?.get_type(schema).ok()?) => {
                    match call.args.get(1).map(literal) {
                        None => Some(3),
                        Some(Some(ScalarValue::Int64(Some(6)))) => Some(6),
                        Some(Some(_)) => Some(3),
                        Some(None) => None,
                    }
                }
                "array_element" | "element" => match call.args.first()?.to_field(schema).ok()?.1.data_type() {
                    DataType::List(inner) => time_digits(inner),
                    _ => None,
                },
                name if CHOOSE.contains(&name) => most(&mut call.args.iter()),
                name if PRESENT.contains(&name) => Some(3),
                _ => None,
            }
        }
        _ => None,
    }
}

/// Whether an interval is a literal with neither months nor days.
fn is_time_alone(interval: &Expr) -> bool {
    match literal(interval) {
        Some(ScalarValue::IntervalMonthDayNano(Some(span))) => span.months == 0 && span.days == 0,
        Some(ScalarValue::IntervalDayTime(Some(span))) => span.days == 0,
        _ => false,
    }
}

/// The fractional-second precision of an interval literal.
fn interval_digits(expr: &Expr) -> Option<u8> {
    let nanos = match literal(expr)? {
        ScalarValue::IntervalMonthDayNano(Some(span)) => span.nanoseconds,
        ScalarValue::IntervalDayTime(Some(span)) => i64::from(span.milliseconds) * 1_000_000,
        ScalarValue::IntervalYearMonth(Some(_)) => 0,
        _ => return None,
    };
    (0..=TIME_DIGITS_MAX).find(|digits| nanos % 10i64.pow(9 - u32::from(*digits)) == 0)
}

/// Records a projected expression's time precision in its alias metadata, for parent nodes to see.
fn declare_digits(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    if matches!(expr, Expr::Column(_)) {
        return Ok(Transformed::no(expr));
    }
    let field = expr.to_field(schema)?.1;
    let known = if time_digits(&field).is_some() { None } else { digits(&expr, schema) };
    let Some(known) = known else { return Ok(Transformed::no(expr)) };
    let metadata = [(PRECISION_METADATA.to_owned(), known.to_string())].into_iter().collect::<std::collections::HashMap<_, _>>();
    let (relation, name) = expr.qualified_name();
    let alias = match expr {
        Expr::Alias(alias) => alias,
        other => Alias::new(other, relation, name),
    };
    let mut told = alias.metadata.clone().unwrap_or_default();
    told.extend(FieldMetadata::from(metadata));
    Ok(Transformed::yes(Expr::Alias(alias.with_metadata(Some(told)))))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::plan::{PlanOptions, plan_in};

    #[test]
    fn state_of_the_first_edition_goes_on_with_the_types_that_it_has() {
        let sql = "CREATE TABLE t (d DATE, at TIMESTAMP_LTZ(3)) WITH ('connector' = 'datagen');
            SELECT date_trunc('month', d) AS a, date_bin(INTERVAL '1' DAY, at) AS b, EXTRACT(SECOND FROM at) AS c FROM t;";
        let types = |edition: Edition| {
            let options = PlanOptions { collect_results: true, ..PlanOptions::default() };
            let schema = plan_in(edition, sql, &options).unwrap().results[0].schema.clone();
            schema.fields().iter().map(|field| field.data_type().clone()).collect::<Vec<_>>()
        };
        let nanoseconds = |zone: Option<&str>| DataType::Timestamp(TimeUnit::Nanosecond, zone.map(Into::into));
        assert_eq!(types(Edition::First), [nanoseconds(None), nanoseconds(Some(UTC)), DataType::Int32]);
        assert_eq!(types(Edition::default()), [crate::sql::types::timestamp(), timestamp_ltz(), DataType::Float64]);
    }
}
