//! Appends BSON values to typed columns.

use mongodb::bson::{RawBsonRef, RawDocument};
use tiderace_base::error::Code;
use tiderace_base::types::{JSON, TYPE_METADATA};
use tiderace_connect::format::columns::{Column, Decode, Kind, TextRules, close_list, flaw, sql_type};
use tiderace_connect::format::scalar::{DAY_US, ValueError};

use super::text::{Numbers, instant_us, malformed, write_json, write_plain};

/// Gives the fields of the SQL type JSON their own kind of builder, at any depth.
pub fn mark_json(column: &mut Column) {
    match &mut column.kind {
        Kind::Text(out) if column.field.metadata().get(TYPE_METADATA).is_some_and(|name| name == JSON) => {
            column.kind = Kind::Json(std::mem::take(out));
        }
        Kind::List { child, .. } | Kind::Map { values: child, .. } => mark_json(child),
        Kind::Struct { children, .. } => {
            for child in children.iter_mut() {
                mark_json(child);
            }
        }
        _ => {}
    }
}

/// Adds one slot, even on failure.
pub fn append(column: &mut Column, value: RawBsonRef<'_>, scratch: &mut String) -> Decode<()> {
    let slot = column.len();
    try_append(column, value, scratch).inspect_err(|_| fill(column, slot))
}

/// Adds the slot number `slot` to each column that lacks it, even on failure.
pub fn append_fields(columns: &mut [Column], slot: usize, document: &RawDocument, scratch: &mut String) -> Decode<()> {
    try_append_fields(columns, slot, document, scratch).inspect_err(|_| {
        for column in columns.iter_mut() {
            fill(column, slot);
        }
    })
}

fn fill(column: &mut Column, slot: usize) {
    if column.len() == slot {
        column.append_filler();
    }
}

fn try_append_fields(columns: &mut [Column], slot: usize, document: &RawDocument, scratch: &mut String) -> Decode<()> {
    let mut next = 0;
    for field in document.iter_elements() {
        let field = field.map_err(malformed)?;
        // Fields mostly come in the order of the columns.
        let found = (next..columns.len()).chain(0..next).find(|at| columns[*at].field.name() == field.key().as_str());
        let Some(at) = found else { continue };
        next = at + 1;
        if columns[at].len() == slot {
            try_append(&mut columns[at], field.value().map_err(malformed)?, scratch)?;
        }
    }

    columns.iter_mut().filter(|column| column.len() == slot).try_for_each(|column| try_append(column, RawBsonRef::Null, scratch))
}

fn try_append(column: &mut Column, value: RawBsonRef<'_>, scratch: &mut String) -> Decode<()> {
    match (&mut column.kind, value) {
        (_, RawBsonRef::Null | RawBsonRef::Undefined) if column.field.is_nullable() => column.append_null(),
        (_, RawBsonRef::Null | RawBsonRef::Undefined) => return missing(column.field.name()),
        (Kind::Text(out), RawBsonRef::String(text)) => out.append_value(text),
        (Kind::Bool(out), RawBsonRef::Boolean(flag)) => out.append_value(flag),
        (Kind::I32(out), RawBsonRef::Int32(number)) => out.append_value(number),
        (Kind::I64(out), RawBsonRef::Int32(number)) => out.append_value(number.into()),
        (Kind::I64(out), RawBsonRef::Int64(number)) => out.append_value(number),
        (Kind::F64(out), RawBsonRef::Double(number)) => out.append_value(number),
        (Kind::Bytes(out), RawBsonRef::Binary(binary)) => out.append_value(binary.bytes),
        (Kind::Struct { children, validity, .. }, RawBsonRef::Document(document)) => {
            validity.append_non_null();
            append_fields(children, validity.len() - 1, document, scratch)?;
        }
        (Kind::List { child, offsets, validity }, RawBsonRef::Array(items)) => {
            let appended = items.into_iter().try_for_each(|item| append(child, item.map_err(malformed)?, scratch));
            close_list(child.len(), offsets, validity, true);
            appended?;
        }
        (Kind::Map { keys, values, offsets, validity, .. }, RawBsonRef::Document(document)) => {
            let appended = document.iter().try_for_each(|entry| {
                let (key, value) = entry.map_err(malformed)?;
                append(keys, key.as_str().into(), scratch).and(append(values, value, scratch))
            });
            close_list(keys.len(), offsets, validity, true);
            appended?;
        }
        _ => convert(column, value, scratch)?,
    }

    Ok(())
}

/// Appends a value of another type than the column's.
fn convert(column: &mut Column, value: RawBsonRef<'_>, scratch: &mut String) -> Decode<()> {
    use RawBsonRef::{Boolean, DateTime, Decimal128, Double, Int32, Int64, Timestamp};

    let is_numeric = column.field.data_type().is_numeric();
    scratch.clear();

    match (&column.kind, value) {
        (Kind::Json(_), _) => write_json(value, Numbers::Typed, scratch)?,
        (Kind::Text(_), _) => write_plain(value, scratch)?,
        (Kind::Bytes(_) | Kind::List { .. } | Kind::Struct { .. } | Kind::Map { .. }, _) => return mismatch(column, value),
        (_, DateTime(_) | Timestamp(_)) => return append_instant(column, value, scratch),
        (_, RawBsonRef::String(text)) => return column.append_text(text, TextRules::default()),
        (Kind::Bool(_), Int32(0) | Int64(0)) => scratch.push_str("false"),
        (Kind::Bool(_), Int32(1) | Int64(1)) => scratch.push_str("true"),
        (_, Boolean(flag)) if is_numeric => scratch.push(if flag { '1' } else { '0' }),
        // The shortest text of a large double is not its exact value.
        (_, Double(number)) if column.field.data_type().is_integer() && number.is_finite() => {
            write_json(value, Numbers::Canonical, scratch)?;
        }
        (_, Int32(_) | Int64(_) | Double(_) | Decimal128(_)) if is_numeric => write_plain(value, scratch)?,
        _ => return mismatch(column, value),
    }

    column.append_text(scratch, TextRules::default())
}

fn append_instant(column: &mut Column, value: RawBsonRef<'_>, scratch: &mut String) -> Decode<()> {
    let Some(us) = instant_us(value) else {
        write_plain(value, scratch)?;
        return column.invalid_value(ValueError::OutOfRange, scratch);
    };

    match &mut column.kind {
        Kind::Timestamp(out, _) => out.append_value(us),
        Kind::Date(out) => out.append_value(us.div_euclid(DAY_US) as i32),
        Kind::Time(out) => out.append_value(us.rem_euclid(DAY_US)),
        Kind::I64(out) => out.append_value(us / 1000),
        Kind::I32(_) => convert(column, (us / 1_000_000).into(), scratch)?,
        _ => return mismatch(column, value),
    }

    Ok(())
}

pub fn mismatch(column: &Column, value: RawBsonRef<'_>) -> Decode<()> {
    let name = column.field.name();
    let found = value.element_type();
    let expected = sql_type(&column.field);
    flaw(Code::FieldType, format!("field '{name}': cannot read the BSON type {found:?} as {expected}"))
}

pub fn missing(name: &str) -> Decode<()> {
    flaw(Code::MissingField, format!("field '{name}' is declared NOT NULL, but is null or missing"))
}
