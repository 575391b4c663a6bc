//! Functions and casts that are another way to write an expression: `IF`, `MOD`, `LOCATE`, `TIMESTAMPADD`, `FLOOR(ts TO DAY)`,
//! `ts AT TIME ZONE zone`, `x = ANY(ARRAY[…])`, `MAP['a', 1]`, `CAST(x AS VARCHAR(n))`, `UNIX_TIMESTAMP()`.

use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{
    AccessExpr, BinaryOperator, CaseWhen, CastKind, CeilFloorKind, CharacterLength, DataType, DateTimeField, Expr, Function,
    FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments, Ident, Interval, ObjectNamePart, Value,
};
use sqlparser::tokenizer::Span as TokenSpan;

use super::format_date;
use crate::error::{Code, Diagnostic, Result};
use crate::normalize::clauses::group_window::call;
use crate::parse::expressions::literals;
use crate::parse::names;
use crate::parse::tokens::span_of;

/// Rewrites an alternative spelling to its canonical form. Leaves other expressions unchanged.
pub(crate) fn rewrite(expr: &mut Expr) -> Result<()> {
    match expr {
        Expr::Function(function) => {
            separate(function);
            order_inside(function);
            let Some((name, args)) = plain(function) else { return Ok(()) };
            if let Some(new) = function_as_expr(&name, args)? {
                *expr = new;
            }
        }
        Expr::Floor { expr: inner, field: CeilFloorKind::DateTimeField(field) } if *field != DateTimeField::NoDateTime => {
            *expr = rounded("floor_time", field, inner);
        }
        Expr::Ceil { expr: inner, field: CeilFloorKind::DateTimeField(field) } if *field != DateTimeField::NoDateTime => {
            *expr = rounded("ceil_time", field, inner);
        }
        Expr::AnyOp { left, compare_op: BinaryOperator::Eq, right, .. } => {
            if let Some(new) = among(left, right, false)? {
                *expr = new;
            }
        }
        Expr::AllOp { left, compare_op: BinaryOperator::NotEq, right } => {
            if let Some(new) = among(left, right, true)? {
                *expr = new;
            }
        }
        Expr::AtTimeZone { timestamp, time_zone } => {
            let args = vec![timestamp.as_ref().clone(), time_zone.as_ref().clone()];
            *expr = call(crate::functions::AT_TIME_ZONE, TokenSpan::empty(), args);
        }
        // A time literal takes its precision from its digits.
        Expr::TypedString(literal) => {
            if let (DataType::Timestamp(precision @ None, _), Value::SingleQuotedString(text)) =
                (&mut literal.data_type, &literal.value.value)
            {
                let written = text.rsplit_once('.').map_or(0, |(_, rest)| rest.bytes().take_while(u8::is_ascii_digit).count());
                *precision = Some(written.min(6) as u64);
            }
        }
        // The leading names are one identifier. After it, the planner expects a field name as a string.
        Expr::CompoundFieldAccess { root, access_chain } => {
            let name = |access: &AccessExpr| match access {
                AccessExpr::Dot(Expr::Identifier(name)) => Some(name.clone()),
                _ => None,
            };
            if let Expr::Identifier(first) = root.as_ref() {
                let path: Vec<_> = std::iter::once(first.clone()).chain(access_chain.iter().map_while(name)).collect();
                if path.len() > 1 {
                    access_chain.drain(..path.len() - 1);
                    **root = Expr::CompoundIdentifier(path);
                }
            }

            for access in access_chain {
                if let Some(name) = name(access) {
                    *access = AccessExpr::Dot(text(&name.value, name.span));
                }
            }
        }
        // The standard truncates overlong values, so the declared length matters.
        Expr::Cast { kind: CastKind::Cast | CastKind::DoubleColon | CastKind::TryCast, data_type, .. } => {
            let (DataType::Varchar(length)
            | DataType::CharacterVarying(length)
            | DataType::CharVarying(length)
            | DataType::Char(length)
            | DataType::Character(length)) = data_type
            else {
                return Ok(());
            };

            let Some(CharacterLength::IntegerLength { length: characters, .. }) = *length else { return Ok(()) };
            *length = None;

            // Longer than any text can be.
            if characters < i32::MAX as u64 {
                let number = Expr::Value(Value::Number(characters.to_string(), false).with_empty_span());
                let cast = std::mem::replace(expr, Expr::Value(Value::Null.with_empty_span()));
                *expr = call("left", TokenSpan::empty(), vec![cast, number]);
            }
        }
        _ => {}
    }

    Ok(())
}

