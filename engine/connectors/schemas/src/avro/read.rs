//! Decodes Avro's binary encoding into columns.

use std::ops::Range;

use arrow::datatypes::{DataType, Field, Fields};
use tiderace_base::error::Code;
use tiderace_connect::format::columns::{Column, Decode, FieldSet, Kind, close_list, flaw};
use tiderace_connect::format::stage::Stage;

use super::flat::Flat;
use super::schema::{Meaning, Member, Plain, STEPS_MAX, Type, TypeId, Types, UUID_BYTES, Unit};
use super::write::default_bytes;
use crate::datum::{Datum, mismatch, position};
use crate::decoder::RowReader;
use crate::input::{DEPTH_MAX, Input, damaged, write_long};
use crate::view::entry;

/// How one value gets into its column.
pub enum ReadStep {
    Null,
    Plain(Plain),
    /// Debezium's record of a scale and digits.
    VariableDecimal,
    /// A UUID as text.
    Uuid,
    Array(Box<ReadStep>),
    Map(Box<ReadStep>),
    Union(Vec<ReadStep>),
    Record(Vec<ReadPart>),
    /// The schema's incompatible type. Only records that have such a value are bad.
    Mismatch(&'static str),
}

/// A step of reading a record. The fields' steps come first, in order.
pub enum ReadPart {
    Read(usize, ReadStep),
    Skip(TypeId),
    /// A column that the writer didn't know, with the bytes of its default.
    Absent(usize, ReadStep, Vec<u8>),
}

/// How a whole row is read.
pub enum Root {
    Parts(Vec<ReadPart>),
    Union(Vec<Root>),
    /// Why such a record can't be read as a row.
    Bad(&'static str),
}

/// The needed columns, and all of them.
#[derive(Clone)]
pub struct Columns {
    pub built: Fields,
    pub declared: Fields,
}

struct Compiler<'a> {
    types: &'a Types,
    steps: usize,
}

impl Root {
    /// `reader`: a schema with defaults and aliases for the columns.
    pub fn new(types: &Types, writer: TypeId, reader: Option<TypeId>, columns: &Columns) -> Result<Self, String> {
        Compiler { types, steps: 0 }.root(writer, reader, columns)
    }

    pub fn read(&self, types: &Types, input: &mut Input<'_>, fields: &mut FieldSet) -> Decode<()> {
        match self {
            Self::Parts(parts) => read_parts(types, parts, input, &mut fields.columns).map(|()| fields.end_row()),
            Self::Union(branches) => pick(branches, input)?.read(types, input, fields),
            Self::Bad(why) => flaw(Code::FieldType, *why),
        }
    }
}

impl Compiler<'_> {
    fn count(&mut self, steps: usize) -> Result<(), String> {
        self.steps += steps;
        if self.steps > STEPS_MAX { Err(format!("the schema expands to more than {STEPS_MAX} fields")) } else { Ok(()) }
    }

    fn root(&mut self, writer: TypeId, reader: Option<TypeId>, columns: &Columns) -> Result<Root, String> {
        let types = self.types;
        Ok(match (&types[writer], columns.built.first()) {
            (Type::Record { fields, .. }, _) => {
                let all = self.parts(fields, reader, &columns.declared, &columns.declared)?;
                if all.iter().any(|part| matches!(part, ReadPart::Read(..))) || columns.declared.is_empty() {
                    Root::Parts(self.parts(fields, reader, &columns.built, &columns.declared)?)
                } else {
                    Root::Bad("the record's schema has none of the table's columns")
                }
            }
            (Type::Union(branches), _) => {
                Root::Union(branches.iter().map(|id| self.root(*id, reader, columns)).collect::<Result<_, _>>()?)
            }
            _ if columns.declared.len() != 1 => Root::Bad("the record is a single value, but the table expects several columns"),
            // A bare value rather than a record, as is common for keys.
            (_, Some(only)) => Root::Parts(vec![ReadPart::Read(0, self.step(writer, None, only)?)]),
            (_, None) => Root::Parts(vec![ReadPart::Skip(writer)]),
        })
    }

