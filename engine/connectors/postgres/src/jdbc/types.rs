//! The column types that a sink creates, and which of them hold the values of others.

use std::fmt;

use arrow::datatypes::{DataType, Field};
use tiderace_base::types::{TIME_DIGITS_MAX, time_digits};

/// The most digits of a declared DECIMAL.
const DECIMAL_DIGITS_MAX: i32 = 38;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Type {
    Boolean,
    /// With the digits of its greatest value.
    Integer(i32),
    /// With its digits before and after the point.
    Numeric(i32, i32),
    /// `numeric` without a precision.
    AnyNumber,
    Real,
    Double,
    Text,
    Bytes,
    Date,
    Time(u8),
    /// With whether it is an instant.
    Timestamp(u8, bool),
    /// Of any dimensions, which the server doesn't tell apart.
    Array(Box<Type>),
    /// Such as `uuid`, which a job knows as STRING.
    Other,
}

impl Type {
    pub fn of(field: &Field) -> Self {
        let digits = time_digits(field).unwrap_or(TIME_DIGITS_MAX);
        match field.data_type() {
            DataType::Boolean => Self::Boolean,
            DataType::Int8 | DataType::UInt8 | DataType::Int16 => Self::Integer(5),
            DataType::UInt16 | DataType::Int32 => Self::Integer(10),
            DataType::UInt32 | DataType::Int64 => Self::Integer(19),
            DataType::UInt64 => Self::Numeric(20, 0),
            DataType::Decimal128(precision, scale) => {
                Self::Numeric(i32::from(*precision) - i32::from(*scale), i32::from(*scale).max(0))
            }
            DataType::Float32 => Self::Real,
            DataType::Float64 => Self::Double,
            DataType::Binary | DataType::LargeBinary | DataType::BinaryView => Self::Bytes,
            DataType::Date32 => Self::Date,
            DataType::Time32(_) | DataType::Time64(_) => Self::Time(digits),
            DataType::Timestamp(_, zone) => Self::Timestamp(digits, zone.is_some()),
            DataType::List(item) => match Self::of(item) {
                array @ Self::Array(_) => array,
                item => Self::Array(Box::new(item)),
            },
            _ => Self::Text,
        }
    }

    /// Parses what `format_type` prints.
    pub fn parse(text: &str) -> Self {
        if let Some(item) = text.strip_suffix("[]") {
            return Self::Array(Box::new(Self::parse(item)));
        }

        let (name, sizes, rest) = match text.split(['(', ')']).collect::<Vec<_>>()[..] {
            [name, sizes, rest] => (name, sizes, rest),
            _ => (text, "", ""),
        };

        let digits = sizes.parse().unwrap_or(TIME_DIGITS_MAX);
        match format!("{name}{rest}").as_str() {
            "boolean" => Self::Boolean,
            "smallint" => Self::Integer(5),
            "integer" => Self::Integer(10),
            "bigint" | "oid" => Self::Integer(19),
            "numeric" => match sizes.split_once(',').map(|(precision, scale)| (precision.parse::<i32>(), scale.parse())) {
                Some((Ok(precision), Ok(scale))) => Self::Numeric(precision - scale, scale),
                _ => Self::AnyNumber,
            },
            "real" => Self::Real,
            "double precision" => Self::Double,
            "text" | "character varying" if sizes.is_empty() => Self::Text,
            "bytea" => Self::Bytes,
            "date" => Self::Date,
            "time without time zone" => Self::Time(digits),
            "timestamp without time zone" => Self::Timestamp(digits, false),
            "timestamp with time zone" => Self::Timestamp(digits, true),
            _ => Self::Other,
        }
    }

    /// The type that a column of this one needs for `declared` values, besides those that it has; `None` if there is none.
    pub fn widened(&self, declared: &Self) -> Option<Self> {
        use Type::{AnyNumber, Array, Bytes, Date, Double, Integer, Numeric, Other, Real, Text, Time, Timestamp};

        Some(match (self, declared) {
            _ if self == declared => self.clone(),
            (Array(item), Array(declared)) => Array(Box::new(item.widened(declared)?)),
            (_, Array(_) | Bytes) => return None,
            (Text, _)
            | (Other | AnyNumber, Text)
            | (AnyNumber, Integer(_) | Numeric(..) | Real | Double)
            | (Real, Integer(..=5))
            | (Timestamp(..), Date) => self.clone(),
            // A job knows such numbers as STRING.
            (Numeric(whole, scale), Text) if whole + scale > DECIMAL_DIGITS_MAX || *whole < 0 || *scale < 0 => self.clone(),
            (Integer(digits), Integer(declared)) => Integer(*digits.max(declared)),
            (Numeric(whole, scale), Integer(digits)) | (Integer(digits), Numeric(whole, scale)) => {
                Numeric(*whole.max(digits), *scale.max(&0))
            }
            (Numeric(whole, scale), Numeric(other_whole, other_scale)) => {
                Numeric(*whole.max(other_whole), *scale.max(other_scale))
            }
            (Integer(..=5), Real) => Real,
            (Real | Double | Integer(..=10), Real | Double | Integer(..=10)) => Double,
            (Time(digits), Time(declared)) => Time(*digits.max(declared)),
            (Timestamp(digits, is_instant), Timestamp(declared, _)) => Timestamp(*digits.max(declared), *is_instant),
            (Date, Timestamp(_, false)) => declared.clone(),
            _ => return None,
        })
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Boolean => "boolean",
            Self::Integer(..=5) => "smallint",
            Self::Integer(..=10) => "integer",
            Self::Integer(_) => "bigint",
            Self::Numeric(whole, scale) => return write!(f, "numeric({},{scale})", whole + scale),
            Self::AnyNumber => "numeric",
            Self::Real => "real",
            Self::Double => "double precision",
            Self::Text | Self::Other => "text",
            Self::Bytes => "bytea",
            Self::Date => "date",
            Self::Time(digits) => return write!(f, "time({digits})"),
            Self::Timestamp(digits, false) => return write!(f, "timestamp({digits})"),
            Self::Timestamp(digits, true) => return write!(f, "timestamptz({digits})"),
            Self::Array(item) => return write!(f, "{item}[]"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_only_widened() {
        for (stored, declared, expected) in [
            ("bigint", "integer", Some("bigint")),
            ("smallint[]", "bigint[]", Some("bigint[]")),
            ("bigint", "numeric(5,2)", Some("numeric(21,2)")),
            ("numeric(38,0)", "numeric(12,10)", Some("numeric(48,10)")),
            ("real", "integer", Some("double precision")),
            ("timestamp(3) with time zone", "timestamp without time zone", Some("timestamptz(6)")),
            ("time without time zone", "time(0) without time zone", Some("time(6)")),
            ("numeric", "text", Some("numeric")),
            ("bigint", "double precision", None),
            ("numeric(9,2)", "text", None),
            ("character varying(3)", "integer", None),
            ("text", "bytea", None),
            ("integer", "integer[]", None),
        ] {
            let widened = Type::parse(stored).widened(&Type::parse(declared));
            assert_eq!(widened.map(|kind| kind.to_string()).as_deref(), expected, "{stored} for {declared}");
        }
    }
}
