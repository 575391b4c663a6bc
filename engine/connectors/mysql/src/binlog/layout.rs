//! The columns of a table at a position of the log, and how its rows are read.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::{json, text};
use crate::client::Cursor;
use crate::rows::{Form, Row};

/// The ids of a table map's optional fields.
const SIGNS: u8 = 1;
const TEXT_COLLATIONS: [u8; 2] = [2, 3];
const NAMES: u8 = 4;
const SET_LABELS: u8 = 5;
const ENUM_LABELS: u8 = 6;
const LABEL_COLLATIONS: [u8; 2] = [10, 11];
const BINARY_COLLATION: usize = 63;

pub struct TableMap<'a> {
    pub database: &'a [u8],
    pub table: &'a [u8],
    types: &'a [u8],
    parameters: &'a [u8],
    optional: Cursor<'a>,
}

impl<'a> TableMap<'a> {
    pub fn parse(body: &'a [u8]) -> Option<Self> {
        let mut body = Cursor(body);
        let database = body.prefixed(1)?;
        let _terminator = body.byte()?;
        let table = body.prefixed(1)?;
        let _terminator = body.byte()?;

        let types = body.counted()?;
        let parameters = body.counted()?;
        body.take(types.len().div_ceil(8))?;
        Some(Self { database, table, types, parameters, optional: body })
    }

    fn field(&self, id: u8) -> Option<Cursor<'a>> {
        let mut fields = self.optional;
        std::iter::from_fn(|| Some((fields.byte()?, fields.counted()?))).find(|field| field.0 == id).map(|field| Cursor(field.1))
    }

    /// The collation of the `index`th column of a kind. The server writes either a default with exceptions, or a list.
    fn collation(&self, [default, list]: [u8; 2], index: usize) -> Option<usize> {
        if let Some(mut list) = self.field(list) {
            return std::iter::from_fn(|| list.packed()).nth(index);
        }
        let mut field = self.field(default)?;
        let default = field.packed()?;
        let exception = std::iter::from_fn(|| Some((field.packed()?, field.packed()?))).find(|(at, _)| *at == index);
        Some(exception.map_or(default, |(_, collation)| collation))
    }
}

/// How a value is stored. Lengths are in bytes.
enum Stored {
    Integer {
        length: usize,
        is_unsigned: bool,
    },
    Year,
    Float(usize),
    Decimal(u8, u8),
    Date,
    /// With the number of fractional digits.
    Time(usize),
    DateTime(usize),
    Timestamp(usize),
    Bits(usize),
    /// After its length, which takes `prefix` bytes. The log omits the zeros that pad a `BINARY` to `padded`.
    Bytes {
        prefix: usize,
        padded: usize,
    },
    Json(usize),
    Labels {
        length: usize,
        labels: Vec<Vec<u8>>,
        is_set: bool,
    },
}

pub struct Layout {
    /// Each column of the table, and its place in a [`Row`] if it is read.
    columns: Vec<(Stored, Option<usize>)>,
    /// For each column, the place of its number. Empty if there are none.
    numbers: Vec<Option<usize>>,
    /// The places that no column fills, if they are not NULL, with their values.
    defaults: Vec<(usize, String)>,
    pub forms: Arc<[Form]>,
}

impl Layout {
    /// For rows with the columns `wanted`. Those that were `added`, in lower case, are NULL if the map lacks them. An error is the
    /// end of a sentence that begins with the table.
    pub fn new(
        map: &TableMap<'_>,
        wanted: &[&str],
        added: &BTreeSet<String>,
        charsets: &HashMap<usize, String>,
    ) -> Result<Self, String> {
        let names = column_names(map)?;
        let stored =
            describe(map, charsets).filter(|stored| stored.len() == names.len()).ok_or("has a column of an unknown type")?;
        let (mut columns, forms): (Vec<_>, Vec<_>) = stored.into_iter().map(|(stored, form)| ((stored, None), form)).unzip();
        let place = |(cell, name): (usize, &&str)| {
            let at = names.iter().position(|other| *other == name.to_lowercase()).filter(|at| columns[*at].1.is_none());
            if at.is_none() && added.contains(&name.to_lowercase()) {
                return Ok(Form::Number);
            }
            let at = at.ok_or_else(|| format!("has rows without the column '{name}' in the log"))?;
            columns[at].1 = Some(cell);
            forms[at].ok_or_else(|| format!("has an unsupported character set in its column '{name}'"))
        };
        let forms = wanted.iter().enumerate().map(place).collect::<Result<_, String>>()?;
        Ok(Self { forms, columns, numbers: Vec::new(), defaults: Vec::new() })
    }

