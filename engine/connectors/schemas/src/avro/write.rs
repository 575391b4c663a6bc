//! Encodes columns into Avro's binary encoding.

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Fields};
use serde_json::Value;
use tiderace_base::error::Result;
use tiderace_connect::connect::RowKind;
use tiderace_connect::format::columns::sql_type;
use tiderace_connect::format::records::Records;

use super::schema::{Meaning, Member, Plain, STEPS_MAX, Type, TypeId, Types, UUID_BYTES, Unit};
use crate::datum::{Datum, decimal_bytes, position};
use crate::encoder::{RowWriter, Unwritable};
use crate::input::{DEPTH_MAX, write_long};
use crate::view::{View, entry, specimen};

const OUT_OF_RANGE: &str = "the value is out of range for the field";
const NOT_NULLABLE: &str = "the value is NULL, but the field is not nullable";
/// The widest `fixed` that a decimal is written to.
const DECIMAL_BYTES_MAX: u64 = 64;

/// How a value is written.
pub enum WriteStep {
    Plain(Plain),
    Array(Box<WriteStep>),
    Map(Box<WriteStep>),
    /// The branch for NULL, and that for all other values.
    Union(Option<usize>, usize, Box<WriteStep>),
    Record(Vec<WritePart>),
}

pub enum WritePart {
    Column(usize, String, WriteStep),
    /// The default of a field that the table doesn't have.
    Constant(Vec<u8>),
}

impl WriteStep {
    /// For whole rows.
    pub fn root(types: &Types, id: TypeId, columns: &Fields) -> Result<Self, String> {
        match &columns[..] {
            [only] if types.members(id).is_empty() => {
                Ok(Self::Record(vec![WritePart::Column(0, only.name().clone(), Self::new(types, id, only, &mut 0)?)]))
            }
            _ => Self::new(types, id, &Field::new_struct("the row", columns.clone(), false), &mut 0),
        }
    }

    fn new(types: &Types, id: TypeId, column: &Field, steps: &mut usize) -> Result<Self, String> {
        *steps += 1;
        let unfit = || Err(format!("field '{}' cannot hold every value of type {}", column.name(), sql_type(column)));
        match (&types[id], column.data_type(), specimen(column.data_type())) {
            _ if *steps > STEPS_MAX => Err(format!("the schema expands to more than {STEPS_MAX} fields")),
            (Type::Union(branches), ..) => {
                let null = branches.iter().position(|id| matches!(types[*id], Type::Null));
                let mut others = Vec::from_iter(branches.iter().enumerate().filter(|(at, _)| Some(*at) != null));

                // An integer is promoted, or a string parsed, only if no branch takes it as it is.
                others.sort_by_key(|(_, id)| match types[**id] {
                    Type::Plain(Plain::Double) => column.data_type().is_integer(),
                    Type::Plain(Plain::Uuid) => column.data_type().is_string(),
                    _ => false,
                });

                others.into_iter().fold(unfit(), |found, (at, id)| {
                    found.or_else(|_| Self::new(types, *id, column, steps).map(|step| Self::Union(null, at, Box::new(step))))
                })
            }
            (Type::Plain(Plain::Number { meaning: Meaning::LocalTimestamp(_), .. }), DataType::Timestamp(_, Some(_)), _) => {
                unfit()
            }
            (Type::Plain(kind @ (Plain::Enum(_) | Plain::Uuid)), _, Datum::Text(_))
            | (Type::Plain(kind @ (Plain::Bytes { .. } | Plain::Uuid | Plain::BigDecimal)), _, Datum::Bytes(_)) => {
                Ok(Self::Plain(kind.clone()))
            }
            (Type::Plain(kind), _, specimen) if plain(kind, specimen, &mut Vec::new()).is_ok() => Ok(Self::Plain(kind.clone())),
            (Type::Array(items), DataType::List(item), _) => Ok(Self::Array(Box::new(Self::new(types, *items, item, steps)?))),
            (Type::Map(values), kind, _) => match entry(kind) {
                Some((key, value)) if key.data_type().is_string() => {
                    Ok(Self::Map(Box::new(Self::new(types, *values, value, steps)?)))
                }
                _ => unfit(),
            },
            (Type::Record { fields, .. }, DataType::Struct(columns), _) => {
                let mut parts: Vec<Option<WritePart>> = fields.iter().map(|_| None).collect();
                for (at, column) in columns.iter().enumerate() {
                    let found = position(fields.iter().map(|field| field.name.as_str()), column.name(), columns);
                    let found = found
                        .filter(|at| parts[*at].is_none())
                        .ok_or_else(|| format!("the schema has no field '{}'", column.name()))?;
                    parts[found] =
                        Some(WritePart::Column(at, column.name().clone(), Self::new(types, fields[found].kind, column, steps)?));
                }

                let parts = parts
                    .into_iter()
                    .zip(fields)
                    .map(|(part, field)| part.map_or_else(|| default_bytes(types, field).map(WritePart::Constant), Ok));
                Ok(Self::Record(parts.collect::<Result<_, _>>()?))
            }
            _ => unfit(),
        }
    }

