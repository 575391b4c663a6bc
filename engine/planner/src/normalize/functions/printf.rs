//! `printf` with a constant format, as a concatenation.

use crate::error::{Code, Diagnostic, Result};
use crate::infer::literal;

/// The maximum number of values in a call. Each deepens the expression.
const VALUES_MAX: usize = 32;

/// The SQL for `format`, whose values are `$2`, `$3`, ….
pub(crate) fn template(format: &str, values: usize) -> Result<String> {
    let wrong = |what: String| Diagnostic::new(Code::InvalidArgument, format!("printf: {what}"));
    if values > VALUES_MAX {
        return Err(wrong(format!("more than {VALUES_MAX} values")));
    }

    let mut parts = Vec::new();
    let mut text = String::new();
    let mut rest = format;
    while let Some((before, after)) = rest.split_once('%') {
        text += before;
        if let Some(after) = after.strip_prefix('%') {
            text.push('%');
            rest = after;
            continue;
        }

        let (field, after) = after.split_at(after.find(|c: char| c.is_ascii_alphabetic()).map_or(after.len(), |at| at + 1));
        let value = conversion(field, parts.len() + 2).ok_or_else(|| {
            wrong(format!("format specifier %{field} is not supported")).hint("use %s, %d or %f, as in %-10s, %05d and %8.2f")
        })?;
        parts.push(format!("{} || {value} || ", literal(&std::mem::take(&mut text))));
        rest = after;
    }

    if parts.len() != values {
        return Err(wrong(format!("the format has {} specifiers for {values} values", parts.len())));
    }

    Ok(format!("({}{})", parts.concat(), literal(&(text + rest))))
}

/// The SQL for a field such as `8.2f`, applied to the argument `at`.
fn conversion(field: &str, at: usize) -> Option<String> {
    let (sizes, kind) = field.split_at_checked(field.len().checked_sub(1)?)?;
    let (width, decimals) = sizes.split_once('.').map_or((sizes, None), |(width, decimals)| (width, Some(decimals)));
    let value = match (kind, decimals) {
        ("s", None) => format!("CAST(${at} AS STRING)"),
        ("d" | "i", None) => format!("CAST(CAST(${at} AS BIGINT) AS STRING)"),
        ("f", _) => format!("fixed_point(CAST(${at} AS DOUBLE), {})", decimals.unwrap_or("6").parse::<u8>().ok()?),
        _ => return None,
    };

    let Some(flag) = width.chars().next() else { return Some(value) };
    let missing = format!("{} - char_length({value})", width.trim_start_matches('-').parse::<u8>().ok()?);
    Some(match flag {
        '+' => return None,
        '-' => format!("({value} || repeat(' ', {missing}))"),
        '0' if kind != "s" => {
            format!("(CASE WHEN {value} LIKE '-%' THEN '-' ELSE '' END || repeat('0', {missing}) || replace({value}, '-', ''))")
        }
        _ => format!("(repeat(' ', {missing}) || {value})"),
    })
}