    /// Gives these cells their values, if the map lacks their columns.
    pub fn with_defaults<'a>(self, defaults: impl Iterator<Item = (usize, &'a str)>) -> Self {
        let absent = defaults.filter(|(cell, _)| self.columns.iter().all(|(_, place)| *place != Some(*cell)));
        Self { defaults: absent.map(|(cell, value)| (cell, value.to_owned())).collect(), ..self }
    }

    /// Adds a cell for the number of each of these `ENUM` or `SET` columns.
    pub fn with_numbers(mut self, map: &TableMap<'_>, numbered: &[String]) -> Result<Self, String> {
        if numbered.is_empty() {
            return Ok(self);
        }

        let names = column_names(map)?;
        let mut forms = self.forms.to_vec();
        self.numbers = vec![None; names.len()];
        for name in numbered {
            let at = names.iter().position(|other| *other == name.to_lowercase());
            let at = at.filter(|at| matches!(self.columns[*at].0, Stored::Labels { .. }));
            self.numbers[at.ok_or_else(|| format!("has rows in the log in which '{name}' has another type"))?] =
                Some(forms.len());
            forms.push(Form::Number);
        }
        Ok(Self { forms: forms.into(), ..self })
    }

    /// Reads the next row of an event.
    pub fn read(&self, input: &mut Cursor<'_>, row: &mut Row) -> Option<()> {
        row.reset(self.forms.len());
        for (cell, value) in &self.defaults {
            row.cells[*cell] = Some(row.bytes.len()..row.bytes.len() + value.len());
            row.bytes.extend_from_slice(value.as_bytes());
        }

        let nulls = input.take(self.columns.len().div_ceil(8)).filter(|nulls| !nulls.is_empty())?;
        for (at, (stored, cell)) in self.columns.iter().enumerate() {
            if nulls[at / 8] >> (at % 8) & 1 == 0 {
                let value = stored.take(input)?;
                let start = row.bytes.len();
                if let Some(cell) = cell {
                    stored.write(Cursor(value), &mut row.bytes)?;
                    row.cells[*cell] = Some(start..row.bytes.len());
                }

                if let Some(Some(cell)) = self.numbers.get(at) {
                    let start = row.bytes.len();
                    text::digits(Cursor(value).little(value.len())?, 1, &mut row.bytes);
                    row.cells[*cell] = Some(start..row.bytes.len());
                }
            }
        }

        Some(())
    }
}

/// In lower case.
fn column_names(map: &TableMap<'_>) -> Result<Vec<String>, String> {
    let mut names = map.field(NAMES).ok_or("was changed while binlog_row_metadata was not FULL")?;
    Ok(std::iter::from_fn(|| names.counted()).map(|name| String::from_utf8_lossy(name).to_lowercase()).collect())
}

/// Each optional field lists only the columns of some types.
fn describe(map: &TableMap<'_>, charsets: &HashMap<usize, String>) -> Option<Vec<(Stored, Option<Form>)>> {
    let mut parameters = Cursor(map.parameters);
    let mut signs =
        map.field(SIGNS).into_iter().flat_map(|bits| bits.0).flat_map(|byte| (0..8).rev().map(move |at| byte >> at & 1 == 1));
    let mut texts = 0..;
    let mut labelled = 0..;
    let mut enums = map.field(ENUM_LABELS);
    let mut sets = map.field(SET_LABELS);
    let form = |collation: usize| Form::of_charset(charsets.get(&collation)?);

    let column = |kind: &u8| {
        let mut parameter = |most: u8| parameters.byte().filter(|value| *value <= most).map(usize::from);
        let mut string = |prefix, length| {
            let collation = map.collation(TEXT_COLLATIONS, texts.next()?)?;
            Some((Stored::Bytes { prefix, padded: if collation == BINARY_COLLATION { length } else { 0 } }, form(collation)))
        };
        let mut integer = |length| Some((Stored::Integer { length, is_unsigned: signs.next()? }, Some(Form::Number)));
        let (stored, form) = match kind {
            1 => return integer(1),
            2 => return integer(2),
            9 => return integer(3),
            3 => return integer(4),
            8 => return integer(8),
            4 | 5 => signs.next().and(parameter(8)).map(|length| (Stored::Float(length), Form::Number))?,
            13 => signs.next().map(|_| (Stored::Year, Form::Number))?,
            246 => {
                let _is_unsigned = signs.next()?;
                let precision = parameter(65)?;
                let scale = parameter(30)?;
                (scale <= precision).then_some((Stored::Decimal(precision as u8, scale as u8), Form::Number))?
            }
            10 => (Stored::Date, Form::Local),
            17 => (Stored::Timestamp(parameter(6)?), Form::Instant),
            18 => (Stored::DateTime(parameter(6)?), Form::Local),
            19 => (Stored::Time(parameter(6)?), Form::UTF8),
            16 => (Stored::Bits(parameter(7)?.min(1) + parameter(8)?), Form::Bits),
            245 => (Stored::Json(parameter(4)?), Form::UTF8),
            // Geometries.
            255 => (Stored::Bytes { prefix: parameter(4)?, padded: 0 }, Form::Bytes),
            // VARCHAR and VARBINARY.
            15 => return string(parameter(255).and(parameter(255))?.min(1) + 1, 0),
            // BLOB, TEXT and VECTOR.
            252 | 242 => return string(parameter(4)?, 0),
            254 => match (parameter(255)?, parameter(255)?) {
                (real @ (247 | 248), length @ ..=8) => {
                    let list = if real == 247 { enums.as_mut() } else { sets.as_mut() }?;
                    let labels = (0..list.packed()?).map(|_| list.counted().map(<[u8]>::to_vec)).collect::<Option<_>>()?;
                    let form = form(map.collation(LABEL_COLLATIONS, labelled.next()?)?);
                    return Some((Stored::Labels { length, labels, is_set: real == 248 }, form));
                }
                // CHAR and BINARY, whose length borrows two bits of the type.
                (high, low) => return string(if high & 0x30 == 0x30 { 1 } else { 2 }, low),
            },
            _ => return None,
        };
        Some((stored, Some(form)))
    };
    map.types.iter().map(column).collect()
}

