//! Writes the values of a column. The type is examined once per batch.

use std::io::{self, Write};
use std::ops::Range;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{
    ArrowPrimitiveType, DataType, Date32Type, DurationMicrosecondType, Field, Float32Type, Float64Type, Int16Type, Int32Type,
    Int64Type, IntervalMonthDayNanoType, Time64MicrosecondType, TimeUnit, TimestampMicrosecondType,
};
use bytes::BufMut;
use pgwire::api::Type;
use tiderace_base::time::Zone;
use tiderace_connect::format::cells::{self, Cells};
use tiderace_connect::format::scalar::TimestampStandard;
use tiderace_planner::plan::served::postgres::output::{write_double, write_real};

use super::time::{self, DAY_US, EPOCH_DAYS, EPOCH_US};
use super::{numeric, types};
use crate::error::Result;
use crate::limits::ROW_BYTES_MAX;

/// Appends the value of a row, which isn't NULL. Fails if the format can't express it.
type Writer = Box<dyn FnMut(usize, &mut Vec<u8>) -> io::Result<()> + Send + Sync>;

/// The settings that decide the text of a value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Style {
    pub zone: Zone,
    pub has_iso_intervals: bool,
}

impl Style {
    fn interval_writer(self) -> fn(i32, i32, i64, &mut Vec<u8>) -> io::Result<()> {
        if self.has_iso_intervals { time::write_iso_interval } else { time::write_interval }
    }
}

pub(super) struct Encoder {
    nulls: Option<NullBuffer>,
    pub write: Writer,
}

impl Encoder {
    pub fn new(array: &ArrayRef, pg_type: &Type, is_binary: bool, style: Style) -> Result<Self> {
        let write = match (types::element(pg_type), array.data_type()) {
            (Some(element), _) => list(array, element, is_binary, style)?,
            (_, nested) if nested.is_nested() => json(array)?,
            (_, DataType::Duration(_)) => {
                let array = types::cast(array, &DataType::Duration(TimeUnit::Microsecond))?;
                let write = if is_binary { binary_interval } else { style.interval_writer() };
                each::<DurationMicrosecondType>(&array, move |us, out| write(0, (us / DAY_US) as i32, us % DAY_US, out))
            }
            _ if is_binary => binary(&types::cast(array, &types::storage(pg_type))?, pg_type),
            _ => text(&types::cast(array, &types::storage(pg_type))?, pg_type, style),
        };
        Ok(Self { nulls: array.logical_nulls(), write })
    }

    pub fn is_null(&self, row: usize) -> bool {
        self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(row))
    }

    /// Appends the length of the value, -1 for NULL, and then the value.
    pub fn write_with_length(&mut self, row: usize, out: &mut Vec<u8>) -> io::Result<()> {
        out.put_i32(-1);
        if !self.is_null(row) {
            let start = out.len();
            (self.write)(row, out)?;
            let length = (out.len() - start) as u32;
            out[start - 4..start].copy_from_slice(&length.to_be_bytes());
        }
        check_size(out)
    }
}

pub(super) fn check_size(row: &[u8]) -> io::Result<()> {
    if row.len() > ROW_BYTES_MAX { Err(io::ErrorKind::OutOfMemory.into()) } else { Ok(()) }
}

fn each<T: ArrowPrimitiveType>(
    array: &ArrayRef,
    write: impl Fn(T::Native, &mut Vec<u8>) -> io::Result<()> + Send + Sync + 'static,
) -> Writer {
    let values = array.as_primitive::<T>().values().clone();
    Box::new(move |row, out| write(values[row], out))
}