    fn value(&self, view: &View, row: usize, out: &mut Vec<u8>) -> Result<(), Unwritable> {
        match self {
            Self::Union(Some(null), ..) if view.is_null(row) => write_long(*null as i64, out),
            _ if view.is_null(row) => return Err(NOT_NULLABLE.into()),
            Self::Union(_, branch, step) => {
                write_long(*branch as i64, out);
                step.value(view, row, out)?;
            }
            Self::Plain(kind) => plain(kind, view.get(row), out)?,
            Self::Array(step) | Self::Map(step) => {
                let items = view.items(row);
                let has_keys = matches!(self, Self::Map(_));
                if !items.is_empty() {
                    write_long(items.len() as i64, out);
                }

                for item in items {
                    if has_keys {
                        plain(&Plain::String, view.children[0].get(item), out)?;
                    }
                    step.value(&view.children[usize::from(has_keys)], item, out)?;
                }

                out.push(0);
            }
            Self::Record(parts) => {
                for part in parts {
                    match part {
                        WritePart::Column(at, name, step) => {
                            step.value(&view.children[*at], row, out).map_err(|e| e.within(name))?
                        }
                        WritePart::Constant(bytes) => out.extend_from_slice(bytes),
                    }
                }
            }
        }

        Ok(())
    }
}

impl RowWriter for WriteStep {
    fn write(&self, frame: &[u8], rows: &RecordBatch, _kinds: Option<&[RowKind]>, out: &mut Records) -> Result<()> {
        let view = View::of_rows(rows)?;
        for row in 0..rows.num_rows() {
            out.bytes.extend_from_slice(frame);
            self.value(&view, row, &mut out.bytes)?;
            out.end(row);
        }
        Ok(())
    }
}

/// For the schema `bytes` in a registry, whose records lack the length that Avro puts in front.
pub struct RawBytes;

impl RowWriter for RawBytes {
    fn write(&self, frame: &[u8], rows: &RecordBatch, _kinds: Option<&[RowKind]>, out: &mut Records) -> Result<()> {
        let view = View::of_rows(rows)?;
        for row in 0..rows.num_rows() {
            let (false, Datum::Bytes(bytes)) = (view.children[0].is_null(row), view.children[0].get(row)) else {
                return Err(Unwritable::from(NOT_NULLABLE).within(rows.schema_ref().field(0).name()).into());
            };
            out.bytes.extend_from_slice(frame);
            out.bytes.extend_from_slice(bytes);
            out.end(row);
        }

        Ok(())
    }
}

fn sized(bytes: &[u8], out: &mut Vec<u8>) {
    write_long(bytes.len() as i64, out);
    out.extend_from_slice(bytes);
}