    fn parts(
        &mut self,
        fields: &[Member],
        reader: Option<TypeId>,
        columns: &Fields,
        declared: &Fields,
    ) -> Result<Vec<ReadPart>, String> {
        self.count(fields.len() + columns.len())?;
        let types = self.types;
        let find = |among: &[Member], name: &str| position(among.iter().map(|field| field.name.as_str()), name, declared);
        let wanted = reader.map_or(&[][..], |id| types.members(id));

        let mut parts: Vec<ReadPart> = fields.iter().map(|field| ReadPart::Skip(field.kind)).collect();
        for (at, column) in columns.iter().enumerate() {
            let wanted = find(wanted, column.name()).map(|at| &wanted[at]);
            // Renamed since the record was written, or since the table was declared.
            let is_alias = |field: &Member| {
                wanted.is_some_and(|wanted| wanted.aliases.contains(&field.name)) || field.aliases.contains(column.name())
            };

            let renamed = || fields.iter().position(|field| is_alias(field) && declared.find(&field.name).is_none());
            match (find(fields, column.name()).or_else(renamed), wanted) {
                (Some(found), _) if matches!(parts[found], ReadPart::Skip(_)) => {
                    parts[found] = ReadPart::Read(at, self.step(fields[found].kind, wanted.map(|wanted| wanted.kind), column)?);
                }
                (Some(found), _) => return Err(format!("field '{}' matches two columns", fields[found].name)),
                (None, Some(wanted)) if wanted.default.is_some() => {
                    parts.push(ReadPart::Absent(at, self.step(wanted.kind, None, column)?, default_bytes(types, wanted)?));
                }
                (None, _) => parts.push(ReadPart::Absent(at, ReadStep::Null, Vec::new())),
            }
        }

        Ok(parts)
    }

    fn step(&mut self, writer: TypeId, reader: Option<TypeId>, column: &Field) -> Result<ReadStep, String> {
        self.count(1)?;
        let types = self.types;
        let inner = reader.and_then(|id| match types.essence(id) {
            Type::Array(inner) | Type::Map(inner) => Some(*inner),
            _ => None,
        });

        Ok(match (&types[writer], column.data_type()) {
            (Type::Null, _) => ReadStep::Null,
            (Type::Union(branches), _) => {
                ReadStep::Union(branches.iter().map(|id| self.step(*id, reader, column)).collect::<Result<_, _>>()?)
            }
            (Type::Plain(Plain::Number { meaning: Meaning::LocalTimestamp(_), .. }), DataType::Timestamp(_, Some(_))) => {
                ReadStep::Mismatch("a timestamp without a time zone")
            }
            (Type::Plain(Plain::Number { is_long, meaning }), wanted) => {
                // A bare number is read as in Flink; a numeric column takes any number unchanged.
                let meaning = match (meaning, wanted) {
                    (Meaning::None, DataType::Date32) => Meaning::Date,
                    (Meaning::None, DataType::Time32(_) | DataType::Time64(_)) => Meaning::Time(Unit::Milli),
                    (Meaning::None, DataType::Timestamp(..)) if *is_long => Meaning::Timestamp(Unit::Milli),
                    _ if wanted.is_numeric() => Meaning::None,
                    _ => *meaning,
                };
                ReadStep::Plain(Plain::Number { is_long: *is_long, meaning })
            }
            (Type::Plain(Plain::Bytes { size, .. }), DataType::Binary | DataType::BinaryView) => {
                ReadStep::Plain(Plain::Bytes { size: *size, decimal: None })
            }
            (Type::Plain(Plain::BigDecimal), DataType::Binary | DataType::BinaryView) => {
                ReadStep::Plain(Plain::Bytes { size: None, decimal: None })
            }
            (Type::Plain(Plain::Uuid), wanted) if wanted.is_string() => ReadStep::Uuid,
            (Type::Plain(plain), _) => ReadStep::Plain(plain.clone()),
            (Type::Array(items), DataType::List(item)) => ReadStep::Array(Box::new(self.step(*items, inner, item)?)),
            (Type::Array(_), _) => ReadStep::Mismatch("an array"),
            (Type::Map(values), wanted) => match entry(wanted) {
                Some((_, value)) => ReadStep::Map(Box::new(self.step(*values, inner, value)?)),
                None => ReadStep::Mismatch("a map"),
            },
            (Type::Record { fields, .. }, DataType::Struct(columns)) => {
                ReadStep::Record(self.parts(fields, reader, columns, columns)?)
            }
            (Type::Record { name, .. }, _) if name == "io.debezium.data.VariableScaleDecimal" => ReadStep::VariableDecimal,
            (Type::Record { .. }, _) => ReadStep::Mismatch("a record"),
        })
    }
}

