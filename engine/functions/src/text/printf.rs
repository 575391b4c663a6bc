//! Formats values as Java's `Formatter` does.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, StringViewBuilder};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float32Type, Float64Type, Int64Type};
use datafusion::common::Result;

use super::search::split_after;
use crate::call::{Call, Function, INTERNAL, error_with_hint, is_text};
use crate::error::Code;
use crate::number::digits::Digits;
use crate::properties::Properties;
use crate::rows::{INTEGER, TEXT, append, takes};

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "format_string",
        aliases: &[],
        family: "text",
        signature: "format_string(format, value, …)",
        doc: "Formats values as Java and Flink's PRINTF do, with %s, %d, %f, %e, %g, %x, %o, %c and %b. A NULL value is \
             printed as null. NULL if the format is invalid or doesn't fit the values.",
        properties: Properties::PLAIN,
        types: format_and_values,
        eval: format_string,
    },
    Function {
        name: "fixed_point",
        aliases: &[],
        family: INTERNAL,
        signature: "fixed_point(number, decimals)",
        doc: "C's %f.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[DataType::Float64, INTEGER], 0, TEXT),
        eval: fixed_point,
    },
];

fn format_and_values(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    let coerced = |kind: &DataType| if kind.is_numeric() || *kind == DataType::Boolean { kind.clone() } else { TEXT };
    is_text(types.first()?).then(|| (types.iter().map(coerced).collect(), TEXT))
}

fn fixed_point(call: &Call<'_>) -> Result<ArrayRef> {
    let numbers = call.column(0)?;
    let numbers = numbers.as_primitive::<Float64Type>();
    call.map_to_text(&mut |row, out| {
        Ok(append(out, format_args!("{:.*}", row.integer(1).clamp(0, 255) as usize, numbers.value(row.index))))
    })
}

/// An argument. Integers are widened, and decimals are kept as text.
struct Column {
    kind: DataType,
    values: ArrayRef,
}

/// `%[index$][flags][width][.precision]conversion`.
struct Field<'f> {
    index: Option<usize>,
    flags: &'f str,
    width: usize,
    precision: Option<usize>,
    conversion: char,
}

struct Format<'f> {
    /// Each with the text before it.
    fields: Vec<(&'f str, Field<'f>)>,
    /// The text after the last field.
    end: &'f str,
}

fn parse(mut rest: &str) -> Option<Format<'_>> {
    let number = |text: &str| text.parse::<u32>().ok().map(|number| number as usize);
    let mut fields = Vec::new();
    let mut next = 0..;
    let mut previous = None;
    while let Some((before, after)) = rest.split_once('%') {
        let (head, tail) = after.split_at(after.find(|ch: char| ch.is_ascii_alphabetic() || ch == '%')?);
        let (position, head) = head.split_once('$').map_or((None, head), |(position, head)| (Some(position), head));
        let (head, precision) = match head.split_once('.') {
            Some((head, precision)) => (head, Some(number(precision)?)),
            None => (head, None),
        };
        let (flags, width) = head.split_at(head.find(|ch| !"-#+ 0,(<".contains(ch)).unwrap_or(head.len()));
        let width = if width.is_empty() && !flags.contains(['-', '0']) { 0 } else { number(width)? };
        let conversion = tail.chars().next()?;
        let index = match position {
            _ if matches!(conversion, '%' | 'n') => None,
            _ if flags.contains('<') => Some(previous?),
            Some(position) => Some(number(position)?.checked_sub(1)?),
            None => next.next(),
        };

        previous = index.or(previous);
        fields.push((before, Field { index, flags, width, precision, conversion }));
        rest = &tail[1..];
    }

    Some(Format { fields, end: rest })
}

fn format_string(call: &Call<'_>) -> Result<ArrayRef> {
    let column = |at| -> Result<Column> {
        let kind = call.data_type(at);
        let stored = match &kind {
            DataType::Float32 | DataType::Float64 => kind.clone(),
            kind if kind.is_integer() => INTEGER,
            _ => TEXT,
        };
        Ok(Column { values: cast(&call.column(at)?, &stored)?, kind })
    };

    let mut printer = Printer { columns: (1..call.arity()).map(column).collect::<Result<_>>()?, ..Printer::default() };
    let formats = call.text(0)?;

    let mut current = (None, None);
    let mut out = StringViewBuilder::with_capacity(call.rows);
    let mut line = String::new();
    for row in 0..call.rows {
        let text = formats.get(row);
        if current.0 != text {
            current = (text, text.and_then(parse));
        }
        line.clear();
        let is_valid = current.1.as_ref().map_or(Ok(false), |format| printer.print(call, format, row, &mut line))?;
        call.count_result(line.len())?;
        out.append_option(is_valid.then_some(line.as_str()));
    }

    Ok(Arc::new(out.finish()))
}

#[derive(Default)]
struct Printer {
    columns: Vec<Column>,
    /// The current field, without padding or sign.
    body: String,
    digits: Digits,
}