fn parse_uuid(text: &str) -> Option<u128> {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12]).then_some(())?;
    text.chars().filter(|c| *c != '-').try_fold(0, |number: u128, c| Some(number << 4 | u128::from(c.to_digit(16)?)))
}

fn in_unit(us: i64, unit: Unit) -> Result<i64, &'static str> {
    match unit {
        Unit::Milli if us % 1000 == 0 => Ok(us / 1000),
        Unit::Milli => Err("the value has microseconds, but the field stores milliseconds; declare the column with precision 3"),
        Unit::Micro => Ok(us),
        Unit::Nano => us.checked_mul(1000).ok_or(OUT_OF_RANGE),
    }
}

fn plain(kind: &Plain, datum: Datum<'_>, out: &mut Vec<u8>) -> Result<(), &'static str> {
    const OTHER: &str = "the field has a different type or size";

    match (kind, datum) {
        (Plain::Boolean, Datum::Bool(value)) => out.push(value.into()),
        (Plain::Number { is_long, meaning }, _) => {
            let number = match (meaning, datum) {
                (_, Datum::Int(number)) | (Meaning::Date, Datum::Date(number)) => number,
                (Meaning::Time(unit), Datum::Time(us))
                | (Meaning::Timestamp(unit) | Meaning::LocalTimestamp(unit), Datum::Timestamp(us)) => in_unit(us, *unit)?,
                (Meaning::None, Datum::Timestamp(us)) if *is_long => in_unit(us, Unit::Milli)?,
                _ => return Err(OTHER),
            };
            if !is_long && i32::try_from(number).is_err() {
                return Err(OUT_OF_RANGE);
            }

            write_long(number, out);
        }
        (Plain::Float, Datum::Float(value)) => out.extend(value.to_le_bytes()),
        (Plain::Double, Datum::Float(value)) => out.extend(f64::from(value).to_le_bytes()),
        (Plain::Double, Datum::Int(value)) if u32::try_from(value.unsigned_abs()).is_ok() => {
            out.extend((value as f64).to_le_bytes())
        }
        (Plain::Double, Datum::Double(value)) => out.extend(value.to_le_bytes()),
        (Plain::String, Datum::Text(text)) => sized(text.as_bytes(), out),
        (Plain::Enum(symbols), Datum::Text(text)) => {
            write_long(
                symbols.iter().position(|symbol| symbol == text).ok_or("the value is not a symbol of the enum")? as i64,
                out,
            );
        }
        (Plain::Bytes { size: None, .. } | Plain::BigDecimal, Datum::Bytes(bytes)) => sized(bytes, out),
        (Plain::Uuid, Datum::Bytes(bytes)) if bytes.len() as u64 == UUID_BYTES => out.extend_from_slice(bytes),
        (Plain::Uuid, Datum::Text(text)) => out.extend(parse_uuid(text).ok_or("the value is not a UUID")?.to_be_bytes()),
        (Plain::BigDecimal, Datum::Decimal(digits, scale)) => {
            // A placeholder for the length, which is below 64 and so takes one byte.
            let start = out.len();
            out.push(0);
            sized(&digits.to_be_bytes()[16 - decimal_bytes(digits)..], out);
            write_long(scale.into(), out);
            out[start] = 2 * (out.len() - start - 1) as u8;
        }
        (Plain::Bytes { size: Some(size), .. }, Datum::Bytes(bytes)) if bytes.len() as u64 == *size => {
            out.extend_from_slice(bytes)
        }
        (Plain::Bytes { size, decimal: Some((precision, wanted)) }, Datum::Decimal(digits, scale)) => {
            let factor = u32::try_from(wanted.saturating_sub(scale.into())).ok().and_then(|more| 10_i128.checked_pow(more));
            let digits = factor.and_then(|factor| digits.checked_mul(factor));
            let digits = digits.filter(|digits| digits.unsigned_abs() < 10_u128.pow(*precision)).ok_or(OUT_OF_RANGE)?;
            let bytes = &digits.to_be_bytes()[16 - decimal_bytes(digits)..];
            match size {
                None => sized(bytes, out),
                Some(size) if (bytes.len() as u64..=DECIMAL_BYTES_MAX).contains(size) => {
                    out.extend(std::iter::repeat_n((digits >> 127) as u8, *size as usize - bytes.len()));
                    out.extend_from_slice(bytes);
                }
                Some(_) => return Err(OUT_OF_RANGE),
            }
        }
        _ => return Err(OTHER),
    }

    Ok(())
}

/// A field's default, or else null, in the binary encoding.
pub fn default_bytes(types: &Types, field: &Member) -> Result<Vec<u8>, String> {
    let mut default = DefaultValue { types, out: Vec::new(), steps: 0 };
    let written = default.write(field.kind, field.default.as_ref().unwrap_or(&Value::Null), 0);
    written.map(|()| default.out).ok_or_else(|| format!("field '{}' has neither a column nor a valid default", field.name))
}

/// JSON has no literals for NaN and the infinities, so schemas give them as strings.
fn float(json: &Value) -> Option<f64> {
    json.as_f64().or_else(|| json.as_str()?.parse().ok().filter(|number: &f64| !number.is_finite()))
}

struct DefaultValue<'a> {
    types: &'a Types,
    out: Vec<u8>,
    steps: usize,
}