fn text(array: &ArrayRef, pg_type: &Type, style: Style) -> Writer {
    match *pg_type {
        Type::BOOL => booleans(array, *b"ft"),
        Type::INT2 => each::<Int16Type>(array, |value, out| write!(out, "{value}")),
        Type::INT4 => each::<Int32Type>(array, |value, out| write!(out, "{value}")),
        Type::INT8 | Type::OID => each::<Int64Type>(array, |value, out| write!(out, "{value}")),
        Type::FLOAT4 => each::<Float32Type>(array, write_real),
        Type::FLOAT8 => each::<Float64Type>(array, write_double),
        Type::DATE => each::<Date32Type>(array, time::write_date),
        Type::TIME => each::<Time64MicrosecondType>(array, time::write_time),
        Type::TIMESTAMP => each::<TimestampMicrosecondType>(array, |us, out| time::write_timestamp(us, None, out)),
        Type::TIMESTAMPTZ => {
            each::<TimestampMicrosecondType>(array, move |us, out| time::write_timestamp(us, Some(style.zone), out))
        }
        Type::INTERVAL => intervals(array, style.interval_writer()),
        Type::BYTEA => byte_strings(array, |bytes, out| {
            out.extend(br"\x");
            out.extend(
                bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xf]).map(|digit| b"0123456789abcdef"[usize::from(digit)]),
            );
        }),
        Type::JSON | Type::JSONB => documents(array, &[]),
        _ => texts(array),
    }
}

fn binary(array: &ArrayRef, pg_type: &Type) -> Writer {
    match *pg_type {
        Type::BOOL => booleans(array, [0, 1]),
        Type::INT2 => each::<Int16Type>(array, |value, out| out.write_all(&value.to_be_bytes())),
        Type::INT4 => each::<Int32Type>(array, |value, out| out.write_all(&value.to_be_bytes())),
        Type::INT8 => each::<Int64Type>(array, |value, out| out.write_all(&value.to_be_bytes())),
        Type::FLOAT4 => each::<Float32Type>(array, |value, out| out.write_all(&value.to_be_bytes())),
        Type::FLOAT8 => each::<Float64Type>(array, |value, out| out.write_all(&value.to_be_bytes())),
        Type::DATE => each::<Date32Type>(array, |days, out| out.write_all(&days.saturating_sub(EPOCH_DAYS).to_be_bytes())),
        Type::TIME => each::<Time64MicrosecondType>(array, |us, out| out.write_all(&us.to_be_bytes())),
        Type::TIMESTAMP | Type::TIMESTAMPTZ => {
            each::<TimestampMicrosecondType>(array, |us, out| out.write_all(&us.saturating_sub(EPOCH_US).to_be_bytes()))
        }
        Type::INTERVAL => intervals(array, binary_interval),
        Type::BYTEA => byte_strings(array, |bytes, out| out.extend(bytes)),
        Type::OID => each::<Int64Type>(array, |value, out| out.write_all(&(value as u32).to_be_bytes())),
        Type::CHAR => strings(array, |text, out| out.push(text.bytes().next().unwrap_or(0))),
        Type::UUID => strings(array, |text, out| out.extend(uuid::Uuid::parse_str(text).unwrap_or_default().as_bytes())),
        Type::NUMERIC => strings(array, numeric::encode),
        Type::INT2_VECTOR => strings(array, |text, out| binary_vector(text, &Type::INT2, out)),
        Type::OID_VECTOR => strings(array, |text, out| binary_vector(text, &Type::OID, out)),
        // After the format's version.
        Type::JSONB => documents(array, &[1]),
        Type::JSON => documents(array, &[]),
        _ => texts(array),
    }
}

/// Numbers with blanks between them, as an array that is counted from 0.
fn binary_vector(text: &str, element: &Type, out: &mut Vec<u8>) {
    let numbers = Vec::from_iter(text.split_whitespace().map(|number| number.parse::<i64>().unwrap_or(0)));
    let [dimensions, has_nulls, lower_bound] = [1, 0, 0];
    for word in [dimensions, has_nulls, element.oid(), numbers.len() as u32, lower_bound] {
        out.put_u32(word);
    }

    let bytes = types::length(element) as usize;
    for number in numbers {
        out.put_u32(bytes as u32);
        out.put_int(number, bytes);
    }
}

fn booleans(array: &ArrayRef, symbols: [u8; 2]) -> Writer {
    let values = array.as_boolean().clone();
    Box::new(move |row, out| out.write_all(&[symbols[usize::from(values.value(row))]]))
}

fn strings(array: &ArrayRef, write: fn(&str, &mut Vec<u8>)) -> Writer {
    let values = array.as_string_view().clone();
    Box::new(move |row, out| {
        write(values.value(row), out);
        Ok(())
    })
}