impl Stored {
    fn take<'a>(&self, input: &mut Cursor<'a>) -> Option<&'a [u8]> {
        let length = match self {
            Self::Bytes { prefix, .. } | Self::Json(prefix) => return input.prefixed(*prefix),
            Self::Integer { length, .. } | Self::Float(length) | Self::Bits(length) | Self::Labels { length, .. } => *length,
            Self::Year => 1,
            Self::Decimal(precision, scale) => text::decimal_bytes(*precision, *scale),
            Self::Date => 3,
            Self::Time(digits) => 3 + digits.div_ceil(2),
            Self::Timestamp(digits) => 4 + digits.div_ceil(2),
            Self::DateTime(digits) => 5 + digits.div_ceil(2),
        };
        input.take(length)
    }

    fn write(&self, mut value: Cursor<'_>, out: &mut Vec<u8>) -> Option<()> {
        let micros = |fraction: u64, digits: usize| fraction * 100_u64.pow(3 - digits.div_ceil(2) as u32);
        match *self {
            Self::Integer { length, is_unsigned: true } => text::digits(value.little(length)?, 1, out),
            Self::Integer { length, .. } => text::signed(value.signed(length)?, out),
            Self::Year => text::digits(value.little(1).map(|year| if year == 0 { 0 } else { 1900 + year })?, 1, out),
            Self::Float(4) => text::double(f32::from_bits(value.little(4)? as u32).into(), out),
            Self::Float(_) => text::double(f64::from_bits(value.little(8)?), out),
            Self::Decimal(precision, scale) => text::decimal(value.0, precision, scale, out)?,
            Self::Date => value.little(3).map(|date| text::date(date >> 9, date >> 5 & 15, date & 31, out))?,
            Self::Time(digits) => {
                let bits = 8 * digits.div_ceil(2);
                let time = value.big(3 + bits / 8)? as i64 - (0x80_0000 << bits);
                out.extend((time < 0).then_some(b'-'));
                text::time(time.unsigned_abs() >> bits, micros(time.unsigned_abs() % (1 << bits), digits), digits, out);
            }
            Self::DateTime(digits) => {
                text::date_time(value.big(5)? % (1 << 39), micros(value.big(digits.div_ceil(2))?, digits), digits, out);
            }
            Self::Timestamp(digits) => text::instant(value.big(4)?, micros(value.big(digits.div_ceil(2))?, digits), digits, out)?,
            Self::Bits(_) => out.extend_from_slice(value.0),
            Self::Bytes { padded, .. } => {
                out.extend_from_slice(value.0);
                out.resize(out.len() + padded.saturating_sub(value.0.len()), 0);
            }
            Self::Json(_) => json::write(value.0, out)?,
            Self::Labels { length, ref labels, is_set: true } => {
                let bits = value.little(length)?;
                let start = out.len();
                for (label, _) in labels.iter().zip(0..64).filter(|(_, at)| bits >> at & 1 == 1) {
                    out.extend((out.len() > start).then_some(b','));
                    out.extend_from_slice(label);
                }
            }
            Self::Labels { length, ref labels, .. } => {
                if let Some(at) = value.little(length)?.checked_sub(1) {
                    out.extend_from_slice(labels.get(at as usize)?);
                }
            }
        }

        Some(())
    }
}