impl DefaultValue<'_> {
    fn write(&mut self, id: TypeId, json: &Value, depth: usize) -> Option<()> {
        let types = self.types;
        let start = self.out.len();
        self.steps += 1;

        match (&types[id], json) {
            _ if depth > DEPTH_MAX || self.steps > STEPS_MAX => None,
            (Type::Null, Value::Null) => Some(()),
            (Type::Union(branches), _) => branches.iter().enumerate().find_map(|(at, id)| {
                self.out.truncate(start);
                write_long(at as i64, &mut self.out);
                self.write(*id, json, depth + 1)
            }),
            (Type::Plain(kind @ (Plain::Bytes { .. } | Plain::Uuid | Plain::BigDecimal)), Value::String(text)) => {
                let bytes = text.chars().map(|letter| u8::try_from(letter).ok()).collect::<Option<Vec<_>>>()?;
                plain(kind, Datum::Bytes(&bytes), &mut self.out).ok()
            }
            (Type::Plain(kind), _) => {
                let datum = match kind {
                    Plain::Boolean => Datum::Bool(json.as_bool()?),
                    Plain::Number { .. } => Datum::Int(json.as_i64()?),
                    Plain::Float => Datum::Float(float(json)? as f32),
                    Plain::Double => Datum::Double(float(json)?),
                    _ => Datum::Text(json.as_str()?),
                };
                plain(kind, datum, &mut self.out).ok()
            }
            (Type::Array(id), Value::Array(items)) => self.items(*id, items.iter().map(|item| (None, item)).collect(), depth),
            (Type::Map(id), Value::Object(items)) => {
                self.items(*id, items.iter().map(|(key, item)| (Some(key), item)).collect(), depth)
            }
            (Type::Record { fields, .. }, Value::Object(values)) => fields
                .iter()
                .try_for_each(|field| self.write(field.kind, values.get(&field.name).or(field.default.as_ref())?, depth + 1)),
            _ => None,
        }
    }

    fn items(&mut self, id: TypeId, items: Vec<(Option<&String>, &Value)>, depth: usize) -> Option<()> {
        if !items.is_empty() {
            write_long(items.len() as i64, &mut self.out);
        }

        for (key, item) in items {
            if let Some(key) = key {
                sized(key.as_bytes(), &mut self.out);
            }
            self.write(id, item, depth + 1)?;
        }

        self.out.push(0);
        Some(())
    }
}
