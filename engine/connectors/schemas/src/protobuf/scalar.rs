//! Protobuf's scalars, and the well-known messages that represent one.

use arrow::datatypes::DataType;
use chrono::{Datelike, NaiveDate};
use prost_reflect::Kind;
use tiderace_base::error::Code;
use tiderace_connect::format::columns::{Decode, flaw};

use crate::datum::{Datum, decimal_bytes};
use crate::input::{DEPTH_MAX, Input, damaged, unzigzag, write_long, write_varint};

pub const VARINT: u8 = 0;
const FIXED_64: u8 = 1;
pub const SIZED: u8 = 2;
const GROUP: u8 = 3;
const GROUP_END: u8 = 4;
const FIXED_32: u8 = 5;

/// From the year 1 to 1970.
const DAYS_BEFORE_1970: i64 = 719_163;

/// A wire value: a number or bytes. The default is every type's zero.
#[derive(Clone, Copy, Default)]
pub struct Raw<'a> {
    pub number: u64,
    pub bytes: &'a [u8],
}

/// The number and wire type of the next field.
#[inline]
pub fn tag(input: &mut Input<'_>) -> Decode<(u32, u8)> {
    match u32::try_from(input.varint()?) {
        Ok(tag @ 8..) => Ok((tag >> 3, tag as u8 & 7)),
        _ => damaged("invalid field number; if the record was written with a schema registry, set 'protobuf.url'"),
    }
}

pub fn write_tag(number: u32, wire: u8, out: &mut Vec<u8>) {
    write_varint((u64::from(number) << 3) | u64::from(wire), out);
}

#[inline]
pub fn raw<'a>(wire: u8, input: &mut Input<'a>, depth: usize) -> Decode<Raw<'a>> {
    let mut value = Raw::default();
    match wire {
        VARINT => value.number = input.varint()?,
        FIXED_64 => value.number = u64::from_le_bytes(input.array()?),
        FIXED_32 => value.number = u32::from_le_bytes(input.array()?).into(),
        SIZED => {
            value.number = input.varint()?;
            value.bytes = input.take(value.number)?;
        }
        GROUP if depth < DEPTH_MAX => loop {
            match tag(input)? {
                (_, GROUP_END) => break,
                (_, wire) => raw(wire, input, depth + 1)?,
            };
        },
        _ => return damaged("invalid wire type"),
    }

    Ok(value)
}

/// Writes a length-prefixed value.
pub fn sized<E>(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>) -> Result<(), E> {
    let start = out.len();
    write(out)?;
    let end = out.len();
    write_varint((end - start) as u64, out);
    let moved = out.len() - end;
    out[start..].rotate_right(moved);
    Ok(())
}

pub enum Scalar {
    /// Neither a message nor an enum.
    Simple(Kind),
    /// An enum read or written as STRING, sorted by number.
    Names(Vec<(i32, String)>),
    Wrapper(Box<Scalar>),
    Timestamp,
    Date,
    TimeOfDay,
    Decimal,
}

/// Fields 1 to 4 of a message.
fn members(bytes: &[u8]) -> Decode<[Raw<'_>; 4]> {
    let mut input = Input::new(bytes);
    let mut members = [Raw::default(); 4];
    while !input.rest.is_empty() {
        let (number, wire) = tag(&mut input)?;
        let value = raw(wire, &mut input, 0)?;
        if let Some(member) = members.get_mut(number as usize - 1) {
            *member = value;
        }
    }

    Ok(members)
}

fn write_numbers(numbers: &[i64], out: &mut Vec<u8>) -> Result<(), &'static str> {
    sized(out, |out| {
        for (field, number) in (1..).zip(numbers).filter(|(_, number)| **number != 0) {
            write_tag(field, VARINT, out);
            write_varint(*number as u64, out);
        }
        Ok(())
    })
}

