//! Inferred column types, before conversion to SQL.

use std::fmt;

use super::name::quoted;

/// A date format that decoders can't parse directly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DateOrder {
    /// `31.12.2025`
    Dotted,
    /// `31/12/2025`
    DayFirst,
    /// `12/31/2025`
    MonthFirst,
}

/// The inferred type of a column.
#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    /// There was no value.
    Unknown,
    /// `true`, `false`
    Boolean,
    /// A BIGINT.
    Integer,
    /// A DECIMAL of 38 digits, with this scale.
    Decimal(u8),
    /// A DOUBLE.
    Double,
    /// `2025-12-31`
    Date,
    /// `12:30:00`
    Time,
    /// A timestamp without a zone.
    Timestamp,
    /// A time with its zone.
    Instant,
    /// Anything.
    Text,
    /// A date in a local format.
    LocalDate(DateOrder),
    /// A number in a local format: `1.234,50` or `1,234.50`.
    LocalNumber {
        /// True for `1.234,50`.
        has_decimal_comma: bool,
    },
    /// A list.
    List(Box<Kind>),
    /// A record with these fields.
    Row(Vec<(String, Kind)>),
    /// An object whose keys vary between records.
    Map(Box<Kind>),
    /// A type that the file itself declares, as SQL.
    Declared(String),
}

impl Kind {
    /// The type of a column that has values of both.
    pub fn or(self, other: Self) -> Self {
        match (self, other) {
            (Self::Unknown, kind) | (kind, Self::Unknown) => kind,
            (one, two) if one == two => one,
            (Self::Integer, Self::Double) | (Self::Double, Self::Integer) => Self::Double,
            (Self::Integer, Self::Decimal(digits)) | (Self::Decimal(digits), Self::Integer) => Self::Decimal(digits),
            (Self::List(one), Self::List(two)) => Self::List(Box::new(one.or(*two))),
            (Self::Map(one), Self::Map(two)) => Self::Map(Box::new(one.or(*two))),
            (Self::Row(one), Self::Row(two)) => Self::Row(joined(one, two)),
            (Self::Map(value), Self::Row(fields)) | (Self::Row(fields), Self::Map(value)) => {
                Self::Map(Box::new(fields.into_iter().fold(*value, |all, (_, kind)| all.or(kind))))
            }
            _ => Self::Text,
        }
    }

    /// An expression that converts the text in `column`; `None`: the reader does it.
    pub fn conversion(&self, column: &str) -> Option<String> {
        let column = quoted(column);
        let date = |separator: char, day: u8, month: u8| {
            let part = |at: u8, width: u8| format!("LPAD(SPLIT_INDEX({column}, '{separator}', {at}), {width}, '0')");
            format!("CAST({} || '-' || {} || '-' || {} AS DATE)", part(2, 4), part(month, 2), part(day, 2))
        };
        Some(match self {
            Self::LocalDate(DateOrder::Dotted) => date('.', 0, 1),
            Self::LocalDate(DateOrder::DayFirst) => date('/', 0, 1),
            Self::LocalDate(DateOrder::MonthFirst) => date('/', 1, 0),
            Self::LocalNumber { has_decimal_comma: true } => {
                format!("CAST(REPLACE(REPLACE({column}, '.', ''), ',', '.') AS DOUBLE)")
            }
            Self::LocalNumber { has_decimal_comma: false } => format!("CAST(REPLACE({column}, ',', '') AS DOUBLE)"),
            _ => return None,
        })
    }
}

/// The union of both field lists, in order of appearance.
pub fn joined(mut one: Vec<(String, Kind)>, two: Vec<(String, Kind)>) -> Vec<(String, Kind)> {
    for (name, kind) in two {
        match one.iter_mut().find(|(known, _)| *known == name) {
            Some((_, known)) => *known = std::mem::replace(known, Kind::Unknown).or(kind),
            None => one.push((name, kind)),
        }
    }
    one
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown | Self::Text | Self::LocalDate(_) | Self::LocalNumber { .. } => f.write_str("STRING"),
            Self::Boolean => f.write_str("BOOLEAN"),
            Self::Integer => f.write_str("BIGINT"),
            Self::Decimal(digits) => write!(f, "DECIMAL(38, {digits})"),
            Self::Double => f.write_str("DOUBLE"),
            Self::Date => f.write_str("DATE"),
            Self::Time => f.write_str("TIME"),
            Self::Timestamp => f.write_str("TIMESTAMP"),
            Self::Instant => f.write_str("TIMESTAMP_LTZ"),
            Self::List(element) => write!(f, "ARRAY<{element}>"),
            Self::Row(fields) if fields.is_empty() => f.write_str("STRING"),
            Self::Row(fields) => {
                f.write_str("ROW<")?;
                for (at, (name, kind)) in fields.iter().enumerate() {
                    write!(f, "{}{} {kind}", if at > 0 { ", " } else { "" }, quoted(name))?;
                }
                f.write_str(">")
            }
            Self::Map(value) => write!(f, "MAP<STRING, {value}>"),
            Self::Declared(name) => f.write_str(name),
        }
    }
}