/// The branch of a union, or the symbol of an enum.
#[inline]
pub fn pick<'t, T>(among: &'t [T], input: &mut Input<'_>) -> Decode<&'t T> {
    among.get(input.long()? as usize).map_or_else(|| damaged("union or enum index out of range"), Ok)
}

#[inline]
fn bytes<'a>(input: &mut Input<'a>) -> Decode<&'a [u8]> {
    let length = input.long()?;
    input.take(length as u64)
}

/// Calls `each` for the items of an array or map.
fn items<'a>(input: &mut Input<'a>, mut each: impl FnMut(&mut Input<'a>) -> Decode<()>) -> Decode<()> {
    loop {
        let count = input.long()?;
        if count == 0 {
            return Ok(());
        }

        if count < 0 {
            let _block_bytes = input.long()?;
        }

        for _ in 0..count.unsigned_abs() {
            input.count_value()?;
            each(input)?;
        }
    }
}

#[inline]
pub fn plain<'a: 'd, 'd>(kind: &'d Plain, input: &mut Input<'a>) -> Decode<Datum<'d>> {
    let micros = |number: i64, unit: &Unit| match unit {
        Unit::Milli => number.saturating_mul(1000),
        Unit::Micro => number,
        Unit::Nano => number.div_euclid(1000),
    };

    Ok(match kind {
        Plain::Boolean => match input.array()? {
            [byte @ (0 | 1)] => Datum::Bool(byte == 1),
            _ => return damaged("a boolean is neither 0 nor 1"),
        },
        Plain::Number { meaning, .. } => match (input.long()?, meaning) {
            (number, Meaning::None) => Datum::Int(number),
            (number, Meaning::Date) => Datum::Date(number),
            (number, Meaning::Time(unit)) => Datum::Time(micros(number, unit)),
            (number, Meaning::Timestamp(unit) | Meaning::LocalTimestamp(unit)) => Datum::Timestamp(micros(number, unit)),
        },
        Plain::Float => Datum::Float(f32::from_le_bytes(input.array()?)),
        Plain::Double => Datum::Double(f64::from_le_bytes(input.array()?)),
        Plain::String => Datum::text(bytes(input)?)?,
        Plain::Bytes { size, decimal } => {
            let bytes = if let Some(size) = size { input.take(*size)? } else { bytes(input)? };
            decimal.map_or(Ok(Datum::Bytes(bytes)), |(_, scale)| Datum::decimal(bytes, scale))?
        }
        Plain::Uuid => Datum::Bytes(input.take(UUID_BYTES)?),
        Plain::BigDecimal => {
            let mut inner = Input::new(bytes(input)?);
            let digits = bytes(&mut inner)?;
            let scale = inner.long()?;
            inner.end()?;
            Datum::decimal(digits, scale)?
        }
        Plain::Enum(symbols) => Datum::Text(pick(&symbols[..], input)?.as_str()),
    })
}

fn uuid_text(bytes: [u8; UUID_BYTES as usize]) -> [u8; 36] {
    let mut text = [b'-'; 36];
    let places = (0..text.len()).filter(|at| !matches!(at, 8 | 13 | 18 | 23));
    for (at, digit) in places.zip(bytes.into_iter().flat_map(|byte| [byte >> 4, byte & 15])) {
        text[at] = b"0123456789abcdef"[usize::from(digit)];
    }
    text
}

fn read_parts(types: &Types, parts: &[ReadPart], input: &mut Input<'_>, columns: &mut [Column]) -> Decode<()> {
    parts.iter().try_for_each(|part| match part {
        ReadPart::Read(at, step) => read(types, step, input, &mut columns[*at]),
        ReadPart::Skip(id) => skip(types, *id, input, 0),
        ReadPart::Absent(at, step, default) => read(types, step, &mut Input::new(default), &mut columns[*at]),
    })
}