impl Scalar {
    /// `None`: the field or the column is nested.
    pub fn new(kind: Kind, column: &DataType) -> Option<Self> {
        Some(match kind {
            _ if column.is_nested() => return None,
            Kind::Enum(_) if column.is_numeric() => Self::Simple(Kind::Int32),
            Kind::Enum(all) => {
                let mut names: Vec<_> = all.values().map(|value| (value.number(), value.name().to_owned())).collect();
                names.sort_by_key(|(number, _)| *number);
                Self::Names(names)
            }
            Kind::Message(message) => match message.full_name() {
                "google.protobuf.Timestamp" => Self::Timestamp,
                "google.type.Date" => Self::Date,
                "google.type.TimeOfDay" => Self::TimeOfDay,
                "confluent.type.Decimal" => Self::Decimal,
                _ if message.parent_file().name() == "google/protobuf/wrappers.proto" => {
                    Self::Wrapper(Box::new(Self::Simple(message.get_field(1)?.kind())))
                }
                _ => return None,
            },
            simple => Self::Simple(simple),
        })
    }

    pub fn wire(&self) -> u8 {
        match self {
            Self::Simple(kind) => kind.wire_type() as u8,
            Self::Names(_) => VARINT,
            _ => SIZED,
        }
    }

    #[inline]
    pub fn read<'a>(&'a self, Raw { number, bytes }: Raw<'a>) -> Decode<Datum<'a>> {
        let small = |raw: Raw<'_>| i64::from(raw.number as i32);
        Ok(match self {
            Self::Simple(Kind::Double) => Datum::Double(f64::from_bits(number)),
            Self::Simple(Kind::Float) => Datum::Float(f32::from_bits(number as u32)),
            Self::Simple(Kind::Int32 | Kind::Sfixed32) => Datum::Int((number as i32).into()),
            Self::Simple(Kind::Int64 | Kind::Sfixed64) => Datum::Int(number as i64),
            Self::Simple(Kind::Uint32 | Kind::Fixed32 | Kind::Uint64 | Kind::Fixed64) => Datum::unsigned(number),
            Self::Simple(Kind::Sint32 | Kind::Sint64) => Datum::Int(unzigzag(number)),
            Self::Simple(Kind::Bool) => Datum::Bool(number != 0),
            Self::Simple(Kind::String) => Datum::text(bytes)?,
            Self::Simple(_) => Datum::Bytes(bytes),
            Self::Names(names) => match names.get(names.partition_point(|(of, _)| *of < number as i32)) {
                Some((of, name)) if *of == number as i32 => Datum::Text(name),
                // A newer writer's value keeps its number, as in Protobuf's JSON.
                _ => Datum::Int((number as i32).into()),
            },
            Self::Wrapper(inner) => inner.read(members(bytes)?[0])?,
            Self::Timestamp => {
                let [seconds, nanos, ..] = members(bytes)?;
                Datum::Timestamp((seconds.number as i64).saturating_mul(1_000_000).saturating_add(small(nanos) / 1000))
            }
            Self::Date => match members(bytes)?.map(small) {
                [0, 0, 0, _] => Datum::Null,
                [year, month, day, _] => match NaiveDate::from_ymd_opt(year as i32, month as u32, day as u32) {
                    Some(date) => Datum::Date(i64::from(date.num_days_from_ce()) - DAYS_BEFORE_1970),
                    None => return flaw(Code::FieldRange, "the record contains an invalid date"),
                },
            },
            Self::TimeOfDay => {
                let [hours, minutes, seconds, nanos] = members(bytes)?.map(small);
                Datum::Time((hours * 3600 + minutes * 60 + seconds) * 1_000_000 + nanos / 1000)
            }
            Self::Decimal => {
                let [digits, _precision, scale, _] = members(bytes)?;
                Datum::decimal(digits.bytes, small(scale))?
            }
        })
    }

