//! Inferred column types, before conversion to SQL.

use std::fmt;

use super::dates::Patterns;
use super::name::quoted;
use super::texts::Texts;
use crate::format::names::plain;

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
    /// CSV cells, whose type is chosen once all files have been sampled.
    Cells(Box<Texts>),
    /// A date or timestamp in a local format.
    LocalTime(Patterns),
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
            (Self::Cells(mut one), Self::Cells(two)) => {
                one.merge(*two);
                Self::Cells(one)
            }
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
        let column = format!("NULLIF(TRIM({}), '')", quoted(column));
        // Only before three digits: beyond the sample, `1.5` among decimal commas must not become 15.
        let ungrouped = |mark: char| format!(r"REGEXP_REPLACE({column}, '[{mark}](\d{{3}})\b', '\1', 'g')");

        Some(match self {
            Self::LocalTime(patterns) => patterns.conversion(&column)?,
            Self::LocalNumber { has_decimal_comma: true } => {
                format!("CAST(REPLACE({}, ',', '.') AS DOUBLE)", ungrouped('.'))
            }
            Self::LocalNumber { has_decimal_comma: false } => format!("CAST({} AS DOUBLE)", ungrouped(',')),
            _ => return None,
        })
    }
}

/// The union of both field lists, in order of appearance. As in the decoders, `Order ID` matches `order_id` unless one list has both.
pub fn joined(mut one: Vec<(String, Kind)>, two: Vec<(String, Kind)>) -> Vec<(String, Kind)> {
    let plain_names = |fields: &[(String, Kind)]| fields.iter().map(|(name, _)| plain(name)).collect::<Vec<_>>();
    let in_one = plain_names(&one);
    let in_two = plain_names(&two);
    for ((name, kind), key) in two.into_iter().zip(&in_two) {
        let is_unique = |keys: &[String]| keys.iter().filter(|other| *other == key).count() == 1;
        let similar = || in_one.iter().position(|other| other == key).filter(|_| is_unique(&in_one) && is_unique(&in_two));
        let at = one.iter().position(|(known, _)| *known == name).or_else(similar);
        match at.and_then(|at| one.get_mut(at)) {
            Some((_, known)) => *known = std::mem::replace(known, Kind::Unknown).or(kind),
            None => one.push((name, kind)),
        }
    }

    one
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown | Self::Text | Self::Cells(_) | Self::LocalTime(_) | Self::LocalNumber { .. } => f.write_str("STRING"),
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
