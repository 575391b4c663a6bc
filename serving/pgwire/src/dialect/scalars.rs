//! `format`, `width_bucket`, `pg_typeof` and UUIDs.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int32Array, StringViewArray};
use arrow::datatypes::{DataType, Float64Type};
use datafusion::logical_expr::Volatility;
use pgwire::api::Type;
use tiderace_base::error::Code;
use tiderace_planner::plan::served::postgres::uuid;
use tiderace_views::CLIENT_TEXT;

use super::function::{Function, Input, check_length};
use crate::catalog::quote_name;
use crate::error::{Error, Result};
use crate::values::{Style, client_text, types};

pub(super) fn function(name: &str, style: Style) -> Option<Function> {
    let (pg_type, counts, body): (_, _, fn(&Input, Style) -> Result<ArrayRef>) = match name {
        CLIENT_TEXT => (Type::TEXT, 1..=1, |input, style| Ok(Arc::new(client_text::texts(&input.arrays[0], style)?))),
        "format" => (Type::TEXT, 1..=100, format_rows),
        "width_bucket" => (Type::INT4, 4..=4, width_buckets),
        "uuid_in" => (Type::UUID, 1..=1, uuids),
        "pg_typeof" => (Type::TEXT, 1..=1, |input, _| {
            Ok(Arc::new(StringViewArray::from(vec![&*types::sql_name(&types::of_field(&input.fields[0]), -1); input.rows])))
        }),
        _ => return None,
    };
    Some(Function::new(types::field(name, &pg_type), Volatility::Immutable, move |input| body(input, style)).taking(counts))
}

pub(super) fn cell(texts: &StringViewArray, row: usize) -> Option<&str> {
    texts.is_valid(row).then(|| texts.value(row))
}

fn format_rows(input: &Input, style: Style) -> Result<ArrayRef> {
    let columns = input.arrays.iter().map(|array| client_text::texts(array, style)).collect::<Result<Vec<_>>>()?;
    input.build(|row, out| {
        Ok(format(&Vec::from_iter(columns.iter().map(|texts| cell(texts, row))))?.map(|text| *out = text).is_some())
    })
}

/// The first argument has `%[position$][-][width]` and `s`, `I` or `L` for the others.
pub(crate) fn format(arguments: &[Option<&str>]) -> Result<Option<String>> {
    let invalid = |reason: &str| Error::new(Code::InvalidArgument, format!("format: {reason}")).hint("use %s, %I, %L and %%");
    let Some(mut rest) = arguments[0] else { return Ok(None) };

    let mut out = String::new();
    let mut position = 0;
    while let Some((before, after)) = rest.split_once('%') {
        let end = after
            .find(|c: char| !c.is_ascii_digit() && !"$-".contains(c))
            .filter(|end| after[*end..].starts_with(['s', 'I', 'L', '%']));
        let (options, kind) = after.split_at(end.ok_or_else(|| invalid("unknown specifier"))?);
        rest = &kind[1..];
        out += before;
        if kind.starts_with('%') {
            out.push('%');
            continue;
        }

        let (given, width) =
            options.split_once('$').map_or((position + 1, options), |(given, width)| (given.parse().unwrap_or(0), width));
        position = given;

        let text =
            match (*arguments.get(position).filter(|_| position > 0).ok_or_else(|| invalid("too few arguments"))?, &kind[..1]) {
                (value, "s") => value.unwrap_or_default().to_owned(),
                (value, "L") => value.map_or_else(|| "NULL".to_owned(), |text| format!("'{}'", text.replace('\'', "''"))),
                (value, _) => quote_name(value.ok_or_else(|| invalid("a name is NULL"))?),
            };

        let columns =
            usize::from(format!("0{}", width.trim_start_matches('-')).parse::<u16>().map_err(|_| invalid("invalid width"))?);
        out += &if width.starts_with('-') { format!("{text:<columns$}") } else { format!("{text:>columns$}") };
        check_length(out.len())?;
    }

    Ok(Some(out + rest))
}

fn width_buckets(input: &Input, _: Style) -> Result<ArrayRef> {
    // Decimals are scaled to whole numbers, so that one on a bucket's edge isn't rounded across it.
    let scale = |array: &ArrayRef| match array.data_type() {
        DataType::Decimal128(_, scale) => Some(i32::from(*scale)),
        other => other.is_integer().then_some(0),
    };
    let factor =
        input.arrays[..3].iter().try_fold(0, |most, array| Some(scale(array)?.max(most))).map(|digits| 10_f64.powi(digits));
    let columns = input.arrays.iter().map(|array| types::cast(array, &DataType::Float64)).collect::<Result<Vec<_>>>()?;

    let bucket = |row: usize| {
        let number = |at: usize| columns[at].as_primitive::<Float64Type>().value(row);
        let [value, low, high] = [0, 1, 2].map(|at| factor.map_or(number(at), |factor| (number(at) * factor).round()));
        let count = number(3);
        if value.is_nan() || !(high - low).is_normal() || !(1.0..f64::from(i32::MAX)).contains(&count) {
            return Err(Error::new(
                Code::InvalidArgument,
                "width_bucket needs a number, two different finite bounds and a positive count",
            ));
        }

        let offset = value - low;
        let width = high - low;
        let position = if (offset * count).is_finite() { offset * count / width } else { offset / width * count };
        Ok(position.floor().clamp(-1.0, count) as i32 + 1)
    };

    let buckets = (0..input.rows).map(|row| columns.iter().all(|column| column.is_valid(row)).then(|| bucket(row)).transpose());
    Ok(Arc::new(buckets.collect::<Result<Int32Array>>()?))
}

fn uuids(input: &Input, _: Style) -> Result<ArrayRef> {
    let texts = input.texts(0)?;
    input.build(|row, out| {
        let Some(text) = cell(&texts, row) else { return Ok(false) };
        uuid::canonical(text, out)?;
        Ok(true)
    })
}
