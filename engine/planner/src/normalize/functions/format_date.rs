//! `FORMAT_DATE('%Y-%m-%d', day)` of BigQuery and Feldera, as a call of `date_format`.

use sqlparser::ast::{CastKind, DataType, Expr, Value, ValueWithSpan};
use sqlparser::tokenizer::Span;

use crate::error::{Code, Diagnostic, Result};
use crate::normalize::clauses::group_window::call;
use crate::parse::tokens::span_of;

pub(crate) fn rewrite(pattern: &Expr, day: &Expr, span: Span) -> Result<Expr> {
    let translated = match pattern {
        Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(text), .. }) => java_pattern(text),
        _ => None,
    };
    let Some(translated) = translated else {
        let message =
            "FORMAT_DATE requires a constant pattern with only %Y, %y, %m, %d, %F, %j, %b, %B, %a, %A, %u, %V, %Q or %%";
        return Err(Diagnostic::new(Code::InvalidArgument, message)
            .at(span_of(span))
            .hint("write date_format(time, 'yyyy-MM-dd HH:mm')"));
    };

    let day =
        Expr::Cast { kind: CastKind::Cast, expr: Box::new(day.clone()), data_type: DataType::Date, array: false, format: None };
    Ok(call("date_format", span, vec![day, Expr::Value(Value::SingleQuotedString(translated).with_span(span))]))
}

fn java_pattern(text: &str) -> Option<String> {
    let mut out = String::new();
    let mut chars = text.chars().peekable();
    while let Some(next) = chars.next() {
        match next {
            '%' if chars.next_if_eq(&'%').is_none() => {
                // Java would read two adjacent fields with the same letter as one.
                let field = java_field(chars.next()?).filter(|field| !out.ends_with(&field[..1]))?;
                out.push_str(field);
            }
            '\'' => out.push_str("''"),
            letter if letter.is_ascii_alphabetic() => {
                out.extend(['\'', letter]);
                out.extend(std::iter::from_fn(|| chars.next_if(char::is_ascii_alphabetic)));
                out.push('\'');
            }
            other => out.push(other),
        }
    }

    Some(out)
}

fn java_field(letter: char) -> Option<&'static str> {
    Some(match letter {
        'Y' => "yyyy",
        'y' => "yy",
        'm' => "MM",
        'd' => "dd",
        'F' => "yyyy-MM-dd",
        'j' => "DDD",
        'b' => "MMM",
        'B' => "MMMM",
        'a' => "EEE",
        'A' => "EEEE",
        'u' => "e",
        'V' => "ww",
        'Q' => "Q",
        _ => return None,
    })
}
