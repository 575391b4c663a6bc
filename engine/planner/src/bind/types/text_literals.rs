//! Reads a string literal as the type that it is cast to or compared with: an array, bytes, or a DECIMAL with all its digits.

use std::ops::ControlFlow;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::{Result, ScalarValue};
use datafusion::functions_nested::expr_fn::make_array;
use datafusion::logical_expr::{Cast, Expr, TryCast, lit};
use sqlparser::ast::{self, CastKind, Value, VisitMut};

use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::functions::{DECIMAL_DIGITS_MAX, exact_decimal};
use crate::parse::expressions::literals::{self, Element};
use crate::parse::walk;
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;

/// Decodes the literals that are cast to BYTEA. Only the syntax tells it from BYTES, whose cast keeps the bytes of the text.
pub(crate) fn decode_bytea(syntax: &mut impl VisitMut, rules: &LogicalRules) -> Result<()> {
    let failure = walk::expressions_mut(syntax, |expr| {
        let Some((text, is_try)) = bytea_literal(expr) else { return ControlFlow::Continue(()) };
        if text.contains('\\') && rules.uses(PlanRule::TypedLiterals) {
            let value = match literals::bytea(&text) {
                Ok(bytes) => Value::HexStringLiteral(bytes.iter().map(|byte| format!("{byte:02x}")).collect()),
                Err(_) if is_try => Value::Null,
                Err(error) => return ControlFlow::Break(error),
            };
            match expr {
                ast::Expr::Cast { expr: operand, .. } => **operand = ast::Expr::value(value),
                _ => *expr = ast::Expr::value(value),
            }
        }

        ControlFlow::Continue(())
    });
    failure.break_value().map_or(Ok(()), |error| Err(external(error)))
}

/// The text of a literal that is cast to BYTEA, and whether by TRY_CAST.
fn bytea_literal(expr: &ast::Expr) -> Option<(String, bool)> {
    match expr {
        ast::Expr::Cast { kind, expr, data_type: ast::DataType::Bytea, .. } => {
            Some((literals::string(expr)?, matches!(kind, CastKind::TryCast | CastKind::SafeCast)))
        }
        ast::Expr::TypedString(typed) if typed.data_type == ast::DataType::Bytea => {
            Some((typed.value.value.clone().into_string()?, false))
        }
        _ => None,
    }
}

fn text_of(expr: &Expr) -> Option<&str> {
    expr.as_literal()?.try_as_str()?
}

/// Replaces a cast of text to an array. Each element gets its own cast, so that the rules for numbers and times apply to it.
pub(crate) fn array(text: &Expr, to: &FieldRef, is_try: bool) -> Result<Expr> {
    let null = || cast(lit(ScalarValue::Null), to, false);
    match (text, text_of(text)) {
        (Expr::Cast(inner), _) if inner.field.data_type().is_string() => array(&inner.expr, to, is_try),
        (Expr::Literal(value, _), _) if value.is_null() => Ok(null()),
        (_, Some(text)) => literals::array(text)
            .and_then(|all| element(Element::Array(all), to, is_try).ok_or_else(|| literals::invalid_array(text)))
            .or_else(|error| if is_try { Ok(null()) } else { Err(external(error)) }),
        _ if matches!(to.data_type(), DataType::List(item) if !item.data_type().is_nested()) => {
            Ok(cast(super::text_to_array::elements(text.clone(), is_try), to, is_try))
        }
        _ => Err(external(
            Diagnostic::new(Code::TypeMismatch, "text can be cast to an array of arrays or rows only if it is a literal")
                .hint("split it with string_to_array(text, ','), or write ARRAY[text] for an array of one element"),
        )),
    }
}

/// `None` if it doesn't have the form of the type.
fn element(written: Element, to: &FieldRef, is_try: bool) -> Option<Expr> {
    let value = match (written, to.data_type()) {
        (Element::Value(None), _) => lit(ScalarValue::Null),
        (Element::Value(Some(text)), DataType::Binary) => lit(literals::bytea(&text).ok()?),
        (Element::Value(Some(text)), plain) if !plain.is_nested() => lit(text),
        (Element::Array(all), DataType::List(item)) => {
            make_array(all.into_iter().map(|one| element(one, item, is_try)).collect::<Option<_>>()?)
        }
        _ => return None,
    };
    Some(cast(value, to, is_try))
}

fn cast(value: Expr, to: &FieldRef, is_try: bool) -> Expr {
    let expr = Box::new(value);
    let field = to.clone();
    if is_try { Expr::TryCast(TryCast { expr, field }) } else { Expr::Cast(Cast { expr, field }) }
}

/// Types the string literals among `values`, which meet values of the types `kinds`, unless a plain cast gives the same. Returns
/// whether it did.
pub(in crate::bind) fn adapt(values: &mut [Expr], kinds: &[&DataType], rules: &LogicalRules) -> Result<bool> {
    let mut texts = values.iter().filter_map(text_of);
    let read: fn(&str) -> Result<Expr, Diagnostic> = match kinds.iter().find(|kind| kind.is_binary() || kind.is_decimal()) {
        Some(DataType::Decimal128(precision, scale)) if texts.any(|text| exceeds(text, *precision, *scale)) => decimal,
        Some(kind) if kind.is_binary() && texts.any(|text| text.contains('\\')) => |text| literals::bytea(text).map(lit),
        _ => return Ok(false),
    };

    if !rules.uses(PlanRule::TypedLiterals) {
        return Ok(false);
    }

    for value in values {
        if let Some(text) = text_of(value) {
            *value = read(text).map_err(external)?;
        }
    }

    Ok(true)
}

/// Whether `text` is a number with more digits than the DECIMAL has, before or after the point.
fn exceeds(text: &str, precision: u8, scale: i8) -> bool {
    match exact_decimal(text) {
        Some((_, digits, fraction)) => fraction > scale || digits as i8 - fraction > (precision as i8).saturating_sub(scale),
        None => text.trim().parse().is_ok_and(f64::is_finite),
    }
}

fn decimal(text: &str) -> Result<Expr, Diagnostic> {
    let (digits, precision, scale) = exact_decimal(text).ok_or_else(|| {
        Diagnostic::new(Code::InvalidCast, format!("cannot parse '{text:.80}' as DECIMAL"))
            .hint(format!("write a number of at most {DECIMAL_DIGITS_MAX} digits"))
    })?;
    Ok(lit(ScalarValue::Decimal128(Some(digits), precision, scale)))
}