/// What a field's body is.
enum Body {
    Text,
    Number { is_negative: bool },
    Prefixed(&'static str),
}

impl Printer {
    fn print(&mut self, call: &Call<'_>, format: &Format<'_>, row: usize, out: &mut String) -> Result<bool> {
        for (before, field) in &format.fields {
            if "tTaAhH".contains(field.conversion) {
                let message = format!("printf: %{} is not supported", field.conversion);
                return Err(error_with_hint(Code::InvalidArgument, message, "use %s, and date_format for times"));
            }
            call.check_size(out.len() + field.width.max(field.precision.unwrap_or(0)))?;
            out.push_str(before);
            self.body.clear();
            let Some(kind) = self.convert(field, row) else { return Ok(false) };
            pad(field, &kind, &mut self.body, out);
        }

        out.push_str(format.end);
        Ok(true)
    }

    /// Writes the body. `None` if the field doesn't fit its value.
    fn convert(&mut self, field: &Field<'_>, row: usize) -> Option<Body> {
        let Self { columns, body, digits } = self;
        let Some(index) = field.index else {
            body.push(if field.conversion == 'n' { '\n' } else { '%' });
            return Some(Body::Text);
        };

        let Column { kind, values } = columns.get(index).filter(|_| "sSbBcCdoxXeEfgG".contains(field.conversion))?;
        match field.conversion.to_ascii_lowercase() {
            'b' if *kind != DataType::Boolean || values.is_null(row) => {
                _ = append(body, format_args!("{}", values.is_valid(row)))
            }
            _ if values.is_null(row) => body.push_str("null"),
            _ if kind.is_integer() => {
                return integer(field, values.as_primitive::<Int64Type>().value(row), kind.primitive_width()?, body);
            }
            's' | 'b' if !kind.is_floating() => body.push_str(values.as_string_view().value(row)),
            conversion if kind.is_numeric() => {
                match kind {
                    DataType::Float32 => digits.set(&values.as_primitive::<Float32Type>().value(row)),
                    DataType::Float64 => digits.set(&values.as_primitive::<Float64Type>().value(row)),
                    _ => digits.set(&values.as_string_view().value(row)),
                }
                digits.write(conversion, field.precision.unwrap_or(6), body)?;
                return Some(Body::Number { is_negative: digits.is_negative });
            }
            _ => return None,
        }

        Some(Body::Text)
    }
}

fn integer(field: &Field<'_>, number: i64, bytes: usize, body: &mut String) -> Option<Body> {
    let bits = number.cast_unsigned() & (u64::MAX >> (64 - 8 * bytes));
    let prefixed = |prefix| Body::Prefixed(if field.flags.contains('#') { prefix } else { "" });
    match field.conversion {
        's' | 'S' => append(body, format_args!("{number}")).then_some(Body::Text),
        _ if field.precision.is_some() => None,
        'd' => append(body, format_args!("{}", number.unsigned_abs())).then_some(Body::Number { is_negative: number < 0 }),
        'x' => append(body, format_args!("{bits:x}")).then(|| prefixed("0x")),
        'X' => append(body, format_args!("{bits:X}")).then(|| prefixed("0X")),
        'o' => append(body, format_args!("{bits:o}")).then(|| prefixed("0")),
        'c' | 'C' => append(body, format_args!("{}", char::from_u32(number.try_into().ok()?)?)).then_some(Body::Text),
        _ => None,
    }
}

/// Appends a body with the field's flags and width.
fn pad(field: &Field<'_>, kind: &Body, body: &mut String, out: &mut String) {
    let has = |flag| field.flags.contains(flag);
    match (kind, field.precision) {
        (Body::Text, Some(precision)) => body.truncate(split_after(body, precision as i64).0.len()),
        (Body::Number { .. }, _) if has(',') => {
            let whole = body.bytes().take_while(u8::is_ascii_digit).count();
            for at in (1..whole).rev().skip(2).step_by(3) {
                body.insert(at, ',');
            }
        }
        _ => {}
    }

    let (prefix, suffix) = match kind {
        Body::Number { is_negative: true } if has('(') => ("(", ")"),
        Body::Number { is_negative: true } => ("-", ""),
        Body::Number { .. } if has('+') => ("+", ""),
        Body::Number { .. } if has(' ') => (" ", ""),
        Body::Prefixed(prefix) => (*prefix, ""),
        _ => ("", ""),
    };

    let missing = field.width.saturating_sub(prefix.len() + body.chars().count() + suffix.len());
    let fill = |applies: bool, with| std::iter::repeat_n(with, if applies { missing } else { 0 });
    let has_zeros = has('0') && !has('-') && !matches!(kind, Body::Text);
    out.extend(fill(!has('-') && !has_zeros, ' ').chain(prefix.chars()).chain(fill(has_zeros, '0')));

    if field.conversion.is_ascii_uppercase() {
        out.extend(body.chars().flat_map(char::to_uppercase));
    } else {
        out.push_str(body);
    }
    out.extend(suffix.chars().chain(fill(has('-'), ' ')));
}