/// Clients would end a text at its first NUL.
fn texts(array: &ArrayRef) -> Writer {
    let values = array.as_string_view().clone();
    Box::new(move |row, out| match values.value(row).as_bytes() {
        text if text.contains(&0) => Err(io::ErrorKind::InvalidData.into()),
        text => out.write_all(text),
    })
}

fn documents(array: &ArrayRef, prefix: &'static [u8]) -> Writer {
    let values = array.as_string_view().clone();
    let mut text = String::new();
    Box::new(move |row, out| {
        text.clear();
        cells::write_document(values.value(row), &mut text);
        out.extend(prefix);
        out.write_all(text.as_bytes())
    })
}

fn byte_strings(array: &ArrayRef, write: fn(&[u8], &mut Vec<u8>)) -> Writer {
    let values = array.as_binary::<i32>().clone();
    Box::new(move |row, out| {
        write(values.value(row), out);
        Ok(())
    })
}

fn intervals(array: &ArrayRef, write: fn(i32, i32, i64, &mut Vec<u8>) -> io::Result<()>) -> Writer {
    each::<IntervalMonthDayNanoType>(array, move |value, out| write(value.months, value.days, value.nanoseconds / 1000, out))
}

fn binary_interval(months: i32, days: i32, us: i64, out: &mut Vec<u8>) -> io::Result<()> {
    out.put_i64(us);
    out.put_i32(days);
    out.write_all(&months.to_be_bytes())
}

fn json(array: &ArrayRef) -> Result<Writer> {
    let field = Field::new("result", array.data_type().clone(), true);
    cells::check_type(&field, true)?;
    let cells = Cells::new(&field, array)?;
    let mut text = String::new();

    Ok(Box::new(move |row, out| {
        text.clear();
        cells.write_json(row, TimestampStandard::Sql, false, &mut text);
        out.write_all(text.as_bytes())
    }))
}

fn list(array: &ArrayRef, element: &Type, is_binary: bool, style: Style) -> Result<Writer> {
    let array = types::cast(array, &DataType::new_list(types::storage(element), true))?;
    let offsets = array.as_list::<i32>().offsets().clone();
    let mut items = Encoder::new(array.as_list::<i32>().values(), element, is_binary, style)?;
    let oid = element.oid();
    let mut scratch = Vec::new();

    Ok(Box::new(move |row, out| {
        let range = offsets[row] as usize..offsets[row + 1] as usize;
        if is_binary { binary_list(&mut items, range, oid, out) } else { text_list(&mut items, range, &mut scratch, out) }
    }))
}

fn binary_list(items: &mut Encoder, mut range: Range<usize>, oid: u32, out: &mut Vec<u8>) -> io::Result<()> {
    let dimensions = u32::from(!range.is_empty());
    let has_nulls = range.clone().any(|index| items.is_null(index));
    out.extend([dimensions, has_nulls.into(), oid].map(u32::to_be_bytes).as_flattened());
    if dimensions == 1 {
        let first_index = 1;
        out.extend([range.len() as u32, first_index].map(u32::to_be_bytes).as_flattened());
    }
    range.try_for_each(|index| items.write_with_length(index, out))
}

fn text_list(items: &mut Encoder, range: Range<usize>, item: &mut Vec<u8>, out: &mut Vec<u8>) -> io::Result<()> {
    out.push(b'{');
    for index in range.clone() {
        out.extend((index > range.start).then_some(b','));
        if items.is_null(index) {
            out.extend(b"NULL");
            continue;
        }

        item.clear();
        (items.write)(index, item)?;
        let is_special = |byte: &u8| b"{},\"\\ \t\n\r\x0b\x0c".contains(byte);
        if item.is_empty() || item.eq_ignore_ascii_case(b"null") || item.iter().any(is_special) {
            write_quoted(item, b'\\', out);
        } else {
            out.extend_from_slice(item);
        }
        check_size(out)?;
    }

    out.write_all(b"}")
}

pub(super) fn write_quoted(text: &[u8], escape: u8, out: &mut Vec<u8>) {
    out.push(b'"');
    for &byte in text {
        out.extend((byte == b'"' || byte == escape).then_some(escape));
        out.push(byte);
    }
    out.push(b'"');
}