fn read(types: &Types, mut step: &ReadStep, input: &mut Input<'_>, column: &mut Column) -> Decode<()> {
    while let ReadStep::Union(branches) = step {
        step = pick(branches, input)?;
    }

    match (step, &mut column.kind) {
        (ReadStep::Plain(kind), _) => plain(kind, input)?.append_to(column)?,
        (ReadStep::Null, _) => Datum::Null.append_to(column)?,
        (ReadStep::VariableDecimal, _) => {
            let scale = input.long()?;
            Datum::decimal(bytes(input)?, scale)?.append_to(column)?;
        }
        (ReadStep::Uuid, _) => Datum::text(&uuid_text(input.array()?))?.append_to(column)?,
        (ReadStep::Array(item), Kind::List { child, offsets, validity }) => {
            items(input, |input| read(types, item, input, child))?;
            close_list(child.len(), offsets, validity, true);
        }
        (ReadStep::Map(value), Kind::Map { keys, values, offsets, validity, .. }) => {
            items(input, |input| {
                Datum::text(bytes(input)?)?.append_to(keys)?;
                read(types, value, input, values)
            })?;
            close_list(keys.len(), offsets, validity, true);
        }
        (ReadStep::Record(parts), Kind::Struct { children, validity, .. }) => {
            read_parts(types, parts, input, children)?;
            validity.append_non_null();
        }
        (ReadStep::Mismatch(found), _) => return mismatch(column, found),
        _ => return flaw(Code::Internal, "an Avro decoding step was compiled for a different column"),
    }

    Ok(())
}

pub fn skip(types: &Types, id: TypeId, input: &mut Input<'_>, depth: usize) -> Decode<()> {
    match &types[id] {
        Type::Null => input.count_value(),
        Type::Plain(Plain::String | Plain::Bytes { size: None, .. } | Plain::BigDecimal) => bytes(input).map(drop),
        Type::Plain(Plain::Bytes { size: Some(size), .. }) => input.take(*size).and_then(|_| input.count_value()),
        Type::Plain(kind) => plain(kind, input).map(drop),
        _ if depth == DEPTH_MAX => damaged("values are nested too deeply"),
        Type::Union(branches) => skip(types, *pick(branches, input)?, input, depth + 1),
        Type::Array(item) => items(input, |input| skip(types, *item, input, depth + 1)),
        Type::Map(value) => items(input, |input| bytes(input).and_then(|_| skip(types, *value, input, depth + 1))),
        Type::Record { fields, .. } => {
            input.count_value()?;
            fields.iter().try_for_each(|field| skip(types, field.kind, input, depth + 1))
        }
    }
}

/// A row for each record.
pub struct Rows {
    types: Types,
    root: Root,
    flat: Option<Flat>,
}

impl Rows {
    /// See [`Root::new`].
    pub fn new(types: Types, writer: TypeId, reader: Option<TypeId>, columns: &Columns) -> Result<Self, String> {
        let root = Root::new(&types, writer, reader, columns)?;
        Ok(Self { flat: Flat::new(&types, &root, &columns.built), types, root })
    }
}

impl RowReader for Rows {
    fn can_stage(&self) -> bool {
        self.flat.is_some()
    }

    fn stage(&self, input: &[u8], record: Range<usize>, stage: &mut Stage<'_>) -> Option<()> {
        self.flat.as_ref()?.read(input, record, stage)
    }

    fn read(&mut self, record: &[u8], fields: &mut FieldSet, weights: &mut Vec<i64>) -> Decode<()> {
        let mut input = Input::new(record);
        self.root.read(&self.types, &mut input, fields)?;
        weights.push(1);
        input.end()
    }
}

/// For the schema `bytes` in a registry, whose records lack the length that Avro puts in front.
pub struct RawBytes {
    pub rows: Rows,
    pub buffer: Vec<u8>,
}

impl RowReader for RawBytes {
    fn read(&mut self, record: &[u8], fields: &mut FieldSet, weights: &mut Vec<i64>) -> Decode<()> {
        self.buffer.clear();
        write_long(record.len() as i64, &mut self.buffer);
        self.buffer.extend_from_slice(record);
        self.rows.read(&self.buffer, fields, weights)
    }
}