/// `value = ANY(ARRAY[…])` and `value = ANY('{…}')` are `value IN (…)`, whose values needn't have one type.
fn among(value: &Expr, array: &Expr, negated: bool) -> Result<Option<Expr>> {
    let literal = |element: Option<String>| Expr::value(element.map_or(Value::Null, Value::SingleQuotedString));
    let list = match (array, literals::string(array)) {
        (Expr::Nested(inner), _) => return among(value, inner, negated),
        (Expr::Array(array), _) if !array.elem.is_empty() => array.elem.clone(),
        (_, Some(text)) => literals::array_values(&text)?.into_iter().map(literal).collect(),
        _ => return Ok(None),
    };

    if list.is_empty() {
        // The value stays, as it may be an aggregate or name an unknown column.
        let constant = if negated { "(($1) IS NULL OR true)" } else { "(($1) IS NULL AND false)" };
        return super::synonyms::filled(constant, &[value], value).map(Some);
    }

    Ok(Some(Expr::InList { expr: Box::new(value.clone()), list, negated }))
}

/// An unquoted name and the arguments of a call without further clauses.
fn plain(function: &Function) -> Option<(Ident, &[FunctionArg])> {
    let [ObjectNamePart::Identifier(name)] = function.name.0.as_slice() else { return None };
    let FunctionArguments::List(list) = &function.args else { return None };
    let is_plain =
        name.quote_style.is_none() && list.clauses.is_empty() && list.duplicate_treatment.is_none() && function.over.is_none();
    is_plain.then(|| (name.clone(), list.args.as_slice()))
}

/// `FLOOR(time TO unit)` as a call.
fn rounded(function: &str, unit: &DateTimeField, time: &Expr) -> Expr {
    let unit = text(&unit.to_string().to_ascii_lowercase(), TokenSpan::empty());
    call(function, TokenSpan::empty(), vec![unit, time.clone()])
}

fn text(value: &str, span: TokenSpan) -> Expr {
    Expr::Value(Value::SingleQuotedString(value.to_owned()).with_span(span))
}

/// LISTAGG's values are separated by commas by default, as in Flink; string_agg has no default.
fn separate(function: &mut Function) {
    let is_listagg =
        matches!(function.name.0.as_slice(), [ObjectNamePart::Identifier(name)] if name.value.eq_ignore_ascii_case("listagg"));
    if let (true, FunctionArguments::List(list)) = (is_listagg, &mut function.args)
        && list.args.len() == 1
    {
        list.args.push(FunctionArg::Unnamed(FunctionArgExpr::Expr(text(",", TokenSpan::empty()))));
    }
}

/// `listagg(x) WITHIN GROUP (ORDER BY y)` is the standard's spelling of `listagg(x ORDER BY y)`.
fn order_inside(function: &mut Function) {
    if !function.within_group.is_empty()
        && ["listagg", "string_agg", "array_agg"].contains(&names::last(&function.name).to_ascii_lowercase().as_str())
        && let FunctionArguments::List(list) = &mut function.args
        && list.clauses.is_empty()
    {
        list.clauses.push(FunctionArgumentClause::OrderBy(std::mem::take(&mut function.within_group)));
    }
}

