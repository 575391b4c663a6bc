//! Numeric literals that the planner can't parse: those that only a DOUBLE holds, such as 1e-300, and 0x1f.

use std::ops::ControlFlow;

use arrow::datatypes::{Decimal128Type, DecimalType as _};
use sqlparser::ast::{CastKind, DataType, ExactNumberInfo, Expr, Query, Value, ValueWithSpan};

use crate::error::{Code, Diagnostic, Result};
use crate::parse::ast::{ColumnKind, Statement, StatementKind};
use crate::parse::tokens::span_of;
use crate::parse::walk;

/// The maximum number of digits, including trailing zeros, that the planner parses.
const DIGITS_MAX: i64 = 76;
const ZEROS_MAX: i64 = 127;

/// Turns a literal with too many digits into a DOUBLE, and 0x1f into a BIGINT. Leaves others unchanged.
pub(crate) fn rewrite(expr: &mut Expr) -> Result<()> {
    let Expr::Value(value) = expr else { return Ok(()) };
    if let Value::HexStringLiteral(digits) = &value.value {
        // The binary literal X'1f' parses to the same node, but is one character longer.
        let is_number = span_of(value.span).is_some_and(|span| span.end - span.start == digits.len() + 2);
        if is_number && let Ok(number) = u64::from_str_radix(&digits.replace('_', ""), 16) {
            value.value = Value::Number(number.to_string(), false);
        }
        return Ok(());
    }

    let Value::Number(written, _) = &value.value else { return Ok(()) };
    let text = written.replace('_', "");
    if !is_long(&text) {
        return Ok(());
    }

    // Underflow gives 0.
    if !text.parse::<f64>().is_ok_and(f64::is_finite) {
        return Err(Diagnostic::new(Code::InvalidArgument, format!("{written} is out of range for DOUBLE"))
            .at(span_of(value.span))
            .hint("the largest DOUBLE is 1.7976931348623157e308"));
    }

    *expr = double(text, value);
    Ok(())
}

/// `CAST('text' AS DOUBLE)` in the place of `value`.
fn double(text: String, value: &ValueWithSpan) -> Expr {
    Expr::Cast {
        kind: CastKind::Cast,
        expr: Box::new(Expr::Value(Value::SingleQuotedString(text).with_span(value.span))),
        data_type: DataType::Double(ExactNumberInfo::None),
        array: false,
        format: None,
    }
}

/// Expands exponents in a statement's literals: 1.5e3 becomes 1500 with a decimal point. Otherwise the planner would give it an
/// unusable DECIMAL type. Literals of more than 38 digits become DOUBLE.
pub(crate) fn write_out_numbers(statement: &mut Statement) {
    match &mut statement.kind {
        StatementKind::CreateTable(table) | StatementKind::CreateTableLike(table, _) => {
            for column in &mut table.columns {
                if let ColumnKind::Computed(expr) = &mut column.kind {
                    let _all = walk::expressions_mut(expr, written_out);
                }
            }
            if let Some(watermark) = &mut table.watermark {
                let _all = walk::expressions_mut(&mut watermark.expr, written_out);
            }
        }
        StatementKind::CreateSink(sink) => write_out_numbers_of(&mut sink.query.query),
        StatementKind::DefineFunction(function) => {
            if let Some(body) = &mut function.body {
                let _all = walk::expressions_mut(&mut body.value, written_out);
            }
        }
        StatementKind::CreateView(view) | StatementKind::CreateTableAs(view) => write_out_numbers_of(&mut view.query.query),
        StatementKind::Insert(insert) => write_out_numbers_of(&mut insert.query.query),
        StatementKind::StatementSet(inserts) => {
            for insert in inserts.iter_mut() {
                write_out_numbers_of(&mut insert.query.query);
            }
        }
        StatementKind::Query(query) => write_out_numbers_of(&mut query.query),
        StatementKind::Explain(explain) => write_out_numbers(&mut explain.statement),
        _ => {}
    }
}

/// Like `write_out_numbers`, for one query.
pub fn write_out_numbers_of(query: &mut Query) {
    let _all = walk::expressions_mut(query, written_out);
}

fn written_out(expr: &mut Expr) -> ControlFlow<()> {
    if let Expr::Value(value) = expr
        && let Value::Number(written, _) = &value.value
        && (written.contains(['e', 'E']) || written.len() > 38)
    {
        let text = written.replace('_', "");
        match crate::functions::exact_decimal(&text) {
            Some((digits, _, 0)) if text.contains(['e', 'E', '.']) => value.value = Value::Number(format!("{digits}."), false),
            Some((_, _, 0)) => {}
            Some((digits, precision, scale)) => {
                value.value = Value::Number(Decimal128Type::format_decimal(digits, precision, scale), false);
            }
            None => *expr = double(text, value),
        }
    }

    ControlFlow::Continue(())
}

fn is_long(text: &str) -> bool {
    let (digits, exponent) = match text.find(['e', 'E']) {
        Some(at) => (&text[..at], text[at + 1..].parse::<i64>().unwrap_or(i64::MAX)),
        None => (text, 0),
    };
    let behind = digits.split_once('.').map_or(0, |(_, behind)| behind.len() as i64);
    let count = digits.bytes().filter(u8::is_ascii_digit).count() as i64;
    let scale = behind.saturating_sub(exponent);
    count.max(scale) > DIGITS_MAX || scale < -ZEROS_MAX
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn planned(text: &str) -> Result<String> {
        let mut expr = Expr::Value(Value::Number(text.to_owned(), false).with_empty_span());
        rewrite(&mut expr).map(|()| expr.to_string())
    }

    #[test]
    fn exponents_are_written_out() {
        for (text, out) in [
            ("1e9", "1000000000."),
            ("1.5E-3", "0.0015"),
            ("1.50e1", "15.0"),
            ("12", "12"),
            ("0.5", "0.5"),
            ("1e50", "CAST('1e50' AS DOUBLE)"),
            ("1e-40", "CAST('1e-40' AS DOUBLE)"),
        ] {
            let mut expr = Expr::Value(Value::Number(text.to_owned(), false).with_empty_span());
            assert!(written_out(&mut expr).is_continue());
            assert_eq!(expr.to_string(), out);
        }
    }

    #[test]
    fn only_what_no_decimal_holds_becomes_a_double() {
        for text in ["1", "0.5", ".5", "5.", "1e9", "1.5E-3", "1e-70", "1e127", "1_000"] {
            assert_eq!(planned(text).unwrap(), text);
        }

        assert_eq!(planned("1e-300").unwrap(), "CAST('1e-300' AS DOUBLE)");
        assert_eq!(planned("1e-400").unwrap(), "CAST('1e-400' AS DOUBLE)");
        assert_eq!(planned(&"9".repeat(80)).unwrap(), format!("CAST('{}' AS DOUBLE)", "9".repeat(80)));

        for text in ["1e309", "1e400", "1e99999999999999999999"] {
            assert_eq!(planned(text).unwrap_err().code, Code::InvalidArgument, "{text}");
        }
    }
}