    /// Writes what follows the tag.
    pub fn write(&self, datum: Datum<'_>, out: &mut Vec<u8>) -> Result<(), &'static str> {
        let mut bytes = |bytes: &[u8]| {
            write_varint(bytes.len() as u64, out);
            out.extend_from_slice(bytes);
        };
        match (self, datum) {
            (Self::Simple(Kind::String), Datum::Text(text)) => bytes(text.as_bytes()),
            (Self::Simple(Kind::Bytes), Datum::Bytes(value)) => bytes(value),
            (Self::Simple(Kind::Bool), Datum::Bool(value)) => out.push(value.into()),
            (Self::Simple(Kind::Float), Datum::Float(value)) => out.extend(value.to_le_bytes()),
            (Self::Simple(Kind::Double), Datum::Float(value)) => out.extend(f64::from(value).to_le_bytes()),
            (Self::Simple(Kind::Double), Datum::Double(value)) => out.extend(value.to_le_bytes()),
            (Self::Simple(kind), Datum::Int(number)) => write_integer(kind, number.into(), out)?,
            (Self::Simple(kind), Datum::Decimal(number, 0)) => write_integer(kind, number, out)?,
            (Self::Names(names), Datum::Text(text)) => {
                let number = names.iter().find(|(_, name)| name == text).map(|(number, _)| *number).or_else(|| text.parse().ok());
                write_varint(i64::from(number.ok_or("the value is not a member of the enum")?) as u64, out);
            }
            (Self::Wrapper(inner), _) => sized(out, |out| {
                write_tag(1, inner.wire(), out);
                inner.write(datum, out)
            })?,
            (Self::Timestamp, Datum::Timestamp(us)) => {
                write_numbers(&[us.div_euclid(1_000_000), us.rem_euclid(1_000_000) * 1000], out)?
            }
            (Self::Date, Datum::Date(days)) => {
                let date = i32::try_from(days + DAYS_BEFORE_1970)
                    .ok()
                    .and_then(NaiveDate::from_num_days_from_ce_opt)
                    .ok_or("the date is out of range")?;
                write_numbers(&[date.year().into(), date.month().into(), date.day().into()], out)?;
            }
            (Self::TimeOfDay, Datum::Time(us)) => {
                let seconds = us / 1_000_000;
                write_numbers(&[seconds / 3600, seconds / 60 % 60, seconds % 60, us % 1_000_000 * 1000], out)?;
            }
            (Self::Decimal, Datum::Decimal(digits, scale)) => sized(out, |out| {
                write_tag(1, SIZED, out);
                Self::Simple(Kind::Bytes).write(Datum::Bytes(&digits.to_be_bytes()[16 - decimal_bytes(digits)..]), out)?;
                write_tag(3, VARINT, out);
                write_integer(&Kind::Int32, scale.into(), out)
            })?,
            _ => return Err("the field has a different type"),
        }

        Ok(())
    }

    /// Writes the zero of its type.
    pub fn write_zero(&self, out: &mut Vec<u8>) {
        let length = match self.wire() {
            FIXED_64 => 8,
            FIXED_32 => 4,
            _ => 1,
        };
        out.resize(out.len() + length, 0);
    }
}

fn write_integer(kind: &Kind, number: i128, out: &mut Vec<u8>) -> Result<(), &'static str> {
    let fits = match kind {
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => i32::try_from(number).is_ok(),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => i64::try_from(number).is_ok(),
        Kind::Uint32 | Kind::Fixed32 => u32::try_from(number).is_ok(),
        Kind::Uint64 | Kind::Fixed64 => u64::try_from(number).is_ok(),
        _ => false,
    };

    match kind {
        _ if !fits => return Err("the value is out of range for the field"),
        Kind::Sint32 | Kind::Sint64 => write_long(number as i64, out),
        Kind::Fixed32 | Kind::Sfixed32 => out.extend((number as u32).to_le_bytes()),
        Kind::Fixed64 | Kind::Sfixed64 => out.extend((number as u64).to_le_bytes()),
        _ => write_varint(number as u64, out),
    }

    Ok(())
}