fn function_as_expr(name: &Ident, args: &[FunctionArg]) -> Result<Option<Expr>> {
    let span = name.span;
    let args: Option<Vec<&Expr>> = args
        .iter()
        .map(|arg| match arg {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
            _ => None,
        })
        .collect();

    let Some(args) = args else { return Ok(None) };
    Ok(match (name.value.to_ascii_uppercase().as_str(), args.as_slice()) {
        ("IF", [condition, then, otherwise]) => Some(Expr::Case {
            case_token: AttachedToken::empty(),
            end_token: AttachedToken::empty(),
            operand: None,
            conditions: vec![CaseWhen { condition: (*condition).clone(), result: (*then).clone() }],
            else_result: Some(Box::new((*otherwise).clone())),
        }),
        ("MOD", [a, b]) => {
            let nested = |expr: &Expr| Box::new(Expr::Nested(Box::new(expr.clone())));
            let modulo = Expr::BinaryOp { left: nested(a), op: BinaryOperator::Modulo, right: nested(b) };
            Some(Expr::Nested(Box::new(modulo)))
        }
        ("MAP_OF", members) => {
            if members.len() % 2 != 0 {
                return Err(Diagnostic::new(Code::InvalidArgument, "MAP[…] has a key without a value")
                    .at(span_of(span))
                    .hint("write MAP[key, value, key, value, …]"));
            }
            let list = |skip: usize| {
                call("make_array", span, members.iter().skip(skip).step_by(2).map(|member| (*member).clone()).collect())
            };
            Some(call("map", span, vec![list(0), list(1)]))
        }
        ("FORMAT_DATE", [pattern, day]) => Some(format_date::rewrite(pattern, day, span)?),
        ("LOCATE", [part, whole]) => Some(call("strpos", span, vec![(*whole).clone(), (*part).clone()])),
        ("UNIX_TIMESTAMP", []) => Some(call("unix_timestamp", span, vec![call("now", span, Vec::new())])),
        ("TIMESTAMPDIFF", [Expr::Identifier(unit), from, to]) => {
            Some(call("timestampdiff", span, vec![text(&unit.value, unit.span), (*from).clone(), (*to).clone()]))
        }
        ("TIMESTAMPADD", [Expr::Identifier(unit), count, time]) => {
            let upper = unit.value.to_ascii_uppercase();
            let singular = upper.strip_suffix('S').unwrap_or(&upper);
            let one = match singular {
                "MICROSECOND" | "MILLISECOND" | "SECOND" | "MINUTE" | "HOUR" | "DAY" | "MONTH" | "YEAR" => {
                    format!("1 {}", singular.to_ascii_lowercase())
                }
                "WEEK" => "7 days".to_owned(),
                "QUARTER" => "3 months".to_owned(),
                _ => {
                    return Err(Diagnostic::new(Code::InvalidArgument, format!("TIMESTAMPADD: unknown unit {}", unit.value))
                        .at(span_of(unit.span))
                        .hint("the units are SECOND, MINUTE, HOUR, DAY, WEEK, MONTH, QUARTER and YEAR"));
                }
            };
            Some(Expr::Nested(Box::new(timestamp_add(count, &one, time)?)))
        }
        _ => None,
    })
}

/// `time + INTERVAL '…'`, or `time + count * INTERVAL '…'` when the count is not a numeric literal.
fn timestamp_add(count: &Expr, one: &str, time: &Expr) -> Result<Expr> {
    let (sign, literal) = match count {
        Expr::UnaryOp { op: sqlparser::ast::UnaryOperator::Minus, expr } => (-1, expr.as_ref()),
        other => (1, other),
    };
    let number = match literal {
        Expr::Value(value) => match &value.value {
            Value::Number(number, _) => number.parse::<i64>().ok(),
            _ => None,
        },
        _ => None,
    };

    let interval = |length: &str| {
        Box::new(Expr::Interval(Interval {
            value: Box::new(text(length, TokenSpan::empty())),
            leading_field: None,
            leading_precision: None,
            last_field: None,
            fractional_seconds_precision: None,
        }))
    };

    let nested = |expr: Expr| Box::new(Expr::Nested(Box::new(expr)));
    let moved = |by: Box<Expr>| Expr::BinaryOp { left: nested(time.clone()), op: BinaryOperator::Plus, right: by };
    let Some(number) = number else {
        let by = Expr::BinaryOp { left: nested(count.clone()), op: BinaryOperator::Multiply, right: interval(one) };
        return Ok(moved(nested(by)));
    };

    let (unit_count, unit) = one.split_once(' ').unwrap_or(("1", one));
    let total = unit_count.parse::<i64>().unwrap_or(1).checked_mul(number * sign);
    let Some(total) = total else {
        return Err(Diagnostic::new(Code::InvalidArgument, format!("TIMESTAMPADD: {number} is out of range")));
    };

    Ok(moved(interval(&format!("{total} {unit}"))))
}
